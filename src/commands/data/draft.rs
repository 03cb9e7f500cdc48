//! A key's value while several commands change it as one: those of a transaction, or of a script.
//!
//! ```text
//! the key ── read once ──▶ draft ◀──▶ commands ── written once ──▶ the key
//! ```
//!
//! Invariant: a command on a draft never waits, and nobody sees its change before [`Draft::write`].

use annulus_engine::{Commit, Key};

use super::keys::{Deleted, Described, Keys, Looked, Made, Stop, ValueRef, Version, has_come};
use super::{Data, Outcome, Seen};

/// How much of the key the commands have changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Changed {
    #[default]
    Nothing,
    Expiry,
    /// The value follows from the one that was read.
    Value,
    /// The value was set or deleted.
    All,
}

/// See the module. The default is for commands that do not look at the key.
#[derive(Debug, Default)]
pub struct Draft {
    /// The value and its expiry, 0 for none.
    value: Option<(Made, u64)>,
    changed: Changed,
    /// The commit that made what was read, while that is not durable.
    read_after: Option<Commit>,
}

impl Draft {
    /// A copy of the key as it is now. The error ends the run.
    pub fn read<'v, K: Keys<'v>>(data: &mut Data<'_, K>, key: &Key<'_>) -> Result<Self, Outcome> {
        match data.read_to_write(key, |_, seen| (Made::from_slice(seen.value), seen.expires_at_ms)) {
            Seen::Here(value, read_after) => Ok(Self { value: Some(value), read_after, ..Self::default() }),
            Seen::Absent(read_after) => Ok(Self { read_after, ..Self::default() }),
            Seen::NotYet(outcome) => Err(outcome),
        }
    }

    /// Ends a run without its changes. The reply may still tell what was read.
    pub fn discard(self) -> Outcome {
        Outcome::Done(self.read_after)
    }

    /// Ends a run with one write of all its changes. A refusal replaces the reply from `reply_start` on.
    pub fn write<'v, K: Keys<'v>>(self, data: &mut Data<'_, K>, key: &Key<'_>, reply_start: usize) -> Outcome {
        let now_ms = data.now_ms;
        let written = match (self.changed, self.value) {
            (Changed::Nothing, _) => Ok(self.read_after),
            (_, None) => data.keys.delete(key, now_ms).map(|deleted| deleted.after),
            (Changed::Value, Some((value, expires_at_ms))) => data.keys.put_made(key, value, expires_at_ms, now_ms),
            (Changed::All, Some((value, expires_at_ms))) => data.keys.put_new(key, value, expires_at_ms, now_ms),
            (Changed::Expiry, Some((_, instant))) => match data.keys.change_expiry(key, now_ms, |_| Some(instant)) {
                Looked::Here(_, after) => Ok(after),
                Looked::Stop(stop) => Err(stop),
                Looked::Absent(_) => unreachable!("the value was read in this run"),
            },
        };
        data.finish(reply_start, written)
    }

    fn look<T>(&self, look: impl FnOnce(ValueRef<'_>) -> T) -> Looked<T> {
        match &self.value {
            Some((value, expires_at_ms)) => Looked::Here(look(ValueRef { value, expires_at_ms: *expires_at_ms }), None),
            None => Looked::Absent(None),
        }
    }
}

impl<'v> Keys<'v> for &mut Draft {
    fn read<T>(&mut self, _key: &Key<'_>, _now_ms: u64, look: impl FnOnce(&[u8]) -> T) -> Looked<T> {
        self.look(|seen| look(seen.value))
    }

    fn read_to_write<T>(&mut self, _key: &Key<'_>, _now_ms: u64, look: impl FnOnce(ValueRef<'_>) -> T) -> Looked<T> {
        self.look(look)
    }

    fn describe(&mut self, key: &Key<'_>, _now_ms: u64) -> Looked<Described> {
        self.look(|seen| Described {
            expires_at_ms: seen.expires_at_ms,
            record_bytes: key.bytes.len() + seen.value.len(),
        })
    }

    fn version(&mut self, _key: &Key<'_>, _now_ms: u64) -> Result<Version, Stop> {
        unreachable!("a unit that watches its key shares no draft")
    }

    fn put(&mut self, key: &Key<'_>, value: &'v [u8], expires_at_ms: u64, now_ms: u64) -> Result<Option<Commit>, Stop> {
        self.put_new(key, Made::from_slice(value), expires_at_ms, now_ms)
    }

    fn put_new(&mut self, key: &Key<'_>, made: Made, expires_at_ms: u64, now_ms: u64) -> Result<Option<Commit>, Stop> {
        self.changed = Changed::All;
        self.put_made(key, made, expires_at_ms, now_ms)
    }

    fn put_made(
        &mut self,
        _key: &Key<'_>,
        made: Made,
        expires_at_ms: u64,
        now_ms: u64,
    ) -> Result<Option<Commit>, Stop> {
        assert!(!has_come(expires_at_ms, now_ms), "a value that has expired is deleted instead");
        (self.value, self.changed) = (Some((made, expires_at_ms)), self.changed.max(Changed::Value));
        Ok(None)
    }

    fn delete(&mut self, _key: &Key<'_>, _now_ms: u64) -> Result<Deleted, Stop> {
        self.changed = Changed::All;
        Ok(Deleted { existed: self.value.take().is_some(), after: None })
    }

    fn change_expiry(
        &mut self,
        _key: &Key<'_>,
        now_ms: u64,
        decide: impl FnOnce(ValueRef<'_>) -> Option<u64>,
    ) -> Looked<bool> {
        let Some((value, expires_at_ms)) = &mut self.value else { return Looked::Absent(None) };
        let Some(instant) = decide(ValueRef { value, expires_at_ms: *expires_at_ms }) else {
            return Looked::Here(false, None);
        };
        *expires_at_ms = instant;
        self.changed = self.changed.max(Changed::Expiry);
        if has_come(instant, now_ms) {
            (self.value, self.changed) = (None, Changed::All);
        }
        Looked::Here(true, None)
    }

    fn may_swap(&self) -> bool {
        true
    }

    fn is_exclusive(&self) -> bool {
        true
    }

    fn end(&self, outcome: Outcome) -> Outcome {
        assert!(matches!(outcome, Outcome::Done(None)), "a command on a draft never waits");
        outcome
    }
}
