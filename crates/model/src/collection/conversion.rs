//! The settings of a copy of a collection, and what they make of its vectors (docs/copy.md).

use std::collections::BTreeMap;

use super::{CollectionConfig, Datatype, Expiry, ShardingMethod, VectorParams, WalConfigDiff};
use crate::vector::normalize;
use crate::{Metric, NamedVectors, Vector, VectorName};

/// The greatest number of float16.
const FLOAT16_MAX: f32 = 65_504.0;

impl CollectionConfig {
    /// These settings, which a request has given, and for what it has left out those of `source`. Counts and flags are as they are:
    /// they do not show whether they were given.
    pub fn or_of(mut self, source: &CollectionConfig) -> CollectionConfig {
        let mut vectors = source.vectors.clone();
        vectors.by_name.append(&mut self.vectors.by_name);
        vectors.is_single &= vectors.by_name.len() == 1;
        let mut sparse_vectors = source.sparse_vectors.clone();
        for (name, params) in self.sparse_vectors.into_iter().flatten() {
            sparse_vectors.get_or_insert_default().insert(name, params);
        }
        let source = source.clone();
        CollectionConfig {
            vectors,
            sparse_vectors,
            shard_number: self.shard_number,
            replication_factor: self.replication_factor,
            write_consistency_factor: self.write_consistency_factor,
            on_disk_payload: self.on_disk_payload,
            payload_memory: self.payload_memory.or(source.payload_memory),
            id_tracker_memory: self.id_tracker_memory.or(source.id_tracker_memory),
            hnsw: source.hnsw.merged(self.hnsw),
            optimizers: source.optimizers.merged(self.optimizers),
            wal: WalConfigDiff {
                wal_capacity_mb: self.wal.wal_capacity_mb.or(source.wal.wal_capacity_mb),
                wal_segments_ahead: self.wal.wal_segments_ahead.or(source.wal.wal_segments_ahead),
                wal_retain_closed: self.wal.wal_retain_closed.or(source.wal.wal_retain_closed),
            },
            metadata: self.metadata.or(source.metadata),
            quantization: self.quantization.or(source.quantization),
            strict_mode: source.strict_mode.into_iter().chain(self.strict_mode).reduce(|old, new| old.merged(new)),
            sharding_method: self.sharding_method.or(source.sharding_method),
            expiry: self.expiry.or(source.expiry),
            rescoring_strategy: self.rescoring_strategy.or(source.rescoring_strategy),
            ..source
        }
    }

    /// Why the points of `source` do not fit a collection with these settings, if they do not.
    pub fn misfit_for(&self, source: &CollectionConfig) -> Option<String> {
        let is_custom = |of: &CollectionConfig| of.sharding_method == Some(ShardingMethod::Custom);
        if is_custom(self) != is_custom(source) {
            return Some("a copy must have the `sharding_method` of its source".to_owned());
        }
        // The source would not time the writes of the meantime, so they would expire early.
        let has_ttl = |of: &CollectionConfig| of.expiry.as_ref().is_some_and(Expiry::has_ttl);
        if has_ttl(self) && !has_ttl(source) {
            return Some("set `ttl_key` or `ttl_seconds` before the copy, or after it".to_owned());
        }
        let names = |of: &CollectionConfig| {
            let sparse = of.sparse_vectors.iter().flat_map(BTreeMap::keys).cloned().collect::<Vec<_>>();
            (of.vectors.by_name.keys().cloned().collect::<Vec<_>>(), sparse)
        };
        if names(self) != names(source) {
            let (dense, sparse) = names(source);
            return Some(format!("a copy must have the vectors of its source: dense {dense:?}, sparse {sparse:?}"));
        }
        self.vectors.by_name.iter().zip(source.vectors.by_name.values()).find_map(|((name, new), old)| {
            if (new.dim, new.is_multi) != (old.dim, old.is_multi) {
                return Some(format!(
                    "vector {name:?} has `size` {}; a copy keeps that, and `multivector_config`",
                    old.dim
                ));
            }
            let is_lost = is_scaled(old) && new.datatype == Some(Datatype::Uint8);
            is_lost.then(|| format!("vector {name:?} is normalized for Cosine, so as uint8 its components would be 0"))
        })
    }
}

