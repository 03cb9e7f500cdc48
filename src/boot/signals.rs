//! Stops the process at SIGTERM, SIGINT or SIGHUP, or when its parent has gone.
//!
//! Linux drops a signal for process 1 unless it has a handler, so the handlers are installed before anything that may wait.
//! A process without a node has nothing to shut down, and exits at once.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::loading::Loading;
use super::{begin_shutdown, exit, parent};
use crate::node::Node;
use crate::node::telemetry::logging;

/// Set from [`exit_on_signal`] until [`Signals::watch`].
static EXITS_AT_ONCE: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Lets a signal end the process while it reads its configuration, which may wait a minute for DNS.
pub(crate) fn exit_on_signal() -> io::Result<()> {
    EXITS_AT_ONCE.store(true, Ordering::SeqCst);
    for signal in stop_signals() {
        signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&EXITS_AT_ONCE))?;
    }
    Ok(())
}

fn stop_signals() -> impl Iterator<Item = i32> {
    [SIGTERM, SIGINT].into_iter().chain((!is_hangup_ignored()).then_some(SIGHUP))
}

#[derive(Default)]
struct State {
    target: Target,
    is_asked_to_stop: bool,
}

/// What a signal stops.
#[derive(Default)]
enum Target {
    /// The process, which has no node yet, or is about to start anew.
    #[default]
    Process,
    Node(Arc<Node>, Arc<Loading>),
    /// The process, which is reporting why its node has failed.
    FailedProcess,
}

#[derive(Clone, Default)]
pub(super) struct Signals {
    state: Arc<Mutex<State>>,
}

/// Whether the node was started by `nohup`: then it goes on when its terminal is closed.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 != 0)
}

impl Signals {
    pub(super) fn watch() -> io::Result<Self> {
        let mut received = signal_hook::iterator::Signals::new(stop_signals())?;
        EXITS_AT_ONCE.store(false, Ordering::SeqCst);
        let signals = Self::default();
        let of_thread = signals.clone();
        std::thread::Builder::new().name("signals".into()).spawn(move || {
            for signal in received.forever() {
                tracing::info!(signal, "asked to stop");
                of_thread.stop();
            }
        })?;
        let of_parent = signals.clone();
        parent::watch(move || of_parent.stop())?;
        Ok(signals)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    fn stop(&self) {
        let mut state = self.state();
        state.is_asked_to_stop = true;
        let code = match &state.target {
            Target::Node(node, loading) => return begin_shutdown(node, loading),
            Target::Process => 0,
            Target::FailedProcess => exit::EXIT_FAILED,
        };
        // The lock stays taken, so no node starts meanwhile.
        logging::flush();
        std::process::exit(code.into());
    }

    /// From now on a signal shuts this node down.
    pub(super) fn on_node_made(&self, node: &Arc<Node>, loading: &Arc<Loading>) {
        self.state().target = Target::Node(Arc::clone(node), Arc::clone(loading));
    }

    /// From now on a signal ends the process at once. Returns whether one has come before.
    pub(super) fn on_node_ended(&self, has_failed: bool) -> bool {
        let mut state = self.state();
        state.target = if has_failed { Target::FailedProcess } else { Target::Process };
        state.is_asked_to_stop
    }
}
