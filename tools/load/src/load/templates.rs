//! Sends a load's templates, and counts their replies.
//!
//! Invariant: a template is one request in flight until its last reply, and counts once: as a reply or as its first error.

use super::Load;
use crate::connection::{Connection, Outstanding, Step};
use crate::reply::Reply;
use crate::template::{KeyPattern, Template, Values};
use crate::workload::Operation;

impl Load {
    pub(super) fn choose_template_key(&mut self, request: u8) -> u64 {
        let request = usize::from(request);
        match self.settings.requests[request].pattern {
            KeyPattern::Random => self.choice.existing(&mut self.random),
            KeyPattern::Sequential => self.choice.sequential(&mut self.next_keys[request]),
            KeyPattern::New => self.choice.insert(),
        }
    }

    pub(super) fn make_routing_key(&mut self, request: u8, local: u64) {
        self.key.clear();
        self.with_values(request, local, Template::encode_routing_key);
    }

    pub(super) fn encode_template(&mut self, connection: &mut Connection, request: u8, local: u64) -> Step {
        self.with_values(request, local, |template, values, key| template.encode(key, values, &mut connection.out));
        Step::Command { index: 0, has_failed: false }
    }

    /// Calls `encode` with a template, the values of its placeholders, and the buffer of the routing key.
    fn with_values(&mut self, request: u8, local: u64, encode: impl FnOnce(&Template, &mut Values<'_>, &mut Vec<u8>)) {
        let first = self.global(0);
        let mut values = Values {
            key: self.global(local),
            content: &self.content,
            further_key: &|random| first + self.choice.existing(random) * self.threads,
            random: &mut self.random,
            scratch: &mut self.scratch,
        };
        encode(&self.settings.requests[usize::from(request)].template, &mut values, &mut self.key);
    }

    pub(super) fn on_template_reply(
        &mut self,
        connection: &mut Connection,
        one: Outstanding,
        reply: Reply<'_>,
        now_ns: u64,
    ) {
        let (Operation::Template(request), Step::Command { index, mut has_failed }) = (one.operation, one.step) else {
            unreachable!("only a template has commands")
        };
        let template = &self.settings.requests[usize::from(request)].template;
        let is_last = usize::from(index) + 1 == template.len();
        let mut on_lookup = |is_hit| {
            if one.measured {
                self.tally.lookup(is_hit);
            }
        };
        if !has_failed && let Err(text) = template.inspect(index.into(), reply, &mut on_lookup) {
            self.on_error_reply(one.measured, text);
            has_failed = true;
        }
        if !is_last {
            let step = Step::Command { index: index + 1, has_failed };
            connection.outstanding.push_front(Outstanding { step, ..one });
            self.outstanding += 1;
        } else if one.measured && !has_failed {
            self.count_reply(one, now_ns);
        }
    }
}
