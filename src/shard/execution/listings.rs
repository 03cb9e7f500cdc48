//! The commands that read all keys of a core, or of some of its partitions: SCAN, KEYS, DBSIZE, DYN.RANGE and their kin.

use std::collections::BTreeSet;

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::mutation::{Mutation, mutated};

use super::request::{Parked, Reply, ReplyTo, Request};
use super::scan::{ListedStore, Scans};
use super::{Answers, Execution, Fetched, backup, range};
use crate::commands::data::parse_integer;
use crate::commands::table::{Command, Route};
use crate::node::view::coverage::PartitionSet;
use crate::shard::core::Core;

impl<D: Disk> Execution<D> {
    fn scans(&mut self) -> (&mut Scans, ListedStore<'_, D>) {
        let Self { scans, store, readings, observers, transactions, .. } = self;
        (scans, ListedStore::new(store.engine_mut(), readings, &observers.intents, transactions.outcomes()))
    }

    /// Runs a command that lists keys.
    pub(super) fn list(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        let listed = match request.row.route {
            Route::Range => {
                let intents = &mut self.observers.intents;
                range::list(core, self.store.engine_mut(), intents, self.transactions.outcomes(), request, out)
            }
            Route::Replica if request.command() == Command::DynBackupKeys && request.args.len() > 5 => {
                match backup::begin_reading_cut(core, self.store.engine(), &mut self.jobs, request, to) {
                    Ok(()) => return Reply::Later,
                    Err(text) => Err(text),
                }
            }
            Route::Replica if request.command() == Command::DynBackupKeys => {
                match backup::named_entries(core, self.engine_mut(), request) {
                    Ok(entries) => {
                        let (scans, mut store) = self.scans();
                        let number = scans.add_naming(core, request, to);
                        return scans.step(core, &mut store, number, entries, out);
                    }
                    Err(text) => Err(text),
                }
            }
            Route::Replica => backup::list_versions(core, self.engine_mut(), request, out),
            _ => {
                let (scans, mut store) = self.scans();
                return scans.start(core, &mut store, request, to, out);
            }
        };
        if let Err(text) = listed {
            writer::error(out, &text);
        }
        Reply::Ready
    }

    /// Starts the reads that waited because too many were in flight.
    pub fn retry_scan_reads(&mut self) {
        self.scans.retry_reads(self.store.engine_mut(), &mut self.readings);
    }

    /// Handles a record that was read from disk for a walk.
    pub(super) fn on_scan_read(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        number: u32,
        place: usize,
        result: &Fetched,
    ) {
        let (scans, mut store) = self.scans();
        if let Some(to) = scans.on_read(core, number, place, result) {
            answers.answer(core, to, |core, out| scans.step(core, &mut store, number, Vec::new(), out));
        }
    }

    /// Takes the keys whose intents stand for no value out of this core's reply to DBSIZE.
    pub(in crate::shard) fn discount_intents(&mut self, core: &Core, request: &Request<'_>, reply: &mut Vec<u8>) {
        let keys =
            self.observers.intents.absent_keys(self.store.engine(), self.transactions.outcomes(), request.database);
        let Some(count) = parse_integer(reply[1..].trim_ascii_end()) else { return };
        if keys.is_empty() {
            return;
        }
        let listed = PartitionSet::of_part(request.args.get(1).copied(), core.cluster.coverage.as_ref());
        let counted = keys.values().filter(|partition| listed.as_ref().is_none_or(|it| it.contains(**partition)));
        reply.clear();
        writer::integer(reply, count.saturating_sub_unsigned(counted.count() as u64).max(0));
    }

    /// Holds a command on all keys back if it has to wait for outcomes, and returns whether it did. Without room, or
    /// without an outcome after the wait, it fails, because its reply could miss a committed transaction.
    pub(in crate::shard) fn hold_listing(
        &mut self,
        core: &Core,
        request: &Request<'_>,
        to: ReplyTo,
    ) -> Result<bool, Failure> {
        use Command::{ClusterCountKeysInSlot, ClusterGetKeysInSlot, DbSize, DynRange, RandomKey};
        let Self { held_listings, observers, store, transactions, .. } = self;
        if let Some(is_needed) = held_listings.take_resumed(core, request) {
            let mut changing = observers.intents.changing_keys(store.engine());
            let lacks_outcome =
                changing.any(|(key, batch)| is_needed(&key, batch) && transactions.inquire(core, batch));
            return if lacks_outcome { Err(Failure::ReadTimeout) } else { Ok(false) };
        }
        let asks_one_replica =
            matches!(request.command(), DbSize | DynRange | RandomKey | ClusterCountKeysInSlot | ClusterGetKeysInSlot);
        if !asks_one_replica || mutated(Mutation::ListingMissesCommit) {
            return Ok(false);
        }
        let mut batches: BTreeSet<_> =
            observers.intents.changing_keys(store.engine()).map(|(_, batch)| batch).collect();
        batches.retain(|batch| transactions.inquire(core, *batch));
        if batches.is_empty() {
            return Ok(false);
        }
        held_listings.hold(core, request, to, batches)?;
        Ok(true)
    }

    pub(in crate::shard) fn held_listing_bytes(&self) -> usize {
        self.held_listings.bytes()
    }

    /// Takes a held listing whose wait is over. The caller runs it at once.
    pub(in crate::shard) fn resume_listing(&mut self, core: &Core) -> Option<Parked> {
        self.held_listings.resume(core, |batch| self.transactions.is_inquiring(batch))
    }
}
