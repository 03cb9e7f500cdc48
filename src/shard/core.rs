//! What every room of a core sees: which core it is, the cluster as it stands, the time of the turn, the figures, and what the
//! turn wants done.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::data_plane::event::Now as ProtocolNow;
use annulus_net::ring::ConnectionId;

use crate::commands::Args;
use crate::commands::call::Scope;
use crate::commands::scripts::Scripts;
use crate::commands::slowlog::SlowLog;
use crate::commands::table::{self, Command, Group, Row};
use crate::commands::transactions::Budget;
use crate::config::{Config, LogLevel, QuorumConfig, RuntimeConfig, WhenCutOff};
use crate::node::Node;
use crate::node::core_map::CoreMap;
use crate::node::files::snapshot::Task;
use crate::node::shared::admin_request::Operation;
use crate::node::shared::control_inbox::ToControl;
use crate::node::telemetry::latency::{COMMANDS_MAX, Latency};
use crate::node::telemetry::metrics::{CoreCounts, Family};
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage::OwnCoverage;
use crate::peers::DialRequest;
use crate::shard::listeners::Listeners;

/// The time of a turn.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// Wall clock, Unix milliseconds.
    pub unix_ms: u64,
    /// Steady clock, nanoseconds from an arbitrary start.
    pub steady_ns: u64,
}

/// Nanoseconds by which a core times each command while it runs them. They need not agree with the time of its turns.
pub type SteadyClock = fn() -> u64;

/// What a turn wants done.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Buffers to send, at most one per connection.
    pub sends: Vec<(ConnectionId, Vec<u8>)>,
    /// Connections to receive from (`true`) or not, in this order.
    pub receives: Vec<(ConnectionId, bool)>,
    /// Connections to close.
    pub closes: Vec<ConnectionId>,
    /// Cores that got messages and may sleep.
    pub wakes: Vec<u16>,
    /// The node shall stop (SHUTDOWN).
    pub shutdown: bool,
    /// The engine waits for a new, durable incarnation.
    pub needs_incarnation: bool,
    /// Connections to other nodes' cores that are to be made.
    pub dials: Vec<DialRequest>,
    /// CONFIG SET changed what is logged.
    pub log_level: Option<LogLevel>,
    /// Changes of the cluster that operators want, for the control plane; each is answered by
    /// [`crate::shard::Shard::on_operated`].
    pub operations: Vec<Operation>,
    /// What a snapshot wants done; its result comes back through [`crate::shard::Shard::on_snapshot`].
    pub snapshot: Option<Task>,
}

/// What is done with nothing else of its client beside it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lone {
    /// By the control plane.
    Operation(Operation),
    /// A FLUSHDB: the number of an emptying.
    Emptying(u32),
}

/// The cluster as a core sees it.
#[derive(Debug)]
pub struct Surroundings {
    /// Who there is, and who owns what.
    pub view: Arc<ClusterView>,
    /// There is nobody else: commands run on the engine alone.
    pub is_alone: bool,
    /// Somebody owns the partitions: else no command on keys is served.
    pub has_owners: bool,
    /// Who answers for what in that view; `None` while there is nobody else.
    pub coverage: Option<OwnCoverage>,
    /// What commands ask for that say nothing else.
    pub quorums: QuorumConfig,
    /// That is less than configured, because fewer nodes answer and the node is to serve all the same.
    pub is_cut_off: bool,
}

impl Surroundings {
    fn new(view: Arc<ClusterView>, config: &Config, (map, core): (&CoreMap, u16)) -> Self {
        let is_alone = view.is_alone();
        let coverage = (!is_alone).then(|| OwnCoverage::of(&view, map, core));
        let in_force = config.quorums.capped(view.copies);
        let among = in_force.among(view.active().filter(|member| member.is_up).count());
        let is_cut_off = config.when_cut_off == WhenCutOff::Serve && among != in_force && !is_alone;
        let quorums = if is_cut_off { among } else { config.quorums };
        Self { is_alone, has_owners: view.has_owners(), coverage, quorums, is_cut_off, view }
    }

    /// Who answers for what, of a node that is not alone (asserted).
    pub fn coverage(&self) -> &OwnCoverage {
        self.coverage.as_ref().expect("a node that is not alone knows who answers")
    }

    /// Where a node's cores are reached, if the view tells.
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.view.member(node).and_then(|member| member.address)
    }
}

