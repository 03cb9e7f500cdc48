//! Writes with keyspace events, and a subscriber at every node.
//!
//! A pipeline writes a new key with commands whose events differ, so an event names its write. Only [`TOTAL`] is shared.
//!
//! * No event arrives twice, for a command that has failed, or out of its connection's order.
//! * A subscriber that stays connected gets the events of all acknowledged writes of its node.
//! * Without faults it gets those of all nodes, and one `expired` for each key that expires.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Membership, SettingChange};
use annulus_history::Request;
use annulus_net::resp::reader;

use super::fields::HASHES;
use super::{Operation, Sender};
use crate::checkers::{Promise, Violation};
use crate::clock::Instant;
use crate::nodes::World;
use crate::nodes::machine::client_address;
use crate::nodes::network::{Owner, Segment, SocketId};
use crate::seeds::Random;

/// A counter for which all nodes contend.
pub(super) const TOTAL: &str = "total";
const CLASSES: &str = "E$lhx";
const EXPIRED: &str = "expired";
/// Commands with their last arguments. Each has the name of its event.
const STRING_WRITES: &[(&str, &str)] = &[("set", "1"), ("incrby", "1"), ("append", "1"), ("setrange", "0 2")];
const LIST_WRITES: &[(&str, &str)] = &[("lpush", "x"), ("rpush", "x")];

/// The names of events by key, in their order.
type Heard = BTreeMap<String, Vec<String>>;

