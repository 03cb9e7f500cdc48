//! Extreme and malformed arguments. Any reply will do, but every command gets one and no node ends.

use annulus::commands::table::{Group, Row, flag};
use support::random::Random;

use crate::cases::{self, CASES};
use crate::cell::{Condition, Mode, Topology};
use crate::deployment::Deployment;
use crate::fixture::Fixture;
use crate::sizes::{Settings, Shape};
use crate::wire::{self, Command, command};

/// The ends of the ranges of integers, times and floats, and texts that nearly parse.
const EXTREMES: &str = "0 1 -1 255 256 65535 65536 2147483647 -2147483648 4294967295 4294967296 281474976710656 \
    9223372036854775 4611686018427387904 9223372036854775807 -9223372036854775807 -9223372036854775808 \
    18446744073709551615 1e308 1e-320 0x1p2147483647 inf -inf nan -0 ( [ #1152921504606846975 i64 \\ é\r\n ";
/// One more than the longest key.
const LONG_BYTES: usize = 1 << 16;

/// Commands that end or change the connection, the node or its files on purpose, or wait without limit.
const SPARED: &str = "shutdown quit reset hello auth multi exec discard flushall flushdb wait dyn.admin dyn.consistency \
    monitor client|kill client|reply client|pause config|set acl|setuser acl|deluser";

fn extreme(random: &mut Random) -> Vec<u8> {
    let all: Vec<&str> = EXTREMES.split(' ').collect();
    match all.get(random.below(all.len() as u64 + 1) as usize) {
        Some(text) => Vec::from(*text),
        None => vec![b'9'; LONG_BYTES - random.below(2) as usize],
    }
}

/// An option from the command's syntax, or an extreme.
fn argument(random: &mut Random, row: &Row) -> Vec<u8> {
    let options: Vec<&str> = row.syntax.split(|c: char| !c.is_ascii_uppercase()).filter(|it| !it.is_empty()).collect();
    if options.is_empty() || random.one_in(2) {
        return extreme(random);
    }
    options[random.below(options.len() as u64) as usize].into()
}

/// Replaces, adds or removes some arguments behind the name.
fn mutate(random: &mut Random, row: &Row, mut command: Command) -> Command {
    let first = row.name.split('|').count();
    for _ in 0..=random.below(2) {
        let at = first + random.below((command.len() - first + 1) as u64) as usize;
        match random.below(8) {
            _ if at == command.len() => command.extend([argument(random, row), extreme(random)]),
            0 => drop(command.remove(at)),
            1 => command.insert(at, argument(random, row)),
            _ => command[at] = extreme(random),
        }
    }
    command
}

fn expect_reply(deployment: &mut Deployment, mode: Mode, keys: &[String], commands: &[Command]) {
    if let Err(error) = wire::send(&mut deployment.client(), mode, keys, commands) {
        let show = |argument: &Vec<u8>| argument[..argument.len().min(40)].escape_ascii().to_string();
        let shown: Vec<Vec<String>> = commands.iter().map(|command| command.iter().map(show).collect()).collect();
        panic!("seed {}, {mode:?}: {shown:?}: {error}\n{}", crate::seed(), deployment.crash().unwrap_or_default());
    }
}

fn send_data_commands(deployment: &mut Deployment, random: &mut Random, round: usize) {
    let mut writer = deployment.writer();
    for (number, case) in CASES.iter().enumerate() {
        let shape = Shape { count: if random.one_in(2) { 5 } else { 30 }, ..Shape::SMALL };
        let fixture = Fixture::new(case, Settings::Small, shape, &format!("{round}.{number}"));
        wire::pipeline(&mut writer, &fixture.writes()).expect("the node answers");
        let valid = fixture.command(0, &mut writer);
        // Only outside a transaction or a script would a pop wait for its extreme timeout.
        let modes = if case.row().has(flag::BLOCKING) { &Mode::ALL[2..] } else { &Mode::ALL[1..] };
        for &mode in modes {
            let count = if mode == Mode::Multi { 2 } else { 6 };
            let commands: Vec<Command> = (0..count).map(|_| mutate(random, case.row(), valid.clone())).collect();
            expect_reply(deployment, mode, &fixture.keys[..1], &commands);
        }
    }
}

fn send_other_commands(deployment: &mut Deployment, random: &mut Random) {
    let is_spared = |row: &Row| {
        let subscribes = row.group == Group::Pubsub && row.has(flag::NOSCRIPT);
        subscribes || SPARED.split(' ').any(|name| row.name.starts_with(name))
    };
    for row in cases::served_rows().filter(|row| !cases::is_data_command(row) && !is_spared(row)) {
        let mut shortest = wire::words(&row.title());
        shortest.resize(shortest.len().max(row.arity.unsigned_abs().into()), "0".into());
        let mut commands: Vec<Command> = (0..6).map(|_| mutate(random, row, shortest.clone())).collect();
        commands.extend([command!["MULTI"], shortest.clone(), shortest, command!["EXEC"]]);
        expect_reply(deployment, Mode::Pipeline, &[], &commands);
    }
}

#[test]
#[ignore = "slow"]
fn matrix_of_extreme_arguments_ends_no_node() {
    let mut random = Random::new(crate::seed());
    for topology in [Topology::TwoCores, Topology::ThreeNodes] {
        let mut deployment = Deployment::start(Settings::Small, topology, Condition::Warm);
        for round in 0..if crate::is_full_run() { 4 } else { 1 } {
            send_data_commands(&mut deployment, &mut random, round);
            send_other_commands(&mut deployment, &mut random);
        }
        // Recovery reads whatever these commands have stored.
        deployment.enter(Condition::Cold);
        assert_eq!(deployment.crash(), None);
    }
}
