//! A transaction commits between two cuts, and its keys get no new versions until after the second (rule BK7).

use super::*;
use crate::backup::catalog::Catalog;
use crate::backup::cluster::{Client, Cluster};
use crate::backup::delta::Chain;
use crate::bugs;
use crate::commands::backup::wire::TakenCut;
use crate::shard::tests::nodes::node_id;

const TRANSACTION: &str = "MULTI; INCR {06S}a; INCR {06S}b; INCR other; EXEC";
/// It has ended after so many turns.
const TURNS: usize = 24;

/// A connection on which every run gets the same cut, and never ends it.
struct AtCut<'a> {
    reader: Reader<'a>,
    cut: &'a TakenCut,
}

impl Client for AtCut<'_> {
    fn now_ms(&self) -> u64 {
        START_MS
    }

    fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError> {
        if pipeline.key(0) == b"CUT" { Ok(vec![Reply::Bytes(self.cut.encode())]) } else { self.reader.ask(pipeline) }
    }

    fn pace(&mut self, _: usize) {}

    fn pause(&mut self, time: Duration) {
        self.reader.pause(time);
    }
}

impl Cluster for AtCut<'_> {
    fn node(&self) -> &Node {
        self.reader.node()
    }
}

/// Takes a cut on all three nodes between two turns. Only the first two are read.
fn take_cut(fleet: &Fleet) -> TakenCut {
    let id = fleet.nodes[0].node.backups.cuts.next_id(0, 0);
    fleet.nodes.iter().for_each(|node| assert!(node.node.backups.cuts.confirm(id, u64::MAX / 2)));
    let replicas = (0..1024).map(|partition| (partition, (0..2).map(node_id).collect())).collect();
    let flushed_to = fleet.nodes[0].node.view.get().dead;
    TakenCut { id, unix_ms: START_MS, flushed_to, nearest: node_id(0), partitions: 1024, replicas }
}

/// Makes a run of a cut, and returns its keys. With a chain, that run is a delta.
fn run_at(fleet: &mut Fleet, cut: &TakenCut, backups: &mut Backups, chain: Option<Chain>) -> (Keys, Option<Chain>) {
    backups.now_ms += 1;
    let id = RunId { began_ms: backups.now_ms, random: 7 };
    let facts = schedule::facts_of(&fleet.nodes[0].node);
    let at = (0, fleet.nodes[0].connect(0));
    let reader = Reader { fleet, at, now_ms: START_MS, bug: None, loses_cuts: false, meanwhile: &mut |_| {} };
    let client = &mut AtCut { reader, cut };
    let chain = if let Some(chain) = chain {
        Some(chain.add_delta(&backups.store, client, id, Duration::ZERO, || facts).unwrap())
    } else {
        let run = Run::begin(&backups.store, id, facts, 1, RunMode::Incremental).unwrap();
        Some(Chain::begin(run.complete(client, Duration::ZERO, Run::work).unwrap()).expect("the run is consistent"))
    };
    (backups.keys(Catalog::list(&backups.store).unwrap().open(id).unwrap().manifest()), chain)
}

/// Whether a run that builds on the cut of one turn earlier always has the same keys as one that builds on nothing.
fn later_run_is_whole(is_delta: bool) -> bool {
    (0..TURNS).all(|turns| {
        let mut fleet = Fleet::new(3, 1);
        write(&mut fleet, 2, TRANSACTION);
        let client = fleet.nodes[2].connect(0);
        fleet.nodes[2].say(client, TRANSACTION);
        (0..turns).for_each(|_| _ = fleet.turn());
        let first = take_cut(&fleet);
        fleet.turn();
        let second = take_cut(&fleet);
        fleet.nodes.iter().for_each(|node| node.node.backups.cuts.keep_changes(first.id, u64::MAX));
        // The coordinator cannot clean up.
        fleet.silent.insert(2);
        let mut backups = Backups::new();
        let (_, chain) = run_at(&mut fleet, &first, &mut backups, None);
        let chain = if is_delta { chain } else { None };
        let (later, _) = run_at(&mut fleet, &second, &mut backups, chain);
        let (expected, _) = run_at(&mut fleet, &second, &mut Backups::new(), None);
        later == expected
    })
}

#[test]
fn a_key_with_an_intent_is_read_again_by_the_next_run() {
    for (is_delta, bug) in [(false, bugs::INTENT_IS_NOT_READ_AGAIN), (true, bugs::DELTA_FORGETS_INTENTS)] {
        assert!(later_run_is_whole(is_delta));
        let _on = bug.switch_on();
        assert!(!later_run_is_whole(is_delta), "{bug:?}");
    }
}