/// See the module.
pub struct Core {
    /// Which core of the node.
    pub number: u16,
    /// The node.
    pub node: Arc<Node>,
    /// Which core has which partition.
    pub map: CoreMap,
    /// The core's copy of what may change while the node runs.
    pub runtime: RuntimeConfig,
    /// The cluster.
    pub cluster: Surroundings,
    /// The time of this turn.
    pub now: Now,
    /// What this machine's own wall clock says in this turn, in Unix milliseconds: right or wrong, the protocol tells it to others.
    pub wall_ms: u64,
    /// What this turn wants done.
    pub outbox: Outbox,
    /// Which of its clients have subscribed to what.
    pub listeners: Listeners,
    /// What runs scripts.
    pub scripts: Scripts,
    /// The memory of its clients' transactions.
    pub transactions: Arc<Budget>,
    /// Emptyings that may begin.
    pub emptyings: Vec<u32>,
    /// Counters of the core.
    pub counts: CoreCounts,
    /// Reads of keys that were there.
    pub hits: u64,
    /// Reads of keys that were not.
    pub misses: u64,
    /// Something happened since the figures were published.
    pub unpublished: bool,
    /// The times of its commands.
    pub latency: Latency,
    /// Its slowest commands.
    pub slowlog: SlowLog,
    stopwatch: SteadyClock,
    /// When the command that runs began.
    command_started_ns: u64,
    random: u64,
}

/// What every served command is about.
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
        (_, Command::Scan | Command::Keys | Command::RandomKey | Command::DbSize) => Family::Scan,
        (Group::Connection, _) => Family::Connection,
        (Group::Server, _) => Family::Server,
        (Group::Cluster, _) => Family::Cluster,
        (Group::Pubsub, _) => Family::Message,
        (_, Command::Exec) => Family::Write,
        _ if row.writes() => Family::Write,
        (Group::String | Group::Bitmap, _) => Family::Read,
        _ => Family::Key,
    }
}

impl Core {
    /// The longest value that a command may make.
    pub fn value_bytes_max(&self) -> usize {
        usize::try_from(self.runtime.bulk_bytes_max).expect("checked with the configuration")
    }

    /// The parts of the core that a data command on this key may use.
    #[inline]
    pub(crate) fn scope<'a>(&'a mut self, key_name: Option<&'a [u8]>) -> Scope<'a> {
        let (now_ms, value_bytes_max) = (self.now.unix_ms, self.value_bytes_max());
        let Self { hits, misses, scripts, .. } = self;
        Scope { key_name, now_ms, value_bytes_max, hits, misses, scripts: Some(scripts) }
    }

    /// A core of a node, before its first turn.
    pub fn new(node: Arc<Node>, number: u16, stopwatch: SteadyClock) -> Self {
        assert!(number < node.map.cores(), "a core has a number below the node's number of cores");
        let runtime = node.config.runtime.clone();
        let mut slowlog = SlowLog::new(number, node.map.cores());
        slowlog.set_entries_max(runtime.slowlog_entries_max as usize);
        let memory_bytes = node.config.memory_limit_bytes / u64::from(node.map.cores());
        let quarter = usize::try_from(memory_bytes / 4).unwrap_or(usize::MAX);
        Self {
            number,
            map: node.map.clone(),
            scripts: Scripts::new(Arc::clone(&node.scripts), runtime.script_ms_max).with_memory_limit(quarter),
            transactions: Budget::new(quarter),
            runtime,
            cluster: Surroundings::new(node.view.get(), &node.config, (&node.map, number)),
            now: Now::default(),
            wall_ms: 0,
            outbox: Outbox::default(),
            listeners: Listeners::default(),
            emptyings: Vec::new(),
            counts: CoreCounts::new(),
            hits: 0,
            misses: 0,
            unpublished: true,
            latency: node.latency[usize::from(number)].clone(),
            slowlog,
            stopwatch,
            command_started_ns: stopwatch(),
            random: u64::from(number) + 1,
            node,
        }
    }

    /// The replies before something that is done alone are there.
    pub fn begin(&mut self, lone: Option<Lone>) {
        match lone {
            None => {}
            Some(Lone::Operation(operation)) => self.outbox.operations.push(operation),
            Some(Lone::Emptying(number)) => self.emptyings.push(number),
        }
    }

