//! The keyspace events of data commands, with Valkey's names. `shard::notifications` publishes them.
//!
//! Most handlers do nothing for this. A command that has changed its key gets an event with its own name, or with the one
//! that [`name_of`] gives, and `del` if it has emptied the key. A handler that knows better calls [`Call::notify`].
//!
//! Invariant (rule K1): whatever rolls a change back also removes its events.

use annulus_object::Database;

use super::call::{Call, Stop};
use super::draft::{Change, Source};
use super::table::{self, Group, flag};
use crate::config::EventClasses;
use crate::node::shared::event_queue::{Events, KeyEvent, UncommittedBytes};

/// The argument behind the key of a DEL that is part of a FLUSHDB, which has no events.
pub(crate) const OF_FLUSHDB: &[u8] = b"(FLUSHDB)";

/// The events of the command or transaction that runs, or has just run.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    /// The classes in force.
    pub(crate) classes: EventClasses,
    pub(crate) recorded: Events,
    /// The limit of the node's queue.
    pub(crate) bytes_max: usize,
    /// The position of the first event of the current command in a transaction.
    pub(super) command_start: usize,
    /// Counts the events that were taken. A core that has never had events on has none.
    uncommitted: Option<UncommittedBytes>,
}

impl EventLog {
    pub(crate) fn new(classes: EventClasses, bytes_max: usize, uncommitted: UncommittedBytes) -> Self {
        Self { classes, bytes_max, uncommitted: Some(uncommitted), ..Self::default() }
    }

    pub(crate) fn with_same_settings(&self) -> Self {
        Self {
            classes: self.classes,
            bytes_max: self.bytes_max,
            uncommitted: self.uncommitted.clone(),
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.classes != EventClasses::NONE
    }

    /// Adds an event if its class is on. Events beyond the limit would not fit the node's queue.
    pub(crate) fn record(&mut self, class: EventClasses, name: &str, key: &[u8]) {
        self.record_with_id(class, name, key, None);
    }

    /// The same for an event that may be recorded several times, on any node.
    pub(crate) fn record_with_id(&mut self, class: EventClasses, name: &str, key: &[u8], id: Option<u64>) {
        if !self.classes.has(class) {
            return;
        }
        if self.recorded.bytes() < self.bytes_max {
            self.recorded.push(KeyEvent { classes: self.classes, name: name.as_bytes(), key, id });
        } else if self.recorded.bytes() < 2 * self.bytes_max {
            self.recorded.push(KeyEvent::DROPPED);
        }
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Events {
        self.recorded.charge_to(self.uncommitted.as_ref());
        std::mem::take(&mut self.recorded)
    }

    pub(crate) fn clear(&mut self) {
        self.recorded.truncate(0);
    }
}

/// Who names the events of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventSource {
    /// They follow from the command and its change.
    Derived,
    /// The handler, except for `new` and `del`.
    Handler,
    /// The commands that it runs.
    Nested,
}

impl Call<'_> {
    /// Records an event of the command's class if it `has_happened`. Either way the command gets no derived one.
    #[inline]
    pub(crate) fn notify(&mut self, name: &str, has_happened: bool) {
        self.event_source = EventSource::Handler;
        if has_happened && self.scope.collections.events.is_on() {
            self.record(class_of(self), name);
        }
    }

    /// Records an event beside the command's own.
    pub(crate) fn record(&mut self, class: EventClasses, name: &str) {
        if let Some(key) = self.scope.key_name {
            self.scope.collections.events.record(class, name, key);
        }
    }

    /// Prepares a run while events are on. Returns whether the key may exist, for a command that writes.
    pub(super) fn begin_events(&mut self) -> Result<bool, Stop> {
        let log = &mut self.scope.collections.events;
        if !self.scope.is_nested {
            log.clear();
        }
        self.events_start = log.recorded.bytes();
        if !self.row.has(flag::WRITE) {
            return Ok(true);
        }
        match self.key.metadata() {
            Err(Stop::NotLoaded) if log.classes.has(EventClasses::NEW) => Err(Stop::NotLoaded),
            found => Ok(!matches!(found, Ok(None))),
        }
    }

