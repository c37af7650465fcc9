//! Makes the collection agree with the files: writes what is new or has changed, and removes what is gone.

use std::collections::{HashMap, HashSet};
use std::mem;
use std::path::Path;

use serde_json::{Map, Value, json};

use super::collection::Collection;
use super::draft::Draft;
use super::earlier_files::RECOGNIZED_BY;
use super::exports::{self, Exports};
use super::files::Listing;
use super::flags::DEFAULT_PASSAGE_CHARS;
use super::format::{self, Format};
use super::input::{Notes, Place};
use super::missing::Missing;
use super::reader::Reader;
use super::report::Report;
use super::stamps::{Earlier, SEQUENCE, STAMP, Stamp, fingerprint, mark};
use super::tags::{self, Leftovers};
use super::{Flags, costly, sample};
use crate::Failure;
use crate::client::Client;
use crate::points::{PointId, Points, Record};
use crate::transfer::schema::Schema;

/// The points of one call: few if a model has to embed them.
const BATCH_EMBEDDED: usize = 32;
const BATCH: usize = 256;
/// The bytes of payloads at which a batch is full, too.
const BATCH_BYTES: usize = 4 << 20;

/// A draft with its vectors, before it is compared with the stored points.
struct Entry {
    draft: Draft,
    vectors: Map<String, Value>,
    /// A whole point has none.
    stamp: Option<Stamp>,
    bytes: usize,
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
    tags: TagSource,
}

/// Where the tags of a point come from.
#[derive(PartialEq)]
enum TagSource {
    /// It is a whole point, or its stored fields stay anyway.
    Nowhere,
    StoredPoint,
    /// It is a new point, and gets the tags that all earlier points of its file have.
    File,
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
    /// The first entries of the current file, if it is new and may turn out to have moved.
    undecided: Option<Vec<Entry>>,
    /// The size of the current file's passages.
    pub(super) passage_chars: u32,
    /// The fields of `--metadata`.
    metadata: Map<String, Value>,
    /// The last file that has got a new point, and the tags of its earlier points.
    file_tags: Option<(usize, Map<String, Value>)>,
    /// The number of points that the current file has given.
    file_points: usize,
    /// Their IDs, if the file may be costly to read, and whether its earlier points were.
    file_ids: Option<Vec<PointId>>,
    was_costly: bool,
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
        let (collection, sampler) = match Collection::find(client, flags, &mut |line| Ok(report.line(line)?)) {
            Err(Failure::Unreachable { url, .. }) if flags.dry_run => {
                report.line(&format!("{url} does not respond, so all points count as new"))?;
                (None, None)
            }
            found => (found?, Some(sampler)),
        };
        collection.iter().flat_map(|found| &found.notes).try_for_each(|note| report.line(note))?;
        // Without `--shard-key`, only whole points can name a key, and they need no stamps. Reading those would wake every key.
        let (key, has_keys) = (flags.shard_key.as_ref(), collection.as_ref().map(|found| found.has_shard_keys));
        let has_stamps = match (has_keys, key) {
            (Some(true), Some(_)) => {
                Schema::of(client, &flags.collection)?.parts_by_key().contains_key(&flags.shard_key)
            }
            _ => has_keys == Some(false),
        };
        let mut earlier = if has_stamps { Earlier::read(points, key, listing)? } else { Earlier::default() };
        let missing = Missing::find(listing, &earlier.stamps);
        if !flags.dry_run {
            for (file, ids) in missing.marks(listing, &earlier.stamps) {
                mark(points, key, &ids, &json!({ "lost_with": file }))?;
            }
        }
        let unchanged = earlier.extract(|stamp| listing.unchanged.contains(Path::new(&stamp.file)));
        let seen = HashMap::from([(key.cloned(), unchanged.into_iter().map(|(id, _)| id).collect())]);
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
            undecided: None,
            passage_chars: DEFAULT_PASSAGE_CHARS,
            metadata: flags.all_metadata(),
            file_tags: None,
            file_points: 0,
            file_ids: None,
            was_costly: false,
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
        let (key, earlier) = (listed.source.key_text(), &self.earlier.files);
        self.passage_chars = self.flags.passage_chars.or(earlier.chars(&key)).unwrap_or(DEFAULT_PASSAGE_CHARS);
        self.undecided = (earlier.may_have_moved(&key) && !self.flags.keep).then(Vec::new);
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

    /// Returns the digest by which a file that is costly to read is recognized as unchanged.
    pub(super) fn input_digest(&self, file: usize) -> Option<String> {
        costly::digest(&self.listing.files[file], self.flags, self.passage_chars)
    }

