//! A data command inside a transaction, where it can reach any key.
//!
//! A command that changes several keys is a sequence of steps, each an ordinary [`Call`] on one key.
//!
//! Invariant: only the first step that writes may fail with an error, so a command that fails changes nothing.

use std::borrow::Cow;

use annulus_engine::format::record::KEY_BYTES_MAX;
use annulus_object::Database;

use super::layers::LayeredKey;
use super::runner::{ELEMENT_BYTES, Halt, Runner};
use crate::commands::Args;
use crate::commands::call::{self, Call, ReplyWriter, Scope, Stop};
use crate::commands::draft::{Change, Content, Source};
use crate::commands::growth::only_removes;
use crate::commands::several_keys::inputs::OtherKey;
use crate::commands::several_keys::{KeyUsage, ReadPattern};
use crate::commands::table::{Command, Group, Row, flag};
use crate::limits;

/// Copying so many bytes of a tree's edited pages takes about as long as the work on one element.
const EDITED_BYTES_PER_ELEMENT: usize = 256;

/// The code of a command that needs a transaction.
pub(crate) type MultiHandler = fn(&mut MultiCall<'_, '_>) -> Result<(), Stop>;

pub(crate) struct MultiCall<'c, 'r> {
    pub(crate) row: &'static Row,
    pub(crate) args: Args<'c>,
    pub(crate) reply: ReplyWriter<'c>,
    pub(super) runner: &'c mut Runner<'r>,
    /// The transaction has added to a key of this command, so a move may carry new data.
    pub(super) moves_growth: bool,
}

/// The other keys of a command that combines: each one's index in the table, and its name in the arguments.
type Inputs<'a> = [(usize, &'a [u8])];

fn stored_name(database: Database, key: &[u8]) -> Result<Cow<'_, [u8]>, Stop> {
    let is_plain = database.stores_plainly(key);
    let most = KEY_BYTES_MAX - if is_plain { 0 } else { Database::NAME_BYTES };
    if key.len() > most {
        return Err(format!("ERR a key has {} bytes; a key has at most {most}", key.len()).into());
    }
    Ok(if is_plain { key.into() } else { database.name(key).into() })
}

/// The commands of consumers lack DENYOOM. Their edit needs room once the group has its most pending entries.
fn is_group_growth(row: &Row, needs_room: bool) -> bool {
    row.group == Group::Stream && needs_room
}

/// Borrows a key together with the `inputs`, whose indexes ascend.
fn borrow<'k>(keys: &'k mut [LayeredKey], own: usize, inputs: &Inputs<'k>) -> (&'k mut LayeredKey, Vec<OtherKey<'k>>) {
    let (before, rest) = keys.split_at_mut(own);
    let (key, behind) = rest.split_first_mut().expect("the table has the key");
    let (mut rest, mut next) = (before.iter_mut().chain(behind), 0);
    let mut others = Vec::with_capacity(inputs.len());
    for &(index, name) in inputs {
        let position = index - usize::from(index > own);
        others.push(OtherKey::new(name, rest.nth(position - next).expect("the table has the key"), 0));
        next = position + 1;
    }
    others.sort_unstable_by_key(|other| other.name);
    (key, others)
}

/// Limits the reads of a step's own key. A command that combines other keys announces its work on them instead.
#[inline]
fn limit_reads(key: &mut LayeredKey, elements: usize) {
    if let Some(open) = key.tree() {
        open.tree.limit_reads(elements);
    }
}

impl MultiCall<'_, '_> {
    pub(crate) fn database(&self) -> Database {
        self.runner.progress.database
    }

    /// Whether a step has stopped for more than missing pages.
    pub(crate) fn has_halted(&self) -> bool {
        self.runner.progress.halt.is_some()
    }

    /// Announces work on so many elements. The transaction may then begin again on a separate thread.
    pub(crate) fn spend(&mut self, elements: usize) -> Result<(), Stop> {
        self.runner.spend(elements)
    }

    /// About how many elements a key has.
    pub(crate) fn size_of(&mut self, key: &[u8]) -> Result<usize, Stop> {
        let index = self.runner.enter(&stored_name(self.database(), key)?)?;
        Ok(match self.runner.table.keys[index].content() {
            Ok(Some(Content::Stored(stored))) => stored.len() / ELEMENT_BYTES,
            Ok(Some(Content::Tree(tree))) => tree.len(),
            _ => 0,
        })
    }

    /// Whether a name is short enough for a key of the current database.
    pub(crate) fn can_exist(&self, key: &[u8]) -> bool {
        stored_name(self.database(), key).is_ok()
    }

