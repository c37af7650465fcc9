//! Makes the collection agree with the files: writes what is new or has changed, and removes what is gone.

use std::collections::{HashMap, HashSet};
use std::mem;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::collection::Collection;
use super::draft::Draft;
use super::exports::{self, Exports};
use super::files::Listing;
use super::input::Place;
use super::missing::Missing;
use super::reader::Reader;
use super::report::Report;
use super::stamps::{Earlier, STAMP, Stamp, fingerprint, mark};
use super::{Flags, sample};
use crate::Failure;
use crate::client::Client;
use crate::points::{PointId, Points};

/// The payload field with the position of a passage among those of its file.
const SEQUENCE: &str = "sequence";
/// The points of one call: few if a model has to embed them.
const BATCH_EMBEDDED: usize = 32;
const BATCH: usize = 256;
/// The bytes of payloads at which a batch is full, too.
const BATCH_BYTES: usize = 4 << 20;

#[derive(Deserialize)]
struct Stored {
    id: PointId,
    #[serde(default)]
    vector: Value,
}

/// A change that waits for its batch to fill.
struct Pending {
    file: usize,
    place: Place,
    id: PointId,
    shard_key: Option<Value>,
    payload: Map<String, Value>,
    /// None if only the payload has changed.
    vectors: Option<Map<String, Value>>,
    /// Whether the payload has only some keys, and leaves the others as they are.
    is_partial: bool,
    /// Whether it is a whole point that lacks its payload or some vectors, which an existing point then keeps.
    has_gaps: bool,
}

impl Pending {
    fn has_vectors(&self) -> bool {
        self.vectors.as_ref().is_some_and(|vectors| !vectors.is_empty())
    }

    /// Returns whether it has a payload and a value for each of these stored vectors.
    fn covers(&self, stored: &Value) -> bool {
        let has = |name: &str| self.vectors.as_ref().is_some_and(|vectors| vectors.contains_key(name));
        !self.is_partial
            && self.has_vectors()
            && stored.as_object().map_or(has(""), |named| named.keys().all(|name| has(name)))
    }

    /// Returns the operations that apply it to an existing point.
    fn updates(&self) -> Vec<Value> {
        let (Pending { id, shard_key, payload, vectors, .. }, mut updates) = (self, Vec::new());
        if self.has_vectors() {
            updates.push(
                json!({ "update_vectors": { "points": [{ "id": id, "vector": vectors }], "shard_key": shard_key } }),
            );
        }
        if !(self.is_partial && payload.is_empty()) {
            let name = if self.is_partial { "set_payload" } else { "overwrite_payload" };
            updates.push(json!({ name: { "payload": payload, "points": [id], "shard_key": shard_key } }));
        }
        updates
    }
}

/// Files are given by their positions in the listing.
pub(super) struct Upload<'a> {
    pub(super) flags: &'a Flags,
    points: Points<'a>,
    pub(super) listing: &'a Listing,
    pub(super) report: Report<'a>,
    collection: Option<Collection>,
    /// Whether the collection existed before this run.
    existed: bool,
    pub(super) exports: Exports<'a>,
    /// Reads the sample that shows the languages of a new collection. A dry run without a server has none.
    sampler: Option<Reader>,
    /// The drafts of the current file whose tokens are still to be counted.
    unfitted: Vec<Draft>,
    /// The number of points that the current file has given.
    file_points: usize,
    earlier: Earlier,
    missing: Missing,
    /// The IDs so far, by their shard keys.
    seen: HashMap<Option<Value>, HashSet<PointId>>,
    /// The files that have points. One without may be what a failed download or export has left.
    filled: HashSet<usize>,
    /// The files of which something could not be read or stored.
    incomplete: HashSet<usize>,
    batch: Vec<Pending>,
    batch_bytes: usize,
}

