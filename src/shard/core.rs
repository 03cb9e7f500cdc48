//! The state that all components of a core share: its index, the cluster view, the time of the event-loop iteration,
//! the metrics and the outbox.

pub(super) mod interception;
pub(super) mod notifier;
pub(super) mod part_reply;
pub(super) mod reservations;
pub(super) mod surroundings;
pub(super) mod time_slices;
pub(super) mod timing;
pub(super) mod tracer;
pub(super) mod tracking_notice;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use annulus_base::random;
use annulus_cluster::data_plane::cut_off::Suspects;
use annulus_cluster::data_plane::event::{Now as ProtocolNow, Quorum};
use annulus_engine::CutId;
use annulus_net::ring::ConnectionId;
use annulus_object::keyspace::Policy;

use super::execution::request::ReplyBytes;
use super::jobs::io::{CoreView, Gathered};
use super::jobs::{Jobs, Sender};
use super::listeners::Listeners;
use crate::bugs;
use crate::commands::Args;
use crate::commands::acl::cache::{ScriptCaller, UserCache};
use crate::commands::acl::login::Login;
use crate::commands::call::{CollectionState, Scope};
use crate::commands::client_state::ClientState;
use crate::commands::consistency::Consistency;
use crate::commands::scripts::Scripts;
use crate::commands::slowlog::SlowLog;
use crate::commands::table::{self, Command, Group, Row};
use crate::commands::transactions::Budget;
use crate::config::{LogLevel, QuorumConfig, RuntimeConfig, WhenCutOff};
use crate::node::Node;
use crate::node::core_map::CoreMap;
use crate::node::files::snapshot::Task;
use crate::node::shared::admin_request::Operation;
use crate::node::shared::control_inbox::ToControl;
use crate::node::shared::users::UserChange;
use crate::node::telemetry::hot_keys::HotKeys;
use crate::node::telemetry::keyspaces::KeyspaceUsage;
use crate::node::telemetry::latency::{COMMANDS_MAX, Latency};
use crate::node::telemetry::metrics::{CoreCounts, Family};
use crate::node::telemetry::slow_requests::{RequestLabel, SlowRequest, SlowThreshold};
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage::OwnCoverage;
use crate::peers::DialRequest;
use interception::Interception;
use notifier::Notifier;
use reservations::Reservations;
use time_slices::TimeSlices;
use timing::Completed;
use tracer::Tracer;
use tracking_notice::TrackingNotice;

pub use surroundings::Surroundings;

/// From this round trip on, the deadline grows by so many round trips. A forwarded Paxos round takes four, and may
/// wait for other rounds of its key.
const FAR_US: u64 = 10_000;
const DEADLINE_ROUND_TRIPS: u64 = 12;

/// The time of an event-loop iteration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// Wall clock, Unix milliseconds.
    pub unix_ms: u64,
    /// Steady clock, nanoseconds from an arbitrary start.
    pub steady_ns: u64,
}

/// A nanosecond clock for timing commands. It need not agree with the time of the event-loop iterations.
pub type SteadyClock = fn() -> u64;

/// The I/O that an event-loop iteration asks the driver for.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Buffers to send, at most one per connection.
    pub sends: Vec<(ConnectionId, Vec<u8>)>,
    /// Connections on which to start (`true`) or stop receiving, in this order.
    pub receives: Vec<(ConnectionId, bool)>,
    /// Connections to close.
    pub closes: Vec<ConnectionId>,
    /// Cores that were sent messages and may need a wake-up.
    pub wakes: Vec<u16>,
    /// The node must shut down (SHUTDOWN).
    pub shutdown: bool,
    /// The engine waits for a new, durable incarnation.
    pub needs_incarnation: bool,
    /// Connections to open to other nodes' cores.
    pub dials: Vec<DialRequest>,
    /// The new log level, after CONFIG SET.
    pub log_level: Option<LogLevel>,
    /// Admin requests for the control plane. Each result comes back through [`crate::shard::Shard::on_operated`].
    pub operations: Vec<Operation>,
    /// A snapshot task. Its result comes back through [`crate::shard::Shard::on_snapshot`].
    pub snapshot: Option<Task>,
    /// Changes of users. Each result comes back through [`crate::shard::Shard::on_operated`].
    pub user_changes: Vec<UserChange>,
}