    /// Runs a step on a key of the current database. It makes at most one edit of a collection, and may be repeated.
    pub(crate) fn on_key<T>(
        &mut self,
        key: &[u8],
        step: impl FnMut(&mut Call<'_>) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        self.on_key_in(self.database(), key, step)
    }

    pub(crate) fn on_key_in<T>(
        &mut self,
        database: Database,
        key: &[u8],
        mut step: impl FnMut(&mut Call<'_>) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let mut result = None;
        self.run_step(&stored_name(database, key)?, &[], &mut |call| step(call).map(|value| result = Some(value)))?;
        Ok(result.expect("the step has succeeded"))
    }

    fn run_step(&mut self, name: &[u8], inputs: &Inputs<'_>, step: &mut call::Step<'_>) -> Result<(), Stop> {
        let (row, args, runner) = (self.row, self.args, &mut *self.runner);
        let index = runner.enter(name)?;
        // Earlier steps may have used up the work that the core allows.
        runner.spend(0)?;
        let read_limit = runner.read_limit();
        let bytes_before = self.reply.out.len() + runner.progress.change_bytes;
        if let Some(reader) = runner.transaction.asker.tracked_reader().filter(|_| !row.writes()) {
            for index in inputs.iter().map(|(index, _)| *index).chain([index]) {
                let readers = &mut runner.table.keys[index].readers;
                if readers.last() != Some(&reader) {
                    readers.push(reader);
                }
            }
        }
        let (key, mut others) = borrow(&mut runner.table.keys, index, inputs);
        key.count_packed_work(runner.progress.level, args);
        // A queue has to drain on a full node too (rule TX26).
        let usage = row.several_keys().map(|keys| keys.usage);
        self.moves_growth |= key.may_grow && row.writes() && matches!(usage, Some(KeyUsage::Move | KeyUsage::Atomic));
        let may_grow = self.moves_growth || row.has(flag::DENYOOM) && usage != Some(KeyUsage::Move);
        key.may_grow |= may_grow;
        let ttl_ms = key.locked.default_ttl_ms;
        let default_expiry_ms = if ttl_ms == 0 { 0 } else { runner.scope.now_ms.saturating_add(ttl_ms) };
        runner.scope.collections.additions = key.additions.take();
        let scope = Scope { key_name: Some(name), default_expiry_ms, ..runner.scope.reborrow() };
        let reply = ReplyWriter { out: self.reply.out, protocol: self.reply.protocol };
        limit_reads(key, read_limit);
        let result = call::run_step(Call::new(row, args, key, &mut others, scope, reply), step);
        let key = &mut runner.table.keys[index];
        limit_reads(key, usize::MAX);
        key.additions = runner.scope.collections.additions.take();
        match result {
            Ok(Change::None) if !row.writes() => {}
            Ok(change) => {
                key.may_grow |= is_group_growth(row, !only_removes(&change));
                key.apply(change, args);
                key.count_bytes(&mut runner.progress.change_bytes);
            }
            Err(error @ Stop::Error(_)) => return Err(error),
            Err(_) => {
                // The step may have made some edits, which no savepoint separates from those of speculated transactions.
                runner.table.is_void |= runner.table.guesses > 0;
                if std::mem::take(&mut runner.scope.collections.needs_thread) {
                    return Err(runner.halt(Halt::Thread));
                }
                for index in inputs.iter().map(|(index, _)| *index).chain([index]) {
                    self.note_obstacle(index, may_grow)?;
                }
                self.runner.table.is_void = true;
                return Err(Stop::NotLoaded);
            }
        }
        runner.count_copied((self.reply.out.len() + runner.progress.change_bytes).saturating_sub(bytes_before));
        runner.check_limits(self.reply.out.len())
    }

    /// Gives another key a tree with the elements of the large collection `from`, or halts until a duplicate of its pages is
    /// stored. The next step has to make that tree the key's value, and must not fail.
    pub(crate) fn duplicate_tree(&mut self, from: &[u8], database: Database, to: &[u8]) -> Result<(), Stop> {
        let from = self.runner.enter(&stored_name(self.database(), from)?)?;
        let to = self.runner.enter(&stored_name(database, to)?)?;
        let edited_bytes = self.runner.table.keys[from].tree().map_or(0, |open| open.tree.edited_bytes());
        self.spend(edited_bytes / EDITED_BYTES_PER_ELEMENT)?;
        let [source, destination] = self.runner.table.keys.get_disjoint_mut([from, to]).expect("the keys differ");
        let (original, edited) = source.original(from).zip(source.tree()).expect("the source has a tree");
        if destination.show_duplicate(original, edited) {
            return Ok(());
        }
        let refusal = destination.duplicates.as_ref().and_then(|duplicates| duplicates.refusal.clone());
        let halt = match (destination.locked.growth_limit, refusal) {
            (Some(limit), _) if destination.may_grow => Halt::when_full(limit),
            (_, Some(refusal)) => Halt::Refused(refusal),
            _ => Halt::Duplicate { source: original.key, destination: to },
        };
        Err(self.runner.halt(halt))
    }

    /// Handles the tree of a stopped step. Fails if a fetch would not help.
    fn note_obstacle(&mut self, index: usize, may_grow: bool) -> Result<(), Stop> {
        let key = &mut self.runner.table.keys[index];
        let growth_limit = key.locked.growth_limit;
        let refusal = key.tree_refusal.clone();
        let Some(open) = key.tree() else { return Ok(()) };
        let is_log_full = std::mem::take(&mut open.obstacle.is_log_full);
        let may_grow = may_grow || is_group_growth(self.row, open.obstacle.needs_room);
        let halt = match (growth_limit, refusal) {
            (Some(limit), _) if is_log_full && may_grow => Halt::when_full(limit),
            (_, Some(refusal)) if is_log_full || !open.obstacle.is_none() => {
                open.obstacle = Default::default();
                Halt::Refused(refusal)
            }
            _ if is_log_full => Halt::Checkpoint(index),
            _ => {
                key.lacks_pages = true;
                return Ok(());
            }
        };
        Err(self.runner.halt(halt))
    }

    pub(super) fn run(&mut self) -> Result<(), Stop> {
        let (row, args) = (self.row, self.args);
        if row.keys.is_some_and(|keys| !(args.len() - usize::from(keys.first)).is_multiple_of(keys.step.into())) {
            return Err(format!("ERR wrong number of arguments for '{}' command", row.name).into());
        }
        let positions = row.keys_in(args)?;
        let (Some(command), Some(&first)) = (&row.data, positions.first()) else {
            return Err("ERR Command not allowed inside a transaction".into());
        };
        // One pass finds all keys, even if a wrong guess ends the command at the first.
        for at in positions.iter().filter(|_| positions.len() > 1) {
            self.runner.find(&stored_name(super::database_of_key(row, args, *at, self.database()), args[*at])?)?;
        }
        match (command.several, row.command()) {
            (Some(several), _) if let Some(handler) = several.handler_in_transaction(row, args, &positions) => {
                handler(self)
            }
            (Some(several), _) if several.usage == KeyUsage::Combine => self.combine(&positions, several.pattern),
            (Some(_), _) => {
                let at = self.first_existing(&positions)?.unwrap_or(first);
                self.on_key(args[at], command.handler)
            }
            (_, Some(Command::MGet)) => {
                self.reply.array(positions.len())?;
                let get = |call: &mut Call<'_>| call.reply.bulk_or_null(call.key.string_if_any()?);
                positions.iter().try_for_each(|at| self.on_key(args[*at], get))
            }
            (_, Some(Command::MSet)) => self.set_all(&positions).and_then(|()| self.reply.ok()),
            (_, Some(Command::MSetNx)) => match self.first_existing(&positions)? {
                Some(_) => self.reply.integer(0),
                None => self.set_all(&positions).and_then(|()| self.reply.integer(1)),
            },
            (_, Some(Command::Del | Command::Unlink | Command::Exists | Command::Touch)) => self.count_or_delete(),
            _ => self.on_key(args[first], command.handler),
        }
    }

    pub(crate) fn exists(&mut self, database: Database, key: &[u8]) -> Result<bool, Stop> {
        self.on_key_in(database, key, |call| Ok(call.key.describe()?.is_some()))
    }

    fn first_existing(&mut self, positions: &[usize]) -> Result<Option<usize>, Stop> {
        for at in positions {
            if self.exists(self.database(), self.args[*at])? {
                return Ok(Some(*at));
            }
        }
        Ok(None)
    }

    fn set_all(&mut self, positions: &[usize]) -> Result<(), Stop> {
        for at in positions {
            self.on_key(self.args[*at], |call| {
                call.key.set_to_argument(at + 1, None);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn count_or_delete(&mut self) -> Result<(), Stop> {
        let mut count = 0_usize;
        for key in &self.args[1..] {
            count += self.on_key(key, |call| {
                let exists = call.key.describe()?.is_some();
                if call.row.writes() {
                    call.key.delete();
                }
                Ok(usize::from(exists))
            })?;
        }
        self.reply.integer(count)
    }

    /// Runs a command on its first key, with the others as inputs.
    fn combine(&mut self, positions: &[usize], pattern: ReadPattern) -> Result<(), Stop> {
        let (args, own) = (self.args, self.args[positions[0]]);
        let sources = &positions[usize::from(self.row.writes() && positions.len() > 1)..];
        let sizes = sources.iter().map(|at| self.size_of(args[*at])).collect::<Result<Vec<_>, _>>()?;
        let elements = match pattern {
            ReadPattern::Whole | ReadPattern::Range => sizes.iter().sum(),
            ReadPattern::Intersection => sizes.iter().min().map_or(0, |least| least * sizes.len()),
            ReadPattern::Difference => sizes.iter().map(|size| sizes[0].min(*size)).sum(),
        };
        if pattern != ReadPattern::Range && elements > limits::COMBINED_BYTES_MAX / ELEMENT_BYTES {
            let text = format!("the values of these keys exceed {} MiB", limits::COMBINED_BYTES_MAX >> 20);
            return Err(self.runner.halt(Halt::at_limit(&text)));
        }
        self.spend(elements)?;
        let mut inputs = Vec::new();
        for key in positions.iter().map(|at| args[*at]).filter(|key| *key != own) {
            inputs.push((self.runner.enter(&stored_name(self.database(), key)?)?, key));
        }
        inputs.sort_unstable();
        inputs.dedup();
        let mut handler = self.row.data.as_ref().expect("it is a data command").handler;
        self.run_step(&stored_name(self.database(), own)?, &inputs, &mut handler)
    }
}
