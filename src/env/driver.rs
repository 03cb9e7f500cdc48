//! One core's event loop. Each iteration reaps completions, runs the shard and submits its effects, usually with one
//! system call.
//!
//! The driver is a task of the core's executor, but sleeps in the io_uring instead, so a request neither parks nor
//! wakes the executor. While background work awaits the executor's own completions, the driver sleeps only briefly and
//! yields after every iteration, so that they are seen.
//!
//! Invariant: the queues from other cores are checked again between `about_to_sleep` and the system call, so no wake-up
//! is lost.

mod connections;

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use annulus_net::ring::{Event, Ring, Wait};
use annulus_net::tls::{InputEnd, Negotiated, Transport};
use annulus_object::{Actor, Clock};

use super::background::{Background, BackgroundDone};
use super::coalescing::{self, Coalescing};
use super::cpu_share::CpuShare;
use super::disk::{InFlight, RingDisk, completion};
use super::resident;
use super::worker::WorkerThread;
use crate::commands::acl::change::change_standalone;
use crate::limits;
use crate::node::files::users_file;
use crate::node::shared::admin_request::{AdminMode, Operation};
use crate::node::shared::control_inbox::ToControl;
use crate::node::shared::users::UserChange;
use crate::node::telemetry::logging::LogHandle;
use crate::node::{Node, Phase};
use crate::peers::DialRequest;
use crate::peers::core_inbox::{CoreEvent, CoreInbox};
use crate::shard::routing::mesh::{Doorbell, Message};
use crate::shard::{Now, Progress, Shard};

/// Receives stay single-shot this long after a request has waited for memory. Each switch cancels all armed receives.
const SINGLE_SHOT_TIME: Duration = Duration::from_secs(1);

/// Number of the base port's listener; a core's own has 1.
pub const BASE_LISTENER: u16 = 0;
/// Number of a core's own listener.
pub const CORE_LISTENER: u16 = 1;

/// How long clients that do not read may hold up the end of loading.
const LOADING_DRAIN: Duration = Duration::from_millis(100);

/// The doorbell that wakes each core; set once the core's ring exists.
pub type Doorbells = Arc<[OnceLock<Doorbell>]>;

/// A core's state at shutdown.
#[derive(Debug, Clone, Copy)]
pub struct Ended {
    /// A clock above every dot that the core assigned.
    pub clock: Clock,
    /// All acknowledged writes are on stable storage.
    pub kept_everything: bool,
    /// False if the core has handed off hints whose dots it assigned itself; its incarnation must then not outlive the
    /// process (rule S4).
    pub may_keep_actor: bool,
}

/// The event loop of one core, with its ring, disk and shard.
pub struct Driver {
    node: Arc<Node>,
    core: u16,
    ring: Ring<InFlight>,
    transport: Transport,
    /// The listening sockets, until this core accepts on them.
    listeners: Vec<(u16, OwnedFd)>,
    disk: RingDisk,
    shard: Shard<RingDisk>,
    doorbells: Doorbells,
    inbox: CoreInbox,
    background: Background,
    log: LogHandle,
    drain_began: Option<Instant>,
    turn_began: Instant,
    accepts_tried: Instant,
    single_shot_until: Instant,
    handovers: Vec<(u16, OwnedFd)>,
    /// Consecutive iterations that ended with more requests waiting.
    gathered_turns: u32,
    /// A score of how often spinning before a sleep has recently found work.
    spin_credit: u32,
    spins_skipped: u32,
    /// The last iteration woke other cores with messages.
    has_told_cores: bool,
    /// Start time of the last iteration after which the driver yielded to the executor.
    gave_way: Instant,
    cpu_share: CpuShare,
    next_memory_check: Instant,
    coalescing: Coalescing,
    worker: Option<WorkerThread>,
}

impl Driver {
    /// Creates a driver. The core's doorbell must already point to `ring`.
    pub fn new(
        node: Arc<Node>,
        ring: Ring<InFlight>,
        disk: RingDisk,
        mut shard: Shard<RingDisk>,
        (doorbells, inbox): (Doorbells, CoreInbox),
        background: Background,
        log: LogHandle,
    ) -> Self {
        let core = shard.mesh().core();
        Self {
            node,
            core,
            ring,
            transport: Transport::default(),
            listeners: Vec::new(),
            disk,
            shard,
            doorbells,
            inbox,
            background,
            log,
            drain_began: None,
            turn_began: Instant::now(),
            accepts_tried: Instant::now(),
            single_shot_until: Instant::now(),
            handovers: Vec::new(),
            gathered_turns: 0,
            spin_credit: 0,
            spins_skipped: 0,
            has_told_cores: false,
            gave_way: Instant::now(),
            cpu_share: CpuShare::new(),
            next_memory_check: Instant::now(),
            worker: None,
            coalescing: Coalescing::new(Instant::now()),
        }
    }

