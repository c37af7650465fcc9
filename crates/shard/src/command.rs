//! The commands in a shard's Raft log, and their outcomes.
//!
//! A command is a byte for its kind and format, then its content in `postcard`. An outcome is only `postcard`: it never
//! leaves the process that applied the command.

use std::collections::BTreeMap;
use std::sync::Arc;

use quiver_model::collection::Conversion;
use quiver_model::field_index::{FieldIndexKind, TextParams};
use quiver_model::ids::SlotRange;
use quiver_model::payload::Path;
use quiver_model::vector::Incarnation;
use quiver_model::write::UpsertMode;
use quiver_model::{Filter, NamedVectors, Point, PointId, PointOp, ShardId, VectorName};
use quiver_payload::filter::{TextFields, has_text_conditions, lists_text_ids, rewrite_for_log};
use quiver_payload::index::FieldSpec;
use serde::{Deserialize, Serialize};

use crate::StoredPoint;
use crate::change::{Change, DELETE, Outline, UPSERT, append};
use crate::guard::Guard;
use crate::lazy_payload::LazyPayload;
use crate::point_decoding::{self, describe, skip_points, take_points};
use crate::resharding::{CopyBatch, CopyCommand, Refused};

/// A change of points, in the newest format.
const COMMAND_FORMAT: u8 = 1;
/// How many vectors of each name have been dropped, in the newest format.
const DROPPED_FORMAT: u8 = 2;

/// A change of points whose filter has full-text conditions, with the text indexes for them, in the newest format.
const TEXTS_FORMAT: u8 = 3;

/// A resharding command, in the newest format.
const RESHARDING_FORMAT: u8 = 4;
/// Points copied from another shard, in the newest format.
const COPY_BATCH_FORMAT: u8 = 5;
/// A [`Guard`], followed by the change of points that it is for. Since data format 2.
const GUARDED_FORMAT: u8 = 6;

/// An upsert begins with these bytes, because it is the first variant of [`PointOp`].
const UPSERT_PREFIX: &[u8] = &[COMMAND_FORMAT, UPSERT];

/// This is the variant number of [`CopyCommand::Within`].
const WITHIN: u8 = 3;

/// Stored points whose changes are written at once. Until then each takes about 2 KB of memory, and several times the size of its
/// payload and vectors.
pub const PART_POINTS_MAX: usize = 256;
/// Fewer are written at once if their payloads and vectors take so much memory.
pub(crate) const PART_BYTES_MAX: usize = 16 << 20;

/// Points that one entry brings at most, or several that are applied together. Each takes about 2 KB of memory until it is written,
/// even if it has only a few bytes in its entry.
pub const ENTRY_POINTS_MAX: usize = 65_536;

/// The fields with a text index and how each is tokenised, ascending by path.
pub type TextIndexes = Vec<(Path, TextParams)>;

/// A decoded log entry.
pub(crate) enum Command<'a> {
    /// A change of those points that are in all of these ranges. Full-text conditions use these text indexes instead of the shard's.
    Points(Change<'a>, Vec<SlotRange>, TextIndexes),
    /// At least this many vectors of these names have been dropped.
    Dropped(BTreeMap<VectorName, Incarnation>),
    /// Any but [`CopyCommand::Within`], which is decoded as a change of points.
    Resharding(CopyCommand),
    /// Points copied from this shard, with the token of the copier.
    CopyBatch(ShardId, u64, CopyBatch),
}

/// What applying a command did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// Ids of the operation that the shard does not have, in the operation's order.
    pub missing: Vec<PointId>,
    /// Points changed.
    pub changed: u64,
    /// Why the command had no effect, if so.
    pub refused: Option<Refused>,
}

impl Outcome {
    /// Returns the outcome of a command that has left a point as it was, because its payload would have become too large. The type and its
    /// encoding are released, so this is a failed precondition that names the point. Nodes of earlier releases report it as an error too.
    pub(crate) fn too_large(id: PointId, changed: u64) -> Outcome {
        Outcome { missing: vec![id], changed, refused: Some(Refused::Precondition) }
    }

    /// Returns a point whose payload would have become too large. The command has changed its other points.
    pub fn too_large_point(&self) -> Option<&PointId> {
        self.missing.first().filter(|_| self.refused == Some(Refused::Precondition))
    }

