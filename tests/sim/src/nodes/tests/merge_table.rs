//! Every row of the manual's table of concurrent writes, with either side as the majority.

use super::keyspaces::with_keyspaces;
use super::scripted::Outcome;
use crate::nodes::carts::merge_table::{BY_CLOCK, CAUSAL, EXPIRING};

fn check_all_rows(siblings_max: usize) -> Outcome {
    let (mut world, _) = with_keyspaces(&["cart: preset cart"]);
    for core in world.machines.iter_mut().flat_map(|machine| &mut machine.process).flat_map(|it| &mut it.cores) {
        core.shard.as_mut().unwrap().limit_siblings(siblings_max);
    }
    let rows = CAUSAL.iter().chain(BY_CLOCK).chain(EXPIRING);
    world.check_merge_table(&rows.flat_map(|row| [(row, 0), (row, 1)]).collect::<Vec<_>>())
}

#[test]
fn the_table_holds_whichever_side_has_the_majority() -> Outcome {
    check_all_rows(64)
}

#[test]
#[ignore = "slow"]
fn the_table_holds_past_the_sibling_limit() -> Outcome {
    check_all_rows(1)
}
