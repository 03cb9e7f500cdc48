//! Dispatches a client's command: looks it up in the command table, checks it, and follows its route.

use annulus_engine::{Disk, Key, Need};
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;
use annulus_object::keyspace::Policy;
use annulus_script::Footprint;
use smallvec::SmallVec;

use super::Routing;
use super::gather::Gather;
use super::many_keys::{BYTES_AT_ONCE_MAX, KEYS_AT_ONCE_MAX};
use super::mesh::RequestFlags;
use crate::commands::call::{self, Halt, ReplyWriter, Scope};
use crate::commands::client_state::ClientState;
use crate::commands::consistency::ClientOptions;
use crate::commands::draft::Unloaded;
use crate::commands::table::{self, Command, Gather as GatherKind, Route, Row, Service, Unknown, flag};
use crate::commands::{Args, dynamo, messages, scripts, transactions};
use crate::config::QuorumConfig;
use crate::limits;
use crate::node::slot;
use crate::node::telemetry::metrics::Metric;
use crate::node::view::coverage::Extent;
use crate::node::view::topology;
use crate::shard::clients::replies::ReplyKind;
use crate::shard::clients::session::Requester;
use crate::shard::core::reservations::REPLY_COPIES;
use crate::shard::core::{Core, Lone};
use crate::shard::execution::Execution;
use crate::shard::execution::request::{Reply, ReplyTo, Request};
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::ErrorReply;
use crate::shard::links::Links;

/// The keys of a multi-key command that are prefetched together.
const KEYS_AHEAD: usize = 16;

/// The facts that the pipeline look-ahead has already found about a command.
#[derive(Clone, Copy, Default)]
pub struct Known<'a> {
    /// Which command it is.
    pub row: Option<&'static Row>,
    /// Its key, when it has one key that is this core's.
    pub key: Option<Key<'a>>,
    /// The request's raw bytes.
    pub raw: Option<&'a [u8]>,
}

/// The error is the reply with which the command is refused. [`Dispatch::reject`] counts and sends it.
pub(super) type DispatchResult<T = ()> = Result<T, ErrorReply>;

/// Where a command has gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// It was answered at once, or all its parts are with this core's executor.
    Here,
    /// A part of it may be on another core or node, or with a job.
    Elsewhere,
}

/// The components that dispatching a client's command may need.
pub struct Dispatch<'a, D: Disk> {
    /// The core.
    pub core: &'a mut Core,
    /// The routes to other cores and nodes.
    pub routing: &'a mut Routing,
    /// Runs commands on this core.
    pub execution: &'a mut Execution<D>,
    /// The links to other nodes.
    pub links: &'a mut Links,
    /// The client that sent the command.
    pub requester: &'a mut Requester,
}

