//! The event loop of a simulated core: the counterpart of the server's `env::driver`.
//!
//! Invariant: a shard is used only through the methods that the real driver calls, and in the same order.

use std::cell::Cell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use annulus::limits::TICK;
use annulus::node::files::snapshot::Task;
use annulus::node::shared::admin_request::Operation;
use annulus::node::shared::control_inbox::ToControl;
use annulus::node::shared::users::UserChange;
use annulus::node_meta;
use annulus::peers::core_inbox::CoreEvent;
use annulus::shard::{LongJob, Now, Progress, Shard};
use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{OperationId, Work};
use annulus_net::ring::ConnectionId;
use annulus_object::Actor;

use super::network::{Segment, SocketId};
use super::{Event, World};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::Kind;

/// The mean time of an operation on a healthy disk.
const DISK_TIME: Instant = 200;
/// A sleeping thread wakes at most this late.
const WAKE_TIME: Instant = 40;

type SimulatedShard = Shard<MemoryDisk>;

thread_local! {
    static STOPWATCH_NS: Cell<u64> = const { Cell::new(0) };
    static STOPWATCH_STEP_NS: Cell<u64> = const { Cell::new(0) };
}

/// The steady clock of the core whose turn runs. It stands still during the turn, except that in a run with short time slices
/// each reading takes a nanosecond.
pub(super) fn stopwatch_ns() -> u64 {
    STOPWATCH_NS.replace(STOPWATCH_NS.get() + STOPWATCH_STEP_NS.get())
}

pub(super) fn micros(duration: Duration) -> Instant {
    u64::try_from(duration.as_micros()).expect("a sleep is short")
}

/// A core of one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CoreId {
    pub node: usize,
    /// The number of the process on its machine.
    pub life: u32,
    pub core: u16,
}

/// A completion that waits for a core's next turn.
pub(super) enum Input {
    Segment(SocketId, Segment),
    Sent(ConnectionId, Vec<u8>),
    Closed(ConnectionId),
    LongCommand(LongJob),
    Core(CoreEvent),
    Disk(OperationId),
    Work(Box<Work<MemoryDisk>>),
    Incarnation,
    Snapshot(Task),
}

/// A shard, and the state that its driver and its ring keep.
pub(super) struct Core {
    /// `None` while the node loads, and during the core's turn.
    pub shard: Option<Box<SimulatedShard>>,
    disk: MemoryDisk,
    inputs: VecDeque<Input>,
    due: Instant,
    /// By connection id. An id is used again after its close has completed.
    sockets: Vec<Option<SocketId>>,
    /// Disk operations whose completion is scheduled.
    disk_operations: Vec<OperationId>,
    /// The turns in a row that had no input and allowed no sleep.
    busy_turns: u64,
    drain_began: Option<Instant>,
    pub has_ended: bool,
    /// The end of the last turn after which nothing was in flight.
    pub idle_at: Instant,
}

impl Core {
    pub(crate) fn new(disk: MemoryDisk) -> Self {
        Self {
            shard: None,
            disk,
            inputs: VecDeque::new(),
            due: Instant::MAX,
            sockets: Vec::new(),
            disk_operations: Vec::new(),
            busy_turns: 0,
            drain_began: None,
            has_ended: false,
            idle_at: 0,
        }
    }

    fn adopt(&mut self, socket: SocketId) -> ConnectionId {
        let index = self.sockets.iter().position(Option::is_none).unwrap_or(self.sockets.len());
        self.sockets.resize(self.sockets.len().max(index + 1), None);
        self.sockets[index] = Some(socket);
        ConnectionId::from_index(index)
    }

    fn socket(&self, connection: ConnectionId) -> SocketId {
        self.sockets[connection.index()].expect("a shard uses only connections that are open")
    }
}

impl World {
    /// A core whose turn runs.
    fn running(&mut self, id: CoreId) -> &mut Core {
        self.machines[id.node].core(id).expect("a process does not end during a turn")
    }

