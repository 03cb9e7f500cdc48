//! The reply path: to a client, into a gather, to a job, or to another core or node.

use std::net::SocketAddr;

use annulus_engine::Disk;

use super::Shard;
use super::clients::Clients;
use super::core::Core;
use super::execution::request::{Reply, ReplyBytes, ReplyTo};
use super::execution::{Answers, Execution, move_reply};
use super::links::Links;
use super::routing::Routing;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;

/// The components that a reply may pass through.
pub(super) struct ReplyRouter<'a> {
    clients: &'a mut Clients,
    routing: &'a mut Routing,
    links: &'a mut Links,
}

impl<D: Disk> Shard<D> {
    /// Splits the borrow into the core state, execution, and the reply path.
    pub(super) fn layers(&mut self) -> (&mut Core, &mut Execution<D>, ReplyRouter<'_>) {
        let Self { core, clients, routing, execution, links, .. } = self;
        (core, execution, ReplyRouter { clients, routing, links })
    }

    /// Sends a complete reply.
    pub(super) fn reply(&mut self, to: ReplyTo, reply: &[u8]) {
        let (core, _, mut router) = self.layers();
        router.reply(core, to, reply);
    }

    /// The same without a copy of a large one.
    pub(super) fn reply_with(&mut self, to: ReplyTo, reply: Vec<u8>) {
        let (core, _, mut router) = self.layers();
        move_reply(&mut router, core, to, ReplyBytes::from_vec(reply));
    }

    /// Sends an error reply.
    pub(super) fn fail(&mut self, to: ReplyTo, text: &str) {
        let (core, _, mut router) = self.layers();
        router.fail(core, to, text);
    }
}

impl Answers for ReplyRouter<'_> {
    fn answer(&mut self, core: &mut Core, to: ReplyTo, write: impl FnOnce(&mut Core, &mut Vec<u8>) -> Reply) {
        let write = |core: &mut Core, out: &mut Vec<u8>| {
            let reply = write(core, out);
            if reply == Reply::Ready {
                core.reservations.end(to, out.len());
            }
            reply
        };
        match to {
            ReplyTo::Session { session, slot } => self.clients.answer(core, (session, slot), write),
            ReplyTo::Core { core: sender, token } => {
                self.routing.mesh.replies_to(sender).push_reply(token, |out| write(core, out));
            }
            _ => {
                let mut reply = Vec::new();
                if write(core, &mut reply) == Reply::Ready {
                    self.pass_on(core, to, &reply);
                }
            }
        }
    }

    fn is_unwanted(&self, to: ReplyTo) -> bool {
        matches!(to, ReplyTo::Gather { gather, .. } if self.routing.gathers.is_too_large(gather))
    }

    fn send(
        &mut self,
        core: &Core,
        peer: PeerCore,
        address: Option<SocketAddr>,
        channel: Channel,
        bytes: &[u8],
    ) -> bool {
        self.links.send(core, peer, address, channel, bytes)
    }
}

impl ReplyRouter<'_> {
    /// Passes on a reply that does not go directly to a client or another core.
    fn pass_on(&mut self, core: &mut Core, to: ReplyTo, reply: &[u8]) {
        match to {
            ReplyTo::Nobody => {}
            ReplyTo::Gather { gather, part } => {
                let Some(merged) = self.routing.fill(gather, part, reply) else { return };
                if let ReplyTo::Rounds { number } = merged.to() {
                    return self.routing.rounds.end_step(number, merged.into_parts());
                }
                if let Some(job) = core.jobs.take_waiter(gather) {
                    return core.answer_job(job, merged.into_parts());
                }
                assert_ne!(merged.to(), ReplyTo::Nobody, "a client, a job or another node waits for every gather");
                self.answer(core, merged.to(), |_, out| {
                    merged.finish(out);
                    Reply::Ready
                });
            }
            ReplyTo::Rounds { number } => self.routing.rounds.end_step(number, vec![ReplyBytes::from_slice(reply)]),
            ReplyTo::Peer { part } => self.routing.parts.answer(core, self.links, part, reply),
            ReplyTo::Session { .. } | ReplyTo::Core { .. } => unreachable!("these were written where they leave"),
            _ => unreachable!("jobs get their replies through a gather"),
        }
    }
}
