//! The table that tells in which file and at which offset each vector of a node is stored.
//!
//! It has an entry for every dense vector in RocksDB's files, including overwritten ones, and none for those that are still in a memtable.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use rocksdb::properties;

use super::file::{Listed, VectorFile};
use super::mapping::Mapping;
use super::reads::{BATCH_MAX, Read, Reads};
use crate::StorageError;
use crate::point_db::VECTORS;
use crate::rocks::Rocks;

/// The directory beside the database in which the records of its files are saved.
pub(super) const DIRECTORY: &str = "locations";
/// The table is split, so that growing a part takes little time and little extra memory.
const PART_COUNT: usize = 64;
/// The files may take one in so many of the descriptors that the process may open, with two for each.
const DESCRIPTORS_ONE_IN: u64 = 4;
/// Each update asks the kernel whether one mapped file is still in the page cache, and whether this many others are.
const UNMAPPED_CHECKS_MAX: usize = 8;

type Part = HashMap<u32, Location, foldhash::fast::RandomState>;
/// The files that have vectors, by their numbers, each with its mapping if it has one.
type Files = HashMap<u32, (Arc<VectorFile>, Option<Arc<Mapping>>), foldhash::fast::RandomState>;

#[derive(Clone, Copy)]
struct Location {
    file: u32,
    offset: u32,
}

/// No other lock is taken under those of `parts` and `files`.
pub(in crate::point_db) struct Locations {
    is_enabled: AtomicBool,
    /// The locations by the tags of their vectors. A writer holds the lock for one part at a time. With a lock for each part, the cache
    /// misses of a batch of lookups could not overlap.
    parts: RwLock<[Part; PART_COUNT]>,
    /// Only an update changes this. A batch of reads shares the whole map, which costs less than sharing each file.
    files: RwLock<Arc<Files>>,
    known: Mutex<Known>,
    reads: Reads,
}

/// What the last update has seen.
#[derive(Default)]
struct Known {
    /// A number that RocksDB changes whenever it adds or removes files, and whether the table was enabled.
    state: Option<(u64, bool)>,
    files: BTreeSet<u32>,
    /// The number of updates, by which the files take turns.
    turn: usize,
}

impl Locations {
    pub(in crate::point_db) fn new() -> Locations {
        Locations {
            is_enabled: AtomicBool::new(false),
            parts: RwLock::new(std::array::from_fn(|_| Part::default())),
            files: RwLock::default(),
            known: Mutex::default(),
            reads: Reads::default(),
        }
    }

    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(super) fn are_cached(&self) -> bool {
        self.reads.are_cached()
    }

    pub(in crate::point_db) fn memory_bytes(&self) -> u64 {
        let buckets = self.parts.read().iter().map(|part| part.capacity() * 8 / 7).sum::<usize>();
        (buckets * (size_of::<(u32, Location)>() + 1)) as u64
    }

    /// Reads up to `len` bytes for each tag that has a location, and passes them to `take` with the position of the tag.
    pub(super) fn read(&self, tags: &[u32], len: impl Fn(usize) -> usize, take: &mut dyn FnMut(usize, &[u8])) {
        let (parts, mut locations) = (self.parts.read(), [None; BATCH_MAX]);
        for (tag, location) in tags.iter().zip(&mut locations) {
            *location = parts[*tag as usize % PART_COUNT].get(tag).copied();
        }
        drop(parts);
        let files = self.files();
        let read = |(nth, (&tag, location)): (usize, (&u32, Option<Location>))| {
            let ((file, mapping), offset) = (files.get(&location?.file)?, u64::from(location?.offset));
            let len = len(nth).min(file.bytes.checked_sub(offset)? as usize);
            file.note_read();
            Some(Read { nth, tag, file, mapping: mapping.as_deref(), offset, len })
        };
        let mut reads = Vec::with_capacity(tags.len());
        reads.extend(tags.iter().zip(locations).enumerate().filter_map(read));
        self.reads.run(reads, take);
    }

