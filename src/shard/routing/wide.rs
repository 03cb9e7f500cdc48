//! Whole-keyspace commands in a cluster, on the partitions in the client's [`Extent`].
//!
//! KEYS and SCAN merge the keys of all replicas (`listing`). SCAN does so step by step, in partition order
//! ([`BaseScan`]). For the other commands, each partition is reported by the one core that covers it.
//!
//! Invariant: a walk has exactly one step in flight.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::SETTINGS_SINCE_VERSION;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::Routing;
use super::dispatch::{Dispatch, request_head};
use super::gather::Gather;
use super::listing::{self, Listing, Query, Span, Step};
use super::peer_parts::BUSY;
use super::remote;
use crate::commands::consistency::ClientOptions;
use crate::commands::server::may_flush_with;
use crate::commands::session::syntax_error;
use crate::commands::table::{Command, Gather as GatherKind, Row};
use crate::commands::{Args, scan_options};
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::view::coverage::{self, BaseScan, Coverage, CursorForm, Extent, PartitionSet, Position, ScanStep};
use crate::shard::core::Core;
use crate::shard::execution::request::ReplyTo;
use crate::shard::execution::scan::UNPURGED;
use crate::shard::links::Links;

/// A SCAN, with one step in flight.
pub struct Walk {
    pub(super) scan: BaseScan,
    /// The coverage when the walk began. The next command uses the current one.
    coverage: Arc<Coverage>,
    /// Whether a step asks all replicas, or only the covering one.
    merges_replicas: bool,
    /// The step in flight, and the encoding of its reply's cursor.
    step: Step,
    form: CursorForm,
    to: ReplyTo,
    query: Query,
    /// RESP bulk strings.
    found: Vec<u8>,
    found_count: usize,
}

impl Walk {
    /// Creates a walk over a database from `position`. It examines about `count` keys, on all nodes or on `only`.
    pub fn new(
        row: &'static Row,
        (position, only, count): (Position, Option<NodeId>, usize),
        coverage: Arc<Coverage>,
        to: ReplyTo,
        (protocol, asker): (Protocol, ClientOptions),
        database: Database,
    ) -> Self {
        assert_eq!(row.command(), Some(Command::Scan));
        Self {
            scan: BaseScan::new(position, only, count),
            coverage,
            merges_replicas: false,
            step: Step { from: position, end: 0, count: 0 },
            form: CursorForm::Client,
            to,
            query: Query { protocol, asker, database, pattern: None, of_type: None },
            found: Vec::new(),
            found_count: 0,
        }
    }

    /// Makes it list expired keys too, if other nodes judge them by their own clocks.
    pub(super) fn with_expired_keys(mut self, core: &Core) -> Self {
        let applies = !core.cluster.is_standalone() && core.cluster.view.routes.supports(Feature::ExpiredKeyScans);
        self.query.of_type = applies.then_some(UNPURGED);
        self
    }

    /// The listing of the next step, which ends where the replicas change. The error is the reply.
    fn plan_listing(&mut self, core: &Core, mut step: Step) -> Result<Listing, String> {
        let replicas =
            |partition| BTreeSet::from_iter(coverage::replica_cores(&core.cluster.view, &core.map, partition));
        let first = u16::try_from(step.from.partition).expect("at most 16384 partitions");
        let end = (first + 1..).find(|next| u32::from(*next) == step.end || replicas(*next) != replicas(first));
        let end = end.expect("a step ends behind its first partition");
        step.end = end.into();
        self.step = step;
        self.form = CursorForm::Peer;
        Listing::new(core, self.query.clone(), Span::Step(step), first..end)
    }

