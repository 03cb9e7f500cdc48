//! MONITOR and CLIENT PAUSE on one core. Both see each command before it runs, in `routing/interception.rs`. They share
//! one flag, so that they cost one branch while neither is in use.
//!
//! Invariant: every core has set its flag before MONITOR or CLIENT PAUSE is answered.

use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use crate::commands::Args;
use crate::commands::client_state::ClientState;
use crate::commands::connection::pause::Pause;
use crate::commands::table::Command;
use crate::node::telemetry::metrics::Metric;

/// A core with monitors looks for the other cores' lines this often.
const POLL_US: u64 = 2000;

#[derive(Debug, Default)]
pub(in crate::shard) struct Interception {
    pub(in crate::shard) is_active: bool,
    pub(in crate::shard) pause: Option<Pause>,
    /// The sessions that are monitors.
    pub(in crate::shard) monitors: BTreeSet<u32>,
    /// The sessions whose scripts are traced, each with the number of that command.
    pub(in crate::shard) traced: BTreeMap<u32, u64>,
}

impl Interception {
    /// When the core has to run `Shard::step_interception`, on the steady clock.
    #[inline]
    pub(in crate::shard) fn deadline_us(&self, now_us: u64) -> Option<u64> {
        if self.monitors.is_empty() { self.pause.map(|pause| pause.until_us) } else { Some(now_us + POLL_US) }
    }
}

impl Core {
    /// Runs this core's part of MONITOR, CLIENT PAUSE or CLIENT UNPAUSE.
    pub(in crate::shard) fn change_interception(&mut self, command: Command, args: Args<'_>) {
        let now_us = self.now_us();
        let interception = &mut self.interception;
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

    pub(in crate::shard) fn set_monitor(&mut self, index: u32, client: &mut ClientState, is_monitor: bool) {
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
    pub(in crate::shard) fn end_script_trace(&mut self, index: u32, client: &ClientState) {
        if self.interception.traced.remove(&index).is_some() {
            self.node.monitors.end_trace(client.id);
        }
    }
}
