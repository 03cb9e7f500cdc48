//! The scripts and functions that have been running on this node for a while, for their KILL and FUNCTION STATS.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// One run. It is listed until its thread drops it.
#[derive(Debug, Default)]
pub(crate) struct RunningScript {
    /// The name of its function; `None` for a script of EVAL.
    pub(crate) function: Option<String>,
    /// The beginning of a function's command.
    pub(crate) command: Vec<Vec<u8>>,
    pub(crate) cpu_ms: AtomicU64,
    pub(crate) is_killed: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct RunningScripts(Mutex<Vec<Weak<RunningScript>>>);

impl RunningScripts {
    pub(crate) fn add(&self, script: RunningScript) -> Arc<RunningScript> {
        let script = Arc::new(script);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&script));
        script
    }

    /// The oldest run of a function, or of a script of EVAL.
    pub(crate) fn oldest(&self, is_function: bool) -> Option<Arc<RunningScript>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter_map(Weak::upgrade).find(|script| script.function.is_some() == is_function)
    }
}
