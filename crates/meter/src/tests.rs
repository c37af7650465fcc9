//! These tests run with the counting allocator, and with budgets whose use of memory is made up.

use std::cell::Cell;
use std::hint::black_box;
use std::sync::Arc;

use super::*;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const MIB: u64 = 1 << 20;

/// Returns a budget of 70 MiB, of which several large requests may use 60.
fn budget() -> Arc<Budget> {
    let budget = Arc::new(Budget::new(100 * MIB));
    budget.record(20 * MIB);
    budget
}

fn started(budget: &Arc<Budget>) -> Account {
    let account = budget.open();
    account.start(0);
    account
}

fn block(mib: u64) -> Vec<u8> {
    black_box(Vec::with_capacity((mib * MIB) as usize))
}

/// Allocates a MiB at a time, and returns what it had when it was refused.
fn grow(account: &Account) -> (Vec<Vec<u8>>, Refusal) {
    let mut blocks = Vec::new();
    while blocks.len() < 1_000 {
        if let Err(refusal) = account.run(|| (blocks.push(block(1)), poll()).1) {
            return (blocks, refusal);
        }
    }
    panic!("the request was never refused")
}

#[test]
fn a_request_is_charged_for_what_it_holds_on_any_thread() {
    let budget = budget();
    let account = budget.open();
    let _before_the_start = account.run(|| block(8));
    account.start(0);
    let work = account.run(|| carried(|| (drop(block(30)), block(3)).1));
    let kept = std::thread::spawn(work).join().unwrap();
    let _of_nobody = block(5);
    assert_eq!(budget.held_bytes(), 3 * MIB);
    account.run(|| drop(kept));
    assert_eq!(budget.held_bytes(), 0);
    account.settle(2 << 20);
    assert_eq!(budget.held_bytes(), 2 * MIB);
    drop(account);
    assert_eq!((budget.held_bytes(), budget.allocated_bytes() / MIB), (0, 33));
}

#[test]
fn tiny_blocks_are_charged_for_the_smallest_size_of_the_allocator() {
    let (budget, mut letters) = (budget(), Vec::with_capacity(MIB as usize));
    let account = started(&budget);
    account.run(|| letters.resize(MIB as usize, "a".to_owned()));
    assert_eq!(budget.held_bytes(), 32 * MIB);
    account.run(|| letters.iter_mut().for_each(|letter| letter.reserve_exact(47)));
    assert_eq!(budget.held_bytes(), 64 * MIB);
    account.run(|| letters.clear());
    assert_eq!(budget.held_bytes(), 0);
}

#[test]
fn a_request_that_cannot_fit_is_refused_for_good() {
    let (budget, too_large) = (budget(), Refusal::TooLarge { bytes_max: 70 * MIB });
    let account = started(&budget);
    let (blocks, refusal) = grow(&account);
    assert_eq!((blocks.len(), refusal), (70, too_large));
    account.run(|| drop(blocks));
    assert_eq!(account.run(|| [check(), poll()]), [Err(too_large); 2]);
    assert_eq!((poll(), check()), (Ok(()), Ok(())), "other work on the thread goes on");
    assert!(budget.take_has_refused() && !budget.take_has_refused());
}

#[test]
fn one_large_request_at_a_time_may_use_the_last_quarter() {
    let budget = budget();
    let [waiting, first, second, modest] = [(); 4].map(|()| started(&budget));
    assert_eq!([waiting.reserve(40 * MIB), first.reserve(10 * MIB)], [Ok(()); 2]);
    assert_eq!(grow(&second).1, Refusal::Busy);
    drop(second);
    assert_eq!([modest.reserve(4 * MIB), first.reserve(5 * MIB)], [Ok(()); 2]);
    assert_eq!(first.reserve(2 * MIB), Err(Refusal::Busy));
    assert_eq!(waiting.run(check), Ok(()), "it has not grown");
    assert_eq!(started(&budget).reserve(200_000), Ok(()), "it is small");
    drop(first);
    assert_eq!(started(&budget).reserve(15 * MIB), Ok(()));
}

#[test]
fn a_crowd_of_small_requests_must_fit_into_the_budget() {
    let budget = budget();
    let admitted = |bytes: u64| -> Vec<Account> {
        (0..10_000).map(|_| budget.open()).take_while(|account| account.reserve(bytes).is_ok()).collect()
    };
    assert_eq!(admitted(0).len(), 70 * 64);
    assert_eq!(admitted(30 << 10).len(), 70 * 32);
    assert_eq!(admitted(160 << 10).len(), 70 * 32 / 5);
    let unsent = budget.in_transit(60 * MIB);
    assert_eq!(admitted(0).len(), 10 * 64);
    drop(unsent);
    let large = budget.open();
    assert_eq!(large.reserve(70 * MIB), Ok(()));
    let beside_it = admitted(30 << 10);
    assert_eq!((beside_it.len(), budget.open().reserve(0)), (16 * 32, Err(Refusal::Busy)));
}

#[test]
fn a_step_that_cannot_poll_is_refused_before_it_begins() {
    let budget = budget();
    for (mib, fits) in [(30, true), (40, false)] {
        let account = started(&budget);
        let _held = account.run(|| block(mib));
        assert_eq!(account.run(check_room_for_copy).is_ok(), fits);
    }
    assert!(started(&budget).run(|| check_room_for(71 * MIB)).is_err());
}

