//! The memory of this process. The kernel ends a process that takes more than it may have, so what would need too much is refused
//! before: commands that add or change points by the leader of their shard, and requests by their [`Budget`]. Before it comes to that,
//! indexes are moved to files ([`Spill`]).
//!
//! Not here: how much the process may take, and when its use is measured, which is up to `server`. Only memory that the kernel cannot take back
//! counts: not the cache of files.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex};
use quiver_meter::{Account, Budget, Refusal};
use quiver_paging::pager::Spill;

/// Once memory was short, so many percent of the limit must be free again before it no longer is: otherwise this would change with
/// every request. Not more: what is in use at rest may be little less than what makes memory short.
const RELEASE_PERCENT: u64 = 2;

/// Indexes may grow until so many percent of the memory are in use at which writes are refused. The rest is for requests, and for the
/// memtables of the databases.
const INDEX_PERCENT: u64 = 90;

/// The headroom is divided into this many parts. The budget leaves the first number of them free, and the memory is exhausted if only
/// the second number is. The difference is for what a request allocates before it is refused.
const HEADROOM_PARTS: u64 = 16;
const PARTS_LEFT_BY_REQUESTS: u64 = 10;
const PARTS_LEFT_IF_EXHAUSTED: u64 = 7;

/// A request reserves this many times its size. A write is going to be copied for the log and the store, outside of its request.
const REQUEST_COPIES: u64 = 3;
/// The points of a response reserve this many times their size, because encoding them cannot be interrupted.
const RESPONSE_COPIES: u64 = 4;

/// How much memory there is, and how much is in use.
#[derive(Debug)]
pub struct Memory {
    budget: Arc<Budget>,
    /// From so many percent of the limit on, memory is short.
    short_percent: u64,
    used_bytes: AtomicU64,
    is_short: AtomicBool,
    spill: Option<Arc<Spill>>,
    /// It is locked briefly.
    turns: Mutex<Vec<Turn>>,
    /// For each [`MemoryUse`], these are the queue of whole turns and that of turns which share memory.
    queues: [[Arc<Queue>; 2]; 6],
    promised: PendingBytes,
}

impl Memory {
    /// Memory is short while more than `short_percent` of `limit_bytes` is in use.
    pub fn new(limit_bytes: u64, short_percent: u64) -> Memory {
        let memory = Memory {
            budget: Arc::default(),
            short_percent,
            used_bytes: AtomicU64::new(0),
            is_short: AtomicBool::new(false),
            spill: None,
            turns: Mutex::default(),
            queues: Default::default(),
            promised: PendingBytes::default(),
        };
        memory.set_limit(limit_bytes);
        memory
    }

    /// With something that makes room before memory is short.
    pub fn with_spill(self, spill: Spill) -> Memory {
        Memory { spill: Some(Arc::new(spill)), ..self }
    }

    /// Creates a memory that has no limit except that of `spill`.
    pub fn limited_by(spill: Option<Arc<Spill>>) -> Memory {
        Memory { spill, ..Memory::unlimited() }
    }

    /// What makes room, if anything does.
    pub fn spill(&self) -> Option<&Arc<Spill>> {
        self.spill.as_ref()
    }

    /// Without a limit.
    pub fn unlimited() -> Memory {
        Memory::new(u64::MAX, 100)
    }

    /// What the process may take.
    pub fn limit_bytes(&self) -> u64 {
        self.budget.limit_bytes()
    }

    /// Changes that, as when a container is resized. What was sized by [`Memory::part`] before stays as it is.
    pub fn set_limit(&self, limit_bytes: u64) {
        self.budget.set_limit(limit_bytes);
        self.budget.set_margin(self.headroom_bytes() / HEADROOM_PARTS * PARTS_LEFT_BY_REQUESTS);
    }

    /// Returns the last tenth of the limit, or what is above the threshold for writes if that is less.
    fn headroom_bytes(&self) -> u64 {
        self.limit_bytes() / 100 * 100_u64.saturating_sub(self.short_percent).min(10)
    }

    /// Returns how much may be in use before the process is about to be killed. While the node accepts writes, the budget keeps
    /// requests below that, so that they cannot cause an index to be abandoned.
    pub fn exhausted_bytes(&self) -> u64 {
        self.limit_bytes() - self.headroom_bytes() / HEADROOM_PARTS * PARTS_LEFT_IF_EXHAUSTED
    }

