//! Runs in which one node's wall clock is wrong by hours or a day, beside a lock, an expiring counter and tombstones.
//!
//! The clock steps while the node runs or is cut off, the node starts with it, and the machine is suspended. Clients use
//! that node at once. No reply may show the wrong clock, every node must report it while it lasts, and afterwards
//! tombstone GC and FLUSHALL must work.

use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;

use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::nodes::World;
use crate::nodes::clients::Purpose;
use crate::nodes::shape::Shape;
use crate::seeds::{Consumer, Random};

/// Every seed in this range has large clock jumps.
pub(in crate::nodes) const SEEDS: Range<u64> = 83_000_000_000..84_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 171;
const HOUR_MS: i64 = 3_600_000;
/// The lock and the counter outlive all suspensions of a run, and no wrong clock that is ahead.
const LIFE_S: i64 = 7_200;
const SUSPENSION_MS: i64 = 600_000;
/// The life of the values that clients write during the faults.
const LEASE_S: i64 = 300;
const FIRST_COUNT: i64 = 1_000_000;
/// Within this time every node has measured the others' clocks, and published its metrics.
const MEASURED: Instant = 3 * SECOND;
/// One seed in so many waits for tombstone GC. That takes minutes, so its nodes have one core.
const GC_EVERY: u64 = 8;
/// Tombstones are collected within this time.
const COLLECTED: Instant = 240 * SECOND;

/// The state of a run.
struct Run {
    random: Random,
    /// The node whose clock goes wrong.
    wrong: usize,
    /// How far that clock is ahead of the others.
    error_ms: i64,
    /// The counter's last acknowledged value.
    count: i64,
    leases: u64,
}

fn broken<T>(promise: Promise, text: String) -> Result<T, Violation> {
    Err(Violation::new(promise, None, text))
}

fn integer(reply: &str) -> Option<i64> {
    reply.strip_prefix(':')?.parse().ok()
}

impl World {
    pub(in crate::nodes) fn with_clock_jumps(seed: u64, options: &Options) -> Self {
        let drawn = Shape::draw(seed, Kinds(0));
        let nodes = drawn.founders.max(3);
        let mut world = Self::with_shape(seed, Shape { founders: nodes, machines: nodes, ..drawn }, options);
        if seed.is_multiple_of(GC_EVERY) {
            world.machines.iter_mut().for_each(|machine| machine.cores = 1);
        }
        world
    }

