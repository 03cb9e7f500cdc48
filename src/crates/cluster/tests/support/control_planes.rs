//! Runs control planes in virtual time, for the scripts and for the simulator's `--scale`. The caller carries out their
//! effects, and so decides what the network does.
//!
//! Invariants: inputs of the same instant arrive in the order in which they were scheduled. A node gets a tick exactly
//! when it asks for one. After a stall it first reads the input that arrived meanwhile.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::node::{ControlNode, NodeEffects, NodeEvent};
use annulus_cluster::data_plane::event::Now;

/// The wall clock at the start.
const BEGIN_MS: u64 = 1_800_000_000_000;

/// An input on its way to a node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    Datagram(Box<[u8]>),
    Message { from: NodeId, bytes: Box<[u8]> },
    Unreachable { peer: NodeId },
    Tick,
}

impl Arrival {
    pub(crate) fn event(&self) -> NodeEvent<'_> {
        match self {
            Self::Datagram(bytes) => NodeEvent::Datagram(bytes),
            Self::Message { from, bytes } => NodeEvent::Message { from: *from, bytes },
            Self::Unreachable { peer } => NodeEvent::Unreachable { peer: *peer },
            Self::Tick => NodeEvent::Tick,
        }
    }
}

struct Process {
    control: Box<ControlNode>,
    tick_us: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Stall {
    pub until_us: u64,
    /// Input that arrives meanwhile is lost.
    pub is_deaf: bool,
}

/// The running nodes, and their event queue.
#[derive(Default)]
pub(crate) struct ControlPlanes {
    pub stalls: BTreeMap<NodeId, Stall>,
    /// How far a node's wall clock is off.
    pub skews_ms: BTreeMap<NodeId, i64>,
    processes: BTreeMap<NodeId, Process>,
    /// By time and sequence number.
    queue: BTreeMap<(u64, u64), (NodeId, Arrival)>,
    sequence: u64,
}

impl ControlPlanes {
    pub(crate) fn start(&mut self, node: NodeId, control: ControlNode) {
        self.processes.insert(node, Process { control: Box::new(control), tick_us: u64::MAX });
    }

    pub(crate) fn kill(&mut self, node: NodeId) {
        self.processes.remove(&node);
    }

    /// A node's control plane, while it runs.
    pub(crate) fn get(&self, node: NodeId) -> Option<&ControlNode> {
        self.processes.get(&node).map(|process| &*process.control)
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (NodeId, &ControlNode)> {
        self.processes.iter().map(|(node, process)| (*node, &*process.control))
    }

    pub(crate) fn schedule(&mut self, at_us: u64, to: NodeId, arrival: Arrival) {
        self.sequence += 1;
        self.queue.insert((at_us, self.sequence), (to, arrival));
    }

    /// Removes the next input that a node reads up to `until_us`, and returns it with its time.
    pub(crate) fn next_arrival(&mut self, until_us: u64) -> Option<(u64, NodeId, Arrival)> {
        loop {
            let first = self.queue.first_entry().filter(|first| first.key().0 <= until_us)?;
            let ((at_us, _), (node, arrival)) = first.remove_entry();
            let Some(process) = self.processes.get_mut(&node) else { continue };
            match (self.stalls.get(&node).filter(|stall| stall.until_us > at_us), &arrival) {
                (Some(stall), Arrival::Tick) => {
                    process.tick_us = stall.until_us + 1;
                    self.schedule(stall.until_us + 1, node, arrival);
                }
                (Some(stall), _) if stall.is_deaf => {}
                (Some(stall), _) => self.schedule(stall.until_us, node, arrival),
                (None, Arrival::Tick) if process.tick_us != at_us => {}
                (None, Arrival::Tick) => {
                    process.tick_us = u64::MAX;
                    return Some((at_us, node, arrival));
                }
                (None, _) => return Some((at_us, node, arrival)),
            }
        }
    }

    /// The caller carries out the effects, and then calls [`Self::schedule_tick`].
    pub(crate) fn handle(&mut self, now_us: u64, node: NodeId, event: NodeEvent<'_>, effects: &mut NodeEffects) {
        let skew_ms = self.skews_ms.get(&node).copied().unwrap_or_default();
        let now = Now { unix_ms: (BEGIN_MS + now_us / 1000).saturating_add_signed(skew_ms), steady_us: now_us };
        self.processes.get_mut(&node).expect("the node runs").control.on_event(now, event, effects);
    }

    pub(crate) fn schedule_tick(&mut self, now_us: u64, node: NodeId) {
        let process = self.processes.get_mut(&node).expect("the node runs");
        let due_us = process.control.next_due_us().map_or(u64::MAX, |due_us| due_us.max(now_us));
        if due_us < process.tick_us {
            process.tick_us = due_us;
            self.schedule(due_us, node, Arrival::Tick);
        }
    }
}
