//! FLUSHDB: deletes the keys of one database, and no others.
//!
//! ```text
//! earlier replies have come ─▶ no other database has keys: delete everything at once, as FLUSHALL does
//!                           └▶ SCAN ─▶ DEL the keys found ─▶ SCAN ─▶ … until the walk ends
//! ```
//!
//! The fast path applies only to database 0, which is nearly always the only one. On a standalone node each core
//! decides on it by itself; the members of a cluster decide together ([`annulus_cluster::control_plane::flushall`]).
//! Otherwise each key is deleted as a client would delete it, so that all its replicas get the tombstone. One replica
//! may lack a key, so the walk is made once for each position in the preference list. Keys that are written meanwhile
//! may survive. Deletes that end in doubt are retried: during a rebalance a long walk nearly always meets a change of
//! acceptors.
//!
//! Invariant: no other command of the client runs concurrently, so its earlier writes are deleted and its later ones
//! are not.

use std::sync::Arc;

use annulus_engine::Disk;
use annulus_net::resp::reader::{array_items, read_bulk};
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::Routing;
use super::dispatch::Dispatch;
use super::gather::Gather;
use super::wide::Walk;
use crate::commands::Args;
use crate::commands::consistency::ClientOptions;
use crate::commands::events::OF_FLUSHDB;
use crate::commands::server::may_flush_with;
use crate::commands::session::syntax_error;
use crate::commands::table::{self, Gather as GatherKind, Row};
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest, NotDone, Operation};
use crate::node::slot;
use crate::node::view::coverage::{Coverage, CursorForm, Position};
use crate::shard::core::{Core, Lone};
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;

/// How often the deletes of one step are repeated while they end in doubt.
const REPEATS_MAX: u8 = 3;

/// A FLUSHDB in progress.
pub struct FlushDb {
    to: ReplyTo,
    protocol: Protocol,
    asker: ClientOptions,
    database: Database,
    step: FlushDbStep,
    /// The position in each partition's preference list of the replica whose keys it walks.
    replica: usize,
    /// Those replicas, and the number of the view that they were taken from.
    coverage: Option<(u64, Arc<Coverage>)>,
    /// The last SCAN reply. `repeats` counts the retries of its deletes.
    found: Arc<[u8]>,
    repeats: u8,
}

/// The result that a FLUSHDB waits for.
#[derive(Clone, Copy)]
enum FlushDbStep {
    /// Earlier replies of its client.
    Begins,
    /// Whether the fast path has deleted everything.
    AtOnce,
    /// The next keys.
    Finds,
    /// The deletes of those keys. The walk continues from this position; `None` at the end.
    Deletes(Option<Position>),
}

/// The destination and the reply of a FLUSHDB that has ended.
type Ended = (ReplyTo, Vec<u8>);

const TOO_FEW_OWNERS: &[u8] =
    b"-NOQUORUM too few replicas of a partition answer; some keys may have been deleted: send it again\r\n";

fn row(name: &[u8]) -> &'static Row {
    table::lookup(name).expect("it has a row")
}

impl<D: Disk> Dispatch<'_, D> {
    /// FLUSHDB.
    pub(super) fn empty_database(&mut self, args: Args<'_>) {
        if !may_flush_with(&args[1..]) {
            return self.reply(syntax_error);
        }
        let to = self.requester.reserve();
        let client = &self.requester.client;
        let (protocol, mut asker) = client.reply_as();
        asker.consistency.attributes = false;
        let (database, step, found) = (client.database, FlushDbStep::Begins, Arc::default());
        let flushdb = FlushDb { to, protocol, asker, database, step, replica: 0, coverage: None, found, repeats: 0 };
        let number = self.routing.flushdbs.insert(flushdb);
        self.requester.run_alone(Lone::Emptying(number));
        self.core.begin(self.requester.begin_alone());
    }
}

impl Routing {
    /// Advances a FLUSHDB with the result of its current step. If it has ended, returns its destination and reply.
    pub(in crate::shard) fn on_flushdb_answer(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        number: u32,
        reply: &[u8],
    ) -> Option<Ended> {
        let flushdb = self.flushdbs.get_mut(number);
        let FlushDb { database, step, .. } = *flushdb;
        if reply.starts_with(b"-INDOUBT ") && matches!(step, FlushDbStep::Deletes(_)) && flushdb.repeats < REPEATS_MAX {
            flushdb.repeats += 1;
            return self.delete_found(core, links, number);
        }
        if reply.first() == Some(&b'-') {
            return Some(self.end_flushdb(number, reply));
        }
        match step {
            FlushDbStep::Begins if database == Database::ZERO => self.empty_at_once(core, number),
            FlushDbStep::AtOnce if reply == b":0\r\n" || reply == writer::OK => {
                Some(self.end_flushdb(number, writer::OK))
            }
            FlushDbStep::Begins | FlushDbStep::AtOnce => self.find_next(core, links, number, Position::at(0)),
            FlushDbStep::Finds => {
                (flushdb.found, flushdb.repeats) = (reply.into(), 0);
                self.delete_found(core, links, number)
            }
            FlushDbStep::Deletes(Some(next)) => self.find_next(core, links, number, next),
            FlushDbStep::Deletes(None) => {
                (flushdb.replica, flushdb.coverage) = (flushdb.replica + 1, None);
                match flushdb.replica < core.cluster.view.copies && !core.cluster.is_standalone() {
                    true => self.find_next(core, links, number, Position::at(0)),
                    false => Some(self.end_flushdb(number, writer::OK)),
                }
            }
        }
    }

