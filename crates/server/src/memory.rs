//! How much memory the process may take, and how much it has taken.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use metrics::gauge;
use parking_lot::Mutex;
use quiver_core::index::{Part, Spill};
use quiver_core::memory::{self, Memory, Resident, kib_line, read_if_present};
use quiver_paging::pager::allocate_file;
use quiver_runtime::task;

use super::config::Storage;

/// How often the use of memory is measured: in this time a fast upload adds some tens of MiB.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// How often the limit is read: Kubernetes resizes running pods.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two requests to the allocator to give back what it keeps for later, which takes it some milliseconds.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Sets up the allocator, and returns the memory of this process. Without a limit while the system does not tell it.
pub(super) fn of_process(storage: &Storage) -> Arc<Memory> {
    let limit = limit_bytes().unwrap_or_else(|| {
        tracing::warn!("the memory limit is unknown: writes are not refused before the system runs out of memory");
        u64::MAX
    });
    memory::limit_kept_for(limit);
    if Resident::now().is_some_and(|resident| resident.is_total) {
        tracing::warn!(
            "the system reports only the total resident memory: mapped files count against the memory limit"
        );
    }
    let memory = Memory::new(limit, storage.quotas.max_resident_memory_percent);
    memory.budget().set_collector(|| {
        memory::trim();
        used_bytes()
    });
    if !storage.quotas.spill_to_disk {
        return Arc::new(memory);
    }
    let memory = Arc::new_cyclic(|own: &Weak<Memory>| {
        let (own, watched) = (own.clone(), own.clone());
        let room = room_below(move || own.upgrade().map_or(u64::MAX, |own| own.index_bytes_max()));
        // Twice, so that the database has some left before writes are refused.
        let spill = Spill::new(Box::new(room), storage.disk_reserve_mb.saturating_mul(2 << 20))
            .with_exhaustion(Box::new(move || watched.upgrade().is_some_and(|memory| is_exhausted(&memory))));
        memory.with_spill(spill.with_cache_budget(storage.vector_cache_mb.saturating_mul(1 << 20)))
    });
    let (own, directory, fits) = (Arc::downgrade(&memory), storage.storage_path.clone(), room_for_blocks(used_bytes));
    quiver_meter::set_overflow(move |growth| match fits(growth.added_bytes, own.upgrade()?.replica_bytes_max()) {
        true => None,
        // The reserve of the disk may be used, because a node survives a full disk.
        false => allocate_file(&directory, growth.block_bytes).ok(),
    });
    memory
}

/// Returns whether the process is close to its limit, even without what the allocator keeps for later.
fn is_exhausted(memory: &Memory) -> bool {
    let is_close =
        || Resident::now().is_some_and(|now| !now.is_total && now.anonymous_bytes > memory.exhausted_bytes());
    is_close() && {
        memory::trim();
        is_close()
    }
}

/// Returns a function that tells whether a block may add `bytes` to a process that should stay below `bytes_max`.
fn room_for_blocks(used: impl Fn() -> Option<u64>) -> impl Fn(u64, u64) -> bool {
    /// A block needs room for itself, for small blocks, and for those that other threads have allocated but not written yet.
    const COPIES: u64 = 8;
    /// The memory is measured again once blocks have asked for this fraction of it.
    const MEASURED_PER_MAX: u64 = 256;
    let (used_bytes, unmeasured_bytes) = (AtomicU64::new(0), AtomicU64::new(0));
    move |bytes, bytes_max| {
        if unmeasured_bytes.fetch_add(bytes, Relaxed).saturating_add(bytes) >= bytes_max / MEASURED_PER_MAX {
            unmeasured_bytes.store(0, Relaxed);
            used_bytes.store(used().unwrap_or(0), Relaxed);
        }
        bytes <= bytes_max.saturating_sub(used_bytes.load(Relaxed)) / COPIES
    }
}

/// The least of the limits of the process's control groups and the memory of the machine, in bytes. `None`: unknown, or not known now.
fn limit_bytes() -> Option<u64> {
    let read = |path: &str| read_if_present(Path::new(path)).ok().map(Option::unwrap_or_default);
    let of_groups = limit_of_groups(&read("/proc/self/cgroup")?, Path::new("/sys/fs/cgroup")).ok()?;
    of_groups.into_iter().chain(kib_line(&read("/proc/meminfo")?, "MemTotal:")).min()
}

