//! The demo's light load: one writer for each node, and an audit that reads the acknowledged writes back.
//!
//! Invariant: every write has a key of its own, whose name is also its value. So no later write can hide a lost one.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::command_line::admin::AdminError;
use crate::command_line::dev::supervisor::handle::ClusterHandle;
use crate::console::value::Value;

/// The pause between two writes through one node, and between two passes of an audit.
const INTERVAL: Duration = Duration::from_millis(200);
/// The load rests when no step has started for this long.
const UNATTENDED_MAX: Duration = Duration::from_secs(120);
/// The time that hinted handoff gets to deliver a write that no replica has.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(20);
/// The concurrent reads of an audit.
const AUDIT_READERS: usize = 32;

#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct WriteCounts {
    pub acknowledged: usize,
    pub refused: usize,
    pub in_doubt: usize,
    /// Acknowledged writes that the last audit found.
    pub verified: usize,
    /// Acknowledged writes that it found on no replica.
    pub lost: usize,
}

#[derive(Default)]
struct Ledger {
    counts: WriteCounts,
    acknowledged_keys: Vec<String>,
    writes_until: Option<Instant>,
    is_stopped: bool,
    writers: usize,
}

#[derive(Default)]
pub(super) struct DemoLoad(Mutex<Ledger>);

impl DemoLoad {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("no thread panics with it")
    }

    pub(super) fn counts(&self) -> WriteCounts {
        self.ledger().counts
    }

    pub(super) fn start(self: &Arc<Self>, cluster: &Arc<ClusterHandle>) -> Result<(), String> {
        let run = getrandom::u32().map_err(|error| error.to_string())?;
        let mut ledger = self.ledger();
        for node in 0..cluster.size() {
            let (load, cluster) = (Arc::clone(self), Arc::clone(cluster));
            super::spawn("dev-load", move || load.write(&cluster, node, run))?;
            ledger.writers += 1;
        }
        Ok(())
    }

    pub(super) fn prolong(&self) {
        self.ledger().writes_until = Some(Instant::now() + UNATTENDED_MAX);
    }

    pub(super) fn stop(&self) {
        self.ledger().is_stopped = true;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ledger().writers == 0
    }

    fn write(&self, cluster: &ClusterHandle, node: usize, run: u32) {
        let mut connection = None;
        for number in (0u64..).take_while(|_| !self.ledger().is_stopped) {
            let is_due = self.ledger().writes_until.is_some_and(|end| Instant::now() < end);
            if is_due && let Ok(mut client) = connection.take().map_or_else(|| cluster.connect(node), Ok) {
                let key = format!("demo:load:{run:08x}:{node}:{number}");
                let reply = client.ask(&[b"SET", key.as_bytes(), key.as_bytes()]);
                connection = reply.is_ok().then_some(client);
                self.record(key, &reply);
            }
            std::thread::sleep(INTERVAL);
        }
        self.ledger().writers -= 1;
    }

    fn record(&self, key: String, reply: &Result<Value, AdminError>) {
        let mut ledger = self.ledger();
        match reply {
            Ok(_) => {
                ledger.counts.acknowledged += 1;
                ledger.acknowledged_keys.push(key);
            }
            Err(AdminError::Refused(text)) if !text.starts_with("INDOUBT") => ledger.counts.refused += 1,
            Err(_) => ledger.counts.in_doubt += 1,
        }
    }

    /// Reads every write that is acknowledged by now, with a quorum of all three replicas.
    pub(super) fn audit(&self, cluster: &ClusterHandle) -> Result<WriteCounts, String> {
        let counts = self.audit_with(|keys| {
            let mut client = cluster.connect(0)?;
            count_lost(keys, HANDOFF_TIMEOUT, |key| client.ask(&[b"DYN.GET", key.as_bytes(), b"R", b"3", b"PR", b"3"]))
        });
        counts.map_err(|error| format!("the writes cannot be read back: {error}"))
    }

    fn audit_with(
        &self,
        count_lost: impl Fn(&[String]) -> Result<usize, AdminError> + Sync,
    ) -> Result<WriteCounts, AdminError> {
        let keys = self.ledger().acknowledged_keys.clone();
        let lost = std::thread::scope(|scope| {
            let shares = keys.chunks(keys.len() / AUDIT_READERS + 1);
            let readers: Vec<_> = shares.map(|share| scope.spawn(|| count_lost(share))).collect();
            readers.into_iter().map(|reader| reader.join().expect("no reader panics")).sum::<Result<usize, _>>()
        })?;
        let counts = &mut self.ledger().counts;
        (counts.verified, counts.lost) = (keys.len() - lost, lost);
        Ok(*counts)
    }
}

/// Counts the keys whose value is missing after `timeout` without progress. A key that cannot be read is an error.
fn count_lost(
    keys: &[String],
    timeout: Duration,
    mut read: impl FnMut(&str) -> Result<Value, AdminError>,
) -> Result<usize, AdminError> {
    let (mut missing, mut deadline) = (Vec::from_iter(keys), Instant::now() + timeout);
    loop {
        let is_last_pass = Instant::now() >= deadline;
        for key in std::mem::take(&mut missing) {
            match read(key) {
                Ok(Value::List(siblings)) if siblings.iter().any(|value| value.shown() == *key) => {
                    deadline = Instant::now() + timeout
                }
                Ok(_) => missing.push(key),
                Err(AdminError::Refused(_)) if Instant::now() < deadline => missing.push(key),
                Err(error) => return Err(error),
            }
        }
        if is_last_pass || missing.is_empty() {
            return Ok(missing.len());
        }
        std::thread::sleep(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledged_write_is_lost_if_the_replicas_answer_without_it() {
        let (load, refusal) = (DemoLoad::default(), |text: &str| Err(AdminError::Refused(text.to_owned())));
        for key in ["kept", "gone", "changed"] {
            load.record(key.to_owned(), &Ok(Value::Text("OK".to_owned())));
        }
        load.record("refused".to_owned(), &refusal("NOQUORUM"));
        load.record("doubtful".to_owned(), &refusal("INDOUBT"));
        assert!(load.audit_with(|keys| count_lost(keys, Duration::ZERO, |_| refusal("NOQUORUM"))).is_err());
        assert_eq!([load.counts().verified, load.counts().lost], [0, 0]);
        let read = |key: &str| Ok(Value::read(if key == "gone" { b"*1\r\n+c\r\n" } else { b"*2\r\n+c\r\n+kept\r\n" }));
        let WriteCounts { acknowledged, refused, in_doubt, verified, lost } =
            load.audit_with(|keys| count_lost(keys, Duration::ZERO, read)).unwrap();
        assert_eq!([acknowledged, refused, in_doubt, verified, lost], [3, 1, 1, 1, 2]);
    }
}