    /// The time at which a thread of the node runs that wants to run in `delay`.
    pub(super) fn wake_time(&mut self, node: usize, delay: Instant) -> Instant {
        let machine = &self.machines[node];
        let (slow_until, lateness) = machine.slow_turns;
        let lateness = if slow_until > self.now { lateness } else { WAKE_TIME };
        (self.now + delay).max(machine.paused_until) + self.timing.between(1, lateness)
    }

    /// Schedules the core's next turn in `delay`, unless an earlier one is scheduled.
    pub(super) fn wake(&mut self, id: CoreId, delay: Instant) {
        let at = self.wake_time(id.node, delay);
        if let Some(core) = self.machines[id.node].core(id).filter(|core| at < core.due) {
            core.due = at;
            self.agenda.add(at, Event::Turn(id));
        }
    }

    /// Queues a completion for a core, if its process still runs, and wakes it.
    pub(super) fn give(&mut self, id: CoreId, input: Input) {
        if let Some(core) = self.machines[id.node].core(id) {
            core.inputs.push_back(input);
            self.wake(id, 0);
        }
    }

    pub(super) fn turn(&mut self, id: CoreId) {
        let machine = &mut self.machines[id.node];
        let is_paused = machine.paused_until > self.now;
        let Some(core) = machine.core(id).filter(|core| core.due == self.now && !core.has_ended) else { return };
        core.due = Instant::MAX;
        if is_paused {
            return self.wake(id, 0);
        }
        let Some(mut shard) = core.shard.take() else { return };
        let inputs = std::mem::take(&mut core.inputs);
        core.busy_turns = if inputs.is_empty() { core.busy_turns + 1 } else { 0 };
        let clock = machine.read_clock(self.now);
        self.trace.note(self.now, (id.node as u64) << 16 | u64::from(id.core));
        self.tally.turns += 1;

        STOPWATCH_NS.set(clock.steady_us * 1000);
        STOPWATCH_STEP_NS.set(self.long_commands.time_slice.is_some().into());
        shard.begin_turn(Now { unix_ms: clock.unix_ms, steady_ns: clock.steady_us * 1000 });
        let more_comes = !inputs.is_empty() && self.timing.one_in(8);
        for input in inputs {
            self.take_input(id, &mut shard, input);
        }
        shard.on_mesh(|_| unreachable!("simulated clients connect to a core's own port"));
        shard.end_turn(more_comes);
        self.carry_out(id, &mut shard);
        self.start_disk_operations(id, &mut shard);
        if let Some(command) = shard.next_long_command() {
            let delay = self.long_commands.duration();
            self.after(delay, Event::Input(id, Input::LongCommand(command)));
        }
        self.follow_progress(id, &mut shard);
        self.sleep(id, &mut shard);
        self.running(id).shard = Some(shard);
        if self.machines[id.node].control().is_some_and(|control| control.is_rung()) {
            self.wake_control(id.node, 0);
        }
        self.advance_process(id.node);
    }

    fn take_input(&mut self, id: CoreId, shard: &mut SimulatedShard, input: Input) {
        match input {
            Input::Segment(socket, segment) => self.take_segment(id, shard, socket, segment),
            Input::Sent(connection, buffer) => shard.on_sent(connection, buffer, true),
            Input::Closed(connection) => {
                self.running(id).sockets[connection.index()] = None;
                shard.on_closed(connection);
            }
            Input::Core(event) => shard.on_core_event(event),
            Input::Disk(operation) => self.end_disk_operation(id, shard, operation),
            Input::Work(work) => shard.on_work_done(block_on(work.run())),
            Input::LongCommand(mut command) => {
                command.run();
                shard.on_long_command(command);
            }
            Input::Snapshot(task) => shard.on_snapshot(super::snapshots::run_task(task)),
            Input::Incarnation => self.take_incarnation(id, shard),
        }
    }

