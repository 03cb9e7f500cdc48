//! Whole-keyspace commands, on the partitions in the client's [`Extent`].
//!
//! In a cluster, KEYS and SCAN merge the keys of all replicas (`listing`, `scan`). For the other commands, each partition
//! is reported by the one core that covers it.

use std::sync::Arc;

use annulus_cluster::control_plane::membership::SETTINGS_SINCE_VERSION;
use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::dispatch::{Dispatch, DispatchResult, request_head};
use super::gather::Gather;
use super::key_query::Query;
use super::listing::Listing;
use super::peer_parts::BUSY;
use crate::commands::Args;
use crate::commands::backup::Replica;
use crate::commands::server::may_flush_with;
use crate::commands::session::syntax_error;
use crate::commands::table::{Command, Gather as GatherKind, Row};
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::slot;
use crate::node::view::coverage::{Extent, PartitionSet, core_at};
use crate::peers::core_inbox::PeerCore;
use crate::shard::execution::request::ReplyTo;

#[doc(hidden)]
pub use crate::compat::in_wide::*;

impl<D: Disk> Dispatch<'_, D> {
    /// Routes a command on all keys.
    #[inline(never)]
    pub(super) fn route_all_keys(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) -> DispatchResult {
        let is_standalone = self.core.cluster.is_standalone();
        let extent = self.extent();
        let cores =
            if extent == Extent::Core { self.core.number..self.core.number + 1 } else { 0..self.core.map.cores() };
        if row.command() == Some(Command::Keys) {
            self.count_pattern(args[1]);
        }
        match row.command() {
            // Its parts check its arguments.
            Some(Command::FlushAll) if is_standalone => {
                self.core.node.transaction_gate.close(cores.len());
                self.route_every_core(row, kind, cores, args);
            }
            Some(Command::FlushAll | Command::FlushDb) if !may_flush_with(&args[1..]) => self.reply(syntax_error),
            Some(Command::FlushAll) => {
                self.operate(args, AdminRequest { changes: Vec::new(), manner: AdminMode::Flush })?
            }
            Some(Command::FlushDb) => self.route_flushdb(),
            Some(Command::Keys) if !is_standalone && self.can_name_partitions() => {
                self.route_keys_listing(row, args)?
            }
            _ if !is_standalone && extent == Extent::Cluster => self.route_to_all(row, kind, args)?,
            _ => _ = self.route_every_core(row, kind, cores, args),
        }
        Ok(())
    }

    /// An older version lists the partitions that it covers in its own view.
    fn can_name_partitions(&self) -> bool {
        self.core.cluster.view.older_than(SETTINGS_SINCE_VERSION.into()).is_none()
    }

    /// KEYS.
    fn route_keys_listing(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let extent = self.extent();
        self.check_sendable(1, args)?;
        if extent == Extent::Cluster {
            self.core.cluster.listing_coverage()?;
        }
        let coverage = self.core.cluster.coverage();
        let is_listed = |partition: &u16| match extent {
            Extent::Core => coverage.covers(*partition),
            Extent::Node => coverage.all().core_of(*partition).node == coverage.own().node,
            Extent::Cluster => true,
        };
        let partitions: Vec<u16> = (0..).take(self.core.map.partitions() as usize).filter(is_listed).collect();
        if partitions.is_empty() {
            self.reply(|out| writer::array_header(out, 0));
        } else {
            let listing = Listing::of_all_keys(&self.core.view_for_jobs(), self.query(Some(args[1])), partitions)?;
            self.spawn(row.name, listing.reply(self.core.jobs.io()));
        }
        Ok(())
    }

    /// The client's keys that match a pattern.
    pub(super) fn query(&self, pattern: Option<&[u8]>) -> Query {
        let client = &self.requester.client;
        let (protocol, options) = client.reply_as();
        Query { protocol, options, database: client.database, pattern: pattern.map(<[u8]>::to_vec), of_type: None }
    }

    /// Runs a part of the command on every covering core of the cluster.
    fn route_to_all(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) -> DispatchResult {
        let listing = self.core.cluster.listing_coverage()?;
        let names_partitions = self.can_name_partitions();
        let coverage = if names_partitions { listing } else { Arc::clone(self.core.cluster.coverage().all()) };
        let cores = coverage.cores();
        assert!(!cores.is_empty(), "if there are replicas, all partitions are covered");
        self.check_sendable(cores.len(), args)?;
        let to = (self.requester.reserve(), self.requester.client.protocol);
        let gather = Gather::new(kind, to, (cores.len(), row.writes()), self.core.next_random());
        let gather = self.routing.gathers.insert(gather);
        for (part, peer) in (0..).zip(cores.iter()) {
            let partitions = PartitionSet::encode(coverage.partitions_of(*peer));
            let mut args = args.to_vec();
            if names_partitions {
                args.push(&partitions);
            }
            self.give_at(*peer, row, 0, &args, ReplyTo::Gather { gather, part });
        }
        Ok(())
    }

    /// Routes a command on a slot to the core that covers it.
    pub(super) fn route_slot(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let partition = slot::partition(slot::parse(args[2])?, self.core.map.partitions());
        let own = self.core.cluster.view.own;
        let peer = match self.core.cluster.coverage.as_ref().map(|coverage| coverage.all().core_of(partition)) {
            Some(peer) if peer.node != own => peer,
            _ => PeerCore { node: own, core: self.core.map.core_of(partition) },
        };
        self.route_to_core(peer, row, partition, args)
    }

    /// Routes a command to the replica of a partition that its arguments name.
    pub(super) fn route_to_replica(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let Replica { node, partition } = Replica::parse(args, self.core.map.partitions())?;
        let view = &self.core.cluster.view;
        if node != view.own && view.member(node).is_none() {
            return Err(format!("NOQUORUM node {node} is no member").into());
        }
        self.route_to_core(core_at(view, &self.core.map, node, partition), row, partition, args)
    }

    fn route_to_core(&mut self, peer: PeerCore, row: &'static Row, partition: u16, args: Args<'_>) -> DispatchResult {
        if peer.node != self.core.cluster.view.own {
            self.check_sendable(1, args)?;
        }
        let to = self.requester.reserve();
        self.give_at(peer, row, partition, args, to);
        Ok(())
    }

    /// As [`Dispatch::give`], for a core of any node.
    fn give_at(&mut self, peer: PeerCore, row: &'static Row, partition: u16, args: Args<'_>, to: ReplyTo) {
        if peer.node == self.core.cluster.view.own {
            return self.give(peer.core, row, partition, args, to);
        }
        let command = row.command().expect("refused rows were answered");
        let (flags, _) = request_head(&self.requester.client, partition);
        self.routing.parts.ask(self.core, self.links, peer, (command, flags), args, to);
    }

    /// Checks that the command can be sent to so many cores of other nodes.
    pub(super) fn check_sendable(&self, cores: usize, args: Args<'_>) -> Result<(), String> {
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        let most = limits::REMOTE_COMMAND_BYTES_MAX;
        if bytes > most || args.len() > limits::REMOTE_ARGUMENTS_MAX {
            return Err(format!(
                "ERR the command has {bytes} bytes in {} arguments; at most {most} in {} go to other nodes",
                args.len(),
                limits::REMOTE_ARGUMENTS_MAX
            ));
        }
        if self.routing.parts.has_room(cores) { Ok(()) } else { Err(BUSY.to_owned()) }
    }
}
