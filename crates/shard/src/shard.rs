//! The public methods of a shard. Each forwards to the part that implements it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use quiver_core::index::gpu::Gpu;
use quiver_core::index::{IndexMemory, SparseCounts, Stop, Stopped, Tuning, VectorSettings};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::FieldIndexKind;
use quiver_model::payload::PayloadForm;
use quiver_model::query::{FacetHit, OrderBy, OrderValue, SearchOptions};
use quiver_model::vector::Incarnation;
use quiver_model::{
    Condition, Filter, Path, PayloadSelector, Point, PointId, PointOp, PointVersion, VectorName, VectorSelector,
};
use quiver_paging::checkpoint::{CheckpointError, Join};
use quiver_payload::index::TextStats;
use quiver_storage::{PointDb, ShardStore, StorageError};

use crate::apply::{Applier, IfLarge};
use crate::maintenance::{Maintenance, open_lazily};
use crate::read::{FieldStatus, Reader};
use crate::state::State;
use crate::{
    ConversionGoal, Entry, Fence, FieldSettings, Found, FoundBy, Full, GraphPart, Inspected, Interval, Moment, Nearest,
    Outcome, PointDigest, PointsView, RandomSample, Rank, ReadCache, ReadError, RecallHistory, Record, ShardMemory,
    ShardSettings, ShardStatus, ShardSummary, Spellings, StoredPoint, TextSearch, ValueStats, VectorCounts,
};

/// One replica of one shard. Shared through `Arc`; all methods take `&self`.
pub struct Shard {
    pub(crate) state: Arc<State>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) applier: Arc<Applier>,
    pub(crate) maintenance: Maintenance,
}

