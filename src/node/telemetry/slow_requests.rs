//! The slowest requests of each core and minute, by their whole duration, for DYN.ADMIN SLOW.
//!
//! Each minute has its own list, so that an outage does not hide the slow requests that follow it.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Mutex;

use annulus_object::Database;

use super::load_history::SECONDS_MAX;

/// A faster request is never kept.
const DURATION_NS_MIN: u64 = 1_000_000;
const PER_MINUTE: usize = 16;
const MINUTE_NS: u64 = 60_000_000_000;
/// The bytes of a key that are kept. Every request that waits holds a copy of them.
const KEY_BYTES_MAX: usize = 48;

/// The command of a request, and the start of its first key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestLabel {
    pub(crate) command: &'static &'static str,
    pub(crate) database: Database,
    key_bytes: Option<u16>,
    key_prefix: [u8; KEY_BYTES_MAX],
}

impl RequestLabel {
    #[inline]
    pub(crate) fn new(command: &'static &'static str, database: Database, key: Option<&[u8]>) -> Self {
        let (mut key_prefix, bytes) = ([0; KEY_BYTES_MAX], key.unwrap_or_default());
        let kept = bytes.len().min(KEY_BYTES_MAX);
        key_prefix[..kept].copy_from_slice(&bytes[..kept]);
        Self { command, database, key_bytes: key.map(|key| u16::try_from(key.len()).unwrap_or(u16::MAX)), key_prefix }
    }

    /// The start of the key, and its whole length.
    pub(crate) fn key(&self) -> Option<(&[u8], usize)> {
        self.key_bytes.map(usize::from).map(|bytes| (&self.key_prefix[..bytes.min(KEY_BYTES_MAX)], bytes))
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SlowRequest {
    pub(crate) label: RequestLabel,
    pub(crate) client: SocketAddr,
    pub(crate) core: u16,
    /// On the steady clock.
    pub(crate) ended_ns: u64,
    pub(crate) duration_ns: u64,
}

/// The duration that a request must exceed to enter a minute's full list.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SlowThreshold {
    duration_ns: u64,
    until_ns: u64,
}

impl SlowThreshold {
    #[inline]
    pub(crate) fn is_exceeded(self, duration_ns: u64, now_ns: u64) -> bool {
        duration_ns >= DURATION_NS_MIN && (duration_ns > self.duration_ns || now_ns >= self.until_ns)
    }
}

/// The requests of each core, ordered by minute.
#[derive(Debug)]
pub(crate) struct SlowRequests(Box<[Mutex<Vec<SlowRequest>>]>);

impl SlowRequests {
    pub(crate) fn new(cores: u16) -> Self {
        Self((0..cores).map(|_| Mutex::default()).collect())
    }

    /// Adds a request, and returns the threshold for the core's next one.
    #[cold]
    pub(crate) fn add(&self, request: SlowRequest) -> SlowThreshold {
        let mut kept = self.0[usize::from(request.core)].lock().expect("a panic ends the process");
        let minute = request.ended_ns / MINUTE_NS;
        let expired = kept.partition_point(|old| old.ended_ns / MINUTE_NS + SECONDS_MAX / 60 < minute);
        kept.drain(..expired);
        let start = kept.partition_point(|old| old.ended_ns / MINUTE_NS < minute);
        let rank = kept[start..].partition_point(|other| other.duration_ns >= request.duration_ns);
        kept.insert(start + rank, request);
        kept.truncate(start + PER_MINUTE);
        let duration_ns = kept.get(start + PER_MINUTE - 1).map_or(0, |fastest| fastest.duration_ns);
        SlowThreshold { duration_ns, until_ns: (minute + 1) * MINUTE_NS }
    }

    /// The requests that have ended since a time, the slowest first.
    pub(crate) fn since(&self, since_ns: u64) -> Vec<SlowRequest> {
        let all = self.0.iter().flat_map(|core| core.lock().expect("a panic ends the process").clone());
        let mut requests: Vec<_> = all.filter(|request| request.ended_ns >= since_ns).collect();
        requests.sort_by_key(|request| Reverse(request.duration_ns));
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_minute_keeps_its_slowest_requests_until_it_expires() {
        let (slow, mut threshold) = (SlowRequests::new(1), SlowThreshold::default());
        let (label, client) = (RequestLabel::new(&"get", Database::ZERO, None), ([127, 0, 0, 1], 1).into());
        for (minute, step) in (0..40).flat_map(|minute| (0..100).map(move |step| (minute, step))) {
            let duration_ns = ((39 - minute) * 100 + step * 37 % 100) * 1_000_000;
            let ended_ns = minute * MINUTE_NS + step;
            if threshold.is_exceeded(duration_ns, ended_ns) {
                threshold = slow.add(SlowRequest { label, client, core: 0, ended_ns, duration_ns });
            }
        }
        assert!(slow.since(39 * MINUTE_NS).iter().map(|kept| kept.duration_ns / 1_000_000).eq((84..100).rev()));
        assert_eq!(slow.since(0).len(), 16 * PER_MINUTE);
    }
}
