//! SCAN over several cores or nodes. It walks the keys in steps, in the order of the partitions.
//!
//! In a cluster, [`BaseScan`] chooses where each step begins, and decides when the walk has found enough. A step is a
//! [`Listing`] of all replicas. While steps find too few keys they grow, so that a small database needs one SCAN.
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
use crate::node::view::coverage::{BaseScan, Coverage, CursorForm, Extent, Position, ScanStep};
use crate::peers::core_inbox::PeerCore;
use crate::shard::execution::scan::step_until;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{ErrorReply, Io};

/// Each further step of a SCAN of the whole cluster covers so many times as many partitions.
const STEP_GROWTH: u32 = 8;

/// The result of one SCAN.
pub(super) struct Page {
    pub(super) keys: KeyList,
    /// The cursor that a client would get.
    pub(super) cursor: u64,
}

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
    /// SCAN.
    #[inline(never)]
    pub(super) fn route_cursor(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let options = scan_options::parse(args)?;
        let position = Position::from_cursor(options.cursor, self.core.map.partitions(), CursorForm::Client)
            .ok_or("ERR invalid cursor")?;
        self.count_pattern(options.pattern.unwrap_or_default());
        let query = || Query { of_type: scan_options::wanted_type(args), ..self.query(options.pattern) };
        if !self.core.cluster.is_standalone() {
            self.check_sendable(1, args)?;
            return self.route_wide_scan(row, query(), position, options.count);
        }
        let partition = u16::try_from(position.partition).expect("partitions are at most 16384");
        let map = &self.core.map;
        if self.extent() == Extent::Core {
            // On a core's port the walk ends with that core's partitions.
            let core = if options.cursor == 0 { self.core.number } else { map.core_of(partition) };
            let to = self.requester.reserve();
            self.give(core, row, step_until(map.owned(core).end), args, to);
        } else if options.cursor == 0 && map.cores() > 1 {
            // Only the first SCAN pays for a job, so that it can return all of a small database.
            self.spawn(row.name, reply(scan_cores(self.core.jobs.io(), query(), position, options.count)));
        } else {
            let to = self.requester.reserve();
            self.give(map.core_of(partition), row, partition, args, to);
        }
        Ok(())
    }

    /// SCAN in a cluster.
    fn route_wide_scan(&mut self, row: &'static Row, query: Query, from: Position, count: usize) -> DispatchResult {
        let extent = self.extent();
        let mut walk = if extent == Extent::Cluster {
            Walk::of_cluster(query, self.core.cluster.listing_coverage()?, from, count)
        } else {
            let mut scan = BaseScan::new(from, Some(self.core.cluster.view.own), count);
            if extent == Extent::Core {
                scan.only_core = Some(self.core.number);
            }
            let coverage = Arc::clone(self.core.cluster.coverage().all());
            Walk { query, scan, coverage, step_growth: 1, first: None }
        };
        if let ScanStep::Ask { from, end, count, .. } = walk.scan.next(&walk.coverage) {
            // The first step is planned here, so that a SCAN without a quorum counts as rejected, not as failed.
            let step = Step { from, end, count };
            walk.first = Some(Listing::of_step(&self.core.view_for_jobs(), walk.query.clone(), step)?);
        }
        self.spawn(row.name, reply(walk.run(self.core.jobs.io())));
        Ok(())
    }
}

async fn reply(page: impl Future<Output = Result<Page, ErrorReply>>) -> JobResult {
    let Page { keys, cursor } = page.await?;
    let mut reply = Vec::new();
    writer::array_header(&mut reply, 2);
    writer::bulk(&mut reply, cursor.to_string().as_bytes());
    keys.write(&mut reply);
    Ok(reply)
}

/// One SCAN of all keys, for another job.
pub(super) async fn next_page(io: &Io, query: &Query, from: Position, count: usize) -> Result<Page, ErrorReply> {
    let core = io.view();
    if core.cluster.is_standalone() {
        scan_cores(io.clone(), query.clone(), from, count).await
    } else {
        Walk::of_cluster(query.clone(), core.cluster.listing_coverage()?, from, count).run(io.clone()).await
    }
}

/// SCAN on a standalone node. It goes on with the next core while it has too few keys.
async fn scan_cores(io: Io, query: Query, mut from: Position, count: usize) -> Result<Page, ErrorReply> {
    let mut keys = KeyList::default();
    loop {
        let core = io.view();
        let partition = u16::try_from(from.partition).expect("partitions are at most 16384");
        let peer = PeerCore { node: core.cluster.view.own, core: core.map.core_of(partition) };
        let step = Step { from, end: core.map.owned(peer.core).end, count: count - keys.len() };
        let reply = io.send(query.step_part(&core, peer, step)).await;
        ErrorReply::check(&reply)?;
        let reply = step.read_reply(&core, peer, &reply);
        keys.append(&KeyList::of_step(&reply));
        from = reply.reached;
        if from.partition == core.map.partitions() {
            return Ok(Page { keys, cursor: 0 });
        }
        if from != Position::at(step.end) || keys.len() >= count {
            return Ok(Page { keys, cursor: from.cursor(CursorForm::Client) });
        }
    }
}

/// One SCAN in a cluster.
struct Walk {
    query: Query,
    scan: BaseScan,
    /// It stays that of the SCAN's beginning. The next SCAN takes the current one.
    coverage: Arc<Coverage>,
    /// It is 1 for a walk that must leave out the partitions of other primaries.
    step_growth: u32,
    /// The first step, if it is planned already.
    first: Option<Listing>,
}

impl Walk {
    fn of_cluster(query: Query, coverage: Arc<Coverage>, from: Position, count: usize) -> Self {
        Self { query, scan: BaseScan::new(from, None, count), coverage, step_growth: STEP_GROWTH, first: None }
    }

    async fn run(mut self, io: Io) -> Result<Page, ErrorReply> {
        let partitions = self.coverage.partitions();
        let mut keys = KeyList::default();
        let mut span = 1;
        loop {
            let step = match self.scan.next(&self.coverage) {
                ScanStep::Ask { from, end, count, .. } => {
                    Step { from, end: (from.partition + span).clamp(end, partitions), count }
                }
                ScanStep::Done { cursor } => return Ok(Page { keys, cursor }),
            };
            let listing = match self.first.take() {
                Some(listing) => listing,
                None => Listing::of_step(&io.view(), self.query.clone(), step)?,
            };
            let listed = listing.run_step(&io).await?;
            self.scan.on_answer(listed.reached, listed.examined);
            keys.append(&listed.keys);
            // Further steps would wait for the same replica.
            if listed.has_failed_replica || keys.bytes() >= limits::SCAN_STEP_BYTES {
                self.scan.stop();
            }
            span = partitions.min(span * self.step_growth);
        }
    }
}