/// Whether vectors are stored at length 1.
fn is_scaled(params: &VectorParams) -> bool {
    params.metric == Metric::Cosine && !params.stores_unscaled()
}

/// Makes stored vectors of one collection what another one stores.
#[derive(Clone, Debug, Default)]
pub struct Conversion {
    /// By stored name, of those that change: whether they are scaled to length 1, and what they are rounded to.
    changes: BTreeMap<VectorName, (bool, Datatype)>,
}

impl Conversion {
    pub fn new(from: &CollectionConfig, to: &CollectionConfig) -> Conversion {
        let change = |(name, new): (&VectorName, &VectorParams)| {
            let old = from.vectors.by_name.get(name)?;
            let (scales, datatype) = (is_scaled(new) && !is_scaled(old), new.datatype.unwrap_or_default());
            (scales || datatype != old.datatype.unwrap_or_default()).then(|| (to.stored_name(name), (scales, datatype)))
        };
        Conversion { changes: to.vectors.by_name.iter().filter_map(change).collect() }
    }

    /// Numbers beyond the range of the new datatype become its least or greatest.
    pub fn apply(&self, vectors: &mut NamedVectors) {
        for (name, (scales, datatype)) in &self.changes {
            let max = if *datatype == Datatype::Float16 { FLOAT16_MAX } else { f32::MAX };
            let convert = |row: &mut [f32]| {
                if *scales {
                    normalize(row);
                }
                row.iter_mut().for_each(|value| *value = datatype.rounded(value.clamp(-max, max)));
            };
            match vectors.get_mut(name) {
                Some(Vector::Dense(row)) => convert(row),
                Some(Vector::Multi(rows)) => rows.rows_mut().for_each(convert),
                Some(Vector::Sparse(_) | Vector::Pending(_)) | None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::VectorsConfig;

    fn config(dim: u64, metric: Metric, datatype: Datatype) -> CollectionConfig {
        let params = VectorParams { datatype: Some(datatype), ..VectorParams::new(dim, metric) };
        CollectionConfig::new(VectorsConfig { is_single: false, by_name: [("v".to_owned(), params)].into() })
    }

    #[test]
    fn vectors_become_what_the_other_collection_would_have_stored() {
        let converted = |row: [f32; 2], metric, datatype| {
            let mut vectors = NamedVectors::from([("v".to_owned(), Vector::Dense(row.to_vec()))]);
            Conversion::new(&config(2, Metric::Dot, Datatype::Float32), &config(2, metric, datatype))
                .apply(&mut vectors);
            vectors["v"].as_dense().unwrap().to_vec()
        };
        assert_eq!(converted([3.0, 4.0], Metric::Euclid, Datatype::Float32), [3.0, 4.0]);
        assert_eq!(converted([0.0, -4.0], Metric::Cosine, Datatype::Float32), [0.0, -1.0]);
        assert_eq!(converted([2_049.0, -1e9], Metric::Dot, Datatype::Float16), [2_048.0, -65_504.0]);
        assert_eq!(converted([3.5, 300.0], Metric::Cosine, Datatype::Uint8), [3.0, 255.0]);
    }

    #[test]
    fn what_would_lose_the_points_does_not_fit() {
        let source = config(2, Metric::Cosine, Datatype::Float32);
        assert_eq!(config(2, Metric::Dot, Datatype::Float16).misfit_for(&source), None);
        assert!(config(3, Metric::Cosine, Datatype::Float32).misfit_for(&source).unwrap().contains("`size` 2"));
        assert!(config(2, Metric::Dot, Datatype::Uint8).misfit_for(&source).unwrap().contains("uint8"));
        let mut without = source.clone();
        without.drop_vector("v");
        assert!(without.misfit_for(&source).unwrap().contains(r#"dense ["v"]"#));
    }
}
