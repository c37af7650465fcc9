//! What a call touched, for the response headers, the metrics, the log of slow requests, traces and the audit log: who
//! called, the collection, the applied log index of each shard that was read, and how it was answered. And the memory of its
//! answer, until the call has ended.
//!
//! A read records through the `TraceRecorder` in its context. The free functions are for code that has no context, such as
//! authentication. They use the recorder that [`with_trace`] has set for the current task.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quiver_cluster::Collection;
use quiver_control::ShardRoute;
use quiver_core::memory::{Memory, RequestMemory};

use crate::explain::{CallPlan, STAGES_MAX, ShardAnswer, Stage};
use crate::route::CollectionRoute;

/// Characters that are kept of a collection's name as a caller wrote it. No collection has a longer one.
const NAME_CHARS_MAX: usize = 255;

/// How a caller has shown who it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// Not at all, or with a key or token that is not valid.
    #[default]
    Unknown,
    /// With a key.
    Key {
        /// The name of its setting.
        setting: &'static str,
    },
    /// With a token.
    Token {
        /// Whose it is, by its claims.
        subject: Option<Arc<str>>,
    },
}

/// What a call touched.
#[derive(Debug, Default)]
pub struct CallTrace {
    /// Who called. `None`: the operation is open to everyone, also when keys are set.
    pub caller: Option<Identity>,
    /// Why its key or token is not valid, for operators.
    pub invalid: Option<&'static str>,
    /// The name of its collection as the caller wrote it. If the call was refused: the collection's own, if there is one.
    name: Option<String>,
    /// The collection that it named, if that exists.
    collection: Option<Arc<Collection>>,
    /// `shard=index` of each shard that was read, separated by commas; shards have their numbers in the collection. The answer
    /// includes every change of the shard's log up to the index, and maybe later ones. `None`: no shard was read.
    pub applied_indexes: Option<String>,
    /// How it was answered, for operators. See [`CallPlan::for_caller`].
    pub plan: CallPlan,
    /// What its caller probably does not mean.
    pub warnings: Vec<String>,
}

impl CallTrace {
    /// The collection's id in `CollectionStats`.
    pub fn collection_id(&self) -> Option<u64> {
        self.collection.as_ref().map(|collection| collection.created_index)
    }

    /// The collection's own name.
    pub fn collection_name(&self) -> Option<&str> {
        self.collection.as_ref().map(|collection| collection.name.as_str())
    }

    /// The collection's own name, or, if there is no such collection, what the caller wrote.
    pub fn wanted_collection(&self) -> Option<&str> {
        self.collection_name().or(self.name.as_deref())
    }
}

#[derive(Default)]
struct Notes {
    /// When the call began.
    began: Option<Instant>,
    caller: Option<Identity>,
    invalid: Option<&'static str>,
    /// The first name of a collection.
    name: Option<String>,
    /// The first collection that was looked up.
    named: Option<Arc<Collection>>,
    /// The first collection that was read.
    created_index: Option<u64>,
    /// Applied log indexes of its shards, by number.
    indexes: BTreeMap<u64, u64>,
    plan: CallPlan,
    /// Stages under way, for which the plan keeps room.
    open_stages: usize,
    answer: Option<Arc<RequestMemory>>,
    warnings: Vec<String>,
    tokens: BTreeMap<String, u64>,
}

/// A stage under way. It is recorded however it ends: the slowest ones fail, or their caller gives them up.
pub(crate) struct OpenStage {
    trace: TraceRecorder,
    began: Instant,
    stage: Stage,
    end: Option<StageEnd>,
}

/// How a stage ended with an answer.
pub(crate) struct StageEnd {
    at: Instant,
    finished_in: Duration,
    shards: Vec<ShardAnswer>,
}

impl StageEnd {
    /// See [`Stage`] for the parameters.
    pub(crate) fn now(finished_in: Duration, shards: Vec<ShardAnswer>) -> StageEnd {
        StageEnd { at: Instant::now(), finished_in, shards }
    }
}

impl Drop for OpenStage {
    fn drop(&mut self) {
        let nothing = || StageEnd::now(Duration::ZERO, Vec::new());
        let StageEnd { at, finished_in, shards } = self.end.take().unwrap_or_else(nothing);
        let took = at.saturating_duration_since(self.began);
        let stage = Stage { took, finished_in, shards, ..std::mem::take(&mut self.stage) };
        self.trace.with(|notes| {
            let began_after = notes.time_until(self.began);
            notes.open_stages = notes.open_stages.saturating_sub(1);
            notes.plan.stages.push(Stage { began_after, ..stage });
        });
    }
}

impl Notes {
    /// From the beginning of the call to `at`.
    fn time_until(&self, at: Instant) -> Duration {
        self.began.map_or(Duration::ZERO, |began| at.saturating_duration_since(began))
    }