/// A command that runs while no other command of its client is in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lone {
    /// An admin request, which the control plane runs.
    Operation(Operation),
    /// A job such as FLUSHDB, by its id. The variant keeps its released name.
    Emptying(u32),
    /// A change of users.
    ChangeUsers(Box<UserChange>),
}

/// The state that all components of a core share.
pub struct Core {
    /// The index of this core in its node.
    pub number: u16,
    /// The node.
    pub node: Arc<Node>,
    /// The assignment of partitions to cores.
    pub map: CoreMap,
    /// The key of the hash that orders a partition's keys.
    pub(crate) hash_key: [u8; 16],
    /// This core's copy of the runtime settings.
    pub runtime: RuntimeConfig,
    /// The cluster.
    pub cluster: Surroundings,
    /// The cluster view that this core had at each cut after which it has adopted another one.
    views_at_cuts: Vec<(CutId, Arc<ClusterView>)>,
    /// The time of this event-loop iteration.
    pub now: Now,
    /// This machine's uncorrected wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// The typical round trip to other nodes, in microseconds.
    pub(crate) round_trip_us: u64,
    /// The peers that this core suspects.
    pub(crate) suspects: Suspects,
    /// This core's thread uses nearly all of a CPU.
    pub(crate) is_saturated: bool,
    /// See [`crate::node::view::health::CoreCondition::has_finished`].
    pub(crate) has_finished: bool,
    /// The I/O that this iteration requests.
    pub outbox: Outbox,
    /// The subscriptions of this core's clients.
    pub listeners: Listeners,
    /// The script interpreter.
    pub scripts: Scripts,
    /// The memory budget for its clients' transactions.
    pub transactions: Arc<Budget>,
    /// The jobs whose clients have got all earlier replies, so that they may begin. The field keeps its released name.
    pub emptyings: Vec<u32>,
    pub(super) jobs: Jobs,
    /// Counters of the core.
    pub counts: CoreCounts,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// The metrics have changed since they were last published.
    pub unpublished: bool,
    /// Command latency statistics.
    pub latency: Latency,
    /// Its slowest commands.
    pub slowlog: SlowLog,
    /// Its most frequent keys.
    pub(crate) hot_keys: HotKeys,
    /// The use of each keyspace since it was last published, by the keyspace's index.
    pub(crate) keyspace_usage: Vec<KeyspaceUsage>,
    /// The requests whose replies became ready in this iteration.
    pub(crate) completed: Completed,
    pub(crate) collections: CollectionState,
    pub(super) notifier: Notifier,
    pub(super) reservations: Reservations,
    /// The users of this core's clients.
    pub(crate) users: UserCache,
    pub(super) tracer: Tracer,
    pub(super) interception: Interception,
    /// The messages of client tracking, each with its destination, which may be this core.
    pub(super) tracking_notices: VecDeque<(u16, TrackingNotice)>,
    slow_threshold: SlowThreshold,
    /// The stopwatch's reading when this iteration began.
    pub(super) iteration_began_ns: u64,
    pub(super) slices: TimeSlices,
    pub(super) stopwatch: SteadyClock,
    /// When the current command began.
    command_started_ns: u64,
    random: u64,
}

/// The metrics family of every served command.
static FAMILIES: LazyLock<Vec<Family>> = LazyLock::new(|| {
    let mut families = vec![Family::Server; COMMANDS_MAX];
    for row in table::served().flat_map(|row| std::iter::once(row).chain(row.subcommands)) {
        if let Some(command) = row.command() {
            families[row.number()] = family_of(row, command);
        }
    }
    families
});

fn family_of(row: &Row, command: Command) -> Family {
    match (row.group, command) {
        (_, Command::Scan | Command::Keys | Command::DynRange | Command::RandomKey | Command::DbSize) => Family::Scan,
        (Group::Connection, _) => Family::Connection,
        (Group::Server, _) => Family::Server,
        (Group::Cluster, _) => Family::Cluster,
        (Group::Pubsub, _) => Family::Message,
        (_, Command::Exec) => Family::Write,
        _ if row.writes() => Family::Write,
        (Group::String | Group::Bitmap | Group::Hyperloglog | Group::Geo, _) => Family::Read,
        (Group::List | Group::Set | Group::Hash | Group::SortedSet | Group::Stream, _) => Family::Read,
        _ => Family::Key,
    }
}

