//! Reads a cluster's slot map again, on a separate thread, so that a silent node delays no request.
//!
//! Invariant: a healthy cluster is never asked, because CLUSTER SLOTS would show in the tail latency.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::endpoints::Endpoints;
use crate::load::Load;

/// How often the map is read while a former primary has no slots, to notice its return.
const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// One worker's queries of the slot map.
#[derive(Default)]
pub(crate) struct SlotRefresh {
    query: Option<JoinHandle<Option<Endpoints>>>,
    asked_at: Option<Instant>,
    attempts: usize,
}

impl SlotRefresh {
    /// Returns the map that a query has read, or starts a query if the load's map may be stale.
    pub(crate) fn poll(&mut self, load: &mut Load, now_ns: u64) -> Option<Endpoints> {
        if self.query.is_some() {
            return self.query.take_if(|query| query.is_finished())?.join().expect("a panic ends the process");
        }
        let was_redirected = std::mem::take(&mut load.was_redirected);
        let endpoints = load.endpoints();
        let all = 0..endpoints.addresses().len();
        let primaries = all.clone().filter(|endpoint| endpoints.is_primary(*endpoint));
        let (healthy, suspect): (Vec<_>, Vec<_>) = primaries.partition(|endpoint| load.is_healthy(*endpoint, now_ns));
        let may_have_returned =
            healthy.len() < all.len() && self.asked_at.is_none_or(|at| at.elapsed() > RETURN_INTERVAL);
        if was_redirected || may_have_returned || !suspect.is_empty() {
            let candidates = if healthy.is_empty() { all.collect() } else { healthy };
            let asked = candidates[self.attempts % candidates.len()];
            let endpoints = endpoints.clone();
            self.attempts += 1;
            self.asked_at = Some(Instant::now());
            self.query = Some(std::thread::spawn(move || endpoints.refreshed(asked).ok()));
        }
        None
    }
}
