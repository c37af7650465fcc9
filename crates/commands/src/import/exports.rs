//! What an import needs for exported files besides their rows: their settings, their shard keys and their numbers of points.

use std::collections::{BTreeMap, HashMap};
use std::{fs, io};

use serde_json::Value;

use super::files::{File, Listing};
use super::report::Report;
use crate::Failure;
use crate::export::settings::{self, Settings};
use crate::points::Points;
use crate::transfer::cold::Offloader;
use crate::transfer::differences::{self, AGES};
use crate::transfer::parts::Part;
use crate::transfer::reader;
use crate::transfer::schema::Schema;
use crate::transfer::target::{Target, has_late_settings};

const UNFINISHED: &str = "importing_from";

/// Reads the settings that were exported with a file, if there are any.
pub(super) fn settings_of(file: &File) -> Result<Option<(Schema, Settings)>, Failure> {
    let path = settings::path_beside(&file.source.path);
    let unusable = |why: String| Failure::File { path: path.clone(), why };
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied || path.exists() => {
            return Err(unusable(error.to_string()));
        }
        Err(_) => return Ok(None),
    };
    // An editor may have added a byte order mark.
    let (text, _, _) = encoding_rs::UTF_8.decode(&bytes);
    let both = serde_json::from_str(&text).and_then(|schema| Ok((schema, serde_json::from_str(&text)?)));
    both.map(Some).map_err(|error| unusable(error.to_string()))
}

/// The shard keys of the collection. Those that should be cold after the import are marked so.
struct Keys {
    parts: HashMap<Option<Value>, Part>,
    offloader: Offloader,
}

/// Files are given by their positions in the listing. A dry run does not use this.
pub(super) struct Exports<'a> {
    target: Target<'a>,
    /// The settings of each exported file, and the number of points that the file has given.
    files: BTreeMap<usize, (Schema, u64)>,
    /// The file from whose settings this run, or an interrupted one, has created the collection.
    founder: Option<usize>,
    /// Whether this run has created it from those settings.
    is_new: bool,
    /// The keys that the settings of the files describe.
    exported_keys: HashMap<Option<Value>, Part>,
    keys: Option<Keys>,
}

impl<'a> Exports<'a> {
    pub(super) fn new(points: Points<'a>) -> Exports<'a> {
        let target = Target { client: points.client, name: points.collection, marker: UNFINISHED };
        Exports {
            target,
            files: BTreeMap::new(),
            founder: None,
            is_new: false,
            exported_keys: HashMap::new(),
            keys: None,
        }
    }

    /// Creates the collection from a file's settings unless it exists, or continues an interrupted import of that file.
    pub(super) fn begin_file(&mut self, at: usize, file: &File, source: Schema, exists: bool) -> Result<(), Failure> {
        let origin = file.source.key_text();
        if !exists {
            self.target.create(&source, has_late_settings(&source).then_some(origin.as_str()))?;
            self.is_new = true;
        }
        self.exported_keys.extend(source.parts_by_key());
        if !exists || self.target.schema()?.settings["metadata"][UNFINISHED] == origin {
            let present = self.target.prepare(&source)?;
            let (created, mut offloader) = (present.parts_by_key(), self.offloader(&present));
            for part in source.shard_keys.iter().flatten().filter(|part| part.is_cold_and_empty()) {
                if created.get(&part.key).is_some_and(|created| !created.is_cold) {
                    offloader.add(part);
                }
            }
            (self.founder, self.keys) = (Some(at), Some(Keys { parts: source.parts_by_key(), offloader }));
        }
        self.files.insert(at, (source, 0));
        Ok(())
    }

    pub(super) fn end_file(&mut self, at: usize, points: usize) {
        if let Some((_, found)) = self.files.get_mut(&at) {
            *found = points as u64;
        }
    }

    /// Must precede each write to a shard key. It creates the key if necessary.
    pub(super) fn use_key(&mut self, key: &Value, points: usize) -> Result<(), Failure> {
        let keys = match self.keys.take() {
            Some(keys) => keys,
            None => self
                .target
                .schema()
                .map(|present| Keys { parts: present.parts_by_key(), offloader: self.offloader(&present) })?,
        };
        let (Keys { parts, offloader }, key) = (self.keys.insert(keys), Some(key.clone()));
        let known = parts.get(&key).or(self.exported_keys.get(&key)).cloned();
        let part = known.unwrap_or_else(|| Part { key: key.clone(), ..Part::default() });
        if parts.insert(key, part.clone()).is_none() {
            self.target.create_key(&part)?;
        }
        if part.is_cold {
            offloader.add(&part);
            offloader.points += points as u64;
        }
        Ok(())
    }

    /// Checks the numbers of points, completes the settings of a new collection, and reports what is left out.
    pub(super) fn finish(&mut self, listing: &Listing, report: &mut Report) -> Result<(), Failure> {
        if let Some(note) = self.keys.take().and_then(|mut keys| keys.offloader.finish()) {
            report.line(&note)?;
        }
        let (name, written) = (self.target.name, report.counts.written);
        let total = || reader::total(Points { client: self.target.client, collection: name });
        if self.is_new && total()? < written {
            return Err(Failure::Refused(format!("{written} points were written, but {name} has only {}", total()?)));
        }
        for (at, (source, found)) in &self.files {
            let (file, exported, is_founder) = (&listing.files[*at].source, source.points, self.founder == Some(*at));
            let shortfall = format!("it has only {found} of the {exported} points that were exported");
            // A file may be cut down to the rows that were edited, if the collection has the others.
            if *found < exported && (self.founder.is_some() || total()? < exported) {
                let advice = "import the whole file, or correct `points` in its settings file and import it again";
                report.reject(file, &format!("{shortfall}; {advice}"))?;
            } else if *found < exported {
                report.note(file, &shortfall)?;
            } else if is_founder && has_late_settings(source) {
                self.target.finish(source)?;
            }
            let present = self.target.schema()?;
            let mut lines = differences::between(source, &present);
            lines.extend((self.founder.is_none() && source.has_ttl() && present.has_ttl()).then(|| AGES.to_owned()));
            lines.dedup();
            lines.iter().try_for_each(|line| report.note(file, line))?;
        }
        Ok(())
    }

    fn offloader(&self, present: &Schema) -> Offloader {
        Offloader::new(self.target.client, self.target.name, present)
    }
}
