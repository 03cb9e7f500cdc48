//! Counted work, and the check that it grows no faster than the input.

use annulus::commands::table::Promise;
use support::figures::Figures;
use support::resp::Client;

use crate::cell::{Cell, Condition, Mode, Topology};
use crate::deployment::{CORE_TAGS, Deployment};
use crate::sizes::{Settings, Size};

/// Fields of INFO. Each has the amount that one command may take whatever its input, as for a checkpoint that is due.
const COUNTERS: [(&str, u64); 9] = [
    ("core_collection_copied_bytes", 256),
    ("core_collection_visited_pages", 16),
    ("pages_fetched", 8),
    ("pages_written", 8),
    ("paxos_rounds", 16),
    ("record_reads", 16),
    ("log_written_bytes", 64 << 10),
    ("link_sent_bytes", 16 << 10),
    ("pages_freed", 0),
];
/// The sweeper and heartbeats raise the counters from this one on, also on idle nodes.
const FIRST_RESTLESS_COUNTER: usize = 5;
const READINGS_MAX: usize = 100;
/// The nodes count as idle after so many equal readings.
const EQUAL_READINGS: usize = 4;

/// The most growth of linear work. Trees get deeper too; quadratic work grows up to 100-fold.
fn linear_growth_max(cell: &Cell, counter: &str) -> u64 {
    // Such a hash has two trees. Both get twice as deep, and the command runs again for each level that it loads.
    let names_many_fields = cell.case.text.contains("@expiring") && cell.case.text.contains("$olds");
    if names_many_fields && counter == "core_collection_visited_pages" { 60 } else { 30 }
}

/// The most growth of logarithmic work. Linear work grows 10-fold.
fn logarithmic_growth_max(cell: &Cell) -> u64 {
    // A tree of small pages gets twice as deep, and a cold command runs again for each level.
    if cell.settings == Settings::Small || cell.condition == Condition::Cold { 6 } else { 3 }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work([u64; COUNTERS.len()]);

impl Work {
    pub(crate) fn since(self, before: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] - before.0[at]))
    }

    pub(crate) fn get(self, name: &str) -> u64 {
        self.0[COUNTERS.iter().position(|(known, _)| *known == name).expect("a known counter")]
    }
}

/// A connection to each core of each node.
pub(crate) struct Meter(Vec<Vec<Client>>);

impl Meter {
    pub(crate) fn of(deployment: &Deployment) -> Self {
        let nodes = deployment.nodes.iter();
        Self(nodes.map(|node| (0..node.cores).map(|core| Client::connect(node.core_port(core))).collect()).collect())
    }

    /// The work so far, once checkpoints have stopped adding to it. Background work that goes on is counted.
    pub(crate) fn read_when_idle(&mut self) -> Work {
        let (mut last, mut equal) = (self.read(), 0);
        // A checkpoint's messages that are under way arrive before this read ends.
        let round_trip = format!("DYN.GET {}absent R {}", CORE_TAGS[1], self.0.len());
        for _ in 0..READINGS_MAX {
            self.0[0][0].words(&round_trip);
            let before = std::mem::replace(&mut last, self.read());
            let is_equal = before.0[..FIRST_RESTLESS_COUNTER] == last.0[..FIRST_RESTLESS_COUNTER];
            equal = if is_equal { equal + 1 } else { 0 };
            if equal == EQUAL_READINGS {
                break;
            }
        }
        last
    }

    fn read(&mut self) -> Work {
        let mut work = Work::default();
        for cores in &mut self.0 {
            // INFO publishes the counters of its core, so the last reply has the node's current sums.
            let figures: Vec<Figures> = cores.iter_mut().map(Figures::of).collect();
            for (sum, (name, _)) in work.0.iter_mut().zip(COUNTERS) {
                let counted = if name.starts_with("core_") { figures.len() } else { 1 };
                *sum += figures.iter().rev().take(counted).map(|figures| figures.get(name)).sum::<u64>();
            }
        }
        work
    }
}

/// A Paxos round loads its key's record from the first acceptor. After a restart no node knows that the record is
/// committed, so the round also writes it again (rule S18).
fn moves_whole_string(cell: &Cell, counter: &str) -> bool {
    let takes_round =
        cell.mode == Mode::Script || matches!(cell.case.row().promise, Some(Promise::Exact | Promise::Delete));
    let counts_record =
        counter == "link_sent_bytes" || counter == "log_written_bytes" && cell.condition == Condition::Cold;
    cell.topology == Topology::ThreeNodes && cell.case.text.contains("@string") && takes_round && counts_record
}

/// Compares the work of a cell's two trials.
pub(crate) fn check_growth(cell: &Cell, small: Work, large: Work) -> Result<(), String> {
    let is_linear = cell.case.is_linear || cell.size == Size::TenfoldCommands;
    let commands = cell.size.shapes(cell.settings)[0].commands as u64;
    let page_bytes = cell.settings.page_bytes() as u64;
    // Only a checkpoint writes and frees pages, and the small trial may end before one is due. The large one then gets
    // a fixed amount of work for each such page.
    let pages_max = 4 * cell.size.shapes(cell.settings)[1].bytes() as u64 / page_bytes;
    let only_in_large = |name| if is_linear && small.get(name) == 0 { large.get(name).min(pages_max) } else { 0 };
    // A member may leave a short redo log to another writer of the key.
    let written = if cell.topology == Topology::ThreeNodes { only_in_large("pages_written") } else { 0 };
    let pages = only_in_large("pages_freed") + written;
    for (name, fixed) in COUNTERS {
        let (fixed, of_checkpoint) = match name {
            // The sweeper frees the pages of earlier cells too.
            "pages_freed" => continue,
            // A full node undoes the edit that it refuses, with any split.
            "core_collection_copied_bytes" if cell.condition == Condition::Full => ((2 * fixed).max(8 * page_bytes), 0),
            "core_collection_copied_bytes" => (fixed.max(8 * page_bytes), 0),
            "pages_written" => (fixed, written),
            "paxos_rounds" => (fixed, pages),
            "link_sent_bytes" => (fixed, pages * (2 * page_bytes + 1024)),
            _ => (fixed, 0),
        };
        let growth_max = match is_linear || moves_whole_string(cell, name) {
            true => linear_growth_max(cell, name),
            false => logarithmic_growth_max(cell),
        };
        let (small, large) = (small.get(name), large.get(name));
        if large > growth_max * small.max(commands * fixed) + of_checkpoint {
            return Err(format!("work: {name} grows from {small} to {large}, more than {growth_max}-fold"));
        }
    }
    Ok(())
}
