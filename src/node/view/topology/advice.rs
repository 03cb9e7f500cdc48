//! Decides whether to redirect a client with MOVED, and where to.
//!
//! Invariant: a client is never redirected to the endpoint that it asked, or to an unreachable node while a replica is
//! reachable.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use annulus_cluster::base::ids::PartitionId;
use annulus_cluster::control_plane::membership::Announced;
use annulus_cluster::placement::route::Routes;

use super::usable;
use crate::config::Announce;
use crate::node::Node;
use crate::node::core_map::CoreMap;
use crate::node::slot;
use crate::node::view::cluster_view::{ClusterView, MemberView};
use crate::node::view::coverage::{first_up_core, reachable};

/// This node's host, as reported to a client that connected to `local`.
pub fn host_reached(node: &Node, local: SocketAddr) -> String {
    if let Some(host) = &node.config.announce_host {
        return host.clone();
    }
    let is_usable = |ip: &IpAddr| !ip.is_unspecified();
    let reached = local.ip().to_canonical();
    let fallback = if reached.is_ipv4() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { IpAddr::V6(Ipv6Addr::LOCALHOST) };
    let known = [reached, node.listen.ip().to_canonical()].into_iter().find(is_usable);
    known.unwrap_or(fallback).to_string()
}

/// Another node's host for clients: its announced client host, else its peer host or address. `None` if none is usable;
/// the caller then uses the host by which this node was reached.
pub(super) fn host_of(member: &MemberView, announced: &Announced) -> Option<String> {
    let address = member.address.map(|address| address.ip().to_canonical()).filter(|ip| !ip.is_unspecified());
    let told = usable(&announced.clients.host).or_else(|| usable(&announced.peers.host)).map(str::to_owned);
    told.or_else(|| address.map(|ip| ip.to_string()))
}

/// Whether a core of this node has a replica of a partition, and so serves its reads after READONLY. `map` is this
/// node's.
pub fn is_owner(view: &ClusterView, map: &CoreMap, partition: PartitionId, core: u16) -> bool {
    map.core_of(partition) == core && view.routes.owners(partition).contains(&view.own)
}

/// The MOVED target for a slot, as `HOST:PORT`. `None` if this core is the primary, or cores are not announced.
/// `local` is the address that the client connected to.
pub fn advice(view: &ClusterView, node: &Node, local: SocketAddr, slot: u16, core: u16) -> Option<String> {
    let partitions = node.map.partitions();
    let partition = slot::partition(slot, partitions);
    if node.config.announce != Announce::Core {
        return None;
    }
    let target = first_up_core(view, &node.map, partition);
    if target.node == view.own {
        return (target.core != core).then(|| endpoint(node, local, target.core));
    }
    let member = view.member(target.node)?;
    let announced = reachable(member, partitions)?;
    let host = host_of(member, announced).unwrap_or_else(|| host_reached(node, local));
    Some(format!("{host}:{}", announced.clients.port + 1 + target.core))
}

/// A member's host and base port; `None` until it has announced them.
pub fn base_port(view: &ClusterView, node: &Node, member: &MemberView, local: SocketAddr) -> Option<(String, u16)> {
    if member.node == view.own {
        return Some((host_reached(node, local), node.config.announced_port()));
    }
    let announced = member.announced.as_ref()?;
    let host = host_of(member, announced).unwrap_or_else(|| host_reached(node, local));
    Some((host, announced.clients.port))
}

/// Where a core of this node is reached, for a client that reached `local`.
pub fn endpoint(node: &Node, local: SocketAddr, core: u16) -> String {
    format!("{}:{}", host_reached(node, local), node.config.announced_port() + 1 + core)
}
