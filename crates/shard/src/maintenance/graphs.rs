//! Carries the HNSW graphs of a shard to another one that is filled with the same points, as from a snapshot.
//!
//! The two shards have different slots and versions, so a link names a point by its position in the order of the IDs. Graphs are derived
//! data and do not pass through the log. A replica that misses a part builds its graph by itself.

use std::collections::BTreeMap;

use quiver_core::index::{Column, Tuning};
use quiver_model::vector::split_stored_name;
use quiver_model::{Slot, VectorName};
use quiver_storage::{PointHead, ReadView, StorageError};
use serde::{Deserialize, Serialize};

use super::Maintenance;
use super::dump::PointsView;
use crate::ReadError;
use crate::state::{State, with_scratch};

/// A smaller graph is built within a fraction of a second.
const VECTORS_MIN: usize = 2_000;

/// The most cells in one part, which then takes less than a MiB.
const CELLS_MAX: usize = 200_000;

/// A piece of the graphs of a shard. Vectors have the names that clients know. New variants must be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GraphPart {
    /// This precedes the points. The shard does not link these vectors until the end.
    Begin { names: Vec<VectorName> },
    /// The neighbors of the next points, in `degree` cells for each. A cell is the position of a point plus one, or zero.
    Rows { name: VectorName, degree: u32, cells: Vec<u32> },
    /// This follows the points and all rows.
    End,
}

/// The rows that a shard has received so far, by the name of the vector.
pub(super) type ReceivedRows = BTreeMap<VectorName, Vec<u32>>;

impl PointsView<'_> {
    /// Passes the parts that follow the points to `show`, for the vectors of these names.
    pub fn read_graphs<E: From<ReadError>>(
        &self,
        names: &[VectorName],
        show: &mut dyn FnMut(GraphPart) -> Result<(), E>,
    ) -> Result<(), E> {
        // A point that has changed since the view was made is left out. If its slot is reused later, a few links are wrong.
        let slots = slots_in_order(self.state, &self.view).map_err(ReadError::Storage)?;
        for (name, column) in names.iter().filter_map(|name| Some((name, self.state.column(name)?))) {
            if let Some((index, degree)) = column.dense().and_then(|index| Some((index, index.adoptable_degree()?))) {
                show_rows(name, &slots, degree, |slot| index.neighbors(slot), show)?;
            }
        }
        show(GraphPart::End)
    }
}

/// Passes the rows of a graph to `show`. `slots` has the slot of each point in the order of the IDs.
pub(super) fn show_rows<E, I: Iterator<Item = Slot>>(
    name: &str,
    slots: &[Option<Slot>],
    degree: usize,
    neighbors: impl Fn(Slot) -> I,
    show: &mut dyn FnMut(GraphPart) -> Result<(), E>,
) -> Result<(), E> {
    let mut cell_of = vec![0; slots.iter().flatten().max().map_or(0, |last| last.index() + 1)];
    (1..).zip(slots).for_each(|(cell, slot)| slot.iter().for_each(|slot| cell_of[slot.index()] = cell));
    for slots in slots.chunks(CELLS_MAX.div_ceil(degree)) {
        let mut cells = vec![0; slots.len() * degree];
        for (row, slot) in cells.chunks_mut(degree).zip(slots) {
            let mut lead = 0;
            for (cell, to) in row.iter_mut().zip(slot.iter().flat_map(|slot| neighbors(*slot))) {
                *cell = cell_of.get(to.index()).copied().unwrap_or(0);
                lead += if *cell == 0 { -1 } else { 1 };
            }
            // A point that would lose most of its neighbors is linked anew by the receiver.
            if lead < 0 {
                row.fill(0);
            }
        }
        show(GraphPart::Rows { name: name.to_owned(), degree: degree as u32, cells })?;
    }
    Ok(())
}

impl Maintenance {
    pub(crate) fn graph_names(&self) -> Vec<VectorName> {
        let (settings, columns) = (self.state.settings.load(), self.state.columns.read());
        let is_worth = |(stored, column): &(&VectorName, &Column)| {
            // The receiver would keep a graph that is about to be rebuilt here.
            settings.vectors.get(*stored) == Some(&column.settings())
                && column
                    .dense()
                    .is_some_and(|index| index.indexed_len() >= VECTORS_MIN && index.adoptable_degree().is_some())
        };
        columns.iter().filter(is_worth).map(|(stored, _)| split_stored_name(stored).0.to_owned()).collect()
    }

