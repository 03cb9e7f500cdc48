//! Queues are bounded: a core's work in flight never exceeds its limits, and is zero once the cluster is quiescent.

use annulus_cluster::base::limits::{Limits, WINDOW_GROWTH_MAX};

use super::{Promise, Violation};
use crate::node::Load;

/// Checks a core's work in flight against its limits. Returns 1, the number of checks.
pub fn check(node: usize, core: u16, load: Load, limits: &Limits, targets: usize) -> Result<u64, Violation> {
    let most = [
        ("requests", load.requests, limits.requests_max),
        ("operations for others", load.operations, limits.replica_operations_max),
        ("hints that it hands over", load.hints_in_flight, limits.hints_in_flight_max * WINDOW_GROWTH_MAX * targets),
        ("exchanges", load.exchanges, limits.exchanges_max * WINDOW_GROWTH_MAX + limits.errands_max),
    ];
    match most.into_iter().find(|(_, has, most)| has > most) {
        None => Ok(1),
        Some((what, has, most)) => {
            let text = format!("core {core} of n{node} has {has} {what} under way, at most {most} are allowed");
            Err(Violation::new(Promise::Bounded, None, text))
        }
    }
}

/// Checks that a core is idle once requests have stopped.
pub fn check_idle(node: usize, core: u16, load: Load) -> Result<u64, Violation> {
    // Anti-entropy runs even without requests.
    if (Load { exchanges: 0, ..load }) == Load::default() {
        return Ok(1);
    }
    let text = format!("all is quiet, and core {core} of n{node} still has {load:?} under way");
    Err(Violation::new(Promise::Bounded, None, text))
}