    /// The outcome as a reply of the state machine.
    pub fn encode(&self) -> Vec<u8> {
        // Writing to a growing vector cannot fail, and the types have no unserialisable state.
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Decodes a reply; `None` if it is not an outcome.
    pub fn decode(reply: &[u8]) -> Option<Outcome> {
        postcard::from_bytes(reply).ok()
    }
}

/// A change of points under a guard.
pub fn guarded(guard: &Guard, command: &[u8]) -> Vec<u8> {
    let mut guarded = append(vec![GUARDED_FORMAT], guard);
    guarded.extend_from_slice(command);
    guarded
}

/// The guard of a command, if it has one, and the command without it.
pub(crate) fn split_guard(command: &[u8]) -> Result<(Option<Guard>, &[u8]), String> {
    let Some(guarded) = command.strip_prefix(&[GUARDED_FORMAT]) else { return Ok((None, command)) };
    postcard::take_from_bytes(guarded).map(|(guard, rest)| (Some(guard), rest)).map_err(describe)
}

fn unguarded(command: &[u8]) -> &[u8] {
    split_guard(command).map_or(command, |(_, command)| command)
}

/// How many points a command may add, or make larger. 0: it deletes points, or is about a resharding.
pub fn added_points(command: &[u8]) -> usize {
    match outline(command) {
        Some(Outline { variant: DELETE, .. }) => 0,
        Some(outline) => outline.point_count,
        None => match decode(unguarded(command)) {
            Ok(Command::CopyBatch(_, _, CopyBatch::Changes(points, _) | CopyBatch::Span { points, .. })) => {
                points.len()
            }
            _ => 0,
        },
    }
}

/// Whether a command may add points, vectors or values of fields.
pub(crate) fn may_add_data(command: &[u8]) -> bool {
    outline(command).map_or_else(|| added_points(command) > 0, Outline::brings_data)
}

/// Returns the outline of a change of points, and `None` for other commands.
fn outline(command: &[u8]) -> Option<Outline> {
    let (_, _, op) = split_change(unguarded(command)).ok()??;
    Outline::of(op)
}

/// How many points an upsert brings. `None`: another command, or an upsert with full-text conditions.
pub fn upserted_points(command: &[u8]) -> Option<usize> {
    // Not decoded, as it may be large: it is the first variant of [`PointOp`], and begins with its points.
    let points = unguarded(command).strip_prefix(UPSERT_PREFIX)?;
    postcard::take_from_bytes(points).ok().map(|(count, _)| count)
}

/// Returns how many bytes of a command are decoded into values that may take far more memory, and the number of vectors that it upserts.
/// The points of an upsert are not among these bytes, because their payloads stay text.
pub(crate) fn expanding_bytes_and_vectors(command: &[u8]) -> (usize, usize) {
    let inner = unguarded(command);
    let mut rest = inner.strip_prefix(UPSERT_PREFIX);
    let skipped = rest.as_mut().and_then(|rest| skip_points(rest).ok().map(|vector_count| (*rest, vector_count)));
    let (rest, vector_count) = skipped.unwrap_or((inner, 0));
    (command.len() - inner.len() + rest.len(), vector_count)
}

/// How many stored points a command changes at most: until that is written, their payloads or vectors are in memory. Upserts (0)
/// bring all that they store.
///
/// The effects of more than [`PART_POINTS_MAX`] may be written in parts.
pub fn changed_points(command: &[u8]) -> usize {
    match unguarded(command).split_first() {
        Some((&COMMAND_FORMAT, [UPSERT, ..])) => 0,
        Some((&COMMAND_FORMAT, op)) => Outline::of(op).map_or(usize::MAX, |outline| outline.point_count),
        Some((&(TEXTS_FORMAT | RESHARDING_FORMAT), _)) => usize::MAX,
        _ => 0,
    }
}

/// Whether a command is a resharding's own, and no caller's change: it copies older points, or prepares that.
pub fn is_copy(command: &[u8]) -> bool {
    matches!(command, [COPY_BATCH_FORMAT | RESHARDING_FORMAT, ..])
        && !matches!(command, [RESHARDING_FORMAT, WITHIN, ..])
}

/// Returns whether a command only sets or removes a fence.
pub fn is_fence(command: &[u8]) -> bool {
    command.first() == Some(&RESHARDING_FORMAT)
        && matches!(decode(command), Ok(Command::Resharding(CopyCommand::Fence(_) | CopyCommand::Unfence(_))))
}

/// Whether a change has texts as ids, which need data format 2.
pub fn has_text_ids(op: &PointOp) -> bool {
    op.named_ids().any(|id| id.as_text().is_some()) || op.filter().is_some_and(lists_text_ids)
}

/// As [`has_text_ids`], of an encoded one.
pub fn command_has_text_ids(command: &[u8]) -> bool {
    match plain_upsert(command, |id, _, _: &[u8]| id.as_text().is_some()) {
        Some(are_texts) => are_texts.contains(&true),
        None => match decode(command) {
            Ok(Command::Points(change, ..)) => has_text_ids(&change.without_payloads()),
            _ => false,
        },
    }
}

/// Encodes a change of points without text indexes.
pub fn encode_command(op: &PointOp) -> Vec<u8> {
    append(vec![COMMAND_FORMAT], op)
}

/// Encodes a change of points in a collection with these text indexes.
///
/// The entry includes them if its effect depends on them: the log does not determine which indexes a shard has when it
/// applies the entry, possibly again after a crash.
pub fn encode_command_with_texts(op: &PointOp, texts: &TextIndexes) -> Vec<u8> {
    if texts.is_empty() || !op.filter().is_some_and(has_text_conditions) {
        return encode_command(op);
    }
    let mut op = op.clone();
    translate_op_for_log(&mut op, texts);
    append(vec![TEXTS_FORMAT], &(texts, op))
}

/// Like [`encode_command_with_texts`], but it does not copy the change, which [`translate_op_for_log`] has prepared.
pub fn encode_translated(op: &PointOp, texts: &TextIndexes) -> Vec<u8> {
    append(prefix_for(texts), op)
}

fn prefix_for(texts: &TextIndexes) -> Vec<u8> {
    if texts.is_empty() { vec![COMMAND_FORMAT] } else { append(vec![TEXTS_FORMAT], texts) }
}

/// Does [`translate_for_log`] for the filter of a change.
pub fn translate_op_for_log(op: &mut PointOp, texts: &TextIndexes) {
    if let PointOp::Upsert { update_filter: Some(filter), .. }
    | PointOp::UpdateVectors { update_filter: Some(filter), .. } = op
    {
        translate_for_log(filter, texts);
    } else if let Some(quiver_model::PointSelector::Filter(filter)) = op.selector_mut() {
        translate_for_log(filter, texts);
    }
}

/// Rewrites the filter of a request, so that it selects the same points in a log entry with these text indexes.
pub fn translate_for_log(filter: &mut Filter, texts: &TextIndexes) {
    let spec = |(path, params)| Arc::new(FieldSpec::new(path, FieldIndexKind::Text(params)));
    rewrite_for_log(filter, &TextFields::new(texts.iter().cloned().map(spec)));
}

/// Encodes how many vectors of each name have been dropped.
pub fn encode_dropped(dropped: &BTreeMap<VectorName, Incarnation>) -> Vec<u8> {
    append(vec![DROPPED_FORMAT], dropped)
}

/// Encodes a resharding command.
pub fn encode_copy_command(command: &CopyCommand) -> Vec<u8> {
    append(vec![RESHARDING_FORMAT], command)
}

/// Encodes points that the copier with this token has read from `source`.
pub fn encode_copy_batch(source: ShardId, token: u64, copy_batch: &CopyBatch) -> Vec<u8> {
    append(vec![COPY_BATCH_FORMAT], &(source, token, copy_batch))
}

/// Converts a change of points that the fenced shard of the range `from` refused into commands for the shards that
/// replace it, each with its index in `to`. The error describes what is wrong with `command`.
pub fn rerouted(
    command: &[u8],
    from: SlotRange,
    to: &[SlotRange],
    conversion: &Conversion,
) -> Result<Vec<(usize, Vec<u8>)>, String> {
    let (guard, command) = split_guard(command)?;
    let guard = guard.map(Guard::for_other_shards);
    let Command::Points(mut change, mut ranges, texts) = decode(command)? else {
        return Err("not a change of points".to_owned());
    };
    change.change_vectors(|vectors| conversion.apply(vectors));
    ranges.push(from);
    let prefix = match change.is_by_filter() {
        // It applies only to points that the old shard had.
        true => append(vec![RESHARDING_FORMAT, WITHIN], &(&ranges, &texts)),
        false => prefix_for(&texts),
    };
    let overlapping = to.iter().enumerate().filter(|(_, range)| ranges.iter().all(|one| range.overlaps(one)));
    let part = |(index, range): (usize, &SlotRange)| {
        let command =
            change.encode_part(|id| range.owns(id) && ranges.iter().all(|one| one.owns(id)), prefix.clone())?;
        let Some(guard) = &guard else { return Some((index, command)) };
        // A tenant's change of one point selects it by a filter.
        let is_elsewhere = guard.only_if.as_ref().is_some_and(|only_if| !range.owns(&only_if.id));
        (!is_elsewhere).then(|| (index, guarded(guard, &command)))
    };
    Ok(overlapping.filter_map(part).collect())
}

/// The ranges and text indexes of a change of points, and its encoded [`PointOp`].
type ChangeParts<'a> = (Vec<SlotRange>, TextIndexes, &'a [u8]);

