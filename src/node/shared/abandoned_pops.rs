//! The clients that have left during a blocking pop whose attempt may wait for working memory. That can take seconds, and
//! an element that the attempt then popped would be lost. So the key's core looks here first.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Debug, Default)]
pub(crate) struct AbandonedPops {
    has_any: AtomicBool,
    clients: Mutex<BTreeSet<u64>>,
}

impl AbandonedPops {
    #[cold]
    fn with(&self, action: impl FnOnce(&mut BTreeSet<u64>) -> bool) -> bool {
        let mut clients = self.clients.lock().expect("a panic ends the process");
        let result = action(&mut clients);
        self.has_any.store(!clients.is_empty(), Relaxed);
        result
    }

    pub(crate) fn insert(&self, client: u64) {
        self.with(|clients| clients.insert(client));
    }

    pub(crate) fn remove(&self, client: u64) {
        if self.has_any.load(Relaxed) {
            self.with(|clients| clients.remove(&client));
        }
    }

    #[inline]
    pub(crate) fn contains(&self, client: u64) -> bool {
        self.has_any.load(Relaxed) && self.with(|clients| clients.contains(&client))
    }
}