    /// Accepts clients on a listening socket.
    pub fn listen(&mut self, number: u16, socket: OwnedFd) {
        self.listeners.push((number, socket));
        self.maybe_accept();
    }

    /// Runs until the node has shut down. Errors: the ring is unusable.
    pub async fn run(mut self) -> io::Result<Ended> {
        loop {
            let wait = self.wait();
            if wait != Wait::No && self.shard.engine().has_unindexed() {
                self.use_idle_time()?;
            }
            if wait != Wait::No && self.may_spin() {
                self.ring.submit()?;
                self.spin();
            }
            // Announce the sleep only now: while this core spins, other cores reach it without a system call.
            let wait = if wait != Wait::No && self.may_sleep() { wait } else { Wait::No };
            self.turn_ring(wait)?;
            self.doorbell().awake();
            self.turn_began = Instant::now();
            self.shard.begin_turn(now());
            if self.turn_began >= self.next_memory_check {
                self.next_memory_check = resident::check(self.turn_began);
            }
            self.take_events();
            self.take_background();
            self.take_inbox();
            self.maybe_accept();
            self.take_mesh();
            let more_comes = self.more_comes();
            self.shard.end_turn(more_comes);
            self.start_disk()?;
            self.carry_out();
            self.time_turn();
            #[cfg(feature = "testing")]
            self.shard.note_peaks();
            match self.shard.progress() {
                Progress::Serve if self.node.phase() != Phase::Draining => {}
                Progress::Serve | Progress::Drain => self.drain(),
                Progress::Ended => break,
            }
            if self.must_give_way() {
                self.gave_way = self.turn_began;
                self.background.give_way().await;
            }
        }
        self.background.end();
        self.disk.stop_snapshots();
        while self.background.is_running() || self.ring.file_operations() > 0 {
            self.ring.turn(Wait::AtMost(limits::BACKGROUND_SLEEP))?;
            while self.ring.next_event().is_some() {}
            self.background.give_way().await;
        }
        let may_keep_actor = self.shard.may_keep_actor();
        let engine = self.shard.engine();
        Ok(Ended { clock: engine.clock(), kept_everything: !engine.may_have_lost_writes(), may_keep_actor })
    }

    fn turn_ring(&mut self, wait: Wait) -> io::Result<()> {
        let delay = self.shard.coalescing_delay();
        match wait {
            Wait::AtMost(most) if self.coalescing.begin_sleep(delay) => {
                self.ring.turn_for(coalescing::BATCH, Wait::AtMost(most.min(delay)))
            }
            _ => self.ring.turn(wait),
        }
    }

    fn doorbell(&self) -> &Doorbell {
        self.doorbells[usize::from(self.core)].get().expect("a core's doorbell exists before its driver")
    }

    /// Whether to yield to the executor after this iteration. Steps of throttled work are spaced out, so that clients
    /// are served in between.
    fn must_give_way(&self) -> bool {
        let helper = self.disk.helper();
        self.background.needs_looks(helper)
            && (!helper.is_gentle() || self.turn_began - self.gave_way >= limits::GENTLE_SLEEP)
    }

    fn wait(&mut self) -> Wait {
        let mut most = self.shard.sleep_at_most();
        if self.background.needs_looks(self.disk.helper()) {
            most =
                most.min(if self.disk.helper().is_gentle() { limits::GENTLE_SLEEP } else { limits::BACKGROUND_SLEEP });
        }
        if let Some(worker) = &self.worker {
            most = most.min(worker.sleep_at_most());
        }
        let has_work = self.transport.take_has_more() || self.background.has_results() || !self.handovers.is_empty();
        if most == Duration::ZERO || has_work {
            return Wait::No;
        }
        Wait::AtMost(most)
    }

    /// Submits the last iteration's sends and log write, then lets the engine do its deferred index updates, unless new
    /// requests have arrived.
    fn use_idle_time(&mut self) -> io::Result<()> {
        self.ring.submit()?;
        if !self.ring.has_work() && !self.has_arrivals() {
            self.shard.engine().enter_durable();
        }
        Ok(())
    }

    /// Announces to other cores that they must wake this one. Returns false if a message from them has already arrived.
    fn may_sleep(&mut self) -> bool {
        if self.doorbells.len() > 1 && !self.has_arrivals() {
            self.doorbell().about_to_sleep();
        }
        !self.has_arrivals()
    }

