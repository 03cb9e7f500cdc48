//! The interface between a data command and the executor.
//!
//! A data command is one row of the table and one [`Handler`]. The handler gets a [`Call`]: its arguments, a [`Draft`]
//! of its key, a [`Source`] for each other key that it reads, and a place for its reply. It does not know whether a key is
//! in this core's engine or on other nodes.
//!
//! ```text
//! executor: Source ──▶ run ──▶ handler ──▶ Change ──▶ executor writes, then replies
//!              ▲                  │
//!              └── load, run again ┘ Stop::NotLoaded
//! ```
//!
//! Invariant: a handler has no effect beyond its `Call`, so the executor may run it more than once. A handler that
//! returns an error changes nothing.

use std::borrow::Cow;

use annulus_base::random;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;
use annulus_object::value::field_expiry::Field;
use annulus_object::value::or_map::{Edit, Edits};
use annulus_object::value::tree::Missing;
use annulus_object::value::{self, CollectionType, Element};

use super::Args;
use super::acl::cache::ScriptCaller;
use super::compression::Compression;
use super::data::parse_integer;
use super::draft::{Change, Draft, Source};
use super::events::{EventLog, EventSource};
use super::hash::expiring::{self, ExpiryContext};
use super::paged::{Editor, LabelEditor};
use super::scripts::Scripts;
use super::several_keys::inputs::OtherKey;
use super::table::{Access, Row};

/// The code of a data command.
pub(crate) type Handler = fn(&mut Call<'_>) -> Result<(), Stop>;

/// A handler, or the part of a command that concerns one of its keys.
pub(super) type Step<'s> = dyn FnMut(&mut Call<'_>) -> Result<(), Stop> + 's;

/// Redis' error for an argument or a value that must be an integer.
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
/// Redis' error for options that are unknown or contradict each other.
pub(crate) const SYNTAX_ERROR: &str = "ERR syntax error";

/// Redis' error for a command on a key of another type.
pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// A command that lacks pages is repeated this often before other commands get their turn.
const RUNS_MAX: usize = 32;

/// Why a handler ends early. The part of the reply that it has written is dropped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The executor must load the key, from the disk or from the replicas, and run the handler again.
    NotLoaded,
    /// The key's tree lacks these pages: see [`super::paged`].
    Missing(Missing),
    /// The same for the key with this index in [`Call::others`].
    MissingInOther(Box<(usize, Missing)>),
    /// This error is the reply.
    Error(Cow<'static, str>),
}

impl Stop {
    /// Whether the key has another type than the command works on.
    pub(crate) fn is_wrong_type(&self) -> bool {
        matches!(self, Self::Error(text) if text == WRONG_TYPE)
    }
}

impl From<&'static str> for Stop {
    fn from(text: &'static str) -> Self {
        Self::Error(Cow::Borrowed(text))
    }
}

impl From<Missing> for Stop {
    fn from(missing: Missing) -> Self {
        Self::Missing(missing)
    }
}

impl From<String> for Stop {
    fn from(text: String) -> Self {
        Self::Error(Cow::Owned(text))
    }
}

/// The command needs its key, which the [`Source`] does not have in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotLoaded;

impl From<NotLoaded> for Stop {
    fn from(NotLoaded: NotLoaded) -> Self {
        Self::NotLoaded
    }
}

/// Why a command has stopped without an effect, and what it needs to run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Halt {
    /// See [`NotLoaded`].
    NotLoaded,
    /// It reads much of a tree, or its script has used up its time on the core.
    NeedsThread,
    /// Its script has made a call that only a transaction serves.
    NeedsTransaction,
}

impl From<NotLoaded> for Halt {
    fn from(NotLoaded: NotLoaded) -> Self {
        Self::NotLoaded
    }
}

