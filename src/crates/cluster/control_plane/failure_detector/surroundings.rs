//! The runtime that foca calls into: time, timers, and the changes of this node's state during a call.
//!
//! Invariant: every action that foca requests during a call is in the output or in the timers when the call returns.

use std::time::Duration;

use foca::{Notification, Runtime, Timer};

use super::codec::{Glance, Kind};
use super::identity::Identity;
use super::output::{Notice, Output};
use super::pace::Pace;
use super::timers::Timers;

/// No timer fires for this long after a stall.
const GRACE_US: u64 = 50_000;
/// The minimum interval between two accepted reports that this node is dead.
const RENEW_EVERY_US: u64 = 1_000_000;

/// The failure detector's event counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Local stalls: timers fired much too late.
    pub stalls: u64,
    /// Times that this node was declared dead.
    pub renewals: u64,
    /// Errors that foca's documentation rules out; each indicates a bug in our code.
    pub faults: u64,
}

/// The detector's state outside foca.
pub(super) struct Surroundings {
    pub(super) timers: Timers,
    pub(super) pace: Pace,
    pub(super) is_connected: bool,
    /// At some point during the last call, no member was live.
    pub(super) was_lonely: bool,
    /// This node ran out of sessions during the last call.
    pub(super) is_defunct: bool,
    /// Reports that this node is dead are ignored until this time.
    pub(super) renewed_until_us: u64,
    /// The last tick was late and fired no timers.
    pub(super) has_waited: bool,
    pub(super) counts: Counts,
}

impl Surroundings {
    pub(super) fn new(pace: Pace) -> Self {
        Self {
            timers: Timers::default(),
            pace,
            is_connected: false,
            was_lonely: false,
            is_defunct: false,
            renewed_until_us: 0,
            has_waited: false,
            counts: Counts::default(),
        }
    }

    /// The runtime for one call into foca.
    pub(super) fn recorder<'a>(&'a mut self, now_us: u64, output: &'a mut Output) -> Recorder<'a> {
        Recorder { now_us, surroundings: self, told_by: None, spares_unjudged: false, output }
    }

    /// Handles a local stall. Returns true if the timers are postponed so that queued datagrams are read first. They
    /// are never postponed twice in a row, or a node that is always late would never probe.
    pub(super) fn on_stall(&mut self, now_us: u64) -> bool {
        self.counts.stalls += 1;
        self.pace.on_stall(now_us);
        if self.has_waited {
            return false;
        }
        self.has_waited = true;
        let more_us = self.pace.calm_suspicion_us();
        self.timers.on_stall(now_us, now_us + GRACE_US, more_us);
        true
    }
}

/// Records the actions that foca requests during one call.
pub(super) struct Recorder<'a> {
    now_us: u64,
    surroundings: &'a mut Surroundings,
    /// The sender of the datagram that foca is handling.
    pub(super) told_by: Option<Identity>,
    /// Set when a suspicion times out. foca 2.0 then notifies the member that it is dead even if it refuted in time,
    /// which forces a needless rejoin. The message is dropped unless this call declares the member down.
    pub(super) spares_unjudged: bool,
    output: &'a mut Output,
}

impl Runtime<Identity> for Recorder<'_> {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        let around = &mut *self.surroundings;
        let notice = match notification {
            Notification::MemberUp(member) => Notice::Up(*member),
            Notification::MemberDown(member) => {
                self.spares_unjudged = false;
                Notice::Down(*member)
            }
            Notification::Rename(before, after) => Notice::Replaced { before: *before, after: *after },
            Notification::Active => {
                around.is_connected = true;
                Notice::Connected
            }
            Notification::Idle => {
                around.is_connected = false;
                around.was_lonely = true;
                Notice::Alone
            }
            Notification::Defunct => {
                around.is_connected = false;
                around.is_defunct = true;
                return;
            }
            Notification::Rejoin(own) => {
                around.is_connected = false;
                around.was_lonely = true;
                around.counts.renewals += 1;
                around.renewed_until_us = self.now_us + RENEW_EVERY_US;
                Notice::Renewed { by: self.told_by.unwrap_or(*own) }
            }
        };
        self.output.notify(notice);
    }

    fn send_to(&mut self, to: Identity, bytes: &[u8]) {
        if self.spares_unjudged && Glance::at(bytes).is_some_and(|glance| glance.kind == Kind::TurnUndead) {
            return;
        }
        self.surroundings.pace.on_sent(to, bytes, self.now_us);
        self.output.send(to.address(), bytes);
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        let delay_us = self.surroundings.pace.delay_us(&timer, after, self.now_us);
        self.surroundings.timers.insert(self.now_us + delay_us, timer);
    }
}