    /// Notes how much is in use now. Returns whether memory is short.
    pub fn record(&self, used_bytes: u64) -> bool {
        // Where memory is short early, it could never be released otherwise.
        let release = (self.limit_bytes() / 100 * RELEASE_PERCENT).min(self.short_bytes() / 10);
        let released = if self.is_short() { release } else { 0 };
        // Requests will return their memory, so they may use half of what is left above the threshold.
        let borrowed = self.budget.held_bytes().min(self.limit_bytes().saturating_sub(self.short_bytes()) / 2);
        let is_short = used_bytes.saturating_sub(borrowed) > self.short_bytes().saturating_sub(released);
        self.budget.record(used_bytes);
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
        self.is_short.store(is_short, Ordering::Relaxed);
        self.turns.lock().retain(Turn::is_held);
        is_short
    }

    /// Whether something was refused since the last call, or will be with so much in use: then what the allocator keeps for later
    /// should be given back.
    pub fn is_lacking(&self, used_bytes: u64) -> bool {
        self.budget.take_has_refused() || self.is_short() || used_bytes > self.short_bytes()
    }

    /// Whether there is too little memory for more points.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Whether there is too little memory for copies of what other nodes have, too. These may use half of what new points leave:
    /// otherwise no node could take the place of one that was as full.
    pub fn is_short_for_replicas(&self) -> bool {
        self.used_bytes() > self.replica_bytes_max()
    }

    /// Returns how much may be in use before memory is [short for replicas](Memory::is_short_for_replicas).
    pub fn replica_bytes_max(&self) -> u64 {
        self.short_bytes().midpoint(self.limit_bytes())
    }

    /// Counts bytes that a shard is about to allocate and keep. It returns `None` if they do not fit beside those of other shards.
    pub fn promise(&self, bytes: usize) -> Option<Pending> {
        const ALWAYS_BYTES: u64 = 1 << 20;
        let pending = self.promised.add(bytes);
        let promised = self.promised.get() as u64;
        (promised <= ALWAYS_BYTES || self.used_bytes() + promised <= self.replica_bytes_max()).then_some(pending)
    }

    /// Counts bytes that were [promised](Memory::promise) as in use, until the next measurement shows them.
    pub fn note_allocated(&self, bytes: usize) {
        if bytes > 0 && self.used_bytes() > 0 {
            self.used_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// What was in use a moment ago.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// What may be in use before memory is short.
    pub fn short_bytes(&self) -> u64 {
        self.limit_bytes() / 100 * self.short_percent
    }

    /// Returns how much may be in use before indexes are moved to disk, or are no longer copied.
    pub fn index_bytes_max(&self) -> u64 {
        self.short_bytes() / 100 * INDEX_PERCENT
    }

    /// Returns whether an index of this size fits beside all that is in use.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        match &self.spill {
            // This also counts what the indexes are about to take.
            Some(spill) => spill.has_room_for(bytes as usize),
            None => self.used_bytes().saturating_add(bytes) <= self.index_bytes_max(),
        }
    }

    /// Returns whether indexes would be close to their limit with so many more bytes, even if all caches were evicted.
    pub fn is_nearly_full(&self, bytes: u64) -> bool {
        let bytes = bytes + (self.index_bytes_max() / 32).min(64 << 20);
        !self.spill.as_ref().map_or_else(|| self.has_room_for(bytes), |spill| spill.can_spare(bytes))
    }

    /// Allows an index of about this size to be rebuilt, unless it has to wait. A node rebuilds one large index at a time, and beside that
    /// small ones that together take a 32nd of its memory. Those that are only copied are done far sooner, so they take turns separately.
    ///
    /// The turn lasts until the first measurement after the result is dropped, so that the next rebuild sees what this one has freed.
    pub fn take_turn(&self, bytes: u64, is_copy: bool) -> Option<RebuildTurn> {
        let (small_max, mut turns) = (self.short_bytes() / 32, self.turns.lock());
        // If the system does not tell the use of memory, there is no measurement to wait for.
        turns.retain(|turn| turn.is_held() || self.used_bytes() > 0);
        let is_alike = |turn: &&Turn| (turn.bytes > small_max, turn.is_copy) == (bytes > small_max, is_copy);
        let others: u64 = turns.iter().filter(is_alike).map(|turn| turn.bytes).sum();
        (others == 0 || others + bytes <= small_max).then(|| {
            let holder = Arc::new(());
            turns.push(Turn { bytes, is_copy, holder: Arc::downgrade(&holder) });
            RebuildTurn(holder)
        })
    }

