//! What earlier imports have left in the collection.
//!
//! Each point has a stamp in its payload that names its file and has digests of its content. The stamps are all the
//! state there is, and are written with their points, so an import may end at any moment.

use std::collections::HashMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::files::Listing;
use super::moves::{self, Move};
use crate::Failure;
use crate::points::{PointId, Points};

/// The stamp's key in a payload.
pub(super) const STAMP: &str = "_import";

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) file: String,
    pub(super) vectors: String,
    /// The digest does not cover the sequence number.
    pub(super) payload: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sequence: Option<usize>,
    /// Whether the point's ID comes from an earlier path of its file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) moved: bool,
}

/// The points of earlier runs over the paths of an import, which this run has not come across yet.
#[derive(Default)]
pub(super) struct Earlier {
    stamps: HashMap<PointId, Stamp>,
    /// The IDs that cannot be derived from the present paths, by their file and the digest of their vectors. The first is last.
    moved: HashMap<(String, String), Vec<PointId>>,
    pub(super) moves: Vec<Move>,
}

impl Earlier {
    pub(super) fn read(points: Points, listing: &Listing) -> Result<Earlier, Failure> {
        #[derive(Deserialize)]
        struct Stored {
            id: PointId,
            #[serde(default)]
            payload: Value,
        }
        let (mut stamps, mut others) = (HashMap::new(), HashMap::<String, Option<Vec<_>>>::new());
        // Without a filter, for which strict mode would want an index.
        for page in points.pages::<Stored>(json!({ "limit": 1000, "with_payload": [STAMP], "with_vector": false })) {
            for Stored { id, payload } in page?.points {
                let Ok(stamp) = Stamp::deserialize(&payload[STAMP]) else { continue };
                let if_missing = |file: &String| moves::is_missing(Path::new(file)).then(Vec::new);
                if listing.covers(Path::new(&stamp.file)) {
                    stamps.insert(id, stamp);
                } else if let Some(orphans) = others.entry(stamp.file.clone()).or_insert_with_key(if_missing) {
                    orphans.push((id, stamp));
                }
            }
        }
        let orphans: HashMap<_, _> = others.into_iter().filter_map(|(file, points)| Some((file, points?))).collect();
        let mut moves = moves::find(listing, &orphans.keys().map(Path::new).collect::<Vec<_>>());
        for (file, points) in orphans {
            if let Some(found) = moves.iter_mut().find(|found| found.covers(&file)) {
                found.points += points.len();
                stamps.extend(points);
            }
        }
        let mut earlier = Earlier { stamps, moved: HashMap::new(), moves };
        let mut stamps: Vec<_> =
            earlier.stamps.iter().filter(|(_, stamp)| stamp.moved || earlier.move_of(stamp).is_some()).collect();
        stamps.sort_by_key(|(id, stamp)| (stamp.sequence, *id));
        for (id, stamp) in stamps.into_iter().rev() {
            let content = (earlier.present_file(stamp), stamp.vectors.clone());
            earlier.moved.entry(content).or_default().push(id.clone());
        }
        Ok(earlier)
    }

    /// The move that has taken the stamp's file to another path.
    pub(super) fn move_of(&self, stamp: &Stamp) -> Option<&Move> {
        self.moves.iter().find(|found| found.covers(&stamp.file))
    }

    /// The key that the stamp's file has now.
    pub(super) fn present_file(&self, stamp: &Stamp) -> String {
        self.move_of(stamp).map_or_else(|| stamp.file.clone(), |found| found.apply(&stamp.file))
    }

    /// The ID that this content got when its file had another path, unless a point with the derived ID exists.
    pub(super) fn id_before_move(&mut self, derived: &PointId, stamp: &Stamp) -> Option<PointId> {
        if self.moved.is_empty() || self.stamps.contains_key(derived) {
            return None;
        }
        let ids = self.moved.get_mut(&(stamp.file.clone(), stamp.vectors.clone()))?;
        std::iter::from_fn(|| ids.pop()).find(|id| self.stamps.contains_key(id))
    }

    /// Removes the stamp of a point that is imported again, and returns it if the point's vectors stay the same.
    pub(super) fn take(&mut self, id: &PointId, vectors: Option<&str>) -> Option<Stamp> {
        let stamp = self.stamps.remove(id).filter(|stamp| Some(stamp.vectors.as_str()) == vectors)?;
        if let Some(found) = self.moves.iter_mut().find(|found| found.covers(&stamp.file)) {
            found.recognized += 1;
        }
        Some(stamp)
    }

    /// Removes and returns the points that a condition selects.
    pub(super) fn extract(&mut self, selects: impl Fn(&Stamp) -> bool) -> Vec<(PointId, Stamp)> {
        self.stamps.extract_if(|_, stamp| selects(stamp)).collect()
    }
}
