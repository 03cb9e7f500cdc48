//! Runs a session's input: when bytes arrive, and when the session has been unblocked.

use annulus_engine::Disk;
use annulus_net::resp::Passing;

use super::Shard;
use super::clients::fair_queue::Allowance;
use super::clients::input::{self, Ran};
use super::clients::session::{Blocked, Session};
use super::routing::dispatch::Dispatch;

/// The error for a large command that exceeds the memory for input, or waits for clients that have stopped sending.
const NO_ROOM: &str = "OOM too many large commands are arriving at once for memory-limit: nothing was done; send it again later, or \
                       raise memory-limit";

impl<D: Disk> Shard<D> {
    /// Runs the commands in a session's buffered input, followed by `bytes`. A session that has waited for capacity
    /// comes with the allowance that it was `granted`.
    pub(super) fn run_input(&mut self, index: u32, bytes: &[u8], granted: Option<Allowance>) {
        self.core.start_timing();
        let session = self.clients.session(index);
        session.requester.client.bytes_in += bytes.len() as u64;
        session.requester.client.last_ms = self.core.now.unix_ms;
        session.requester.replies.begin_burst();
        session.begin_timing(&self.core);
        if session.is_over() {
            return;
        }
        let is_kept = !session.input.is_empty();
        session.requester.client.lone_input_bytes = if is_kept { 0 } else { bytes.len() };
        if is_kept {
            session.input.extend_from_slice(bytes);
        }
        let mut start = session.input_start;
        self.clients.session(index).requester.allowance = granted.unwrap_or_else(|| self.admit_arrival(index));
        let stopped = loop {
            let Self { core, clients, routing, execution, links, .. } = self;
            let Session { requester, parser, passing, input, .. } = clients.session(index);
            if requester.closing {
                execution.close_reserve();
                break (0, Blocked::No);
            }
            let input = if is_kept { &input[..] } else { bytes };
            let mut dispatch = Dispatch { core, routing, execution, links, requester };
            let from = start;
            let ran = input::run((parser, passing), input, &mut start, &mut dispatch);
            if is_kept && start > from {
                self.clients.on_input_run(&self.core, index, start - from);
            }
            self.execution.close_reserve();
            match ran {
                Ran::Exhausted { needed } if self.clients.may_hold(&self.core, index, needed) => {
                    break (needed, Blocked::No);
                }
                Ran::Exhausted { needed } if self.clients.await_room(&self.core, index, needed) => {
                    break (0, Blocked::Memory);
                }
                Ran::Exhausted { .. } => {
                    let session = self.clients.session(index);
                    session.parser.reset();
                    session.passing = Some(Box::new(Passing::of_no_room()));
                    input::refuse_long(&mut self.core, &mut session.requester, NO_ROOM);
                }
                Ran::Due => self.run_due(),
                Ran::Blocked(Blocked::Memory) => {
                    self.clients.await_admission(index);
                    break (0, Blocked::Memory);
                }
                Ran::Blocked(why) => break (0, why),
                Ran::Stopped => break (0, Blocked::No),
            }
        };
        let rest = if is_kept { (&[][..], start) } else { (&bytes[start..], 0) };
        self.clients.stop_input(&mut self.core, index, rest, stopped);
    }

    /// Whether further long requests should stay in their sockets.
    #[inline]
    pub(crate) fn has_requests_without_room(&self) -> bool {
        self.clients.long_requests.lacks_room()
    }

    /// Runs the buffered input of sessions that are no longer blocked.
    pub(super) fn resume_sessions(&mut self) {
        self.clients.long_requests.set_backlog(&self.core, self.execution.trees.checkpoint_bytes());
        if self.clients.long_requests.len() > 0 {
            self.clients.retry_long_requests(&self.core);
        }
        for index in self.clients.take_unblocked() {
            self.resume_session(index, None);
        }
        self.serve_waiting();
    }

    /// Runs a session's buffered input, unless its client is gone. Returns the number of commands that have run.
    pub(super) fn resume_session(&mut self, index: u32, granted: Option<Allowance>) -> usize {
        if !self.clients.resume(&mut self.core, index) {
            return 0;
        }
        let before = self.clients.session(index).requester.client.commands;
        self.run_input(index, &[], granted);
        let session = self.clients.session(index);
        let commands = session.requester.client.commands - before;
        if session.ended {
            self.clients.end_input(&mut self.core, index, true);
        }
        commands as usize
    }
}
