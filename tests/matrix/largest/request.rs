//! Makes the bytes of a case's request.

use support::resp::{Client, Reply};

use super::case::{Case, Shape};
use super::encoder::Encoder;
use super::form::Word;
use super::scale::Scale;
use super::stored::{self, Kind, SHORT_BYTES, Stored};
use super::vocabulary::{self, LIBRARY, SCRIPT, Value};

/// The longest source of a script.
const SOURCE_BYTES: usize = 128 << 10;
/// Room for the name and the options of a command, in arguments and in bytes.
const OPTION_ARGUMENTS: usize = 32;
const OPTION_BYTES: usize = 512;
/// The commands in a pipeline of slow ones.
const SHORT_DEPTH: usize = 8;
/// So many commands of a bulk load have the largest offset. Each is short, and makes the longest value.
const PADDED_KEYS: usize = 40;
/// The numbers of absent keys and of new names begin here.
const FIRST_NEW: usize = 10_000_000;

/// Which of a request's commands and repetitions an argument belongs to.
#[derive(Clone, Copy)]
struct Place {
    command: usize,
    /// `None` for an argument that is not repeated.
    repetition: Option<usize>,
}

pub(super) struct Request<'a> {
    case: Case<'a>,
    scale: Scale,
    stored: Stored,
    /// The request has this share of the largest size.
    share: usize,
    repetitions: usize,
    /// No argument is longer, so that all fit into the request.
    argument_bytes: usize,
    /// The argument that only the node knows.
    fetched: Vec<u8>,
}

impl<'a> Request<'a> {
    /// The node of `client` has the case's keys. The request is the largest one if `share` is 1, and half of it if 2.
    pub(super) fn new(case: Case<'a>, scale: Scale, share: usize, client: &mut Client) -> Self {
        let stored = case.stored(scale, share);
        let argument_bytes = (scale.command_bytes / share).max(SHORT_BYTES);
        let mut request = Self { case, scale, stored, share, repetitions: 1, argument_bytes, fetched: Vec::new() };
        request.repetitions = request.most_repetitions().max(1);
        for value in case.form.values(false).chain(case.form.values(true)) {
            match value {
                Value::ReplyTo(command) => request.fetched = request.fetch(command, client),
                Value::NodeId => request.fetched = node_id(client).to_string().into(),
                _ => {}
            }
        }
        request
    }

    fn most_repetitions(&self) -> usize {
        let Self { case: Case { form, shape }, scale, share, .. } = *self;
        let repeated = form.phrases.iter().filter(|phrase| phrase.is_repeated).flat_map(|phrase| &phrase.words);
        let arguments_of = |word: &Word| match word {
            Word::Value(Value::Words(words)) => words.split(' ').count(),
            _ => 1,
        };
        let arguments = repeated.map(arguments_of).sum::<usize>().max(1);
        let bytes_of =
            |is_repeated| form.values(is_repeated).map(|value| self.bytes(value, is_repeated)).sum::<usize>();
        let free_bytes = (scale.command_bytes / share).saturating_sub(bytes_of(false) + OPTION_BYTES);
        let most = ((scale.arguments - OPTION_ARGUMENTS) / share / arguments).min(free_bytes / bytes_of(true).max(1));
        match shape {
            Shape::Whole => self.stored.keys,
            Shape::Many | Shape::New | Shape::Named | Shape::Long => most,
            Shape::Same => most.min(scale.duplicates / share),
            // A medium command on keys has few of them, unless they are strings.
            Shape::Pipeline | Shape::Load if form.repeats_keys() && form.kind != Kind::Keys => 2,
            Shape::Pipeline | Shape::Load => scale.batch / share,
        }
    }

    fn fetch(&self, command: &str, client: &mut Client) -> Vec<u8> {
        let mut out = Encoder::default();
        for word in command.split(' ') {
            match word {
                "key" => out.numbered(0, self.stored.key_bytes),
                "script" => out.word(SCRIPT),
                word => out.word(word),
            }
        }
        out.end_command();
        client.send(&out.bytes).expect("the node takes a command");
        match client.read_reply().expect("the node answers") {
            // DYN.XDUMP has a cursor before its part.
            Reply::Aggregate(_, items) => items[1].bytes().into(),
            reply => reply.bytes().into(),
        }
    }

    /// The length of a value. For short ones it is an estimate.
    fn bytes(&self, value: Value, is_repeated: bool) -> usize {
        let Self { case: Case { shape, .. }, scale, stored, .. } = *self;
        let longest = match (value, shape) {
            (Value::Key | Value::StoredKey | Value::SecondKey | Value::NewKey | Value::MovedKey, _) => {
                return stored.key_bytes;
            }
            (Value::Name, _) => return stored.name_bytes,
            (Value::NewName | Value::Prefixed(_), _) => stored.name_bytes,
            (Value::Element | Value::NewElement, _) => stored.element_bytes,
            (Value::Bytes | Value::Pattern, Shape::Long) => stored.value_bytes,
            (Value::Bytes, Shape::Pipeline | Shape::Load) if !is_repeated => self.argument_bytes / scale.depth,
            (Value::Source(_), Shape::Long) => SOURCE_BYTES,
            (Value::Words(words), _) => return words.len(),
            (Value::ReplyTo(_), _) => return 40,
            _ => SHORT_BYTES,
        };
        longest.min(self.argument_bytes)
    }

