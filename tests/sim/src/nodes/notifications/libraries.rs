//! Function libraries. Each is loaded once, and may then be replaced or deleted. Its function returns its version.
//!
//! * A call finds every acknowledged library that no client deletes, and never runs code whose load was refused.
//! * After healing, anti-entropy alone gives all nodes the same libraries. Replaced or deleted code then runs nowhere.

use annulus_history::Request;

use super::events::{Events, TOTAL};
use super::{Operation, Sender};
use crate::checkers::{Promise, Violation};
use crate::clock::Instant;
use crate::nodes::World;
use crate::seeds::Random;

pub(super) const NOT_FOUND: &str = "-ERR Function not found";
/// Clients use so many of the newest libraries.
const IN_USE: usize = 2;

/// Indexes of operations.
struct Library {
    load: usize,
    /// With the reply that a call gets afterwards.
    change: Option<(usize, &'static str)>,
    calls: Vec<usize>,
}

#[derive(Default)]
pub(super) struct Libraries(Vec<Library>);

fn load(sender: &mut Sender<'_>, number: usize, version: u8) -> usize {
    let function = format!("function(keys) if keys[1] then server.call('INCR', keys[1]) end return {version} end");
    let mut request = Request::parse("FUNCTION LOAD REPLACE");
    let source = format!("#!lua name=l{number}\nserver.register_function('l{number}', {function})");
    request.commands[0].push(source.into_bytes());
    sender.send_request(request)
}

/// A node may confirm a change and lose its disk before the reply. Then only anti-entropy restores the majority.
fn is_on_majority(change: &Operation) -> bool {
    change.is_acknowledged() && change.disk_losses.is_empty()
}

pub(super) fn wait_for_anti_entropy(world: &mut World) -> Result<(), Violation> {
    world.wait(Promise::Convergence, |world| {
        let tables: Vec<_> = world.machines.iter().map(|it| it.serving().map(|node| node.users.table())).collect();
        Some(format!("n{} has other libraries than n0", tables.iter().position(|table| *table != tables[0])?))
    })
}

impl Libraries {
    pub(super) fn send(&mut self, sender: &mut Sender<'_>, random: &mut Random, events: &mut Events) {
        if self.0.is_empty() || random.one_in(6) {
            let load = load(sender, self.0.len(), 1);
            return self.0.push(Library { load, change: None, calls: Vec::new() });
        }
        let number = self.0.len().saturating_sub(1 + random.index(IN_USE));
        let library = &mut self.0[number];
        let may_change = library.change.is_none() && is_on_majority(&sender.world.operations[library.load]);
        match random.below(10) {
            0 if may_change => library.change = Some((load(sender, number, 2), ":2")),
            1 if may_change => library.change = Some((sender.send(&format!("FUNCTION DELETE l{number}")), NOT_FOUND)),
            0..5 => {
                let call = sender.send(&format!("FCALL l{number} 1 {TOTAL}"));
                events.add(TOTAL, "incrby", call);
                library.calls.push(call);
            }
            _ => library.calls.push(sender.send(&format!("FCALL l{number} 0"))),
        }
    }

    pub(super) fn call_all(&mut self, sender: &mut Sender<'_>) {
        for (number, library) in self.0.iter_mut().enumerate() {
            library.calls.push(sender.send(&format!("FCALL l{number} 0")));
        }
    }

    /// All nodes had the same libraries at the time `healed`.
    pub(super) fn check(&self, log: &[Operation], healed: Instant) -> Result<(), String> {
        for library in &self.0 {
            let (load, change) = (&log[library.load], library.change.map(|(at, reply)| (&log[at], reply)));
            if change.is_some_and(|(change, _)| change.reply == "-ERR Library not found") {
                return Err(format!("{change:?} misses {load:?}"));
            }
            let calls = library.calls.iter().map(|call| &log[*call]);
            for call in calls.filter(|call| call.is_acknowledged() || call.reply == NOT_FOUND) {
                let is_final = call.sent >= healed;
                let is_legal = match change {
                    Some((change, reply)) if call.reply == reply && change.may_affect(call) => true,
                    Some((change, _)) if is_final && change.is_acknowledged() => false,
                    _ if call.reply == NOT_FOUND => !(load.precedes(call) && (is_final || is_on_majority(load))),
                    _ => call.reply == ":1" && load.may_affect(call),
                };
                if !is_legal {
                    return Err(format!("a wrong call: {call:?} after {load:?} and {change:?}"));
                }
            }
        }
        Ok(())
    }
}