/// A quarter of a core's share of the memory limit.
pub(super) fn quarter_of_memory(node: &Node) -> usize {
    usize::try_from(node.config.memory_limit_bytes / u64::from(node.map.cores()) / 4).unwrap_or(usize::MAX)
}

pub(super) fn new_interpreter(node: &Node, time_max_ms: u32) -> Scripts {
    Scripts::new(Arc::clone(&node.scripts), time_max_ms)
        .with_memory_limit(quarter_of_memory(node))
        .with_monitors(Arc::clone(&node.monitors))
        .with_users(UserCache::new(Arc::clone(&node.users)))
}

impl Core {
    /// The maximum length of a value that a command may produce.
    pub fn value_bytes_max(&self) -> usize {
        usize::try_from(self.runtime.bulk_bytes_max).expect("checked with the configuration")
    }

    /// The quorum sizes of a request now.
    #[inline(always)]
    pub(crate) fn quorum(&self, consistency: Consistency, policy: &Policy) -> Quorum {
        self.cluster.quorum(consistency, policy)
    }

    /// The parts of the core that a data command on this key may use.
    #[inline]
    pub(crate) fn scope<'a>(&'a mut self, key_name: Option<&'a [u8]>) -> Scope<'a> {
        let now_ms = self.now.unix_ms;
        let value_bytes_max = self.value_bytes_max();
        let Self { hits, misses, scripts, collections, .. } = self;
        Scope {
            key_name,
            now_ms,
            default_expiry_ms: 0,
            value_bytes_max,
            hits,
            misses,
            caller: ScriptCaller::default(),
            scripts: Some(scripts),
            collections,
            is_nested: false,
            waiters: 0,
        }
    }

    /// The parts of the core that decide which user a client is.
    pub(crate) fn login<'a>(&'a mut self, client: &'a mut ClientState) -> Login<'a> {
        Login { node: &self.node, runtime: &self.runtime, users: &mut self.users, client, now_ms: self.now.unix_ms }
    }

    /// Creates the state of one of a node's cores.
    pub fn new(node: Arc<Node>, number: u16, stopwatch: SteadyClock) -> Self {
        assert!(number < node.map.cores(), "a core has a number below the node's number of cores");
        let runtime = node.config.runtime.clone();
        node.users.log().entries_max = runtime.acl_log_entries_max as usize;
        let mut slowlog = SlowLog::new(number, node.map.cores()).sharing(Arc::clone(&node.slow_commands));
        let mut collections = CollectionState::default();
        collections.stream_block_entries = runtime.stream_block_entries as usize;
        slowlog.set_entries_max(runtime.slowlog_entries_max as usize);
        let cluster = Surroundings::new(node.view.get(), &node.config, (&node.map, number));
        cluster.configure(&mut collections);
        Self {
            number,
            map: node.map.clone(),
            scripts: new_interpreter(&node, runtime.script_ms_max),
            transactions: Budget::new(quarter_of_memory(&node)),
            runtime,
            cluster,
            views_at_cuts: Vec::new(),
            now: Now::default(),
            wall_ms: 0,
            round_trip_us: 0,
            suspects: Suspects::new(node.config.when_cut_off == WhenCutOff::Serve),
            is_saturated: false,
            has_finished: false,
            hash_key: [0; 16],
            outbox: Outbox::default(),
            listeners: Listeners::default(),
            emptyings: Vec::new(),
            jobs: Jobs::default(),
            counts: CoreCounts::new(),
            hits: 0,
            misses: 0,
            unpublished: true,
            latency: node.latency[usize::from(number)].clone(),
            slowlog,
            hot_keys: HotKeys::default(),
            keyspace_usage: Vec::new(),
            completed: Completed::default(),
            collections,
            reservations: Reservations::new(&node.memory_budget, number),
            notifier: Notifier::new(&node.config),
            users: UserCache::new(Arc::clone(&node.users)),
            tracer: Tracer::new(number),
            interception: Interception::default(),
            tracking_notices: VecDeque::new(),
            slow_threshold: SlowThreshold::default(),
            iteration_began_ns: 0,
            slices: TimeSlices::default(),
            stopwatch,
            command_started_ns: stopwatch(),
            random: u64::from(number) + 1,
            node,
        }
    }

