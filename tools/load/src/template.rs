//! Request templates: commands with placeholders, a superset of memtier_benchmark's `__key__` and `__data__`.
//!
//! A template is one request. Its commands are pipelined on one connection, and its latency ends with the last reply.
//!
//! Invariant: every command of a template gets exactly one RESP2 reply, and the template leaves no MULTI open.

mod parse;
pub(crate) mod presets;

use annulus_net::resp::writer;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::content::{Content, decimal, head};
use crate::reply::{self, Reply};

/// How a request's first key is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum KeyPattern {
    /// At random, as --distribution says.
    #[value(name = "R")]
    Random,
    /// In sequence; each thread has its own keys.
    #[value(name = "S", alias = "P")]
    Sequential,
    /// A new key, above --keys.
    #[value(name = "N")]
    New,
}

/// A template in a workload.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    /// Its name in reports.
    pub name: String,
    /// Its weight among the workload's requests; 0 if only the preload sends it.
    pub ratio: u32,
    /// How its first key is chosen.
    pub pattern: KeyPattern,
    /// Its commands.
    pub template: Template,
}

/// Draws the index of a request, by the ratios.
pub(crate) fn draw(requests: &[Request], random: &mut StdRng) -> u8 {
    let mut rest = random.random_range(0..requests.iter().map(|request| request.ratio).sum::<u32>());
    for (index, request) in (0..).zip(requests) {
        if rest < request.ratio {
            return index;
        }
        rest -= request.ratio;
    }
    unreachable!("the draw is below the sum of the ratios")
}

/// A part of an argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    Text(Vec<u8>),
    FirstKey,
    FurtherKey,
    Number,
    Prefix,
    Data,
    Random(std::ops::RangeInclusive<u64>),
}

/// What a command's reply says about hits and misses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyKind {
    Other,
    /// Nil or an empty array is a miss.
    Lookup,
    /// Each element is a lookup.
    Lookups,
    /// The elements are the replies of the preceding commands.
    Exec,
}

#[derive(Debug, Clone)]
struct Command {
    name: String,
    words: Vec<Vec<Part>>,
    reply: ReplyKind,
}

/// The commands of one request.
#[derive(Debug, Clone)]
pub(crate) struct Template {
    commands: Vec<Command>,
    /// The command and the word whose hash slot decides the node.
    routing_word: Option<(usize, usize)>,
}

/// What the placeholders of one request stand for.
pub(crate) struct Values<'a> {
    /// Generates keys and data.
    pub content: &'a Content,
    /// The number of the first key.
    pub key: u64,
    /// Draws the number of a further key.
    pub further_key: &'a dyn Fn(&mut StdRng) -> u64,
    /// Draws numbers and sizes.
    pub random: &'a mut StdRng,
    /// A buffer for one argument.
    pub scratch: &'a mut Vec<u8>,
}

impl Values<'_> {
    fn encode(&mut self, word: &[Part], out: &mut Vec<u8>) {
        self.scratch.clear();
        for part in word {
            match part {
                Part::Text(text) => self.scratch.extend_from_slice(text),
                Part::FirstKey => self.content.bare_key(self.key, self.scratch),
                Part::FurtherKey => self.content.bare_key((self.further_key)(self.random), self.scratch),
                Part::Number => decimal(self.key, self.scratch),
                Part::Prefix => self.scratch.extend_from_slice(self.content.prefix()),
                Part::Data => self.content.bare_value(self.random.random(), self.scratch),
                Part::Random(range) => decimal(self.random.random_range(range.clone()), self.scratch),
            }
        }
        writer::bulk(out, self.scratch);
    }
}

impl Template {
    /// The number of commands, and so of replies.
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The commands' names, such as `multi+incr+exec`.
    pub(crate) fn name(&self) -> String {
        let mut names: Vec<_> = self.commands.iter().map(|command| command.name.as_str()).collect();
        names.dedup();
        names.join("+")
    }

    /// Whether it has one of these placeholders.
    pub(crate) fn has_any(&self, placeholders: &[Part]) -> bool {
        self.commands.iter().flat_map(|command| &command.words).flatten().any(|part| placeholders.contains(part))
    }

    /// Appends the argument that decides the node. Without arguments it is the drawn key, which spreads the requests.
    pub(crate) fn encode_routing_key(&self, values: &mut Values<'_>, out: &mut Vec<u8>) {
        match self.routing_word {
            Some((command, word)) => values.encode(&self.commands[command].words[word], out),
            None => values.encode(&[Part::FirstKey], out),
        }
    }

    /// Appends the commands. `routing_key` comes from [`Self::encode_routing_key`].
    pub(crate) fn encode(&self, routing_key: &[u8], values: &mut Values<'_>, out: &mut Vec<u8>) {
        for (index, command) in self.commands.iter().enumerate() {
            head(b'*', command.words.len(), out);
            for (position, word) in command.words.iter().enumerate() {
                if self.routing_word == Some((index, position)) {
                    out.extend_from_slice(routing_key);
                } else {
                    values.encode(word, out);
                }
            }
        }
    }

    /// Calls `on_lookup` with `true` for each hit in the reply to command `index`, and with `false` for each miss.
    /// Fails with the reply's first error.
    pub(crate) fn inspect<'a>(
        &self,
        index: usize,
        reply: Reply<'a>,
        on_lookup: &mut impl FnMut(bool),
    ) -> Result<(), &'a [u8]> {
        match (self.commands[index].reply, reply) {
            (_, Reply::Error(text)) => return Err(text),
            (ReplyKind::Exec, Reply::Null) => return Err(b"aborted"),
            (ReplyKind::Other, _) | (_, Reply::Status(b"QUEUED")) => {}
            (ReplyKind::Lookup, _) => on_lookup(!matches!(reply, Reply::Null | Reply::Array(0, _))),
            (ReplyKind::Lookups, Reply::Array(count, bytes)) => {
                for element in reply::elements(count, bytes) {
                    on_lookup(element != Reply::Null);
                }
            }
            (ReplyKind::Exec, Reply::Array(count, bytes)) if count < index => {
                for (queued, element) in (index - count..).zip(reply::elements(count, bytes)) {
                    self.inspect(queued, element, on_lookup)?;
                }
            }
            (ReplyKind::Lookups | ReplyKind::Exec, _) => return Err(b"unexpected-reply"),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