    /// Sees the cluster anew; gives back what was seen before.
    pub fn see(&mut self, view: Arc<ClusterView>) -> Surroundings {
        assert!(view.number > self.cluster.view.number, "views are numbered as they follow each other");
        let mut now = Surroundings::new(view, &self.node.config, (&self.map, self.number));
        // A node that was not alone keeps to the protocol: others may have something of what it owns.
        if !self.cluster.is_alone && now.is_alone {
            now.is_alone = false;
            now.coverage = Some(OwnCoverage::of(&now.view, &self.map, self.number));
        }
        if now.is_cut_off != self.cluster.is_cut_off && self.number == 0 {
            let QuorumConfig { read, write, .. } = now.quorums;
            match now.is_cut_off {
                true => tracing::warn!(
                    read,
                    write,
                    "fewer members answer than R and W ask for: the node goes on, as when-cut-off wants. Until they are back, new \
                     writes are lost with the machines that have them"
                ),
                false => tracing::info!("as many members answer again as R and W ask for"),
            }
        }
        std::mem::replace(&mut self.cluster, now)
    }

    /// A turn begins: `judged_ms` is what time it is for most members, where this machine's clock is far from that. Says so once.
    #[inline]
    pub fn set_time(&mut self, now: Now, judged_ms: u64) {
        let was_wrong = self.wall_ms != self.now.unix_ms;
        self.wall_ms = now.unix_ms;
        self.now = Now { unix_ms: judged_ms, ..now };
        match (was_wrong, self.wall_ms != judged_ms) {
            (false, true) => tracing::warn!(
                core = self.number,
                ahead_ms = self.wall_ms.cast_signed() - judged_ms.cast_signed(),
                "this machine's clock disagrees with a majority of members: keys expire by theirs. Correct it"
            ),
            (true, false) => {
                tracing::info!(core = self.number, "this machine's clock agrees with a majority of members again");
            }
            _ => {}
        }
    }

    /// The steady clock of this turn in microseconds.
    #[inline]
    pub fn now_us(&self) -> u64 {
        self.now.steady_ns / 1000
    }

    /// The turn's time as the protocol wants it: by this machine's own clock, of which others are told.
    #[inline]
    pub fn protocol_now(&self) -> ProtocolNow {
        ProtocolNow { unix_ms: self.wall_ms, steady_us: self.now_us() }
    }

    /// The turn's time as the store wants it, which judges by it what has expired.
    #[inline]
    pub fn store_now(&self) -> ProtocolNow {
        ProtocolNow { unix_ms: self.now.unix_ms, steady_us: self.now_us() }
    }

    /// Tells the control plane something, if there is one.
    pub fn tell_control(&self, what: ToControl) {
        if let Some(control) = &self.node.control {
            // It is far behind: what it misses it finds out by itself, later.
            let _ = control.send(what);
        }
    }

    /// The next of a sequence of numbers that look random.
    pub fn next_random(&mut self) -> u64 {
        // SplitMix64: RANDOMKEY needs spread, not secrecy.
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.random ^ self.now.steady_ns;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Begins to time commands: what came before is no command's.
    #[inline]
    pub fn start_timing(&mut self) {
        self.command_started_ns = (self.stopwatch)();
    }

    /// What the stopwatch says now, in nanoseconds.
    pub fn stopwatch_ns(&self) -> u64 {
        (self.stopwatch)()
    }

    /// A command has run; counts it, and how long it took.
    pub fn time_command(&mut self, command: Command, args: Args<'_>) {
        self.time(command.index(), args);
    }

    /// A command on a key has run and made this reply; counts it, how long it took, and its error.
    #[inline]
    pub(crate) fn count_call(&mut self, row: &Row, args: Args<'_>, reply: &[u8]) {
        let number = row.number();
        if reply.first() == Some(&b'-') {
            self.latency.record_failure(number, reply);
        }
        self.time(number, args);
    }

    fn time(&mut self, number: usize, args: Args<'_>) {
        let threshold = self.runtime.slowlog_slower_than_us;
        if !self.runtime.latency_tracking && threshold < 0 {
            self.counts.command(FAMILIES[number], 0);
            return self.latency.record(number, 0);
        }
        let end = (self.stopwatch)();
        let nanos = end.saturating_sub(std::mem::replace(&mut self.command_started_ns, end));
        self.latency.record(number, if self.runtime.latency_tracking { nanos } else { 0 });
        self.counts.command(FAMILIES[number], nanos / 1000);
        if threshold >= 0 && nanos / 1000 >= threshold.unsigned_abs() {
            self.slowlog.push(self.now.unix_ms, nanos / 1000, args);
        }
    }

    /// Counts the error of a command that has run, if that is its reply.
    #[inline]
    pub fn note_failure(&self, command: Command, reply: &[u8]) {
        if reply.first() == Some(&b'-') {
            self.latency.record_failure(command.index(), reply);
        }
    }
}