    /// Whether other cores have sent messages that this core can process now.
    fn has_arrivals(&mut self) -> bool {
        if self.shard.takes_requests() { !self.shard.mesh().is_quiet() } else { self.shard.mesh().has_replies() }
    }

    /// Whether more requests are waiting in the ring; true for at most `GATHER_TURNS_MAX` consecutive iterations.
    fn more_comes(&mut self) -> bool {
        self.gathered_turns = if self.ring.has_work() { self.gathered_turns + 1 } else { 0 };
        if self.gathered_turns > limits::GATHER_TURNS_MAX {
            self.gathered_turns = 0;
        }
        self.gathered_turns > 0
    }

    /// Whether to spin: another core may reply at once, and spinning has recently paid off. Clients take too long to be
    /// worth it. If messages are far apart, the core soon stops spinning and retries only occasionally.
    fn may_spin(&mut self) -> bool {
        if !self.has_told_cores {
            return false;
        }
        if self.spin_credit == 0 {
            self.spins_skipped += 1;
            if self.spins_skipped < limits::SPIN_RETRY_TURNS {
                return false;
            }
            (self.spins_skipped, self.spin_credit) = (0, 1);
        }
        true
    }

    /// Busy-polls for a few microseconds before sleeping. A message that arrives meanwhile saves this core a sleep and
    /// its sender a wake-up.
    fn spin(&mut self) {
        let began = Instant::now();
        while began.elapsed() < limits::SPIN {
            if self.ring.has_work() || self.has_arrivals() {
                self.spin_credit = (self.spin_credit + 1).min(limits::SPIN_CREDIT_MAX);
                return;
            }
            std::hint::spin_loop();
        }
        self.spin_credit = self.spin_credit.saturating_sub(2);
    }

