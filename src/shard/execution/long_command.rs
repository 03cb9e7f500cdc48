//! A command with a copy of all that it needs, so that it can run on a separate thread. `worker` schedules it.

use std::sync::Arc;

use annulus_script::Script;

use super::request::Parked;
use crate::commands::call::{self, CollectionState, Halt, ReplyWriter, Scope};
use crate::commands::detached::DetachedKey;
use crate::commands::draft::Change;
use crate::commands::paged::OpenTree;
use crate::node::Node;
use crate::node::telemetry::logging::panics;
use crate::shard::core::{Core, new_interpreter};

/// A command that would hold its core for too long. It does no I/O.
pub(super) struct LongCommand {
    pub(super) command: Parked,
    key: DetachedKey,
    /// The script without a key, which its transaction may have flushed by now.
    script: Option<Arc<Script>>,
    node: Arc<Node>,
    now_ms: u64,
    began_ns: u64,
    value_bytes_max: usize,
    script_ms_max: u32,
    collections: CollectionState,
    hits: u64,
    misses: u64,
    reply: Vec<u8>,
    result: Option<Result<Change, Halt>>,
}

impl std::fmt::Debug for LongCommand {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.command.row.name)
    }
}

impl LongCommand {
    /// `random` seeds its random elements.
    pub(super) fn new(core: &Core, command: Parked, key: DetachedKey, random: u64) -> Box<Self> {
        Box::new(Self {
            command,
            key,
            script: None,
            node: core.node.clone(),
            now_ms: core.now.unix_ms,
            began_ns: core.stopwatch_ns(),
            value_bytes_max: core.value_bytes_max(),
            script_ms_max: core.runtime.script_ms_max,
            collections: core.collections.for_other_thread(random),
            hits: 0,
            misses: 0,
            reply: Vec::new(),
            result: None,
        })
    }

    /// Lets the command run as the step after this progress.
    pub(super) fn continue_from(&mut self, progress: &[u8]) {
        self.collections.progress = Some(progress.to_vec());
    }

    /// A script without a key.
    pub(super) fn of_script(core: &mut Core, command: Parked) -> Box<Self> {
        let mut long = Self::new(core, command, DetachedKey::default(), 0);
        long.script = long.command.with(|request| core.scripts.find(request.command(), request.args)).ok();
        long
    }

    /// Takes the key's tree, with the edits of the run.
    pub(super) fn take_tree(&mut self) -> Option<Box<OpenTree>> {
        self.key.tree.take()
    }

    pub(super) fn run(&mut self) {
        let command = &self.command;
        let mut scripts = new_interpreter(&self.node, self.script_ms_max);
        scripts.pinned = self.script.take();
        panics::enter_command(command.row.name);
        let scope = Scope {
            key_name: command.key_hash().map(|_| command.target().key.bytes),
            now_ms: self.now_ms,
            default_expiry_ms: command.policy.default_expiry_ms(self.now_ms),
            value_bytes_max: self.value_bytes_max,
            hits: &mut self.hits,
            misses: &mut self.misses,
            caller: command.asker.into(),
            scripts: Some(&mut scripts),
            collections: &mut self.collections,
            is_nested: false,
            waiters: self.key.waiters,
        };
        let reply = ReplyWriter { out: &mut self.reply, protocol: command.protocol };
        let result = call::run(command.row, &command.arguments(), &mut self.key, scope, reply);
        // The reply is still held while it is copied to its client, and only its length is reserved.
        self.reply.shrink_to_fit();
        self.result = Some(self.collections.end_run(result).map(|change| self.key.prepare_commit(change)));
    }

    /// Returns the change and the reply, as if the command had run on the core.
    pub(super) fn finish(&mut self, core: &mut Core, out: &mut Vec<u8>) -> Result<Change, Halt> {
        core.hits += self.hits;
        core.misses += self.misses;
        core.collections.additions = self.collections.additions.take();
        core.collections.events.recorded = self.collections.events.take();
        core.start_timing_at(self.began_ns);
        *out = std::mem::take(&mut self.reply);
        self.result.take().expect("the command has run")
    }
}
