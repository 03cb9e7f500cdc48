//! Replicates the [`UserTable`], without I/O. A change is a write of a multi-writer ABD register (Attiya, Bar-Noy and
//! Dolev 1995; Lynch and Shvartsman 1997): it reads a majority, and is then stored by a majority. Logins read only the
//! local table, so a change is sent to all members at once, and push-pull anti-entropy reaches those that were away.
//!
//! One kind of message does all of this. The receiver of a request merges its table, which is mostly empty. It replies
//! with its own whole table if the digests then differ.
//!
//! ```text
//! bytes  little endian
//!     1  flags: 1 a reply, 2 the sender's table is complete, 4 the table below is the sender's whole one,
//!        8 the sender's table is stale
//!     8  the round's number; 0 for anti-entropy
//!     8  the digest of the sender's table
//!        a table
//! ```
//!
//! A node that is new, or has lost its file, has an incomplete table. It does not count in a read until it has heard
//! from a member of every possible majority. Neither does a node that was restored or rolled back, but its stale table is
//! good enough for logins. If a node loses its disk during a write that it has confirmed, that write may end on fewer
//! nodes than a majority, until anti-entropy spreads it.
//!
//! Invariant: the caller stores the table before it sends a message or reports a change as done.

use std::collections::{BTreeMap, BTreeSet};

use super::{Namespace, UserEdit, UserLimit, UserName, UserTable};
use crate::base::checked_bytes::CheckedBytes;
use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::control_message::{BadMessage, write_users};
use crate::data_plane::event::Now;

const IS_REPLY: u8 = 1;
const IS_COMPLETE: u8 = 2;
const IS_WHOLE: u8 = 4;
const IS_STALE: u8 = 8;
const ANTI_ENTROPY: u64 = 0;

/// The timeout of a read, and of a write.
const ROUND_TIMEOUT_US: u64 = 2_000_000;
/// The interval at which a request without a reply is repeated.
const REPEAT_US: u64 = 500_000;
/// The interval at which one member's table is compared.
const COMPARE_US: u64 = 1_000_000;
/// How long a starting node waits for a majority before it serves with the users that it has.
const START_TIMEOUT_US: u64 = 5_000_000;
/// A starting node without users waits only for the members that it has heard of within this time.
const HEARING_US: u64 = 100_000;

/// The members, as the caller's map and failure detector show them now.
#[derive(Debug, Clone, Default)]
pub struct UserMembers {
    /// The Active members, whose majorities count. This node may be one.
    pub voters: Vec<NodeId>,
    /// All other nodes in the map.
    pub others: Vec<NodeId>,
    /// Those of them that are reachable and know of users.
    pub reachable: Vec<NodeId>,
    /// An Active member runs a version without users, so the cluster has none.
    pub has_older: bool,
}

impl UserMembers {
    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether this node and the reachable ones are a majority.
    #[must_use]
    pub fn has_majority(&self, own: NodeId) -> bool {
        self.count(|voter| *voter == own || self.reachable.contains(voter)) >= self.majority()
    }

    fn count(&self, is_counted: impl Fn(&NodeId) -> bool) -> usize {
        self.voters.iter().filter(|voter| is_counted(voter)).count()
    }
}

/// The state of this node's change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeProgress {
    /// No change is in progress.
    Idle,
    /// Replies are outstanding.
    Waiting,
    /// The table has every completed change. The caller calls [`UserReplication::write`] now, or gives up.
    Read,
    /// A majority has stored the change.
    Stored,
    /// No majority could be read. Nothing was changed.
    NoQuorum,
    /// Fewer than a majority have confirmed the change. It spreads by anti-entropy.
    InDoubt,
}

#[derive(Debug)]
struct Round {
    number: u64,
    /// `None` for a read.
    written: Option<UserTable>,
    replied: BTreeSet<NodeId>,
    repeat_us: u64,
    until_us: u64,
}

/// Whether a node with these flags has every change that it has confirmed.
const fn counts_in_reads(flags: u8) -> bool {
    flags & (IS_COMPLETE | IS_STALE) == IS_COMPLETE
}

/// One node's part of the protocol.
#[derive(Debug)]
pub struct UserReplication {
    own: NodeId,
    table: UserTable,
    is_complete: bool,
    is_stale: bool,
    round: Option<Round>,
    last_number: u64,
    started_us: u64,
    may_serve: bool,
    /// The members that have replied since the start, with the flags of their last reply.
    heard: BTreeMap<NodeId, u8>,
    /// When each member's table was last compared.
    compared_us: BTreeMap<NodeId, u64>,
    next_compare_us: u64,
    /// The digest that each member has sent last.
    digests: BTreeMap<NodeId, u64>,
    messages: Vec<(NodeId, Vec<u8>)>,
    losers: Vec<(UserName, NodeId)>,
    /// The number of tombstones that a purge leaves.
    pub tombstones_kept: usize,
}