/// The least limit of these control groups and those that they are in. `groups`: as in `/proc/self/cgroup`.
fn limit_of_groups(groups: &str, mounted_at: &Path) -> io::Result<Option<u64>> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        // `0::/path` in version 2, `4:memory:/path` in version 1. Above `memory.high` the kernel does not end the process, but slows it
        // down until it is of no use.
        let (folder, files, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (mounted_at.to_owned(), vec!["memory.max", "memory.high"], path),
            [_, controllers, path] if controllers.split(',').any(|one| one == "memory") => {
                (mounted_at.join("memory"), vec!["memory.limit_in_bytes"], path)
            }
            _ => continue,
        };
        // In a container the path may be that outside of it: then only the last of these files is there.
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            for file in &files {
                let text = read_if_present(&folder.join(group).join(file))?;
                limits.extend(text.and_then(|text| text.trim().parse::<u64>().ok()));
            }
        }
    }
    Ok(limits.into_iter().min())
}

/// Measures the use of memory, and follows its limit, as long as the process runs.
pub(super) async fn watch(memory: Arc<Memory>) {
    tokio::join!(watch_by(&memory, used_bytes), follow_limit(&memory, limit_bytes));
}

fn used_bytes() -> Option<u64> {
    Resident::now().map(|resident| resident.anonymous_bytes)
}

/// `limit`: how many bytes the process may take now.
async fn follow_limit(memory: &Memory, limit: impl Fn() -> Option<u64>) {
    loop {
        if let Some(limit_bytes) = limit().filter(|bytes| *bytes != memory.limit_bytes()) {
            let (from_mib, to_mib) = (memory.limit_bytes() >> 20, limit_bytes >> 20);
            tracing::info!(from_mib, to_mib, "the memory limit has changed");
            memory.set_limit(limit_bytes);
        }
        gauge!("quiver_memory_limit_bytes").set(memory.short_bytes() as f64);
        tokio::time::sleep(LIMIT_INTERVAL).await;
    }
}

/// Measures how much is left of `bytes_max`, without what the allocator keeps for later.
fn room_below(bytes_max: impl Fn() -> u64) -> impl Fn() -> i64 {
    /// So the allocator blocks others for a hundredth of the time at most.
    const REST_PER_TRIM: u32 = 100;
    let next_trim = Mutex::new(Instant::now());
    let room =
        move || i64::try_from(bytes_max()).unwrap_or(i64::MAX).saturating_sub_unsigned(used_bytes().unwrap_or(0));
    move || {
        let (before, mut next_trim, began) = (room(), next_trim.lock(), Instant::now());
        if before >= 0 || began < *next_trim {
            return before;
        }
        memory::trim();
        *next_trim = began + began.elapsed() * REST_PER_TRIM;
        room()
    }
}

/// Makes room for what else than indexes has taken memory. Logs the parts that were `unmoved`, and no longer are.
async fn make_room(spill: &Arc<Spill>, unmoved: &mut Vec<Part>) {
    let moving = Arc::clone(spill);
    let _ = task::spawn_blocking(move || moving.make_room()).await;
    for part in unmoved.extract_if(.., |part| spill.moved_bytes(*part) > 0) {
        let part = match part {
            Part::Vectors => "vectors",
            Part::Fields => "values of fields",
            Part::Ids => "ids",
            Part::Links => "links",
            Part::Codes => "codes",
        };
        tracing::warn!(
            "memory is nearly full: {part} of the largest indexes are moved to disk, and may be slower to search"
        );
    }
}

