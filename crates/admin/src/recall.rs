//! The measured recall of a collection's searches, in the replicas on this node: no other node is asked, and no shard opened.

use std::collections::BTreeMap;

use quiver_control::RecallSettings;
use quiver_core::index::RecallStats;
use quiver_model::VectorName;
use quiver_shard::RecallHistory;

use crate::{Admin, Error};

/// What is known of the recall of a collection's searches.
#[derive(Clone, Debug)]
pub struct RecallReport {
    /// `None`: it is not measured.
    pub settings: Option<RecallSettings>,
    /// Without sparse vectors, whose searches are exact.
    pub vectors: BTreeMap<VectorName, VectorRecall>,
}

/// What is known of one vector's searches.
#[derive(Clone, Debug, Default)]
pub struct VectorRecall {
    /// All zero if no replica is open here.
    pub stats: RecallStats,
    /// Minute by minute.
    pub history: RecallHistory,
}

impl Admin {
    /// The recall of the searches in the collection of this name or alias.
    pub async fn recall_report(&self, name: &str) -> Result<RecallReport, Error> {
        let _call = self.control.begin_request()?;
        let collection = self.engine.collection_now(name).await?;
        let names = collection.config.vectors.by_name.keys();
        let mut vectors: BTreeMap<_, _> = names.map(|name| (name.clone(), VectorRecall::default())).collect();
        for running in collection.shards.iter().filter_map(|shard| self.control.replicas().running(*shard)) {
            let shard = running.shard();
            let mut history = shard.recall_history();
            for (name, counts) in shard.vector_counts() {
                let Some(vector) = vectors.get_mut(&name) else { continue };
                vector.stats += counts.recall;
                vector.history += history.remove(&name).unwrap_or_default();
            }
        }
        Ok(RecallReport { settings: self.control.recall_settings(), vectors })
    }
}
