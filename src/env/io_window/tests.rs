//! The I/O window between real threads.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use super::*;

const START_BYTES: usize = 64 << 10;

fn demand(has_clients: bool, is_urgent: bool) -> BackgroundDemand {
    let mut demand = BackgroundDemand::default();
    (demand.has_clients, demand.is_urgent) = (has_clients, is_urgent);
    demand
}

/// The window of a node in which one core has clients.
fn with_client(sync_device: impl Fn() + Send + Sync + RefUnwindSafe + 'static) -> IoWindow {
    let window = IoWindow::new(Arc::default(), sync_device);
    window.change_demand(demand(false, false), demand(true, false));
    window
}

/// The bytes in a device's queue and write cache, counted apart from the window.
#[derive(Default)]
struct Device {
    queued: usize,
    cached: usize,
    most: usize,
}

#[test]
fn sixty_four_cores_never_have_more_than_the_window_at_the_disk() {
    let device = Arc::new(Mutex::new(Device::default()));
    let synced_device = Arc::clone(&device);
    let window = with_client(move || synced_device.lock().unwrap().cached = 0);
    let busy_helpers = AtomicUsize::new(64);
    let transfer = |direction, mut left: usize| {
        while left > 0 {
            let permit = window.admit(direction, left);
            {
                let mut device = device.lock().unwrap();
                device.queued += permit.bytes;
                device.most = device.most.max(device.queued + device.cached);
            }
            std::thread::yield_now();
            let mut device = device.lock().unwrap();
            device.queued -= permit.bytes;
            device.cached += if direction == Direction::Write { permit.bytes } else { 0 };
            left -= permit.bytes;
        }
    };
    std::thread::scope(|scope| {
        for core in 0..64 {
            let (transfer, busy_helpers) = (&transfer, &busy_helpers);
            scope.spawn(move || {
                transfer(Direction::Read, (core + 1) << 12);
                transfer(Direction::Write, (64 - core) << 12);
                busy_helpers.fetch_sub(1, SeqCst);
            });
        }
        while busy_helpers.load(SeqCst) > 0 {
            let start = CommitStart::new(&window, Instant::now());
            device.lock().unwrap().cached = 0;
            // A new watch knows no quiet p99, so the window gets no evidence.
            CommitWatch::default().end(&window, start, Instant::now());
            std::thread::yield_now();
        }
    });
    let (most, size) = (device.lock().unwrap().most, window.size_bytes.load(Relaxed));
    assert!(most >= START_BYTES && most as u64 <= size, "{most} bytes in a window of {size}");
}

#[test]
fn a_write_counts_until_a_later_commit_has_ended() {
    let window = with_client(|| {});
    let permit = window.admit(Direction::Write, 1 << 20);
    assert_eq!(permit.bytes, START_BYTES);
    let earlier = CommitStart::new(&window, Instant::now());
    drop(permit);
    let later = CommitStart::new(&window, Instant::now());
    for (start, outstanding) in [(earlier, START_BYTES as u64), (later, 0)] {
        CommitWatch::default().end(&window, start, Instant::now());
        assert_eq!(window.traffic.outstanding(), outstanding);
    }
}

#[test]
fn without_commits_the_helper_syncs() {
    let has_synced = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_synced);
    let window = with_client(move || flag.store(true, SeqCst));
    for direction in [Direction::Read, Direction::Read, Direction::Write] {
        drop(window.admit(direction, START_BYTES));
    }
    assert!(!has_synced.load(SeqCst));
    drop(window.admit(Direction::Write, START_BYTES));
    assert!(has_synced.load(SeqCst));
}

#[test]
fn the_window_applies_while_any_core_has_clients_and_no_work_is_urgent() {
    let window = with_client(|| {});
    let admitted = || window.admit(Direction::Read, 1 << 20).bytes;
    window.change_demand(demand(false, false), demand(false, true));
    assert_eq!(admitted(), 1 << 20);
    window.change_demand(demand(false, true), demand(false, false));
    assert!(admitted() < 1 << 20);
    window.change_demand(demand(true, false), demand(false, false));
    assert_eq!(admitted(), 1 << 20);
}

#[test]
fn only_commits_beside_background_work_can_be_slow() {
    let (window, mut watch) = (with_client(|| {}), CommitWatch::default());
    let mut commit = |took_us| {
        let now = Instant::now();
        watch.end(&window, CommitStart::new(&window, now), now + Duration::from_micros(took_us));
    };
    (0..200).for_each(|_| commit(400));
    commit(9_000);
    let _read = window.admit(Direction::Read, 4_096);
    [600, 601, 100].into_iter().for_each(commit);
    assert_eq!((window.commits.exposed.load(Relaxed), window.commits.slow.load(Relaxed)), (3, 1));
}
