//! The lines of MONITOR, on their way from any thread to the cores that have monitors.
//!
//! One lock orders all lines, so a command that a reply has caused comes behind the command of that reply. A script may
//! run several times and on any thread. Its calls wait in a trace, where a later run replaces an earlier one.
//!
//! Invariant: a monitor misses no client's command. If its core's queue overflows, it is closed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use annulus_object::Database;

use crate::limits;

/// The lines for the monitors of one core.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) lines: Vec<u8>,
    pub(crate) has_overflowed: bool,
}

/// The scripts of one command, which may be an EXEC. Scripts with the same first key run in order, and are repeated
/// together.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// By first key: the database, and the number of scripts that have not run yet.
    expected: BTreeMap<Vec<u8>, (Database, usize)>,
    /// The first key and the lines of each script's latest run.
    runs: VecDeque<(Vec<u8>, Vec<u8>)>,
}

impl Trace {
    pub(crate) fn add_script(&mut self, first_key: &[u8], database: Database) {
        self.expected.entry(first_key.to_vec()).or_insert((database, 0)).1 += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.expected.is_empty()
    }
}

#[derive(Debug, Default)]
struct State {
    /// By core.
    queues: BTreeMap<u16, Queue>,
    /// By client.
    traces: BTreeMap<u64, Trace>,
    trace_bytes: usize,
}

impl State {
    fn push(&mut self, lines: &[u8]) {
        for queue in self.queues.values_mut() {
            queue.has_overflowed |= queue.lines.len() + lines.len() > limits::MONITOR_QUEUE_BYTES_MAX;
            if !queue.has_overflowed {
                queue.lines.extend_from_slice(lines);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct MonitorFeed {
    is_active: AtomicBool,
    state: Mutex<State>,
}

impl MonitorFeed {
    /// Whether any core has a monitor.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    pub(crate) fn set_has_monitors(&self, core: u16, has_monitors: bool) {
        let queues = &mut self.lock().queues;
        if has_monitors {
            queues.entry(core).or_default();
        } else {
            queues.remove(&core);
        }
        self.is_active.store(!queues.is_empty(), Ordering::Release);
    }

    pub(crate) fn push(&self, lines: &[u8]) {
        self.lock().push(lines);
    }

    pub(crate) fn take(&self, core: u16) -> Queue {
        self.lock().queues.get_mut(&core).map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn bytes(&self) -> usize {
        let state = self.lock();
        state.trace_bytes + state.queues.values().map(|queue| queue.lines.len()).sum::<usize>()
    }

    pub(crate) fn begin_trace(&self, client: u64, trace: Trace) {
        assert!(self.lock().traces.insert(client, trace).is_none(), "a client has one trace at a time");
    }

    /// The database of a traced script, and the bytes that its lines may take.
    pub(crate) fn begin_run(&self, client: u64, first_key: &[u8]) -> Option<(Database, usize)> {
        let state = self.lock();
        let (database, _) = state.traces.get(&client)?.expected.get(first_key)?;
        Some((*database, limits::MONITOR_TRACE_BYTES_MAX.saturating_sub(state.trace_bytes) / 2))
    }

    pub(crate) fn end_run(&self, client: u64, first_key: Vec<u8>, lines: Vec<u8>) {
        let State { traces, trace_bytes, .. } = &mut *self.lock();
        let Some(Trace { expected, runs }) = traces.get_mut(&client) else { return };
        let Some((_, remaining)) = expected.get_mut(&first_key) else { return };
        if *remaining > 0 {
            *remaining -= 1;
        } else if let Some((_, old)) = runs.iter().position(|(key, _)| *key == first_key).and_then(|at| runs.remove(at))
        {
            *trace_bytes -= old.len();
        }
        *trace_bytes += lines.len();
        runs.push_back((first_key, lines));
    }

    /// Queues the lines of the final runs.
    pub(crate) fn end_trace(&self, client: u64) {
        let mut state = self.lock();
        for (_, lines) in state.traces.remove(&client).unwrap_or_default().runs {
            state.trace_bytes -= lines.len();
            state.push(&lines);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }
}