impl<D: Disk> Dispatch<'_, D> {
    /// Runs or forwards one command of the client.
    pub fn run(&mut self, args: Args<'_>, known: Known<'_>) {
        self.dispatch(args, known);
    }

    /// As [`Dispatch::run`], and returns where the command has gone.
    #[inline(always)]
    pub(super) fn dispatch(&mut self, args: Args<'_>, known: Known<'_>) -> Destination {
        assert!(!args.is_empty(), "a command has a name");
        let client = &mut self.requester.client;
        client.commands += 1;
        client.last_served = None;
        let destination = match self.check_and_route(args, known) {
            Ok(destination) => destination,
            Err(error) => {
                self.reject(error);
                Destination::Here
            }
        };
        self.requester.client.end_command();
        destination
    }

    #[inline(always)]
    fn check_and_route(&mut self, args: Args<'_>, known: Known<'_>) -> DispatchResult<Destination> {
        let row = match known.row {
            Some(row) => row,
            None => resolve(args)?,
        };
        if self.answers_as_loading(row) {
            return Ok(Destination::Here);
        }
        if let Err(refusal) = self.admit(row, args) {
            return self.try_rdb_download(row, args, refusal).map(|()| Destination::Here);
        }
        if self.requester.client.transaction.is_some() && self.takes_into_transaction(row, args)? {
            return Ok(Destination::Elsewhere);
        }
        self.route(row, args, known)
    }

    /// Checks a command, and notes a write for WAIT.
    #[inline(always)]
    pub(super) fn admit(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let Requester { client, promises: pending_acks, .. } = &mut *self.requester;
        client.last_command = row.name;
        client.last_served = row.command();
        if row.writes() {
            client.has_written = true;
            pending_acks.note_write();
            if self.core.cluster.is_cut_off {
                // WAIT must not count replicas that were unreachable.
                let QuorumConfig { write, durable, .. } = self.core.cluster.quorums;
                client.promised.lower(write, durable);
            }
        }
        if !client.authenticated && !row.has(flag::NO_AUTH) {
            Err("NOAUTH Authentication required.".into())
        } else if let Service::Refused(_) = row.service {
            Err(ErrorReply::written_by(|out| table::refused(out, row)))
        } else if !row.check_arity(args.len()) {
            Err(ErrorReply::written_by(|out| table::wrong_arity(out, row)))
        } else if let Some(text) = client.astray.refusal(row) {
            Err(text.into())
        } else if let Some(denial) = client.restricted_user().and_then(|user| user.check(row, args).err()) {
            Err(self.deny(denial, row, args))
        } else if messages::only_listens(client)
            && let Some(text) = messages::refusal_of_command(row)
        {
            Err(text.into())
        } else if !self.core.cluster.has_owners
            && !matches!(row.route, Route::Session | Route::Messages | Route::Scripts)
        {
            Err(self.core.node.why_unowned().into())
        } else {
            if self.core.cluster.has_weaker_keyspace && row.writes() {
                self.lower_guarantee(row, args);
            }
            Ok(())
        }
    }

    /// Lowers the guarantee that WAIT reports to the quorums that a DYN command asks for.
    pub(super) fn lower_guarantee_by_options(&mut self, row: &Row, args: Args<'_>) {
        let command = row.command().expect("refused rows were answered");
        self.requester.client.promised.lower_by_options(dynamo::options(command, args));
    }

    /// Lowers the guarantee that WAIT reports to that of a write's keyspaces.
    fn lower_guarantee(&mut self, row: &Row, args: Args<'_>) {
        let core = &*self.core;
        let client = &mut self.requester.client;
        if core.cluster.is_standalone() && client.promised.has_early_write {
            return;
        }
        let table = &*core.cluster.keyspaces;
        let database = client.database;
        let mut lower = |policy: &Policy| {
            let quorum = core.quorum(client.consistency, policy);
            client.promised.lower(quorum.w, quorum.dw);
            client.promised.has_early_write |= client.consistency.acks_early(policy);
        };
        if row.command() == Some(Command::FlushDb) {
            let of_database = table.list().iter().filter(|keyspace| keyspace.name.database() == database);
            return of_database.for_each(|keyspace| lower(&keyspace.policy));
        }
        let positions = row.key_accesses(args).into_iter().map(|(at, _)| at).chain(row.key_argument_in(args));
        let keys = positions.filter_map(|at| args.get(at));
        keys.for_each(|key| lower(table.policy_at(table.find_in(database, key))));
    }

    #[inline(always)]
    pub(super) fn route(&mut self, row: &'static Row, args: Args<'_>, known: Known<'_>) -> DispatchResult<Destination> {
        match row.route {
            Route::OneKey => return self.route_known_key(row, args, known),
            Route::Gather(kind) => return self.route_keys(row, kind, args, known.raw.map_or(0, <[u8]>::len)),
            Route::Script => return self.route_script(row, args, known),
            Route::Rounds => return self.route_rounds(row, args),
            Route::Protocol => {
                self.lower_guarantee_by_options(row, args);
                self.route_key(row, args, known.raw)?;
            }
            Route::Session => self.answer(row, args)?,
            Route::EveryCore(kind) => self.route_all_keys(row, kind, args)?,
            Route::Range => self.route_range(row, args)?,
            Route::Replica if row.name == "dyn.backup|upload" => self.route_upload(args)?,
            Route::Replica if row.command() == Some(Command::DynBackup) => self.route_cut(args)?,
            Route::Replica => self.route_to_replica(row, args)?,
            Route::Report => unreachable!("no name resolves to its row"),
            Route::Slot => self.route_slot(row, args)?,
            Route::Cursor => self.route_cursor(row, args)?,
            Route::Messages => self.route_message(row, args)?,
            Route::SeveralKeys => self.route_several_keys(row, args, known.raw)?,
            Route::Scripts => self.manage_scripts(row, args)?,
        }
        Ok(Destination::Elsewhere)
    }

    /// SCRIPT or FUNCTION.
    #[inline(never)]
    fn manage_scripts(&mut self, row: &Row, args: Args<'_>) -> DispatchResult {
        let command = row.command().expect("refused rows were answered");
        let mut result = Ok(());
        if row.name.starts_with("function|") {
            result = self.route_function(command, args);
        } else {
            let mut out = Vec::new();
            self.core.scripts.manage(command, args, &mut out);
            self.answer_with(command, &out);
        }
        self.core.time_command(command, args);
        result
    }

    /// A script with a key runs on the key's core, and another one here.
    #[inline(never)]
    fn route_script(&mut self, row: &'static Row, args: Args<'_>, known: Known<'_>) -> DispatchResult<Destination> {
        let command = row.command().expect("refused rows were answered");
        let core = &mut *self.core;
        // The client's next command may name the script by its digest, on any core.
        let found = core.scripts.find_borrowed(command, args).map(|script| script.footprint());
        if found == Ok(Footprint::Unknown) {
            self.requester.first_script_runs = self.requester.first_script_runs.saturating_add(1);
        }
        let key = scripts::key_of(args)?;
        found?;
        if key.is_some() {
            return self.route_known_key(row, args, known);
        }
        let client = &self.requester.client;
        let script = Request::new(row, client.reply_as(), client.database, 0, args);
        let mut out = Vec::new();
        let reply = ReplyWriter { out: &mut out, protocol: script.protocol };
        let scope = Scope { caller: script.asker.into(), ..core.scope(None) };
        let ran = call::run(row, args, &mut Unloaded, scope, reply);
        match core.collections.end_run(ran) {
            Ok(_) => {
                self.answer_with(command, &out);
                self.core.time_command(command, args);
            }
            Err(Halt::NeedsTransaction) => {
                self.requester.answer(|to, out| self.execution.escalate_keyless(core, script.park(to), out));
            }
            Err(Halt::NeedsThread | Halt::NotLoaded) => {
                self.requester.answer(|to, out| self.execution.worker.queue_script(core, script.park(to), out));
            }
        }
        Ok(Destination::Here)
    }

    /// Runs a command on a key of this core; in the common case the reply is in the client's output afterwards.
    #[inline(always)]
    fn run_here(&mut self, row: &'static Row, key: Key<'_>, args: Args<'_>) -> Destination {
        let Self { core, execution, requester, .. } = self;
        let request = Request::on_key(row, requester.client.reply_as(), key, args);
        if requester.answer(|to, out| execution.run(core, &request, to, out)) != ReplyKind::Done {
            core.counts.add(Metric::CommandErrors, 1);
        }
        Destination::Here
    }

    /// As [`Dispatch::route_key`], for a key that the look-ahead may have found.
    #[inline(always)]
    fn route_known_key(&mut self, row: &'static Row, args: Args<'_>, known: Known<'_>) -> DispatchResult<Destination> {
        match known.key {
            // A SELECT may have run since the look-ahead.
            Some(key)
                if self.requester.client.database == Database::ZERO
                    && !self.may_move(row, key.partition, known.raw) =>
            {
                Ok(self.run_here(row, key, args))
            }
            _ => self.route_key(row, args, known.raw),
        }
    }

    /// One key: run here, or where the key's partition is.
    pub(super) fn route_key(
        &mut self,
        row: &'static Row,
        args: Args<'_>,
        raw: Option<&[u8]>,
    ) -> DispatchResult<Destination> {
        let at = row.key_argument_in(args).expect("a row on one key says where the key is");
        let key = args[at];
        let database = self.requester.client.database;
        let is_plain = database.stores_plainly(key);
        if key.len() > key_bytes_max(is_plain) {
            let bytes = key.len();
            let most = key_bytes_max(is_plain);
            return Err(format!("ERR the key has {bytes} bytes; a key has at most {most}").into());
        }
        let slot = slot::of_key(key);
        let partition = slot::partition(slot, self.core.map.partitions());
        if self.may_move(row, partition, raw) {
            let core = &mut *self.core;
            let client = &mut self.requester.client;
            if let Some(target) = topology::advice(&core.cluster.view, &core.node, client.local, slot, core.number) {
                if core.now.unix_ms.saturating_sub(client.last_moved_ms) >= limits::MOVED_EVERY_MS {
                    client.last_moved_ms = core.now.unix_ms;
                    client.moved_partition = partition;
                }
                core.counts.add(Metric::CommandErrors, 1);
                let mut moved = Vec::new();
                writer::error(&mut moved, &format!("MOVED {slot} {target}"));
                core.latency.record_rejection(Some(row.number()), &moved);
                self.reply(|out| out.extend_from_slice(&moved));
                return Ok(Destination::Here);
            }
        }
        if is_plain {
            return Ok(self.run_in(partition, row, (args, at), raw));
        }
        // From here on the key has its stored name.
        let mut name = std::mem::take(&mut self.routing.name);
        name.clear();
        database.push_name(key, &mut name);
        let mut named: SmallVec<[&[u8]; 8]> = SmallVec::from_slice(args);
        named[at] = &name;
        let destination = self.run_in(partition, row, (&named, at), None);
        drop(named);
        self.routing.name = name;
        Ok(destination)
    }

    /// Runs a command on the core that has the partition of its key, which is the argument `at`.
    fn run_in(
        &mut self,
        partition: u16,
        row: &'static Row,
        (args, at): (Args<'_>, usize),
        raw: Option<&[u8]>,
    ) -> Destination {
        let core = self.core.map.core_of(partition);
        if core == self.core.number {
            let key = self.execution.key(args[at], partition);
            return self.run_here(row, key, args);
        }
        self.core.counts.add(Metric::CoreForwards, 1);
        let to = self.requester.reserve();
        let head = request_head(&self.requester.client, partition);
        match raw {
            Some(raw) => {
                self.core.counts.add(Metric::MeshSent, 1);
                self.routing.mesh.requests_to(core).push_request(to.token(), head, |out| out.extend_from_slice(raw));
            }
            None => self.routing.send(self.core, core, to, head, args),
        }
        Destination::Elsewhere
    }

    /// Whether the client may get a MOVED redirect: this core is not the partition's primary, and the client had none
    /// recently. Replicas redirect too, or a client would never return to a primary that has recovered.
    ///
    /// Pipelined commands on the partition of the last redirect follow it. If they ran here, the command that the client
    /// sends again would overtake them.
    #[inline(always)]
    fn may_move(&self, row: &Row, partition: u16, raw: Option<&[u8]>) -> bool {
        let core = &*self.core;
        let client = &self.requester.client;
        let since_ms = core.now.unix_ms.saturating_sub(client.last_moved_ms);
        let follows =
            || partition == client.moved_partition && raw.is_some_and(|raw| raw.len() != client.lone_input_bytes);
        client.on_core_port
            && core.node.announces_cores()
            && (since_ms >= limits::MOVED_EVERY_MS || (since_ms < limits::MOVED_FOLLOWS_MS && follows()))
            && match &core.cluster.coverage {
                Some(coverage) if coverage.covers(partition) => false,
                Some(_) if !client.reads_at_replicas || !row.has(flag::READONLY) => true,
                _ => !topology::is_owner(&core.cluster.view, &core.map, partition, core.number),
            }
    }

    /// The key of a single-key command, if this core owns it and stores it without a prefix.
    /// For a script it is a guess, until routing has checked the number of keys.
    #[inline]
    pub fn own_key<'k>(&self, row: &Row, args: &[&'k [u8]]) -> Option<Key<'k>> {
        match row.route {
            _ if !row.check_arity(args.len()) => None,
            Route::OneKey => self.hashed_if_own(args[usize::from(row.keys?.first)]),
            Route::Script => self.hashed_if_own(args.get(scripts::KEY_ARGUMENT)?),
            _ => None,
        }
    }

    #[inline(always)]
    fn hashed_if_own<'k>(&self, key: &'k [u8]) -> Option<Key<'k>> {
        if key.len() > key_bytes_max(true) || !self.requester.client.database.stores_plainly(key) {
            return None;
        }
        let partition = slot::partition(slot::of_key(key), self.core.map.partitions());
        (self.core.map.core_of(partition) == self.core.number).then(|| self.execution.key(key, partition))
    }

    /// Splits a multi-key command into one single-key command per key, which its core can run by itself.
    #[inline(never)]
    fn route_keys(
        &mut self,
        row: &'static Row,
        kind: GatherKind,
        args: Args<'_>,
        request_bytes: usize,
    ) -> DispatchResult<Destination> {
        let database = self.requester.client.database;
        check_keys(database, row, args)?;
        let positions = row.key_positions(args.len());
        let parts = positions.len();
        if parts > KEYS_AT_ONCE_MAX || parts > 1 && request_bytes > BYTES_AT_ONCE_MAX {
            self.route_many_keys(row, kind, args);
            return Ok(Destination::Elsewhere);
        }
        let part_row = row.on_one_key();
        let (protocol, options) = self.reply_as();
        let to = self.requester.reserve();
        assert!(parts > 0, "the command's arity asks for a key");
        let mut gather = Gather::new(kind, (to, protocol), (parts, row.writes()), 0);
        if !row.writes() {
            gather.limit_to(self.core.node.memory_budget.command_bytes_max() / REPLY_COPIES);
        }
        let gather = self.routing.gathers.insert(gather);
        let mut is_forwarded = false;
        let mut reply = Vec::new();
        let mut name = std::mem::take(&mut self.routing.name);
        let mut ahead = positions.clone();
        let mut own = [None; KEYS_AHEAD];
        for (part, at) in positions.enumerate() {
            if part % KEYS_AHEAD == 0 && parts > 1 {
                own.fill_with(|| self.hashed_if_own(args[ahead.next()?]));
                let need = if row.writes() { Need::Write } else { Need::Read };
                self.execution.prefetch(self.core, need, || own.iter().flatten());
            }
            let mut part_args = part_of((row, part_row), args, at);
            let known = own[part % KEYS_AHEAD];
            let partition = known.map_or_else(
                || slot::partition(slot::of_key(args[at]), self.core.map.partitions()),
                |key| key.partition,
            );
            if !database.stores_plainly(args[at]) {
                name.clear();
                database.push_name(args[at], &mut name);
                part_args[1] = &name;
            }
            let part = u32::try_from(part).expect("parts are bounded");
            let to = ReplyTo::Gather { gather, part };
            let core = self.core.map.core_of(partition);
            if core != self.core.number {
                is_forwarded = true;
                let head = (RequestFlags::new(protocol, partition), options);
                self.routing.send(self.core, core, to, head, &part_args);
                continue;
            }
            let key = known.unwrap_or_else(|| self.execution.key(part_args[1], partition));
            let request = Request::on_key(part_row, (protocol, options), key, &part_args);
            reply.clear();
            if self.execution.run(self.core, &request, to, &mut reply) == Reply::Ready {
                self.fill(gather, part, &reply);
            }
        }
        self.routing.name = name;
        if is_forwarded && let Some(own_bytes) = self.core.reservations.burst_bytes(ReplyTo::Gather { gather, part: 0 })
        {
            self.routing.gathers.expect_bytes(gather, own_bytes * usize::from(self.core.map.cores()));
        }
        self.core.counts.add(Metric::CoreForwards, u64::from(is_forwarded));
        Ok(if is_forwarded { Destination::Elsewhere } else { Destination::Here })
    }

    /// Fills in a part of this client's multi-key command that completed at once.
    fn fill(&mut self, gather: u32, part: u32, reply: &[u8]) {
        let Some(merged) = self.routing.fill(gather, part, reply) else { return };
        let ReplyTo::Session { slot, .. } = merged.to() else {
            unreachable!("a client's command is answered to the client")
        };
        let Requester { replies, promises: pending_acks, .. } = &mut *self.requester;
        let says = replies.fill(slot, |out| {
            merged.finish(out);
            Reply::Ready
        });
        let says = says.expect("the reply is whole");
        self.core.counts.add(Metric::CommandErrors, u64::from(says != ReplyKind::Done));
        pending_acks.on_reply(replies, says);
    }

    /// The client as the parts of its command see it. Attributes belong to whole replies.
    #[inline]
    pub(super) fn reply_as(&self) -> (Protocol, ClientOptions) {
        let (protocol, mut options) = self.requester.client.reply_as();
        options.consistency.attributes = false;
        (protocol, options)
    }

    /// The extent that the client sees as one database: a core, the node or the cluster.
    pub fn extent(&self) -> Extent {
        Extent::of(self.core.node.config.announce, self.requester.client.on_core_port)
    }

    /// Runs a part of the command on each of `cores`. Returns the index of the gather, which no part has reached yet.
    pub fn route_every_core(
        &mut self,
        row: &'static Row,
        kind: GatherKind,
        cores: impl ExactSizeIterator<Item = u16>,
        args: Args<'_>,
    ) -> u32 {
        let to = self.requester.reserve();
        assert!(cores.len() > 0, "a command of every core has a part");
        let random = self.core.next_random();
        let protocol = self.requester.client.protocol;
        let gather =
            self.routing.gathers.insert(Gather::new(kind, (to, protocol), (cores.len(), row.writes()), random));
        for (part, core) in cores.into_iter().enumerate() {
            let to = ReplyTo::Gather { gather, part: u32::try_from(part).expect("cores are few") };
            self.give(core, row, 0, args, to);
        }
        gather
    }

    /// Sends a command or a part of one to any core of this node, including this one.
    pub fn give(&mut self, core: u16, row: &'static Row, partition: u16, args: Args<'_>, to: ReplyTo) {
        let client = &self.requester.client;
        let request = Request::new(row, client.reply_as(), client.database, partition, args);
        self.routing.run_on(self.core, core, &request, to);
    }

    /// Begins the command after the client's earlier replies. Its later commands wait for this one.
    pub(super) fn run_alone(&mut self, lone: Lone) {
        self.requester.run_alone(lone);
        self.core.begin(self.requester.begin_alone());
    }

    /// Whether the last command has left work that must run before the client's next one.
    #[inline(always)]
    pub(in crate::shard) fn has_due(&self) -> bool {
        self.routing.has_due() || self.core.jobs.has_new()
    }

    /// Answers the command with the result of a job. The client's later commands may overtake all but its first step.
    pub(super) fn spawn(&mut self, name: &'static str, job: impl Future<Output = JobResult> + 'static) {
        let id = self.core.jobs.add_command(name, self.requester.reserve(), job);
        self.core.jobs.start(id);
    }

    /// As [`Dispatch::spawn`], but the job begins after the client's earlier replies, and its later commands wait.
    pub(super) fn spawn_alone(&mut self, name: &'static str, job: impl Future<Output = JobResult> + 'static) {
        let id = self.core.jobs.add_command(name, self.requester.reserve(), job);
        self.run_alone(Lone::Emptying(id));
    }

    pub(super) fn answer_with(&mut self, command: Command, reply: &[u8]) {
        if !self.requester.client.is_muted() {
            if reply.first() == Some(&b'-') {
                self.core.counts.add(Metric::CommandErrors, 1);
                self.core.note_failure(command, reply);
            }
            self.requester.replies.push(reply);
        }
    }

    /// Replies at once, in command order.
    pub fn reply(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.requester.answer(|_, out| {
            write(out);
            Reply::Ready
        });
    }

    /// Rejects a command with an error reply.
    pub fn refuse(&mut self, text: &str) {
        self.reject(text.into());
    }

    /// As [`Dispatch::refuse`], with a whole reply.
    #[cold]
    pub(super) fn reject(&mut self, error: ErrorReply) {
        self.core.counts.add(Metric::CommandErrors, 1);
        transactions::on_refused(&mut self.requester.client);
        let error = error.into_bytes();
        let client = &self.requester.client;
        let row = client.last_served.and_then(|_| table::resolve_full_name(client.last_command.as_bytes()));
        self.core.latency.record_rejection(row.map(Row::number), &error);
        self.reply(|out| out.extend_from_slice(&error));
    }
}

