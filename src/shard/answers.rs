//! The reply path: to a client, into a gather, or to another core or node.

use std::net::SocketAddr;

use super::clients::Clients;
use super::core::Core;
use super::execution::Answers;
use super::execution::request::{Reply, ReplyTo};
use super::links::Links;
use super::routing::Routing;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;

/// The components that a reply may pass through.
pub(super) struct ReplyRouter<'a> {
    pub(super) clients: &'a mut Clients,
    pub(super) routing: &'a mut Routing,
    pub(super) links: &'a mut Links,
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
            ReplyTo::Core { core: asker, token } => {
                self.routing.mesh.replies_to(asker).push_reply(token, |out| write(core, out));
            }
            ReplyTo::Nobody
            | ReplyTo::Gather { .. }
            | ReplyTo::Walk { .. }
            | ReplyTo::Emptying { .. }
            | ReplyTo::Rounds { .. }
            | ReplyTo::Listing { .. }
            | ReplyTo::Survey { .. }
            | ReplyTo::Trace { .. }
            | ReplyTo::Peer { .. } => {
                let mut reply = Vec::new();
                if write(core, &mut reply) == Reply::Ready {
                    self.pass_on(core, to, &reply);
                }
            }
        }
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
                    return self.routing.end_round(number, merged.into_parts());
                }
                if merged.to() == ReplyTo::Nobody {
                    return self.routing.script_listings.on_gathered(gather, &merged);
                }
                if let ReplyTo::Listing { number } = merged.to() {
                    if let Some((to, keys)) =
                        self.routing.on_listing_replies(core, self.links, number, merged.into_parts())
                    {
                        self.reply(core, to, &keys);
                    }
                    return;
                }
                self.answer(core, merged.to(), |_, out| {
                    merged.finish(out);
                    Reply::Ready
                });
            }
            ReplyTo::Rounds { .. } | ReplyTo::Listing { .. } => {
                unreachable!("the units of a round answer through a gather")
            }
            ReplyTo::Walk { walk } => {
                if let Some((to, merged)) = self.routing.on_walk_answer(core, self.links, walk, reply) {
                    self.reply(core, to, &merged);
                }
            }
            ReplyTo::Emptying { emptying: number } => {
                if let Some((to, merged)) = self.routing.on_flushdb_answer(core, self.links, number, reply) {
                    self.reply(core, to, &merged);
                }
            }
            ReplyTo::Survey { survey, part } => {
                if let Some((to, merged)) = self.routing.on_report(core, survey, part, reply) {
                    self.reply(core, to, &merged);
                }
            }
            ReplyTo::Trace { number } => {
                if let Some((to, trace)) = self.routing.on_traced_reply(core, self.links, number, reply) {
                    self.reply(core, to, &trace);
                }
            }
            ReplyTo::Peer { part } => self.routing.parts.answer(core, self.links, part, reply),
            ReplyTo::Session { .. } | ReplyTo::Core { .. } => unreachable!("these were written where they leave"),
        }
    }
}
