//! Requests: bodies of REST, messages of gRPC.

use quiver_api as api;
use quiver_model::write::PointSelector;
use quiver_model::{Filter, Payload, PointId, PointOp};
use quiver_payload::filter::{CompiledFilter, PointView};
use quiver_shard::{decode_command, encode_command};

/// Input: a byte for the operation, and its body.
pub fn rest(data: &[u8]) {
    if let Some((choice, body)) = data.split_first() {
        api::rest::fuzzing::body(*choice, body).iter().for_each(change);
    }
}

/// Input: a byte for the method, and its message.
pub fn grpc(data: &[u8]) {
    if let Some((choice, message)) = data.split_first() {
        api::grpc::fuzzing::message(*choice, message).iter().for_each(change);
    }
}

/// Checks that a decoded request round-trips through the log. Compared as bytes, as a vector may contain NaN, which the
/// service refuses later.
fn change(op: &PointOp) {
    let mut op = op.clone();
    // The service computes these first.
    op.vectors_mut().for_each(|vectors| vectors.retain(|_, vector| !vector.is_pending()));
    let op = &op;
    let logged = encode_command(op);
    let decoded = decode_command(&logged).expect("an encoded command can be decoded");
    assert_eq!(encode_command(&decoded), logged, "{op:?}");
    if let Some(PointSelector::Filter(filter)) = op.selector() {
        evaluate(filter);
    }
    if let PointOp::SetPayload { payload, key: Some(key), .. } = op {
        let mut before = Payload::default();
        before.merge_at(key, payload);
        Payload::from_json(&before.to_json()).expect("an accepted payload can be stored and read");
    }
}

fn evaluate(filter: &Filter) {
    let payload = Payload::default();
    let point = PointView { id: &PointId::Num(1), payload: &payload, has_vector: &|_| false };
    CompiledFilter::new(filter).matches(&point);
}
