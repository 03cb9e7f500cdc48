//! Handles the frames that arrive from other nodes, and the command parts that they never answer.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::control_message::referral;
use annulus_engine::Disk;
use annulus_net::ring::ConnectionId;

use super::Shard;
use super::execution::cache_loan;
use super::execution::request::Request;
use super::execution::tracking::is_tracking_frame;
use super::execution::transaction::is_outcome_frame;
use super::links::relay::Relayed;
use super::routing::flow_control;
use super::routing::mesh::CoreMessage;
use crate::commands::consistency::ClientOptions;
use crate::commands::table::Route;
use crate::node::shared::control_inbox::ToControl;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;

impl<D: Disk> Shard<D> {
    pub(super) fn on_peer_bytes(&mut self, connection: ConnectionId, bytes: &[u8]) {
        // Commands and replies send frames themselves, so they are deferred until all frames in `bytes` are parsed.
        let mut later: Vec<(PeerCore, Channel, Vec<u8>)> = Vec::new();
        let Self { core, execution, links, gathered, .. } = self;
        links.peers.on_received(connection, bytes, core.now_us(), &mut |peer, channel, bytes| match channel {
            Channel::Data if core.cluster.is_standalone() && execution.local.is_closing => {}
            Channel::Data => {
                cache_loan::on_message(core, execution, bytes);
                gathered.push(core, execution, peer.node, bytes);
            }
            Channel::Trace => core.tracer.on_frame(bytes, core.now.steady_ns / 1000),
            Channel::Control => match referral(bytes) {
                Some(host) => core.node.health.note_sentinel_client(host),
                None => core.tell_control(ToControl::Message { from: peer.node, bytes: bytes.to_vec() }),
            },
            Channel::Command | Channel::Reply | Channel::Signal | Channel::Anchors => {
                later.push((peer, channel, bytes.to_vec()))
            }
        });
        gathered.tell(core, execution);
        for (peer, channel, bytes) in later {
            match channel {
                Channel::Command => self.on_peer_command(peer, &bytes),
                Channel::Signal if is_tracking_frame(&bytes) => {
                    self.execution.on_tracking_frame(&self.core, &mut self.links, peer, &bytes);
                }
                Channel::Signal if is_outcome_frame(&bytes) => {
                    let (core, execution, mut router) = self.layers();
                    execution.transactions.on_outcome_frame(core, &mut router, peer, &bytes);
                }
                Channel::Signal => self.on_peer_signal(peer, &bytes),
                Channel::Anchors => {
                    let (core, execution, mut router) = self.layers();
                    execution.on_snapshot_message(core, &mut router, peer, &bytes);
                }
                _ if self.links.relay.take_reply(peer, &bytes) => {}
                _ => self.on_peer_reply(peer, &bytes),
            }
        }
    }

    /// Runs a part of a command for a core of another node.
    fn on_peer_command(&mut self, peer: PeerCore, message: &[u8]) {
        let Self { core, routing, links, .. } = self;
        let Some((flags, part, to)) = routing.parts.begin(core, links, (peer, message)) else { return };
        core.start_timing();
        let reply_as = (flags.protocol(), ClientOptions::internal());
        let request = Request::new(part.row, reply_as, flags.database(), flags.partition(), &part.args);
        match part.row.route {
            Route::Messages => self.on_peer_message(&request),
            _ if flow_control::is_probe(part.row) => self.routing.probe_subscribers(&mut self.core, to),
            _ => self.run_request(&request, to),
        }
    }

    /// Handles another node's reply to a part of a command.
    fn on_peer_reply(&mut self, peer: PeerCore, message: &[u8]) {
        let Some((to, reply)) = self.routing.parts.end(peer, message) else { return };
        match reply {
            Ok(reply) => self.reply(to, reply),
            Err(text) => self.fail(to, &text),
        }
    }

    /// Fails the command parts in flight to a node, because messages to it may have been lost.
    pub(super) fn lose_asked(&mut self, node: NodeId) {
        self.routing.parts.windows.on_lost(node);
        self.links.relay.on_lost(node);
        self.fail_asked(node);
    }

    /// Fails this core's own parts in flight to a node.
    fn fail_asked(&mut self, node: NodeId) {
        while let Some((to, text)) = self.routing.parts.next_lost(node) {
            self.fail(to, &text);
        }
    }

    /// Fails the command parts that have timed out on other nodes.
    pub(super) fn expire_asked(&mut self) {
        while let Some((to, text)) = self.routing.parts.next_late(self.core.now_us()) {
            self.fail(to, &text);
        }
    }

    /// Moves this iteration's relayed frames into the mesh.
    #[inline]
    pub(super) fn flush_relay(&mut self) {
        if self.links.relay.has_outgoing() {
            for (core, message) in self.links.relay.take_outgoing() {
                self.routing.mesh.send_envelope(core, CoreMessage::Relayed(message));
            }
        }
    }

    /// Handles a message between a requester and its gateway (`links/relay.rs`).
    pub(super) fn on_relayed(&mut self, message: Relayed) {
        match message {
            Relayed::Request { requester, peer, channel, mut frame } => {
                if channel == Channel::Command {
                    self.links.relay.mark(requester, peer.node, &mut frame);
                }
                // An unreachable node is reported as lost. On a full link the requester times out.
                let address = self.core.cluster.address(peer.node);
                let _ = self.links.peers.send(peer, address, channel, &frame, self.core.now_us());
            }
            Relayed::Reply { peer, frame } => self.on_peer_reply(peer, &frame),
            Relayed::Lost(node) => self.fail_asked(node),
        }
    }
}
