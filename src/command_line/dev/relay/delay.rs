//! The timed queue of one direction of a link.
//!
//! Invariant: packets leave in the order of their arrival, each once the link's current delay has passed since then.

use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The capacity of a queue. At a round trip of 150 ms it lets a stream carry 200 MB a second.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a queued packet besides its bytes.
const PACKET_OVERHEAD: usize = 64;

/// Delayed packets, with the times of their arrival.
#[derive(Debug, Default)]
pub(super) struct DelayQueue {
    packets: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
}

impl DelayQueue {
    pub(crate) fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX
    }

    pub(crate) fn push(&mut self, now: Instant, packet: &[u8]) {
        self.bytes += packet.len() + PACKET_OVERHEAD;
        self.packets.push_back((now, packet.to_vec()));
    }

    pub(crate) fn pop_due(&mut self, now: Instant, delay: Duration) -> Option<Vec<u8>> {
        let (_, packet) = self.packets.pop_front_if(|(arrived, _)| *arrived + delay <= now)?;
        self.bytes -= packet.len() + PACKET_OVERHEAD;
        Some(packet)
    }

    /// The time until the next packet is due, but at most the interval in which a thread looks for changes.
    pub(crate) fn wait(&self, now: Instant, delay: Duration) -> Duration {
        let next = self.packets.front().map(|(arrived, _)| (*arrived + delay).saturating_duration_since(now));
        next.unwrap_or(super::LOOK).min(super::LOOK)
    }
}

/// Waits until a socket is readable. A socket's own timeout would not do: the kernel rounds it up to its tick.
pub(super) fn is_readable_within(socket: &impl AsFd, timeout: Duration) -> bool {
    let timeout = Timespec::try_from(timeout).expect("a wait is short");
    poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&timeout)).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_packet_waits_for_the_delay_once() {
        let (start, ms, mut queue) = (Instant::now(), Duration::from_millis, DelayQueue::default());
        queue.push(start, b"a");
        queue.push(start + ms(1), b"b");
        queue.push(start + ms(30), b"c");
        assert_eq!((queue.pop_due(start + ms(39), ms(40)), queue.wait(start + ms(39), ms(40))), (None, ms(1)));
        assert_eq!(queue.pop_due(start + ms(40), ms(40)).unwrap(), b"a");
        assert_eq!(queue.pop_due(start + ms(41), ms(40)).unwrap(), b"b");
        assert_eq!(queue.wait(start + ms(41), ms(40)), ms(29));
        assert_eq!(queue.pop_due(start + ms(41), Duration::ZERO).unwrap(), b"c", "healing ends the wait");
        queue.push(start, &vec![0; BYTES_MAX]);
        assert!(!queue.has_room() && queue.pop_due(start, Duration::ZERO).is_some() && queue.has_room());
    }
}
