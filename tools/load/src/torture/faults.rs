//! The fault driver: stops, kills, pauses, partitions and slows nodes of a local cluster, and records when.
//!
//! Invariant: [`Reach`] records a fault from before it begins until it has ended and its node replies again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::client::Shared;
use super::conversation::{Conversation, Failure};
use super::hook::{Hook, HookError};
use super::reach::Reach;

/// How long a node may take to answer after its fault has ended.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// Range of the delay added to a slow node's links.
const SLOW_MS: std::ops::Range<u64> = 20..200;

/// A fault that can be injected into a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Fault {
    Stop,
    Kill,
    Pause,
    Cut,
    CutOut,
    CutIn,
    Slow,
    Split,
}

/// The faults of [`Plan::Random`].
const FAULTS: [Fault; 6] = [Fault::Kill, Fault::Pause, Fault::Cut, Fault::CutOut, Fault::CutIn, Fault::Slow];

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Cut => "cut",
            Self::CutOut => "cut-out",
            Self::CutIn => "cut-in",
            Self::Slow => "slow",
            Self::Split => "split",
        }
    }
}

/// When faults begin and end.
#[derive(Debug, Clone)]
pub(crate) enum Plan {
    /// A random change every `interval` on average, with at most `at_once` faulty nodes.
    Random { interval: Duration, at_once: usize },
    /// No fault for `length`, then each fault of node 0 for as long, with half of that to recover. Then the load ends.
    Sequence { faults: Vec<Fault>, length: Duration },
}

/// The fault driver's result.
#[derive(Debug, Default)]
pub(crate) struct Done {
    /// How often each fault was injected.
    pub counts: BTreeMap<&'static str, u64>,
    /// Why it ended early, if it did.
    pub failure: Option<String>,
}

/// The driver; one thread.
pub(crate) struct Driver {
    hook: Hook,
    shared: Arc<Shared>,
    reach: Arc<Mutex<Reach>>,
    random: StdRng,
    active: Vec<(usize, Fault)>,
    done: Done,
}

impl Driver {
    pub(crate) fn new(hook: Hook, shared: Arc<Shared>, reach: Arc<Mutex<Reach>>) -> Self {
        let random = StdRng::seed_from_u64(shared.seed.rotate_left(17) ^ 0xFA);
        Self { hook, shared, reach, random, active: Vec::new(), done: Done::default() }
    }

    /// Injects and heals faults until the run is over, then heals the remaining ones.
    pub(crate) fn run(mut self, plan: Plan) -> Done {
        let result = match plan {
            Plan::Random { interval, at_once } => self.run_random(interval, at_once),
            Plan::Sequence { faults, length } => {
                let result = self.run_sequence(&faults, length);
                self.shared.stopped.store(true, Ordering::Relaxed);
                result
            }
        };
        let healed = self.heal_all();
        let failure = result.and(healed).err().map(|error| error.to_string());
        Done { failure, ..self.done }
    }

