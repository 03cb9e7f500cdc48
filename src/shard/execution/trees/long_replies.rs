//! Writes the replies that have many elements of a tree, a step in each event-loop iteration. A reply has its own copy of
//! the tree, so it shows one state, and other commands on the key do not wait for it.

use std::collections::VecDeque;

use annulus_engine::Commit;
use annulus_net::resp::Protocol;
use annulus_object::value::field_expiry::Field;

use super::Trees;
use crate::commands::call::ReplyWriter;
use crate::commands::elements::End;
use crate::commands::paged::{LongReply, OpenTree};
use crate::shard::core::Core;
use crate::shard::core::reservations::REPLY_COPIES;
use crate::shard::execution::batch::Missing;
use crate::shard::execution::request::{ReplyBytes, ReplyTo, Request};
use crate::shard::execution::{Answers, FAILED_WRITE, move_reply};

/// The most bytes by which an element is longer in a reply than in its page.
const FRAMING_BYTES_MAX: usize = 48;

/// A long reply, and the tree with its elements.
#[derive(Debug)]
pub(in crate::shard::execution) struct UnfinishedReply {
    rest: LongReply,
    open: Box<OpenTree>,
    hash: u128,
    protocol: Protocol,
    to: ReplyTo,
    /// The commit of its root, while that is not durable.
    pub(super) after: Option<Commit>,
}

pub(super) type LongReplies = VecDeque<UnfinishedReply>;

impl UnfinishedReply {
    /// The reply that a command has begun on a tree, unless the command has stopped for another reason or lacks memory.
    pub(in crate::shard::execution) fn of(
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        missing: Missing,
    ) -> Result<Box<Self>, Missing> {
        let Missing::Tree(mut open, after) = missing else { return Err(missing) };
        let Some(rest) = open.obstacle.long_reply.take() else { return Err(Missing::Tree(open, after)) };
        let estimate = open.tree.memory_bytes().div_ceil(open.tree.len().max(1)) * rest.ranks.len();
        if !core.reservations.try_reserve(to, estimate, REPLY_COPIES) {
            return Err(Missing::Tree(open, after));
        }
        core.count_call(request.row, request.args, &[]);
        Ok(Box::new(Self { rest, open, hash: request.the_key().hash, protocol: request.protocol, to, after }))
    }

    pub(super) fn on_commit(&mut self, commit: Commit, is_durable: bool) {
        if self.after.take_if(|own| own.instance == commit.instance && *own <= commit).is_some() && !is_durable {
            self.rest.reply = FAILED_WRITE.to_vec();
            self.rest.ranks = 0..0;
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.open.loaded_bytes() + self.rest.reply.capacity()
    }

    fn step(&mut self) {
        let LongReply { reply, ranks, from, write, expired_at_ms } = &mut self.rest;
        let count = self.open.paging.reply_step().min(ranks.len());
        let step = if *from == End::Front { ranks.start..ranks.start + count } else { ranks.end - count..ranks.end };
        *ranks = if *from == End::Front { step.end..ranks.end } else { ranks.start..step.start };
        let mut elements = self.open.tree.range(step).expect("the command has found all pages loaded");
        let before = reply.len();
        let reply = &mut ReplyWriter { out: reply, protocol: self.protocol };
        while let Some(element) = if *from == End::Front { elements.next() } else { elements.next_back() } {
            if expired_at_ms.is_none_or(|now_ms| Field::of(element.value).is_live(now_ms)) {
                write(reply, element).expect("writing a reply never fails");
            }
        }
        // Growing a long reply copies it in one step, so it gets room for the rest early.
        let step_bytes = reply.out.len() - before;
        if reply.out.capacity() - reply.out.len() < 2 * step_bytes {
            let estimate = step_bytes.div_ceil(count).saturating_mul(ranks.len() + ranks.len() / 8);
            reply.out.reserve(estimate.min(self.open.tree.memory_bytes() + FRAMING_BYTES_MAX * ranks.len()));
        }
    }
}

impl Trees {
    pub(in crate::shard::execution) fn finish_in_steps(&mut self, reply: UnfinishedReply) {
        self.long_replies.push_back(reply);
    }

    pub(super) fn continue_long_replies(&mut self, core: &mut Core, answers: &mut impl Answers) {
        let Some(mut first) = self.long_replies.pop_front_if(|first| first.after.is_none()) else { return };
        first.step();
        if !first.rest.ranks.is_empty() {
            return self.long_replies.push_front(first);
        }
        move_reply(answers, core, first.to, ReplyBytes::from_vec(first.rest.reply));
        self.cache.put(first.hash, first.open);
    }
}