/// `used`: how many bytes the process uses now.
async fn watch_by(memory: &Memory, used: impl Fn() -> Option<u64>) {
    let (mut was_short, mut trimmed) = (false, None::<Instant>);
    let mut unmoved = Part::ALL.to_vec();
    let Some(mut used_bytes) = used() else {
        return tracing::warn!(
            "the memory use cannot be measured: writes are not refused before the system runs out of memory"
        );
    };
    loop {
        if memory.budget().has_garbage() {
            let budget = Arc::clone(memory.budget());
            let _ = task::spawn_blocking(move || budget.collect_garbage()).await;
        }
        // This precedes the measurement, so that no write is refused while there is something to move.
        if let Some(spill) = memory.spill() {
            make_room(spill, &mut unmoved).await;
        }
        // A measurement may fail for a while, as when too many files are open.
        used_bytes = used().unwrap_or(used_bytes);
        let is_trim_due = trimmed.is_none_or(|trimmed| trimmed.elapsed() >= TRIM_INTERVAL);
        // A request that ends may free its memory for seconds before its account notices, and other threads cannot use that.
        let is_urgent = used_bytes > memory.short_bytes() && memory.budget().held_bytes() > memory.limit_bytes() / 16;
        if is_urgent || (is_trim_due && memory.is_lacking(used_bytes)) {
            // Blocks for as long as it takes.
            let _ = task::spawn_blocking(memory::trim).await;
            trimmed = Some(Instant::now());
            used_bytes = used().unwrap_or(used_bytes);
        }
        let is_short = memory.record(used_bytes);
        if is_short != was_short {
            let (used_mib, limit_mib) = (used_bytes >> 20, memory.short_bytes() >> 20);
            match is_short {
                true => {
                    tracing::warn!(used_mib, limit_mib, "memory is low: writes that add or change points are refused")
                }
                false => tracing::info!(used_mib, limit_mib, "there is enough memory again"),
            }
        }
        was_short = is_short;
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Limits of control groups, as files below a folder.
    fn mounted(limits: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, limit) in limits {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        root
    }

    #[test]
    fn the_least_limit_of_nested_control_groups_counts() {
        let check = |groups: &str, limits: &[(&str, &str)], want: Option<u64>| {
            assert_eq!(limit_of_groups(groups, mounted(limits).path()).unwrap(), want, "{groups}: {limits:?}");
        };
        let nested = [("a/b/memory.max", "max"), ("a/memory.max", "2000"), ("memory.max", "3000")];
        check("0::/a/b\n", &nested, Some(2000));
        check("0::/\n", &nested, Some(3000));
        check("0::/a/b\n", &nested[..1], None);
        check("", &nested, None);
        check("0::/a/b\n", &[("a/b/memory.max", "2000"), ("a/memory.high", "1500")], Some(1500));
        check("0::/a\n", &[("a/memory.max", "2000"), ("a/memory.high", "max")], Some(2000));
        let first =
            [("memory/a/memory.limit_in_bytes", "9223372036854771712"), ("memory/memory.limit_in_bytes", "500")];
        check("9:cpu,memory:/a\n1:name=systemd:/b\n0::/c\n", &first, Some(500));
        check("9:cpu:/a\n", &first, None);
        check("4:memory:/docker/0123\n", &first, Some(500));
    }

    #[test]
    fn a_block_fits_if_it_leaves_room_for_seven_copies() {
        const MIB: u64 = 1 << 20;
        let used = AtomicU64::new(112 * MIB);
        let fits = room_for_blocks(|| Some(used.load(Relaxed)));
        assert!(fits(50 * MIB, 512 * MIB) && !fits(51 * MIB, 512 * MIB));
        // Smaller blocks notice the growth once they add up to 2 MiB.
        used.store(510 * MIB, Relaxed);
        assert_eq!([(); 3].map(|()| fits(MIB, 512 * MIB)), [true, false, false]);
    }

    #[tokio::test]
    async fn a_limit_that_is_lowered_makes_memory_short() {
        let (memory, groups) = (Memory::new(1 << 30, 80), mounted(&[("memory.max", "1073741824")]));
        let limit = || limit_of_groups("0::/\n", groups.path()).unwrap();
        let noticed = async {
            while memory.used_bytes() == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert!(!memory.is_short());
            fs::write(groups.path().join("memory.max"), "536870912\n").unwrap();
            while !memory.is_short() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = watch_by(&memory, || Some(500 << 20)) => panic!("nothing is measured any more"),
            () = follow_limit(&memory, limit) => panic!("the limit is not read any more"),
            noticed = tokio::time::timeout(Duration::from_secs(60), noticed) => noticed.unwrap(),
        }
    }

    #[tokio::test]
    async fn the_use_of_memory_is_measured_again_after_a_failure() {
        let (memory, calls) = (Memory::new(1 << 30, 80), std::cell::Cell::new(0));
        let used = || {
            calls.set(calls.get() + 1);
            match calls.get() {
                1 => Some(0),
                2 => None,
                _ => Some(1 << 30),
            }
        };
        let noticed = async {
            while !memory.is_short() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = watch_by(&memory, used) => panic!("nothing is measured any more"),
            () = noticed => {}
        }
    }

    #[tokio::test]
    async fn memory_is_not_short_if_room_can_be_made() {
        use std::sync::atomic::{AtomicU64, Ordering};
        let used = Arc::new(AtomicU64::new(1 << 30));
        let freed = Arc::clone(&used);
        let room = move || freed.swap(1 << 20, Ordering::Relaxed).cast_signed();
        let memory = Memory::new(1 << 30, 80).with_spill(Spill::new(Box::new(room), 0));
        let recorded = async {
            while memory.used_bytes() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = watch_by(&memory, || Some(used.load(Ordering::Relaxed))) => panic!("nothing is measured any more"),
            () = recorded => assert_eq!((memory.used_bytes(), memory.is_short()), (1 << 20, false)),
        }
    }

    #[test]
    fn the_system_tells_the_use_of_memory() {
        assert_eq!(kib_line("Name:\ta\nRssAnon:\t  12 kB\n", "RssAnon:"), Some(12 << 10));
        assert_eq!(kib_line("RssAnon:\t  12\n", "RssAnon:"), None);
        assert!(limit_bytes() > Some(0));
        memory::trim();
    }
}