    /// Starts a command that had to wait for all earlier replies of its client.
    pub fn begin(&mut self, lone: Option<Lone>) {
        match lone {
            None => {}
            Some(Lone::Operation(operation)) => self.outbox.operations.push(operation),
            Some(Lone::Emptying(job)) => self.emptyings.push(job),
            Some(Lone::ChangeUsers(change)) => self.outbox.user_changes.push(*change),
        }
    }

    /// The part of this state that jobs may read.
    pub(super) fn view_for_jobs(&self) -> CoreView {
        CoreView {
            number: self.number,
            node: Arc::clone(&self.node),
            map: self.map.clone(),
            cluster: self.cluster.clone(),
            hash_key: self.hash_key,
            unix_ms: self.now.unix_ms,
            steady_ns: self.now.steady_ns,
            round_trip_us: self.round_trip_us,
            has_notifications: self.collections.events.is_on(),
        }
    }

    /// Gives a job the replies that it waits for.
    pub(super) fn answer_job(&self, job: Sender<Gathered>, replies: Vec<ReplyBytes>) {
        job.send(Gathered { replies, ended_us: self.precise_ns() / 1000 });
    }

    /// Adopts a new cluster view, and returns the previous state.
    pub fn see(&mut self, view: Arc<ClusterView>) -> Surroundings {
        assert!(view.number > self.cluster.view.number, "views are numbered as they follow each other");
        let mut now = Surroundings::new(view, &self.node.config, (&self.map, self.number));
        // A node never becomes standalone again: other nodes may still hold data of its partitions.
        if !self.cluster.is_standalone() && now.is_standalone() {
            now.is_alone = false;
            now.coverage = Some(OwnCoverage::of(&now.view, &self.map, self.number));
        }
        if now.is_cut_off != self.cluster.is_cut_off && self.number == 0 {
            let QuorumConfig { read, write, .. } = now.quorums;
            if now.is_cut_off {
                tracing::warn!(
                    read,
                    write,
                    "fewer members answer than R and W ask for: the node goes on, as when-cut-off wants. Until they are back, new \
                 writes are lost with the machines that have them"
                )
            } else {
                tracing::info!("as many members answer again as R and W ask for")
            }
        }
        now.configure(&mut self.collections);
        let cuts = self.node.backups.cuts.with_views();
        self.views_at_cuts = cuts.into_iter().map(|cut| (cut, Arc::clone(self.view_at(cut)))).collect();
        std::mem::replace(&mut self.cluster, now)
    }

    /// The cluster view that this core had at a cut of which the node keeps a view.
    pub(in crate::shard) fn view_at(&self, cut: CutId) -> &Arc<ClusterView> {
        match self.views_at_cuts.iter().find(|(earlier, _)| *earlier == cut) {
            Some((_, view)) if !bugs::CUT_TRUSTS_LATER_ROUTES.is_on() => view,
            _ => &self.cluster.view,
        }
    }

    /// Sets the time of an iteration from the machine's clocks and the node's time, which a wrong wall clock does not move.
    #[inline]
    pub fn set_time(&mut self, now: Now, judged_ms: u64) {
        self.wall_ms = now.unix_ms;
        self.now = Now { unix_ms: judged_ms, ..now };
    }

    /// The steady clock of this iteration, in microseconds.
    #[inline]
    pub fn now_us(&self) -> u64 {
        self.now.steady_ns / 1000
    }

    /// The time that a command may take, in microseconds: the setting `deadline` and, across data centres, the round
    /// trips of a forwarded Paxos round.
    #[inline]
    pub(crate) fn timeout_us(&self) -> u64 {
        let deadline_us = u64::try_from(self.node.config.quorums.deadline.as_micros()).expect("checked: seconds");
        deadline_us + if self.round_trip_us < FAR_US { 0 } else { DEADLINE_ROUND_TRIPS * self.round_trip_us }
    }