/// A core's state for commands on collections.
#[derive(Debug, Default)]
pub(crate) struct CollectionState {
    /// The state of the generator for random elements. A command that is repeated starts from the same state, so that
    /// it needs the same pages.
    pub(crate) random: u64,
    /// The setting `stream-node-max-entries`.
    pub(crate) stream_block_entries: usize,
    /// A member's version stores no streams.
    pub(crate) refuses_streams: bool,
    /// While a round runs on a key whose writes are merged: the labels that its commands have added.
    pub(crate) additions: Option<Edits>,
    /// A script of a transaction has failed after it may have edited a tree. Only the transaction can undo that.
    pub(super) has_failed_edits: bool,
    pub(crate) field_expiry: ExpiryContext,
    /// The last client whose script on one key has called a read-only command, for CLIENT TRACKING.
    pub(crate) script_reader: u64,
    /// While a command runs that may take steps: the progress of those before this one. See [`super::steps`].
    pub(crate) progress: Option<Vec<u8>>,
    /// The buffer for the replies of a round's commands.
    pub(crate) reply: Vec<u8>,
    /// A command has stopped because it would hold the core for too long.
    pub(super) needs_thread: bool,
    /// A script has stopped at a call that only a transaction serves, such as one on another key.
    pub(super) needs_transaction: bool,
    pub(crate) events: EventLog,
    pub(crate) compression: Compression,
}

impl CollectionState {
    /// Completes the result of [`run`] for a command that may have a script, and gets ready for the next one.
    #[inline(always)]
    pub(crate) fn end_run(&mut self, ran: Result<Change, NotLoaded>) -> Result<Change, Halt> {
        let needs_thread = std::mem::take(&mut self.needs_thread);
        let needs_transaction = std::mem::take(&mut self.needs_transaction);
        ran.map_err(|NotLoaded| match (needs_transaction, needs_thread) {
            (true, _) => Halt::NeedsTransaction,
            (false, true) => Halt::NeedsThread,
            (false, false) => Halt::NotLoaded,
        })
    }

    /// A new state with the same settings.
    pub(crate) fn with_same_settings(&self) -> Self {
        Self {
            stream_block_entries: self.stream_block_entries,
            refuses_streams: self.refuses_streams,
            field_expiry: self.field_expiry,
            events: self.events.with_same_settings(),
            compression: self.compression.clone(),
            ..Self::default()
        }
    }

    /// The state in which the current command begins again on a separate thread.
    pub(crate) fn for_other_thread(&self, random: u64) -> Self {
        Self {
            random,
            additions: self.additions.as_ref().map(|_| Vec::new()),
            progress: None,
            reply: Vec::new(),
            needs_thread: false,
            needs_transaction: false,
            events: self.events.with_same_settings(),
            compression: self.compression.clone(),
            ..*self
        }
    }
}

/// The parts of a core that a command may use.
pub(crate) struct Scope<'a> {
    /// The stored name of the key. A script may have none.
    pub(crate) key_name: Option<&'a [u8]>,
    /// The wall clock, in Unix milliseconds.
    pub(crate) now_ms: u64,
    /// The expiry of a value that is created without one; 0 for never.
    pub(crate) default_expiry_ms: u64,
    /// The longest value that a command may make.
    pub(crate) value_bytes_max: usize,
    /// Counts reads of keys that exist.
    pub(crate) hits: &'a mut u64,
    /// Counts reads of keys that do not.
    pub(crate) misses: &'a mut u64,
    pub(crate) caller: ScriptCaller,
    /// `None` inside a script.
    pub(crate) scripts: Option<&'a mut Scripts>,
    pub(crate) collections: &'a mut CollectionState,
    /// The command is part of a transaction or a script.
    pub(crate) is_nested: bool,
    /// The first attempt of a blocking pop leaves this many elements to clients that wait for the key.
    pub(crate) waiters: usize,
}

impl Scope<'_> {
    pub(super) fn reborrow(&mut self) -> Scope<'_> {
        let Self { key_name, now_ms, default_expiry_ms, value_bytes_max, caller, .. } = *self;
        let (hits, misses, collections) = (&mut *self.hits, &mut *self.misses, &mut *self.collections);
        let scripts = self.scripts.as_deref_mut();
        Scope {
            key_name,
            now_ms,
            default_expiry_ms,
            value_bytes_max,
            hits,
            misses,
            caller,
            scripts,
            collections,
            is_nested: true,
            waiters: self.waiters,
        }
    }

    /// A pseudo-random number below a positive bound (SplitMix64). A similar bound gives a similar number.
    pub(crate) fn random_below(&mut self, bound: usize) -> usize {
        ((u128::from(random::next(&mut self.collections.random)) * bound as u128) >> 64) as usize
    }

    /// Notes that a command adds or sets these labels. A concurrent removal must not undo that, even if nothing changes.
    #[inline]
    pub(crate) fn note_added<'l>(&mut self, labels: impl IntoIterator<Item = &'l [u8]>, edit: Edit) {
        if let Some(additions) = &mut self.collections.additions {
            additions.extend(labels.into_iter().map(|label| (label.to_vec(), edit)));
        }
    }
}

