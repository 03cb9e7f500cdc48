//! Settles a SET that was forwarded to a replica and has ended in doubt (rule S29).
//!
//! ```text
//! in doubt ─▶ a Paxos round reads ─┬─ no dot of the SET's range is known: run the SET again
//!                                  ├─ the key has the SET's value and expiry: write them again
//!                                  └─ otherwise another write may have replaced the SET: INDOUBT
//! ```
//!
//! Invariant: the client gets the SET's reply only after a majority has stored a context that covers the whole range. So the
//! replica's own write cannot return, wherever it is.

use annulus_cluster::SetInDoubt;
use annulus_cluster::data_plane::event::Get;
use annulus_object::{Clock, Context};

use super::doubt::CONCLUSIVE_US;
use crate::bugs;
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;

/// A replica whose clock is ahead by this much may have purged a value that has not expired here.
const EXPIRY_MARGIN_MS: u64 = 1000;

/// A forwarded SET in doubt.
#[derive(Debug, Clone, Copy)]
pub(super) struct ForwardedSet {
    set: SetInDoubt,
    sent_us: u64,
}

impl ForwardedSet {
    pub(super) fn new(set: SetInDoubt, sent_us: u64) -> Self {
        Self { set, sent_us }
    }

    /// Lets a prepare look for the SET as for a client's own write, in the context of every acceptor. Otherwise it reads only
    /// one of two replicas that have the same versions.
    pub(super) fn search_in(&self, prepare: &mut Get<'_>) {
        if !bugs::SETTLEMENT_READS_ONE_CONTEXT.is_on() {
            prepare.own_last = Some(self.set.first_dot());
        }
    }

    /// Whether a majority's object lets the round answer the SET. A FLUSHALL or an eviction may have removed the versions up to
    /// `removed_to`. Full replicas take no new value, and the SET cannot be refused any more.
    pub(super) fn can_be_settled(
        &self,
        core: &Core,
        object: &ReadObject<'_>,
        removed_to: Clock,
        is_full: bool,
    ) -> bool {
        let first = self.set.first_dot();
        let may_have_expired = (1..=core.now.unix_ms + EXPIRY_MARGIN_MS).contains(&self.set.expires_at_ms());
        let is_late = core.now_us() - self.sent_us > CONCLUSIVE_US;
        let may_be_forgotten = may_have_expired || is_late || first.clock <= removed_to;
        if self.is_unseen(object) {
            return !may_be_forgotten && !is_full;
        }
        // Another client may have written the same, but then the SET would change nothing.
        !object.is_folded()
            && object
                .shown()
                .is_some_and(|shown| shown.value.is_some_and(|it| self.set.writes(it, shown.expires_at_ms)))
    }

    /// Whether the object has no trace of the SET.
    pub(super) fn is_unseen(&self, object: &ReadObject<'_>) -> bool {
        !object.covers(self.set.first_dot()) || bugs::SEEN_FORWARD_REPEATED.is_on()
    }

    /// Lets a write with this context replace the replica's write, if there is one.
    pub(super) fn cover(&self, context: &mut Context) {
        if !bugs::SETTLEMENT_SPARES_FORWARD.is_on() {
            context.insert(self.set.last_dot());
        }
    }
}