    fn end_flushdb(&mut self, number: u32, reply: &[u8]) -> Ended {
        (self.flushdbs.remove(number).to, reply.to_vec())
    }

    /// Tries the fast path: deletes everything if no other database has keys. The result is 0 or OK on success, and
    /// otherwise another number.
    fn empty_at_once(&mut self, core: &mut Core, number: u32) -> Option<Ended> {
        let flushdb = self.flushdbs.get_mut(number);
        flushdb.step = FlushDbStep::AtOnce;
        let (protocol, asker, database) = (flushdb.protocol, flushdb.asker, flushdb.database);
        let to = ReplyTo::Emptying { emptying: number };
        if core.cluster.is_standalone() {
            let cores = core.map.cores();
            core.node.transaction_gate.close(cores.into());
            let parts = (usize::from(cores), true);
            let gather = self.gathers.insert(Gather::new(GatherKind::Sum, (to, protocol), parts, 0));
            let request = Request::new(row(b"flushdb"), (protocol, asker), database, 0, &[b"FLUSHDB"]);
            for other in 0..cores {
                self.run_on(core, other, &request, ReplyTo::Gather { gather, part: other.into() });
            }
            return None;
        }
        if !self.may_operate() {
            return Some(self.end_flushdb(number, format!("-{}\r\n", NotDone::Busy).as_bytes()));
        }
        let token = self.begin_operation(to, protocol);
        core.outbox
            .operations
            .push(Operation { token, wish: AdminRequest { changes: Vec::new(), manner: AdminMode::FlushAlone } });
        None
    }

    /// Scans for keys from a position on.
    fn find_next(&mut self, core: &mut Core, links: &mut Links, number: u32, from: Position) -> Option<Ended> {
        let flushdb = self.flushdbs.get_mut(number);
        flushdb.step = FlushDbStep::Finds;
        let (protocol, asker, database) = (flushdb.protocol, flushdb.asker, flushdb.database);
        let view = &core.cluster.view;
        if flushdb.coverage.as_ref().is_none_or(|(number, _)| *number != view.number) {
            // With a majority of the replicas, the walks meet every acknowledged write.
            let missing_max = if core.cluster.is_cut_off { view.copies } else { view.copies.saturating_sub(1) / 2 };
            let coverage = Coverage::of_replica(view, &core.map, flushdb.replica, missing_max);
            flushdb.coverage = coverage.map(|coverage| (view.number, Arc::new(coverage)));
        }
        let Some((_, coverage)) = flushdb.coverage.clone() else {
            return Some(self.end_flushdb(number, TOO_FEW_OWNERS));
        };
        let to = ReplyTo::Emptying { emptying: number };
        let range = (from, None, limits::SCAN_STEP_KEYS_MAX);
        let walk = Walk::new(row(b"scan"), range, coverage, to, (protocol, asker), database).with_expired_keys(core);
        self.begin_walk(core, links, walk)
    }

    /// Deletes the keys of the last SCAN reply.
    fn delete_found(&mut self, core: &mut Core, links: &mut Links, number: u32) -> Option<Ended> {
        let flushdb = self.flushdbs.get_mut(number);
        let found = Arc::clone(&flushdb.found);
        let mut parts = array_items(&found).into_iter().flatten();
        let cursor = parts.next().and_then(read_bulk).and_then(|cursor| str::from_utf8(cursor).ok()?.parse().ok());
        let cursor: u64 = cursor.expect("a walk ends with a cursor");
        let keys: Vec<&[u8]> = parts.next().and_then(array_items).into_iter().flatten().filter_map(read_bulk).collect();
        let next = (cursor != 0).then(|| {
            let position = Position::from_cursor(cursor, core.map.partitions(), CursorForm::Client);
            position.expect("a walk goes on at a partition that there is")
        });
        flushdb.step = FlushDbStep::Deletes(next);
        let (protocol, asker, database) = (flushdb.protocol, flushdb.asker, flushdb.database);
        if keys.is_empty() {
            return self.on_flushdb_answer(core, links, number, b":0\r\n");
        }
        let to = ReplyTo::Emptying { emptying: number };
        let gather = self.gathers.insert(Gather::new(GatherKind::Sum, (to, protocol), (keys.len(), true), 0));
        for (part, key) in (0..).zip(keys) {
            let name = database.name(key);
            let partition = slot::partition(slot::of_key(key), core.map.partitions());
            let args: [&[u8]; 3] = [b"DEL", &name, OF_FLUSHDB];
            let args = &args[..if core.collections.events.is_on() { 3 } else { 2 }];
            let request = Request::new(row(b"del"), (protocol, asker), database, partition, args);
            self.run_on(core, core.map.core_of(partition), &request, ReplyTo::Gather { gather, part });
        }
        None
    }
}