impl UserReplication {
    /// The default of [`UserReplication::tombstones_kept`].
    pub const TOMBSTONES_KEPT: usize = 5000;

    /// Starts with the stored table. `seed` is random, so that no reply to an earlier process counts.
    #[must_use]
    pub fn new(own: NodeId, table: UserTable, is_complete: bool, now_us: u64, seed: u64) -> Self {
        Self {
            own,
            table,
            is_complete,
            is_stale: false,
            round: None,
            last_number: seed >> 1,
            started_us: now_us,
            may_serve: false,
            heard: BTreeMap::new(),
            compared_us: BTreeMap::new(),
            next_compare_us: 0,
            digests: BTreeMap::new(),
            messages: Vec::new(),
            losers: Vec::new(),
            tombstones_kept: Self::TOMBSTONES_KEPT,
        }
    }

    /// The users.
    #[must_use]
    pub const fn table(&self) -> &UserTable {
        &self.table
    }

    /// Whether this node has had the cluster's table, and has not lost it. It is stored with the table.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether the table is that of an older directory, and has not caught up.
    #[must_use]
    pub const fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Whether the node has waited long enough for the users to let clients in.
    #[must_use]
    pub const fn may_serve(&self) -> bool {
        self.may_serve
    }

    /// Notes that the table may lack changes that this node has confirmed, because its directory is an older one.
    pub fn mark_stale(&mut self) {
        self.is_stale = true;
        self.heard.clear();
    }

    /// Notes that this node is new in a cluster that existed before it.
    pub fn mark_incomplete(&mut self) {
        self.is_complete = false;
        self.may_serve = false;
        self.heard.clear();
    }

    const fn own_flags(&self) -> u8 {
        (if self.is_complete { IS_COMPLETE } else { 0 }) | if self.is_stale { IS_STALE } else { 0 }
    }

    fn counts_in_reads(&self, member: &NodeId) -> bool {
        self.heard.get(member).copied().is_some_and(counts_in_reads)
    }

    /// Takes the messages to send, each with its recipient.
    pub fn take_messages(&mut self) -> Vec<(NodeId, Vec<u8>)> {
        std::mem::take(&mut self.messages)
    }

    /// Takes the changes that have lost against concurrent ones, each by its user and its author.
    pub fn take_losers(&mut self) -> Vec<(UserName, NodeId)> {
        std::mem::take(&mut self.losers)
    }

    /// When [`UserReplication::tick`] is needed sooner than every half second.
    #[must_use]
    pub fn next_due_us(&self, now_us: u64) -> Option<u64> {
        Some(self.started_us + HEARING_US).filter(|due_us| !self.may_serve && *due_us > now_us)
    }

    /// Notes that a member has gone down or come up. It is compared as soon as it is reachable.
    pub fn on_liveness(&mut self, member: NodeId) {
        self.compared_us.remove(&member);
    }

    /// Handles the body of a message.
    pub fn on_message(&mut self, from: NodeId, body: &[u8]) -> Result<(), BadMessage> {
        let mut bytes = CheckedBytes::new(body);
        let (Some(flags), Some(number), Some(digest)) = (bytes.u8(), bytes.u64(), bytes.u64()) else {
            return Err(BadMessage::Malformed);
        };
        let table = UserTable::decode(bytes.rest()).ok_or(BadMessage::Malformed)?;
        self.losers.extend(self.table.merge(&table));
        self.digests.insert(from, digest);
        let differs = digest != self.table.digest();
        if flags & IS_REPLY == 0 {
            self.send(from, IS_REPLY | if differs { IS_WHOLE } else { 0 }, number, None);
            return Ok(());
        }
        self.heard.insert(from, flags);
        if let Some(round) = self.round.as_mut().filter(|round| round.number == number)
            && (counts_in_reads(flags) || round.written.is_some() || mutated(Mutation::IncompleteUsersAreRead))
        {
            round.replied.insert(from);
        }
        if differs && flags & IS_WHOLE != 0 {
            self.send(from, IS_WHOLE, ANTI_ENTROPY, None);
        }
        Ok(())
    }

    fn send(&mut self, to: NodeId, flags: u8, number: u64, written: Option<&UserTable>) {
        let mut message = Vec::new();
        let empty = self.table.without_registers();
        write_users(&mut message, |out| {
            out.push(flags | self.own_flags());
            out.extend_from_slice(&number.to_le_bytes());
            out.extend_from_slice(&self.table.digest().to_le_bytes());
            if flags & IS_WHOLE != 0 { &self.table } else { written.unwrap_or(&empty) }.encode(out);
        });
        self.messages.push((to, message));
    }

    /// Begins a change. No other may be in progress (asserted).
    pub fn begin_change(&mut self, now_us: u64) {
        self.begin_round(now_us, None);
    }

    /// Makes the edits of a change whose read has just ended.
    pub fn write(&mut self, now: Now, edits: &[UserEdit]) -> Result<(), UserLimit> {
        self.write_in(Namespace::Users, now, edits)
    }

