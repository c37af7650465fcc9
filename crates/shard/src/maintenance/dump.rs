//! Scans points of a shard as of one moment, for snapshots and backups.

use std::collections::BTreeSet;
use std::iter::Peekable;

use quiver_core::index::Stop;
use quiver_core::memory::MemoryUse;
use quiver_model::{NamedVectors, Point, PointId, PointVersion, Vector, VectorName};
use quiver_storage::{Position, ReadView, StorageError};

use super::Maintenance;
use crate::state::State;
use crate::{ReadError, StoredPoint};

/// The first ID, and the first one that is no longer included.
type Span = (Option<PointId>, Option<PointId>);

/// The points of a shard as of one moment, however often they are read.
///
/// Heads, payloads and vectors come from one view of the store, and no entry was being applied when that was made, so the
/// points are as of one log index.
pub struct PointsView<'a> {
    pub(super) state: &'a State,
    pub(super) view: ReadView<'a>,
    /// Stored names of the vectors to be read.
    names: BTreeSet<VectorName>,
}

impl PointsView<'_> {
    /// Returns the index of the last log entry that the points include, if the shard knows that.
    pub fn log_index(&self) -> Result<Option<u64>, ReadError> {
        Ok(self.view.position()?.and_then(|position| Position(position).index()))
    }

    /// Returns the version of each point and that of its vectors, in the order of the IDs.
    pub fn versions(&self) -> impl Iterator<Item = Result<[PointVersion; 2], ReadError>> {
        self.view.iter_heads(None).map(|head| Ok(head.map(|(_, head)| [head.version, head.vectors_version])?))
    }

    /// Passes the points with ids from `from` on and below `until` to `show`, ascending by id.
    pub fn read<E: From<ReadError>>(
        &self,
        span: Span,
        stop: &Stop,
        show: &mut dyn FnMut(Point) -> Result<(), E>,
    ) -> Result<(), E> {
        let payloads = self.view.iter_payloads(span.0.clone());
        let show = |id, vectors, payload: Option<_>| {
            show(Point { id, vectors, payload: payload.unwrap_or_default() }).map(|()| true)
        };
        let mut vectors = self.view.iter_vectors(span.0.clone()).peekable();
        self.join(span, payloads, &mut vectors, stop, show).map(drop)
    }

    /// Like [`PointsView::read`], without parsing the payloads.
    ///
    /// RocksDB keeps a copy of the value at an iterator, and `show` may wait for a client. The points are therefore read in parts, for which
    /// the readers of a node take turns, and no iterator over payloads is open while they are shown.
    pub fn read_stored<E: From<ReadError>>(
        &self,
        (mut from, until): Span,
        stop: &Stop,
        show: &mut dyn FnMut(StoredPoint) -> Result<(), E>,
    ) -> Result<(), E> {
        const PART_BYTES: usize = 1 << 20;
        /// A point takes about this much memory in addition to its data.
        const POINT_BYTES: usize = 512;
        let memory = self.state.settings.load().memory.clone();
        // A new iterator would step over the same deleted vectors for each part.
        let mut stored_vectors = self.view.iter_vectors(from.clone()).peekable();
        loop {
            let turn = memory.as_ref().map(|memory| memory.wait_for_turn(MemoryUse::Exports));
            let (mut part, mut bytes) = (Vec::new(), 0);
            let payloads = self.view.iter_payloads_as_json(from.clone());
            from = self.join::<_, E>(
                (from, until.clone()),
                payloads,
                &mut stored_vectors,
                stop,
                |id, vectors, payload| {
                    bytes += POINT_BYTES + part.push_mut(StoredPoint::new(id, vectors, payload.as_ref())).bytes();
                    Ok(bytes < PART_BYTES)
                },
            )?;
            drop(turn);
            part.into_iter().try_for_each(&mut *show)?;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Passes points to `show` for as long as it returns true. It returns the ID of the next point, if the span has one.
    fn join<P, E: From<ReadError>>(
        &self,
        (from, until): Span,
        payloads: impl Iterator<Item = Result<(PointId, P), StorageError>>,
        vectors: &mut Peekable<impl Iterator<Item = Result<(PointId, VectorName, Vector), StorageError>>>,
        stop: &Stop,
        mut show: impl FnMut(PointId, NamedVectors, Option<P>) -> Result<bool, E>,
    ) -> Result<Option<PointId>, E> {
        let failed = |error| E::from(ReadError::Storage(error));
        let mut payloads = payloads.peekable();
        let mut wants_more = true;
        for head in self.view.iter_heads(from) {
            stop.poll().map_err(ReadError::from)?;
            if self.state.displaced.is_raised() {
                return Err(ReadError::Replaced.into());
            }
            let (id, _) = head.map_err(failed)?;
            if until.as_ref().is_some_and(|until| id >= *until) {
                break;
            }
            if !wants_more {
                return Ok(Some(id));
            }
            let (mut own_vectors, mut own_payload) = (NamedVectors::new(), None);
            // All three iterators are in id order. Errors are returned when they are reached.
            while let Some(next) = payloads.next_if(|next| !matches!(next, Ok((of, _)) if *of > id)) {
                let (of, payload) = next.map_err(failed)?;
                if of == id {
                    own_payload = Some(payload);
                    break;
                }
            }
            while let Some(next) = vectors.next_if(|next| !matches!(next, Ok((of, _, _)) if *of > id)) {
                let (of, name, vector) = next.map_err(failed)?;
                // Dropped vectors are not part of the point.
                if of == id && self.names.contains(&name) {
                    own_vectors.insert(name, vector);
                }
            }
            wants_more = show(id, own_vectors, own_payload)?;
        }
        Ok(None)
    }
}

impl Maintenance {
    pub(crate) fn points_view(&self, names: &BTreeSet<VectorName>) -> PointsView<'_> {
        let view = self.applier.whole_view();
        // A vector that is dropped meanwhile is either complete or missing: the log has the drop before its data are removed.
        let dropped = self.state.metadata.load().dropped.clone();
        let names = names.iter().filter(|stored| dropped.is_live(stored)).cloned().collect();
        PointsView { state: &self.state, view, names }
    }

    pub(crate) fn versions(
        &self,
        stop: &Stop,
        show: &mut dyn FnMut(PointId, PointVersion),
    ) -> Result<Option<Vec<u8>>, ReadError> {
        let view = self.applier.whole_view();
        for head in view.iter_heads(None) {
            stop.poll()?;
            let (id, head) = head.map_err(ReadError::Storage)?;
            show(id, head.version);
        }
        view.position().map_err(ReadError::Storage)
    }
}
