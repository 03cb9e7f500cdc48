//! The clients that have stopped sending during a blocking pop. Like Redis, the pop still tries its keys once. But a wait for
//! working memory can take seconds, and an element that it popped after that would be lost. So such a pop takes nothing.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use annulus_cluster::base::mutation::{Mutation, mutated};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PopState {
    /// The client may still read.
    Closed,
    /// The pop has waited for memory since.
    Abandoned,
}

#[derive(Debug, Default)]
pub(crate) struct AbandonedPops {
    has_any: AtomicBool,
    clients: Mutex<BTreeMap<u64, PopState>>,
}

impl AbandonedPops {
    #[cold]
    fn with<T>(&self, action: impl FnOnce(&mut BTreeMap<u64, PopState>) -> T) -> T {
        let mut clients = self.clients.lock().expect("a panic ends the process");
        let result = action(&mut clients);
        self.has_any.store(!clients.is_empty(), Relaxed);
        result
    }

    pub(crate) fn on_closed(&self, client: u64) {
        self.with(|clients| _ = clients.entry(client).or_insert(PopState::Closed));
    }

    /// The commands of these clients resume after a wait for memory.
    pub(crate) fn on_resumed(&self, resumed: impl Iterator<Item = u64>) {
        if self.has_any.load(Relaxed) && !mutated(Mutation::AbandonedPopRuns) {
            self.with(|clients| {
                for client in resumed {
                    clients.entry(client).and_modify(|state| *state = PopState::Abandoned);
                }
            });
        }
    }

    pub(crate) fn remove(&self, client: u64) {
        if self.has_any.load(Relaxed) {
            self.with(|clients| clients.remove(&client));
        }
    }

    #[inline]
    pub(crate) fn contains(&self, client: u64) -> bool {
        self.has_any.load(Relaxed) && self.with(|clients| clients.get(&client) == Some(&PopState::Abandoned))
    }
}
