//! BCAST on a tracker: its clients' prefixes, and the reported keys that wait to be sent to them.
//!
//! Each replica reports a write, and a read may miss the write until the last one has it. So the reports of a write are
//! combined into one invalidation, which follows the last of them.

use std::collections::BTreeMap;

use annulus_object::Database;

use super::message::Cause;
use super::prefixes::PrefixTable;
use super::table::{KeyId, id_of};
use crate::node::shared::tracking::ClientRef;
use crate::shard::core::Core;
use crate::shard::core::tracking_notice::TrackingNotice;
use crate::shard::execution::owned_key::OwnedKey;

/// The time that a key waits for the reports of further replicas.
const GATHER_US: u64 = 40_000;

struct Reported {
    key: OwnedKey,
    reports: usize,
    since_us: u64,
}

#[derive(Default)]
pub(super) struct Broadcasts {
    pub(super) prefixes: PrefixTable<ClientRef>,
    waiting: BTreeMap<(KeyId, Cause), Reported>,
    due: BTreeMap<(KeyId, Cause), Reported>,
}

impl Broadcasts {
    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn on_report(&mut self, key: OwnedKey, cause: Cause, replicas: usize, since_us: u64) {
        let change = (id_of(&key.borrow()), cause);
        let reported = self.waiting.entry(change).or_insert(Reported { key, reports: 0, since_us });
        reported.reports += 1;
        if reported.reports >= replicas {
            self.due.extend(self.waiting.remove_entry(&change));
        }
    }

    pub(super) fn tick(&mut self, now_us: u64) {
        self.due.extend(self.waiting.extract_if(.., |_, reported| now_us >= reported.since_us + GATHER_US));
    }

    /// Sends one invalidation for each client and prefix.
    pub(super) fn send(&mut self, core: &mut Core) {
        let mut messages = BTreeMap::<_, Vec<Box<[u8]>>>::new();
        for ((_, cause), Reported { key, .. }) in std::mem::take(&mut self.due) {
            let name = key.borrow().bytes;
            for (prefix, clients) in self.prefixes.matching(name) {
                for client in clients.iter().filter(|client| cause != Cause::Client(client.id)) {
                    messages.entry((*client, prefix)).or_default().push(Database::split(name).1.into());
                }
            }
        }
        for ((client, _), mut keys) in messages {
            keys.dedup();
            core.send_notice(client.core, TrackingNotice::Broadcast { client: client.id, keys });
        }
    }
}
