//! SENTINEL: emulates Redis Sentinel, so that clients without cluster support find a live node.
//!
//! Redis Sentinel tells clients the current master. Here every node accepts every command, so each client gets its own
//! master, by rendezvous hashing of its IP address (Thaler and Ravishankar, 1998). The answer changes only when that
//! node is lost or demoted, or a node with a higher score appears: redis-py drops its connections on every change.
//!
//! The name [`QUEUES_NAME`] is the exception: all its clients get the same master. Transactions on the same keys then share
//! their batches on one node, and do not compete for locks.
//!
//! A node that cannot serve names none, so that the client asks the next. It also closes the connections of the hosts
//! of Sentinel clients (`clients::close_idle`), as Redis Sentinel kills the clients of a former master. It knows these
//! hosts because they have asked it, or because the node that they asked has sent it a referral.
//!
//! Some clients (Jedis, Lettuce) ask only once, and then wait for a `+switch-master` message.
//!
//! Invariant: clients are sent only to nodes that are known to be reachable.

use std::cmp::Reverse;
use std::hash::Hasher;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::placement::route::Routes;
use annulus_net::resp::{Protocol, writer};
use siphasher::sip::SipHasher13;

use crate::commands::Args;
use crate::commands::client_state::ClientState;
use crate::commands::session::SessionCommand;
use crate::commands::table::Command;
use crate::config::runtime::SentinelMaster;
use crate::node::Node;
use crate::node::view::cluster_view::{ClusterView, MemberView};
use crate::node::view::topology;

/// The master name in Redis' manual, which many programs use.
const USUAL_NAME: &str = "mymaster";

/// The master name whose clients all get the same node.
const QUEUES_NAME: &str = "queues";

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
    let local = context.client.local;
    let describe = |member: &MemberView| instance(node, &view, member, local);
    let master_of = |name: &str| {
        let member = master_named(&view, context.runtime.sentinel_master, name, context.client.peer.ip())?;
        Some((member.node, describe(member)?))
    };
    // Every master name means this cluster.
    let asked = args.get(2).map(|name| String::from_utf8_lossy(name).into_owned()).unwrap_or_default();
    let Some((chosen, master)) = master_of(&asked) else {
        return write_no_master(command, context, args, &view);
    };
    let all_but = |except| living(&view).filter(|member| member.node != except).filter_map(describe).collect();
    let others: Vec<Instance> = all_but(chosen);
    let out = &mut *context.out;
    match command {
        Command::SentinelGetMasterAddrByName => {
            writer::array_header(out, 2);
            writer::bulk(out, master.host.as_bytes());
            writer::bulk(out, master.port.to_string().as_bytes());
        }
        Command::SentinelMaster => write_master(out, protocol, (&master, &asked), others.len()),
        Command::SentinelMasters => {
            let masters: Vec<_> = names(node).into_iter().filter_map(|name| Some((master_of(name)?.1, name))).collect();
            writer::array_header(out, masters.len());
            masters.iter().for_each(|(master, name)| write_master(out, protocol, (master, name), others.len()));
        }
        Command::SentinelReplicas | Command::SentinelSlaves => write_others(out, protocol, &others, "slave"),
        Command::SentinelSentinels => write_others(out, protocol, &all_but(view.own), "sentinel"),
        Command::SentinelMyId => writer::bulk(out, topology::core_id(&node.cluster_id, view.own.raw(), 0).as_bytes()),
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

/// The master of a name for the clients on a host; `None` if this node cannot serve, or knows no node that does.
pub(crate) fn master_named<'v>(
    view: &'v ClusterView,
    preferred: SentinelMaster,
    name: &str,
    host: IpAddr,
) -> Option<&'v MemberView> {
    if name == QUEUES_NAME {
        master(view, SentinelMaster::Any, Ipv4Addr::UNSPECIFIED.into())
    } else {
        master(view, preferred, host)
    }
}

fn master(view: &ClusterView, preferred: SentinelMaster, host: IpAddr) -> Option<&MemberView> {
    let own_zone = view.member(view.own).map(|own| own.zone);
    let rank = |member: &&MemberView| {
        let is_own = preferred == SentinelMaster::Own && member.node == view.own;
        let is_far = preferred != SentinelMaster::Any && Some(member.zone) != own_zone;
        (
            view.health.withdrawn.contains(&member.node),
            !is_own,
            view.routes.is_demoted(member.node),
            is_far,
            Reverse(score(member.node, host)),
        )
    };
    living(view).min_by_key(rank).filter(|_| view.cannot_serve().is_none())
}

/// The rendezvous score of a node for a host. It is the same on all nodes.
fn score(node: NodeId, host: IpAddr) -> u64 {
    let address = match host {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let mut hasher = SipHasher13::new_with_keys(node.raw(), 0);
    hasher.write(&address.octets());
    hasher.finish()
}

/// Whether a client may have another master in one view than in the other.
pub(crate) fn may_switch(before: &ClusterView, view: &ClusterView) -> bool {
    let candidates = |view: &ClusterView| -> Vec<_> {
        living(view).map(|member| (member.node, member.zone, view.routes.is_demoted(member.node))).collect()
    };
    candidates(before) != candidates(view) || before.health.withdrawn != view.health.withdrawn
}

/// The `+switch-master` messages that send a client to its masters. `old_master` gives the one that it has had for a name.
pub(crate) fn switched_from<'v>(
    node: &Node,
    view: &ClusterView,
    preferred: SentinelMaster,
    old_master: impl Fn(&str) -> Option<&'v MemberView>,
    client: &ClientState,
) -> Vec<String> {
    let message = |name| {
        let new = master_named(view, preferred, name, client.peer.ip())?;
        switch_message(node, view, name, (old_master(name)?, new), client.local)
    };
    names(node).into_iter().filter_map(message).collect()
}

