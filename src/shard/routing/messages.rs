//! Pub/Sub routing: from PUBLISH to all subscribers, and the subscribe commands.
//!
//! ```text
//! PUBLISH ─┬─ gather ─▶ each core of this node that has subscribers ─▶ its clients; the reply is their count
//!          └─ peers ──▶ one core of each other node ─▶ the cores there that have subscribers
//! ```
//!
//! Every message is broadcast to every reachable node. Nodes do not exchange subscriptions, because a new subscription
//! would miss messages until all nodes knew of it. A lost message is not resent. The reply does not wait for other
//! nodes, but the next PUBLISH does if they are too far behind: see `flow_control`.
//!
//! The partition field of a message is 0, or for a keyspace event one more than the partition of its key.
//!
//! Invariant: a subscriber gets each message at most once, and those of one publisher in the order of their PUBLISH
//! commands.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::rebalance::replica_states::MESSAGES_SINCE_VERSION;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use smallvec::SmallVec;

use super::dispatch::{Dispatch, DispatchResult, request_head};
use super::mesh::RequestFlags;
use super::{Routing, flow_control, remote};
use crate::commands::Args;
use crate::commands::messages::{self, write_confirmation};
use crate::commands::table::{self, Command, Gather, Row};
use crate::node::shared::subscriptions::Kind;
use crate::node::slot;
use crate::node::view::cluster_view::MemberView;
use crate::node::view::coverage::Extent;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;

/// A sequence number this far behind the last one belongs to a new run of the sender: each run starts at a random
/// number.
const NUMBERS_APART: u64 = 1 << 32;

/// Sequence numbers that order messages between nodes. When a connection fails, its messages may arrive after those
/// that were sent later over a new one.
#[derive(Debug, Default)]
pub struct Order {
    /// The number of the last message that this core sent.
    sent: Option<u64>,
    /// The highest number received from each core of other nodes.
    received: BTreeMap<PeerCore, u64>,
}

impl Order {
    /// The number of the next message.
    fn next(&mut self, random: impl FnOnce() -> u64) -> u64 {
        let number = self.sent.map_or_else(random, |last| last.wrapping_add(1));
        self.sent = Some(number);
        number
    }

    /// Whether a message is newer than all earlier ones from that core. Any other would be delivered twice or out of
    /// order.
    pub fn is_newer(&mut self, peer: PeerCore, number: u64) -> bool {
        let last = self.received.get(&peer);
        let is_newer = last.is_none_or(|last| last.wrapping_sub(number) >= NUMBERS_APART);
        if is_newer {
            self.received.insert(peer, number);
        }
        is_newer
    }
}

impl Routing {
    /// Runs the PUBLISH or SPUBLISH of a script that has committed. It has no reply.
    pub(in crate::shard) fn publish_for_script(&mut self, core: &mut Core, links: &mut Links, args: Args<'_>) {
        let request = Request::internal(table::lookup(args[0]).expect("the script's call was checked"), args);
        self.publish_to_nodes(core, links, RequestFlags::new(request.protocol, 0), args);
        let cores: SmallVec<[u16; 16]> = core.node.audience.cores().collect();
        if cores.is_empty() {
            return;
        }
        for target in cores {
            self.run_on(core, target, &request, ReplyTo::Nobody);
        }
        self.parts.windows.count_local(core, flow_control::cost_of(args));
        self.maybe_probe_locally(core);
    }

    /// Sends the PUBLISH of a keyspace event to the other nodes. This node's subscribers have it already.
    pub(in crate::shard) fn publish_event(&mut self, core: &mut Core, links: &mut Links, request: &Request<'_>) {
        self.publish_to_nodes(core, links, RequestFlags::new(request.protocol, request.partition), request.args);
        self.parts.windows.count_local(core, flow_control::cost_of(request.args));
        self.maybe_probe_locally(core);
    }

