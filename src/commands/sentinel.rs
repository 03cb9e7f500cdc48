//! SENTINEL: emulates Redis Sentinel, so that clients without cluster support find a live node.
//!
//! Redis Sentinel tells clients the current master. Here every node accepts every command, so each node names itself.
//! When it dies, its clients ask the next node in their list, which names itself. A joining or leaving node names
//! another one. A node that cannot serve names none, so that the client asks the next. It also closes the connections
//! of hosts that have asked it before (`clients::close_idle`), as Redis Sentinel kills the clients of a demoted master.
//!
//! Some clients (Jedis, Lettuce) ask only once, and then wait for a `+switch-master` message. Every surviving node
//! publishes one when another node is lost.
//!
//! Invariant: clients are sent only to nodes that are known to be reachable.

use std::net::SocketAddr;

use annulus_cluster::control_plane::membership::Role;
use annulus_net::resp::{Protocol, writer};

use super::Args;
use super::session::SessionCommand;
use super::table::Command;
use crate::node::Node;
use crate::node::view::cluster_view::{ClusterView, MemberView};
use crate::node::view::topology;

/// The master name in Redis' manual, which many programs use.
const USUAL_NAME: &str = "mymaster";

/// The channel on which a new master is announced.
pub const SWITCHED: &[u8] = b"+switch-master";

/// A node as clients reach it.
struct Instance {
    host: String,
    port: u16,
    id: String,
}

/// SENTINEL's subcommands.
pub fn run(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) {
    let (node, protocol) = (context.node, context.client.protocol);
    let view = node.view.get();
    let mut living: Vec<Instance> =
        living(&view).filter_map(|member| instance(node, &view, member, context.client.local)).collect();
    if living.is_empty() || view.cannot_serve().is_some() {
        return write_no_master(command, context, args, &view);
    }
    if matches!(command, Command::SentinelGetMasterAddrByName | Command::SentinelMaster | Command::SentinelMasters) {
        node.health.note_sentinel_client(context.client.peer.ip());
    }
    let out = &mut *context.out;
    let (master, others) = (living.remove(0), living);
    // Every master name means this cluster.
    let asked = args.get(2).map(|name| String::from_utf8_lossy(name).into_owned()).unwrap_or_default();
    match command {
        Command::SentinelGetMasterAddrByName => {
            writer::array_header(out, 2);
            writer::bulk(out, master.host.as_bytes());
            writer::bulk(out, master.port.to_string().as_bytes());
        }
        Command::SentinelMaster => write_master(out, protocol, (&master, &asked), others.len()),
        Command::SentinelMasters => {
            let names = names(node);
            writer::array_header(out, names.len());
            names.into_iter().for_each(|name| write_master(out, protocol, (&master, name), others.len()));
        }
        Command::SentinelReplicas | Command::SentinelSlaves => write_others(out, protocol, &others, "slave"),
        Command::SentinelSentinels => write_others(out, protocol, &others, "sentinel"),
        Command::SentinelMyId => writer::bulk(out, master.id.as_bytes()),
        Command::SentinelCkQuorum => {
            let count = 1 + others.len();
            let text = format!("OK {count} usable Sentinels. Quorum and failover authorization can be reached");
            writer::simple(out, &text);
        }
        other => unreachable!("{other:?} is answered elsewhere"),
    }
}