    /// Waits until a shard may apply a change that can take hundreds of megabytes. One shard at a time may do so for each gibibyte of the
    /// limit, in the order in which they have asked. Four times as many may scan or index payloads, which needs less.
    pub fn wait_for_turn(&self, usage: MemoryUse) -> ApplyTurn {
        let per_gibibyte = if matches!(usage, MemoryUse::Scans | MemoryUse::Indexes) { 4 } else { 1 };
        self.queues[usage as usize][0].wait_for(1, (self.limit_bytes() / ((1 << 30) / per_gibibyte)).max(1))
    }

    /// Like [`Memory::wait_for_turn`], for a change that takes about `bytes`. Those of moderate size share a 16th of the memory, so that
    /// a slow one does not hold up the others.
    pub fn wait_for_bytes(&self, usage: MemoryUse, bytes: u64) -> ApplyTurn {
        let shared_bytes = self.limit_bytes() / 16;
        match bytes <= shared_bytes / 4 {
            true => self.queues[usage as usize][1].wait_for(bytes, shared_bytes),
            false => self.wait_for_turn(usage),
        }
    }

    /// One part in `parts` of the limit, but at most `bytes_max`.
    pub fn part(&self, parts: u64, bytes_max: usize) -> usize {
        usize::try_from(self.limit_bytes() / parts).unwrap_or(usize::MAX).min(bytes_max)
    }

    /// The largest request that the memory has room for.
    pub fn request_max(&self) -> usize {
        self.part(4, usize::MAX)
    }

    /// Returns the budget of all requests.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Begins a reservation in the account of the current request. Outside of a request, it has an account of its own.
    pub fn request(self: &Arc<Memory>) -> RequestMemory {
        let account = quiver_meter::current().unwrap_or_else(|| self.budget.open());
        RequestMemory { account, bytes: AtomicU64::new(0), reserved_bytes: AtomicU64::new(0) }
    }
}

/// A sum of bytes that are about to be used.
#[derive(Debug, Default)]
pub struct PendingBytes(Arc<AtomicUsize>);

impl PendingBytes {
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }

    /// Adds to the sum until the result is dropped.
    pub fn add(&self, bytes: usize) -> Pending {
        self.0.fetch_add(bytes, Ordering::AcqRel);
        Pending(Arc::clone(&self.0), bytes)
    }
}

/// A part of [`PendingBytes`].
#[derive(Debug)]
pub struct Pending(Arc<AtomicUsize>, usize);

impl Pending {
    pub fn bytes(&self) -> usize {
        self.1
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::AcqRel);
    }
}

/// The right to rebuild an index, until this and its clones are dropped.
#[derive(Clone, Debug)]
pub struct RebuildTurn(#[expect(dead_code, reason = "it is only counted")] Arc<()>);

#[derive(Debug)]
struct Turn {
    bytes: u64,
    is_copy: bool,
    holder: Weak<()>,
}

impl Turn {
    fn is_held(&self) -> bool {
        self.holder.strong_count() > 0
    }
}

/// What a shard needs memory for outside of a request, usually while it applies a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryUse {
    /// It decodes large commands.
    Commands,
    /// It upserts many points.
    Points,
    /// It changes stored payloads.
    Payloads,
    /// It tests stored payloads against a filter.
    Scans,
    /// It adds many values to its payload indexes.
    Indexes,
    /// It reads a part of its stored points for an image or a snapshot.
    Exports,
}

/// The right to apply a large change, until this is dropped.
#[derive(Debug)]
pub struct ApplyTurn {
    queue: Arc<Queue>,
    weight: u64,
}

#[derive(Debug, Default)]
struct Queue {
    counts: Mutex<TurnCounts>,
    has_ended: Condvar,
}

