//! The settings that a new collection gets if its request leaves them out.

use quiver_model::CollectionConfig;
use quiver_model::collection::{HnswConfigDiff, OptimizersConfigDiff, QuantizationConfig, StrictModeConfig};

/// The defaults of this node. A copy of a collection takes the settings of its source instead.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the fields are those of a collection")]
pub struct CollectionDefaults {
    pub shard_number: Option<u32>,
    pub replication_factor: Option<u32>,
    pub write_consistency_factor: Option<u32>,
    pub vectors_on_disk: Option<bool>,
    pub hnsw: HnswConfigDiff,
    pub optimizers: OptimizersConfigDiff,
    pub quantization: Option<QuantizationConfig>,
    pub strict_mode: Option<StrictModeConfig>,
}

impl CollectionDefaults {
    /// Fills in what a request has left out. The caller does that for the three counts, because a configuration does not show whether
    /// they were given.
    pub fn complete(&self, mut config: CollectionConfig) -> CollectionConfig {
        for params in config.vectors.by_name.values_mut().filter(|params| params.memory.is_none()) {
            params.on_disk = params.on_disk.or(self.vectors_on_disk);
        }
        let strict_modes = self.strict_mode.clone().into_iter().chain(config.strict_mode);
        CollectionConfig {
            hnsw: self.hnsw.merged(config.hnsw),
            optimizers: self.optimizers.merged(config.optimizers),
            quantization: config.quantization.or_else(|| self.quantization.clone()),
            strict_mode: strict_modes.reduce(|default, given| default.merged(given)),
            ..config
        }
    }
}
