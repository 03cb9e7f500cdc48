//! Routes FUNCTION, and lets commands wait until this node has read the function libraries of a majority.
//!
//! FCALL waits if the node lacks its function, and FUNCTION LIST and DUMP always. The command stays in its session's
//! input, behind a reply slot without a reply. A core has one read in flight, which its clients share.
//!
//! Invariant: `Function not found` follows a read that has begun after the command arrived.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_script::FunctionLibrary;

use super::dispatch::{Dispatch, DispatchResult};
use crate::commands::Args;
use crate::commands::call::ReplyWriter;
use crate::commands::data::functions;
use crate::commands::table::{Command, Route, Row};
use crate::node::shared::functions::{LibraryAction, LibraryChange, RestorePolicy};
use crate::node::shared::users::{UserAction, UserChange};
use crate::shard::clients::session::{Blocked, LibraryRead};
use crate::shard::core::Core;
use crate::shard::execution::request::Reply;

/// No library begins to load later in an event-loop iteration, so that many loads do not silence the core's links.
const LOAD_WINDOW_NS: u64 = 100_000_000;
const NO_QUORUM: &str = "NOQUORUM this node lacks the function, and cannot ask a majority of the members for it";

/// The sessions that wait for reads, each with its reply slot.
#[derive(Debug, Default)]
pub(in crate::shard) struct LibraryReads {
    in_flight: Vec<(u32, u32)>,
    next: Vec<(u32, u32)>,
}

impl LibraryReads {
    /// No admin request has this token.
    pub(in crate::shard) const TOKEN: u64 = u64::MAX;

    fn begin(&mut self, core: &mut Core) {
        if self.in_flight.is_empty() && !self.next.is_empty() {
            self.in_flight = std::mem::take(&mut self.next);
            core.outbox.user_changes.push(UserChange::of_libraries(Self::TOKEN, UserAction::ReadLibraries));
        }
    }

    /// Ends the read in flight, and returns its waiters.
    pub(in crate::shard) fn end(&mut self, core: &mut Core, is_refused: bool) -> Vec<(u32, u32)> {
        assert!(!self.in_flight.is_empty(), "a read ends once");
        let mut waiters = std::mem::take(&mut self.in_flight);
        if is_refused {
            // The driver is emptying the outbox, which takes no request now.
            waiters.append(&mut self.next);
        }
        self.begin(core);
        waiters
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// A subcommand of FUNCTION.
    pub(super) fn route_function(&mut self, command: Command, args: Args<'_>) -> DispatchResult {
        let mut out = Vec::new();
        let reply = ReplyWriter { out: &mut out, protocol: self.requester.client.protocol };
        match functions::run(&mut self.core.scripts, command, args, self.execution.engine().fullness(), reply) {
            Ok(Some(LibraryAction::Load(library, RestorePolicy::Replace))) if self.has_stored(&library) => {
                writer::bulk(&mut out, library.name().as_bytes());
            }
            Ok(Some(action)) => return self.change_libraries(action),
            Ok(None) => {}
            Err(text) => writer::error(&mut out, &text),
        }
        self.answer_with(command, &out);
        Ok(())
    }

    /// Whether a standalone node has this library. Clients load theirs at each start, which then costs no write. In a
    /// cluster a load must also supersede a change that is in doubt.
    fn has_stored(&mut self, library: &FunctionLibrary) -> bool {
        let stored = self.core.scripts.functions().libraries.get(library.name().as_bytes());
        self.core.node.control.is_none() && stored.is_some_and(|stored| **stored == *library)
    }

    fn change_libraries(&mut self, action: LibraryAction) -> DispatchResult {
        let client = &self.requester.client;
        let library = match &action {
            LibraryAction::Load(library, _) => library.name().as_bytes(),
            LibraryAction::Delete(name) => &name[..name.len().min(256)],
            LibraryAction::Restore(..) => b"*",
        };
        let by = client.user_name().escape_ascii();
        let library = library.escape_ascii();
        tracing::info!(peer = %client.peer, %by, what = client.last_command, %library, "a change of functions was requested");
        let is_idempotent = client.on_core_port || !self.core.cluster.is_standalone();
        self.submit_change(UserChange::of_libraries(0, UserAction::Libraries(LibraryChange { action, is_idempotent })))
    }

    /// Holds a command back, or refuses it, if it needs the libraries of a majority. A load waits for an iteration that
    /// has time for it. `None` lets the command go on.
    #[inline]
    pub(super) fn await_libraries(&mut self, row: &Row, args: Args<'_>) -> Option<Blocked> {
        if !matches!(row.route, Route::Script | Route::Scripts) {
            return None;
        }
        if matches!(row.command(), Some(Command::FunctionLoad | Command::FunctionRestore)) {
            let elapsed_ns = self.core.stopwatch_ns().saturating_sub(self.core.iteration_began_ns);
            return if elapsed_ns > LOAD_WINDOW_NS { Some(Blocked::Busy) } else { None };
        }
        if self.needs_libraries(row, args) { self.read_libraries(row) } else { None }
    }

    fn needs_libraries(&mut self, row: &Row, args: Args<'_>) -> bool {
        let may_be_stale = match row.command() {
            _ if self.core.cluster.is_standalone() || !row.check_arity(args.len()) => false,
            Some(Command::FCall | Command::FCallRo) => self.core.scripts.functions().function(args[1]).is_none(),
            command => matches!(command, Some(Command::FunctionList | Command::FunctionDump)),
        };
        may_be_stale
            && self.core.node.loading.is_none()
            && self.core.cluster.view.routes.supports(Feature::Functions)
            && self.requester.client.authenticated
            && self.denial(row, args).is_none()
            && !mutated(Mutation::FunctionRefusedLocally)
    }

    #[cold]
    fn read_libraries(&mut self, row: &Row) -> Option<Blocked> {
        let requester = &mut *self.requester;
        let command = requester.client.commands;
        match requester.function_read.filter(|read| read.command == command).map(|read| read.has_succeeded) {
            None => {
                self.routing.function_reads.next.push((requester.index, requester.replies.next_slot()));
                self.routing.function_reads.begin(self.core);
                requester.replies.answer_muted(|_, _| Reply::Later);
                requester.barriers.awaited = requester.replies.next_slot();
                requester.function_read = Some(LibraryRead { command, has_succeeded: None });
                Some(Blocked::Outstanding)
            }
            Some(None) => Some(Blocked::Outstanding),
            Some(Some(false)) if row.route == Route::Script => {
                requester.client.commands += 1;
                requester.client.last_command = row.name;
                requester.client.last_served = row.command();
                self.refuse(NO_QUORUM);
                self.requester.client.end_command();
                Some(Blocked::No)
            }
            // Without a majority, FUNCTION LIST and DUMP show what the node has.
            Some(Some(_)) => None,
        }
    }
}
