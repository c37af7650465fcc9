//! What earlier imports have left in the collection.
//!
//! Each point has a stamp in its payload that names its file and has digests of its content. The stamps are all the
//! state there is, and are written with their points, so an import may end at any moment.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::draft::{digest, uuid_of};
use super::earlier_files::EarlierFiles;
use super::files::Listing;
use super::moves::{self, Guess, Move};
use crate::Failure;
use crate::points::{PointId, Points, Record, retrying};

/// The stamp's key in a payload.
pub(super) const STAMP: &str = "_import";
/// The payload field with the position of a passage among those of its file.
pub(super) const SEQUENCE: &str = "sequence";
/// The payload fields that say where a passage or a row is.
pub(super) const LOCATION: [&str; 12] = [
    "source",
    "line",
    "end_line",
    "page",
    "paragraph",
    "slide",
    "chapter",
    "message",
    "cell",
    "second",
    "sheet",
    "row",
];

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) file: String,
    pub(super) vectors: String,
    /// The digest does not cover the sequence number.
    pub(super) payload: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sequence: Option<usize>,
    /// The size of the file's passages, unless that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) chars: Option<u32>,
    /// The digest of the last `--metadata`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<String>,
    /// It is set once all points of a converted or scanned file are stored, and tells whether the file has to be read again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) read_from: Option<String>,
    /// Whether the point's ID differs from the derived one because of a move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) moved: bool,
    /// Marks the files that a directory has lost together. It is the key of one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lost_with: Option<String>,
    /// The likely move that has not taken this point along.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) left_by: Option<Box<Move>>,
}

/// Adds fields to the stamps of stored points. They last until a point is imported again.
pub(super) fn mark(points: Points, key: Option<&Value>, ids: &[PointId], fields: &Value) -> Result<(), Failure> {
    let client = points.client;
    let url = format!("{}?wait=true", client.at_collection(points.collection, "points/payload"));
    for ids in ids.chunks(1000) {
        let body = json!({ "payload": fields, "key": STAMP, "points": ids, "shard_key": key });
        retrying(|| client.response(client.http.post(&url).json(&body)))?;
    }
    Ok(())
}

/// A digest of the value's JSON, and the length of that.
pub(super) fn fingerprint(value: &impl Serialize) -> (String, usize) {
    let json = serde_json::to_string(value).unwrap_or_default();
    (format!("{:016x}", u128::from_be_bytes(digest(&[&json])) >> 64), json.len())
}

/// A point of a missing file outside the paths of the import.
struct Orphan {
    id: PointId,
    stamp: Stamp,
    /// Its location fields as JSON, which takes less memory than a map.
    location: String,
}

/// The points of earlier runs over the paths of an import, which this run has not come across yet.
#[derive(Default)]
pub(super) struct Earlier {
    pub(super) stamps: HashMap<PointId, Stamp>,
    /// The IDs that cannot be derived from the present paths, by their file and the digest of their vectors. The first is last.
    moved: HashMap<(String, String), Vec<PointId>>,
    /// All such IDs in the collection, also those of other paths.
    reserved: HashSet<PointId>,
    pub(super) guesses: Vec<Guess>,
    /// The locations of the points that the guesses cover, and of those whose files are gone.
    locations: HashMap<PointId, String>,
    /// The points that were left behind by moves to other paths, which may now have moved again.
    left_elsewhere: Vec<(PointId, Move)>,
    pub(super) files: EarlierFiles,
}

impl Earlier {
    pub(super) fn read(points: Points, key: Option<&Value>, listing: &Listing) -> Result<Earlier, Failure> {
        let (mut earlier, mut others) = (Earlier::default(), HashMap::<String, Option<Vec<Orphan>>>::new());
        let mut is_gone = HashMap::<String, bool>::new();
        let fields: Vec<&str> = LOCATION.into_iter().chain([STAMP]).collect();
        // Without a filter, for which strict mode would want an index.
        for page in
            points.pages(json!({ "limit": 1000, "with_payload": fields, "with_vector": false, "shard_key": key }))
        {
            for Record { id, mut payload, .. } in page?.points {
                let Some(Ok(stamp)) = payload.remove(STAMP).map(serde_json::from_value::<Stamp>) else { continue };
                if stamp.moved {
                    earlier.reserved.insert(id.clone());
                }
                let if_missing = |file: &String| moves::is_missing(Path::new(file)).then(Vec::new);
                if listing.covers(Path::new(&stamp.file)) {
                    if *is_gone.entry(stamp.file.clone()).or_insert_with_key(|file| listing.is_gone(Path::new(file))) {
                        earlier.locations.insert(id.clone(), Value::Object(payload).to_string());
                    }
                    earlier.stamps.insert(id, stamp);
                } else if let Some(orphans) = others.entry(stamp.file.clone()).or_insert_with_key(if_missing) {
                    orphans.push(Orphan { id, stamp, location: Value::Object(payload).to_string() });
                }
            }
        }
        earlier.guess_moves(listing, others.into_values().flatten().flatten().collect());
        let mut stamps: Vec<_> =
            earlier.stamps.iter().filter(|(_, stamp)| stamp.moved || earlier.guess_for(stamp).is_some()).collect();
        stamps.sort_by_key(|(id, stamp)| (stamp.sequence, *id));
        for (id, stamp) in stamps.into_iter().rev() {
            let content = (earlier.present_file(stamp), stamp.vectors.clone());
            earlier.moved.entry(content).or_default().push(id.clone());
        }
        earlier.files = EarlierFiles::new(&earlier.stamps, |id| earlier.locations.contains_key(id));
        Ok(earlier)
    }

