//! Entry points of `quiver::fuzzing`: decode and convert messages as the services do.

use std::time::Duration;

use prost::Message;
use quiver_model::PointOp;

use super::call::Calls;
use super::status::checked;
use super::write::{self, Write};
use super::{aliases, config, fields, pb, query, shards};
use crate::checks::{Checked, ValidationErrors};

/// Decodes and converts a message of the method that `choice` selects. Returns its changes of points.
pub fn message(choice: u8, bytes: &[u8]) -> Vec<PointOp> {
    let Ok(call) = Calls::new(1, Duration::from_secs(60)).begin() else { return Vec::new() };
    let times = call.times;
    macro_rules! read {
        ($convert:path) => {
            read(bytes, |errors, wire| $convert(errors, wire, times)).map(|_| Vec::new())
        };
    }
    macro_rules! change {
        ($convert:path) => {
            read(bytes, |errors, wire| $convert(errors, wire, times)).map(|Write { change, .. }| vec![change])
        };
    }
    let changes = match choice % 31 {
        0 => change!(write::upsert),
        1 => change!(write::delete),
        2 => change!(write::update_vectors),
        3 => change!(write::delete_vectors),
        4 => change!(write::set_payload),
        5 => change!(write::overwrite_payload),
        6 => change!(write::delete_payload),
        7 => change!(write::clear_payload),
        8 => read(bytes, |errors, wire| write::update_batch(errors, wire, times)).map(|batch| batch.change),
        9 => read!(query::query),
        10 => read!(query::query_batch),
        11 => read!(query::search),
        12 => read!(query::search_batch),
        13 => read!(query::recommend),
        14 => read!(query::recommend_batch),
        15 => read!(query::discover),
        16 => read!(query::discover_batch),
        17 => read!(query::query_groups),
        18 => read!(query::search_groups),
        19 => read!(query::recommend_groups),
        20 => read!(query::matrix),
        21 => read!(query::scroll),
        22 => read!(query::count),
        23 => read!(query::facet),
        24 => read!(query::get),
        25 => read!(fields::create),
        26 => read!(fields::delete),
        27 => read!(config::create),
        28 => read!(config::update),
        29 => read!(aliases::aliases),
        _ => {
            let root = crate::checks::At::Root;
            read(bytes, |errors, wire| shards::shard_key(errors, root, Some::<pb::CreateShardKey>(wire)))
                .map(|_| Vec::new())
        }
    };
    changes.unwrap_or_default()
}

/// Decodes and converts a message, and checks that it survives another round trip.
fn read<M, T>(bytes: &[u8], convert: impl FnOnce(&mut ValidationErrors, M) -> Checked<T>) -> Option<T>
where
    M: Message + Default,
{
    let wire = M::decode(bytes).ok()?;
    let written = wire.encode_to_vec();
    assert_eq!(written.len(), wire.encoded_len());
    assert_eq!(M::decode(written.as_slice()).map(|again| again.encode_to_vec()), Ok(written));
    checked(|errors| convert(errors, wire)).ok()
}