impl Queue {
    /// Waits until the turns before this one leave `weight` of the `capacity` free.
    fn wait_for(self: &Arc<Queue>, weight: u64, capacity: u64) -> ApplyTurn {
        let mut counts = self.counts.lock();
        counts.begun += weight;
        let until = counts.begun;
        self.has_ended.wait_while(&mut counts, |counts| until > counts.ended + capacity);
        ApplyTurn { queue: Arc::clone(self), weight }
    }
}

/// These are sums of weights.
#[derive(Debug, Default)]
struct TurnCounts {
    /// This includes those that wait.
    begun: u64,
    ended: u64,
}

impl Drop for ApplyTurn {
    fn drop(&mut self) {
        self.queue.counts.lock().ended += self.weight;
        self.queue.has_ended.notify_all();
    }
}

/// A reservation for the body of a request or for the points of its response. It ends when this is dropped.
#[derive(Debug)]
pub struct RequestMemory {
    account: Account,
    bytes: AtomicU64,
    reserved_bytes: AtomicU64,
}

/// Why there is too little memory for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerRefusal {
    /// It would be refused also if it was the only one.
    TooLarge {
        /// What an answer may have now.
        bytes_max: u64,
    },
    /// The other requests and answers leave too little.
    Others,
}

impl RequestMemory {
    /// Like [`RequestMemory::add_body`]. It returns false if there is too little memory.
    pub fn add(&self, bytes: usize) -> bool {
        self.add_body(bytes).is_ok()
    }

    /// Counts `bytes` of the request that have arrived.
    pub fn add_body(&self, bytes: usize) -> Result<(), Refusal> {
        self.reserve(bytes, REQUEST_COPIES)
    }

    /// Counts `bytes` of the answer that have been read.
    pub fn add_answer(&self, bytes: usize) -> Result<(), AnswerRefusal> {
        self.reserve(bytes, RESPONSE_COPIES).map_err(|refusal| match refusal {
            Refusal::TooLarge { bytes_max } => AnswerRefusal::TooLarge { bytes_max: bytes_max / RESPONSE_COPIES },
            Refusal::Busy => AnswerRefusal::Others,
        })
    }

    fn reserve(&self, bytes: usize, copies: u64) -> Result<(), Refusal> {
        let reserved = (bytes as u64).saturating_mul(copies);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.reserved_bytes.fetch_add(reserved, Ordering::Relaxed);
        self.account.reserve(reserved)
    }

    /// Gives back all that it has counted.
    pub fn release(&self) {
        self.bytes.store(0, Ordering::Relaxed);
        self.account.release(self.reserved_bytes.swap(0, Ordering::Relaxed));
    }

    /// Returns the account of its request.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// The size of the request.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed) as usize
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        self.release();
    }
}

/// What the system counts for this process.
#[derive(Clone, Copy, Debug)]
pub struct Resident {
    /// What it cannot take back.
    pub anonymous_bytes: u64,
    /// Pages of the program and of mapped files that are in use.
    pub file_bytes: u64,
    /// The system does not tell the two apart, so all resident memory counts as anonymous.
    pub is_total: bool,
}

impl Resident {
    /// `None`: the system does not tell, or not now.
    pub fn now() -> Option<Resident> {
        Resident::read(Path::new("/proc/self"))
    }

    /// From the directory of a process. The status has no `RssAnon` under gVisor, and before Linux 4.5: then the mappings are added up,
    /// which takes longer.
    fn read(process: &Path) -> Option<Resident> {
        let status = std::fs::read_to_string(process.join("status")).ok()?;
        let all = kib_line(&status, "VmRSS:")?;
        let anonymous = match kib_line(&status, "RssAnon:") {
            Some(bytes) => Some(bytes),
            None => {
                let mappings = read_if_present(&process.join("smaps")).ok()?.unwrap_or_default();
                // Every process has some: zeros are placeholders.
                Some(mappings.lines().filter_map(|line| kib_line(line, "Anonymous:")).sum::<u64>())
                    .filter(|bytes| *bytes > 0)
            }
        };
        let anonymous_bytes = anonymous.unwrap_or(all);
        Some(Resident {
            anonymous_bytes,
            file_bytes: all.saturating_sub(anonymous_bytes),
            is_total: anonymous.is_none(),
        })
    }
}