    /// The reply to its client.
    fn finish(&self, cursor: u64) -> Vec<u8> {
        let mut reply = Vec::with_capacity(self.found.len() + 64);
        writer::array_header(&mut reply, 2);
        writer::bulk(&mut reply, cursor.to_string().as_bytes());
        writer::array_header(&mut reply, self.found_count);
        reply.extend_from_slice(&self.found);
        reply
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// Routes a command that has a part on every covering core.
    pub(super) fn route_wide(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) {
        if row.command() == Some(Command::FlushAll) {
            return match may_flush_with(&args[1..]) {
                true => self.operate(AdminRequest { changes: Vec::new(), manner: AdminMode::Flush }),
                false => self.reply(syntax_error),
            };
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
        if self.may_ask(row, 1, args).is_none() || extent == Extent::Cluster && self.listing().is_none() {
            return;
        }
        let (coverage, client) = (self.core.cluster.coverage(), &self.requester.client);
        let is_listed = |partition: &u16| match extent {
            Extent::Core => coverage.covers(*partition),
            Extent::Node => coverage.all().core_of(*partition).node == coverage.own().node,
            Extent::Cluster => true,
        };
        let partitions: Vec<u16> = (0..).take(self.core.map.partitions() as usize).filter(is_listed).collect();
        if partitions.is_empty() {
            return self.reply(|out| writer::array_header(out, 0));
        }
        let (protocol, asker) = client.reply_as();
        let query =
            Query { protocol, asker, database: client.database, pattern: Some(args[1].to_vec()), of_type: None };
        if let Some(listing) = self.admit_listing(Listing::new(self.core, query, Span::All, partitions.into_iter())) {
            let to = self.requester.reserve();
            self.routing.begin_listing(self.core, self.links, listing, to);
        }
    }

    /// Replies with an error if a listing cannot begin.
    pub(super) fn admit_listing(&mut self, listing: Result<Listing, String>) -> Option<Listing> {
        listing.and_then(|listing| self.routing.admit(listing)).map_err(|text| self.refuse(&text)).ok()
    }

    /// Like `route_wide`, when the extent is the whole cluster.
    fn route_to_all(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) {
        let Some(listing) = self.listing() else { return };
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
    fn listing(&mut self) -> Option<Arc<Coverage>> {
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

    /// SCAN.
    pub(super) fn route_wide_scan(&mut self, row: &'static Row, args: Args<'_>, position: Position) {
        let options = scan_options::parse(args).expect("it was parsed for its cursor");
        if self.may_ask(row, 1, args).is_none() {
            return;
        }
        let extent = self.extent();
        let own = || Some(Arc::clone(self.core.cluster.coverage().all()));
        let Some(coverage) = (if extent == Extent::Cluster { self.listing() } else { own() }) else { return };
        let only = (extent != Extent::Cluster).then_some(self.core.cluster.view.own);
        let (looks, client) = ((position, only, options.count), &self.requester.client);
        let mut walk = Walk::new(row, looks, coverage, ReplyTo::Nobody, client.reply_as(), client.database);
        walk.merges_replicas = true;
        walk.scan.only_core = (extent == Extent::Core).then_some(self.core.number);
        walk.query.pattern = options.pattern.map(<[u8]>::to_vec);
        walk.query.of_type = scan_options::wanted_type(args);
        let ScanStep::Ask { from, end, count, .. } = walk.scan.next(&walk.coverage) else {
            // This port is the primary of no partition from that position on.
            return self.reply(|out| out.extend_from_slice(b"*2\r\n$1\r\n0\r\n*0\r\n"));
        };
        if let Some(listing) = self.admit_listing(walk.plan_listing(self.core, Step { from, end, count })) {
            walk.to = self.requester.reserve();
            let to = ReplyTo::Walk { walk: self.routing.walks.insert(walk) };
            self.routing.begin_listing(self.core, self.links, listing, to);
        }
    }
}

impl Routing {
    /// Begins a walk. If it ends at once, returns its destination and reply.
    pub(super) fn begin_walk(&mut self, core: &mut Core, links: &mut Links, walk: Walk) -> Option<(ReplyTo, Vec<u8>)> {
        let number = self.walks.insert(walk);
        self.step_walk(core, links, number)
    }

    /// Sends the next step to its core. If the walk has ended, returns its destination and reply.
    fn step_walk(&mut self, core: &mut Core, links: &mut Links, number: u32) -> Option<(ReplyTo, Vec<u8>)> {
        let walk = self.walks.get_mut(number);
        let (peer, step) = match walk.scan.next(&walk.coverage) {
            ScanStep::Ask { core, from, end, count } => (core, Step { from, end, count }),
            ScanStep::Done { cursor } => {
                let walk = self.walks.remove(number);
                return Some((walk.to, walk.finish(cursor)));
            }
        };
        let to = ReplyTo::Walk { walk: number };
        if walk.merges_replicas {
            match walk.plan_listing(core, step).and_then(|listing| self.admit(listing)) {
                Ok(listing) => self.begin_listing(core, links, listing, to),
                Err(text) => return Some(self.fail_walk(number, format!("-{text}\r\n").as_bytes())),
            }
            return None;
        }
        walk.step = step;
        walk.form = listing::form_for(core, peer);
        if walk.form == CursorForm::Peer && !self.parts.has_room(1) {
            return Some(self.fail_walk(number, format!("-{BUSY}\r\n").as_bytes()));
        }
        let query = walk.query.clone();
        self.ask_step(core, links, peer, &query, step, to);
        None
    }

    /// Handles the reply to a step. If the walk has ended, returns its destination and reply.
    pub(in crate::shard) fn on_walk_answer(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        number: u32,
        reply: &[u8],
    ) -> Option<(ReplyTo, Vec<u8>)> {
        let walk = self.walks.get_mut(number);
        let Step { from, end, count } = walk.step;
        let Some(step) = remote::read_step(reply, from, end, walk.form) else {
            return Some(self.fail_walk(number, reply));
        };
        assert!(step.found == 0 || !step.keys.is_empty(), "keys that are counted are there");
        walk.found.extend_from_slice(step.keys);
        walk.found_count += step.found;
        // A step that stopped before its end has used up its count.
        let has_ended = step.reached == Position::at(end);
        walk.scan.on_answer(step.reached, if has_ended { step.found } else { count.max(step.found) });
        if walk.found.len() >= limits::SCAN_STEP_BYTES {
            walk.scan.stop();
        }
        self.step_walk(core, links, number)
    }

    fn fail_walk(&mut self, number: u32, error: &[u8]) -> (ReplyTo, Vec<u8>) {
        assert_eq!(error.first(), Some(&b'-'), "cores answer with what they found, or with an error");
        (self.walks.remove(number).to, error.to_vec())
    }
}
