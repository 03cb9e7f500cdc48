//! The node's script cache, keyed by SHA-1 digest. As in Redis it is not persisted: after a restart EVALSHA replies
//! NOSCRIPT, and clients send the script again.
//!
//! Invariant: the cache is bounded in number and bytes. The oldest EVAL script is evicted first, so that a client that
//! generates a script per call does not evict those of SCRIPT LOAD.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use annulus_script::{Script, Sha};

use super::running_scripts::RunningScripts;
use crate::limits;

/// How a script entered the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Came {
    /// With EVAL.
    Run = 0,
    /// With SCRIPT LOAD.
    Loaded = 1,
}

/// The script cache, shared by all cores.
#[derive(Debug)]
pub struct KnownScripts {
    kept: RwLock<Kept>,
    removals: AtomicU64,
    pub(crate) running: RunningScripts,
}

impl Default for KnownScripts {
    fn default() -> Self {
        Self::within(u64::MAX)
    }
}

#[derive(Debug, Default)]
struct Kept {
    scripts: HashMap<Sha, Arc<Script>>,
    /// By [`Came`], the oldest first.
    order: [VecDeque<Sha>; 2],
    bytes: usize,
    bytes_max: usize,
}

impl KnownScripts {
    /// For a node with this `memory-limit`, of which the sources get a sixteenth at most.
    pub(crate) fn within(memory_limit_bytes: u64) -> Self {
        let bytes_max = usize::try_from(memory_limit_bytes / 16).unwrap_or(usize::MAX).min(limits::SCRIPTS_BYTES_MAX);
        Self {
            kept: RwLock::new(Kept { bytes_max, ..Kept::default() }),
            removals: AtomicU64::new(0),
            running: RunningScripts::default(),
        }
    }

    /// A number that changes whenever a script leaves the cache.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    pub(crate) fn count(&self) -> usize {
        self.kept.read().unwrap_or_else(PoisonError::into_inner).scripts.len()
    }

    /// The bytes of all sources.
    pub(crate) fn bytes(&self) -> usize {
        self.kept.read().unwrap_or_else(PoisonError::into_inner).bytes
    }

    /// The script with this digest.
    pub fn get(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.kept.read().unwrap_or_else(PoisonError::into_inner).scripts.get(sha).cloned()
    }

    /// Caches a script, evicting others if necessary.
    pub fn insert(&self, script: Arc<Script>, came: Came) {
        let kept = &mut *self.kept.write().unwrap_or_else(PoisonError::into_inner);
        let (sha, bytes) = (*script.sha(), script.source().len());
        if kept.scripts.contains_key(&sha) {
            let [run, loaded] = &mut kept.order;
            let place = run.iter().position(|other| came == Came::Loaded && *other == sha);
            return loaded.extend(place.and_then(|place| run.remove(place)));
        }
        while kept.scripts.len() >= limits::SCRIPTS_MAX || kept.bytes + bytes > kept.bytes_max {
            self.removals.fetch_add(1, Ordering::Release);
            let oldest = kept.order.iter_mut().find_map(VecDeque::pop_front).expect("one script alone fits");
            kept.bytes -= kept.scripts.remove(&oldest).expect("the order names what is kept").source().len();
        }
        kept.bytes += bytes;
        kept.order[came as usize].push_back(sha);
        kept.scripts.insert(sha, script);
    }

    /// Empties the cache.
    pub fn clear(&self) {
        let kept = &mut *self.kept.write().unwrap_or_else(PoisonError::into_inner);
        self.removals.fetch_add(1, Ordering::Release);
        *kept = Kept { bytes_max: kept.bytes_max, ..Kept::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_that_are_run_once_do_not_push_out_loaded_ones() {
        let known = KnownScripts::default();
        let script = |number: usize| Arc::new(Script::new(format!("return {number}").as_bytes()).unwrap());
        known.insert(script(0), Came::Loaded);
        known.insert(script(1), Came::Run);
        known.insert(script(1), Came::Loaded);
        (2..=limits::SCRIPTS_MAX).for_each(|number| known.insert(script(number), Came::Run));
        let is_kept = |number| known.get(script(number).sha()).is_some();
        assert_eq!([0, 1, 2, 3, limits::SCRIPTS_MAX].map(is_kept), [true, true, false, true, true]);
    }
}