    /// Sends a published message to one core of every other node.
    fn publish_to_nodes(&mut self, core: &mut Core, links: &mut Links, flags: RequestFlags, args: Args<'_>) {
        if core.cluster.is_standalone() {
            return;
        }
        let number = self.parts.order.next(|| core.next_random());
        let mut message = Vec::new();
        remote::encode_command(&mut message, number, flags, args);
        let view = Arc::clone(&core.cluster.view);
        let own_core = core.number;
        let message = Arc::new(message);
        let others = view.members.iter().filter(|member| member.node != view.own && member.is_up);
        for peer in others.filter_map(|member| receiver(member, own_core)) {
            self.parts.windows.send(core, links, peer, &message);
        }
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// A command that publishes, subscribes or unsubscribes.
    pub(super) fn route_message(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let command = row.command().expect("refused rows were answered");
        // Any node could serve channels of all slots, but a cluster client should get the same error as from Redis
        // Cluster.
        let mut slots = row.key_positions(args.len()).map(|at| slot::of_key(args[at]));
        if self.extent() != Extent::Cluster && slots.next().is_some_and(|first| slots.any(|slot| slot != first)) {
            return Err("CROSSSLOT Keys in request don't hash to the same slot".into());
        }
        match command {
            Command::Publish | Command::SPublish => self.publish(row, args),
            Command::Subscribe => self.subscribe(row, Kind::Channel, &args[1..]),
            Command::PSubscribe => self.subscribe(row, Kind::Pattern, &args[1..]),
            Command::SSubscribe => self.subscribe(row, Kind::Shard, &args[1..]),
            Command::Unsubscribe => self.unsubscribe(row, Kind::Channel, &args[1..]),
            Command::PUnsubscribe => self.unsubscribe(row, Kind::Pattern, &args[1..]),
            Command::SUnsubscribe => self.unsubscribe(row, Kind::Shard, &args[1..]),
            other => unreachable!("{other:?} is not about messages"),
        }
        self.core.time_command(command, args);
        Ok(())
    }

    fn publish(&mut self, row: &'static Row, args: Args<'_>) {
        if let Some(text) = messages::refusal_of_name(args[1]) {
            return self.refuse(&text);
        }
        self.routing.publish_to_nodes(self.core, self.links, request_head(&self.requester.client, 0).0, args);
        let cores: SmallVec<[u16; 16]> = self.core.node.audience.cores().collect();
        if cores.is_empty() {
            return self.reply(|out| writer::integer(out, 0));
        }
        self.route_every_core(row, Gather::Sum, cores.into_iter(), args);
        self.routing.parts.windows.count_local(self.core, flow_control::cost_of(args));
        self.routing.maybe_probe_locally(self.core);
    }

    fn subscribe(&mut self, row: &'static Row, kind: Kind, names: Args<'_>) {
        if let Some(text) = messages::refusal(&self.requester.client, kind, names) {
            return self.refuse(&text);
        }
        if let Err(text) = self.core.check_room_to_subscribe(&self.requester.client, kind, names) {
            return self.refuse(text);
        }
        let mut out = Vec::new();
        let index = self.requester.index;
        let client = &mut self.requester.client;
        for name in names {
            self.core.subscribe((index, client), kind, name);
            write_confirmation(&mut out, client, (row, kind), Some(name));
        }
        // Confirmations are messages, which CLIENT REPLY does not turn off.
        self.requester.replies.push(&out);
    }

    fn unsubscribe(&mut self, row: &'static Row, kind: Kind, names: Args<'_>) {
        let mut out = Vec::new();
        let index = self.requester.index;
        let client = &mut self.requester.client;
        let all = if names.is_empty() { messages::names(client, kind) } else { Vec::new() };
        for name in names.iter().copied().chain(all.iter().map(|name| &**name)) {
            self.core.unsubscribe((index, client), kind, name);
            write_confirmation(&mut out, client, (row, kind), Some(name));
        }
        if out.is_empty() {
            write_confirmation(&mut out, client, (row, kind), None);
        }
        self.requester.replies.push(&out);
    }
}

/// The core of another node that relays this core's published messages. It is always the same, so that messages keep
/// their order. `None` for a removed node, or one whose version has no Pub/Sub.
pub(super) fn receiver(member: &MemberView, own_core: u16) -> Option<PeerCore> {
    let announced = member.announced.as_ref().filter(|announced| announced.version >= MESSAGES_SINCE_VERSION)?;
    let core = own_core.checked_rem(announced.cores)?;
    (member.role != Role::Removed).then_some(PeerCore { node: member.node, core })
}

#[cfg(test)]
mod tests {
    use annulus_cluster::base::ids::NodeId;

    use super::*;
    use crate::node::view::cluster_view::example::member;

    #[test]
    fn only_members_that_know_messages_are_sent_any() {
        let mut other = member(3, 2, Role::Joining, true);
        assert_eq!(receiver(&other, 1), None, "it has an older version");
        other.announced.as_mut().unwrap().version = MESSAGES_SINCE_VERSION;
        assert_eq!(receiver(&other, 1), Some(PeerCore { node: NodeId::new(3), core: 1 }));
        assert_eq!(receiver(&other, 4), Some(PeerCore { node: NodeId::new(3), core: 0 }), "it has two cores");
        other.role = Role::Removed;
        assert_eq!(receiver(&other, 1), None);
    }

    #[test]
    fn between_nodes_no_message_comes_twice_or_behind_a_later_one() {
        let peers = [1, 2].map(|node| PeerCore { node: NodeId::new(node), core: 0 });
        let mut order = Order::default();
        for (peer, number, is_newer) in [
            (0, u64::MAX - 1, true),
            (0, 0, true),
            (0, u64::MAX, false),
            (0, 0, false),
            (1, 7, true),
            (1, 6, false),
            // Another life of the sender.
            (0, 1 << 60, true),
            (0, (1 << 60) + 1, true),
        ] {
            assert_eq!(order.is_newer(peers[peer], number), is_newer, "{peer} {number}");
        }
        assert_eq!([order.next(|| 5), order.next(|| 9)], [5, 6]);
    }
}
