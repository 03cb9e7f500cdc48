//! Write combining on a standalone node. The record of a collection holds all its elements, so a busy key would be
//! written whole for each command. From a key's second write in an event-loop iteration on, the key stays *open*: its
//! commands change one buffer, and the end of the iteration writes it once. A tree stays open from its first write on.
//! While the disk writes a key's previous record, the key stays open beyond the iteration, so a group commit holds it once.
//!
//! Invariant: every command on an open key runs on its buffer or waits, and its reply waits for the buffer's write.

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::{Disk, Durability, Key};
use annulus_object::KeyMap;
use annulus_object::keyspace::Conflicts;

use super::executor::{Blocked, run_handler};
use super::request::{Reply, ReplyBytes, ReplyTo, Request};
use super::standalone::{EngineKey, Unwritten};
use super::trees::{TreeSource, paging};
use super::{Answers, Execution};
use crate::commands::data::{self, Outcome};
use crate::commands::draft::{Change, Draft};
use crate::commands::paged::OpenTree;
use crate::commands::table::{Command, Route};
use crate::commands::{failures, unit};
use crate::shard::core::Core;

/// The number of recently written keys that are remembered.
const RECENT: usize = 64;
/// With memory durability, writing a collection of at most these bytes costs less than keeping it open.
const COPIED_BYTES_MAX: usize = 1024;
/// Bytes of buffers and replies beyond which no further key is opened, and no further command joins one.
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
struct OpenKey {
    name: Box<[u8]>,
    partition: u16,
    /// It sets or deletes the key, so the stored value is not needed.
    change: Change,
    /// The tree with the edits, if the change is of one.
    tree: Option<Box<OpenTree>>,
    /// Its keyspace merges hashes and sets.
    merges: bool,
    replies: Vec<(ReplyTo, ReplyBytes)>,
}

/// The open keys of a core.
#[derive(Debug, Default)]
pub(in crate::shard) struct OpenKeys {
    keys: KeyMap<OpenKey>,
    /// Their hashes, in the order in which they were opened.
    order: Vec<u128>,
    /// The collections that this iteration has written, direct-mapped by hash.
    recent: Vec<u128>,
    bytes: usize,
    /// Counts the commands that have run on open keys.
    pub(in crate::shard) commands: usize,
}

impl OpenKeys {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    #[inline]
    pub(super) fn has(&self, hash: u128) -> bool {
        !self.is_empty() && self.keys.contains_key(&hash)
    }

    /// Notes a write, and returns whether its key should be opened instead.
    #[inline]
    pub(super) fn is_busy(&mut self, hash: u128, change: &Change, durability: Durability) -> bool {
        let Some(bytes) = change.collection().map(|new| new.packed().len()) else {
            return change.is_of_tree() && self.bytes < BYTES_MAX;
        };
        if durability == Durability::Memory && bytes <= COPIED_BYTES_MAX {
            return false;
        }
        self.recent.resize(RECENT, 0);
        std::mem::replace(&mut self.recent[hash as usize % RECENT], hash) == hash && self.bytes < BYTES_MAX
    }

    /// Opens a key with the change and the reply of a command.
    pub(super) fn open(
        &mut self,
        request: &Request<'_>,
        (change, tree): (Change, Option<Box<OpenTree>>),
        to: ReplyTo,
        reply: &[u8],
    ) {
        let (key, merges) = (request.the_key(), request.policy.conflicts == Conflicts::Merge);
        self.bytes += change.collection().map_or(0, |collection| collection.packed().len()) + reply.len();
        self.commands += 1;
        let replies = vec![(to, ReplyBytes::from_slice(reply))];
        self.order.push(key.hash);
        self.keys.insert(
            key.hash,
            OpenKey { name: key.bytes.into(), partition: key.partition, change, tree, merges, replies },
        );
    }
}

