//! Data that is read from disk, and from snapshots that clients upload.

use quiver_cluster::MetaCommand;
use quiver_model::{CollectionConfig, NamedVectors, PointOp, Vector};
use quiver_raft as raft;
use quiver_shard::{decode_command, encode_command};
use quiver_storage as storage;

/// Input: a byte for the kind of data, and the data.
pub fn stored(data: &[u8]) {
    let Some((choice, bytes)) = data.split_first() else { return };
    match choice % 4 {
        0 => command(bytes),
        1 => storage::fuzzing::values(bytes),
        2 => raft::fuzzing::records(bytes),
        _ => {
            if let Ok(config) = serde_json::from_slice::<CollectionConfig>(bytes) {
                let encoded = serde_json::to_vec(&config).unwrap();
                assert_eq!(serde_json::from_slice::<CollectionConfig>(&encoded).unwrap(), config);
            }
            if let Ok(command) = postcard::from_bytes::<MetaCommand>(bytes) {
                let encoded = command.encode().unwrap();
                if command.is_in_format_1() {
                    let decoded: MetaCommand = postcard::from_bytes(&encoded[1..]).unwrap();
                    assert_eq!(decoded.encode().unwrap(), encoded);
                }
            }
        }
    }
}

/// A change of points, as in the log and in blocks of snapshots.
fn command(bytes: &[u8]) {
    let Ok(op) = decode_command(bytes) else { return };
    let encoded = encode_command(&op);
    let decoded = decode_command(&encoded).expect("an encoded command can be decoded");
    assert_eq!(encode_command(&decoded), encoded);
    match &op {
        PointOp::Upsert { points, .. } => points.iter().for_each(|point| check(&point.vectors)),
        PointOp::UpdateVectors { points, .. } => points.iter().for_each(|point| check(&point.vectors)),
        _ => {}
    }
}

/// Vectors satisfy the invariants of their types, whatever the bytes are.
fn check(vectors: &NamedVectors) {
    for vector in vectors.values() {
        match vector {
            Vector::Pending(_) => unreachable!("no bytes are decoded to it"),
            Vector::Dense(_) => {}
            Vector::Sparse(sparse) => {
                assert!(sparse.indices().is_sorted_by(|a, b| a < b));
                assert_eq!(sparse.indices().len(), sparse.values().len());
            }
            Vector::Multi(multi) => {
                assert!(multi.rows().len() > 0);
                assert_eq!(multi.rows().len() * multi.dim(), multi.values().len());
            }
        }
    }
}
