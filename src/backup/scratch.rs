//! A store that lasts only as long as its process needs it: for an export, and for the simulator.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use annulus_rdb::{Blob, Spool};

use super::store::{Fault, FaultKind, Objects, Store};

/// An empty store whose objects go into a spool.
pub(super) fn open(spool: Spool) -> Store {
    let objects = Scratch(Mutex::new(State { spool, objects: BTreeMap::new() }));
    Store::new(Arc::new(objects), "a temporary file".to_owned(), Duration::ZERO)
}

struct Scratch(Mutex<State>);

struct State {
    spool: Spool,
    /// Each with its size.
    objects: BTreeMap<String, (Blob, u64)>,
}

impl Scratch {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic ends the process")
    }
}

fn refused(error: &io::Error) -> Fault {
    Fault { kind: FaultKind::Refused, text: error.to_string() }
}

impl Objects for Scratch {
    fn put(&self, name: &str, content: &[u8]) -> Result<(), Fault> {
        let mut state = self.state();
        let blob = state.spool.store(content.to_vec()).map_err(|error| refused(&error))?;
        state.objects.insert(name.to_owned(), (blob, content.len() as u64));
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        match self.state().objects.get(name) {
            Some((blob, _)) => Ok(blob.read().map_err(|error| refused(&error))?.into_owned()),
            None => Err(Fault { kind: FaultKind::Missing, text: "missing".to_owned() }),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Fault> {
        let state = self.state();
        let below = state.objects.iter().filter(|(name, _)| name.starts_with(directory));
        Ok(below.map(|(name, (_, bytes))| (name.clone(), *bytes)).collect())
    }

    fn delete(&self, name: &str) -> Result<(), Fault> {
        self.state().objects.remove(name);
        Ok(())
    }

    fn wait(&self, _: Duration) -> Duration {
        Duration::ZERO
    }
}