    fn take_segment(&mut self, id: CoreId, shard: &mut SimulatedShard, socket: SocketId, segment: Segment) {
        let state = self.network.socket(socket);
        if state.is_closed {
            return;
        }
        if let Some(backlog) = &mut state.backlog {
            return backlog.push(segment);
        }
        let connection = state.connection;
        let adopted = || connection.expect("a connection begins with its opening");
        match segment {
            Segment::ClientOpened(_) if !shard.may_connect(id.core) => self.close(socket),
            Segment::ClientOpened(address) => {
                let connection = self.running(id).adopt(socket);
                self.network.socket(socket).connection = Some(connection);
                let client = SocketAddr::from(([127, 0, 0, 100], 20_000));
                shard.on_connected(connection, (client, address));
            }
            Segment::PeerOpened(connected) => {
                let connection = self.running(id).adopt(socket);
                self.network.socket(socket).connection = Some(connection);
                shard.on_peer_connected(connection, connected);
            }
            Segment::Bytes(bytes) => {
                self.tap_received(id, socket, &bytes);
                shard.on_received(adopted(), &bytes);
            }
            Segment::Finished => shard.on_ended(adopted(), true),
            Segment::Reset => shard.on_ended(adopted(), false),
        }
    }

    fn end_disk_operation(&mut self, id: CoreId, shard: &mut SimulatedShard, operation: OperationId) {
        let mut is_write = false;
        self.running(id).disk.visit_operations(|other, writes| is_write |= other == operation && writes);
        let fails = is_write && std::mem::take(&mut self.machines[id.node].fails_next_write);
        if fails {
            self.injected.add(Kind::FailedAppend, 1);
            self.tell(|| format!("FAULT a log write of n{}.{} fails", id.node, id.core));
        }
        let core = self.running(id);
        core.disk_operations.retain(|other| *other != operation);
        shard.on_disk(core.disk.end(operation, fails));
    }

    fn take_incarnation(&mut self, id: CoreId, shard: &mut SimulatedShard) {
        let process = self.machines[id.node].process.as_ref().expect("the core runs");
        let mut incarnation = 0;
        let stored = node_meta::save(&process.meta, |meta| {
            meta.take_incarnation().expect("a run uses few incarnations");
            incarnation = meta.incarnation;
        });
        stored.expect("a detached file takes every save");
        shard.adopt_incarnation(Actor::new(process.node.node_id, incarnation));
        if let Some(control) = &process.node.control {
            // A full inbox hears of a later incarnation.
            let _ = control.send(ToControl::Incarnation(incarnation));
        }
    }

    fn carry_out(&mut self, id: CoreId, shard: &mut SimulatedShard) {
        let mut outbox = std::mem::take(shard.outbox());
        for (connection, buffer) in outbox.sends.drain(..) {
            let socket = self.running(id).socket(connection);
            self.tap_sent(id, socket, &buffer);
            let bytes = &buffer;
            #[cfg(test)]
            let bytes = &self.intercept(socket, bytes).unwrap_or_else(|| bytes.clone());
            if !bytes.is_empty() {
                self.send(socket, bytes);
            }
            // As with the real ring, a send that the kernel takes at once wakes no core.
            self.running(id).inputs.push_back(Input::Sent(connection, buffer));
        }
        for (connection, receives) in outbox.receives.drain(..) {
            let socket = self.running(id).socket(connection);
            let backlog = &mut self.network.socket(socket).backlog;
            if receives {
                let segments = backlog.take().unwrap_or_default();
                segments.into_iter().for_each(|segment| self.give(id, Input::Segment(socket, segment)));
            } else {
                backlog.get_or_insert_default();
            }
        }
        for connection in outbox.closes.drain(..) {
            let socket = self.running(id).socket(connection);
            assert!(!self.network.socket(socket).is_closed, "a connection is closed once");
            self.close(socket);
            self.give(id, Input::Closed(connection));
        }
        outbox.wakes.drain(..).for_each(|core| self.wake(CoreId { core, ..id }, 0));
        outbox.dials.drain(..).for_each(|request| self.dial(id, request));
        if std::mem::take(&mut outbox.needs_incarnation) {
            let delay = self.disk_time(id.node);
            self.after(delay, Event::Input(id, Input::Incarnation));
        }
        if let Some(task) = outbox.snapshot.take() {
            self.give(id, Input::Snapshot(task));
        }
        let operations = std::mem::take(&mut outbox.operations);
        let user_changes = std::mem::take(&mut outbox.user_changes);
        *shard.outbox() = outbox;
        user_changes.into_iter().for_each(|change| self.change_users(id, shard, change));
        operations.into_iter().for_each(|operation| self.operate(id, shard, operation));
    }