    /// Returns whether all points of the file are stored, and are from this input.
    pub(super) fn skip_if_unchanged(&mut self, file: usize, digest: Option<&str>) -> bool {
        (self.file_ids, self.was_costly) = (digest.map(|_| Vec::new()), false);
        let Some(digest) = digest else { return false };
        let marks = costly::marks(&self.earlier, &self.listing.files[file].source.key_text());
        self.was_costly = marks.keys().any(Option::is_some);
        let metadata = (!self.metadata.is_empty()).then(|| fingerprint(&self.metadata).0);
        let is_settled = |stamp: &Stamp| {
            stamp.lost_with.is_none() && stamp.left_by.is_none() && (metadata.is_none() || stamp.metadata == metadata)
        };
        let is_current = |(mark, ids): &(Option<&str>, Vec<PointId>)| {
            *mark == Some(&costly::mark(digest, ids.len())) && ids.iter().all(|id| is_settled(&self.earlier.stamps[id]))
        };
        let Some((_, ids)) = marks.into_iter().find(is_current) else { return false };
        self.report.counts.unchanged += ids.len() as u64;
        ids.iter().for_each(|id| _ = self.earlier.stamps.remove(id));
        self.seen.entry(self.flags.shard_key.clone()).or_default().extend(ids);
        self.filled.insert(file);
        true
    }

    /// Must follow the last draft of each file. Returns the number of the file's points.
    pub(super) fn end_file(&mut self, file: usize, digest: Option<String>, notes: &Notes) -> Result<usize, Failure> {
        self.fit(file)?;
        self.decide(file)?;
        self.exports.end_file(file, self.file_points);
        if notes.has_unread_scans && self.was_costly && !self.flags.prune {
            self.incomplete.insert(file);
        }
        if let Some((digest, ids)) = digest.zip(self.file_ids.take()).filter(|_| notes.is_costly && !self.flags.dry_run)
        {
            self.flush()?;
            if !self.incomplete.contains(&file) {
                mark(
                    self.points,
                    self.flags.shard_key.as_ref(),
                    &ids,
                    &json!({ "read_from": costly::mark(&digest, ids.len()) }),
                )?;
            }
        }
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
        let sequence = (draft.has_text() && !draft.payload.contains_key(SEQUENCE)).then_some(self.file_points);
        self.file_points += 1;
        let Some(collection) = &self.collection else {
            self.report.counts.written += 1;
            return Ok(());
        };
        let (vectors, digest) = match collection.vectors(&mut draft, listed) {
            Ok(vectors) => vectors,
            Err(why) => return self.reject(file, Some(place), why),
        };
        let (mut stamp, mut bytes) = (None, 0);
        if !draft.is_whole {
            draft.payload.remove(STAMP);
            let payload;
            (payload, bytes) = fingerprint(&draft.payload);
            let (file, chars) =
                (listed.source.key_text(), Some(self.passage_chars).filter(|chars| *chars != DEFAULT_PASSAGE_CHARS));
            let metadata = (!self.metadata.is_empty()).then(|| fingerprint(&self.metadata).0);
            stamp = Some(Stamp { file, vectors: digest, payload, sequence, chars, metadata, ..Stamp::default() });
        }
        let entry = Entry { draft, vectors, stamp, bytes };
        let Some(undecided) = &mut self.undecided else { return self.compare(file, entry) };
        undecided.push(entry);
        if undecided.len() >= RECOGNIZED_BY { self.decide(file) } else { Ok(()) }
    }

    fn decide(&mut self, file: usize) -> Result<(), Failure> {
        let Some(entries) = self.undecided.take() else { return Ok(()) };
        let digests: Vec<&str> =
            entries.iter().filter_map(|entry| Some(entry.stamp.as_ref()?.vectors.as_str())).collect();
        self.earlier.recognize(&self.listing.files[file].source.key_text(), &digests);
        entries.into_iter().try_for_each(|entry| self.compare(file, entry))
    }

