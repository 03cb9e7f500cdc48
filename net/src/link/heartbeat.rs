//! The link's heartbeat: pings and pongs (`answer`) that detect a dead peer.
//!
//! After sending a message or a ping, the link awaits any byte from the peer. A pong awaits nothing; otherwise two idle
//! ends would ping each other forever.
//!
//! Invariant: at most one ping is sent between two receives, because TCP delivers in order or not at all.

use super::Standing;
use crate::limits::LinkLimits;

#[derive(Debug, Default)]
pub(super) struct Heartbeat {
    heard_us: u64,
    /// The time since which a response has been awaited.
    awaited_since_us: Option<u64>,
    is_asked: bool,
    /// The number of a ping that is waiting to be sent.
    ping: Option<u32>,
    pings: u32,
    /// The number of a pong that is waiting to be sent.
    answer: Option<u32>,
    sending_since_us: u64,
}

impl Heartbeat {
    pub(super) fn new(now_us: u64) -> Self {
        Self { heard_us: now_us, sending_since_us: now_us, ..Self::default() }
    }

    pub(super) fn has_output(&self) -> bool {
        self.ping.is_some() || self.answer.is_some()
    }

    pub(super) fn take_ping(&mut self) -> Option<u32> {
        self.ping.take()
    }

    pub(super) fn take_answer(&mut self) -> Option<u32> {
        self.answer.take()
    }

    pub(super) fn is_asked(&self) -> bool {
        self.is_asked
    }

    pub(super) fn on_sending(&mut self, now_us: u64, has_messages: bool) {
        self.sending_since_us = now_us;
        if has_messages {
            self.awaited_since_us.get_or_insert(now_us);
        }
    }

    /// A send that blocked and then completed shows that the peer is reading. A fast send shows nothing: the kernel
    /// also buffers bytes for a dead node.
    pub(super) fn on_sent(&mut self, now_us: u64, limits: &LinkLimits) {
        if now_us.saturating_sub(self.sending_since_us) >= limits.slow_send_us
            && let Some(since_us) = &mut self.awaited_since_us
        {
            *since_us = now_us.max(*since_us);
        }
    }

    pub(super) fn on_heard(&mut self, now_us: u64) {
        self.heard_us = now_us;
        self.awaited_since_us = None;
        self.is_asked = false;
        self.ping = None;
    }

    /// One pong for the newest ping also answers the earlier ones.
    pub(super) fn on_ping(&mut self, number: u32) {
        self.answer = Some(number);
    }

    pub(super) fn tick(&mut self, now_us: u64, limits: &LinkLimits) -> Standing {
        let awaited_us = self.awaited_since_us.map(|since_us| now_us.saturating_sub(since_us));
        if awaited_us.is_some_and(|awaited_us| awaited_us >= limits.dead_us) {
            return Standing::Dead;
        }
        let is_due = awaited_us.is_some_and(|awaited_us| awaited_us >= limits.ask_awaited_us)
            || now_us.saturating_sub(self.heard_us) >= limits.ask_idle_us;
        if is_due && !self.is_asked {
            self.is_asked = true;
            self.ping = Some(self.pings);
            self.pings = self.pings.wrapping_add(1);
            self.awaited_since_us.get_or_insert(now_us);
        }
        if self.is_asked { Standing::Doubtful } else { Standing::Alive }
    }
}
