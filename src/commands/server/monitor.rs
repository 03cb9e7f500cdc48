//! The lines of MONITOR, in Redis' format.
//!
//! Invariant: no line has a password. AUTH and HELLO are redacted, and admin commands are left out.

use std::fmt::Display;

use annulus_object::Database;

use crate::commands::Args;
use crate::commands::data::parse_database;
use crate::commands::elements::is;
use crate::commands::survey::trace;
use crate::commands::table::{Command, Route, Row, flag};
use crate::limits;
use crate::node::shared::monitors::MonitorFeed;

/// Lines with the same time and the same origin: a client's address, or `lua`.
pub(crate) struct Lines<O> {
    pub(crate) text: Vec<u8>,
    /// It follows SELECT.
    pub(crate) database: Database,
    now_ms: u64,
    origin: O,
}

impl<O: Display> Lines<O> {
    pub(crate) fn new(now_ms: u64, database: Database, origin: O) -> Self {
        Self { text: Vec::new(), database, now_ms, origin }
    }

    /// Adds a command whose arity is right.
    pub(crate) fn add(&mut self, row: &Row, args: Args<'_>) {
        if row.has(flag::ADMIN) {
            return;
        }
        if row.command() == Some(Command::Select) {
            self.database = parse_database(args[1]).unwrap_or(self.database);
        }
        let is_on_data = |row: &Row| (row.data.is_some() || row.route == Route::Protocol) && !row.has(flag::ADMIN);
        let last_shown = match row.command() {
            Some(Command::Auth | Command::Hello) => args.iter().position(|word| is(word, "AUTH")),
            // It is shown before it refuses such a command.
            Some(Command::DynTrace) if !trace::row_of(&args[1..]).is_some_and(is_on_data) => Some(1),
            _ => None,
        };
        let (shown, secret) = args.split_at(last_shown.map_or(args.len(), |at| at + 1));
        self.write(shown.iter().copied().chain(secret.iter().map(|_| &b"(redacted)"[..])));
    }

    fn write<'a>(&mut self, words: impl Iterator<Item = &'a [u8]>) {
        let Self { text, database, now_ms, origin } = self;
        text.extend(format!("+{}.{:03}000 [{} {origin}]", *now_ms / 1000, *now_ms % 1000, database.number()).bytes());
        for word in words {
            // No queue takes such lines.
            if text.len() > limits::MONITOR_QUEUE_BYTES_MAX {
                return;
            }
            text.extend(b" \"");
            for byte in word {
                match byte {
                    b'\'' => text.push(*byte),
                    0x07 => text.extend(b"\\a"),
                    0x08 => text.extend(b"\\b"),
                    _ => text.extend(byte.escape_ascii()),
                }
            }
            text.push(b'"');
        }
        text.extend(b"\r\n");
    }
}

/// The calls of one run of a script.
pub(crate) struct ScriptCalls {
    client: u64,
    first_key: Vec<u8>,
    lines: Lines<&'static str>,
    bytes_max: usize,
    omitted: usize,
}

impl ScriptCalls {
    /// `None` unless the client's command is traced.
    #[cold]
    pub(crate) fn begin(feed: &MonitorFeed, client: u64, keys: Args<'_>, now_ms: u64) -> Option<Box<Self>> {
        let first_key = keys.first().copied().unwrap_or_default().to_vec();
        let (database, bytes_max) = feed.begin_run(client, &first_key)?;
        Some(Box::new(Self { client, first_key, lines: Lines::new(now_ms, database, "lua"), bytes_max, omitted: 0 }))
    }

    pub(crate) fn add(&mut self, row: &Row, args: Args<'_>) {
        let bytes = self.lines.text.len() + args.iter().map(|argument| argument.len()).sum::<usize>();
        if self.omitted > 0 || bytes > self.bytes_max {
            self.omitted += 1;
        } else if row.command().is_some() {
            self.lines.add(row, args);
        }
    }

    pub(crate) fn end(mut self, feed: &MonitorFeed) {
        if self.omitted > 0 {
            self.lines.write(std::iter::once(format!("... ({} more calls)", self.omitted).as_bytes()));
        }
        feed.end_run(self.client, self.first_key, self.lines.text);
    }
}
