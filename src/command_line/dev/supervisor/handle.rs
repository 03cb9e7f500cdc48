//! The running cluster as the console and the demo use it: its nodes' states, their faults, and connections to them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Serialize;

use super::{Cluster, Member, credentials};
use crate::command_line::admin::{self, AdminError, Client, Credentials};
use crate::command_line::dev::command::{self, Command, Order, Scope};
use crate::command_line::dev::status::Watch;

/// Longer than a node's own deadlines, so that a client sees its refusals.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// A node's worst fault, from the mildest on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeCondition {
    Up,
    Slow,
    Cut,
    Starting,
    Paused,
    Killed,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct NodeView {
    pub index: usize,
    pub id: Option<String>,
    port: u16,
    pub state: NodeCondition,
    /// Its side of a split: nodes that are separated from the same others share a number.
    group: Option<usize>,
    #[serde(skip)]
    pub separated_from: BTreeSet<usize>,
}

pub(in crate::command_line::dev) struct ClusterHandle {
    cluster: Arc<Mutex<Cluster>>,
    pub watch: Watch,
    pub has_relay: bool,
    endpoints: Vec<SocketAddr>,
    credentials: Credentials,
    /// Shown while the cluster is locked, as it is for the whole restart of a node.
    last_views: Mutex<Vec<NodeView>>,
}

impl ClusterHandle {
    pub(super) fn new(shared: &Arc<Mutex<Cluster>>, watch: &Watch) -> Self {
        let mut cluster = shared.lock().expect("no thread panics with it");
        Self {
            cluster: Arc::clone(shared),
            watch: watch.clone(),
            has_relay: cluster.relay.is_some(),
            endpoints: cluster.plan.iter().map(|node| node.listen).collect(),
            credentials: credentials(&cluster.options),
            last_views: Mutex::new(cluster.views(watch)),
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.endpoints.len()
    }

    /// Never waits for a fault command.
    pub(crate) fn nodes(&self) -> Vec<NodeView> {
        if let Ok(mut cluster) = self.cluster.try_lock() {
            *self.last_views() = cluster.views(&self.watch);
        }
        self.last_views().clone()
    }

    fn last_views(&self) -> MutexGuard<'_, Vec<NodeView>> {
        self.last_views.lock().expect("no thread panics with it")
    }

    /// Connects as `default`, with the password that `annulus admin` would use.
    pub(crate) fn connect(&self, node: usize) -> Result<Client, AdminError> {
        admin::log_in(&self.endpoints[node].to_string(), &self.credentials, REPLY_TIMEOUT)
    }

    pub(crate) fn tell(&self, command: Command) -> Result<(), String> {
        self.change(|cluster| cluster.carry_out(Order { scope: Scope::Node, command }))
    }

    pub(crate) fn split(&self, sides: &[Vec<usize>; 2]) -> Result<(), String> {
        command::split(sides)?.into_iter().try_for_each(|command| self.tell(command))
    }

    /// Ends every fault of every node and zone.
    pub(crate) fn heal_all(&self) -> Result<(), String> {
        self.change(|cluster| {
            for node in 0..cluster.nodes.len() {
                if let Some(of_zone) = cluster.nodes[node].links.iter().find(|link| link.scope == Scope::Zone) {
                    cluster.carry_out(Order { scope: Scope::Zone, command: Command::Heal(of_zone.command.node()) })?;
                }
                if cluster.nodes[node].condition() != NodeCondition::Up || !cluster.nodes[node].links.is_empty() {
                    cluster.carry_out(Order { scope: Scope::Node, command: Command::Heal(node) })?;
                }
            }
            Ok(())
        })
    }

    fn change(&self, change: impl FnOnce(&mut Cluster) -> Result<(), String>) -> Result<(), String> {
        let mut cluster = self.cluster.lock().expect("no thread panics with it");
        let result = change(&mut cluster);
        *self.last_views() = cluster.views(&self.watch);
        result
    }
}

impl Cluster {
    fn views(&mut self, watch: &Watch) -> Vec<NodeView> {
        let mut groups = Vec::new();
        let view = |(index, member): (usize, &mut Member)| {
            let other_end = |link: &Order| match link.command {
                Command::Separate(one, other) => Some(if one == index { other } else { one }),
                _ => None,
            };
            let separated_from: BTreeSet<usize> = member.links.iter().filter_map(other_end).collect();
            if !separated_from.is_empty() && !groups.contains(&separated_from) {
                groups.push(separated_from.clone());
            }
            let reported = if watch.of(index).is_some() { NodeCondition::Up } else { NodeCondition::Starting };
            NodeView {
                index,
                id: watch.id_of(index),
                port: self.plan[index].listen.port(),
                state: member.condition().max(reported),
                group: groups.iter().position(|group| *group == separated_from),
                separated_from,
            }
        };
        self.nodes.iter_mut().enumerate().map(view).collect()
    }
}

impl Member {
    fn condition(&mut self) -> NodeCondition {
        let of_link = |link: &Order| match link.command {
            Command::Cut(..) => NodeCondition::Cut,
            Command::Slow(..) => NodeCondition::Slow,
            _ => NodeCondition::Up,
        };
        match self.running().is_some() {
            false => NodeCondition::Killed,
            true if self.is_paused => NodeCondition::Paused,
            true => self.links.iter().map(of_link).max().unwrap_or(NodeCondition::Up),
        }
    }
}
