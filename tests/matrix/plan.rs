//! Chooses the cells of a run from a seed, and groups them into batches.

use std::collections::{BTreeMap, BTreeSet};

use annulus::commands::table::flag;
use support::random::Random;

use crate::cases::{CASES, Case};
use crate::cell::{Cell, Condition, Mode, Protocol, Topology};
use crate::deployment::FULL_CORE_BYTES;
use crate::differences;
use crate::sizes::{Settings, Size, Threshold};

/// Cells that have shown a fault. They are part of every run.
const REGRESSIONS: &[&str] = &[
    "SINTER @small-set @set, Small, Above(LargestRecord), TwoCores, Alone, Warm, Resp2",
    "EXPIRE @hash 5000, Small, Below(Packed), OneCore, Alone, Full, Resp2",
    "MGET @string @string, Small, Above(Argument), TwoCores, Script, Warm, Resp3",
    "SETNX @none $new, Small, Above(Packed), ThreeNodes, Alone, Full, Resp2",
    "ZUNIONSTORE @zset 1 @zset WEIGHTS 2, Small, TenfoldValues, OneCore, Pipeline, Full, Resp2",
    "PERSIST @set, Small, Below(Packed), ThreeNodes, Alone, Full, Resp2",
    "SINTER @small-set @set, Small, TenfoldValues, OneCore, Alone, Warm, Resp2",
    "HSET @hash $new 1, Small, TenfoldCommands, OneCore, Multi, Warm, Resp2",
    "SUBSTR @string -5 -1, Default, TenfoldValues, ThreeNodes, Script, Cold, Resp2",
    "DYN.DEL @string, Small, Absent, OneCore, Alone, Full, Resp3",
    "XCLAIM @stream g bob 0 $half $count FORCE, Small, TenfoldValues, ThreeNodes, Pipeline, Cold, Resp3",
];

/// Bytes of the fixtures of one batch.
const BATCH_BYTES: usize = 200 << 20;
/// The same for nodes that must not be full before their ballast is stored.
const FULL_BATCH_BYTES: usize = FULL_CORE_BYTES / 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Small settings only. Every case runs on a packed and on a paged value, and some at each other size.
    Sample,
    /// Every case runs at each size up to 1 MiB, and some at the larger ones.
    Full,
    EveryCase,
}

/// How many of the cases run at a size.
fn case_count(extent: Extent, settings: Settings, size: Size) -> usize {
    const ALL: usize = usize::MAX;
    let is_at = |threshold| size == Size::Below(threshold) || size == Size::Above(threshold);
    match (extent, settings, size.bytes(settings) >> 10) {
        // Thousands of commands would exceed the time limit of a script.
        (_, Settings::Default, _) if extent == Extent::Sample || size == Size::TenfoldCommands => 0,
        (Extent::Sample, _, _) if is_at(Threshold::Packed) => ALL,
        (Extent::Sample, _, ..512) => 12,
        (Extent::Sample, _, ..2048) => 4,
        (Extent::Sample, _, _) => 1,
        // Small pages make deep trees, and the small limit of an argument is also the size of a batch between cores.
        (_, Settings::Small, kib) if kib < 32 || is_at(Threshold::Argument) => ALL,
        (_, Settings::Small, _) => 0,
        (Extent::Full, Settings::Default, 512..) => 16,
        (_, Settings::Default, _) => ALL,
    }
}

/// Whether a case can show something at a size that it does not show on small values.
fn depends_on(case: &Case, size: Size) -> bool {
    match size {
        Size::TenfoldCommands => {
            !case.is_linear && case.row().writes() && !case.row().has(flag::BLOCKING) && case.keys().len() == 1
        }
        _ => true,
    }
}

fn is_worth_running(cell: &Cell) -> bool {
    let bytes = cell.size.bytes(cell.settings);
    match cell.size {
        Size::TenfoldCommands if cell.mode == Mode::Alone => false,
        _ if cell.condition == Condition::Full && bytes > FULL_BATCH_BYTES => false,
        _ => bytes <= 512 || differences::unserved(cell).is_none(),
    }
}

fn pick<T: Copy>(random: &mut Random, values: &[T]) -> T {
    values[random.below(values.len() as u64) as usize]
}

fn draw(random: &mut Random, case: &'static Case, settings: Settings, size: Size) -> Cell {
    loop {
        let cell = Cell {
            case,
            settings,
            size,
            topology: pick(random, &Topology::ALL),
            mode: pick(random, &Mode::ALL),
            condition: pick(random, &Condition::ALL),
            protocol: pick(random, &Protocol::ALL),
        };
        if is_worth_running(&cell) {
            return cell;
        }
    }
}

pub(crate) fn cells(seed: u64, extent: Extent) -> Vec<Cell> {
    let mut random = Random::new(seed);
    let mut cells: Vec<Cell> = REGRESSIONS.iter().copied().map(Cell::parse).collect();
    for settings in Settings::ALL {
        for size in Size::all() {
            let mut cases: Vec<&Case> = CASES.iter().filter(|case| depends_on(case, size)).collect();
            cases.sort_by_cached_key(|_| random.bits());
            let chosen = cases.into_iter().take(case_count(extent, settings, size));
            cells.extend(chosen.map(|case| draw(&mut random, case, settings, size)));
        }
    }
    cells
}

/// Groups cells that can share their nodes.
pub(crate) fn batches(cells: &[Cell]) -> Vec<Vec<Cell>> {
    let mut batches = Vec::new();
    let mut open: BTreeMap<_, (Vec<Cell>, usize)> = BTreeMap::new();
    for cell in cells {
        let (batch, bytes) = open.entry((cell.topology, cell.condition, cell.settings)).or_default();
        batch.push(*cell);
        *bytes += cell.size.bytes(cell.settings);
        if *bytes > if cell.condition == Condition::Full { FULL_BATCH_BYTES } else { BATCH_BYTES } {
            batches.push(std::mem::take(batch));
            *bytes = 0;
        }
    }
    batches.extend(open.into_values().map(|(batch, _)| batch).filter(|batch| !batch.is_empty()));
    batches
}

#[test]
fn matrix_sample_covers_every_case_and_every_value_of_each_dimension() {
    let cells = cells(crate::seed(), Extent::Sample);
    let distinct = |part: fn(&Cell) -> String| cells.iter().map(part).collect::<BTreeSet<_>>().len();
    assert_eq!(distinct(|cell| cell.case.text.to_owned()), CASES.len());
    assert_eq!(distinct(|cell| format!("{:?}", cell.size)), Size::all().len());
    let combinations = Topology::ALL.len() * Mode::ALL.len() * Condition::ALL.len();
    assert_eq!(distinct(|cell| format!("{:?}", (cell.topology, cell.mode, cell.condition))), combinations);
    assert_eq!(distinct(|cell| format!("{:?}", cell.protocol)), Protocol::ALL.len());
    assert!(cells.iter().all(|cell| Cell::parse(&cell.to_string()) == *cell));
}