/// The text of a file of the kernel; `None` if this system does not have it, or does not show it. Fails only for reasons that pass.
pub fn read_if_present(path: &Path) -> io::Result<Option<String>> {
    match std::fs::read(path) {
        // Names of mapped files may be any bytes.
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// The value of a line such as `RssAnon:   12 kB`, in bytes.
pub fn kib_line(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// The bytes that are allocated in the heap. `None`: the C library does not tell. Blocks allocations for a moment.
pub fn heap_bytes() -> Option<u64> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: only looks the name up. It is not linked, as glibc lacks it before 2.33.
        let found = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"mallinfo2".as_ptr()) };
        // SAFETY: null, or the function as glibc declares it.
        let mallinfo2: Option<extern "C" fn() -> libc::mallinfo2> = unsafe { std::mem::transmute(found) };
        mallinfo2.map(|mallinfo2| mallinfo2()).map(|info| (info.uordblks + info.hblkhd) as u64)
    }
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    None
}

/// Keeps the allocator from holding much at the end of each thread's heap, which [`trim`] cannot give back: by itself up to 64 MiB.
pub fn limit_kept() {
    limit_kept_for(u64::MAX);
}

/// Like [`limit_kept`], for a process that may take `limit_bytes`. Each thread's heap keeps a few of the blocks that it has freed, so blocks
/// that are large for this limit get mappings of their own. These take longer to fill, but go back to the system at once.
pub fn limit_kept_for(limit_bytes: u64) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: these only set numbers, at any time.
    unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, 1 << 20);
        // After the call above, this threshold no longer grows to 32 MiB by itself.
        libc::mallopt(libc::M_MMAP_THRESHOLD, (limit_bytes / 256).clamp(1 << 20, 32 << 20) as i32);
    }
}

