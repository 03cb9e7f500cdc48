//! A store in memory with simulated time, which fails a chosen request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::backup::store::{Fault, FaultKind, Objects};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Injected {
    Refusal,
    /// The request takes effect, and is reported as refused.
    LostReply,
    /// This and all later requests fail for so many seconds.
    Outage(u64),
    /// The request times out, and takes effect at [`State::deliver`].
    Delay,
    /// A write is acknowledged without effect, and a read finds nothing.
    Drop,
    /// A bit of the content flips, or a listing lacks an entry. The number chooses which.
    Corruption(usize),
}

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    pub(super) requests: usize,
    /// The number of a request, and its fault.
    pub(super) fault: Option<(usize, Injected)>,
    /// Uploads below this prefix are refused.
    pub(super) refused: Option<&'static str>,
    /// Deletes of these objects are refused.
    pub(super) locked: BTreeSet<String>,
    /// A deliberate bug: the client takes its own upload for the stored object.
    pub(super) skips_read_back: bool,
    uploaded: Option<Vec<u8>>,
    delayed: Option<(String, Option<Vec<u8>>)>,
    now: Duration,
    down_until: Duration,
}

#[derive(Default)]
pub(super) struct MemoryStore(Mutex<State>);

fn fault<T>(kind: FaultKind) -> Result<T, Fault> {
    Err(Fault { kind, text: "injected".to_owned() })
}

fn flip(mut content: Vec<u8>, bit: usize) -> Vec<u8> {
    let at = bit / 8 % content.len();
    content[at] ^= 1 << (bit % 8);
    content
}

impl State {
    /// Ends an outage, and lets a delayed request arrive.
    pub(super) fn deliver(&mut self) {
        self.down_until = self.now;
        if let Some((name, content)) = self.delayed.take() {
            self.apply(&name, content);
        }
    }

    fn apply(&mut self, name: &str, content: Option<Vec<u8>>) {
        self.objects.remove(name);
        self.objects.extend(content.map(|content| (name.to_owned(), content)));
    }

    fn begin(&mut self) -> Result<Option<Injected>, Fault> {
        self.requests += 1;
        let injected = self.fault.take_if(|(at, _)| *at == self.requests).map(|(_, injected)| injected);
        if let Some(Injected::Outage(seconds)) = injected {
            self.down_until = self.now + Duration::from_secs(seconds);
        }
        match injected {
            _ if self.now < self.down_until => fault(FaultKind::Busy),
            Some(Injected::Refusal) => fault(FaultKind::Refused),
            _ => Ok(injected),
        }
    }

    fn write(&mut self, name: &str, content: Option<Vec<u8>>) -> Result<(), Fault> {
        let injected = self.begin()?;
        match injected {
            Some(Injected::Delay) => {
                self.delayed = Some((name.to_owned(), content));
                return fault(FaultKind::Unreachable);
            }
            Some(Injected::Drop) => {}
            Some(Injected::Corruption(bit)) => self.apply(name, content.map(|content| flip(content, bit))),
            _ => self.apply(name, content),
        }
        if injected == Some(Injected::LostReply) { fault(FaultKind::Refused) } else { Ok(()) }
    }
}

impl MemoryStore {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl Objects for MemoryStore {
    fn put(&self, name: &str, content: &[u8]) -> Result<(), Fault> {
        let mut state = self.state();
        if state.refused.is_some_and(|prefix| name.starts_with(prefix)) {
            return fault(FaultKind::Refused);
        }
        state.write(name, Some(content.to_vec()))?;
        state.uploaded = state.skips_read_back.then(|| content.to_vec());
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let mut state = self.state();
        if let Some(uploaded) = state.uploaded.take() {
            return Ok(uploaded);
        }
        match (state.begin()?, state.objects.get(name).cloned()) {
            (Some(Injected::Drop), _) | (_, None) => fault(FaultKind::Missing),
            (Some(Injected::Corruption(bit)), Some(content)) => Ok(flip(content, bit)),
            (Some(_), _) => fault(FaultKind::Unreachable),
            (None, Some(content)) => Ok(content),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Fault> {
        let mut state = self.state();
        let below = state.objects.iter().filter(|(name, _)| name.starts_with(directory));
        let mut found: Vec<_> = below.map(|(name, content)| (name.clone(), content.len() as u64)).collect();
        match state.begin()? {
            Some(Injected::Corruption(at)) if !found.is_empty() => drop(found.remove(at % found.len())),
            Some(Injected::Drop) => found.clear(),
            Some(_) => return fault(FaultKind::Unreachable),
            None => {}
        }
        Ok(found)
    }

    fn delete(&self, name: &str) -> Result<(), Fault> {
        let mut state = self.state();
        if state.locked.contains(name) {
            return fault(FaultKind::Refused);
        }
        state.write(name, None)
    }

    fn wait(&self, pause: Duration) -> Duration {
        let mut state = self.state();
        state.now += pause;
        state.now
    }
}