/// The header of a client's command that is forwarded to another core.
pub fn request_head(client: &ClientState, partition: u16) -> (RequestFlags, ClientOptions) {
    (RequestFlags::new(client.protocol, partition).of(client.database), client.asker())
}

/// The maximum key length, which depends on whether the key is stored without a prefix.
pub(super) fn key_bytes_max(is_plain: bool) -> usize {
    usize::from(u16::MAX) - if is_plain { 0 } else { Database::NAME_BYTES }
}

/// Looks a command up in the table.
fn resolve(args: Args<'_>) -> Result<&'static Row, ErrorReply> {
    table::resolve(args[0], args.get(1).copied()).map_err(|unknown| {
        ErrorReply::written_by(|out| match unknown {
            Unknown::Command => table::unknown_command(out, args[0], args[1..].iter().copied()),
            Unknown::Subcommand(container) => table::unknown_subcommand(out, container, args[1]),
        })
    })
}

/// Checks the number and the lengths of a command's keys. The error is the reply.
pub(super) fn check_keys(database: Database, row: &Row, args: Args<'_>) -> Result<(), String> {
    if row.keys.is_some_and(|keys| !(args.len() - usize::from(keys.first)).is_multiple_of(keys.step.into())) {
        return Err(format!("ERR wrong number of arguments for '{}' command", row.name));
    }
    let (positions, first) = match row.route {
        Route::Script => ((scripts::KEY_ARGUMENT..).take(scripts::declared_keys(args)?.len()).collect(), None),
        _ => (row.keys_in(args)?, row.key_argument_in(args)),
    };
    if positions.len() > limits::GATHER_PARTS_MAX {
        return Err(format!(
            "ERR {} keys in one command; at most {} are taken",
            positions.len(),
            limits::GATHER_PARTS_MAX
        ));
    }
    let most = |key: &[u8]| key_bytes_max(database.stores_plainly(key));
    let is_long = |key: &&[u8]| key.len() > key_bytes_max(false) && key.len() > most(key);
    match positions.into_iter().chain(first).map(|at| args[at]).find(is_long) {
        Some(key) => Err(format!("ERR a key has {} bytes; a key has at most {}", key.len(), most(key))),
        None => Ok(()),
    }
}

/// The part of a command on several keys that concerns the key at `at`, as a command of the row `part`.
#[inline(always)]
pub(super) fn part_of<'a>((row, part): (&Row, &Row), args: Args<'a>, at: usize) -> SmallVec<[&'a [u8]; 4]> {
    let step = usize::from(row.keys.expect("a row on several keys says where they are").step);
    assert!(step <= 2, "a key comes with at most a value");
    SmallVec::from_buf_and_len([part.name.as_bytes(), args[at], args[at + step - 1], &[]], 1 + step)
}
