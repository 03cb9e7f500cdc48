//! BCAST on a tracker: its clients' prefixes, and the reported keys that wait to be sent to them.
//!
//! Each replica reports a write, and a read may miss the write until the last one has it. So the reports of a key are
//! combined into one invalidation, which follows the last of them.

use std::collections::BTreeMap;

use annulus_object::Database;

use super::message::Cause;
use super::prefixes::PrefixTable;
use super::table::{KeyId, id_of};
use crate::node::shared::tracking::ClientRef;
use crate::shard::core::Core;
use crate::shard::execution::trees::OwnedKey;
use crate::shard::tracking::TrackingNotice;

/// The time that a key waits for the reports of further replicas.
const GATHER_US: u64 = 40_000;

struct Reported {
    key: OwnedKey,
    cause: Cause,
    reports: usize,
    since_us: u64,
}

#[derive(Default)]
pub(super) struct Broadcasts {
    pub(super) prefixes: PrefixTable<ClientRef>,
    waiting: BTreeMap<KeyId, Reported>,
    due: BTreeMap<KeyId, Reported>,
}

impl Reported {
    fn merge_into(self, all: &mut BTreeMap<KeyId, Self>) -> &mut Self {
        let (cause, reports) = (self.cause, self.reports);
        let merged = all.entry(id_of(&self.key.borrow())).or_insert(Self { reports: 0, ..self });
        merged.reports += reports;
        if merged.cause != cause {
            merged.cause = Cause::Other;
        }
        merged
    }
}

impl Broadcasts {
    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn on_report(&mut self, key: OwnedKey, cause: Cause, replicas: usize, since_us: u64) {
        let id = id_of(&key.borrow());
        let reports = Reported { key, cause, reports: 1, since_us }.merge_into(&mut self.waiting).reports;
        if reports >= replicas
            && let Some(reported) = self.waiting.remove(&id)
        {
            reported.merge_into(&mut self.due);
        }
    }

    pub(super) fn tick(&mut self, now_us: u64) {
        for (_, reported) in self.waiting.extract_if(.., |_, reported| now_us >= reported.since_us + GATHER_US) {
            reported.merge_into(&mut self.due);
        }
    }

    /// Sends one invalidation for each client and prefix.
    pub(super) fn send(&mut self, core: &mut Core) {
        let mut messages = BTreeMap::<_, Vec<_>>::new();
        for Reported { key, cause, .. } in std::mem::take(&mut self.due).into_values() {
            let name = key.borrow().bytes;
            for (prefix, clients) in self.prefixes.matching(name) {
                for client in clients.iter().filter(|client| cause != Cause::Client(client.id)) {
                    messages.entry((*client, prefix)).or_default().push(Database::split(name).1.into());
                }
            }
        }
        for ((client, _), keys) in messages {
            core.send_notice(client.core, TrackingNotice::Broadcast { client: client.id, keys });
        }
    }
}
