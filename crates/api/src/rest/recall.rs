//! `GET /collections/{name}/recall`: the measured recall of searches, now and over time (docs/observe.md#recall).

use quiver_service::{RecallReport, VectorRecall};
use quiver_shard::RecallMinute;
use schemars::JsonSchema;
use serde::Serialize;

use super::call::Call;
use super::envelope::{Envelope, answer};

/// The recall of a collection's searches in the replicas on this node.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CollectionRecall")]
pub(super) struct RecallOut {
    /// The maximum fraction of searches that are measured. 0 disables measuring.
    sample: f64,
    /// The target recall for searches without `hnsw_ef`, if one is set.
    target: Option<f64>,
    /// Excludes sparse vectors, whose searches are exact.
    vectors: Vec<VectorOut>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "VectorRecall")]
struct VectorOut {
    name: String,
    /// The mean of the latest 1,000 or so measured searches. Null if there are none.
    recall: Option<f64>,
    /// The value used by searches that do not specify one. Null if no replica is open on this node.
    hnsw_ef: Option<usize>,
    /// The latest 360 minutes in which searches were measured, oldest first.
    history: Vec<MinuteOut>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RecallMinute")]
struct MinuteOut {
    /// The start of the minute, in seconds since 1970.
    time: i64,
    /// The mean recall of the searches in this minute.
    recall: f64,
    /// The number of measured searches.
    searches: u64,
}

impl VectorOut {
    fn new((name, VectorRecall { stats, history }): (String, VectorRecall)) -> VectorOut {
        let minute = |RecallMinute { began_s, search_count, recall }| MinuteOut {
            time: began_s,
            recall,
            searches: search_count,
        };
        VectorOut {
            name,
            recall: (stats.count > 0).then(|| stats.latest()),
            hnsw_ef: Some(stats.ef).filter(|ef| *ef > 0),
            history: history.minutes().map(minute).collect(),
        }
    }
}

pub(super) async fn show(call: Call<String>) -> Envelope<RecallOut> {
    let RecallReport { settings, vectors } = call.service.recall_report(&call.path).await?;
    let shown = RecallOut {
        sample: settings.map_or(0.0, |settings| 1.0 / f64::from(settings.one_in)),
        target: settings.map(|settings| settings.target).filter(|target| *target > 0.0),
        vectors: vectors.into_iter().map(VectorOut::new).collect(),
    };
    answer(call.started, shown)
}