    /// Records the events of a run that has succeeded.
    pub(super) fn end_events(&mut self, existed: bool) {
        let is_of_flushdb = self.row.name == "del" && !self.scope.is_nested && self.args.get(2) == Some(&OF_FLUSHDB);
        if self.event_source == EventSource::Nested || self.scope.key_name.is_none() || is_of_flushdb {
            return;
        }
        if self.scope.collections.events.classes.has(EventClasses::MISS) {
            self.record_misses();
        }
        if !self.key.is_changed() {
            return;
        }
        let is_deleted = matches!(self.key.change(), Change::Delete | Change::SetAndDelete);
        let is_kept = matches!(self.key.change(), Change::Expiry(_)) || self.key.change().is_of_tree();
        let exists = is_kept || !matches!(self.key.content(), Ok(None));
        // HSETEX with an expiry in the past creates a key, and empties it.
        let is_created = !existed && (exists || self.row.name == "hsetex");
        // Redis deletes the destination of these commands before it writes.
        if is_created || exists && matches!(self.row.name, "restore" | "rename" | "copy") {
            let end = self.scope.collections.events.recorded.bytes();
            self.record(EventClasses::NEW, "new");
            self.scope.collections.events.recorded.move_tail(end, self.events_start);
        }
        match (self.row.name, exists) {
            ("rename" | "renamenx", false) => self.record(EventClasses::GENERIC, "rename_from"),
            ("move", false) => self.record(EventClasses::GENERIC, "move_from"),
            (_, true) => self.record_write(),
            (_, false) if !existed && !is_created => {}
            (_, false) => {
                if !is_deleted {
                    self.record_write();
                }
                self.record(EventClasses::GENERIC, "del");
            }
        }
        // These commands write their destination first, but Redis announces the source first.
        if matches!(self.row.name, "rename" | "renamenx" | "move" | "smove") {
            let log = &mut self.scope.collections.events;
            log.recorded.move_tail(self.events_start, log.command_start);
        }
    }

    fn record_write(&mut self) {
        if self.event_source == EventSource::Handler || self.row.name == "xack" {
            return;
        }
        let name = name_of(self);
        self.record(class_of(self), name);
        if name == "set" && sets_expiry(self) {
            self.record(EventClasses::GENERIC, "expire");
        }
    }

    fn record_misses(&mut self) {
        let is_of_redis = self.row.group != Group::Scripting
            && !self.row.name.starts_with("dyn.")
            && table::resolve_full_name(self.row.name.as_bytes()).is_some();
        if !is_of_redis || !self.row.has(flag::READONLY) || self.row.has(flag::BLOCKING) {
            return;
        }
        if self.key.was_found() == Some(false) {
            self.record(EventClasses::MISS, "keymiss");
        }
        let (database, _) = Database::split(self.scope.key_name.unwrap_or_default());
        for other in self.others.iter_mut().filter(|other| other.omitted == 0) {
            if matches!(other.source.content(), Ok(None)) {
                self.scope.collections.events.record(EventClasses::MISS, "keymiss", &database.name(other.name));
            }
        }
    }
}

fn class_of(call: &Call<'_>) -> EventClasses {
    match (call.row.group, call.row.name) {
        (_, "getex" | "dyn.xload") => EventClasses::GENERIC,
        (Group::List, _) | (_, "sort") => EventClasses::LIST,
        (Group::String | Group::Bitmap | Group::Hyperloglog, _) => EventClasses::STRING,
        (Group::Set, _) => EventClasses::SET,
        (Group::Hash, _) => EventClasses::HASH,
        (Group::SortedSet | Group::Geo, _) => EventClasses::SORTED_SET,
        (Group::Stream, _) => EventClasses::STREAM,
        _ => EventClasses::GENERIC,
    }
}

/// The event of a command that has changed its key.
fn name_of(call: &Call<'_>) -> &'static str {
    match call.row.name {
        "setex" | "psetex" | "getset" | "setnx" | "mset" | "msetnx" | "msetex" | "bitop" => "set",
        "incr" | "decr" | "decrby" => "incrby",
        "bitfield" => "setbit",
        "getex" if *call.key.change() == Change::Expiry(0) => "persist",
        "getex" | "pexpire" | "expireat" | "pexpireat" => "expire",
        "rename" | "renamenx" => "rename_to",
        "move" => "move_to",
        "copy" => "copy_to",
        "dyn.xload" => "restore",
        "sort" => "sortstore",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "hmset" | "hsetnx" => "hset",
        "smove" => "srem",
        "geoadd" => "zadd",
        "georadius" | "georadiusbymember" => "georadiusstore",
        "xgroup|create" => "xgroup-create",
        "xgroup|createconsumer" => "xgroup-createconsumer",
        "xgroup|delconsumer" => "xgroup-delconsumer",
        "xgroup|destroy" => "xgroup-destroy",
        "xgroup|setid" => "xgroup-setid",
        own => own,
    }
}

/// Whether the client has given a new string an expiry. That of KEEPTTL or of a keyspace has no event.
fn sets_expiry(call: &Call<'_>) -> bool {
    let is_option =
        |word: &&[u8]| ["EX", "PX", "EXAT", "PXAT"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    matches!(call.key.change(), Change::Set { expires_at_ms: 1.., .. })
        && match call.row.name {
            "setex" | "psetex" => true,
            "set" => call.args[3..].iter().any(is_option),
            "msetex" => call.args[4..].iter().rev().take(3).any(is_option),
            _ => false,
        }
}