/// Splits a command without a guard, if it is a change of points.
fn split_change(command: &[u8]) -> Result<Option<ChangeParts<'_>>, point_decoding::Error> {
    Ok(match command {
        [COMMAND_FORMAT, op @ ..] => Some((Vec::new(), Vec::new(), op)),
        [TEXTS_FORMAT, rest @ ..] => Some(postcard::take_from_bytes(rest).map(|(texts, op)| (Vec::new(), texts, op))?),
        [RESHARDING_FORMAT, WITHIN, rest @ ..] => {
            Some(postcard::take_from_bytes(rest).map(|((within, texts), op)| (within, texts, op))?)
        }
        _ => None,
    })
}

/// Decodes a command without a guard. The error describes what is wrong with it.
pub(crate) fn decode(bytes: &[u8]) -> Result<Command<'_>, String> {
    if let Some((within, texts, op)) = split_change(bytes).map_err(describe)? {
        return Change::decode(op).map(|change| Command::Points(change, within, texts)).map_err(describe);
    }
    match bytes.split_first() {
        Some((&DROPPED_FORMAT, rest)) => postcard::from_bytes(rest).map(Command::Dropped).map_err(describe),
        Some((&RESHARDING_FORMAT, rest)) => postcard::from_bytes(rest).map(Command::Resharding).map_err(describe),
        Some((&COPY_BATCH_FORMAT, rest)) => postcard::from_bytes(rest)
            .map(|(source, token, copy_batch)| Command::CopyBatch(source, token, copy_batch))
            .map_err(describe),
        Some((format, _)) => Err(format!("command format {format} is unknown")),
        None => Err("an empty command".to_owned()),
    }
}