/// The replies when no serving node is known. They are not errors: client libraries then ask the next Sentinel, whereas
/// some give up on an error.
fn write_no_master(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>, view: &ClusterView) {
    let (node, protocol, out) = (context.node, context.client.protocol, &mut *context.out);
    let Some(own) = view.member(view.own).and_then(|own| instance(node, view, own, context.client.local)) else {
        return writer::error(out, "ERR no node that serves is known");
    };
    let write_down = |out: &mut Vec<u8>, name: &str| {
        let figures = [("num-other-sentinels", "0"), ("num-slaves", "0"), ("quorum", "1")];
        write_instance(out, protocol, (&own, name, "master,s_down,o_down"), &figures);
    };
    match command {
        Command::SentinelGetMasterAddrByName => writer::null_array(out, protocol),
        Command::SentinelMaster => write_down(out, &String::from_utf8_lossy(args[2])),
        Command::SentinelMasters => {
            writer::array_header(out, names(node).len());
            names(node).into_iter().for_each(|name| write_down(out, name));
        }
        Command::SentinelReplicas | Command::SentinelSlaves | Command::SentinelSentinels => {
            writer::array_header(out, 0)
        }
        Command::SentinelMyId => writer::bulk(out, own.id.as_bytes()),
        Command::SentinelCkQuorum => {
            let why = view.cannot_serve().unwrap_or("no node that serves is known");
            writer::error(out, &format!("NOQUORUM 1 usable Sentinels: {why}"));
        }
        other => unreachable!("{other:?} is answered elsewhere"),
    }
}

/// The `+switch-master` messages about a lost member, for a client connected to `local`: one per master name, with the
/// old and the new address. There are none unless a majority is reachable, because this node may be the partitioned
/// one.
pub fn switched(node: &Node, view: &ClusterView, lost: &MemberView, local: SocketAddr) -> Vec<String> {
    let answering = view.active().filter(|member| member.is_up).count();
    let before = instance(node, view, lost, local);
    let now = living(view).find_map(|member| instance(node, view, member, local));
    match (before, now) {
        (Some(before), Some(now)) if 2 * answering > view.active().count() => {
            let text = |name| format!("{name} {} {} {} {}", before.host, before.port, now.host, now.port);
            names(node).into_iter().map(text).collect()
        }
        _ => Vec::new(),
    }
}

/// The master's names: the cluster's, and the usual one.
fn names(node: &Node) -> Vec<&str> {
    let own_name = node.config.cluster.as_ref().map(|cluster| cluster.name.as_str());
    own_name.filter(|name| *name != USUAL_NAME).into_iter().chain([USUAL_NAME]).collect()
}

/// A member's address and id, for a client connected to `local`.
fn instance(node: &Node, view: &ClusterView, member: &MemberView, local: SocketAddr) -> Option<Instance> {
    let (host, port) = topology::base_port(view, node, member, local)?;
    Some(Instance { host, port, id: topology::core_id(&node.cluster_id, member.node.raw(), 0) })
}

/// The reachable serving members, in node id order from this node on, wrapping around. So non-serving nodes do not all
/// name the same master.
fn living(view: &ClusterView) -> impl Iterator<Item = &MemberView> {
    let behind = view.members.partition_point(|member| member.node < view.own);
    let (before, from_own) = view.members.split_at(behind);
    let owns = |member: &MemberView| member.role == Role::Active || (view.is_alone() && view.has_owners());
    let serves = move |member: &&MemberView| member.is_up && view.health.answers(member.node) && owns(member);
    from_own.iter().chain(before).filter(serves)
}

fn write_master(out: &mut Vec<u8>, protocol: Protocol, (master, name): (&Instance, &str), others: usize) {
    let others = others.to_string();
    let figures = [("num-other-sentinels", others.as_str()), ("num-slaves", &others), ("quorum", "1")];
    write_instance(out, protocol, (master, name, "master"), &figures);
}

fn write_others(out: &mut Vec<u8>, protocol: Protocol, others: &[Instance], flags: &str) {
    writer::array_header(out, others.len());
    for other in others {
        let name = format!("{}:{}", other.host, other.port);
        write_instance(out, protocol, (other, &name, flags), &[("master-link-status", "ok")]);
    }
}

fn write_instance(
    out: &mut Vec<u8>,
    protocol: Protocol,
    (instance, name, flags): (&Instance, &str, &str),
    more: &[(&str, &str)],
) {
    let port = instance.port.to_string();
    let fields = [("name", name), ("ip", &instance.host), ("port", &port), ("runid", &instance.id), ("flags", flags)];
    writer::map_header(out, protocol, fields.len() + more.len());
    for (field, value) in fields.iter().chain(more) {
        writer::bulk(out, field.as_bytes());
        writer::bulk(out, value.as_bytes());
    }
}