    /// The commands of the request, with those that have to come before and after them.
    pub(super) fn encode(&self) -> Encoder {
        let mut out = Encoder::default();
        let row = self.case.form.row;
        let depth = if vocabulary::is_slow(row) { SHORT_DEPTH } else { self.scale.depth };
        // Each of their commands adds a pattern or a prefix, of which a connection may have fewer than the full depth.
        let is_too_deep = matches!(row.name, "psubscribe" | "client|tracking") && self.share > self.scale.batch;
        let depth = if is_too_deep { depth / 2 } else { depth };
        let commands = if self.case.shape.is_pipeline() { depth } else { 1 };
        for command in 0..commands {
            self.write_before(&mut out, command);
            self.write_command(&mut out, command, None);
            match row.name {
                "multi" => out.command("DISCARD"),
                "acl|setuser" => out.command("ACL DELUSER largest"),
                _ => {}
            }
        }
        out
    }

    /// Brings the connection into the state that the command needs.
    fn write_before(&self, out: &mut Encoder, command: usize) {
        match self.case.form.row.name {
            "discard" => out.command("MULTI"),
            "exec" => {
                out.command("MULTI");
                for repetition in 0..self.repetitions.div_ceil(3) {
                    let place = Place { command, repetition: Some(repetition) };
                    out.word("SET");
                    self.write_value(out, Value::Key, place);
                    self.write_value(out, Value::Bytes, place);
                    out.end_command();
                }
            }
            "unsubscribe" => self.write_command(out, command, Some("SUBSCRIBE")),
            "punsubscribe" => self.write_command(out, command, Some("PSUBSCRIBE")),
            "sunsubscribe" => self.write_command(out, command, Some("SSUBSCRIBE")),
            "client|caching" => out.command("CLIENT TRACKING ON OPTIN"),
            "function|delete" => {
                out.words("FUNCTION LOAD REPLACE");
                out.word(LIBRARY);
                out.end_command();
            }
            _ => {}
        }
    }

    fn write_command(&self, out: &mut Encoder, command: usize, other_name: Option<&str>) {
        other_name.into_iter().for_each(|name| out.word(name));
        for phrase in &self.case.form.phrases[usize::from(other_name.is_some())..] {
            for repetition in 0..if phrase.is_repeated { self.repetitions } else { 1 } {
                let place = Place { command, repetition: phrase.is_repeated.then_some(repetition) };
                for word in &phrase.words {
                    match word {
                        Word::Token(token) => out.word(token),
                        Word::Value(value) => self.write_value(out, *value, place),
                    }
                }
            }
        }
        out.end_command();
    }

    fn write_value(&self, out: &mut Encoder, value: Value, place: Place) {
        let Self { case: Case { shape, .. }, scale, stored, share, repetitions, .. } = *self;
        let bytes = self.bytes(value, place.repetition.is_some());
        let repetition = if shape == Shape::Same { 0 } else { place.repetition.unwrap_or(0) };
        // This number differs for all repetitions of all commands.
        let serial = if place.repetition.is_some() { place.command * repetitions + repetition } else { place.command };
        // A search for a single element finds it last.
        let element = if place.repetition.is_some() { serial } else { stored.count - 1 - serial % stored.count };
        let count = if shape.is_pipeline() { (scale.batch / share).max(1) } else { stored.count };
        match value {
            Value::Words(words) => out.words(words),
            Value::Key if shape == Shape::Load || stored.kind == Kind::Keys => out.numbered(serial, bytes),
            Value::Key => out.numbered(repetition, bytes),
            Value::StoredKey => out.numbered(repetition % stored.keys, bytes),
            Value::SecondKey => out.numbered(1, bytes),
            Value::MovedKey if place.command == 0 => out.numbered(0, bytes),
            Value::MovedKey => out.numbered(FIRST_NEW + serial - 1, bytes),
            Value::NewKey | Value::NewName => out.numbered(FIRST_NEW + serial, bytes),
            Value::Element => out.numbered(element, bytes),
            Value::NewElement => out.numbered(stored.count + serial, bytes),
            Value::Bytes => out.numbered(FIRST_NEW + serial, bytes),
            Value::Name => out.numbered(0, bytes),
            Value::Prefixed(prefix) => out.padded(format!("{prefix}{serial}").as_bytes(), b'x', bytes),
            Value::Pattern => out.padded(b"*", b'*', if shape == Shape::Long { bytes } else { 1 }),
            Value::Repetitions => out.number(repetitions),
            Value::Draws if shape == Shape::Many => out.word(&format!("-{}", 8 * repetitions)),
            Value::Count | Value::Draws => out.number(count),
            Value::Number => out.number(element + 1),
            Value::Longitude => out.word(&stored::longitude(element).to_string()),
            Value::Latitude => out.word(&stored::latitude(element).to_string()),
            Value::Offset(units) => {
                let pads_most = !shape.is_pipeline() || scale.is_full && shape == Shape::Load && serial < PADDED_KEYS;
                let end = if pads_most { scale.value_bytes(1) } else { scale.command_bytes / scale.depth };
                out.number(units * (end / share).saturating_sub(SHORT_BYTES));
            }
            Value::Source(source) => out.padded(format!("{source} --{serial}").as_bytes(), b'x', bytes),
            Value::ReplyTo(_) | Value::NodeId => out.argument(&self.fetched),
        }
    }
}

fn node_id(client: &mut Client) -> u64 {
    let info = client.words("INFO annulus");
    let info = String::from_utf8_lossy(info.bytes());
    let digits = info.lines().find_map(|line| line.strip_prefix("node_id:")).expect("INFO has the node's id");
    u64::from_str_radix(digits, 16).expect("the id is hexadecimal")
}