/// Writes a reply in the client's protocol. The methods never fail: their result lets a handler end with them.
pub(crate) struct ReplyWriter<'a> {
    pub(crate) out: &'a mut Vec<u8>,
    pub(crate) protocol: Protocol,
}

impl ReplyWriter<'_> {
    #[inline]
    pub(crate) fn ok(&mut self) -> Result<(), Stop> {
        self.out.extend_from_slice(writer::OK);
        Ok(())
    }

    pub(crate) fn simple(&mut self, text: &str) -> Result<(), Stop> {
        writer::simple(self.out, text);
        Ok(())
    }

    /// A number beyond 63 bits is written as the largest one.
    #[inline]
    pub(crate) fn integer(&mut self, number: impl TryInto<i64>) -> Result<(), Stop> {
        writer::integer(self.out, number.try_into().unwrap_or(i64::MAX));
        Ok(())
    }

    #[inline]
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Result<(), Stop> {
        writer::bulk(self.out, bytes);
        Ok(())
    }

    #[inline]
    pub(crate) fn null(&mut self) -> Result<(), Stop> {
        writer::null(self.out, self.protocol);
        Ok(())
    }

    pub(crate) fn null_array(&mut self) -> Result<(), Stop> {
        writer::null_array(self.out, self.protocol);
        Ok(())
    }

    /// The header of an array. Its elements follow.
    #[inline]
    pub(crate) fn array(&mut self, length: usize) -> Result<(), Stop> {
        writer::array_header(self.out, length);
        Ok(())
    }

    /// An array of the elements' labels.
    #[inline]
    pub(crate) fn labels<'e>(&mut self, mut elements: impl ExactSizeIterator<Item = Element<'e>>) -> Result<(), Stop> {
        self.array(elements.len())?;
        elements.try_for_each(|element| self.bulk(element.label))
    }

    #[inline]
    pub(crate) fn bulk_or_null(&mut self, bytes: Option<&[u8]>) -> Result<(), Stop> {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }
}

/// One run of a data command.
pub(crate) struct Call<'a> {
    pub(crate) row: &'static Row,
    /// The command's name comes first. Routing has checked their number against the row's arity.
    pub(crate) args: Args<'a>,
    pub(crate) key: Draft<'a>,
    /// The other keys that it reads, ordered by name: see [`super::several_keys::inputs`].
    pub(crate) others: &'a mut [OtherKey<'a>],
    pub(crate) reply: ReplyWriter<'a>,
    pub(crate) scope: Scope<'a>,
    /// The position of its reply in `reply.out`.
    pub(super) reply_start: usize,
    /// The handler may have made some of its edits when it stops.
    edits_in_steps: bool,
    /// The position of its first keyspace event.
    pub(super) events_start: usize,
    pub(super) event_source: EventSource,
}