    pub(crate) fn receive_graph(&self, part: GraphPart) -> Result<usize, StorageError> {
        let mut received = self.received_rows.lock();
        match part {
            GraphPart::Begin { names } => {
                let settings = self.state.settings.load();
                for (stored, column) in self.state.columns.read().iter() {
                    let (name, tuning) = (split_stored_name(stored).0.to_owned(), settings.tuning_of(stored));
                    if names.contains(&name)
                        && tuning.is_linking
                        && column.dense().is_some_and(|index| index.has_graph())
                    {
                        column.tune(Tuning { is_linking: false, ..tuning });
                        received.insert(name, Vec::new());
                    }
                }
                self.set_filling(!received.is_empty());
            }
            GraphPart::Rows { name, degree, cells } => {
                let own_degree = self.state.column(&name).and_then(|column| column.dense()?.adoptable_degree());
                let rows = received.get_mut(&name).filter(|_| own_degree == Some(degree as usize));
                let cells_max = self.state.point_count() * u64::from(degree);
                rows.into_iter()
                    .filter(|rows| (rows.len() + cells.len()) as u64 <= cells_max)
                    .for_each(|rows| rows.extend(&cells));
            }
            GraphPart::End => {
                // The names stay, so that their linking is resumed in any case.
                let rows = received.iter_mut().map(|(name, rows)| (name.clone(), std::mem::take(rows))).collect();
                drop(received);
                let linked = self.adopt_graphs(rows);
                self.stop_receiving_graphs();
                return linked;
            }
        }
        Ok(0)
    }

    pub(crate) fn stop_receiving_graphs(&self) -> bool {
        let mut received = self.received_rows.lock();
        let was_waiting = !std::mem::take(&mut *received).is_empty();
        if was_waiting {
            let settings = self.state.settings.load();
            self.state.columns.read().iter().for_each(|(stored, column)| column.tune(settings.tuning_of(stored)));
            self.set_filling(false);
        }
        was_waiting
    }

    fn set_filling(&self, is_filling: bool) {
        for column in self.state.columns.read().values() {
            if let Column::Sparse(index) = column {
                index.set_filling(is_filling);
            }
        }
    }

    fn adopt_graphs(&self, received: ReceivedRows) -> Result<usize, StorageError> {
        let _pin = self.state.slots.pin();
        // A point without its slot is being changed, so the shard is not just being filled.
        let Some(slots) =
            slots_in_order(&self.state, &self.state.store.view())?.into_iter().collect::<Option<Vec<Slot>>>()
        else {
            return Ok(0);
        };
        let adopt = |(name, cells): (VectorName, Vec<u32>)| {
            let column = self.state.column(&name)?;
            let index = column
                .dense()
                .filter(|index| index.adoptable_degree().is_some_and(|degree| degree * slots.len() == cells.len()))?;
            Some(with_scratch(|scratch| index.adopt_links(scratch, &slots, &cells)))
        };
        Ok(received.into_iter().filter_map(adopt).sum())
    }
}

/// Returns the slot of each point of a view in the order of their IDs, unless the point has other vectors by now.
fn slots_in_order(state: &State, view: &ReadView<'_>) -> Result<Vec<Option<Slot>>, StorageError> {
    let slot_of = |(id, head): (_, PointHead)| {
        Some(state.location_of(&id)?.slot).filter(|slot| state.vectors_version(*slot) == head.vectors_version)
    };
    view.iter_heads(None).map(|head| head.map(slot_of)).collect()
}

#[cfg(test)]
mod tests {
    use quiver_core::index::{QuantizationParams, Stop};
    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{Payload, Point, PointId, PointOp, Vector};
    use quiver_storage::PointDb;

    use super::*;
    use crate::tests::{DB, Rng, settings};
    use crate::{Entry, Nearest, Shard, encode_command};

    const POINTS: u64 = 2_500;

    fn vector(seed: u64) -> Vector {
        let mut rng = Rng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        Vector::Dense((0..4).map(|_| rng.below(10_000) as f32).collect())
    }

    fn upsert(shard: &Shard, ids: impl Iterator<Item = u64>) {
        let point = |id| Point {
            id: PointId::Num(id),
            vectors: [(String::new(), vector(id))].into(),
            payload: Payload::default(),
        };
        let index = shard.status().applied_index + 1;
        let command = encode_command(&PointOp::Upsert {
            points: ids.map(point).collect(),
            mode: UpsertMode::Upsert,
            update_filter: None,
        });
        shard.apply(&[Entry { index, command: Some(&command) }], &index.to_be_bytes()).unwrap();
    }

