//! Refuses a point whose payload indexes would need more memory than the node has, because applying it could not be refused.

use quiver_meter::Refusal;
use quiver_model::field_index::{FieldIndexKind, TokenizerKind};
use quiver_model::{CollectionConfig, Payload, PointOp};

/// Points that need less than this take turns while they are applied, and are not charged.
const SMALL_BYTES: usize = 32 << 20;
/// An index that keeps the order of prefixes has a token for nearly every byte of a text, in three lists.
const ORDERED_PREFIX_COPIES: usize = 10;

/// Reserves what the indexes need for the largest payload of a change.
pub(super) fn reserve_for_indexes(config: &CollectionConfig, op: &PointOp) -> Result<(), Refusal> {
    if config.field_indexes.is_empty() || quiver_meter::current().is_none_or(|account| account.is_small()) {
        return Ok(());
    }
    let bytes = match op {
        PointOp::Upsert { points, .. } => points.iter().map(|point| indexed_bytes(config, &point.payload)).max(),
        PointOp::SetPayload { payload, key: None, .. } | PointOp::OverwritePayload { payload, key: None, .. } => {
            Some(indexed_bytes(config, payload))
        }
        _ => None,
    };
    bytes.filter(|bytes| *bytes > SMALL_BYTES).map_or(Ok(()), |bytes| quiver_meter::expect(bytes as u64, bytes as u64))
}

/// Returns the size of the copies that the indexes make of a payload's texts.
fn indexed_bytes(config: &CollectionConfig, payload: &Payload) -> usize {
    let copies = |kind: &FieldIndexKind| match kind {
        FieldIndexKind::Text(params)
            if params.tokenizer == Some(TokenizerKind::Prefix)
                && (params.phrase_matching == Some(true) || params.scoring == Some(true)) =>
        {
            ORDERED_PREFIX_COPIES
        }
        FieldIndexKind::Text(_) | FieldIndexKind::Keyword(_) => 1,
        _ => 0,
    };
    let mut bytes = 0;
    for (path, schema) in &config.field_indexes {
        path.any(&payload.0, &mut |value| {
            let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            bytes += copies(&schema.kind) * values.iter().filter_map(|one| one.as_str()).map(str::len).sum::<usize>();
            false
        });
    }
    bytes
}