    /// The node's time, for the protocol.
    #[inline]
    pub fn protocol_now(&self) -> ProtocolNow {
        ProtocolNow { unix_ms: self.now.unix_ms, steady_us: self.now_us() }
    }

    /// The node's time, for the store.
    #[inline]
    pub fn store_now(&self) -> ProtocolNow {
        self.protocol_now()
    }

    /// Sends a message to the control plane, if there is one.
    pub fn tell_control(&self, what: ToControl) {
        if let Some(control) = &self.node.control {
            // If the control plane is far behind, the message is dropped. It detects the same fact later.
            let _ = control.send(what);
        }
    }

    /// The next pseudo-random number.
    pub fn next_random(&mut self) -> u64 {
        // SplitMix64: RANDOMKEY needs spread, not secrecy.
        self.random = self.random.wrapping_add(random::GAMMA);
        random::mix(self.random ^ self.now.steady_ns)
    }

    /// Restarts the stopwatch, so that earlier time is not charged to the next command.
    #[inline]
    pub fn start_timing(&mut self) {
        self.command_started_ns = (self.stopwatch)();
    }

    /// Charges the next command with the time since this reading of the stopwatch.
    pub(super) fn start_timing_at(&mut self, began_ns: u64) {
        self.command_started_ns = began_ns;
    }

    /// The stopwatch's reading when the timing of the current command began.
    #[inline]
    pub(crate) fn timing_started_ns(&self) -> u64 {
        self.command_started_ns
    }

    /// The stopwatch's current reading, in nanoseconds.
    pub fn stopwatch_ns(&self) -> u64 {
        (self.stopwatch)()
    }

    /// The steady clock, including the time that this iteration has taken so far.
    pub(super) fn precise_ns(&self) -> u64 {
        self.now.steady_ns + self.stopwatch_ns().saturating_sub(self.iteration_began_ns)
    }

    /// The steady clock when the timing of a command last began or ended.
    #[inline]
    pub(super) fn timed_ns(&self) -> u64 {
        self.now.steady_ns + self.command_started_ns.saturating_sub(self.iteration_began_ns)
    }

    /// The duration of a request that ends now, if it is among this minute's slowest. No clock is read for it.
    #[inline]
    pub(super) fn slow_duration_ns(&self, arrived_ns: u64) -> Option<u64> {
        Some(self.timed_ns().saturating_sub(arrived_ns))
            .filter(|ns| self.slow_threshold.is_exceeded(*ns, self.now.steady_ns))
    }

    #[cold]
    pub(super) fn note_slow(&mut self, label: RequestLabel, client: SocketAddr, duration_ns: u64) {
        let request = SlowRequest { label, client, core: self.number, ended_ns: self.now.steady_ns, duration_ns };
        self.slow_threshold = self.node.slow_requests.add(request);
    }

    /// Records a call of a command and its duration.
    pub fn time_command(&mut self, command: Command, args: Args<'_>) {
        self.time(command.index(), args);
    }

    /// Records a call of a command on a key, its duration, and its error if the reply is one.
    #[inline(always)]
    pub(crate) fn count_call(&mut self, row: &Row, args: Args<'_>, reply: &[u8]) {
        let number = row.number();
        if reply.first() == Some(&b'-') {
            self.latency.record_failure(number, reply);
        }
        self.time(number, args);
    }

    fn time(&mut self, number: usize, args: Args<'_>) {
        let threshold = self.runtime.slowlog_slower_than_us;
        let end = (self.stopwatch)();
        let nanos = end.saturating_sub(std::mem::replace(&mut self.command_started_ns, end));
        self.latency.record(number, if self.runtime.latency_tracking { nanos } else { 0 });
        self.counts.command(FAMILIES[number], nanos / 1000);
        if threshold >= 0 && nanos / 1000 >= threshold.unsigned_abs() {
            self.slowlog.push(self.now.unix_ms, nanos / 1000, args);
        }
    }

    /// Counts a failed call if the reply is an error.
    #[inline]
    pub fn note_failure(&self, command: Command, reply: &[u8]) {
        if reply.first() == Some(&b'-') {
            self.latency.record_failure(command.index(), reply);
        }
    }
}