    /// As [`UserReplication::write`], in any namespace.
    pub fn write_in(&mut self, namespace: Namespace, now: Now, edits: &[UserEdit]) -> Result<(), UserLimit> {
        let written = self.table.prepare_in(namespace, edits, self.own, now.unix_ms)?;
        self.table.merge(&written);
        self.begin_round(now.steady_us, Some(written));
        Ok(())
    }

    fn begin_round(&mut self, now_us: u64, written: Option<UserTable>) {
        assert!(self.round.is_none(), "a node makes one change at a time");
        self.last_number += 1;
        let mut replied = BTreeSet::new();
        if counts_in_reads(self.own_flags()) || written.is_some() {
            replied.insert(self.own);
        }
        let number = self.last_number;
        let until_us = now_us + ROUND_TIMEOUT_US;
        self.round = Some(Round { number, written, replied, repeat_us: now_us, until_us });
    }

    /// Sends the requests of the change in progress, and returns its state. Each outcome is returned once.
    pub fn advance_change(&mut self, now_us: u64, members: &UserMembers) -> ChangeProgress {
        let Some(mut round) = self.round.take() else { return ChangeProgress::Idle };
        if now_us >= round.repeat_us {
            round.repeat_us = now_us + REPEAT_US;
            for member in members.reachable.iter().filter(|member| !round.replied.contains(member)) {
                self.send(*member, 0, round.number, round.written.as_ref());
            }
        }
        let is_write = round.written.is_some();
        let skipped = if is_write { Mutation::UsersStoredLocally } else { Mutation::UsersReadLocally };
        let has_majority = members.count(|voter| round.replied.contains(voter)) >= members.majority();
        match (has_majority || mutated(skipped), is_write) {
            (true, false) => ChangeProgress::Read,
            (true, true) => ChangeProgress::Stored,
            (false, false) if now_us >= round.until_us => ChangeProgress::NoQuorum,
            (false, true) if now_us >= round.until_us => ChangeProgress::InDoubt,
            (false, _) => {
                self.round = Some(round);
                ChangeProgress::Waiting
            }
        }
    }

    /// Runs anti-entropy, and decides whether the node has caught up.
    pub fn tick(&mut self, now: Now, members: &UserMembers) {
        let now_us = now.steady_us;
        self.catch_up(now_us, members);
        let is_waiting = !self.may_serve || !counts_in_reads(self.own_flags());
        if !is_waiting && self.table.is_empty() {
            // A member that has users will compare with this node.
            return;
        }
        let compared_us = |member: &&NodeId| self.compared_us.get(member).copied();
        let is_overdue = |member: &&NodeId| {
            let is_awaited = is_waiting && !self.counts_in_reads(member);
            compared_us(member).is_none_or(|at_us| is_awaited && now_us >= at_us + REPEAT_US)
        };
        let mut due: BTreeSet<NodeId> = members.reachable.iter().filter(is_overdue).copied().collect();
        if now_us >= self.next_compare_us {
            self.next_compare_us = now_us + COMPARE_US;
            due.extend(members.reachable.iter().min_by_key(compared_us));
            self.purge(now.unix_ms, members);
        }
        for member in due {
            self.compared_us.insert(member, now_us);
            self.send(member, 0, ANTI_ENTROPY, None);
        }
    }

    fn catch_up(&mut self, now_us: u64, members: &UserMembers) {
        let has_source = self.heard.values().any(|flags| flags & IS_COMPLETE != 0);
        let sources = members.count(|voter| self.counts_in_reads(voter));
        let has_all = members.count(|voter| *voter != self.own && !self.heard.contains_key(voter)) == 0;
        let meets_every_majority = has_all || sources + members.majority() > members.voters.len();
        if members.has_older || !members.voters.is_empty() && meets_every_majority && (has_source || self.is_complete) {
            self.is_complete = true;
            self.is_stale = false;
        }
        let own_vote = members.count(|voter| *voter == self.own && counts_in_reads(self.own_flags()));
        let waited_us = now_us - self.started_us;
        let expects_none = self.table.is_empty()
            && (waited_us >= HEARING_US || has_all)
            && members.reachable.iter().all(|member| self.heard.contains_key(member));
        let has_waited =
            has_all || sources + own_vote >= members.majority() || expects_none || waited_us >= START_TIMEOUT_US;
        self.may_serve |= has_waited && (self.is_complete || has_source);
    }

    fn purge(&mut self, unix_ms: u64, members: &UserMembers) {
        let has_same = |member| self.digests.get(member) == Some(&self.table.digest());
        let all_agree = members.others.iter().all(has_same) || mutated(Mutation::UserTombstonesPurgedEarly);
        if counts_in_reads(self.own_flags()) && all_agree {
            self.table.purge(self.tombstones_kept, unix_ms);
        }
    }
}