#[test]
fn freed_memory_counts_until_it_has_been_returned_to_the_system() {
    let after_a_large_request = |collector: Collector| {
        let budget = budget();
        budget.set_collector(collector);
        let account = started(&budget);
        drop((account.run(|| block(60)), account));
        let first = started(&budget).reserve(30 * MIB);
        budget.record(80 * MIB);
        (first, started(&budget).reserve(30 * MIB))
    };
    assert_eq!(after_a_large_request(|| Some(20 * MIB)).0, Ok(()));
    let (unmeasured, measured) = after_a_large_request(|| None);
    assert_eq!(unmeasured, Err(Refusal::Busy));
    assert!(matches!(measured, Err(Refusal::TooLarge { .. })), "it was no garbage");
}

#[test]
fn untouched_pages_do_not_enlarge_the_budget() {
    let budget = budget();
    let account = started(&budget);
    assert_eq!(account.reserve(60 * MIB), Ok(()));
    budget.record(21 * MIB);
    assert!(account.reserve(11 * MIB).is_err());
}

#[test]
fn a_reservation_does_not_hide_from_other_requests_that_the_rest_has_grown() {
    let budget = budget();
    let reserving = started(&budget);
    assert_eq!(reserving.reserve(30 * MIB), Ok(()));
    assert_eq!(started(&budget).reserve(20 * MIB), Ok(()));
    budget.record(50 * MIB);
    assert_eq!(started(&budget).reserve(20 * MIB), Err(Refusal::Busy));
}

#[test]
fn a_request_that_makes_copies_always_has_room_for_the_next() {
    let budget = budget();
    for (mib, copy_count) in [(11, 5), (20, 2), (30, 0)] {
        let copies = started(&budget).run(|| {
            let (_request, mut copies, mut room) = (block(mib), Vec::new(), keep_room_for_copies());
            while room.is_ok() {
                copies.push(block(mib));
                room = poll();
            }
            copies.len()
        });
        assert_eq!(copies, copy_count, "{mib}");
    }
}

#[test]
fn a_step_that_was_announced_counts_for_others_until_it_has_ended() {
    let budget = budget();
    let (first, second) = (started(&budget), || started(&budget).reserve(40 * MIB));
    let other_fits = || std::thread::scope(|scope| scope.spawn(second).join().unwrap().is_ok());
    first.run(|| {
        check_room_for(40 * MIB).unwrap();
        assert!(!other_fits());
        check().unwrap();
        assert!(other_fits());
    });
}

#[test]
fn later_steps_add_up_only_as_far_as_they_run_at_once() {
    let budget = budget();
    let account = started(&budget);
    account.run(|| (0..10).for_each(|_| expect(20 * MIB, 40 * MIB).unwrap()));
    assert_eq!(budget.held_bytes(), 40 * MIB);
    account.settle(0);
    assert_eq!(budget.held_bytes(), 0);
}

#[test]
fn memory_that_was_freed_before_any_poll_is_garbage_too() {
    let budget = budget();
    budget.set_collector(|| Some(20 * MIB));
    started(&budget).run(|| drop(block(60)));
    budget.record(80 * MIB);
    assert_eq!(started(&budget).reserve(60 * MIB), Ok(()));
}

#[test]
fn a_block_keeps_its_contents_on_its_way_into_files_and_back() {
    thread_local!(static LACKS_ROOM: Cell<bool> = const { Cell::new(false) });
    set_overflow(|growth| {
        // The policy may itself allocate large blocks.
        drop(block(1));
        let file = LACKS_ROOM.get().then(tempfile::tempfile)?.ok()?;
        file.set_len(growth.block_bytes).ok().map(|()| file)
    });
    let mapped_count = || std::fs::read_to_string("/proc/self/maps").unwrap().matches("rw-s").count();
    let (mut numbers, before) = (Vec::from_iter(0..1_000_u32), mapped_count());
    // The block grows and shrinks across the smallest size of a file, in memory and in files.
    for (count, lacks_room, is_in_file) in [
        (2_000, true, false),
        (100_000, true, true),
        (300_000, true, true),
        (200_000, true, true),
        (400_000, false, false),
        (300_000, true, false),
        (500_000, true, true),
        (1_000, true, false),
    ] {
        LACKS_ROOM.set(lacks_room);
        numbers.truncate(count as usize);
        numbers.shrink_to_fit();
        numbers.reserve_exact(count as usize - numbers.len());
        numbers.extend(numbers.len() as u32..count);
        assert!(numbers.iter().copied().eq(0..count));
        assert_eq!(mapped_count() - before, usize::from(is_in_file), "{count}");
    }
    let zeros = black_box(vec![0_u8; 1 << 20]);
    assert_eq!((zeros.iter().max(), mapped_count() - before), (Some(&0), 1));
    drop(zeros);
    assert_eq!(mapped_count(), before);

    // glibc takes the smaller block from a heap, because it has freed larger ones.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (bytes, lacks_room, is_in_file) in [(70 << 20, true, true), (70 << 20, false, false), (300_000, true, false)] {
        LACKS_ROOM.set(lacks_room);
        let block = allocate_for_cxx(bytes);
        // SAFETY: The block has this size, and is from `malloc`.
        unsafe {
            block.cast::<u8>().write_bytes(7, bytes);
            assert_eq!(mapped_count() - before, usize::from(is_in_file), "{bytes}");
            libc::free(block);
        }
        assert_eq!(mapped_count(), before);
    }
}
