//! Admits large requests. Each reserves the memory that it will take, before the node copies any of it. It stays in its
//! session's input while that memory is taken, and gets `OOM` if it can never fit.
//!
//! Smaller requests need no reservation. The weight that a connection may have in flight bounds them, and so do the limits of
//! the executor's queues.
//!
//! Invariant: a reservation ends with the request's reply, or as soon as the request may have to wait for other clients.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, Known};
use crate::commands::table::{self, Row};
use crate::commands::{Args, request_memory};
use crate::node::telemetry::metrics::Metric;
use crate::shard::clients::session::Blocked;
use crate::shard::core::Core;
use crate::shard::execution::cache_loan;

/// A request with more bytes is large, and so is one with many arguments.
const SMALL_BYTES_MAX: usize = 128 << 10;
/// The room for the key and the options beside the longest value.
const OPTION_BYTES_MAX: usize = 1 << 20;

#[inline(always)]
fn is_large(core: &Core, args: Args<'_>, raw: Option<&[u8]>) -> bool {
    args.len() > core.reservations.small_arguments_max || raw.is_some_and(|raw| raw.len() > SMALL_BYTES_MAX)
}

/// The most bytes of a request that one write adds to its key.
fn written_bytes_max(core: &Core) -> usize {
    core.runtime.bulk_bytes_max as usize + OPTION_BYTES_MAX
}

/// A request that needs more can never fit. One with a single value always fits, however long that may be.
fn request_bytes_max(core: &Core) -> usize {
    core.node.memory_budget.command_bytes_max().max(request_memory::VALUE_COPIES * written_bytes_max(core))
}

impl<D: Disk> Dispatch<'_, D> {
    /// As [`Dispatch::run_in_order`], but a large request is admitted first.
    #[inline(always)]
    pub(in crate::shard) fn admit_and_run(&mut self, args: Args<'_>, known: Known<'_>) -> Blocked {
        if is_large(self.core, args, known.raw) {
            self.run_large(args, known.raw)
        } else {
            self.run_in_order(args, known)
        }
    }

    #[cold]
    fn run_large(&mut self, args: Args<'_>, raw: Option<&[u8]>) -> Blocked {
        let known = Known { raw, ..Known::default() };
        let earlier = self.requester.reservation.take();
        let Ok(row) = table::resolve(args[0], args.get(1).copied()) else { return self.run_in_order(args, known) };
        // These get their own error, before anything is copied.
        if row.command().is_none() || !self.requester.client.authenticated {
            return self.run_in_order(args, known);
        }
        let bytes = request_memory::estimate(row, args, written_bytes_max(self.core));
        if bytes > request_bytes_max(self.core) {
            self.refuse_too_large(row, bytes);
            return Blocked::No;
        }
        let queued = earlier.filter(|reservation| reservation.bytes() == bytes);
        let is_new = queued.is_none();
        let budget = &self.core.node.memory_budget;
        let reservation = queued.unwrap_or_else(|| budget.requests.enqueue(bytes, self.core.now_us()));
        if !reservation.is_admitted() {
            self.core.counts.add(Metric::MemoryWaits, is_new.into());
            self.requester.reservation = Some(reservation);
            return Blocked::Memory;
        }
        #[cfg(feature = "testing")]
        crate::node::telemetry::peaks::note_accounted(budget.accounted_bytes());
        cache_loan::on_reservations(self.core, self.execution);
        let slot = self.requester.replies.next_slot();
        let blocked = self.run_in_order(args, known);
        match blocked {
            Blocked::No => self.requester.replies.hold_until_filled(slot, reservation),
            Blocked::Busy => self.requester.reservation = Some(reservation),
            _ => {}
        }
        blocked
    }

    fn refuse_too_large(&mut self, row: &'static Row, bytes: usize) {
        let client = &mut self.requester.client;
        client.commands += 1;
        client.last_command = row.name;
        client.last_served = row.command();
        self.refuse(&format!(
            "OOM the command needs about {} MiB, and one command may take {} MiB of memory-limit; nothing was done: send \
             fewer arguments at once, or raise memory-limit",
            bytes.div_ceil(1 << 20),
            request_bytes_max(self.core) >> 20
        ));
        self.requester.client.end_command();
    }
}