    fn into_trace(self) -> CallTrace {
        let mut indexes = String::new();
        for (number, index) in self.indexes {
            let separator = if indexes.is_empty() { "" } else { "," };
            // Writing to a string cannot fail.
            let _ = write!(indexes, "{separator}{number}={index}");
        }
        CallTrace {
            caller: self.caller,
            invalid: self.invalid,
            name: self.name,
            collection: self.named,
            applied_indexes: (!indexes.is_empty()).then_some(indexes),
            plan: self.plan,
            warnings: self.warnings,
        }
    }
}

/// Collects the [`CallTrace`] of one call. A recorder that was obtained outside of [`with_trace`] records nothing.
#[derive(Clone, Default)]
pub(crate) struct TraceRecorder(Option<Arc<Mutex<Notes>>>);

impl TraceRecorder {
    /// Returns the recorder of the enclosing [`with_trace`].
    pub(crate) fn current() -> TraceRecorder {
        CURRENT.try_with(TraceRecorder::clone).unwrap_or_default()
    }

    /// Calls `access` with the notes locked, so it must not use the recorder itself.
    fn with<T>(&self, access: impl FnOnce(&mut Notes) -> T) -> Option<T> {
        self.0.as_ref().map(|notes| access(&mut notes.lock()))
    }

    /// Takes the notes out, so that clones which outlive the call do not keep the memory of its response reserved.
    fn finish(&self) -> CallTrace {
        self.with(std::mem::take).unwrap_or_default().into_trace()
    }

    /// Records tokens that a model has read for the call.
    pub(crate) fn note_tokens(&self, model: &str, count: u64) {
        self.with(|notes| *notes.tokens.entry(model.to_owned()).or_default() += count);
    }

    /// Begins a stage of the call, if its plan has room for it.
    pub(crate) fn begin_stage(&self, stage: impl FnOnce() -> Stage) -> Option<OpenStage> {
        let has_room = self.with(|notes| {
            let has_room = notes.plan.stages.len() + notes.open_stages < STAGES_MAX;
            match has_room {
                true => notes.open_stages += 1,
                false => notes.plan.left_out += 1,
            }
            has_room
        });
        // Outside of `with_trace`, as in tests, nothing is recorded.
        has_room.unwrap_or(false).then(|| OpenStage {
            trace: self.clone(),
            began: Instant::now(),
            stage: stage(),
            end: None,
        })
    }

    /// Forgets the stages of an attempt that failed, and what it read, as the call is tried again.
    pub(crate) fn forget_stages(&self) {
        self.with(|notes| {
            notes.plan = CallPlan::default();
            notes.created_index = None;
            notes.indexes.clear();
            notes.answer = None;
        });
    }

    /// Counts the memory of the call's answer. Transports encode it before the call has ended. Outside of a call each read counts
    /// for itself.
    pub(crate) fn answer_memory(&self, memory: &Arc<Memory>) -> Arc<RequestMemory> {
        let new = || Arc::new(memory.request());
        let of_call = self.with(|notes| Arc::clone(notes.answer.get_or_insert_with(new)));
        of_call.unwrap_or_else(new)
    }

    /// Records what a call waited for in vain since `began`, unless a stage tells of it.
    pub(crate) fn note_wait(&self, what: &'static str, began: Instant) {
        self.with(|notes| {
            if notes.plan.stages.is_empty() {
                let began_after = notes.time_until(began);
                notes.plan.stages.push(Stage { what, began_after, took: began.elapsed(), ..Stage::default() });
            }
        });
    }

    /// Records a warning for the caller.
    pub(crate) fn note_warning(&self, text: String) {
        self.with(|notes| notes.warnings.push(text));
    }

    /// Records a collection that was looked up by name or alias: the first one is the call's own.
    pub(crate) fn note_collection(&self, collection: &Arc<Collection>) {
        self.with(|notes| {
            notes.named.get_or_insert_with(|| Arc::clone(collection));
        });
    }

    /// Records the applied indexes of the shards of a read, before they are read. Only the first collection counts: others are read
    /// for lookups.
    pub(crate) fn note_applied_indexes(&self, route: &CollectionRoute) {
        self.with(|notes| {
            let created_index = route.collection.created_index;
            if *notes.created_index.get_or_insert(created_index) != created_index {
                return;
            }
            let is_of_first =
                |shard_route: &&ShardRoute| route.collection_of(shard_route.id()).created_index == created_index;
            for shard_route in route.shards.iter().filter(is_of_first) {
                let index = match shard_route {
                    ShardRoute::Local(running) => running.group.applied_index(),
                    ShardRoute::Remote(remote) => remote.barrier_index.load(Ordering::Acquire),
                };
                // Without a barrier the index of a remote replica is not known.
                if index > 0 {
                    // If a shard is read twice, the smaller index counts.
                    let (collection, id) = (&route.collection, shard_route.id());
                    let base = shard_route.index_base(collection, route.has_data_format_2);
                    let noted = notes.indexes.entry(collection.shard_number(id)).or_insert(u64::MAX);
                    *noted = (base + index).min(*noted);
                }
            }
        });
    }

