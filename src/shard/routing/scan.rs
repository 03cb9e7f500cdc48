//! Walks the keys of a cluster in steps, in the order of the partitions: for SCAN, and for FLUSHDB.
//!
//! [`BaseScan`] chooses each step, and decides when a walk has found enough. A step of SCAN is a [`Listing`] of all
//! replicas.
//!
//! Invariant: a walk has one step in flight, and each step moves it on.

use std::sync::Arc;

use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::dispatch::{Dispatch, DispatchResult};
use super::key_query::{KeyList, Query, Step};
use super::listing::Listing;
use crate::commands::table::Row;
use crate::commands::{Args, scan_options};
use crate::limits;
use crate::node::view::coverage::{BaseScan, Coverage, Extent, Position, ScanStep};
use crate::peers::core_inbox::PeerCore;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{ErrorReply, Io};

/// The result of one step.
pub(super) struct StepResult {
    keys: KeyList,
    /// The position at which the next step begins.
    reached: Position,
    /// The keys that count against the SCAN's COUNT.
    examined: usize,
    /// A replica has not answered, although the step has had its quorum.
    has_failed_replica: bool,
}

impl StepResult {
    pub(super) fn new(step: Step, keys: KeyList, reached: Position, has_failed_replica: bool) -> Self {
        // A step that stopped before its end has used up its count.
        let examined = if reached == Position::at(step.end) { keys.len() } else { step.count.max(keys.len()) };
        Self { keys, reached, examined, has_failed_replica }
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// SCAN in a cluster.
    pub(super) fn route_wide_scan(&mut self, row: &'static Row, args: Args<'_>, position: Position) -> DispatchResult {
        let options = scan_options::parse(args).expect("it was parsed for its cursor");
        self.check_sendable(1, args)?;
        let extent = self.extent();
        let (coverage, only_node) = if extent == Extent::Cluster {
            (self.cluster_coverage()?, None)
        } else {
            (Arc::clone(self.core.cluster.coverage().all()), Some(self.core.cluster.view.own))
        };
        let mut scan = BaseScan::new(position, only_node, options.count);
        if extent == Extent::Core {
            scan.only_core = Some(self.core.number);
        }
        let query = Query { of_type: scan_options::wanted_type(args), ..self.query(options.pattern) };
        let mut first = None;
        if let ScanStep::Ask { from, end, count, .. } = scan.next(&coverage) {
            // The first step is planned here, so that a SCAN without a quorum counts as rejected, not as failed.
            first = Some(Listing::of_step(&self.core.view_for_jobs(), query.clone(), Step { from, end, count })?);
        }
        self.spawn(row.name, scan_all_replicas(self.core.jobs.io(), query, scan, coverage, first));
        Ok(())
    }
}

/// The coverage stays that of the SCAN's beginning. The next SCAN takes the current one.
async fn scan_all_replicas(
    io: Io,
    query: Query,
    scan: BaseScan,
    coverage: Arc<Coverage>,
    mut first: Option<Listing>,
) -> JobResult {
    let list_step = async |_, step| {
        let listing = match first.take() {
            Some(listing) => listing,
            None => Listing::of_step(&io.view(), query.clone(), step)?,
        };
        listing.run_step(&io).await
    };
    let (keys, cursor) = walk(scan, &coverage, list_step).await?;
    let mut reply = Vec::new();
    writer::array_header(&mut reply, 2);
    writer::bulk(&mut reply, cursor.to_string().as_bytes());
    keys.write(&mut reply);
    Ok(reply)
}

/// Lists step after step, and returns the keys and the cursor that a client would get. `list_step` is also given the core
/// that covers the step.
pub(super) async fn walk(
    mut scan: BaseScan,
    coverage: &Coverage,
    mut list_step: impl AsyncFnMut(PeerCore, Step) -> Result<StepResult, ErrorReply>,
) -> Result<(KeyList, u64), ErrorReply> {
    let mut keys = KeyList::default();
    loop {
        let (peer, step) = match scan.next(coverage) {
            ScanStep::Ask { core, from, end, count } => (core, Step { from, end, count }),
            ScanStep::Done { cursor } => return Ok((keys, cursor)),
        };
        let listed = list_step(peer, step).await?;
        scan.on_answer(listed.reached, listed.examined);
        keys.append(&listed.keys);
        // Further steps would wait for the same replica.
        if listed.has_failed_replica || keys.bytes() >= limits::SCAN_STEP_BYTES {
            scan.stop();
        }
    }
}