/// The `+switch-master` messages about a lost member under `sentinel-master = "self"`, for a client connected to
/// `local`.
pub fn switched(node: &Node, view: &ClusterView, lost: &MemberView, local: SocketAddr) -> Vec<String> {
    let message = |name| {
        let new = master_named(view, SentinelMaster::Own, name, local.ip())?;
        switch_message(node, view, name, (lost, new), local)
    };
    names(node).into_iter().filter_map(message).collect()
}

/// The message with a name's old and new address. There is none unless a majority is reachable, because this node may be
/// the partitioned one.
fn switch_message(
    node: &Node,
    view: &ClusterView,
    name: &str,
    (old, new): (&MemberView, &MemberView),
    local: SocketAddr,
) -> Option<String> {
    let answering = view.active().filter(|member| member.is_up).count();
    if new.node == old.node || 2 * answering <= view.active().count() {
        return None;
    }
    let old = instance(node, view, old, local)?;
    let new = instance(node, view, new, local)?;
    Some(format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port))
}

/// The master's names: the cluster's, the usual one, and that for job queues.
pub(crate) fn names(node: &Node) -> Vec<&str> {
    let fixed = [USUAL_NAME, QUEUES_NAME];
    let own_name = node.config.cluster.as_ref().map(|cluster| cluster.name.as_str());
    own_name.filter(|name| !fixed.contains(name)).into_iter().chain(fixed).collect()
}

/// A member's address and id, for a client connected to `local`.
fn instance(node: &Node, view: &ClusterView, member: &MemberView, local: SocketAddr) -> Option<Instance> {
    let (host, port) = topology::base_port(view, node, member, local)?;
    Some(Instance { host, port, id: topology::core_id(&node.cluster_id, member.node.raw(), 0) })
}

/// The reachable serving members whose address for clients is known.
fn living(view: &ClusterView) -> impl Iterator<Item = &MemberView> {
    let owns = |member: &MemberView| member.role == Role::Active || (view.is_standalone() && view.has_owners());
    let has_address = |member: &MemberView| member.node == view.own || member.announced.is_some();
    let answers = |member: &MemberView| member.is_up && view.health.answers(member.node);
    view.members.iter().filter(move |member| answers(member) && owns(member) && has_address(member))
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

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::Zone;

    use super::*;
    use crate::node::view::cluster_view::example;

    /// The masters of 1,000 hosts, as node `own` of five names them while node `down` is down.
    fn masters(own: u8, down: u8, preferred: SentinelMaster) -> Vec<u64> {
        let member = |number: u8| MemberView {
            zone: Zone::new(if number <= 2 { "a" } else { "b" }).unwrap(),
            ..example::member(number, 1, Role::Active, number != down)
        };
        let view = example::view(own, 1, 64, 3, &(1..=5).map(member).collect::<Vec<_>>());
        let hosts = (0..1000).map(|host| IpAddr::V4((0x0a01_0000 + host).into()));
        hosts.map(|host| master(&view, preferred, host).unwrap().node.raw()).collect()
    }

    fn shares(masters: &[u64]) -> [usize; 5] {
        [1, 2, 3, 4, 5].map(|node| masters.iter().filter(|master| **master == node).count())
    }

    #[test]
    fn hosts_spread_evenly_and_only_those_of_a_lost_node_move() {
        let all = masters(1, 0, SentinelMaster::Any);
        assert!(shares(&all).iter().all(|share| (160..240).contains(share)), "{:?}", shares(&all));
        assert_eq!(masters(4, 0, SentinelMaster::Any), all, "every node gives the same answer");
        let without = masters(1, 3, SentinelMaster::Any);
        assert!(all.iter().zip(&without).all(|(before, now)| (before == now) == (*before != 3)));
    }

    #[test]
    fn the_setting_keeps_clients_in_the_zone_or_at_the_node() {
        let in_zone = shares(&masters(1, 0, SentinelMaster::Zone));
        assert!(in_zone[0] > 400 && in_zone[1] > 400 && in_zone[2..] == [0; 3], "{in_zone:?}");
        assert_eq!(shares(&masters(2, 0, SentinelMaster::Own)), [0, 1000, 0, 0, 0]);
    }

    #[test]
    fn all_clients_of_queues_get_one_master_from_every_node() {
        let master = |own, down, preferred, host: u32| {
            let members: Vec<_> =
                (1..=5).map(|number| example::member(number, 1, Role::Active, number != down)).collect();
            let view = example::view(own, 1, 64, 3, &members);
            master_named(&view, preferred, QUEUES_NAME, IpAddr::V4(host.into())).unwrap().node.raw() as u8
        };
        let first = master(1, 0, SentinelMaster::Any, 0);
        let survivors = || (1..=5).filter(|own| *own != first);
        let second = master(survivors().next().unwrap(), first, SentinelMaster::Any, 0);
        assert_ne!(first, second);
        for (own, host) in survivors().zip(0x0a01_0000..) {
            for preferred in [SentinelMaster::Any, SentinelMaster::Zone, SentinelMaster::Own] {
                assert_eq!([master(own, 0, preferred, host), master(own, first, preferred, host)], [first, second]);
            }
        }
    }

    #[test]
    fn a_host_has_one_score_on_both_kinds_of_socket() {
        let score_of = |host: &str| score(NodeId::new(1), host.parse().unwrap());
        assert_eq!(score_of("10.0.0.9"), score_of("::ffff:10.0.0.9"));
    }
}