impl<'a> Call<'a> {
    #[inline(always)]
    pub(super) fn new(
        row: &'static Row,
        args: Args<'a>,
        source: &'a mut dyn Source,
        others: &'a mut [OtherKey<'a>],
        scope: Scope<'a>,
        reply: ReplyWriter<'a>,
    ) -> Self {
        let reply_start = reply.out.len();
        let key = Draft::new(source, args, scope.now_ms).with_default_expiry(scope.default_expiry_ms);
        Self {
            row,
            args,
            key,
            others,
            reply,
            scope,
            reply_start,
            edits_in_steps: false,
            events_start: 0,
            event_source: EventSource::Derived,
        }
    }

    /// Completes a run that has succeeded.
    #[inline(always)]
    fn complete(&mut self, access: Access) {
        self.key.close_empty_tree();
        if self.scope.collections.compression.is_on()
            && let Some(name) = self.scope.key_name
        {
            self.key.compress_string(name, &mut self.scope.collections.compression);
        }
        let is_read = || access == Access::Read || self.row.has(super::table::flag::READONLY);
        match self.key.was_found() {
            Some(true) if is_read() => *self.scope.hits += 1,
            Some(false) if is_read() => *self.scope.misses += 1,
            _ => {}
        }
    }

    /// The key as the client named it. The arguments may have its stored name.
    pub(crate) fn key_name(&self) -> &'a [u8] {
        Database::split(self.scope.key_name.expect("the command has a key")).1
    }

    /// The key's collection, to be changed and written. `added` are the arguments that may become part of it. The edit
    /// may be in place, so afterwards the handler fails only for a missing page.
    #[inline]
    pub(crate) fn edit(&mut self, of_type: CollectionType, added: Args<'_>) -> Result<Editor<'_>, Stop> {
        let growth = added.iter().map(|argument| argument.len() + Element::OVERHEAD_BYTES).sum();
        self.key.edit(of_type, growth, self.scope.value_bytes_max)
    }

    /// As [`Call::edit`], for `count` edits.
    #[inline]
    pub(crate) fn edit_repeatedly(
        &mut self,
        of_type: CollectionType,
        added: Args<'_>,
        count: usize,
    ) -> Result<Editor<'_>, Stop> {
        if count > 1 {
            self.set_savepoint();
        }
        self.edit(of_type, added)
    }

    /// As [`Call::edit`], for `count` edits by label.
    #[inline]
    pub(crate) fn edit_by_label(
        &mut self,
        of_type: CollectionType,
        added: Args<'_>,
        count: usize,
    ) -> Result<LabelEditor<'_>, Stop> {
        Ok(self.edit_repeatedly(of_type, added, count)?.by_label(count))
    }

    /// Prepares for several edits of a tree, which [`Call::roll_back`] undoes together.
    pub(super) fn set_savepoint(&mut self) {
        self.edits_in_steps = true;
        if let Some(open) = self.key.tree().filter(|_| !self.scope.is_nested) {
            open.commit();
        }
    }

    /// Drops the command's change.
    pub(super) fn roll_back(&mut self) {
        self.key.discard();
        self.scope.collections.events.recorded.truncate(self.events_start);
        if let Some(open) = self.key.tree().filter(|_| self.edits_in_steps && !self.scope.is_nested) {
            open.roll_back();
        }
    }

    /// Replaces the key, whatever it holds, by a packed collection. An empty one deletes the key.
    pub(crate) fn store(&mut self, packed: Vec<u8>) -> Result<(), Stop> {
        self.store_within(packed, self.scope.value_bytes_max)
    }

    pub(super) fn store_within(&mut self, packed: Vec<u8>, bytes_max: usize) -> Result<(), Stop> {
        let collection = value::collection_of(&packed).expect("the command has packed it");
        if collection.is_stream() {
            super::stream::check_allowed(self)?;
        }
        let has_field_expiries = collection.field_expiries().any(|expiry_ms| expiry_ms != 0);
        if collection.of_type() == CollectionType::Hash {
            expiring::check_readable(self, collection.iter().map(|element| Field::of(element.value)))?;
        }
        let has_tags = matches!(collection.of_type(), CollectionType::Set | CollectionType::Hash);
        if has_tags && packed.len() <= bytes_max {
            self.scope.note_added(collection.iter().map(|element| element.label), Edit::Set);
        }
        self.key.set_to_collection(packed, bytes_max)?;
        if has_field_expiries {
            // The summary of a copy has the expiry of its source.
            self.key.set_key_expiry(self.scope.default_expiry_ms)?;
            expiring::finish(self)?;
        }
        Ok(())
    }

    /// The argument at an index, as an integer.
    pub(crate) fn integer(&self, index: usize) -> Result<i64, Stop> {
        Ok(parse_integer(self.args[index]).ok_or(NOT_AN_INTEGER)?)
    }

    /// Runs another command on the same key and appends its reply, as MULTI and EVAL do.
    pub(crate) fn run_nested(&mut self, row: &'static Row, args: Args<'_>) -> Result<(), NotLoaded> {
        self.run_nested_with(row, args, &mut [])
    }

    /// As [`Call::run_nested`], for a command that also reads other keys.
    pub(crate) fn run_nested_with(
        &mut self,
        row: &'static Row,
        args: Args<'_>,
        others: &mut [OtherKey<'_>],
    ) -> Result<(), NotLoaded> {
        self.event_source = EventSource::Nested;
        let mut others: Vec<_> = others.iter_mut().map(OtherKey::reborrow).collect();
        let reply = ReplyWriter { out: self.reply.out, protocol: self.reply.protocol };
        let change = run_on_keys(row, args, &mut self.key, &mut others, self.scope.reborrow(), reply)?;
        self.key.apply(change, args);
        Ok(())
    }
}

