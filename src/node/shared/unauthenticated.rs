//! The clients that have never logged in. When `maxclients` is reached, the oldest of them makes room for a new one, so
//! that they cannot lock others out.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// Each such client's core, by the client's id. Ids ascend with time.
#[derive(Debug, Default)]
pub(crate) struct UnauthenticatedClients(Mutex<BTreeMap<u64, u16>>);

impl UnauthenticatedClients {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u16>> {
        self.0.lock().expect("a panic ends the process")
    }

    pub(crate) fn add(&self, client: u64, core: u16) {
        self.lock().insert(client, core);
    }

    /// Forgets a client that has logged in or is gone.
    pub(crate) fn remove(&self, client: u64) {
        self.lock().remove(&client);
    }

    /// Removes the oldest client, and returns it with its core.
    pub(crate) fn take_oldest(&self) -> Option<(u64, u16)> {
        self.lock().pop_first()
    }
}
