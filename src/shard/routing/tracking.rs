//! Passes a client's new tracking settings on to the cores.
//!
//! Invariant: a client's next command after a new prefix runs when every reachable member reports that prefix.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::dispatch::Dispatch;
use super::gather::Gather;
use crate::commands::connection::tracking::Prefixes;
use crate::commands::table::{Command, Gather as GatherKind};
use crate::node::shared::tracking::ClientRef;
use crate::shard::clients::session::Alone;
use crate::shard::core::tracking_notice::{Push, TrackingNotice};
use crate::shard::execution::request::ReplyTo;

impl<D: Disk> Dispatch<'_, D> {
    /// Completes a CLIENT TRACKING of a client that had the prefixes `before`.
    pub(super) fn answer_tracking(&mut self, before: &Prefixes, reply: &[u8]) {
        let client = ClientRef { id: self.requester.client.id, core: self.core.number };
        let now = self.requester.client.tracked_prefixes();
        self.core.untrack_prefixes(client.id, &(before - &now));
        // Inside EXEC it runs after the transaction's reads, which may thus be untracked.
        if self.requester.alone.is_some() && reply == writer::OK {
            self.core.send_notice(client.core, TrackingNotice::Invalidate { client: client.id, push: Push::AllKeys });
        }
        let added = &now - before;
        if added.is_empty() {
            return self.answer_with(Command::ClientTracking, reply);
        }
        let to = (self.requester.reserve(), self.requester.client.protocol);
        let cores = self.core.map.cores();
        let gather = self.routing.gathers.insert(Gather::new(GatherKind::AllOk, to, (cores.into(), false), 0));
        for core in 0..cores {
            let token = ReplyTo::Gather { gather, part: core.into() }.token();
            self.core.send_notice(core, TrackingNotice::Subscribe { client, prefixes: added.clone(), token });
        }
        if !mutated(Mutation::ReadBeforePrefix) {
            self.requester.alone = Some(Alone::Runs);
        }
    }
}