    pub(super) fn update(
        &self,
        rocks: &Rocks,
        page_cache_bytes: u64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        let (mut known, is_enabled) = (self.known.lock(), self.is_enabled.load(Ordering::Relaxed));
        let version = rocks.db.property_int_value_cf(rocks.family(VECTORS), properties::CURRENT_SUPER_VERSION_NUMBER);
        let state = version.map_err(|error| rocks.error(&error))?.map(|version| (version, is_enabled));
        if state != known.state {
            let (listed, directory) = (Listed::all(rocks)?, rocks.folder().with_file_name(DIRECTORY));
            let in_use: BTreeSet<u32> = listed.iter().map(|file| file.number).collect();
            // A compaction moves vectors to new files, so these are added before the old ones are removed.
            for file in listed.into_iter().filter(|file| is_enabled && known.files.insert(file.number)) {
                self.add(file, &directory);
                self.reads.set_memory(page_cache_bytes, self.file_bytes());
                if is_stopped() {
                    return Ok(());
                }
            }
            self.remove_all_but(&in_use, &directory);
            known.files.retain(|number| in_use.contains(number));
            known.state = state;
        }
        let file_bytes = self.file_bytes();
        self.reads.set_memory(page_cache_bytes, file_bytes);
        let mut files = Files::clone(&self.files());
        if file_bytes > page_cache_bytes {
            files.values_mut().for_each(|(_, mapping)| *mapping = None);
        } else {
            known.turn += 1;
            self.follow_page_cache(&mut files, known.turn, is_stopped);
        }
        self.set_files(files);
        Ok(())
    }

    /// Loads the files that reads keep missing, and maps or unmaps those whose turn it is.
    fn follow_page_cache(&self, files: &mut Files, turn: usize, is_stopped: &dyn Fn() -> bool) {
        let (mut mapped, mut unmapped): (Vec<_>, Vec<_>) =
            files.values_mut().partition(|(_, mapping)| mapping.is_some());
        for (file, mapping) in unmapped.iter_mut().take_while(|_| !is_stopped()) {
            if file.load_if_missed() {
                file.follow_page_cache(mapping);
            }
        }
        for (files, count) in [(&mut mapped, 1), (&mut unmapped, UNMAPPED_CHECKS_MAX)] {
            let first = turn * count % files.len().max(1);
            files.rotate_left(first);
            files.iter_mut().take(count).for_each(|(file, mapping)| file.follow_page_cache(mapping));
        }
        // If the kernel has evicted one file, it has probably evicted others, and their page faults would block async workers.
        if mapped.iter().any(|(_, mapping)| mapping.is_none()) {
            self.reads.end_streak();
            mapped.iter_mut().for_each(|(file, mapping)| file.follow_page_cache(mapping));
        }
    }

    fn files(&self) -> Arc<Files> {
        Arc::clone(&self.files.read())
    }

    fn set_files(&self, files: Files) {
        // Unmapping takes a while, so the previous files outlive the lock.
        let _previous = std::mem::replace(&mut *self.files.write(), Arc::new(files));
    }

    fn file_bytes(&self) -> u64 {
        self.files().values().map(|(file, _)| file.bytes).sum()
    }

    fn add(&self, listed: Listed, directory: &Path) {
        let (number, mut records) = (listed.number, listed.records(directory));
        if records.is_empty() {
            return;
        }
        let stays_open = (self.files.read().len() as u64) < descriptor_limit() / DESCRIPTORS_ONE_IN / 2;
        Arc::make_mut(&mut self.files.write()).insert(number, (Arc::new(VectorFile::new(listed, stays_open)), None));
        let part_of = |[tag, _]: &[u32; 2]| *tag as usize % PART_COUNT;
        records.sort_unstable_by_key(part_of);
        for records in records.chunk_by(|one, other| part_of(one) == part_of(other)) {
            let entries = records.iter().map(|&[tag, offset]| (tag, Location { file: number, offset }));
            self.change_part(part_of(&records[0]), |part| part.extend(entries));
        }
    }

    fn change_part(&self, number: usize, change: impl FnOnce(&mut Part)) {
        let mut parts = self.parts.write();
        change(&mut parts[number]);
        // The waiting searches go first, before the next part is changed.
        RwLockWriteGuard::unlock_fair(parts);
    }

    fn remove_all_but(&self, in_use: &BTreeSet<u32>, directory: &Path) {
        let removed: Files =
            Arc::make_mut(&mut self.files.write()).extract_if(|number, _| !in_use.contains(number)).collect();
        for number in (0..PART_COUNT).filter(|_| !removed.is_empty()) {
            self.change_part(number, |part| {
                part.retain(|_, location| !removed.contains_key(&location.file));
                part.shrink_to(part.len() + part.len() / 4);
            });
        }
        for saved in fs::read_dir(directory).into_iter().flatten().flatten() {
            let number = saved.file_name().to_str().and_then(|name| name.parse().ok());
            if number.is_none_or(|number| !in_use.contains(&number)) {
                // The next update tries again.
                let _ = fs::remove_file(saved.path());
            }
        }
    }
}

fn descriptor_limit() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` can be written to. It stays 0 if the call fails.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    limit.rlim_cur
}
