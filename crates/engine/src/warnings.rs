//! Warnings about requests that did what they say, but probably not what their callers mean: a misspelt field, an index of a field that no
//! point has. The answer has them in a header, and the node counts them for its operator. Beside them stand stored values that no
//! condition finds.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quiver_cluster::NodeState;
use quiver_control::own_time;
use quiver_model::Path;
use quiver_model::datetime::Timestamp;

use crate::seen::{TraceRecorder, called_collection, note_name, with_trace};
use crate::{Engine, Error};

/// Different warnings that a node counts; further ones are in the answers only.
const COUNTED_MAX: usize = 256;
/// Longer ones are cut: they quote callers, and clients take only some KiB of headers.
const TEXT_BYTES_MAX: usize = 400;

/// A warning that requests got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// What was wrong, and what to do.
    pub text: String,
    /// The collection that the last of them was for, as its caller wrote it; empty without one.
    pub collection: String,
    /// How many requests got it, or how many points it is about.
    pub count: u64,
    /// When the first of them did.
    pub noted_at: Timestamp,
}

/// Those that requests to this node got, by their text. Locked briefly.
#[derive(Default)]
pub(crate) struct Warnings(Mutex<BTreeMap<String, Warning>>);

/// Wraps work that will run in another task, so that the client of the current request still gets its warnings.
pub fn forwarding_warnings<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let (client, collection, work) = (TraceRecorder::current(), called_collection(), Box::pin(work));
    async move {
        let named = async move {
            note_name(&collection);
            work.await
        };
        let (output, trace) = with_trace(named).await;
        trace.warnings.into_iter().for_each(|text| client.note_warning(text));
        output
    }
}

impl Engine {
    /// Warns the caller of the current call, and counts the warning. The text must have no secrets, and few variants.
    pub fn warn(&self, mut text: String) {
        if text.len() > TEXT_BYTES_MAX {
            text = format!("{}...", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        }
        let collection = called_collection();
        let mut warnings = self.shared.warnings.0.lock();
        let is_full = warnings.len() >= COUNTED_MAX;
        if !is_full || warnings.contains_key(&text) {
            let new = || Warning { text: text.clone(), collection: String::new(), count: 0, noted_at: own_time() };
            let warning = warnings.entry(text.clone()).or_insert_with(new);
            (warning.collection, warning.count) = (collection, warning.count + 1);
        }
        drop(warnings);
        TraceRecorder::current().note_warning(text);
    }

    /// Warns if shards cannot have so many replicas. It is no error, as nodes may join later.
    pub fn warn_of_too_few_nodes(&self, replication_factor: u32) {
        let state = self.control.state();
        let count = state.layout().nodes().values().filter(|node| node.site.state != NodeState::Lost).count();
        if replication_factor as usize > count {
            self.warn(format!(
                "`replication_factor` is {replication_factor}, but a node holds at most one replica of a shard, and \
                 the number of nodes is {count}: the remaining replicas are created when you add nodes"
            ));
        }
    }

    /// The counted warnings, and how many points of the open shards on this node have a text in the place of a datetime.
    pub fn warnings(&self) -> Result<Vec<Warning>, Error> {
        let _call = self.control.begin_request()?;
        let mut warnings: Vec<Warning> = self.shared.warnings.0.lock().values().cloned().collect();
        let mut wrong: BTreeMap<(String, Path), u64> = BTreeMap::new();
        for running in self.control.replicas().all_running() {
            for (path, count) in running.shard().wrong_datetimes() {
                *wrong.entry((running.names().0, path)).or_default() += count;
            }
        }
        warnings.extend(wrong.into_iter().map(|((collection, path), count)| Warning {
            text: format!(
                "points of `{collection}` have a value at `{path}` that is not a datetime, so no condition on it \
                 matches them: use a format such as 2024-02-29 or 2024-02-29T12:30:00Z"
            ),
            collection,
            count,
            noted_at: own_time(),
        }));
        Ok(warnings)
    }

    /// Forgets the counted warnings.
    pub fn forget_warnings(&self) -> Result<(), Error> {
        let _call = self.control.begin_request()?;
        self.shared.warnings.0.lock().clear();
        Ok(())
    }
}