    pub(in crate::nodes) fn run_clock_jumps(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Workload, RANDOM_INDEX);
        let wrong = random.index(self.machines.len());
        let mut run = Run { random, wrong, error_ms: 0, count: FIRST_COUNT, leases: 0 };
        self.script(0, &format!("SET lock first EX {LIFE_S}"))?;
        self.script(0, &format!("SET counter {FIRST_COUNT} EX {LIFE_S}"))?;
        self.run_until(self.now + MEASURED)?;
        for _ in 0..run.random.between(2, 4) {
            self.disturb_clock(&mut run)?;
            for round in 0..8 {
                let node = if round < 2 { wrong } else { run.random.index(self.machines.len()) };
                self.use_expiring_keys(&mut run, node)?;
                self.run_until(self.now + run.random.waiting(50 * MILLISECOND))?;
            }
            self.heal()?;
            self.check_reported_skew(run.error_ms)?;
        }
        if run.random.one_in(2) {
            self.step_clock(&mut run, 0);
            self.check_reported_skew(0)?;
        }
        self.check_key_counts(&run)?;
        if self.seed.is_multiple_of(GC_EVERY) {
            self.check_tombstone_gc(&run)?;
        }
        let reply = self.try_script(run.random.index(self.machines.len()), "FLUSHALL")?;
        self.tally.virtual_ms = self.now / MILLISECOND;
        if reply == "+OK" { Ok(()) } else { broken(Promise::Convergence, format!("FLUSHALL gets {reply}")) }
    }

    /// Kills a node, and starts it again with a wall clock that has stepped meanwhile. Returns as soon as it serves.
    pub(in crate::nodes) fn restart_with_clock_step(&mut self, node: usize, step_ms: i64) -> Result<(), Violation> {
        self.crash(node, 10 * MILLISECOND, false);
        self.machines[node].clock.jump(self.now, step_ms);
        let deadline = self.now + 30 * SECOND;
        while self.machines[node].serving().is_none() {
            if self.now >= deadline {
                return Err(Violation::new(Promise::Convergence, None, format!("n{node} does not start")));
            }
            self.run_until(self.now + 100)?;
        }
        Ok(())
    }

    fn step_clock(&mut self, run: &mut Run, error_ms: i64) {
        let wrong = run.wrong;
        self.machines[wrong].clock.jump(self.now, error_ms - run.error_ms);
        run.error_ms = error_ms;
        self.tell(|| format!("FAULT the clock of n{wrong} is off by {error_ms:+} ms from now on"));
    }

    fn disturb_clock(&mut self, run: &mut Run) -> Result<(), Violation> {
        let wrong = run.wrong;
        let error_ms = HOUR_MS * *run.random.pick(&[3, 9, 24, 24, -3, -24]);
        self.injected.add(Kind::Jump, 1);
        match run.random.below(4) {
            0 => {
                // Commands are in flight at the step.
                let (client, _) = self.add_visitor(wrong);
                (0..4).for_each(|_| self.send_command(client, "SET lock other NX EX 60", Purpose::Probe));
                self.run_until(self.now + run.random.below(8 * self.shape.latency))?;
                self.step_clock(run, error_ms);
            }
            1 => {
                let others: Vec<usize> = (0..self.machines.len()).filter(|node| *node != wrong).collect();
                self.reject_until(wrong, &others, self.now + run.random.between(100 * MILLISECOND, 3 * SECOND));
                self.step_clock(run, error_ms);
            }
            2 => {
                self.tell(|| format!("FAULT n{wrong} starts again with a clock that is off by {error_ms:+} ms"));
                self.restart_with_clock_step(wrong, error_ms - run.error_ms)?;
                run.error_ms = error_ms;
            }
            _ => {
                // To the node that sleeps, a step of all wall clocks is time that its monotonic clock has missed.
                self.tell(|| format!("FAULT n{wrong} is suspended for {SUSPENSION_MS} ms"));
                let until = self.now + MEASURED;
                self.machines[wrong].paused_until = until;
                self.machines.iter_mut().for_each(|machine| machine.clock.jump(self.now, SUSPENSION_MS));
                self.run_until(until)?;
            }
        }
        Ok(())
    }

    /// The reply to a command, unless it is an error.
    fn answer(&mut self, node: usize, command: &str) -> Result<Option<String>, Violation> {
        let reply = self.try_script(node, command)?;
        self.tally.requests += 1;
        if reply.starts_with('-') {
            self.tally.refused += 1;
            return Ok(None);
        }
        self.tally.acknowledged += 1;
        Ok(Some(reply))
    }

    /// Sends the commands that depend on a node's time, in a random order.
    fn use_expiring_keys(&mut self, run: &mut Run, node: usize) -> Result<(), Violation> {
        let mut order = [0, 1, 2];
        run.random.shuffle(&mut order);
        order.into_iter().try_for_each(|command| match command {
            0 => match self.answer(node, "SET lock other NX EX 60")? {
                Some(reply) if reply == "+OK" => broken(Promise::Claims, format!("n{node} grants a lock that is held")),
                _ => Ok(()),
            },
            1 => self.increment(run, node),
            _ => self.write_lease(run, node),
        })
    }

    fn increment(&mut self, run: &mut Run, node: usize) -> Result<(), Violation> {
        let Some(reply) = self.answer(node, "INCR counter")? else { return Ok(()) };
        let Some(count) = integer(&reply).filter(|count| *count > run.count) else {
            return broken(Promise::Claims, format!("INCR through n{node} gets {reply} after {}", run.count));
        };
        run.count = count;
        Ok(())
    }

    /// Writes a value that expires, and asks another node for its life. Only replicas count, so that the read finds it.
    fn write_lease(&mut self, run: &mut Run, node: usize) -> Result<(), Violation> {
        const STRICT: &str = "DYN.CONSISTENCY PR 2 PW 2";
        let key = format!("lease{}", run.leases);
        run.leases += 1;
        if self.answer(node, &format!("{STRICT}; SET {key} v EX {LEASE_S}"))?.is_none() {
            return Ok(());
        }
        let other = (node + 1) % self.machines.len();
        match self.answer(other, &format!("{STRICT}; TTL {key}"))? {
            Some(reply) if integer(&reply).is_none_or(|left_s| left_s.abs_diff(LEASE_S) > 10) => {
                broken(Promise::Ends, format!("n{node} wrote {key} for {LEASE_S} s, and n{other} says {reply}"))
            }
            _ => Ok(()),
        }
    }

    /// The metric of every node must show the skew, and nothing else.
    fn check_reported_skew(&mut self, error_ms: i64) -> Result<(), Violation> {
        self.run_until(self.now + MEASURED)?;
        self.wait(Promise::Convergence, |world| {
            world.machines.iter().enumerate().find_map(|(index, machine)| {
                let shown_ms = machine.serving()?.metrics.cores()[0].get(Metric::ClockSkewMilliseconds);
                let is_wrong = shown_ms.abs_diff(error_ms.unsigned_abs()) >= 500;
                is_wrong.then(|| format!("n{index} reports a skew of {shown_ms} ms for one of {error_ms} ms"))
            })
        })
    }

    /// A replica that has let the lock or the counter expire no longer lists it.
    fn check_key_counts(&mut self, run: &Run) -> Result<(), Violation> {
        let listed = self.script(run.wrong, "KEYS [lc]o*")?;
        let holder = self.script(run.wrong, "GET lock")?;
        if !listed.starts_with("*2") || !holder.ends_with("first") {
            return broken(Promise::Ends, format!("KEYS gets {listed}, and GET of the lock {holder}"));
        }
        let expired = self.machines[run.wrong].count(Metric::KeysExpired);
        if expired > run.leases {
            return broken(Promise::Ends, format!("{expired} keys have expired, and {} could", run.leases));
        }
        Ok(())
    }

    fn check_tombstone_gc(&mut self, run: &Run) -> Result<(), Violation> {
        let leases: String = (0..run.leases).map(|number| format!("DEL lease{number}; ")).collect();
        self.script(run.wrong, &format!("{leases}DEL lock; DEL counter"))?;
        let deadline = self.now + COLLECTED;
        loop {
            self.run_until(self.now + 2 * SECOND)?;
            let nodes = self.machines.iter().filter_map(|machine| machine.serving());
            match nodes.map(|node| node.metrics.sum(Metric::Tombstones)).sum() {
                0u64 => return Ok(()),
                left if self.now >= deadline => return broken(Promise::Ends, format!("{left} tombstones stay")),
                _ => {}
            }
        }
    }
}
