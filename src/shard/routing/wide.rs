//! Whole-keyspace commands in a cluster, on the partitions in the client's [`Extent`].
//!
//! KEYS and SCAN merge the keys of all replicas (`listing`, `scan`). For the other commands, each partition is reported
//! by the one core that covers it.

use std::sync::Arc;

use annulus_cluster::control_plane::membership::SETTINGS_SINCE_VERSION;
use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::dispatch::{Dispatch, request_head};
use super::gather::Gather;
use super::key_query::Query;
use super::listing::Listing;
use super::peer_parts::BUSY;
use crate::commands::Args;
use crate::commands::server::may_flush_with;
use crate::commands::session::syntax_error;
use crate::commands::table::{Command, Gather as GatherKind, Row};
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::view::coverage::{Coverage, Extent, PartitionSet};
use crate::shard::execution::request::ReplyTo;

#[doc(hidden)]
pub use crate::compat::in_wide::*;

impl<D: Disk> Dispatch<'_, D> {
    /// Routes a command that has a part on every covering core.
    pub(super) fn route_wide(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) {
        if row.command() == Some(Command::FlushAll) {
            if !may_flush_with(&args[1..]) {
                return self.reply(syntax_error);
            }
            return self.operate(AdminRequest { changes: Vec::new(), manner: AdminMode::Flush });
        }
        if row.command() == Some(Command::Keys) && self.can_name_partitions() {
            return self.route_keys_listing(row, args);
        }
        let own = match self.extent() {
            Extent::Core => self.core.number..self.core.number + 1,
            Extent::Node => 0..self.core.map.cores(),
            Extent::Cluster => return self.route_to_all(row, kind, args),
        };
        self.route_every_core(row, kind, own, args);
    }

    /// An older version lists the partitions that it covers in its own view.
    fn can_name_partitions(&self) -> bool {
        self.core.cluster.view.older_than(SETTINGS_SINCE_VERSION.into()).is_none()
    }

    /// KEYS.
    fn route_keys_listing(&mut self, row: &'static Row, args: Args<'_>) {
        let extent = self.extent();
        if self.may_ask(row, 1, args).is_none() || extent == Extent::Cluster && self.cluster_coverage().is_none() {
            return;
        }
        let coverage = self.core.cluster.coverage();
        let is_listed = |partition: &u16| match extent {
            Extent::Core => coverage.covers(*partition),
            Extent::Node => coverage.all().core_of(*partition).node == coverage.own().node,
            Extent::Cluster => true,
        };
        let partitions: Vec<u16> = (0..).take(self.core.map.partitions() as usize).filter(is_listed).collect();
        if partitions.is_empty() {
            return self.reply(|out| writer::array_header(out, 0));
        }
        let listing = Listing::of_all_keys(&self.core.view_for_jobs(), self.query(Some(args[1])), partitions);
        self.spawn_listing(row, listing);
    }

    /// The client's keys that match a pattern.
    pub(super) fn query(&self, pattern: Option<&[u8]>) -> Query {
        let client = &self.requester.client;
        let (protocol, options) = client.reply_as();
        Query { protocol, options, database: client.database, pattern: pattern.map(<[u8]>::to_vec), of_type: None }
    }

    /// Answers the command with a listing, or with the reason why that cannot begin.
    pub(super) fn spawn_listing(&mut self, row: &'static Row, listing: Result<Listing, String>) {
        match listing {
            Ok(listing) => self.spawn(row.name, listing.reply(self.core.jobs.io())),
            Err(text) => self.refuse(&text),
        }
    }

    /// Like `route_wide`, when the extent is the whole cluster.
    fn route_to_all(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) {
        let Some(listing) = self.cluster_coverage() else { return };
        let names_partitions = self.can_name_partitions();
        let coverage = if names_partitions { listing } else { Arc::clone(self.core.cluster.coverage().all()) };
        let cores = coverage.cores();
        assert!(!cores.is_empty(), "if there are replicas, all partitions are covered");
        let Some(command) = self.may_ask(row, cores.len(), args) else { return };
        let to = self.requester.reserve();
        let random = self.core.next_random();
        let (protocol, _) = self.requester.client.reply_as();
        let gather =
            self.routing.gathers.insert(Gather::new(kind, (to, protocol), (cores.len(), row.writes()), random));
        let (flags, _) = request_head(&self.requester.client, 0);
        for (part, peer) in cores.iter().enumerate() {
            let to = ReplyTo::Gather { gather, part: u32::try_from(part).expect("cores are few") };
            let named = names_partitions.then(|| PartitionSet::encode(coverage.partitions_of(*peer)));
            let args = &[args, named.as_deref().as_slice()].concat();
            if peer.node == self.core.cluster.view.own {
                self.give(peer.core, row, 0, args, to);
            } else {
                self.routing.parts.ask(self.core, self.links, *peer, (command, flags), args, to);
            }
        }
    }

    /// The cores that list the whole cluster. Replies with an error if a partition has no reachable replica.
    pub(super) fn cluster_coverage(&mut self) -> Option<Arc<Coverage>> {
        let listing = self.core.cluster.coverage().listing().cloned();
        listing.map_err(|missing| self.refuse(&format!("NOQUORUM no replica of partition {missing} is reachable"))).ok()
    }

    /// A command on a slot: to the core that covers it.
    pub(super) fn route_slot(&mut self, row: &'static Row, partition: u16, args: Args<'_>) {
        let elsewhere = self.core.cluster.coverage.as_ref().map(|coverage| coverage.all().core_of(partition));
        match elsewhere.filter(|peer| peer.node != self.core.cluster.view.own) {
            None => {
                let to = self.requester.reserve();
                self.give(self.core.map.core_of(partition), row, partition, args, to);
            }
            Some(peer) => {
                let Some(command) = self.may_ask(row, 1, args) else { return };
                let to = self.requester.reserve();
                let (flags, _) = request_head(&self.requester.client, partition);
                self.routing.parts.ask(self.core, self.links, peer, (command, flags), args, to);
            }
        }
    }

    /// Checks that the command can be sent to `cores` cores of other nodes. Otherwise replies with an error and returns
    /// `None`.
    pub(super) fn may_ask(&mut self, row: &Row, cores: usize, args: Args<'_>) -> Option<Command> {
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        let most = limits::REMOTE_COMMAND_BYTES_MAX;
        if bytes > most || args.len() > limits::REMOTE_ARGUMENTS_MAX {
            self.refuse(&format!(
                "ERR the command has {bytes} bytes in {} arguments; at most {most} in {} go to other nodes",
                args.len(),
                limits::REMOTE_ARGUMENTS_MAX
            ));
            return None;
        }
        if !self.routing.parts.has_room(cores) {
            self.refuse(BUSY);
            return None;
        }
        row.command()
    }
}
