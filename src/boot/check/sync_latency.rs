//! Measures how long the disk takes to make one block durable: the least latency of a write with `durability = "sync"`.
//!
//! Invariant: the file has no name, so even a killed check leaves nothing behind.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, fcntl_setfl};

use super::Finding;
use super::storage::{BLOCK_BYTES, Block, nearest_directory};
use crate::config::Durability;

const NAME: &str = "sync latency";
const NO_WAIT: &str = "with this durability no write waits for a sync";
/// The measurement ends at the first of these limits.
const WRITES_MAX: usize = 1000;
const DURATION_MAX: Duration = Duration::from_secs(2);
/// A higher median is a warning, if writes wait for it.
const MEDIAN_MAX: Duration = Duration::from_millis(2);

pub(super) fn finding(data: &Path, durability: Durability) -> Finding {
    let directory = nearest_directory(data).ok_or_else(|| io::Error::from(io::ErrorKind::NotADirectory));
    match directory.and_then(|directory| measure(&directory)) {
        Ok(latencies) => judge(latencies, durability),
        Err(error) if durability == Durability::Memory => {
            Finding::ok(NAME, format!("not measured: {error}; {NO_WAIT}"))
        }
        Err(error) => {
            Finding::warn(NAME, format!("not measured: {error}"), "use a writable directory on ext4 or XFS with --data")
        }
    }
}

/// Returns at least one latency.
fn measure(directory: &Path) -> io::Result<Vec<Duration>> {
    let file = tempfile::tempfile_in(directory)?;
    // The blocks are written once before, so that the timed syncs commit no allocation.
    file.write_all_at(&vec![0; WRITES_MAX * BLOCK_BYTES], 0)?;
    file.sync_all()?;
    fcntl_setfl(&file, OFlags::DIRECT)?;
    let block = Box::new(Block([0x5a; BLOCK_BYTES]));
    let deadline = Instant::now() + DURATION_MAX;
    let mut latencies = Vec::new();
    for number in 0..WRITES_MAX {
        let began = Instant::now();
        file.write_all_at(&block.0, (number * BLOCK_BYTES) as u64)?;
        file.sync_data()?;
        latencies.push(began.elapsed());
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(latencies)
}

fn judge(mut latencies: Vec<Duration>, durability: Durability) -> Finding {
    latencies.sort_unstable();
    let count = latencies.len();
    let [median, p99, max] = [50, 99, 100].map(|percent: usize| latencies[(count * percent).div_ceil(100) - 1]);
    let text = format!("median {median:.1?}, p99 {p99:.1?}, max {max:.1?} in {count} writes of 4 KiB");
    if durability != Durability::Sync {
        return Finding::ok(NAME, format!("{text}; {NO_WAIT}"));
    }
    if median <= MEDIAN_MAX {
        return Finding::ok(NAME, text);
    }
    Finding::warn(
        NAME,
        text,
        "with --durability sync every write waits that long: use a local SSD with power-loss protection",
    )
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_slow_median_is_a_warning_if_writes_wait_for_it() {
        let slow = judge((1..=100).rev().map(Duration::from_millis).collect(), Durability::Sync);
        assert_eq!(slow.text, "median 50.0ms, p99 99.0ms, max 100.0ms in 100 writes of 4 KiB");
        assert_eq!(slow.verdict, Verdict::Warn);
        assert_eq!(judge(vec![MEDIAN_MAX], Durability::Sync).verdict, Verdict::Ok);
        for durability in [Durability::Interval, Durability::Memory] {
            assert_eq!(judge(vec![DURATION_MAX], durability).verdict, Verdict::Ok);
        }
    }
}
