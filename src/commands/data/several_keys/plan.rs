//! Plans the reads of a command whose keys are read one by one. An intersection or a difference is a semi-join
//! (Bernstein and Chiu 1981): the members of one key, the outer one, are sent to the large keys and looked up there.
//!
//! ```text
//! small keys whole, large ones' lengths ─▶ the outer key whole ─▶ its members in the large keys ─▶ run the command
//! ```
//!
//! A step that has nothing to read is skipped. The command reads its own key in place, unless that is the outer key: then
//! a read uses the excerpt, and a write begins again if the key has gained a member.
//!
//! Invariant: the command sees one read of each key, and nothing is written unless every read has succeeded.

use annulus_net::resp::writer;
use annulus_object::Database;

use super::ReadPattern;
use super::excerpt::{Excerpt, Selection, WITH_EXCERPTS};
use crate::commands::Args;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::Row;
use crate::commands::unit::{Ran, Unit};
use crate::limits;

/// After so many attempts on a destination that keeps growing, the other keys are read whole.
const ATTEMPTS_MAX: u8 = 3;
/// A key with at most this many times the members of a large outer key is cheaper to copy than to search.
const COPIED_RATIO_MAX: usize = 2;

/// One of the distinct keys of a command.
struct PlannedKey {
    name: Vec<u8>,
    /// How often the command names it.
    mentions: usize,
    /// Its last read.
    encoded: Option<Vec<u8>>,
}

impl PlannedKey {
    fn bytes(&self) -> &[u8] {
        self.encoded.as_deref().unwrap_or_default()
    }

    fn excerpt(&self) -> Excerpt<'_> {
        Excerpt::of(self.bytes())
    }

    fn is_partial(&self) -> bool {
        self.excerpt().omitted > 0
    }
}

/// What routing does next.
pub(crate) enum Step {
    Run(Vec<Unit>),
    Reply(Vec<u8>),
}

/// A command on several keys in flight.
pub(crate) struct ReadPlan {
    pub(crate) row: &'static Row,
    pub(crate) command: OwnedArgs,
    database: Database,
    pattern: ReadPattern,
    /// Ordered by name. The following fields are indexes into it.
    keys: Vec<PlannedKey>,
    own: usize,
    /// The key from which a difference subtracts.
    first_input: usize,
    /// The key whose members are looked up in the large ones.
    outer: Option<usize>,
    /// The keys that are being read; none while the command runs.
    reading: Vec<usize>,
    attempts: u8,
}

impl ReadPlan {
    /// `positions` are those of the command's keys, which are not all the same.
    pub(crate) fn new(row: &'static Row, args: Args<'_>, positions: &[usize], database: Database) -> Self {
        let mut names: Vec<_> = positions.iter().map(|at| args[*at]).collect();
        names.sort_unstable();
        let key = |same: &[&[u8]]| PlannedKey { name: same[0].to_vec(), mentions: same.len(), encoded: None };
        let keys: Vec<_> = names.chunk_by(|one, other| one == other).map(key).collect();
        let index = |at: usize| keys.partition_point(|key| key.name.as_slice() < args[at]);
        Self {
            row,
            command: OwnedArgs::of(args),
            database,
            pattern: row.several_keys().expect("the row has several keys").pattern,
            own: index(positions[0]),
            first_input: index(positions[usize::from(row.writes())]),
            keys,
            outer: None,
            reading: Vec::new(),
            attempts: 0,
        }
    }

    /// The first reads of an attempt.
    pub(crate) fn begin(&mut self) -> Vec<Unit> {
        if self.attempts == ATTEMPTS_MAX {
            self.pattern = ReadPattern::Whole;
        }
        self.attempts += 1;
        self.outer = None;
        self.keys[self.own].encoded = None;
        self.reading = self.others().collect();
        match self.pattern {
            ReadPattern::Whole => self.reads(Selection::Whole),
            ReadPattern::Range => self.reads(Selection::Range(&self.command.arguments())),
            ReadPattern::Intersection | ReadPattern::Difference => self.reads(Selection::WholeIfSmall),
        }
    }

