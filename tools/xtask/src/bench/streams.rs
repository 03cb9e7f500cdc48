//! The suite `streams`: the cost of XADD relative to RPUSH, on a short and on a long collection.
//!
//! Invariant: an error reply fails the run, and each collection ends with the length that it began with.

use super::results::Metric::{CpuUs, Throughput};
use super::results::{Results, Run, Table, Values};
use super::runner::{Context, contestant, disturbance, remove, spent, summary};
use super::server::{Product, Server, Setup};
use super::table::ratio;
use super::verdict::at_most;
use std::time::{Duration, Instant};
use support::resp::{Client, Reply, encode};

const RPUSH: &str = "RPUSH";
const XADD: &str = "XADD";
const VALUE_BYTES: usize = 64;
/// The appends between two trims. Each pipeline depth divides it.
const STEP: usize = 500;
const DEPTHS: [usize; 2] = [1, 50];
/// The target, as CPU time relative to RPUSH.
const RATIO_MAX: f64 = 1.3;

/// A server with one list or stream.
struct Appender {
    name: &'static str,
    server: Server,
    client: Client,
    entries: usize,
    append: String,
    trim: String,
    length: &'static str,
}

pub(crate) fn run(context: &Context) -> (Table, Result<(), String>) {
    let setups = [RPUSH, XADD].map(|name| Setup::new(name, Product::Annulus, &["--durability", "sync"]));
    let mut table = Table {
        title: "Appends to one key on one node, each on disk before its reply".into(),
        contestants: setups.iter().map(contestant).collect(),
        pairs: vec![(XADD.into(), RPUSH.into())],
        columns: vec![Throughput, CpuUs],
        runs: Vec::new(),
        notes: vec![format!(
            "One connection appends values of {VALUE_BYTES} bytes. After each {STEP}, an LTRIM or XTRIM restores the \
             length; its time is included."
        )],
    };
    let lengths = [1000, if context.options.quick { 100_000 } else { 10_000_000 }];
    let result = lengths.into_iter().try_for_each(|entries| compare(context, &setups, entries, &mut table));
    (table, result)
}

fn compare(context: &Context, setups: &[Setup], entries: usize, table: &mut Table) -> Result<(), String> {
    let start = |setup| Appender::start(context, setup, entries);
    let mut appenders = setups.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    for round in 1..=context.options.rounds {
        for depth in DEPTHS {
            for appender in &mut appenders {
                let case = format!("{entries} entries, P{depth}");
                let (values, remarks) = appender.measure(depth, Duration::from_secs(context.options.seconds.into()))?;
                println!("  {case} · {} · round {round}: {}", appender.name, summary(&values));
                table.runs.push(Run { case, contestant: appender.name.into(), round, values, remarks });
            }
        }
    }
    appenders.into_iter().try_for_each(|appender| appender.server.stop())?;
    remove(context.scratch)
}

impl Appender {
    fn start(context: &Context, setup: &Setup, entries: usize) -> Result<Self, String> {
        let server = Server::start(context.programs, setup, &context.scratch.join(setup.name))?;
        let mut client = Client::try_connect(server.port()).map_err(|error| error.to_string())?;
        let value = "v".repeat(VALUE_BYTES);
        let (append, trim, length) = match setup.name {
            RPUSH => (format!("RPUSH k {value}"), format!("LTRIM k -{entries} -1"), "LLEN k"),
            _ => (format!("XADD k * f {value}"), format!("XTRIM k MAXLEN {entries}"), "XLEN k"),
        };
        for _ in 0..entries / STEP {
            pipeline(&mut client, &append, STEP)?;
        }
        Ok(Self { name: setup.name, server, client, entries, append, trim, length })
    }

    fn measure(&mut self, depth: usize, duration: Duration) -> Result<(Values, Vec<String>), String> {
        let (before, started) = (self.server.cpu()?, Instant::now());
        let mut appends = 0.0;
        while started.elapsed() < duration {
            for _ in 0..STEP / depth {
                pipeline(&mut self.client, &self.append, depth)?;
            }
            pipeline(&mut self.client, &self.trim, 1)?;
            appends += STEP as f64;
        }
        let (after, seconds) = (self.server.cpu()?, started.elapsed().as_secs_f64());
        let length = pipeline(&mut self.client, self.length, 1)?;
        if length != Reply::Integer(self.entries as i64) {
            return Err(format!("{} gives {length}, not {}", self.length, self.entries));
        }
        let cpu_us = spent(&before, &after) as f64 / 1000.0 / appends;
        let values = Values::from([(Throughput, appends / seconds), (CpuUs, cpu_us)]);
        Ok((values, Vec::from_iter(disturbance(&before, &after, seconds))))
    }
}

/// Sends a command so many times at once, and returns the last reply.
fn pipeline(client: &mut Client, command: &str, count: usize) -> Result<Reply, String> {
    let mut bytes = Vec::new();
    encode(&mut bytes, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    client.send(&bytes.repeat(count)).map_err(|error| format!("{command}: {error}"))?;
    (0..count).try_fold(Reply::NullBulk, |_, _| match client.read_reply() {
        Ok(Reply::Error(error)) => Err(format!("{command}: {error}")),
        reply => reply.map_err(|error| format!("{command}: {error}")),
    })
}

/// Judges the results against the target.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let Some(table) = results.tables.first() else { return Vec::new() };
    let mut lines = Vec::new();
    for case in table.cases() {
        let found = ratio(table, case, (XADD, RPUSH), CpuUs).map(|spread| spread.median);
        lines.push(at_most(&format!("{case}: CPU of XADD over that of RPUSH"), found, RATIO_MAX));
    }
    lines
}
