//! DYN.ADMIN DRAIN: begins or cancels this node's drain, and tells how far it has come. `control::drain` carries it out.

use super::Fields;
use crate::commands::Args;
use crate::commands::session::{Answer, SessionCommand};
use crate::node::view::health::DrainWait;

pub(super) fn run(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let node = context.node;
    match &args[2..] {
        [] => node.drain.request(true),
        [word] if word.eq_ignore_ascii_case(b"cancel") => node.drain.request(false),
        [word] if word.eq_ignore_ascii_case(b"status") => {}
        _ => return context.refuse("ERR DRAIN takes no argument, STATUS or CANCEL"),
    }
    let view = node.view.get();
    let wait = match &node.control {
        Some(control) if node.is_draining() != view.health.is_draining => {
            control.ring();
            node.is_draining().then_some(DrainWait::Members)
        }
        _ => view.health.drain_wait,
    };
    Fields::new(context.client.protocol)
        .flag("draining", node.is_draining())
        .flag("drained", node.is_draining() && wait.is_none())
        .optional("waits_for", wait.map(DrainWait::noun))
        .write(context.out);
    Answer::Done
}