    /// Takes the replies of the last step's units.
    pub(crate) fn next(&mut self, replies: &[impl AsRef<[u8]>]) -> Step {
        if self.reading.is_empty() {
            return match Ran::of(replies[0].as_ref()) {
                Ran::Changed => Step::Run(self.begin()),
                ran => Step::Reply(ran.last_reply().to_vec()),
            };
        }
        for (index, reply) in self.reading.drain(..).zip(replies) {
            let reply = Ran::of(reply.as_ref()).last_reply();
            let Some(encoded) = reply.strip_prefix(b"+") else { return Step::Reply(reply.to_vec()) };
            self.keys[index].encoded = Some(encoded.to_vec());
        }
        let bytes: usize = self.others().map(|index| self.keys[index].mentions * self.keys[index].bytes().len()).sum();
        if bytes > limits::COMBINED_BYTES_MAX {
            let (most, mut error) = (limits::COMBINED_BYTES_MAX >> 20, Vec::new());
            writer::error(&mut error, &format!("ERR the values of these keys exceed {most} MiB: name fewer keys"));
            return Step::Reply(error);
        }
        if let Some(reads) = self.further_reads() {
            return Step::Run(reads);
        }
        let unit = self.command_unit();
        // The unit has its own copies, and another attempt reads the keys again.
        for key in &mut self.keys {
            key.encoded = None;
        }
        Step::Run(vec![unit])
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.keys.len()).filter(|index| *index != self.own)
    }

    /// The units that read the keys in `reading`.
    fn reads(&self, selection: Selection<'_>) -> Vec<Unit> {
        let command = selection.command();
        let read = |index: &usize| {
            let mut unit = Unit::new(self.database.name(&self.keys[*index].name));
            unit.push(&command);
            unit
        };
        self.reading.iter().map(read).collect()
    }

    /// The best outer key so far. The own key may be chosen before it is read, and then counts as empty.
    fn choose_outer(&self) -> usize {
        if self.pattern == ReadPattern::Difference {
            return self.first_input;
        }
        let own_is_input = self.keys[self.own].mentions > usize::from(self.row.writes());
        let cost = |index: &usize| (self.keys[*index].is_partial(), self.keys[*index].excerpt().cardinality());
        self.others().chain(own_is_input.then_some(self.own)).min_by_key(cost).expect("there is another key")
    }

    /// The next step of a semi-join; `None` if the command can run.
    fn further_reads(&mut self) -> Option<Vec<Unit>> {
        let mut large: Vec<_> = self.others().filter(|index| self.keys[*index].is_partial()).collect();
        if large.is_empty() || self.outer.is_some() {
            return None;
        }
        let index = self.choose_outer();
        let outer = &self.keys[index];
        if outer.encoded.is_none() {
            self.reading = vec![index];
            return Some(self.reads(Selection::WholeIfSmall));
        }
        if outer.is_partial() {
            let most = COPIED_RATIO_MAX * outer.excerpt().cardinality();
            large.retain(|index| self.keys[*index].excerpt().cardinality() <= most);
            self.reading = if large.is_empty() { vec![index] } else { large };
            return Some(self.reads(Selection::Whole));
        }
        self.outer = Some(index);
        let members = outer.excerpt().members();
        if members.is_empty() {
            return None;
        }
        let fits = large.len() * members.packed().len() <= limits::COMBINED_BYTES_MAX;
        self.reading = large;
        Some(self.reads(if fits { Selection::Members(members) } else { Selection::Whole }))
    }

    /// The unit that runs the command on its own key.
    fn command_unit(&self) -> Unit {
        let own = &self.keys[self.own];
        let own_is_outer = self.outer == Some(self.own);
        let known = if own_is_outer && self.row.writes() { own.excerpt().members().packed() } else { &[] };
        let mut with_excerpts = vec![WITH_EXCERPTS, known];
        for (index, key) in self.keys.iter().enumerate() {
            if index != self.own || own_is_outer && !self.row.writes() {
                with_excerpts.extend([key.name.as_slice(), key.bytes()]);
            }
        }
        let args = self.command.arguments();
        let mut unit = Unit::new(self.database.name(&own.name));
        unit.push(&with_excerpts);
        unit.push(&args);
        unit
    }
}