    /// Adds the shards on other nodes that have passed their barriers with a read.
    pub(crate) fn note_remote_indexes(&self, route: &CollectionRoute) {
        let has_passed = |shard: &ShardRoute| matches!(shard, ShardRoute::Remote(remote) if remote.barrier_index.load(Ordering::Acquire) > 0);
        if route.shards.iter().any(has_passed) {
            self.note_applied_indexes(route);
        }
    }
}

/// Tells of a call that is dropped before it has ended.
struct Unfinished<F: FnOnce(CallTrace)>(Option<F>);

impl<F: FnOnce(CallTrace)> Drop for Unfinished<F> {
    fn drop(&mut self) {
        if let Some(tell) = self.0.take() {
            tell(TraceRecorder::current().finish());
        }
    }
}

tokio::task_local! {
    /// The future that [`with_trace`] wraps has been created already, so the recorder cannot be passed to it as an argument.
    static CURRENT: TraceRecorder;
}

/// Runs a call, and returns what it touched beside its answer.
pub async fn with_trace<T>(call: impl Future<Output = T>) -> (T, CallTrace) {
    with_trace_or(Instant::now(), call, drop).await
}

/// As [`with_trace`], of a call that began at `began`. If this is dropped, as when a client has gone, `given_up` gets what the call
/// touched until then.
pub async fn with_trace_or<T>(
    began: Instant,
    call: impl Future<Output = T>,
    given_up: impl FnOnce(CallTrace),
) -> (T, CallTrace) {
    let noting = async {
        let mut unfinished = Unfinished(Some(given_up));
        let answer = call.await;
        unfinished.0 = None;
        (answer, TraceRecorder::current().finish())
    };
    let notes = Notes { began: Some(began), ..Notes::default() };
    CURRENT.scope(TraceRecorder(Some(Arc::new(Mutex::new(notes)))), noting).await
}

/// How the current call has been answered so far, as its caller may know it.
pub fn plan_so_far() -> CallPlan {
    TraceRecorder::current().with(|notes| notes.plan.clone()).unwrap_or_default().for_caller()
}

/// Records tokens that a model has read for the current call.
pub fn note_tokens(model: &str, count: u64) {
    TraceRecorder::current().note_tokens(model, count);
}

/// Those of the current call, by the model's name as the request spells it.
pub fn tokens_so_far() -> BTreeMap<String, u64> {
    TraceRecorder::current().with(|notes| notes.tokens.clone()).unwrap_or_default()
}

/// Returns the memory that the response to the current call takes so far.
pub fn response_bytes_so_far() -> usize {
    let bytes = |trace: &TraceRecorder| trace.with(|notes| notes.answer.as_ref().map(|memory| memory.bytes()))?;
    CURRENT.try_with(bytes).ok().flatten().unwrap_or(0)
}

/// Begins a stage of the current call, if its plan has room for it.
pub(crate) fn begin_stage(stage: impl FnOnce() -> Stage) -> Option<OpenStage> {
    TraceRecorder::current().begin_stage(stage)
}

/// Ends a stage with its answer.
pub(crate) fn end_stage(stage: Option<OpenStage>, end: StageEnd) {
    if let Some(mut stage) = stage {
        stage.end = Some(end);
        drop(stage);
    }
}

/// Records who calls an operation that not everyone may call.
pub fn note_caller(caller: Identity) {
    TraceRecorder::current().with(|notes| notes.caller = Some(caller));
}

/// Records why the call's key or token is not valid.
pub fn note_invalid(why: &'static str) {
    TraceRecorder::current().with(|notes| notes.invalid = Some(why));
}

/// Records the name by which a call wants a collection: the first one is the call's own.
pub fn note_name(name: &str) {
    let kept = || {
        let end = name.char_indices().nth(NAME_CHARS_MAX).map_or(name.len(), |(end, _)| end);
        // Copied at once, as this is done for every call.
        name.get(..end).unwrap_or(name).to_owned()
    };
    TraceRecorder::current().with(|notes| {
        notes.name.get_or_insert_with(kept);
    });
}

/// The name of the current call's collection, as its caller wrote it; empty without one.
pub(crate) fn called_collection() -> String {
    TraceRecorder::current().with(|notes| notes.name.clone()).flatten().unwrap_or_default()
}

/// Records a collection that the current call has looked up by name or alias.
pub fn note_collection(collection: &Arc<Collection>) {
    TraceRecorder::current().note_collection(collection);
}