    fn recall(shard: &Shard) -> f64 {
        let found = |seed: u64, exact: bool| {
            let (vector, codes) = (vector(POINTS + seed), QuantizationParams::default());
            let query = Nearest {
                using: "",
                vector: &vector,
                filter: None,
                k: 10,
                ef: Some(20),
                exact,
                indexed_only: false,
                codes,
            };
            shard.search(&query, &Stop::new()).unwrap().hits
        };
        let common = |seed| found(seed, false).iter().filter(|hit| found(seed, true).contains(hit)).count();
        (0..50).map(common).sum::<usize>() as f64 / 500.0
    }

    type Change<'a> = &'a dyn Fn(&mut Vec<GraphPart>);

    /// Passes a shard to `test`, and a function that fills another one as a recovery does, but with changed parts. That also returns the
    /// number of adopted vectors.
    fn copy(test: impl FnOnce(&Shard, &dyn Fn(Change<'_>) -> (Shard, usize))) {
        let dir = tempfile::tempdir().unwrap();
        let (db, next) = (PointDb::open(&dir.path().join("kvdb"), &DB).unwrap(), std::cell::Cell::new(1));
        let open =
            || Shard::open(db.shard(ShardId(next.replace(next.get() + 1))), settings(dir.path(), false)).unwrap();
        let source = open();
        // The odd IDs come first, so that the slots of the two shards differ.
        upsert(&source, (0..POINTS - 100).filter(|id| id % 2 == 1));
        upsert(&source, (0..POINTS - 100).filter(|id| id % 2 == 0));
        while source.index_work(1_000) > 0 {}
        upsert(&source, POINTS - 100..POINTS);
        let (names, mut parts) = (source.graph_names(), Vec::new());
        assert_eq!(names, [""]);
        let mut keep = |part| {
            parts.push(part);
            Ok::<_, ReadError>(())
        };
        source.points_view(&[String::new()].into()).read_graphs(&names, &mut keep).unwrap();
        test(&source, &|change| {
            let (target, mut parts) = (open(), parts.clone());
            change(&mut parts);
            target.receive_graph(GraphPart::Begin { names: names.clone() }).unwrap();
            upsert(&target, 0..POINTS);
            assert_eq!(target.index_work(1_000), 0, "it waits for the graph");
            let adopted = parts.into_iter().map(|part| target.receive_graph(part).unwrap()).sum();
            (target, adopted)
        });
    }

    fn cells(parts: &mut [GraphPart]) -> &mut Vec<u32> {
        let GraphPart::Rows { cells, .. } = &mut parts[0] else { panic!("there are no rows") };
        cells
    }

    #[test]
    fn an_adopted_graph_is_as_good_as_its_source() {
        copy(|source, copy| {
            let (target, adopted) = copy(&|_| ());
            assert_eq!((adopted as u64, target.status().tail_vector_count), (POINTS - 100, 100));
            target.state.column("").unwrap().dense().unwrap().validate().unwrap();
            assert!(recall(&target) >= recall(source) - 0.02, "{} {}", recall(&target), recall(source));
        });
    }

    #[test]
    fn a_shard_links_by_itself_if_parts_are_missing_or_do_not_fit() {
        let changes: [Change<'_>; 4] =
            [&|parts| _ = parts.remove(0), &|parts| _ = cells(parts).pop(), &|parts| cells(parts).push(1), &|parts| {
                parts[0] = GraphPart::Rows { name: String::new(), degree: 4, cells: cells(parts).clone() }
            }];
        copy(|_, copy| {
            for change in changes {
                let (target, adopted) = copy(change);
                assert_eq!((adopted, target.status().tail_vector_count), (0, POINTS));
            }
            let (target, _) = copy(&|parts| _ = parts.pop());
            assert!(target.stop_receiving_graphs() && target.index_work(1) > 0);
        });
    }

    #[test]
    fn arbitrary_links_break_no_invariant() {
        copy(|_, copy| {
            let (target, adopted) = copy(&|parts| {
                let mut rng = Rng(5);
                for (at, cell) in cells(parts).iter_mut().enumerate() {
                    // Its own row, the same neighbor again, none, one that may not exist, and the largest cell.
                    *cell = [at as u32 / 8 + 1, 7, 0, rng.below(2 * POINTS) as u32, u32::MAX][rng.below(5) as usize];
                }
            });
            assert!(adopted as u64 > POINTS - 10);
            while target.index_work(1_000) > 0 {}
            target.validate().unwrap();
        });
    }
}