    /// Adds an entry to the batch, unless the collection has it already.
    fn compare(&mut self, file: usize, Entry { draft, vectors, mut stamp, bytes }: Entry) -> Result<(), Failure> {
        let (source, place) = (&self.listing.files[file].source, draft.passage.place);
        let Some(collection) = &self.collection else { return Ok(()) };
        let batch_max = if draft.has_text() && collection.embeds() { BATCH_EMBEDDED } else { BATCH };
        let Draft { mut id, mut payload, is_whole, has_own_id, lacks_payload, shard_key, .. } = draft;
        let has_gaps = is_whole && (lacks_payload || vectors.len() < collection.vector_count());
        let mut shard_key = self.flags.shard_key.clone().or(shard_key);
        if shard_key.take_if(|_| !collection.has_shard_keys).is_some() {
            self.report.count("left out: the shard keys, because the collection has no custom sharding");
        }
        if let Some(stamp) = stamp.as_mut().filter(|_| !has_own_id)
            && let Some(other) = self.earlier.other_id(&id, stamp, &payload)
        {
            (id, stamp.moved) = (other, true);
        }
        if !self.seen.entry(shard_key.clone()).or_default().insert(id.clone()) {
            return Ok(self.report.reject_at(source, place, format!("an earlier row has the id {id}, too"))?);
        }
        self.filled.insert(file);
        self.file_ids.iter_mut().for_each(|ids| ids.push(id.clone()));
        let stored = self.earlier.stamps.get(&id);
        if let Some(stamp) = stamp.as_mut().filter(|stamp| stamp.metadata.is_none()) {
            stamp.metadata = stored.and_then(|stored| stored.metadata.clone());
        }
        let (is_stored, has_same_payload) =
            (stored.is_some(), stored.zip(stamp.as_ref()).is_some_and(|(old, new)| old.payload == new.payload));
        let digest = stamp.as_ref().filter(|_| has_same_payload || collection.has_complete_digests());
        let earlier = self.earlier.take(&id, digest.map(|stamp| stamp.vectors.as_str()));
        let earlier = earlier.map(|earlier| Stamp { read_from: None, ..earlier });
        if earlier.is_some() && earlier == stamp {
            self.report.counts.unchanged += 1;
            return Ok(());
        }
        let is_partial = earlier.is_some() && has_same_payload;
        if is_partial {
            payload.clear();
        }
        let tags = match () {
            () if is_whole || is_partial => TagSource::Nowhere,
            () if is_stored => TagSource::StoredPoint,
            () => TagSource::File,
        };
        payload.extend(
            stamp.as_ref().and_then(|stamp| stamp.sequence).map(|sequence| (SEQUENCE.to_owned(), sequence.into())),
        );
        payload.extend(stamp.map(|stamp| (STAMP.to_owned(), json!(stamp))));
        self.batch_bytes += bytes;
        let (vectors, is_partial) = (earlier.is_none().then_some(vectors), earlier.is_some() || lacks_payload);
        self.batch.push(Pending { file, place, id, payload, vectors, is_partial, has_gaps, shard_key, tags });
        if self.batch.len() >= batch_max || self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Completes the payloads of the batch with their tags and with `--metadata`.
    fn add_tags(&mut self) -> Result<(), Failure> {
        let key = self.flags.shard_key.as_ref();
        let ids: Vec<_> =
            self.batch.iter().filter(|point| point.tags == TagSource::StoredPoint).map(|point| &point.id).collect();
        let mut stored: HashMap<_, _> =
            self.points.payloads(key, &ids)?.into_iter().map(|point| (point.id, point.payload)).collect();
        for point in &mut self.batch {
            if let Some(payload) = stored.remove(&point.id) {
                let Leftovers { tags, outdated } = Leftovers::new(payload, &point.payload);
                match point.is_partial {
                    // A null removes a field.
                    true => point.payload.extend(outdated.into_iter().map(|key| (key, Value::Null))),
                    false => point.payload.extend(tags),
                }
            } else if point.tags == TagSource::File {
                if self.file_tags.as_ref().is_none_or(|(file, _)| *file != point.file) {
                    let ids = self.earlier.files.ids(&self.listing.files[point.file].source.key_text());
                    self.file_tags = Some((point.file, tags::shared(self.points, key, ids, &point.payload)?));
                }
                for (key, value) in self.file_tags.iter().flat_map(|(_, tags)| tags) {
                    point.payload.entry(key).or_insert_with(|| value.clone());
                }
            }
            point.payload.extend(self.metadata.clone());
        }
        Ok(())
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
        if let Some(collection) =
            self.collection.as_ref().filter(|_| self.report.counts.written > 0 && !self.flags.dry_run)
        {
            collection.catch_up(self.points.client, self.flags, &mut |line| Ok(self.report.line(line)?))?;
        }
        self.earlier
            .guesses
            .iter()
            .filter(|guess| !guess.is_remembered)
            .try_for_each(|guess| self.report.moved(guess))?;
        if !self.flags.dry_run {
            for (paths, ids) in self.earlier.left_behind() {
                mark(self.points, self.flags.shard_key.as_ref(), &ids, &json!({ "left_by": paths }))?;
            }
        }
        if self.flags.keep {
            return Ok(());
        }
        let files = self.listing.files.iter().enumerate();
        let mut is_known: HashMap<String, bool> = files
            .map(|(at, file)| (file.source.key_text(), self.filled.contains(&at) && !self.incomplete.contains(&at)))
            .collect();
        let unconverted: HashSet<String> = (self.incomplete.iter().map(|at| &self.listing.files[*at]))
            .filter(|file| file.format == Format::Converted)
            .map(|file| format::ending(&file.source.path).1)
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
                _ if !self.flags.prune
                    && self.missing.deleted.contains(&stamp.file)
                    && unconverted.contains(&format::ending(Path::new(&stamp.file)).1) =>
                {
                    self.report.hold(Path::new(&stamp.file), "a file that could not be converted may be its new name");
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
        if self.flags.dry_run { Ok(()) } else { self.points.delete_under(self.flags.shard_key.as_ref(), &gone) }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.batch_bytes = 0;
        if !self.flags.dry_run {
            self.add_tags()?;
        }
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
        let found = self.points.retrieve::<Record>(key, &ids, with_gaps().any(Pending::has_vectors))?;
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
