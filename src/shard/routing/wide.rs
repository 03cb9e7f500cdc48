//! Whole-keyspace commands in a cluster: each partition is reported by the one core that covers it.
//!
//! Every core that covers a partition in the client's [`Extent`] is asked for its part. SCAN goes from core to core in
//! partition order ([`BaseScan`]). If the extent is one core, only that core's part runs.
//!
//! Invariant: a walk has exactly one step in flight.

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
use super::mesh::RequestFlags;
use super::peer_parts::BUSY;
use super::remote::{self, Expected};
use crate::commands::consistency::Asker;
use crate::commands::server::may_flush_with;
use crate::commands::session::syntax_error;
use crate::commands::table::{Command, Gather as GatherKind, Row};
use crate::commands::{Args, scan_options};
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::view::coverage::{BaseScan, Coverage, CursorForm, Extent, PartitionSet, Position, ScanStep};
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::execution::scan::UNPURGED;
use crate::shard::links::Links;

/// A SCAN on the base port, with one step in flight.
pub struct Walk {
    scan: BaseScan,
    /// The coverage when the walk began. The next command uses the current one.
    coverage: Arc<Coverage>,
    /// The start, end and count of the step in flight. `form` is the encoding of its cursors.
    step: (Position, u32, usize),
    form: CursorForm,
    row: &'static Row,
    to: ReplyTo,
    protocol: Protocol,
    asker: Asker,
    database: Database,
    pattern: Option<Vec<u8>>,
    of_type: Option<&'static str>,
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
        (protocol, asker): (Protocol, Asker),
        database: Database,
    ) -> Self {
        Self {
            scan: BaseScan::new(position, only, count),
            coverage,
            step: (position, 0, 0),
            form: CursorForm::Client,
            row,
            to,
            protocol,
            asker,
            database,
            pattern: None,
            of_type: None,
            found: Vec::new(),
            found_count: 0,
        }
    }

    /// Makes it list expired keys too, if other nodes judge them by their own clocks.
    pub(super) fn with_expired_keys(self, core: &Core) -> Self {
        let applies = !core.cluster.is_alone && core.cluster.view.routes.supports(Feature::ExpiredKeyScans);
        Self { of_type: applies.then_some(UNPURGED), ..self }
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
        let own = match self.extent() {
            Extent::Core => self.core.number..self.core.number + 1,
            Extent::Node => 0..self.core.map.cores(),
            Extent::Cluster => return self.route_to_all(row, kind, args),
        };
        self.route_every_core(row, kind, own, args);
    }

    /// Like `route_wide`, when the extent is the whole cluster.
    fn route_to_all(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) {
        let Some(listing) = self.listing() else { return };
        // An older version lists the partitions that it covers in its own view.
        let names_partitions = self.core.cluster.view.older_than(SETTINGS_SINCE_VERSION.into()).is_none();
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
        let only = (extent == Extent::Node).then_some(self.core.cluster.view.own);
        let scan = BaseScan::new(position, only, options.count);
        if scan.next(&coverage) == (ScanStep::Done { cursor: 0 }) {
            // This node is the primary of no partition from that position on.
            return self.reply(|out| out.extend_from_slice(b"*2\r\n$1\r\n0\r\n*0\r\n"));
        }
        let to = self.requester.reserve();
        if extent == Extent::Core {
            return self.give(self.core.number, row, 0, args, to);
        }
        let (looks, client) = ((position, only, options.count), &self.requester.client);
        let mut walk = Walk::new(row, looks, coverage, to, client.reply_as(), client.database);
        (walk.pattern, walk.of_type) = (options.pattern.map(<[u8]>::to_vec), scan_options::wanted_type(args));
        let ended = self.routing.begin_walk(self.core, self.links, walk);
        assert!(ended.is_none(), "the first step of a walk finds a core to ask, and room for it");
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
        let (peer, from, end, count) = match walk.scan.next(&walk.coverage) {
            ScanStep::Ask { core, from, end, count } => (core, from, end, count),
            ScanStep::Done { cursor } => {
                let walk = self.walks.remove(number);
                return Some((walk.to, walk.finish(cursor)));
            }
        };
        let is_remote = peer.node != core.cluster.view.own;
        (walk.step, walk.form) = ((from, end, count), if is_remote { CursorForm::Peer } else { CursorForm::Client });
        let (cursor, count) = (from.cursor(walk.form).to_string(), count.to_string());
        let pattern = walk.pattern.take();
        let (row, protocol, asker, of_type) = (walk.row, walk.protocol, walk.asker, walk.of_type);
        let database = walk.database;
        let mut args: Vec<&[u8]> = vec![b"SCAN", cursor.as_bytes(), b"COUNT", count.as_bytes()];
        if let Some(pattern) = &pattern {
            args.extend([b"MATCH", pattern.as_slice()]);
        }
        if let Some(name) = of_type {
            args.extend([b"TYPE", name.as_bytes()]);
        }
        let (to, partition) = (ReplyTo::Walk { walk: number }, remote::step_until(end));
        let flags = RequestFlags::new(protocol, partition).of(database);
        if is_remote {
            if !self.parts.has_room(1) {
                return Some(self.fail_walk(number, format!("-{BUSY}\r\n").as_bytes()));
            }
            let expected = Expected::Step { from, end };
            self.parts.ask_for(core, links, peer, (Command::Scan, expected), (flags, &args), to);
        } else {
            self.run_on(core, peer.core, &Request::new(row, (protocol, asker), database, partition, &args), to);
        }
        self.walks.get_mut(number).pattern = pattern;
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
        let (from, end, count) = walk.step;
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