/// Defines methods of [`Shard`] that call the method of the same name on one of its parts.
macro_rules! forward {
    (to $part:ident: $($(#[$meta:meta])* fn $name:ident $(<$life:lifetime>)? ($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        impl Shard {$(
            $(#[$meta])*
            #[inline]
            pub fn $name $(<$life>)? (&self, $($arg: $type),*) $(-> $result)? {
                self.$part.$name($($arg),*)
            }
        )*}
    };
}

impl Shard {
    /// Opens the shard in `store`. The caller then applies the log entries after [`Shard::position`].
    pub fn open(store: ShardStore, settings: ShardSettings) -> Result<Shard, StorageError> {
        let shard = open_lazily(store, settings, Join::IN_TURN)?;
        shard.maintenance.load_all_vectors()?;
        Ok(shard)
    }

    /// Applies `entries` in order and stores `position` with their effects in one atomic batch. Only of the first command, if it
    /// changes stored points, some may be written before.
    ///
    /// Returns one outcome per entry with a command. A command that cannot be decoded is damage, not bad input.
    pub fn apply(&self, entries: &[Entry<'_>], position: &[u8]) -> Result<Vec<Outcome>, StorageError> {
        Ok(self.try_apply(entries, position, IfLarge::WriteParts)?.unwrap_or_default())
    }

    /// Like [`Shard::apply`], but returns `None` if it has declined the entries.
    pub(crate) fn try_apply(
        &self,
        entries: &[Entry<'_>],
        position: &[u8],
        if_large: IfLarge,
    ) -> Result<Option<Vec<Outcome>>, StorageError> {
        self.applier.apply(entries, (position, if_large), &|| self.maintenance.build_automatic_index_for_replay())
    }

    /// The log position of the stored state, as it was passed to [`Shard::apply`].
    pub fn position(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.state.store.position()
    }

    /// Makes everything applied so far durable.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.state.store.flush()
    }

    /// The best `k` points by `rank.scoring`, best first. A hit's distance is its score, negated.
    pub fn rank(&self, rank: &Rank<'_>, stop: &Stop) -> Result<Found, ReadError> {
        self.rank_with(rank, &SearchOptions { exact: true, ..SearchOptions::default() }, stop)
    }

    /// The shard's statistics as they are now. Of an index that is being rebuilt for new settings, they show the progress of the new one.
    pub fn summary(&self) -> ShardSummary {
        let mut summary = self.reader.summary();
        self.maintenance.count_rebuilds(&mut summary);
        summary
    }

    /// The ids that match, ascending.
    pub fn matching_ids(&self, filter: Option<&Filter>, stop: &Stop) -> Result<Vec<PointId>, ReadError> {
        self.scroll(None, usize::MAX, filter, stop)
    }

    /// Passes every point to `show`, as [`Shard::points_view`] has it, ascending by id.
    pub fn dump<E: From<ReadError>>(
        &self,
        names: &BTreeSet<VectorName>,
        stop: &Stop,
        show: &mut dyn FnMut(Point) -> Result<(), E>,
    ) -> Result<(), E> {
        self.points_view(names).read((None, None), stop, show)
    }
}

forward! {
    to reader:
    /// Whether [`Shard::search`] takes less time than starting it on another thread, and need not wait for a lock now.
    fn is_quick(query: &Nearest<'_>) -> bool;
    /// The nearest points; none if the shard has no such vector.
    fn search(query: &Nearest<'_>, stop: &Stop) -> Result<Found, ReadError>;
    /// Like [`Shard::search`]. With `may_estimate`, it returns the candidates instead if their vectors would have to come from a disk.
    fn search_or_estimate(query: &Nearest<'_>, needs: crate::Needs<'_>, stop: &Stop) -> Result<crate::Searched, ReadError>;
    /// Whether [`Shard::search_on_gpu`] may answer so many searches like this one.
    fn is_for_gpu(query: &Nearest<'_>, count: usize) -> bool;
    /// As [`Shard::search`] for each of `queries`, which differ in their vectors only; none for those that a GPU does not
    /// answer, or not soon.
    fn search_on_gpu(queries: &[Nearest<'_>], stop: &Stop) -> Result<Vec<Option<Found>>, ReadError>;
    /// The number of points that have the sparse vector `using` and match `corpus`, and how many of them have each of
    /// `indices`: this shard's part of N and n in docs/protocol.md, "IDF".
    fn sparse_counts(using: &str, indices: &[u32], corpus: Option<&Filter>, stop: &Stop)
        -> Result<SparseCounts, ReadError>;
    /// Like [`Shard::rank`], but uses the vector index unless the options ask for an exact result.
    fn rank_with(rank: &Rank<'_>, options: &SearchOptions, stop: &Stop) -> Result<Found, ReadError>;
    /// Like [`Shard::rank_with`], for a caller that discards the hits with scores below `threshold`. Those may have upper bounds as scores.
    fn rank_above(rank: &Rank<'_>, options: &SearchOptions, threshold: Option<f32>, stop: &Stop)
        -> Result<Found, ReadError>;
    /// Calls `show` for each existing point of `ids`, until it returns false. It may ask about `conditions`, which are
    /// prepared once: their lists may be long.
    fn inspect(ids: &[PointId], conditions_and_needs_payload: (&[&Condition], bool), stop: &Stop,
        show: &mut dyn FnMut(&Inspected<'_>) -> bool) -> Result<(), ReadError>;
    /// Like [`Shard::inspect`], but shows only these top-level keys of each payload, and those of the conditions. `None` stands for all keys.
    fn inspect_keys(ids: &[PointId], conditions_and_keys: (&[&Condition], Option<BTreeSet<&str>>), stop: &Stop,
        show: &mut dyn FnMut(&Inspected<'_>) -> bool) -> Result<(), ReadError>;
    /// The points of `ids` that exist, in that order; each as of one moment. Fails if the disk has damaged one of them.
    fn get(ids: &[PointId], with_payload: &PayloadSelector, with_vectors: &VectorSelector)
        -> Result<Vec<Record>, StorageError>;
    /// As [`Shard::get`], without points that no longer pass the filter by which they were found. Calls `show` with some at a time,
    /// until it returns false.
    fn get_found(ids: &[PointId], found: Option<FoundBy<'_>>, selectors: (&PayloadSelector, &VectorSelector),
        stop: &Stop, show: &mut dyn FnMut(Vec<Record>) -> bool) -> Result<(), ReadError>;
    /// Like [`Shard::get_found`], but can return payloads as their stored text.
    fn fetch(ids: &[PointId], found: Option<FoundBy<'_>>, wanted: (&PayloadSelector, PayloadForm, &VectorSelector),
        stop: &Stop, show: &mut dyn FnMut(Vec<quiver_model::Record>) -> bool) -> Result<(), ReadError>;
    /// The versions of those of `ids` that exist.
    fn versions_of(ids: &[PointId]) -> Vec<(PointId, PointVersion)>;
    /// The existing ones of `ids`, in their order.
    fn present(ids: &[PointId]) -> Vec<PointId>;
    /// The existing points of `ids`, with stored names of vectors, and the missing ids.
    fn read_points(ids: &[PointId]) -> Result<(Vec<Point>, Vec<PointId>), StorageError>;
    /// Like [`Shard::read_points`], but only for as many of the first `ids` as fit into `bytes_max`, and at least one.
    fn read_stored(ids: &[PointId], bytes_max: usize) -> Result<(Vec<StoredPoint>, Vec<PointId>), StorageError>;
    /// Up to `limit` matching ids in ascending order, from `from` on (inclusive; it need not exist).
    fn scroll(from: Option<PointId>, limit: usize, filter: Option<&Filter>, stop: &Stop)
        -> Result<Vec<PointId>, ReadError>;
    /// Up to `count` ids from `from` on, ascending. If they cannot be read, those in memory.
    fn ids_from(from: Option<PointId>, count: usize) -> Vec<PointId>;
    /// All ids, ascending.
    fn all_ids() -> Vec<PointId>;
    /// The number of matching points.
    fn count(filter: Option<&Filter>, stop: &Stop) -> Result<u64, ReadError>;
    /// Draws up to `count` matching points. `below(n)` must return a uniformly random number below `n`.
    fn random_sample(filter: Option<&Filter>, count: usize, below: &mut dyn FnMut(u64) -> u64, stop: &Stop)
        -> Result<RandomSample, ReadError>;
    /// Up to `limit` pairs of a value of the field and a point that has it, in order of (value, id), both ascending or
    /// both descending. A point occurs once per distinct value, and not at all without one. `among`: only these ids.
    ///
    /// [`ReadError::NoRangeIndex`] unless the field has an index with ranges; [`ReadError::FieldBuilding`] until it is
    /// complete.
    fn order_by(order: &OrderBy, filter: Option<&Filter>, among: Option<&[PointId]>, limit: usize, stop: &Stop)
        -> Result<Vec<(OrderValue, PointId)>, ReadError>;
    /// The number of matching points with each value of the field, by value ascending, without zeros. If there are more
    /// than `values_max`, the most frequent ones, and among equals the smaller.
    ///
    /// [`ReadError::NoFacetIndex`] unless the field has an index by value; [`ReadError::FieldBuilding`] until it is
    /// complete.
    fn facet(key: &Path, filter: Option<&Filter>, values_max: usize, stop: &Stop) -> Result<Vec<FacetHit>, ReadError>;
    /// The statistics of this shard that scoring `query` needs.
    ///
    /// [`ReadError::NoScoringIndex`] unless the field has a text index with `scoring`; [`ReadError::FieldBuilding`]
    /// until it is complete.
    fn text_stats(key: &Path, query: &str) -> Result<TextStats, ReadError>;
    /// The best texts, by score descending, then id ascending; only scores above 0.
    ///
    /// Fails as [`Shard::text_stats`] does.
    fn text_search(search: &TextSearch<'_>, stop: &Stop) -> Result<Vec<(PointId, f32)>, ReadError>;
    /// The statistics of the values that the matching points have in a field. A point counts once per distinct value.
    ///
    /// Fails as [`Shard::order_by`] does.
    fn value_stats(key: &Path, filter: Option<&Filter>, interval: Option<Interval>, stop: &Stop)
        -> Result<ValueStats, ReadError>;
    /// The spellings of each word, within its number of edits, among the points of `corpus`. Fields whose text index is not ready
    /// are skipped. Two edits are asked for only to replace an unknown word, so such a word is its own spelling if a point has it.
    fn spellings(keys: &[Path], words: &[(String, usize)], corpus: Option<&Filter>, stop: &Stop)
        -> Result<Vec<Spellings>, ReadError>;
    /// Whether points may expire.
    fn has_expiry() -> bool;
    /// What a read has to add to its filter. `None`: nothing has expired.
    fn unexpired(now: Timestamp) -> Option<Filter>;
    /// How many points have expired and are not deleted yet.
    fn expired_count(now: Timestamp, stop: &Stop) -> Result<u64, ReadError>;
    /// Deletes the points that have expired first, unless they are written again before it is applied. `share`: how many, of how many
    /// there are. `None`: there are none, or the index is not complete.
    fn deletion_of_expired(now: Timestamp, share: impl Fn(usize) -> usize) -> Option<PointOp>;
    /// How many vectors there are of each name, and how well they are found.
    fn vector_counts() -> BTreeMap<VectorName, VectorCounts>;
    /// Returns the size of the dense vectors that a search has to scan because they are not indexed yet, for the name that has most.
    fn unindexed_bytes() -> usize;
    /// The complete field indexes.
    fn fields() -> BTreeMap<Path, FieldStatus>;
    /// The numbers of points whose value in a field with a datetime index is no datetime, where there are any.
    fn wrong_datetimes() -> Vec<(Path, u64)>;
    /// The fields of some points, as an example.
    fn field_names() -> Result<BTreeSet<String>, StorageError>;
    /// Whether there is a complete index of this kind for `path`.
    fn has_field_index(path: &Path, kind: &FieldIndexKind) -> bool;
    /// Whether the index of this field was abandoned.
    fn has_abandoned(path: &Path) -> bool;
    /// Lets searches use this cache.
    fn use_cache(shared: &Arc<ReadCache>);
    /// Whether the cache has the current result of this filter, and payload indexes decided it.
    fn has_cached_filter(filter: &Filter) -> bool;
    /// Whether the payloads of these points are small and cached, so that reading them is quicker than a change of threads.
    fn has_quick_payloads<'a>(ids: impl ExactSizeIterator<Item = &'a PointId>) -> bool;
    /// Repeats a search that was made since the last call, and notes its recall as of `now`. From then on searches that name no
    /// `ef` have the one that `target` needs; 0: none. One in `one_in` of the searches to come is for the next call.
    /// Returns false if there was none for this one.
    fn measure_recall(one_in: u32, target: f64, now: Timestamp, stop: &Stop) -> Result<bool, Stopped>;
    /// What was measured since the shard was opened, by vector name.
    fn recall_history() -> BTreeMap<VectorName, RecallHistory>;
    /// Declares that points are spread over this many shards by the hashes of their IDs, and that every search merges the hits of all
    /// of them. Unfiltered graph searches then keep fewer candidates.
    fn set_shard_count(count: usize);
    /// Returns whether there was a search since the last call that unindexed vectors would slow down.
    fn take_searched() -> bool;
}

forward! {
    to applier:
    /// Sets how the indexes are used, including those created later.
    fn tune(tuning: &BTreeMap<VectorName, Tuning>);
    /// Applies changed settings, by stored name: creates columns for new names and removes those of missing ones. What is now
    /// to be on disk is moved there, and after other changes index threads rebuild the index. The old one serves until then.
    fn reconfigure(vectors: &BTreeMap<VectorName, VectorSettings>) -> Result<(), StorageError>;
    /// Sets the field indexes: removes missing ones. New ones, and those with other parameters, are built by
    /// [`Shard::index_work`]; until one is complete, the one that it replaces is used.
    fn reconfigure_fields(wanted: &BTreeMap<Path, FieldSettings>);
    /// Blocks all changes until the guard is dropped.
    #[cfg(any(test, feature = "testing"))]
    fn hold_changes() -> parking_lot::MutexGuard<'_, ()>;
    /// Fails if the shard is full and this command may add to it. For the leader, before it proposes the command.
    fn check_capacity(command: &[u8]) -> Result<(), Full>;
    /// The fence that refuses changes of points, if there is one.
    fn fenced() -> Option<Fence>;
    /// Starts tracking changes. Replaces an earlier watcher.
    fn watch() -> u64;
    /// The points that have changed since the watch started or since the last call. `None`: another watcher has
    /// replaced this one.
    fn take_changed(watcher: u64) -> Option<Vec<PointId>>;
    /// Stops tracking changes, unless another watcher has replaced this one.
    fn unwatch(watcher: u64);
}

forward! {
    to maintenance:
    /// Builds and repairs indexes on the calling thread, for about `budget` vectors per index. Returns how many were
    /// processed; 0 means that there is nothing to do.
    fn index_work(budget: usize) -> usize;
    /// Lets the indexes use this GPU. Returns whether searches lacked something there, which index threads will copy.
    fn attach_gpu(gpu: &Arc<Gpu>) -> bool;
    /// Whether data of dropped vectors may still be stored.
    fn has_dropped_bytes() -> bool;
    /// Why parts of the indexes had to be rebuilt when the shard was opened; empty if the checkpoint was intact.
    fn rebuild_reasons() -> &[CheckpointError];
    /// Writes a checkpoint and removes older ones. Does not block changes and searches.
    fn checkpoint() -> Result<(), StorageError>;
    /// Whether a new checkpoint would free much disk space: the last one has far more slots than are in use, or has files that no
    /// index uses.
    fn has_oversized_checkpoint() -> bool;
    /// The work on field indexes that a restart would repeat, and that of building them from scratch, in units of
    /// [`Shard::index_work`].
    fn unsaved_field_work() -> (u64, u64);
    /// Whether deleted points have left so much memory that [`Shard::compact`] is worth its work.
    fn has_many_free_slots() -> bool;
    /// Releases the highest slots, as far as they are free. If many others are, lets [`Shard::index_work`] move points there, after
    /// which this releases more. Does nothing while a change is applied. Returns whether there is index work.
    fn compact() -> bool;
    /// Gives back what changes have left in the field indexes, unless these are in use. Reads and writes go on in between.
    fn compact_fields();
    /// Returns the names of the vectors whose indexes were replaced since the last call, and why.
    fn take_conversions() -> Vec<(VectorName, ConversionGoal)>;
    /// Like [`Shard::take_conversions`], but returns only the vectors whose graphs were replaced by inverted files.
    fn take_converted() -> Vec<VectorName>;
    /// Records that the newest checkpoint matches the store at its current position, if no point has changed since it was begun.
    fn confirm_checkpoint();
    /// Digests of the points from `from` on. Ends once `bytes_max` are read; then the next id is returned, too.
    fn digests(from: Option<PointId>, bytes_max: u64)
        -> Result<(BTreeMap<PointId, PointDigest>, Option<PointId>), StorageError>;
    /// Reads these points in `disk`, an instance that reads from the disk. Returns those that are damaged there. `read` is told
    /// how many bytes were read, and returns whether to go on.
    fn damaged_points(disk: &PointDb, ids: &[PointId], read: &mut dyn FnMut(u64) -> bool)
        -> Result<Vec<PointId>, StorageError>;
    /// Compares vectors in mapped files with their checksums, from slot `from` on, and stores those anew that the device has
    /// changed. Returns how many these were, how many bytes were read, and the next slot, unless all were compared.
    fn mend_mapped_vectors(from: usize) -> Result<(usize, u64, Option<usize>), StorageError>;
    /// The points as they are now, with the vectors of `names`, which are stored names. Does not block writes.
    fn points_view(names: &BTreeSet<VectorName>) -> PointsView<'_>;
    /// Passes the id and version of every point to `show`, ascending by id, as of one moment. Returns its log position.
    fn versions(stop: &Stop, show: &mut dyn FnMut(PointId, PointVersion)) -> Result<Option<Vec<u8>>, ReadError>;
    /// Blocks the building of field indexes until the guard is dropped.
    #[cfg(any(test, feature = "testing"))]
    fn hold_field_building() -> parking_lot::MutexGuard<'_, ()>;
    /// Returns the names of the vectors whose graphs are worth carrying.
    fn graph_names() -> Vec<VectorName>;
    /// Takes the next part, and returns the number of vectors that it has linked. The end takes about a tenth as long as building the
    /// graphs. Parts that do not fit the shard are ignored.
    fn receive_graph(part: GraphPart) -> Result<usize, StorageError>;
    /// Lets the shard link its vectors by itself again. It returns whether it had been waiting for graphs.
    fn stop_receiving_graphs() -> bool;
    /// Returns the log index of the newest checkpoint, if its graphs are nearly complete and no other one is being written.
    fn linked_checkpoint() -> Option<u64>;
    /// Links the files of the newest checkpoint, if there is one, into `image`. It returns what [`Shard::linked_checkpoint`] does.
    fn export_checkpoint(image: &std::path::Path) -> io::Result<Option<u64>>;
    /// Frees the memory of vectors that were evicted. It returns whether more or less memory has left work for index threads.
    /// Call it once a second.
    fn follow_memory() -> bool;
    /// Returns the number of vectors that are waiting to be loaded into memory.
    fn unloaded_vector_count() -> usize;
    /// Returns why an index could not read a vector. Requests that need such a vector fail.
    fn loading_failure() -> Option<&StorageError>;
    /// Loads some vectors, or before them some quantized ones, on the calling thread. It returns false if all were loaded before.
    fn load_vectors() -> bool;
    /// What its parts take. Visits every multivector.
    fn memory() -> ShardMemory;
    /// Of these, each vector's index.
    fn vector_memory() -> BTreeMap<VectorName, IndexMemory>;
    /// About the size of its payloads and vectors, judged by its first points.
    fn estimated_bytes() -> Result<u64, StorageError>;
    /// Fails if anything is damaged that is not read when a shard is opened: payloads, and the vectors that a checkpoint has.
    fn check_unread() -> Result<(), StorageError>;
    /// Looks for points that searches cannot reach. Searches scan those from then on, until index threads have linked them again.
    fn heal() -> crate::Healed;
    /// Checks the invariants that hold between changes; for tests.
    fn validate() -> Result<(), String>;
}

forward! {
    to state:
    /// `None` while points are being changed.
    fn moment() -> Option<Moment>;
    /// How many points there are.
    fn point_count() -> u64;
    /// The shard's statistics.
    fn status() -> ShardStatus;
    /// Whether the shard's log still lacks some of the drops in `wanted`, which are counted by name.
    fn is_missing_drops(wanted: &BTreeMap<VectorName, Incarnation>) -> bool;
    /// The points that the disk has damaged, and that were neither written again nor deleted since.
    fn lost_points() -> Vec<PointId>;
    /// Fails if one of `ids` is lost.
    fn check_not_lost(ids: &[PointId]) -> Result<(), StorageError>;
}
