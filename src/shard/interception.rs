//! MONITOR and CLIENT PAUSE on one core. Both see each command before it runs, in `routing/interception.rs`. They share
//! one flag, so that they cost one branch while neither is in use.
//!
//! Invariant: every core has set its flag before MONITOR or CLIENT PAUSE is answered.

use std::collections::{BTreeMap, BTreeSet};

use annulus_engine::Disk;

use super::core::Core;
use super::{Shard, figures};
use crate::commands::Args;
use crate::commands::client_state::ClientState;
use crate::commands::connection::pause::Pause;
use crate::commands::table::Command;
use crate::node::telemetry::metrics::Metric;

/// A core with monitors looks for the other cores' lines this often.
const POLL_US: u64 = 2000;

#[derive(Debug, Default)]
pub(super) struct Interception {
    pub(super) is_active: bool,
    pub(super) pause: Option<Pause>,
    /// The sessions that are monitors.
    pub(super) monitors: BTreeSet<u32>,
    /// The sessions whose scripts are traced, each with the number of that command.
    pub(super) traced: BTreeMap<u32, u64>,
}

impl Interception {
    /// When the core has to run [`Shard::step_interception`], on the steady clock.
    #[inline]
    pub(super) fn deadline_us(&self, now_us: u64) -> Option<u64> {
        if self.monitors.is_empty() { self.pause.map(|pause| pause.until_us) } else { Some(now_us + POLL_US) }
    }
}

impl Core {
    /// Runs this core's part of MONITOR, CLIENT PAUSE or CLIENT UNPAUSE.
    pub(super) fn change_interception(&mut self, command: Command, args: Args<'_>) {
        let (now_us, interception) = (self.now_us(), &mut self.interception);
        match command {
            Command::Monitor => {}
            Command::ClientUnpause => interception.pause = None,
            Command::ClientPause => {
                let new = Pause::parse(args, now_us).expect("checked before it was sent to the cores");
                interception.pause = Some(interception.pause.map_or(new, |old| old.with(new)));
            }
            _ => return,
        }
        interception.is_active = true;
    }

    pub(super) fn set_monitor(&mut self, index: u32, client: &mut ClientState, is_monitor: bool) {
        if std::mem::replace(&mut client.is_monitor, is_monitor) == is_monitor {
            return;
        }
        let monitors = &mut self.interception.monitors;
        if is_monitor {
            tracing::info!(client = client.id, peer = %client.peer, "a client monitors all commands");
            monitors.insert(index);
        } else {
            monitors.remove(&index);
        }
        self.node.monitors.set_has_monitors(self.number, !monitors.is_empty());
        self.counts.set(Metric::Monitors, monitors.len() as u64);
    }

    /// Shows the calls of a session's traced scripts, if it has any.
    pub(super) fn end_script_trace(&mut self, index: u32, client: &ClientState) {
        if self.interception.traced.remove(&index).is_some() {
            self.node.monitors.end_trace(client.id);
        }
    }
}

impl<D: Disk> Shard<D> {
    /// Feeds the monitors, and ends a pause. It runs before replies are sent.
    #[cold]
    pub(super) fn step_interception(&mut self) {
        let Self { core, clients, execution, links, .. } = self;
        for (index, number) in core.interception.traced.clone() {
            let requester = &clients.session(index).requester;
            if requester.client.commands >= number && requester.replies.outstanding() == 0 {
                core.end_script_trace(index, &requester.client);
            }
        }
        if !core.interception.monitors.is_empty() {
            let queue = core.node.monitors.take(core.number);
            clients.feed_monitors(core, &queue);
        }
        core.interception.pause = core.interception.pause.filter(|pause| pause.until_us > core.now_us());
        if core.interception.pause.is_none() {
            clients.release_paused();
            core.interception.is_active = core.node.monitors.is_active() || !core.interception.traced.is_empty();
        }
        if core.counts.get(Metric::ClientsPaused) != clients.paused.len() as u64 {
            core.counts.set(Metric::ClientsPaused, clients.paused.len() as u64);
            figures::publish(core, execution, links);
        }
    }
}