    /// Lets a new file take over the points of the missing file that has most of these digests of vectors, if there is one.
    pub(super) fn recognize(&mut self, file: &str, digests: &[&str]) {
        let mut ids = self.files.recognize(file, digests).to_vec();
        ids.retain(|id| self.stamps.get(id).is_some_and(|stamp| self.guess_for(stamp).is_none()));
        ids.sort_by_key(|id| self.stamps[id].sequence);
        for id in ids.into_iter().rev() {
            self.moved.entry((file.to_owned(), self.stamps[&id].vectors.clone())).or_default().push(id);
        }
    }

    /// Adds the orphans whose files may have moved to the paths of this import.
    fn guess_moves(&mut self, listing: &Listing, orphans: Vec<Orphan>) {
        let leads_here =
            |paths: &Move| listing.covers(Path::new(&paths.to)) && moves::is_missing(Path::new(&paths.from));
        let (left, others): (Vec<_>, Vec<_>) =
            orphans.into_iter().partition(|orphan| orphan.stamp.left_by.as_deref().is_some_and(leads_here));
        let files: HashSet<&Path> = others.iter().map(|orphan| Path::new(&orphan.stamp.file)).collect();
        self.guesses = moves::find(listing, &Vec::from_iter(files));
        for orphan in others {
            self.adopt(orphan);
        }
        for orphan in left {
            if let (None, Some(paths)) = (self.guess_for(&orphan.stamp), orphan.stamp.left_by.as_deref()) {
                self.guesses.push(Guess::new(paths.clone(), true));
            }
            self.adopt(orphan);
        }
    }

    fn adopt(&mut self, Orphan { id, stamp, location }: Orphan) {
        if let Some(guess) = self.guesses.iter_mut().find(|guess| guess.paths.covers(&stamp.file)) {
            guess.points += 1;
            self.locations.insert(id.clone(), location);
            self.stamps.insert(id, stamp);
        } else if let Some(paths) = stamp.left_by {
            self.left_elsewhere.push((id, *paths));
        }
    }

    /// The guess that the stamp's file has moved to another path.
    pub(super) fn guess_for(&self, stamp: &Stamp) -> Option<&Guess> {
        self.guesses.iter().find(|guess| guess.paths.covers(&stamp.file))
    }

    /// The key that the stamp's file has now.
    pub(super) fn present_file(&self, stamp: &Stamp) -> String {
        self.guess_for(stamp).map_or_else(|| stamp.file.clone(), |guess| guess.paths.apply(&stamp.file))
    }

    /// The ID to use instead of the derived one. That is the ID which this content got when its file had another path, or a new one if
    /// a move has given the derived ID to another file.
    pub(super) fn other_id(
        &mut self,
        derived: &PointId,
        stamp: &Stamp,
        payload: &Map<String, Value>,
    ) -> Option<PointId> {
        if self.stamps.get(derived).is_some_and(|old| old.file == stamp.file) {
            return None;
        }
        let ids = self.moved.get_mut(&(stamp.file.clone(), stamp.vectors.clone()));
        let before = ids.and_then(|ids| std::iter::from_fn(|| ids.pop()).find(|id| self.stamps.contains_key(id)));
        let id = before.filter(|id| self.may_take_over(id, payload)).or_else(|| {
            let next = |id: &PointId| Some(uuid_of(digest(&[&id.to_string()])));
            std::iter::successors(Some(derived.clone()), next).find(|id| !self.reserved.contains(id))
        });
        id.filter(|id| id != derived)
    }

    /// A guess may change where a point is, but must not overwrite other values, such as the columns of a row.
    fn may_take_over(&self, id: &PointId, payload: &Map<String, Value>) -> bool {
        let Some(location) = self.locations.get(id) else { return true };
        let mut payload = payload.clone();
        for (key, old) in serde_json::from_str::<Map<String, Value>>(location).unwrap_or_default() {
            payload.entry(key).and_modify(|value| *value = old);
        }
        self.stamps.get(id).is_some_and(|old| old.payload == fingerprint(&payload).0)
    }

    /// The points that this run's likely moves leave behind. They need a mark, because they are too few to show the move again.
    pub(super) fn left_behind(&self) -> HashMap<Move, Vec<PointId>> {
        let mut left = HashMap::<Move, Vec<PointId>>::new();
        for Guess { paths, .. } in self.guesses.iter().filter(|guess| guess.is_likely() && !guess.is_remembered) {
            let ids = self.stamps.iter().filter(|(_, stamp)| paths.covers(&stamp.file)).map(|(id, _)| id.clone());
            left.entry(paths.clone()).or_default().extend(ids);
            for (id, first) in self.left_elsewhere.iter().filter(|(_, first)| paths.covers(&first.to)) {
                left.entry(Move { from: first.from.clone(), to: paths.apply(&first.to) }).or_default().push(id.clone());
            }
        }
        left
    }

    /// Removes the stamp of a point that is imported again, and returns it if the point's vectors stay the same.
    pub(super) fn take(&mut self, id: &PointId, vectors: Option<&str>) -> Option<Stamp> {
        let stamp = self.stamps.remove(id).filter(|stamp| Some(stamp.vectors.as_str()) == vectors)?;
        if let Some(guess) = self.guesses.iter_mut().find(|guess| guess.paths.covers(&stamp.file)) {
            guess.recognized += 1;
        }
        Some(stamp)
    }

    /// Removes and returns the points that a condition selects.
    pub(super) fn extract(&mut self, selects: impl Fn(&Stamp) -> bool) -> Vec<(PointId, Stamp)> {
        self.stamps.extract_if(|_, stamp| selects(stamp)).collect()
    }
}
