//! Runs cells that share their nodes: it stores all fixtures, brings about the condition, and then runs each cell.

use std::panic::{AssertUnwindSafe, catch_unwind};

use support::resp::Client;

use crate::cell::{Cell, Condition, Mode};
use crate::deployment::Deployment;
use crate::differences;
use crate::fixture::Fixture;
use crate::oracle::{self, Oracle, Verdict};
use crate::wire::{self, Command, brief, is_error};
use crate::work::{self, Meter, Work};

/// A cell, and its failure if it has one.
pub(crate) type Outcome = (Cell, Option<String>);

/// In a batch of so many cold cells, some must read from the disk.
const COLD_CELLS_MIN: usize = 50;

struct Batch<'a> {
    deployment: Deployment,
    redis: &'a mut Client,
    reader: Client,
    meter: Meter,
}

/// Runs cells with the same settings, topology and condition. It ends at a cell that crashes a node.
pub(crate) fn run(cells: &[Cell], redis: &mut Client) -> Vec<Outcome> {
    let Cell { settings, topology, condition, .. } = cells[0];
    let mut deployment = Deployment::start(settings, topology, condition);
    redis.words("FLUSHALL").expect_ok();
    assert_eq!(crate::fixture::load_library(redis).error(), None);
    redis.words(&format!("CONFIG SET proto-max-bulk-len {}", settings.argument_bytes())).expect_ok();
    let mut fixtures: Vec<Verdict<_>> = cells.iter().enumerate().map(|(id, cell)| Ok(fixtures_of(cell, id))).collect();
    let mut writer = deployment.writer();
    // A medium tree gets its pages only after a few writes. The last expiries but one start a checkpoint of what was written
    // during the one before, and the last trim the redo logs.
    for step in [Fixture::writes, Fixture::expiries, Fixture::expiries, Fixture::expiries, Fixture::expiries] {
        for (cell, stored) in cells.iter().zip(&mut fixtures) {
            let commands: Vec<Command> = stored.iter().flatten().flat_map(step).collect();
            if let Err(why) = store(&mut writer, &commands).and_then(|()| store(redis, &commands)) {
                if let Some(crash) = deployment.crash() {
                    return vec![(*cell, Some(crash))];
                }
                *stored = Err(format!("fixture: {why}").into());
            }
        }
        Meter::of(&deployment).read_when_idle();
    }
    drop(writer);
    deployment.enter(condition);
    let mut batch = Batch { reader: deployment.reader(), meter: Meter::of(&deployment), deployment, redis };
    let mut outcomes = Vec::new();
    for (cell, fixtures) in cells.iter().zip(fixtures) {
        // A reply of an unexpected type makes its accessor panic.
        let verdict = catch_unwind(AssertUnwindSafe(|| batch.run_cell(cell, &fixtures?)));
        let failure = verdict.unwrap_or_else(|_| Err("see the panic above".into())).err();
        if let Some(crash) = failure.as_ref().and_then(|_| batch.deployment.crash()) {
            outcomes.push((*cell, Some(crash)));
            return outcomes;
        }
        outcomes.push((*cell, failure.map(|why| why.to_string())));
    }
    let work = batch.meter.read_when_idle();
    if condition == Condition::Cold && cells.len() >= COLD_CELLS_MIN {
        assert!(work.get("record_reads") > 0 && work.get("pages_fetched") > 0, "the nodes were not cold: {work:?}");
    }
    outcomes
}

fn fixtures_of(cell: &Cell, id: usize) -> Vec<Fixture> {
    let shapes = cell.size.shapes(cell.settings).into_iter().enumerate();
    shapes.map(|(trial, shape)| Fixture::new(cell.case, cell.settings, shape, &format!("{id:05}.{trial}"))).collect()
}

/// Sends commands that must succeed.
pub(crate) fn store(client: &mut Client, commands: &[Command]) -> Verdict {
    match wire::pipeline(client, commands)?.iter().find(|reply| reply.error().is_some()) {
        Some(error) => Err(error.to_string().into()),
        None => Ok(()),
    }
}

impl Batch<'_> {
    fn run_cell(&mut self, cell: &Cell, fixtures: &[Fixture]) -> Verdict {
        let mut client = self.deployment.client();
        for client in [&mut client, &mut self.reader, &mut *self.redis] {
            store(client, &[wire::words(&format!("HELLO {}", cell.protocol as u8))])?;
        }
        // Redis bounds the table of LCS by this setting. Annulus has a fixed bound, which needs less than Redis' default.
        let limit = if cell.case.text.starts_with("LCS ") { 512 << 20 } else { cell.settings.argument_bytes() };
        store(self.redis, &[wire::words(&format!("CONFIG SET proto-max-bulk-len {limit}"))])?;
        let mut work = Vec::new();
        for fixture in fixtures {
            work.extend(self.run_trial(cell, fixture, &mut client, fixtures.len() > 1)?);
            for key in &fixture.keys {
                oracle::check_state(&mut self.reader, self.redis, key)
                    .map_err(|why| format!("state of {key}: {why}"))?;
            }
        }
        match work[..] {
            [small, large] => Ok(work::check_growth(cell, small, large)?),
            _ => Ok(()),
        }
    }

    /// Sends the commands and checks their replies. Redis gets those that Annulus has not refused.
    fn run_trial(
        &mut self,
        cell: &Cell,
        fixture: &Fixture,
        annulus: &mut Client,
        counts_work: bool,
    ) -> Verdict<Option<Work>> {
        let count = if cell.mode == Mode::Alone { 1 } else { fixture.shape.commands };
        let commands: Vec<Command> = (0..count).map(|repetition| fixture.command(repetition, self.redis)).collect();
        let is_full = cell.condition == Condition::Full;
        let elements_before = if is_full { oracle::element_count(self.redis, &fixture.keys)? } else { 0 };

        let work_before = counts_work.then(|| self.meter.read_when_idle());
        let replies = wire::send(annulus, cell.mode, &fixture.keys, &commands)?;
        let work = work_before.map(|before| self.meter.read_when_idle().since(before));

        let (mut served, mut served_replies) = (Vec::new(), Vec::new());
        for (command, reply) in commands.into_iter().zip(replies) {
            match differences::required_refusal(cell, &command) {
                Some(error) if is_error(&reply, error) => {}
                Some(error) => return Err(format!("reply: {} instead of the error {error}", brief(&reply)).into()),
                None if let Some(writes) = differences::partial_effect(cell, &command, &reply) => {
                    store(self.redis, &writes)?
                }
                None if differences::is_at_limit(cell, fixture.shape, &command, &reply) => {}
                None => {
                    served.push(command);
                    served_replies.push(reply);
                }
            }
        }
        let mut oracle = Oracle { cell, fixture, annulus, redis: self.redis };
        oracle.check_replies(&served, &served_replies).map_err(|why| format!("reply: {why}"))?;
        if is_full
            && oracle::element_count(self.redis, &fixture.keys)? > elements_before + i64::from(cell.case.is_move())
        {
            return Err("a full node has taken new keys or elements".into());
        }
        Ok(work)
    }
}
