//! NOLOOP: recognises the reports of a client's own write. In a cluster they may arrive before the acknowledgement that
//! names its dot, so they wait for that.
//!
//! Invariant: a write that has changes of another client is nobody's own.

use annulus_object::{Dot, KeyMap};

use super::message::{Cause, Report};
use crate::commands::consistency::ClientOptions;

/// A write is remembered, and delays the reports of its key, for at most this time.
const REMEMBERED_US: u64 = 200_000;

struct ExpectedWrite {
    client: u64,
    since_us: u64,
    dot: Option<Dot>,
    waiting: Vec<Report>,
}

/// The last write of each key, if a NOLOOP client has made it.
#[derive(Default)]
pub(super) struct NoloopWrites {
    writes: KeyMap<ExpectedWrite>,
    /// The reports that have waited, with their final cause.
    released: Vec<Report>,
}

impl NoloopWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn take_released(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.released)
    }

    pub(super) fn expect_write(&mut self, client: u64, hash: u128, since_us: u64) {
        self.forget(hash);
        self.writes.insert(hash, ExpectedWrite { client, since_us, dot: None, waiting: Vec::new() });
    }

    /// Observes any other command whose batch changes the key.
    pub(super) fn on_change(&mut self, options: ClientOptions, hash: u128) {
        if self.writes.get(&hash).is_some_and(|write| write.client != options.client || !options.tracking.is_noloop()) {
            self.forget(hash);
        }
    }

    /// Returns the cause of the write that was expected.
    pub(super) fn forget(&mut self, hash: u128) -> Cause {
        let Some(write) = self.writes.remove(&hash) else { return Cause::Other };
        self.released.extend(write.waiting);
        Cause::Client(write.client)
    }

    pub(super) fn on_written(&mut self, client: u64, hash: u128, dot: Dot) {
        let Some(write) = self.writes.get_mut(&hash).filter(|write| write.client == client) else { return };
        write.dot.get_or_insert(dot);
        for report in std::mem::take(&mut write.waiting) {
            let report = self.attribute(report);
            self.released.extend(report);
        }
    }

    /// Names the client that has caused a report, or keeps the report until that is known.
    pub(super) fn attribute(&mut self, mut report: Report) -> Option<Report> {
        if let Report::Changed { key, cause, .. } = &mut report
            && let Cause::Write(reported) = *cause
            && let Some(write) = self.writes.get_mut(&key.hash)
        {
            let Some(dot) = write.dot else {
                write.waiting.push(report);
                return None;
            };
            if dot == reported {
                *cause = Cause::Client(write.client);
            }
        }
        Some(report)
    }

    pub(super) fn expire(&mut self, now_us: u64) {
        for (_, write) in self.writes.extract_if(|_, write| now_us >= write.since_us + REMEMBERED_US) {
            self.released.extend(write.waiting);
        }
        self.writes.shrink_to(2 * self.writes.len());
    }
}
