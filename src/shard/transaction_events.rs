//! Passes the events of transactions to routing, and answers escalated scripts.
//!
//! Invariant: a script's messages leave its client's core before its reply, so the client's later messages follow them.

use annulus_engine::Disk;
use annulus_net::resp::{reader, writer};

use super::Shard;
use super::execution::escalation::{Escalated, FIRST_TICKET};
use super::execution::request::ReplyTo;
use super::execution::transaction::TransactionEvent;
use super::execution::waiters::Waiter;
use super::figures;
use super::routing::script_lookup::look_up;
use super::routing::signal::{Signal, SignalKind};
use crate::commands::Args;
use crate::commands::info::InfoSource;
use crate::commands::transaction::{Finding, Lookup};

/// The arguments of a PUBLISH, with its name.
const MESSAGE_ARGUMENTS: usize = 3;

impl<D: Disk> Shard<D> {
    pub(super) fn on_transaction_event(&mut self, event: TransactionEvent) {
        match event {
            TransactionEvent::Ended { ticket: ticket @ FIRST_TICKET.., ending, .. } => {
                let escalated = self.execution.end_escalated(&mut self.core, ticket, ending);
                self.answer_escalated(&escalated);
            }
            TransactionEvent::Ended { ticket, ending, timeline } => {
                self.routing.rounds.on_transaction_ended(ticket, ending, timeline);
            }
            TransactionEvent::LookUp { token, lookup: Lookup::Info(sections) } => {
                figures::publish(&mut self.core, &self.execution, &self.links);
                let core = &self.core;
                let source = InfoSource {
                    node: &core.node,
                    core: core.number,
                    runtime: &core.runtime,
                    now_ms: core.now.unix_ms,
                };
                let text = source.text(&sections.iter().map(Vec::as_slice).collect::<Vec<_>>());
                self.execution.transactions.on_finding(token, Ok(Finding::Info(sections, text)));
            }
            TransactionEvent::LookUp { token, lookup } => {
                let job = look_up(self.core.jobs.io(), token, lookup);
                self.core.jobs.spawn("script lookup", job);
            }
        }
    }

    fn answer_escalated(&mut self, Escalated { to, reply, messages }: &Escalated) {
        let messages: Vec<_> = messages.iter().flat_map(|message| message.arguments()).collect();
        let (core, token) = match *to {
            ReplyTo::Core { core, token } if !messages.is_empty() => (core, token),
            _ => return self.publish_and_reply(&messages, *to, reply),
        };
        let mut encoded = Vec::new();
        writer::array_header(&mut encoded, 1 + messages.len());
        for item in std::iter::once(&reply[..]).chain(messages) {
            writer::bulk(&mut encoded, item);
        }
        let waiter = Waiter { core, client: token, interest: Default::default() };
        self.routing.signal(&mut self.core, &Signal { kind: SignalKind::Published, waiter, name: &encoded });
    }

    pub(super) fn on_published(&mut self, signal: &Signal<'_>) {
        let items = reader::array_items(signal.name).expect("a core has encoded it");
        let items: Vec<_> = items.filter_map(reader::read_bulk).collect();
        self.publish_and_reply(&items[1..], ReplyTo::from_token(signal.waiter.client), items[0]);
    }

    fn publish_and_reply(&mut self, messages: Args<'_>, to: ReplyTo, reply: &[u8]) {
        for message in messages.chunks(MESSAGE_ARGUMENTS) {
            self.routing.publish_for_script(&mut self.core, &mut self.links, message);
        }
        self.reply(to, reply);
    }
}
