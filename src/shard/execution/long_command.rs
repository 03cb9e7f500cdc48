//! A command with a copy of all that it needs, so that it can run on a separate thread. `worker` schedules it.

use std::sync::Arc;

use annulus_object::value::tree::{Missing, TreeId, header_of_root};
use annulus_script::Script;

use super::request::Parked;
use super::trees::UNREADABLE;
use crate::commands::call::{self, CollectionState, NotLoaded, ReplyWriter, Scope, Stop};
use crate::commands::data::Version;
use crate::commands::draft::{Change, Content, Metadata, NewValue, Rivals, Source, Value};
use crate::commands::paged::{OpenTree, Pagination};
use crate::node::Node;
use crate::node::telemetry::logging::panics;
use crate::shard::core::{Core, new_interpreter};

/// A loaded key apart from its core. The default is a key that does not exist.
#[derive(Default)]
pub(super) struct DetachedKey {
    value: Option<(Vec<u8>, Metadata)>,
    version: Version,
    rivals: Rivals,
    pagination: Option<Pagination>,
    pub(super) tree: Option<Box<OpenTree>>,
    /// For the tree of a collection that outgrows its record.
    pub(super) new_id: Option<(TreeId, u64)>,
    /// It has a root that does not open.
    is_unreadable: bool,
    /// See [`Scope::waiters`].
    pub(super) waiters: usize,
}

impl DetachedKey {
    /// Copies a key, and opens its tree. The caller moves that here.
    pub(super) fn of(source: &mut dyn Source) -> Self {
        let (is_unreadable, pagination) = (source.content().is_err(), source.pagination());
        let mut copy = || -> Result<Self, Stop> {
            let value = source.bytes()?.map(<[u8]>::to_vec).zip(source.metadata()?);
            Ok(Self {
                value,
                version: source.version()?,
                rivals: source.rivals()?,
                pagination,
                is_unreadable,
                ..Self::default()
            })
        };
        copy().expect("the key is loaded")
    }

    /// Does the part of the commit that takes long after many edits.
    fn prepare_commit(&mut self, mut change: Change) -> Change {
        let paginated =
            self.pagination.zip(self.new_id).and_then(|(pagination, id)| pagination.paginate(&change, || id));
        if let (Some(open), Change::Set { value, .. }) = (paginated, &mut change) {
            *value = NewValue::Tree(header_of_root(open.tree.of_type()));
            self.tree = Some(open);
        }
        if let Some(open) = self.tree().filter(|_| change.is_of_tree()) {
            open.commit();
        }
        change
    }
}

impl Source for DetachedKey {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Ok(self.value.as_ref().map(|(bytes, metadata)| Value { bytes, expires_at_ms: metadata.expires_at_ms }))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Ok(self.value.as_ref().map(|(_, metadata)| *metadata))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Ok(self.version.clone())
    }

    fn rivals(&mut self) -> Result<Rivals, Stop> {
        Ok(self.rivals.clone())
    }

    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        if self.is_unreadable {
            return Err(UNREADABLE.into());
        }
        let tree = self.tree.as_ref().map(|open| Content::Tree(&open.tree));
        Ok(tree.or(self.value.as_ref().map(|(bytes, _)| Content::Stored(bytes))))
    }

    fn pagination(&self) -> Option<Pagination> {
        self.pagination
    }

    fn tree(&mut self) -> Option<&mut OpenTree> {
        self.tree.as_deref_mut()
    }

    /// Only the redo log is at hand.
    fn load_pages(&mut self, Missing(pages): Missing) {
        let open = self.tree().expect("only an open tree lacks pages");
        open.obstacle.missing.extend(pages.into_iter().filter(|id| open.tree.supply(*id, None).is_err()));
    }
}

/// A command that would hold its core for too long. It does no I/O.
pub struct LongCommand {
    pub(super) command: Parked,
    pub(super) key: DetachedKey,
    /// The script without a key, which its transaction may have flushed by now.
    pub(super) script: Option<Arc<Script>>,
    node: Arc<Node>,
    now_ms: u64,
    began_ns: u64,
    value_bytes_max: usize,
    script_ms_max: u32,
    collections: CollectionState,
    hits: u64,
    misses: u64,
    reply: Vec<u8>,
    result: Option<Result<Change, NotLoaded>>,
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

    /// Runs the command. The thread needs a stack of [`annulus_script::STACK_BYTES`].
    pub fn run(&mut self) {
        let (command, mut scripts) = (&self.command, new_interpreter(&self.node, self.script_ms_max));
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
        self.result = Some(result.map(|change| self.key.prepare_commit(change)));
    }

    /// Returns the change and the reply, as if the command had run on the core.
    pub(super) fn finish(&mut self, core: &mut Core, out: &mut Vec<u8>) -> Result<Change, NotLoaded> {
        core.hits += self.hits;
        core.misses += self.misses;
        core.collections.additions = self.collections.additions.take();
        core.start_timing_at(self.began_ns);
        *out = std::mem::take(&mut self.reply);
        self.result.take().expect("the command has run")
    }
}