/// Lets the allocator give back what it keeps for later. Blocks for as long as it takes.
pub fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: it may be called at any time, from any thread.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moderate_commands_wait_only_when_their_share_is_used_up() {
        let memory = &Memory::new(1 << 30, 90);
        let (sender, has_begun) = std::sync::mpsc::channel();
        let _large = memory.wait_for_bytes(MemoryUse::Commands, 100 << 20);
        std::thread::scope(|scope| {
            let mut turns: Vec<_> = (0..4).map(|_| memory.wait_for_bytes(MemoryUse::Commands, 16 << 20)).collect();
            scope.spawn(move || sender.send(memory.wait_for_bytes(MemoryUse::Commands, 1 << 20)));
            assert!(has_begun.recv_timeout(std::time::Duration::from_millis(100)).is_err());
            turns.pop();
            has_begun.recv().unwrap();
        });
    }

    #[test]
    fn memory_is_short_until_clearly_less_is_in_use() {
        let memory = Memory::new(1_000, 90);
        let seen = [0, 900, 901, 890, 881, 880, 890, 2_000].map(|used| memory.record(used));
        assert_eq!(seen, [false, false, true, true, true, false, false, true]);
        assert!(!Memory::unlimited().record(1 << 60));
        let small_part = Memory::new(1_000, 2);
        assert_eq!([21, 19, 18].map(|used| small_part.record(used)), [true, true, false]);
    }

    #[test]
    fn one_large_index_is_rebuilt_at_a_time_and_small_ones_do_not_wait_for_it() {
        let memory = Memory::new(6_400, 50);
        let turns = [101, 500, 60, 60, 40].map(|bytes| memory.take_turn(bytes, false));
        assert_eq!(turns.each_ref().map(Option::is_some), [true, false, true, false, true]);
        memory.record(1);
        drop(turns);
        assert!(memory.take_turn(500, false).is_none(), "the last measurement includes the index that was replaced");
        memory.record(1);
        assert!(memory.take_turn(9_000, false).is_some() && memory.take_turn(100, false).is_some());
    }

    #[test]
    fn all_thresholds_follow_the_limit() {
        const MIB: usize = 1 << 20;
        let memory = Arc::new(Memory::new(100 << 20, 90));
        let seen = [100, 60, 200].map(|limit_mib| {
            memory.set_limit(limit_mib << 20);
            (memory.record(59 << 20), memory.is_short_for_replicas(), memory.request().add(20 * MIB))
        });
        assert_eq!(seen, [(false, false, false), (true, true, false), (false, false, true)]);
    }

    #[test]
    fn anonymous_memory_is_measured_also_where_the_status_lacks_it() {
        let read = |status: &str, mappings: Option<&str>| {
            let process = tempfile::tempdir().unwrap();
            std::fs::write(process.path().join("status"), status).unwrap();
            if let Some(text) = mappings {
                std::fs::write(process.path().join("smaps"), text).unwrap();
            }
            Resident::read(process.path()).map(|of| (of.anonymous_bytes >> 10, of.file_bytes >> 10, of.is_total))
        };
        let status = "Name:\tquiver\nVmSize:\t900 kB\nVmRSS:\t100 kB\nVmData:\t500 kB\n";
        let mappings =
            "Rss:  70 kB\nAnonymous:   0 kB\nRss:  20 kB\nAnonymous:  20 kB\nAnonHugePages:  0 kB\nAnonymous: 10 kB\n";
        assert_eq!(read(&format!("{status}RssAnon:\t40 kB\n"), Some(mappings)), Some((40, 60, false)));
        assert_eq!(read(status, Some(mappings)), Some((30, 70, false)));
        assert_eq!(read(status, Some("Anonymous:   0 kB\n")), Some((100, 0, true)));
        assert_eq!(read(status, None), Some((100, 0, true)));
        assert_eq!(read("Name:\tquiver\n", None), None);
    }

    #[test]
    fn replicas_may_use_more_memory_than_new_points() {
        let memory = Memory::new(1_000, 90);
        let seen = [0, 901, 950, 951].map(|used| (memory.record(used), memory.is_short_for_replicas()));
        assert_eq!(seen, [(false, false), (true, false), (true, false), (true, true)]);
        assert!(!Memory::unlimited().is_short_for_replicas());
    }

    #[test]
    fn memory_is_lacking_while_it_is_short_and_after_refusals() {
        let memory = Arc::new(Memory::new(100 << 20, 90));
        assert!(!memory.is_lacking(90 << 20) && memory.is_lacking(91 << 20));
        memory.record(91 << 20);
        assert!(memory.is_lacking(0));
        memory.record(0);
        assert!(!memory.is_lacking(0));
        assert!(!memory.request().add(50 << 20));
        assert!(memory.is_lacking(0) && !memory.is_lacking(0));
    }

    #[test]
    fn bodies_and_responses_reserve_several_times_their_size() {
        const MIB: usize = 1 << 20;
        let memory = Arc::new(Memory::new(100 << 20, 90));
        memory.record(20 << 20);
        let (body, response) = (memory.request(), memory.request());
        assert!(body.add(5 * MIB));
        assert_eq!(response.add_answer(10 * MIB), Ok(()));
        assert_eq!(memory.request().add_answer(2 * MIB), Err(AnswerRefusal::Others));
        drop(body);
        assert_eq!(response.add_answer(8 * MIB), Err(AnswerRefusal::TooLarge { bytes_max: (70 << 20) / 4 }));
        drop(response);
        assert_eq!(memory.budget().held_bytes(), 0);
        assert!(Arc::new(Memory::unlimited()).request().add(1 << 60));
    }

    #[test]
    fn a_request_cannot_exhaust_the_memory_of_a_nearly_full_node() {
        for (short_percent, used_mib) in [(90, 700), (90, 890), (50, 700), (95, 940)] {
            let memory = Memory::new(1_000 << 20, short_percent);
            memory.record(used_mib << 20);
            let room_mib = (memory.exhausted_bytes() >> 20) - used_mib;
            let fits = |mib: u64| memory.budget().open().reserve(mib << 20).is_ok();
            assert!(fits(room_mib - 20) && !fits(room_mib - 5), "{used_mib} MiB of {short_percent} %");
        }
    }

    #[test]
    fn a_response_of_moderate_size_is_refused_when_the_budget_is_full() {
        let memory = Arc::new(Memory::new(100 << 20, 90));
        memory.record(20 << 20);
        let response = memory.request();
        assert_eq!(response.add_answer(17 << 20), Ok(()));
        assert_eq!(memory.request().add_answer(1 << 20), Err(AnswerRefusal::Others));
    }

    #[test]
    fn requests_do_not_make_memory_short_at_once() {
        let memory = Arc::new(Memory::new(100 << 20, 90));
        let request = memory.request();
        assert!(request.add(5 << 20));
        assert_eq!([94 << 20, 96 << 20].map(|used| memory.record(used)), [false, true]);
    }
}
