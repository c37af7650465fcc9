//! How much memory the process may take, and how much it has taken.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::gauge;
use parking_lot::Mutex;

use super::config::Storage;
use crate::index::{Part, Spill};
use crate::memory::{self, Memory, Resident, kib_line};
use crate::task;

/// How often the use of memory is measured: in this time a fast upload adds some tens of MiB.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// Shortest time between two requests to the allocator to give back what it keeps for later, which takes it some milliseconds.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// Indexes are moved to disk from so many percent of the memory on at which writes are refused: the rest is for requests, and for the
/// databases' memtables.
const SPILL_PERCENT: u64 = 90;

/// Sets up the allocator, and returns the memory of this process. Without a limit where the system does not tell it.
pub(super) fn of_process(storage: &Storage) -> Arc<Memory> {
    memory::limit_kept();
    let Some(limit) = limit_bytes() else { return Arc::new(Memory::unlimited()) };
    let memory = Memory::new(limit, storage.quotas.max_resident_memory_percent);
    if !storage.quotas.spill_to_disk {
        return Arc::new(memory);
    }
    let room = room_below(memory.short_bytes() / 100 * SPILL_PERCENT);
    // Twice, so that the database has some left before writes are refused.
    Arc::new(memory.with_spill(Spill::new(Box::new(room), storage.disk_reserve_mb.saturating_mul(2 << 20))))
}

/// The least of the limits of the process's control groups and the memory of the machine, in bytes. `None`: unknown.
fn limit_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_machine = fs::read_to_string("/proc/meminfo").ok().and_then(|text| kib_line(&text, "MemTotal:"));
    limit_of_groups(&groups, Path::new("/sys/fs/cgroup")).into_iter().chain(of_machine).min()
}

/// The least limit of these control groups and those that they are in. `groups`: as in `/proc/self/cgroup`.
fn limit_of_groups(groups: &str, mounted_at: &Path) -> Option<u64> {
    let limits = groups.lines().flat_map(|line| {
        // `0::/path` in version 2, `4:memory:/path` in version 1.
        let (folder, file, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (mounted_at.to_owned(), "memory.max", path),
            [_, controllers, path] if controllers.split(',').any(|one| one == "memory") => {
                (mounted_at.join("memory"), "memory.limit_in_bytes", path)
            }
            _ => return Vec::new(),
        };
        // In a container the path may be that outside of it: then only the last of these files is there.
        let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
        let limit = |group: &Path| fs::read_to_string(folder.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        ancestors.filter_map(limit).collect()
    });
    limits.min()
}

/// Measures the use of memory as long as the process runs.
pub(super) async fn watch(memory: Arc<Memory>) {
    watch_by(&memory, used_bytes).await;
}

fn used_bytes() -> Option<u64> {
    Resident::now().map(|resident| resident.anonymous_bytes)
}

/// Measures how much is left of `bytes_max`, without what the allocator keeps for later.
fn room_below(bytes_max: u64) -> impl Fn() -> i64 {
    /// So the allocator blocks others for a hundredth of the time at most.
    const REST_PER_TRIM: u32 = 100;
    let next_trim = Mutex::new(Instant::now());
    let room = move || i64::try_from(bytes_max).unwrap_or(i64::MAX).saturating_sub_unsigned(used_bytes().unwrap_or(0));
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
    gauge!("quiver_memory_limit_bytes").set(memory.short_bytes() as f64);
    let (mut was_short, mut trimmed) = (false, None::<Instant>);
    let mut unmoved = Part::ALL.to_vec();
    // Systems that do not say it have no limit. Others may fail to for a while, as when too many files are open.
    let mut known = used();
    while let Some(mut used_bytes) = known {
        // First, so that no write is refused while there is something to move.
        if let Some(spill) = memory.spill().filter(|_| used_bytes > memory.short_bytes() / 2) {
            make_room(spill, &mut unmoved).await;
            used_bytes = used().unwrap_or(used_bytes);
        }
        let is_trim_due = trimmed.is_none_or(|trimmed| trimmed.elapsed() >= TRIM_INTERVAL);
        if is_trim_due && memory.is_lacking(used_bytes) {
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
                    tracing::warn!(used_mib, limit_mib, "memory is short: writes that add or change points are refused")
                }
                false => tracing::info!(used_mib, limit_mib, "there is enough memory again"),
            }
        }
        was_short = is_short;
        tokio::time::sleep(MEASURE_INTERVAL).await;
        known = used().or(known);
    }
}

#[cfg(test)]
mod tests {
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
            assert_eq!(limit_of_groups(groups, mounted(limits).path()), want, "{groups}: {limits:?}");
        };
        let nested = [("a/b/memory.max", "max"), ("a/memory.max", "2000"), ("memory.max", "3000")];
        check("0::/a/b\n", &nested, Some(2000));
        check("0::/\n", &nested, Some(3000));
        check("0::/a/b\n", &nested[..1], None);
        check("", &nested, None);
        let first =
            [("memory/a/memory.limit_in_bytes", "9223372036854771712"), ("memory/memory.limit_in_bytes", "500")];
        check("9:cpu,memory:/a\n1:name=systemd:/b\n0::/c\n", &first, Some(500));
        check("9:cpu:/a\n", &first, None);
        check("4:memory:/docker/0123\n", &first, Some(500));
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