/// Runs the handler of a data command. Appends its reply, which may be an error, and returns its change of the key.
#[inline]
pub(crate) fn run<'a>(
    row: &'static Row,
    args: Args<'a>,
    source: &'a mut dyn Source,
    scope: Scope<'a>,
    reply: ReplyWriter<'a>,
) -> Result<Change, NotLoaded> {
    run_on_keys(row, args, source, &mut [], scope, reply)
}

/// As [`run`], with sources for the command's other keys.
#[inline(always)]
pub(crate) fn run_on_keys<'a>(
    row: &'static Row,
    args: Args<'a>,
    source: &'a mut dyn Source,
    others: &'a mut [OtherKey<'a>],
    scope: Scope<'a>,
    reply: ReplyWriter<'a>,
) -> Result<Change, NotLoaded> {
    let command = row.data.as_ref().expect("only data commands are run on a key");
    let (reply_start, random) = (reply.out.len(), scope.collections.random);
    let mut call = Call::new(row, args, source, others, scope, reply);
    if call.scope.collections.events.is_on() {
        return match run_with_events(&mut call, &mut { command.handler }) {
            Ok(()) => Ok(call.key.into_change()),
            Err(stop) => stopped(stop, call.reply.out, reply_start),
        };
    }
    if let Err(stop) = (command.handler)(&mut call).and_then(|()| call.key.commit_expiry_of_tree())
        && let Err(stop) = run_again(&mut call, &mut { command.handler }, stop, random)
    {
        return stopped(stop, call.reply.out, reply_start);
    }
    call.complete(command.access);
    Ok(call.key.into_change())
}

/// Runs a step of a command in a transaction, and returns its change of the key.
pub(super) fn run_step(mut call: Call<'_>, step: &mut Step<'_>) -> Result<Change, Stop> {
    match call.scope.collections.events.is_on() {
        true => run_with_events(&mut call, step)?,
        false => run_to_end(&mut call, step)?,
    }
    Ok(call.key.into_change())
}

#[inline]
fn run_to_end(call: &mut Call<'_>, step: &mut Step<'_>) -> Result<(), Stop> {
    let random = call.scope.collections.random;
    if let Err(stop) = step(call).and_then(|()| call.key.commit_expiry_of_tree()) {
        run_again(call, step, stop, random)?;
    }
    call.complete(call.row.data.as_ref().expect("it is a data command").access);
    Ok(())
}

#[cold]
fn run_with_events(call: &mut Call<'_>, step: &mut Step<'_>) -> Result<(), Stop> {
    let existed = call.begin_events()?;
    run_to_end(call, step)?;
    call.end_events(existed);
    Ok(())
}

/// Rolls a stopped run back, and repeats it while it lacks only pages that the source can load.
#[cold]
fn run_again(call: &mut Call<'_>, handler: &mut Step<'_>, mut stop: Stop, random: u64) -> Result<(), Stop> {
    for _ in 0..RUNS_MAX {
        call.roll_back();
        let (source, missing): (&mut dyn Source, _) = match stop {
            Stop::Error(_) => return Err(stop),
            Stop::Missing(missing) => (&mut call.key, Some(missing)),
            Stop::MissingInOther(other) => (&mut *call.others[other.0].source, Some(other.1)),
            Stop::NotLoaded => (&mut call.key, None),
        };
        match missing {
            Some(missing) if missing.exceeds_read_limit() => call.scope.collections.needs_thread = true,
            Some(missing) => source.load_pages(missing),
            None => {}
        }
        // Only the transaction or the script can undo the first edits of a nested command.
        let is_undone = !(call.scope.is_nested && call.edits_in_steps);
        if !is_undone
            || call.scope.collections.needs_thread
            || call.scope.collections.needs_transaction
            || !source.tree().is_some_and(|open| open.obstacle.is_none())
        {
            return Err(Stop::NotLoaded);
        }
        call.reply.out.truncate(call.reply_start);
        call.scope.collections.random = random;
        let Err(next) = handler(call).and_then(|()| call.key.commit_expiry_of_tree()) else { return Ok(()) };
        stop = next;
    }
    call.roll_back();
    Err(if let Stop::Error(_) = stop { stop } else { Stop::NotLoaded })
}

/// Replaces the reply from `reply_start` on by the error of a run that has stopped.
#[cold]
pub(crate) fn stopped(stop: Stop, out: &mut Vec<u8>, reply_start: usize) -> Result<Change, NotLoaded> {
    out.truncate(reply_start);
    let Stop::Error(text) = stop else { return Err(NotLoaded) };
    writer::error(out, &text);
    Ok(Change::None)
}