    fn operate(&mut self, id: CoreId, shard: &mut SimulatedShard, operation: Operation) {
        let token = operation.token;
        let node = &self.machines[id.node].process.as_ref().expect("the core runs").node;
        if let Err(why) = node.operate(id.core, operation) {
            shard.on_operated(token, Err(why));
        }
    }

    fn change_users(&mut self, id: CoreId, shard: &mut SimulatedShard, change: UserChange) {
        let token = change.token;
        let node = &self.machines[id.node].process.as_ref().expect("the core runs").node;
        if let Err(why) = node.change_users(id.core, change) {
            shard.on_operated(token, Err(why));
        }
    }

    fn disk_time(&mut self, node: usize) -> Instant {
        let (slow_until, slow_time) = self.machines[node].slow_disk;
        let mean = if slow_until > self.now { slow_time } else { DISK_TIME };
        let time = mean / 2 + self.timing.waiting(mean / 2);
        let idle_at = &mut self.machines[node].disk_idle_at;
        *idle_at = (self.now + time).max(*idle_at);
        time
    }

    fn start_disk_operations(&mut self, id: CoreId, shard: &mut SimulatedShard) {
        while let Some(work) = shard.next_work() {
            let delay = self.disk_time(id.node);
            self.after(delay, Event::Input(id, Input::Work(Box::new(work))));
        }
        let stuck = (self.machines[id.node].stuck_log == Some(id.core)).then_some(OperationId(0));
        let (core, mut started) = (self.running(id), Vec::new());
        core.disk.visit_operations(|operation, _| {
            if !core.disk_operations.contains(&operation) && stuck != Some(operation) {
                started.push(operation);
            }
        });
        core.disk_operations.extend(&started);
        for operation in started {
            let delay = self.disk_time(id.node);
            self.after(delay, Event::Input(id, Input::Disk(operation)));
        }
    }

    fn follow_progress(&mut self, id: CoreId, shard: &mut SimulatedShard) {
        match shard.progress() {
            Progress::Serve => {}
            Progress::Drain => {
                let now = self.now;
                let began = *self.running(id).drain_began.get_or_insert(now);
                let process = self.machines[id.node].process.as_ref().expect("the core runs");
                if now - began > micros(process.node.config.shutdown_timeout) {
                    shard.abandon_clients();
                }
            }
            Progress::Ended => {
                let core = self.running(id);
                core.has_ended = true;
                let sockets: Vec<SocketId> = core.sockets.iter().flatten().copied().collect();
                sockets.into_iter().for_each(|socket| self.close(socket));
            }
        }
    }

    /// Schedules the next turn as the real driver's sleep would end.
    fn sleep(&mut self, id: CoreId, shard: &mut SimulatedShard) {
        let has_arrivals = if shard.takes_requests() { !shard.mesh().is_quiet() } else { shard.mesh().has_replies() };
        let sleep = if has_arrivals { Duration::ZERO } else { shard.sleep_at_most() };
        if !sleep.is_zero() && shard.engine().has_unindexed() {
            shard.engine().enter_durable();
        }
        let now = self.now;
        let core = self.running(id);
        if sleep >= TICK {
            core.idle_at = now;
        }
        if !sleep.is_zero() {
            core.busy_turns = 0;
        }
        // A core that polls is slowed down, so that polling for a second does not cost a million turns.
        let delay = micros(sleep).max(core.busy_turns.pow(2).min(MILLISECOND));
        self.wake(id, delay);
    }
}