impl<'a> Upload<'a> {
    pub(super) fn begin(
        client: &'a Client,
        flags: &'a Flags,
        listing: &'a Listing,
        sampler: Reader,
        mut report: Report<'a>,
    ) -> Result<Upload<'a>, Failure> {
        let points = Points { client, collection: &flags.collection };
        let (collection, sampler) = match Collection::find(client, flags) {
            Err(Failure::Unreachable { url, .. }) if flags.dry_run => {
                report.line(&format!("{url} does not respond, so all points count as new"))?;
                (None, None)
            }
            found => (found?, Some(sampler)),
        };
        collection.iter().flat_map(|found| &found.notes).try_for_each(|note| report.line(note))?;
        // Only whole points can name a shard key, and they need no stamps. Reading those would wake every key.
        let has_stamps = collection.as_ref().is_some_and(|found| !found.has_shard_keys);
        let mut earlier = if has_stamps { Earlier::read(points, listing)? } else { Earlier::default() };
        let missing = Missing::find(listing, &earlier.stamps);
        if !flags.dry_run {
            for (file, ids) in missing.marks(listing, &earlier.stamps) {
                mark(points, &ids, &json!({ "lost_with": file }))?;
            }
        }
        let unchanged = earlier.extract(|stamp| listing.unchanged.contains(Path::new(&stamp.file)));
        let seen = HashMap::from([(None, unchanged.into_iter().map(|(id, _)| id).collect())]);
        let (filled, incomplete) = Default::default();
        Ok(Upload {
            flags,
            points,
            listing,
            report,
            existed: collection.is_some(),
            exports: Exports::new(points),
            collection,
            sampler,
            unfitted: Vec::new(),
            file_points: 0,
            earlier,
            missing,
            seen,
            filled,
            incomplete,
            batch: Vec::new(),
            batch_bytes: 0,
        })
    }

    pub(super) fn takes_text(&self) -> bool {
        self.collection.as_ref().is_none_or(Collection::takes_text)
    }

    /// Must precede the first draft of each file. Returns whether the file has the settings of an export beside it.
    pub(super) fn begin_file(&mut self, file: usize) -> Result<bool, Failure> {
        let (listed, exists) = (&self.listing.files[file], self.collection.is_some());
        let Some((schema, settings)) = exports::settings_of(listed)? else { return Ok(false) };
        if !exists && self.sampler.is_some() {
            let created = Collection::exported(self.points.client, self.flags, &settings)?;
            created.notes.iter().try_for_each(|note| self.report.line(note))?;
            self.collection = Some(created);
        }
        if !self.flags.dry_run {
            self.exports.begin_file(file, listed, schema, exists)?;
        }
        Ok(true)
    }

    pub(super) fn add(&mut self, file: usize, draft: Draft) -> Result<(), Failure> {
        if let (None, Some(mut sampler)) = (&self.collection, self.sampler.take()) {
            let detect = || sample::languages(self.listing, self.flags, &mut sampler);
            let created =
                Collection::create(self.points.client, self.flags, &self.listing.files[file], &draft, detect)?;
            created.notes.iter().try_for_each(|note| self.report.line(note))?;
            self.collection = Some(created);
        }
        if !self.collection.as_ref().is_some_and(|collection| collection.must_fit(&draft)) {
            // Rows stay in their order, because the first one with an ID counts.
            self.fit(file)?;
            return self.enqueue(file, draft);
        }
        self.unfitted.push(draft);
        if self.unfitted.len() >= BATCH_EMBEDDED { self.fit(file) } else { Ok(()) }
    }

    /// Must follow the last draft of each file. Returns the number of the file's points.
    pub(super) fn end_file(&mut self, file: usize) -> Result<usize, Failure> {
        self.fit(file)?;
        self.exports.end_file(file, self.file_points);
        Ok(mem::take(&mut self.file_points))
    }

    fn fit(&mut self, file: usize) -> Result<(), Failure> {
        let Some(window) = self.collection.as_ref().and_then(Collection::window) else { return Ok(()) };
        let drafts = window.fit(self.points.client, mem::take(&mut self.unfitted))?;
        for draft in &drafts {
            if let Some(loss) = window.loss(draft) {
                self.report.collect(loss, &self.listing.files[file].source, draft.passage.place);
            }
        }
        drafts.into_iter().try_for_each(|draft| self.enqueue(file, draft))
    }

    fn enqueue(&mut self, file: usize, mut draft: Draft) -> Result<(), Failure> {
        let (listed, place) = (&self.listing.files[file], draft.passage.place);
        let sequence = Some(self.file_points).filter(|_| draft.has_text() && !draft.payload.contains_key(SEQUENCE));
        self.file_points += 1;
        let Some(collection) = &self.collection else {
            self.report.counts.written += 1;
            return Ok(());
        };
        let batch_max = if draft.has_text() && collection.embeds() { BATCH_EMBEDDED } else { BATCH };
        let vectors = match collection.vectors(&mut draft, listed) {
            Ok(vectors) => vectors,
            Err(why) => return self.reject(file, Some(place), why),
        };
        let Draft { mut id, mut payload, is_whole, has_own_id, lacks_payload, mut shard_key, .. } = draft;
        let has_gaps = is_whole && (lacks_payload || vectors.len() < collection.vector_count());
        if shard_key.take_if(|_| !collection.has_shard_keys).is_some() {
            self.report.count("left out: the shard keys, because the collection has no custom sharding");
        }
        let (mut stamp, mut bytes) = (None, 0);
        if !is_whole {
            payload.remove(STAMP);
            let options = &collection.options;
            let (vectors, _) =
                if options.is_empty() { fingerprint(&vectors) } else { fingerprint(&(&vectors, options)) };
            let of_payload;
            (of_payload, bytes) = fingerprint(&payload);
            let file = listed.source.key_text();
            let stamp = stamp.insert(Stamp { file, vectors, payload: of_payload, sequence, ..Stamp::default() });
            if !has_own_id && let Some(other) = self.earlier.other_id(&id, stamp, &payload) {
                (id, stamp.moved) = (other, true);
            }
        }
        if !self.seen.entry(shard_key.clone()).or_default().insert(id.clone()) {
            return Ok(self.report.reject_at(&listed.source, place, format!("an earlier row has the id {id}, too"))?);
        }
        self.filled.insert(file);
        let earlier = self.earlier.take(&id, stamp.as_ref().map(|stamp| stamp.vectors.as_str()));
        if earlier.is_some() && earlier == stamp {
            self.report.counts.unchanged += 1;
            return Ok(());
        }
        // A new sequence number or path is no reason to drop the keys that an application has added.
        let is_partial = earlier.as_ref().zip(stamp.as_ref()).is_some_and(|(old, new)| old.payload == new.payload);
        if is_partial {
            payload.clear();
        }
        payload.extend(sequence.map(|sequence| (SEQUENCE.to_owned(), sequence.into())));
        payload.extend(stamp.map(|stamp| (STAMP.to_owned(), json!(stamp))));
        self.batch_bytes += bytes;
        self.batch.push(Pending {
            file,
            place,
            id,
            payload,
            vectors: earlier.is_none().then_some(vectors),
            is_partial: is_partial || lacks_payload,
            has_gaps,
            shard_key,
        });
        if self.batch.len() >= batch_max || self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Lists a file or a part of it as not taken, and keeps the file's earlier points.
    pub(super) fn reject(&mut self, file: usize, place: Option<Place>, why: String) -> Result<(), Failure> {
        self.incomplete.insert(file);
        let source = &self.listing.files[file].source;
        match place {
            Some(place) => Ok(self.report.reject_at(source, place, why)?),
            None => Ok(self.report.reject(source, &why)?),
        }
    }

    /// Removal comes last, so that a search finds the old text until the new one is there.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.flush()?;
        self.earlier
            .guesses
            .iter()
            .filter(|guess| !guess.is_remembered)
            .try_for_each(|guess| self.report.moved(guess))?;
        if !self.flags.dry_run {
            for (paths, ids) in self.earlier.left_behind() {
                mark(self.points, &ids, &json!({ "left_by": paths }))?;
            }
        }
        if self.flags.keep {
            return Ok(());
        }
        let files = self.listing.files.iter().enumerate();
        let mut is_known: HashMap<String, bool> = files
            .map(|(at, file)| (file.source.key_text(), self.filled.contains(&at) && !self.incomplete.contains(&at)))
            .collect();
        let mut gone = Vec::new();
        for (id, stamp) in self.earlier.extract(|_| true) {
            match (self.earlier.guess_for(&stamp), self.missing.lost.get(&stamp.file)) {
                (Some(guess), _) if !guess.is_likely() => continue,
                (Some(guess), _) if !self.flags.prune => {
                    self.report.hold(Path::new(&guess.paths.from), "they were not found at its new path");
                    continue;
                }
                (_, Some(directory)) if !self.flags.prune => {
                    self.report
                        .hold(directory, "a directory that has lost all its files may be a disk that is not mounted");
                    continue;
                }
                _ => {}
            }
            let file = self.earlier.present_file(&stamp);
            let is_deselected = self.listing.is_deselected(Path::new(&file));
            let is_gone = |key: &String| {
                if is_deselected {
                    self.flags.prune && !self.listing.is_unreadable(Path::new(key))
                } else {
                    (self.flags.prune || self.missing.deleted.contains(key)) && self.listing.is_gone(Path::new(key))
                }
            };
            match is_known.entry(file).or_insert_with_key(is_gone) {
                true => gone.push(id),
                false if is_deselected => self.report.counts.deselected += 1,
                false => self.report.counts.kept += 1,
            }
        }
        self.report.counts.removed = gone.len() as u64;
        if self.flags.dry_run { Ok(()) } else { self.points.delete(&gone) }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.batch_bytes = 0;
        let (mut whole, payloads): (Vec<_>, Vec<_>) =
            self.batch.drain(..).partition(|pending| pending.vectors.is_some());
        if self.flags.dry_run {
            self.report.counts.written += whole.len() as u64;
            self.report.counts.updated += payloads.len() as u64;
            return Ok(());
        }
        self.update_payloads(&payloads)?;
        whole.sort_by_cached_key(|point| point.shard_key.as_ref().map(Value::to_string));
        for batch in whole.chunk_by(|a, b| a.shard_key == b.shard_key) {
            if let Some(key) = &batch[0].shard_key {
                self.exports.use_key(key, batch.len())?;
            }
            self.upsert(batch)?;
        }
        Ok(())
    }

    /// Writes points of one shard key. An upsert would erase what a row lacks, so stored points that have more are updated,
    /// which is much slower.
    fn write(&mut self, batch: &[Pending]) -> Result<(), Failure> {
        let key = batch.first().and_then(|point| point.shard_key.as_ref());
        let with_gaps = || batch.iter().filter(|point| point.has_gaps && self.existed);
        let ids: Vec<_> = with_gaps().map(|point| &point.id).collect();
        let found = self.points.retrieve::<Stored>(key, &ids, with_gaps().any(Pending::has_vectors))?;
        let stored: HashMap<PointId, Value> = found.into_iter().map(|point| (point.id, point.vector)).collect();
        let (updated, replaced): (Vec<&Pending>, Vec<&Pending>) =
            batch.iter().partition(|point| stored.get(&point.id).is_some_and(|vectors| !point.covers(vectors)));
        self.points.apply(&updated.iter().flat_map(|point| point.updates()).collect::<Vec<_>>())?;
        let points =
            replaced.iter().map(|point| json!({ "id": point.id, "vector": point.vectors, "payload": point.payload }));
        self.points.upsert(key, &points.collect::<Vec<_>>())?;
        let only_payloads = updated.iter().filter(|point| !point.has_vectors()).count();
        self.report.counts.updated += only_payloads as u64;
        self.report.counts.written += (batch.len() - only_payloads) as u64;
        for _ in replaced.iter().filter(|point| point.has_gaps && !point.has_vectors()) {
            self.report.count("stored without vectors, because their rows have none");
        }
        Ok(())
    }

    /// The server refuses a batch for one bad point, so halves are tried until that point is alone.
    fn upsert(&mut self, batch: &[Pending]) -> Result<(), Failure> {
        match (self.write(batch), batch) {
            (Ok(()), _) => {}
            (Err(Failure::Refused(why)), [point]) => {
                self.reject(point.file, Some(point.place), format!("the server refuses it: {why}"))?;
            }
            (Err(Failure::Refused(why)), _) => {
                let (before, (first, second)) = (self.report.rejected, batch.split_at(batch.len() / 2));
                self.upsert(first)?;
                self.upsert(second)?;
                let blames_text = self.collection.as_ref().is_some_and(|collection| collection.blames_text(&why));
                // Then the cause is not in single rows, and the rest would fare no better.
                if self.report.rejected - before == batch.len() as u64 && batch.len() >= BATCH_EMBEDDED && !blames_text
                {
                    return Err(Failure::Unavailable(format!("the server refuses one point after another: {why}")));
                }
            }
            (Err(failure), _) => return Err(failure),
        }
        Ok(())
    }

    fn update_payloads(&mut self, batch: &[Pending]) -> Result<(), Failure> {
        self.points.apply(&batch.iter().flat_map(Pending::updates).collect::<Vec<_>>())?;
        self.report.counts.updated += batch.len() as u64;
        Ok(())
    }
}