impl<D: Disk> Execution<D> {
    /// Runs a command on an open key. It waits until the key is written if it needs the key's version or context, or if
    /// the key has expired meanwhile.
    pub(super) fn run_on_open(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        let needs_version = request.command() == Command::Exec && unit::watches(request.args);
        let needs_context = request.row.route == Route::Protocol || request.carries_context();
        if needs_version || needs_context || !core.cluster.is_alone || self.open.bytes >= 2 * BYTES_MAX {
            return Err(Blocked::NoRoom);
        }
        let open = self.open.keys.get_mut(&request.the_key().hash).expect("the key is open");
        let has_expired = matches!(open.change, Change::Set { expires_at_ms, .. } if data::has_expired(expires_at_ms, core.now.unix_ms));
        if has_expired || open.tree.as_ref().is_some_and(|tree| tree.has_large_edits()) {
            return Err(Blocked::NoRoom);
        }
        let (key, reply_start) =
            (EngineKey::new(self.store.engine_mut(), request.the_key(), core.now.unix_ms), out.len());
        let mut source = TreeSource::new(key, &mut self.trees, paging(core));
        source.resume(open.tree.take());
        let mut draft = Draft::new(&mut source, &[], core.now.unix_ms).resume(std::mem::take(&mut open.change));
        let ran = run_handler(core, request, &mut draft, out).map(|change| draft.apply(change, request.args));
        open.change = draft.into_change();
        open.tree = source.take_tree();
        if ran.is_err() {
            // The command runs again after the write, and can then wait for its pages.
            open.tree.as_mut().expect("the buffer has a packed value").obstacle = Default::default();
            return Err(Blocked::NoRoom);
        }
        let reply = &out[reply_start..];
        core.count_call(request.row, request.args, reply);
        open.replies.push((to, ReplyBytes::from_slice(reply)));
        (self.open.bytes, self.open.commands) = (self.open.bytes + reply.len(), self.open.commands + 1);
        Ok(Reply::Later)
    }

    /// Writes the open keys, and releases their replies. A key stays open while the engine's buffers are full.
    #[inline]
    pub(in crate::shard) fn write_open_keys(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.open.recent.clear();
        if self.open.is_empty() {
            return;
        }
        let mut order = std::mem::take(&mut self.open.order);
        order.retain(|hash| !self.write_open_key(core, answers, *hash));
        self.open.bytes = if order.is_empty() { 0 } else { self.open.bytes };
        self.open.order = order;
    }

    /// Returns whether the key was closed.
    fn write_open_key(&mut self, core: &mut Core, answers: &mut impl Answers, hash: u128) -> bool {
        let is_awaited = self.is_stalled() || !self.queues.is_empty();
        let open = self.open.keys.get_mut(&hash).expect("the key is open");
        let (key, engine) = (Key { bytes: &open.name, partition: open.partition, hash }, self.store.engine());
        if !is_awaited && engine.durability() == Durability::Sync && engine.is_last_in_log(&key) {
            return false;
        }
        let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms);
        let (mut source, mut error) = (TreeSource::new(stored, &mut self.trees, paging(core)), Vec::new());
        source.resume(open.tree.take());
        // A node that has joined others since may write only through them.
        match core.cluster.is_alone.then(|| source.write(core, &open.change, &[], open.merges)) {
            None => failures::write(&mut error, Failure::Busy),
            Some(Ok(())) => self.waiters.on_write(hash),
            Some(Err(Unwritten::Refused(refusal))) if matches!(data::refused(&mut error, &refusal), Outcome::Stall) => {
                open.tree = source.take_tree().filter(|_| open.change.is_of_tree());
                return false;
            }
            Some(Err(Unwritten::Refused(_))) => {}
            Some(Err(Unwritten::Stopped(_))) => unreachable!("the change needs no stored value"),
        }
        let commit = source.key.awaited().filter(|_| error.is_empty());
        drop(source);
        for (to, reply) in self.open.keys.remove(&hash).expect("the key is open").replies {
            match commit {
                Some(commit) => self.commits.push(commit, to, &reply),
                None => answers.reply(core, to, if error.is_empty() { &reply } else { &error }),
            }
        }
        true
    }
}