    fn take_events(&mut self) {
        if self.ring.arrivals().nth(1).is_some() {
            // Several clients are active: serving the batch that accumulates during a sleep is cheaper than spinning
            // for each request.
            (self.spin_credit, self.spins_skipped) = (0, 0);
        }
        let Self { ring, disk, transport, shard, node, core, coalescing, turn_began, .. } = self;
        let (mut accepted, mut has_no_descriptors) = (Vec::new(), false);
        shard.warm_arrivals(ring.arrivals());
        while let Some(event) = ring.next_event() {
            if let Event::Received { connection, .. } = event {
                coalescing.on_receive(connection.index(), *turn_began);
            }
            match event {
                Event::Received { connection, bytes } if !transport.is_encrypted(connection) => {
                    shard.on_received(connection, bytes);
                    shard.maybe_receive_rest(connection, |input, missing, gathers| {
                        ring.receive_into(connection, input, missing, gathers)
                    });
                }
                Event::Received { connection, bytes } => {
                    let input = transport.on_received(connection, bytes);
                    if !input.bytes.is_empty() {
                        shard.on_received(connection, input.bytes);
                    }
                    if let Some(InputEnd::Failed(error)) = &input.end {
                        shard.count_tls_failure();
                        connections::log_tls_failure(node, None, error);
                    }
                    input.end.into_iter().for_each(|end| shard.on_ended(connection, matches!(end, InputEnd::Closed)));
                }
                Event::Sent { connection, buffer, result } => {
                    if let Some(buffer) = transport.on_sent(ring, connection, buffer, result.is_ok()) {
                        shard.on_sent(connection, buffer, result.is_ok());
                    }
                }
                Event::File { operation, buffer, result } => {
                    disk.note_end(&buffer);
                    shard.on_disk(completion(operation, buffer, result));
                }
                Event::Ended { connection, error } if error.is_some() || transport.on_ended(connection) => {
                    shard.on_ended(connection, error.is_none());
                }
                Event::Closed { connection } => {
                    transport.on_closed(connection);
                    shard.on_closed(connection);
                }
                Event::Ended { .. } | Event::Woken => {}
                Event::Accepted { listener, socket } => accepted.push((listener, socket)),
                Event::AcceptFailed { listener, error } => {
                    has_no_descriptors |= matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE));
                    let nobody = Ipv4Addr::UNSPECIFIED.into();
                    if node.foreigners.is_news(nobody, &error.to_string(), Instant::now()) {
                        tracing::warn!(
                            core = *core, listener, %error,
                            "clients cannot be accepted; where files are too many, raise the limit (`ulimit -n`, LimitNOFILE=) or lower maxclients"
                        );
                    }
                }
            }
        }
        if has_no_descriptors {
            ring.turn_away(connections::NO_ROOM);
        }
        accepted.into_iter().for_each(|(listener, socket)| self.on_accepted(listener, socket));
    }

    fn take_background(&mut self) {
        if let Some(worker) = self.worker.take_if(|worker| worker.is_finished()) {
            self.shard.on_long_command(worker.join());
        }
        for done in self.background.take() {
            match done {
                BackgroundDone::Work(done) => self.shard.on_work_done(done),
                BackgroundDone::Nothing => {}
                BackgroundDone::Operated(token, result) => self.shard.on_operated(token, result),
                BackgroundDone::Snapshot(done) => self.shard.on_snapshot(done),
                BackgroundDone::Incarnation(Ok(actor)) => {
                    tracing::info!(
                        core = self.core,
                        incarnation = actor.incarnation(),
                        "a new incarnation: the one before may have forgotten some of its writes"
                    );
                    self.shard.adopt_incarnation(actor);
                    self.announce_incarnation(actor);
                }
                BackgroundDone::Incarnation(Err(error)) => {
                    tracing::error!(core = self.core, %error, "no new incarnation could be stored: this core writes nothing more");
                    self.shard.engine().refuse_writes();
                }
            }
        }
    }

    /// Announces the incarnation, so that the cluster remembers the node's highest one in case the node loses it.
    fn announce_incarnation(&self, actor: Actor) {
        if let Some(control) = &self.node.control {
            // If the queue is full, drop it: a later announcement supersedes this one.
            let _ = control.send(ToControl::Incarnation(actor.incarnation()));
        }
    }

    /// Processes events from non-core threads.
    fn take_inbox(&mut self) {
        while let Some(event) = self.inbox.next() {
            match event {
                CoreEvent::PeerConnected { connected, socket } => self.adopt_peer(connected, Negotiated::plain(socket)),
                CoreEvent::EncryptedPeerConnected { connected, negotiated } => self.adopt_peer(connected, negotiated),
                CoreEvent::ClientNegotiated { listener, peer, result } => self.on_negotiated(listener, peer, result),
                CoreEvent::ClientAdmitted(client) => self.adopt(client),
                CoreEvent::InternalClient(socket) => self.adopt_internal(socket),
                CoreEvent::ConsoleClient { socket, addresses, is_encrypted } => {
                    self.adopt_console(socket, addresses, is_encrypted)
                }
                other => self.shard.on_core_event(other),
            }
        }
    }

    fn take_mesh(&mut self) {
        let mut sockets = Vec::new();
        self.shard.on_mesh(|socket| sockets.push(socket));
        sockets.into_iter().for_each(|socket| self.adopt(Negotiated::plain(socket)));
        for (core, socket) in std::mem::take(&mut self.handovers) {
            match self.shard.mesh().send(core, Message::Client(socket)) {
                Ok(()) => self.ring_at(core),
                Err(Message::Client(socket)) => self.handovers.push((core, socket)),
                Err(_) => unreachable!("send returns its message"),
            }
        }
    }

    fn ring_at(&mut self, core: u16) {
        self.coalescing.on_core_message();
        // A core that has no doorbell yet finds the message when it starts.
        if let Some(address) = self.doorbells[usize::from(core)].get().and_then(Doorbell::must_ring) {
            self.ring.wake(address);
        }
    }

    /// Submits disk operations ahead of a large batch of replies, so that the two overlap. If they shared a system
    /// call, the kernel would delay the disk until the last send is done.
    fn start_disk(&mut self) -> io::Result<()> {
        if self.shard.outbox().sends.len() >= limits::SENDS_BEHIND_DISK && self.disk.has_started() {
            self.disk.submit(&mut self.ring);
            self.ring.submit()?;
        }
        Ok(())
    }

    fn carry_out(&mut self) {
        let outbox = std::mem::take(self.shard.outbox());
        let mut outbox = outbox;
        for (connection, buffer) in outbox.sends.drain(..) {
            self.transport.send(&mut self.ring, connection, buffer);
        }
        for (connection, receives) in outbox.receives.drain(..) {
            if receives { self.ring.resume(connection) } else { self.ring.pause(connection) }
        }
        if self.shard.has_requests_without_room() {
            self.single_shot_until = self.turn_began + SINGLE_SHOT_TIME;
        }
        self.ring.set_single_shot(self.turn_began < self.single_shot_until);
        outbox.closes.drain(..).for_each(|connection| self.transport.close(&mut self.ring, connection));
        self.has_told_cores = !outbox.wakes.is_empty();
        outbox.wakes.drain(..).for_each(|core| self.ring_at(core));
        outbox.dials.drain(..).for_each(|dial| self.dial(dial));
        outbox.operations.drain(..).for_each(|operation| self.operate(operation));
        outbox.user_changes.drain(..).for_each(|change| self.change_users(change));
        while let Some(request) = self.shard.take_rdb_request() {
            crate::backup::rdb_download::begin(Arc::clone(&self.node), request);
        }
        if std::mem::take(&mut outbox.shutdown) {
            self.node.enter(Phase::Draining);
        }
        if let Some(level) = outbox.log_level.take() {
            self.log.set(level);
        }
        if std::mem::take(&mut outbox.needs_incarnation) {
            self.background.take_incarnation();
        }
        if let Some(task) = outbox.snapshot.take() {
            self.background.snapshot(task);
        }
        // Put the vectors back to reuse their capacity.
        *self.shard.outbox() = outbox;
        if let Some(command) = self.shard.next_long_command() {
            self.worker = Some(WorkerThread::start(command));
        }
        while let Some(work) = self.shard.next_work() {
            self.background.run(work);
        }
        self.disk.submit(&mut self.ring);
    }

    fn dial(&mut self, dial: DialRequest) {
        let dialler = self.node.dialer.get();
        let why = match dialler.map(|dialler| dialler.dial(self.core, dial)) {
            Some(Ok(())) => return,
            Some(Err(error)) => error.to_string(),
            None => "this node has not come so far".to_owned(),
        };
        self.shard.on_core_event(CoreEvent::DialFailed { peer: dial.peer, why, is_refused: false });
    }

    fn operate(&mut self, operation: Operation) {
        let token = operation.token;
        let node = Arc::clone(&self.node);
        if let (None, Some((setting, value))) = (&self.node.control, operation.wish.raised()) {
            return self.background.operate(token, move || node.raise_standalone(setting, value));
        }
        match (&self.node.control, operation.mode()) {
            (None, AdminMode::Configure(change)) => {
                self.background.operate(token, move || node.configure_standalone(change))
            }
            (_, AdminMode::Reload) => self.background.operate(token, move || Ok(node.reload())),
            (_, AdminMode::Backup(action, protocol)) => {
                if let Err(reply) = crate::backup::admin::begin(node, self.core, token, action, protocol) {
                    self.shard.on_operated(token, Ok(reply));
                }
            }
            _ => node.operate(self.core, operation).unwrap_or_else(|why| self.shard.on_operated(token, Err(why))),
        }
    }

    fn change_users(&mut self, change: UserChange) {
        let (token, node) = (change.token, Arc::clone(&self.node));
        if node.control.is_some() {
            return node.change_users(self.core, change).unwrap_or_else(|why| self.shard.on_operated(token, Err(why)));
        }
        let meta = self.background.meta();
        self.background.operate(token, move || {
            let store =
                |users: &_| users_file::write(&node.config.data, users).and_then(|()| users_file::register(&meta));
            Ok(change_standalone(&node, &change, now().unix_ms, store))
        });
    }

    fn drain(&mut self) {
        let began = *self.drain_began.get_or_insert_with(|| {
            self.listeners.clear();
            self.ring.stop_listening();
            Instant::now()
        });
        let timeout = if self.node.loading.is_some() { LOADING_DRAIN } else { self.node.config.shutdown_timeout };
        if began.elapsed() > timeout {
            self.shard.abandon_clients();
        }
    }

    /// Updates request durations, admission control and CPU time, and reports an iteration that took too long.
    fn time_turn(&mut self) {
        let took = self.turn_began.elapsed();
        self.shard.time_requests(took);
        self.shard.note_iteration(took);
        if let Some(is_saturated) = self.cpu_share.sample(self.turn_began) {
            self.shard.note_cpu(self.cpu_share.used(), is_saturated);
        }
        if took > limits::STALL {
            self.shard.count_stall();
            let millis = took.as_millis();
            tracing::warn!(
                core = self.core,
                millis,
                "an event-loop iteration of this core was slow; its clients waited"
            );
        }
    }
}

/// Reads the wall clock and the monotonic clock.
pub fn now() -> Now {
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { unix_ms: u64::try_from(unix.as_millis()).unwrap_or(u64::MAX), steady_ns: steady_ns() }
}

/// Nanoseconds since the first call in this process.
pub fn steady_ns() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    u64::try_from(START.get_or_init(Instant::now).elapsed().as_nanos()).expect("less than 500 years")
}