    /// Sleeps. Returns false if the load ends first.
    fn wait(&self, time: Duration) -> bool {
        let wake = Instant::now() + time;
        while Instant::now() < wake {
            if self.shared.is_over() {
                return false;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        true
    }

    fn run_sequence(&mut self, faults: &[Fault], length: Duration) -> Result<(), HookError> {
        self.wait(length);
        for fault in faults {
            if self.shared.is_over() {
                return Err(HookError::LoadEnded(fault.name()));
            }
            eprintln!("torture: fault {}", fault.name());
            self.inject(0, *fault)?;
            self.wait(length);
            self.heal_all()?;
            if !self.wait(length / 2) {
                return Err(HookError::LoadEnded(fault.name()));
            }
        }
        Ok(())
    }

    fn run_random(&mut self, interval: Duration, at_once: usize) -> Result<(), HookError> {
        loop {
            let pause = interval.mul_f64(self.random.random_range(0.5..1.5));
            if !self.wait(pause) {
                return Ok(());
            }
            let full = self.active.len() >= at_once;
            if full || (!self.active.is_empty() && self.random.random_bool(0.5)) {
                let index = self.random.random_range(0..self.active.len());
                self.heal(index)?;
            } else {
                self.hurt()?;
            }
        }
    }

    fn hurt(&mut self) -> Result<(), HookError> {
        let nodes = self.shared.endpoints.len();
        let sound: Vec<usize> = (0..nodes).filter(|node| self.active.iter().all(|(hurt, _)| hurt != node)).collect();
        let node = sound[self.random.random_range(0..sound.len())];
        let fault = FAULTS[self.random.random_range(0..FAULTS.len())];
        self.inject(node, fault)
    }

    /// A split separates this many nodes, the first ones, from the others.
    fn split_side(&self) -> usize {
        self.shared.endpoints.len() / 2
    }

    fn inject(&mut self, node: usize, fault: Fault) -> Result<(), HookError> {
        self.active.push((node, fault));
        self.note(node, fault, true);
        *self.done.counts.entry(fault.name()).or_insert(0) += 1;
        let mut names: Vec<&str> = self.active.iter().map(|(_, fault)| fault.name()).collect();
        names.sort_unstable();
        self.reach.lock().expect("no thread panics with it").begin_phase(names.join("+"));
        match fault {
            Fault::Stop => self.hook.shut_down(node),
            Fault::Kill => self.hook.ask(&format!("kill {node}")),
            Fault::Pause => self.hook.ask(&format!("pause {node}")),
            Fault::Cut => self.hook.ask(&format!("cut {node} both")),
            Fault::CutOut => self.hook.ask(&format!("cut {node} out")),
            Fault::CutIn => self.hook.ask(&format!("cut {node} in")),
            Fault::Slow => self.hook.ask(&format!("slow {node} {}", self.random.random_range(SLOW_MS))),
            Fault::Split => {
                for one in 0..self.split_side() {
                    for other in self.split_side()..self.shared.endpoints.len() {
                        self.hook.ask(&format!("split {one} {other}"))?;
                    }
                }
                Ok(())
            }
        }
    }

    fn heal(&mut self, index: usize) -> Result<(), HookError> {
        let (node, fault) = self.active[index];
        if fault == Fault::Stop {
            // `heal` would not restart a node that is still shutting down.
            self.hook.ask(&format!("kill {node}"))?;
        }
        let faulty = if fault == Fault::Split { 0..self.split_side() } else { node..node + 1 };
        for node in faulty {
            self.hook.ask(&format!("heal {node}"))?;
        }
        answers(self.shared.endpoints[node], RETURN_TIMEOUT);
        self.active.remove(index);
        self.note(node, fault, false);
        // Healing a node restores links that another active cut may share, so record the active faults again.
        for (node, fault) in self.active.clone() {
            self.note(node, fault, true);
        }
        Ok(())
    }

    fn heal_all(&mut self) -> Result<(), HookError> {
        while !self.active.is_empty() {
            self.heal(0)?;
        }
        Ok(())
    }

    fn note(&self, node: usize, fault: Fault, is_hurt: bool) {
        let mut reach = self.reach.lock().expect("no thread panics with it");
        let mut links = reach.last().clone();
        match fault {
            Fault::Stop | Fault::Kill | Fault::Pause => links.set_up(node, !is_hurt),
            Fault::Cut => links.set_cut(node, true, true, is_hurt),
            Fault::CutOut => links.set_cut(node, true, false, is_hurt),
            Fault::CutIn => links.set_cut(node, false, true, is_hurt),
            Fault::Slow => {}
            Fault::Split => links.set_split(self.split_side(), is_hurt),
        }
        let now = u64::try_from(self.shared.epoch.elapsed().as_nanos()).expect("a run is shorter than 500 years");
        reach.change(now, links);
        let hurt: Vec<String> = self.active.iter().map(|(node, fault)| format!("{} {node}", fault.name())).collect();
        reach.tell(now, &hurt);
    }
}

/// Waits until a node serves keys: before its cluster is founded, or while it loads, everything would count as an error.
pub(crate) fn serves(address: SocketAddr, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        let soon = Duration::from_secs(2);
        let answer = Conversation::open(address, soon)
            .ok()
            .map(|mut conversation| conversation.ask(&[b"DYN.GET", b"is-the-cluster-there"], Instant::now() + soon));
        match answer {
            Some(Err(Failure::Refused(code))) if code == "CLUSTERDOWN" || code == "LOADING" => {}
            Some(Ok(_) | Err(Failure::Refused(_) | Failure::InDoubt(_))) => return true,
            _ => {}
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    false
}

/// Waits until a node answers PING; false when it does not in time.
pub(crate) fn answers(address: SocketAddr, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        let soon = Duration::from_millis(500);
        let answer = Conversation::open(address, soon)
            .ok()
            .and_then(|mut conversation| conversation.ask(&[b"PING"], Instant::now() + soon).ok());
        if answer.is_some() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    false
}
