//! The commands with which a core asks another for its keys, and the keys that come back.

use annulus_net::resp::reader::{read_bulk, reply_end};
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use crate::commands::consistency::ClientOptions;
use crate::commands::table;
use crate::node::view::coverage::{CursorForm, Position};
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::part_reply::{Expected, StepReply, read_step};
use crate::shard::execution::request::Request;
use crate::shard::execution::scan::step_until;
use crate::shard::jobs::io::{CoreView, Part};

/// The keys that a client asks for.
#[derive(Clone)]
pub(super) struct Query {
    pub(super) protocol: Protocol,
    pub(super) options: ClientOptions,
    pub(super) database: Database,
    pub(super) pattern: Option<Vec<u8>>,
    pub(super) of_type: Option<&'static str>,
}

impl Query {
    /// A command that runs on behalf of the client.
    pub(super) fn request<'a>(&self, partition: u16, args: &'a [&'a [u8]]) -> Request<'a> {
        let row = table::lookup(args[0]).expect("it has a row");
        Request::new(row, (self.protocol, self.options), self.database, partition, args)
    }

    /// The SCAN that lists one step on one core.
    pub(super) fn step_part(&self, core: &CoreView, peer: PeerCore, step: Step) -> Part {
        let cursor = step.from.cursor(cursor_form(core, peer)).to_string();
        let count = step.count.to_string();
        let mut args: Vec<&[u8]> = vec![b"SCAN", cursor.as_bytes(), b"COUNT", count.as_bytes()];
        if let Some(pattern) = &self.pattern {
            args.extend([b"MATCH", pattern.as_slice()]);
        }
        if let Some(name) = self.of_type {
            args.extend([b"TYPE", name.as_bytes()]);
        }
        let expected = Expected::Step { from: step.from, end: step.end };
        Part::at(core, peer, &self.request(step_until(step.end), &args), expected)
    }
}

/// The encoding of the cursors that a core takes and returns.
fn cursor_form(core: &CoreView, peer: PeerCore) -> CursorForm {
    if peer.node == core.cluster.view.own { CursorForm::Client } else { CursorForm::Peer }
}

/// A step of SCAN looks at about `count` keys before the partition `end`.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) from: Position,
    pub(super) end: u32,
    pub(super) count: usize,
}

impl Step {
    /// Parses a core's reply to [`Query::step_part`], which must be no error.
    pub(super) fn read_reply<'a>(self, core: &CoreView, peer: PeerCore, reply: &'a [u8]) -> StepReply<'a> {
        read_step(reply, self.from, self.end, cursor_form(core, peer)).expect("it was checked on arrival")
    }
}

/// Keys, as RESP bulk strings.
#[derive(Default)]
pub(super) struct KeyList {
    encoded: Vec<u8>,
    count: usize,
}

impl KeyList {
    pub(super) fn of_step(reply: &StepReply<'_>) -> Self {
        Self { encoded: reply.keys.to_vec(), count: reply.found }
    }

    pub(super) fn push(&mut self, key: &[u8]) {
        writer::bulk(&mut self.encoded, key);
        self.count += 1;
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.encoded.extend_from_slice(&other.encoded);
        self.count += other.count;
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn bytes(&self) -> usize {
        self.encoded.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.encoded.as_slice();
        std::iter::from_fn(move || {
            let end = reply_end(rest, rest.len()).ok()??;
            read_bulk(rest.split_off(..end)?)
        })
    }

    /// Appends the keys as an array.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        writer::array_header(out, self.count);
        out.extend_from_slice(&self.encoded);
    }
}
