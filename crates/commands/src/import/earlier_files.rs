//! The files of earlier imports. It finds the one that a new file was before its directory was renamed, or before it was moved.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::path::Path;

use super::stamps::Stamp;
use crate::points::PointId;

/// A file is recognized by at most this many of its first points.
pub(super) const RECOGNIZED_BY: usize = 256;

#[derive(Default)]
struct EarlierFile {
    key: String,
    ids: Vec<PointId>,
    chars: Option<u32>,
    /// The number of different digests, if the file is missing.
    digests: usize,
    is_taken: bool,
}

#[derive(Default)]
pub(super) struct EarlierFiles {
    files: Vec<EarlierFile>,
    /// The position of each file by its key, and also by its new key once it is recognized.
    by_key: HashMap<String, usize>,
    /// The positions of the missing files that have each digest of vectors.
    missing: HashMap<String, Vec<usize>>,
    /// The size of passages that the missing files with each name had.
    missing_chars: HashMap<OsString, Option<u32>>,
    /// The size of passages that most files have.
    usual_chars: Option<u32>,
}

impl EarlierFiles {
    pub(super) fn new(stamps: &HashMap<PointId, Stamp>, is_of_missing_file: impl Fn(&PointId) -> bool) -> EarlierFiles {
        let (mut all, mut counts) = (EarlierFiles::default(), HashMap::<Option<u32>, usize>::new());
        for (id, stamp) in stamps {
            let at = *all.by_key.entry(stamp.file.clone()).or_insert_with(|| {
                all.files.push(EarlierFile { key: stamp.file.clone(), ..EarlierFile::default() });
                all.files.len() - 1
            });
            all.files[at].ids.push(id.clone());
            all.files[at].chars = all.files[at].chars.max(stamp.chars);
            if is_of_missing_file(id) {
                all.missing.entry(stamp.vectors.clone()).or_default().push(at);
            }
        }
        for files in all.missing.values_mut() {
            files.sort_unstable();
            files.dedup();
            files.iter().for_each(|at| all.files[*at].digests += 1);
        }
        for file in all.files.iter().filter(|file| file.digests > 0) {
            let chars = all.missing_chars.entry(name(&file.key)).or_default();
            *chars = file.chars.max(*chars);
        }
        all.files.iter().for_each(|file| *counts.entry(file.chars).or_default() += 1);
        all.usual_chars = counts.into_iter().max_by_key(|(chars, count)| (*count, *chars)).and_then(|(chars, _)| chars);
        all
    }

    /// Returns the size of passages that this file had, also in another directory, or that most others have. `None` stands for the default.
    pub(super) fn chars(&self, key: &str) -> Option<u32> {
        let own = self.by_key.get(key).map(|at| self.files[*at].chars);
        own.or_else(|| self.missing_chars.get(&name(key)).copied()).unwrap_or(self.usual_chars)
    }

    pub(super) fn ids(&self, key: &str) -> &[PointId] {
        self.by_key.get(key).map_or(&[], |at| &self.files[*at].ids)
    }

    pub(super) fn may_have_moved(&self, key: &str) -> bool {
        !self.missing.is_empty() && !self.by_key.contains_key(key)
    }

    /// Returns the points of the missing file whose passages are all among these and make up most of them, unless two files are equally likely. A file that
    /// shares only some paragraphs may be another tenant's document from the same template, and its tags must not come along.
    pub(super) fn recognize(&mut self, key: &str, digests: &[&str]) -> &[PointId] {
        let (distinct, mut votes) = (digests.iter().copied().collect::<HashSet<_>>(), HashMap::<usize, usize>::new());
        for at in distinct.iter().filter_map(|digest| self.missing.get(*digest)).flatten() {
            *votes.entry(*at).or_default() += 1;
        }
        let is_likely = |(at, votes): &(usize, usize)| {
            let has_same_beginning = digests.len() >= RECOGNIZED_BY && *votes == distinct.len();
            let file = &self.files[*at];
            !file.is_taken && (*votes == file.digests && *votes * 2 > distinct.len() || has_same_beginning)
        };
        let shared_parts = |other: &str| {
            Path::new(key).iter().rev().zip(Path::new(other).iter().rev()).take_while(|(a, b)| a == b).count()
        };
        let ranked =
            votes.into_iter().filter(is_likely).map(|(at, votes)| ((shared_parts(&self.files[at].key), votes), at));
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        let Some((_, at)) = ranked.pop().filter(|(best, _)| ranked.last().is_none_or(|(next, _)| next < best)) else {
            return &[];
        };
        self.files[at].is_taken = true;
        self.by_key.insert(key.to_owned(), at);
        &self.files[at].ids
    }
}

fn name(key: &str) -> OsString {
    Path::new(key).file_name().unwrap_or_default().to_owned()
}