#[derive(Debug)]
struct Subscriber {
    node: usize,
    socket: SocketId,
    /// It had its confirmation by then.
    since: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Events {
    subscribers: Vec<Subscriber>,
    /// By key: the name of each event, and the operation that causes it.
    expected: BTreeMap<String, Vec<(&'static str, usize)>>,
}

impl World {
    /// Sets the classes of a standalone node until its next start. Its CONFIG SET would write a real file.
    pub(in crate::nodes) fn set_standalone_event_classes(&self, letters: &str) {
        let bits = letters.chars().map(|letter| 1_u16 << "g$lshzxetdnKEm".find(letter).expect("it is a class")).sum();
        let mut map = Membership::default();
        map.finalize(NodeId::new(1), crate::versions::NEWEST);
        map.configure(map.epoch().next(), NodeId::new(1), SettingChange::EventClasses(bits));
        self.machines[0].serving().expect("the node serves").publish_settings(map.settings());
    }
}

/// Turns the events of a cluster on.
pub(super) fn turn_on(world: &mut World) -> Result<(), Violation> {
    if world.shape.is_standalone() {
        return Ok(());
    }
    world.script(0, &format!("CONFIG SET notify-keyspace-events {CLASSES}"))?;
    world.wait(Promise::Convergence, |world| {
        let mut nodes = world.machines.iter().filter_map(|machine| machine.serving());
        let node = nodes.position(|node| node.view.get().routes.event_classes().is_none())?;
        Some(format!("n{node} lacks notify-keyspace-events"))
    })
}

/// Reads the counter in a Paxos round, without an event.
pub(super) fn read_total(world: &mut World) -> Result<usize, Violation> {
    let reply = world.script(0, &format!("GETDEL {TOTAL}"))?;
    Ok(reply.split_once(' ').map_or(0, |(_, digits)| digits.parse().expect("a counter is a number")))
}

impl Subscriber {
    fn is_connected(&self, world: &mut World) -> bool {
        !world.network.socket(self.socket.other_end()).is_closed
    }

    fn heard(&self, world: &mut World) -> Heard {
        let mut received = Vec::new();
        for segment in world.network.socket(self.socket).backlog.iter().flatten() {
            if let Segment::Bytes(bytes) = segment {
                received.extend_from_slice(bytes);
            }
        }
        let (mut rest, mut heard) = (&received[..], Heard::new());
        while let Some(end) = reader::reply_end(rest, usize::MAX).expect("a node sends valid RESP") {
            if let Some((_, event)) = String::from_utf8_lossy(&rest[..end]).split_once("__:") {
                let words: Vec<_> = event.split_whitespace().collect();
                heard.entry(words[2].to_owned()).or_default().push(words[0].to_owned());
            }
            rest = &rest[end..];
        }
        heard
    }
}

impl Events {
    /// Notes confirmations, and replaces the subscribers that have lost their connection.
    pub(super) fn subscribe_everywhere(&mut self, world: &mut World, random: &mut Random) {
        for node in world.serving_nodes() {
            if let Some(subscriber) = self.subscribers.iter_mut().find(|it| it.node == node && it.is_connected(world)) {
                let first = world.network.socket(subscriber.socket).backlog.iter().flatten().next();
                if matches!(first, Some(Segment::Bytes(bytes)) if bytes.starts_with(b"*")) {
                    subscriber.since.get_or_insert(world.now);
                }
                continue;
            }
            if world.shape.is_standalone() {
                world.set_standalone_event_classes(CLASSES);
            }
            let cores = world.machines[node].serving().expect("the node serves").map.cores();
            let core = u16::try_from(random.below(cores.into())).expect("below the number of cores");
            let socket = world.network.connect(Owner::Script, Owner::Core(world.machines[node].core_id(core)));
            world.transmit(socket.other_end(), Segment::ClientOpened(client_address(node)), 0);
            world.send(socket, &Request::parse("PSUBSCRIBE __key*").encode());
            self.subscribers.push(Subscriber { node, socket, since: None });
        }
    }

    pub(super) fn add(&mut self, key: &str, event: &'static str, operation: usize) {
        self.expected.entry(key.to_owned()).or_default().push((event, operation));
    }

    pub(super) fn send(&mut self, sender: &mut Sender<'_>, random: &mut Random) {
        let key = format!("k{}", sender.world.operations.len());
        match random.below(6) {
            0 | 1 => self.add(TOTAL, "incrby", sender.send(&format!("INCR {TOTAL}"))),
            2 => {
                let operation = sender.send(&format!("SET {key} 1 PX 100"));
                self.add(&key, "set", operation);
                self.add(&key, EXPIRED, operation);
            }
            3 => self.send_writes(sender, &key, LIST_WRITES, random),
            _ => self.send_writes(sender, &key, STRING_WRITES, random),
        }
    }

    fn send_writes(
        &mut self,
        sender: &mut Sender<'_>,
        key: &str,
        writes: &[(&'static str, &str)],
        random: &mut Random,
    ) {
        let mut writes = writes.to_vec();
        random.shuffle(&mut writes);
        for (name, arguments) in writes {
            let command = format!("{name} {key} {arguments}");
            let call = format!("redis.call('{}')", command.replace(' ', "','"));
            let commands = match random.below(12) {
                0 => format!("MULTI; {command}; EXEC"),
                1 => format!("EVAL {call}error('undone') 1 {key}"),
                2 => format!("EVAL {call}redis.call('incr','{TOTAL}') 2 {key} {TOTAL}"),
                // The undeclared key makes the node discard a run.
                3 => format!("EVAL {call}redis.call('incr','{TOTAL}') 1 {key}"),
                _ => command,
            };
            let operation = sender.send(&commands);
            self.add(key, name, operation);
            if commands.contains(TOTAL) {
                self.add(TOTAL, "incrby", operation);
            }
        }
    }

    /// Returns the number of events that were checked. `total` is the counter's last value.
    pub(super) fn check(&self, world: &mut World, total: usize) -> Result<u64, String> {
        let (is_faultless, mut count) = (world.shape.kinds.is_empty(), 0);
        for subscriber in &self.subscribers {
            let mut heard = subscriber.heard(world);
            let since = subscriber.since.filter(|_| subscriber.is_connected(world)).unwrap_or(Instant::MAX);
            let is_due = |name: &str, write: &Operation| {
                let is_local = write.node == subscriber.node && name != EXPIRED;
                write.is_acknowledged() && write.sent >= since && (is_faultless || is_local)
            };
            for (key, expected) in &self.expected {
                let events = heard.remove(key).unwrap_or_default();
                count += events.len() as u64;
                if key == TOTAL && events.len() > total {
                    return Err(format!(
                        "an event too many: {subscriber:?} has {} of {total} increments",
                        events.len()
                    ));
                }
                let writes: Vec<_> = expected.iter().map(|(name, at)| (*name, &world.operations[*at])).collect();
                check_key(&events, &writes, is_due, is_faultless)
                    .map_err(|why| format!("{why}: {subscriber:?} has {events:?} for {key}, after {writes:?}"))?;
            }
            // The events of a hash depend on the time at which its commands run.
            if let Some(unknown) = heard.iter().find(|(key, _)| !HASHES.contains(&key.as_str())) {
                return Err(format!("{subscriber:?} has {unknown:?}, which no client has written"));
            }
        }
        Ok(count)
    }
}

fn check_key(
    events: &[String],
    writes: &[(&str, &Operation)],
    is_due: impl Fn(&str, &Operation) -> bool,
    is_faultless: bool,
) -> Result<(), &'static str> {
    // Under faults, any replica may announce an expiry, also that of a write in doubt.
    let may_expire = !is_faultless && writes.iter().any(|(name, write)| *name == EXPIRED && !write.is_refused());
    let mut possible = writes.iter().filter(|(_, write)| write.error().is_none());
    let mut ordered = events.iter().map(String::as_str).filter(|event| !(may_expire && *event == EXPIRED));
    if !ordered.all(|event| possible.any(|(name, _)| *name == event)) {
        return Err("an event too many, or out of order");
    }
    let mut arrived = events.iter();
    let mut due = writes.iter().filter(|(name, write)| is_due(name, write));
    if due.all(|(name, _)| arrived.any(|event| event.as_str() == *name)) { Ok(()) } else { Err("an event is lost") }
}