/// Decodes a change of points.
#[cfg(any(test, feature = "testing"))]
pub fn decode_command(bytes: &[u8]) -> Result<PointOp, String> {
    match decode(bytes)? {
        Command::Points(change, within, _) if within.is_empty() => change.into_op(),
        _ => Err("not a client's command".to_owned()),
    }
}

/// The points of a plain upsert; `None` for all other commands.
///
/// Safe for untrusted bytes: filters, which may be nested deeply, are not decoded.
pub fn decode_plain_upsert(bytes: &[u8]) -> Option<Vec<Point>> {
    plain_upsert(bytes, |id, vectors, payload| Point { id, vectors, payload })
}

/// Like [`decode_plain_upsert`], but the payloads stay text.
pub fn decode_stored_upsert(bytes: &[u8]) -> Option<Vec<StoredPoint>> {
    plain_upsert(bytes, |id, vectors, json: LazyPayload<'_>| StoredPoint { id, vectors, payload: json.0.into_owned() })
}

/// Encodes what [`encode_command`] encodes for a [`PointOp::Upsert`].
pub fn encode_stored_upsert(points: &[StoredPoint], mode: UpsertMode, update_filter: Option<&Filter>) -> Vec<u8> {
    append(UPSERT_PREFIX.to_vec(), &(points, mode, update_filter))
}

/// Like [`decode_plain_upsert`], but the payloads are only validated, and no JSON values are built for them.
pub fn decode_plain_vectors(bytes: &[u8]) -> Option<Vec<(PointId, NamedVectors)>> {
    plain_upsert(bytes, |id, vectors, _: LazyPayload<'_>| (id, vectors))
}

pub(crate) fn plain_upsert<'a, P: Deserialize<'a>, T>(
    bytes: &'a [u8],
    point: impl Fn(PointId, NamedVectors, P) -> T,
) -> Option<Vec<T>> {
    /// The mode and the absent filter follow the points.
    const END: &[u8] = &[0, 0];
    let mut rest = bytes.strip_prefix(UPSERT_PREFIX)?;
    take_points(&mut rest, point).ok().filter(|_| rest == END)
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use quiver_model::filter::{FieldCondition, Match, Predicate};
    use quiver_model::write::{PointVectors, UpsertMode};
    use quiver_model::{Condition, Filter, Payload, PointSelector, Vector};
    use serde_json::json;

    use super::*;
    use crate::resharding::Fence;

    fn parsed(command: &[u8]) -> (PointOp, Vec<SlotRange>, TextIndexes) {
        let Ok(Command::Points(change, within, texts)) = decode(command) else { panic!("{command:?}") };
        (change.into_op().unwrap(), within, texts)
    }

    #[test]
    fn commands_round_trip() {
        let serde_json::Value::Object(payload) = json!({"a": [1, 2.5, null, {"b": "ü"}], "big": u64::MAX}) else {
            unreachable!()
        };
        let op = PointOp::Upsert {
            points: vec![Point {
                id: PointId::Num(u64::MAX),
                vectors: [(String::new(), Vector::Dense(vec![1.0, -0.5]))].into(),
                payload: Payload(payload),
            }],
            mode: UpsertMode::InsertOnly,
            update_filter: None,
        };
        let (select, payload) =
            (PointSelector::Ids(vec![PointId::Num(7)]), Payload::from_json(br#"{"a":[1]}"#).unwrap());
        let set = PointOp::SetPayload { select: select.clone(), payload: payload.clone(), key: None };
        let overwrite = PointOp::OverwritePayload { select: select.clone(), payload, key: "b.c".parse().ok() };
        let (within, texts) =
            (vec![SlotRange { number: 1, count: 2 }], vec![("t".parse().unwrap(), TextParams::default())]);
        let points = vec![PointVectors { id: PointId::Num(7), vectors: Default::default() }];
        let update = PointOp::UpdateVectors { points, update_filter: Some(Filter::default()) };
        for op in [op, update, set, overwrite, PointOp::ClearPayload { select }] {
            assert_eq!(parsed(&encode_command(&op)), (op.clone(), Vec::new(), Vec::new()));
            let command = encode_copy_command(&CopyCommand::Within(within.clone(), texts.clone(), op.clone()));
            assert_eq!(parsed(&command), (op.clone(), within.clone(), texts.clone()));
            let Ok(Command::Points(change, ..)) = decode(&command) else { panic!() };
            let parts = [true, false].map(|is_meant| change.encode_part(|_| is_meant, vec![COMMAND_FORMAT]));
            assert_eq!(parts, [Some(encode_command(&op)), None]);
        }
        assert!(decode(&[9, 1]).is_err());
        assert!(decode(&[]).is_err());
        assert!(decode(&[COMMAND_FORMAT, 0, 1, 0]).is_err());
    }

    #[test]
    fn an_upsert_borrows_canonical_payloads_and_parses_the_others() {
        let canonical = br#"{"a":1,"b":2}"#;
        let payload = Payload::from_json(canonical).unwrap();
        let points = vec![Point { id: PointId::Num(7), vectors: NamedVectors::new(), payload: payload.clone() }];
        let (mode, update_filter) = (UpsertMode::UpdateOnly, Some(Filter::default()));
        let mut command = encode_command(&PointOp::Upsert { points, mode, update_filter: update_filter.clone() });
        let Ok(Command::Points(Change::Upsert(upsert), ..)) = decode(&command) else { panic!() };
        assert!(matches!(upsert.points[0].payload.0, Cow::Borrowed(json) if json == canonical));
        assert_eq!((upsert.mode, upsert.update_filter), (mode, update_filter));

        let start = command.windows(canonical.len()).position(|window| window == canonical).unwrap();
        command[start..][..canonical.len()].copy_from_slice(br#"{"b":2,"a":1}"#);
        let Ok(Command::Points(Change::Upsert(upsert), ..)) = decode(&command) else { panic!() };
        assert!(matches!(&upsert.points[0].payload.0, Cow::Owned(json) if json == canonical));

        command[start] = b'[';
        assert!(decode(&command).is_err());
    }

    #[test]
    fn commands_tell_how_many_points_they_may_add() {
        let points = |count| {
            let ids = (0..count).map(PointId::Num);
            ids.map(|id| Point { id, vectors: Default::default(), payload: Payload::default() }).collect::<Vec<_>>()
        };
        let upsert = |update_filter| PointOp::Upsert { points: points(300), mode: UpsertMode::Upsert, update_filter };
        let ids = || PointSelector::Ids(vec![PointId::Num(1), PointId::Num(2)]);
        let all = || PointSelector::Filter(Filter::default());
        let of_op = |op: PointOp| added_points(&encode_command(&op));
        assert_eq!([upsert(None), upsert(Some(Filter::default()))].map(of_op), [300, 300]);
        assert_eq!([ids(), all()].map(|select| of_op(PointOp::Delete { select })), [0, 0]);
        assert_eq!([ids(), all()].map(|select| of_op(PointOp::ClearPayload { select })), [2, usize::MAX]);
        let copied = CopyBatch::Changes(points(3).into_iter().map(Into::into).collect(), vec![PointId::Num(9)]);
        assert_eq!(added_points(&encode_copy_batch(ShardId(1), 1, &copied)), 3);
        assert_eq!(added_points(&encode_dropped(&BTreeMap::new())), 0);
    }

    #[test]
    fn what_a_change_adds_is_known_without_its_filter() {
        let (select, payload) = (PointSelector::Filter(Filter::default()), Payload::default());
        let points = vec![PointVectors { id: PointId::Num(7), vectors: Default::default() }];
        let texts: TextIndexes = vec![("t".parse().unwrap(), TextParams::default())];
        for (op, expected) in [
            (PointOp::Delete { select: select.clone() }, (0, false)),
            (PointOp::UpdateVectors { points, update_filter: Some(Filter::default()) }, (1, true)),
            (PointOp::DeleteVectors { select: select.clone(), names: Vec::new() }, (usize::MAX, false)),
            (PointOp::SetPayload { select: select.clone(), payload: payload.clone(), key: None }, (usize::MAX, true)),
            (PointOp::OverwritePayload { select: select.clone(), payload, key: None }, (usize::MAX, true)),
            (PointOp::DeletePayload { select: select.clone(), keys: Vec::new() }, (usize::MAX, false)),
            (PointOp::ClearPayload { select }, (usize::MAX, false)),
        ] {
            let within = encode_copy_command(&CopyCommand::Within(Vec::new(), texts.clone(), op.clone()));
            for command in [guarded(&Guard::default(), &encode_command(&op)), encode_translated(&op, &texts), within] {
                let truncated = &command[..command.len() - 1];
                assert_eq!((added_points(truncated), may_add_data(truncated)), expected, "{op:?}");
            }
        }
    }

    #[test]
    fn commands_tell_how_many_stored_points_they_change() {
        let ids = |count: usize| PointSelector::Ids((0..count as u64).map(PointId::Num).collect());
        let of_each = |select: PointSelector| {
            let (payload, key) = (Payload::default(), None);
            [
                PointOp::Delete { select: select.clone() },
                PointOp::DeleteVectors { select: select.clone(), names: vec![String::new()] },
                PointOp::SetPayload { select: select.clone(), payload: payload.clone(), key: key.clone() },
                PointOp::OverwritePayload { select: select.clone(), payload, key },
                PointOp::DeletePayload { select: select.clone(), keys: vec!["a".parse().unwrap()] },
                PointOp::ClearPayload { select },
            ]
        };
        let of_op = |op: &PointOp| changed_points(&encode_command(op));
        for (select, want) in [(ids(0), 0), (ids(300), 300), (PointSelector::Filter(Filter::default()), usize::MAX)] {
            for op in of_each(select) {
                assert_eq!(of_op(&op), want, "{op:?}");
            }
        }
        let ids = || (0..1_000).map(|number| PointId::Uuid(uuid::Uuid::from_u128(number)));
        let points = ids().map(|id| Point { id, vectors: Default::default(), payload: Payload::default() }).collect();
        let vectors = ids().map(|id| PointVectors { id, vectors: Default::default() }).collect();
        let (mode, update_filter) = (UpsertMode::Upsert, Some(Filter::default()));
        assert_eq!(of_op(&PointOp::Upsert { points, mode, update_filter: update_filter.clone() }), 0);
        assert_eq!(of_op(&PointOp::UpdateVectors { points: vectors, update_filter }), 1_000);
        let others = [encode_copy_batch(ShardId(1), 1, &CopyBatch::Seal), Vec::new()];
        assert_eq!(others.map(|command| changed_points(&command)), [0, 0]);
    }

    #[test]
    fn copies_are_told_from_changes() {
        let delete = PointOp::Delete { select: PointSelector::Filter(Filter::default()) };
        let within = CopyCommand::Within(Vec::new(), Vec::new(), delete.clone());
        let fence = CopyCommand::Fence(Fence { resharding: 1, round: 1 });
        assert!(is_copy(&encode_copy_batch(ShardId(1), 1, &CopyBatch::Seal)) && is_copy(&encode_copy_command(&fence)));
        assert!(!is_copy(&encode_copy_command(&within)) && !is_copy(&encode_command(&delete)) && !is_copy(&[]));
    }

    #[test]
    fn full_text_filters_are_encoded_with_the_text_indexes() {
        let about = |operand: Match, key: &str| {
            let predicates = vec![Predicate::Match(operand)];
            Condition::Field(FieldCondition { key: key.parse().unwrap(), predicates })
        };
        let within = |condition: Condition| Filter { must_not: vec![condition], ..Filter::default() };
        let delete = |filter| PointOp::Delete { select: PointSelector::Filter(filter) };
        let texts: TextIndexes = vec![("t".parse().unwrap(), TextParams::default())];
        let words = about(Match::Phrase("a b".to_owned()), "t");
        let key = "o".parse().unwrap();
        for filter in [
            within(words.clone()),
            within(Condition::Filter(Box::new(within(about(Match::Text("a".to_owned()), "t"))))),
            within(Condition::Nested { key, filter: Box::new(within(about(Match::TextAny("a".to_owned()), "t"))) }),
        ] {
            let op = delete(filter);
            let command = encode_command_with_texts(&op, &texts);
            assert_eq!(parsed(&command), (op.clone(), Vec::new(), texts.clone()));
            assert_eq!(encode_command_with_texts(&op, &TextIndexes::new()), encode_command(&op));
        }
        let others = delete(within(about(Match::Keyword("a b".to_owned()), "t")));
        assert_eq!(encode_command_with_texts(&others, &texts), encode_command(&others));
        let by_ids = PointOp::ClearPayload { select: PointSelector::Ids(vec![PointId::Num(1)]) };
        assert_eq!(encode_command_with_texts(&by_ids, &texts), encode_command(&by_ids));
    }

    #[test]
    fn golden_bytes_of_dropped_vectors() {
        let dropped = BTreeMap::from([("v".to_owned(), 3)]);
        assert_eq!(encode_dropped(&dropped), [2, 1, 1, b'v', 3]);
        assert!(matches!(decode(&encode_dropped(&dropped)), Ok(Command::Dropped(read)) if read == dropped));
        assert_eq!(decode_plain_upsert(&encode_dropped(&dropped)), None);
    }

    #[test]
    fn only_plain_upserts_are_decoded_as_such() {
        let point = Point { id: PointId::Num(7), vectors: Default::default(), payload: Payload::default() };
        let upsert =
            |points: Vec<Point>, mode, update_filter| encode_command(&PointOp::Upsert { points, mode, update_filter });
        for points in [vec![], vec![point.clone()], vec![point.clone(); 200]] {
            let plain = upsert(points.clone(), UpsertMode::Upsert, None);
            assert_eq!(decode_plain_upsert(&plain), Some(points));
            assert_eq!(decode_plain_upsert(&[plain, vec![0]].concat()), None, "a trailing byte");
        }
        let filter = Filter { must: vec![Condition::HasId(Default::default())], ..Filter::default() };
        assert_eq!(decode_plain_upsert(&upsert(vec![point.clone()], UpsertMode::Upsert, Some(filter))), None);
        assert_eq!(decode_plain_upsert(&upsert(vec![point], UpsertMode::InsertOnly, None)), None);
        let delete = PointOp::Delete { select: quiver_model::PointSelector::Ids(vec![]) };
        assert_eq!(decode_plain_upsert(&encode_command(&delete)), None);
        assert_eq!(decode_plain_upsert(&[]), None);
    }

    /// The log outlives the program: these bytes must stay readable.
    #[test]
    fn golden_bytes_of_a_delete() {
        let op = PointOp::Delete { select: quiver_model::PointSelector::Ids(vec![PointId::Num(7)]) };
        assert_eq!(encode_command(&op), [1, 1, 0, 1, 0, 7]);
    }
}
