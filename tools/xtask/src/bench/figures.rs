//! A server's figures for its logs and partition files, and waiting until they are idle.
//!
//! Invariant: a figure that INFO does not have is an error, never zero.

use super::server::Server;
use super::wire;
use std::time::{Duration, Instant};

/// The polling interval while waiting for a node to go idle; log flushes and compactions start on 20 ms ticks.
const LOOK: Duration = Duration::from_millis(500);
/// Consecutive samples that must agree.
const LOOKS: u32 = 3;
/// The timeout for going idle; the node may have gigabytes to compact.
const REST: Duration = Duration::from_secs(900);

/// Counters since the node started, and current sizes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Figures {
    pub log_written: u64,
    pub compaction_read: u64,
    pub compaction_written: u64,
    pub drains: u64,
    pub compactions: u64,
    pub live: u64,
    pub log_files: u64,
    pub partition_runs: u64,
    pub partition_files: u64,
}

impl Figures {
    /// The sums over the running nodes.
    pub(crate) fn of(server: &Server) -> Result<Figures, String> {
        Figures::parse(&server.ask_all(&["INFO", "annulus"])?)
    }

    /// Adds up the section `annulus` of each node's INFO.
    pub(crate) fn parse(infos: &[String]) -> Result<Figures, String> {
        let field = |name: &str| {
            let sum: Option<u64> = infos.iter().map(|info| wire::field(info, name)).sum();
            sum.ok_or_else(|| format!("INFO annulus has no {name}"))
        };
        Ok(Figures {
            log_written: field("log_written_bytes")?,
            compaction_read: field("compaction_read_bytes")?,
            compaction_written: field("compaction_written_bytes")?,
            drains: field("drains")?,
            compactions: field("compactions")?,
            live: field("live_bytes")?,
            log_files: field("log_file_bytes")?,
            partition_runs: field("partition_runs")?,
            partition_files: field("partition_file_bytes")?,
        })
    }

    /// Bytes written to the log and to partition files.
    pub(crate) fn written(&self) -> u64 {
        self.log_written + self.compaction_written
    }

    /// Bytes that log flushes and compactions have moved: read and written.
    pub(crate) fn compacted(&self) -> u64 {
        self.compaction_read + self.compaction_written
    }
}

/// Waits until neither clients nor compactions write.
pub(crate) fn rest(server: &mut Server) -> Result<Figures, String> {
    let started = Instant::now();
    let (mut before, mut agreed) = (Figures::of(server)?, 0);
    while agreed < LOOKS {
        std::thread::sleep(LOOK);
        server.check_alive()?;
        let now = Figures::of(server)?;
        agreed = if now == before { agreed + 1 } else { 0 };
        before = now;
        if started.elapsed() > REST {
            return Err(format!("drains and compactions go on after {REST:?} without load: {now:?}"));
        }
    }
    Ok(before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_figures_must_be_there() {
        let names = [
            "log_written_bytes",
            "compaction_read_bytes",
            "compaction_written_bytes",
            "drains",
            "compactions",
            "live_bytes",
            "log_file_bytes",
            "partition_runs",
            "partition_file_bytes",
        ];
        let info: String = names.iter().zip(1..).map(|(name, value)| format!("{name}:{value}\r\n")).collect();
        let figures = Figures::parse(&[info.clone(), info.clone()]).unwrap();
        assert_eq!((figures.written(), figures.compacted(), figures.live), (8, 10, 12));
        assert!(Figures::parse(&[info.replace("drains", "trains"), info]).unwrap_err().contains("drains"));
    }
}
