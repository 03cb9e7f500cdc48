//! Clients: workers that pipeline in bursts, a subscriber, a reader that follows its messages, and an operator.
//!
//! All workers are busy during the same few milliseconds, so that a few hundred requests overlap as often as those of a long run.

use std::collections::VecDeque;
use std::time::Duration;

use annulus_history::transactions::TransactionWorkload;
use annulus_history::{ConnectionId, History, Request, Workload, WorkloadOptions};
use annulus_net::resp::reader;

use super::machine::client_address;
use super::network::{Owner, Segment, SocketId};
use super::shape::Shape;
use super::shop::ShopRequest;
use super::{Event, World};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::Kind;
use crate::model::KeyIndex;
use crate::seeds::{Consumer, Random};

/// Every key and channel begins with this, which lets the story find the keys among a command's arguments.
pub(super) const KEY_PREFIX: &str = "~";
/// The mean time between two bursts.
const BURST_GAP: Instant = 250 * MILLISECOND;
/// A worker with this many unanswered requests sends no more. The checker's cost grows steeply with the writes in doubt.
const PENDING_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Worker,
    Subscriber,
    /// Reads a key as soon as the subscriber hears that it was written.
    Follower,
    /// Has one connection, for the final reads or for one admin command.
    Visitor,
}

/// The use of a request's replies.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    History,
    /// The connection's settings, which must be accepted.
    Setup,
    /// A membership change, which may be refused.
    Admin(Kind),
    /// A change of a keyspace, which may be refused.
    PolicyChange,
    /// A command whose reply a check waits for.
    Scripted,
    /// A write outside the workload, of which only errors count.
    Probe,
    /// DYN.RANGE or KEYS, whose replies are compared.
    Listing,
    /// A request of the paper's experiment with shopping carts.
    Shop(ShopRequest),
    /// The probe write of this number, and its read after healing.
    Trickle(usize),
    TrickleRead(usize),
    /// The operation of this number on a cache.
    Cache(usize),
    /// The operation of this number on a collection.
    Collection(usize),
    /// The operation of this number on a stream.
    Stream(usize),
    /// The operation of this number in a run with notifications.
    Logged(usize),
    /// The operation of the cart connection with this number.
    Cart(usize),
    /// An operation on a large collection, by its number.
    Tree(usize),
    /// A read of a backup.
    Backup,
    /// A command of the client with this number in a run with backups.
    BackupClient(usize),
    /// A command of the client with this number in a run with maintenance.
    Maintenance(usize),
}

struct Pending {
    purpose: Purpose,
    missing_replies: usize,
    /// For the story: the key, and the request with its replies so far.
    key: Option<KeyIndex>,
    text: String,
}

struct Connection {
    socket: SocketId,
    recorded: ConnectionId,
    pending: VecDeque<Pending>,
    /// The rest of a pipeline, where clients await each reply.
    unsent: VecDeque<Request>,
    unparsed: Vec<u8>,
    /// For the story.
    label: String,
}

struct Client {
    role: Role,
    connection: Option<Connection>,
    /// The pipelines that a worker has yet to send in this burst.
    pipelines_left: u64,
    /// The error replies that it has got, and the connections that it has lost.
    failures: u64,
}

pub(super) struct Clients {
    random: Random,
    workload: Workload,
    /// Replaces `workload` in a run with transactions.
    transactions: Option<TransactionWorkload>,
    pub history: History,
    all: Vec<Client>,
    connections_made: usize,
    /// Workers send between these times.
    pub active: std::ops::Range<Instant>,
}

impl Clients {
    pub(crate) fn new(seed: u64, shape: &Shape) -> Self {
        let mut random = Random::new(seed, Consumer::Workload, 0);
        let short_expiry = Duration::from_micros(shape.duration / *random.pick(&[5, 20]));
        let keys = *random.pick(&[None, None, Some(2)]);
        let options =
            WorkloadOptions { prefix: KEY_PREFIX.to_owned(), keys, short_expiry, ..WorkloadOptions::default() };
        let workload = Workload::new(seed, &options);
        let roles = match shape.transactions {
            Some(mode) => vec![Role::Worker; mode.workers()],
            None => [vec![Role::Worker; workload.clients()], vec![Role::Subscriber, Role::Follower]].concat(),
        };
        let all = roles.into_iter().map(Client::new).collect();
        let transactions = shape.transactions.map(|mode| mode.workload(seed));
        Self { random, workload, transactions, history: History::default(), all, connections_made: 0, active: 0..0 }
    }

    /// A request that waits for its reply, in words.
    pub(crate) fn unanswered(&self) -> Option<String> {
        let mut connections = self.all.iter().filter_map(|client| client.connection.as_ref());
        connections.find_map(|connection| Some(format!("{} {}", connection.label, connection.pending.front()?.text)))
    }

    pub(crate) fn is_connected(&self, client: usize) -> bool {
        self.all[client].connection.is_some()
    }

    pub(crate) fn failures(&self, client: usize) -> u64 {
        self.all[client].failures
    }
}

impl Client {
    fn new(role: Role) -> Self {
        Self { role, connection: None, pipelines_left: 0, failures: 0 }
    }
}

impl World {
    fn true_time(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    /// Connects a client to any core of a serving node.
    fn connect(&mut self, client: usize, node: usize) -> ConnectionId {
        let cores = self.machines[node].serving().expect("the node serves").map.cores();
        let core = u16::try_from(self.clients.random.below(cores.into())).expect("below the number of cores");
        let socket = self.network.connect(Owner::Client(client), Owner::Core(self.machines[node].core_id(core)));
        self.transmit(socket.other_end(), Segment::ClientOpened(client_address(node)), 0);
        let recorded = self.clients.history.connect(client);
        let label = format!("c{}@n{node}.{core}", self.clients.connections_made);
        self.clients.connections_made += 1;
        let (pending, unsent, unparsed) = Default::default();
        let connection = Connection { socket, recorded, pending, unsent, unparsed, label };
        self.clients.all[client].connection = Some(connection);
        if self.shape.uses_primary_quorums && !self.shape.changes_copies {
            self.send_requests(client, vec![Request::parse("DYN.CONSISTENCY PR 2 PW 2")], Purpose::Setup);
        }
        recorded
    }

    /// The client's connection. Makes one to any serving node where it has none.
    fn connection_of(&mut self, client: usize) -> Option<ConnectionId> {
        if let Some(connection) = &self.clients.all[client].connection {
            return Some(connection.recorded);
        }
        let mut serving = self.serving_nodes();
        serving.retain(|node| !self.is_yet_to_join(*node));
        serving.truncate(self.shape.client_nodes);
        let node = *(!serving.is_empty()).then(|| self.clients.random.pick(&serving))?;
        Some(self.connect(client, node))
    }

    pub(super) fn disconnect(&mut self, client: usize) {
        let Some(connection) = self.clients.all[client].connection.take() else { return };
        self.clients.history.lose(connection.recorded);
        self.close(connection.socket);
        if !connection.pending.is_empty() {
            self.clients.all[client].failures += 1;
            self.tell(|| format!("{} is lost with {} requests in doubt", connection.label, connection.pending.len()));
        }
    }

    /// Sends requests with one write.
    pub(super) fn send_requests(&mut self, client: usize, requests: Vec<Request>, purpose: Purpose) {
        let (now, mut bytes) = (self.true_time(), Vec::new());
        let connection = self.clients.all[client].connection.as_mut().expect("the client is connected");
        for request in requests {
            self.probes.has_seen_flush |= request.commands.iter().any(|command| command[0].starts_with(b"FLUSH"));
            let mut pending =
                Pending { purpose, missing_replies: request.commands.len(), key: None, text: String::new() };
            if self.trace.tells() {
                let mut keys = request.commands.iter().flatten().filter(|word| word.starts_with(KEY_PREFIX.as_bytes()));
                let only = keys.next().filter(|first| keys.all(|other| other == *first));
                let is_publish = request.commands.iter().any(|command| command[0].eq_ignore_ascii_case(b"PUBLISH"));
                pending.key = only.filter(|_| !is_publish).map(|key| self.wiretap.key_index(key));
                pending.text = format!("{request}  ⇒");
                self.trace.tell(self.now, pending.key, || format!("{} sends {request}", connection.label));
            }
            connection.pending.push_back(pending);
            bytes.extend(match purpose {
                Purpose::History => self.clients.history.send(connection.recorded, request, now),
                _ => request.encode(),
            });
        }
        let socket = connection.socket;
        if !bytes.is_empty() {
            self.send(socket, &bytes);
        }
    }

    /// Sends commands in RESP, which get so many replies.
    pub(super) fn send_encoded(&mut self, client: usize, commands: &[u8], replies: usize, purpose: Purpose) {
        let connection = self.clients.all[client].connection.as_mut().expect("the client is connected");
        let text = commands[..commands.len().min(80)].escape_ascii().to_string().replace("\\r\\n", " ");
        connection.pending.push_back(Pending { purpose, missing_replies: replies, key: None, text });
        let socket = connection.socket;
        self.send(socket, commands);
    }

    /// Schedules the bursts of a phase.
    pub(super) fn start_clients(&mut self, duration: Instant) {
        self.clients.active = self.now..self.now + duration;
        let mut at = self.now;
        while at < self.clients.active.end {
            self.agenda.add(at, Event::Burst);
            at += 1 + self.clients.random.waiting(BURST_GAP);
        }
    }

    /// A node's first moments are a good time for a burst.
    pub(super) fn on_node_ready(&mut self) {
        let delay = self.clients.random.waiting(20 * MILLISECOND);
        self.after(delay, Event::Burst);
    }

    pub(super) fn burst(&mut self) {
        let has_workers = self.shape.transactions.is_some() || !(self.shape.is_cache || self.shape.has_collections);
        if !self.clients.active.contains(&self.now) || !has_workers {
            return;
        }
        for client in 0..self.clients.all.len() {
            let Clients { all, random, .. } = &mut self.clients;
            let state = &mut all[client];
            match state.role {
                Role::Worker => {
                    state.pipelines_left = random.below(self.shape.burst_pipelines);
                    let is_idle = state.connection.as_ref().is_some_and(|connection| connection.pending.is_empty());
                    let (moves, delay) = (is_idle && random.one_in(6), random.waiting(self.shape.think_time));
                    if moves {
                        self.disconnect(client);
                    }
                    self.after(delay, Event::Send(client));
                }
                Role::Subscriber if state.connection.is_none() => self.subscribe(client),
                _ => {}
            }
        }
    }

    fn subscribe(&mut self, client: usize) {
        if self.connection_of(client).is_some() {
            self.send_requests(client, vec![self.clients.workload.subscribe()], Purpose::History);
        }
    }

    pub(super) fn send_pipeline(&mut self, client: usize) {
        let state = &mut self.clients.all[client];
        let pending = state.connection.as_ref().map_or(0, |connection| connection.pending.len());
        let is_blocked = pending >= if self.shape.awaits_replies { 1 } else { PENDING_MAX };
        if state.pipelines_left == 0 || is_blocked || !self.clients.active.contains(&self.now) {
            return;
        }
        state.pipelines_left -= 1;
        let Some(connection) = self.connection_of(client) else { return };
        let mut requests = match &mut self.clients.transactions {
            Some(transactions) => transactions.next_pipeline(),
            None => self.clients.workload.next_pipeline(&self.clients.history, connection),
        };
        self.policies.adapt(&mut requests);
        self.keep_supported(&mut requests);
        if requests.is_empty() {
            return self.think(client);
        }
        if self.shape.awaits_replies {
            let connection = self.clients.all[client].connection.as_mut().expect("the client is connected");
            connection.unsent = requests.split_off(1).into();
        }
        self.send_requests(client, requests, Purpose::History);
        // Some pipelines follow without waiting for the replies.
        if self.clients.random.one_in(4) {
            self.think(client);
        }
    }

    fn think(&mut self, client: usize) {
        let delay = self.clients.random.waiting(self.shape.think_time);
        self.after(delay, Event::Send(client));
    }

    pub(super) fn add_visitor(&mut self, node: usize) -> (usize, ConnectionId) {
        self.clients.all.push(Client::new(Role::Visitor));
        let client = self.clients.all.len() - 1;
        (client, self.connect(client, node))
    }

    pub(super) fn send_command(&mut self, client: usize, command: &str, purpose: Purpose) {
        self.send_requests(client, vec![Request::parse(command)], purpose);
    }

    /// An operator sends a command that changes the membership. It counts as a fault of `kind` once it is accepted.
    pub(super) fn send_admin(&mut self, node: usize, command: &str, kind: Kind) {
        let (client, _) = self.add_visitor(node);
        self.send_command(client, command, Purpose::Admin(kind));
    }

    /// A new client reads every key through a node. Returns that client.
    pub(super) fn read_every_key(&mut self, node: usize) -> usize {
        let (client, connection) = self.add_visitor(node);
        let requests = match &mut self.clients.transactions {
            Some(transactions) => transactions.final_reads(),
            None => self.clients.workload.final_reads(&self.clients.history, connection),
        };
        self.send_requests(client, requests, Purpose::History);
        client
    }

    /// A new client deletes about a third of the keys through a node.
    pub(super) fn delete_some_keys(&mut self, node: usize) {
        let (client, connection) = self.add_visitor(node);
        let mut requests = self.clients.workload.final_reads(&self.clients.history, connection);
        requests.retain(|request| request.commands[0][0] != b"GET" || self.clients.random.one_in(3));
        let names = requests.iter_mut().map(|request| &mut request.commands[0][0]);
        names.filter(|name| *name == b"GET").for_each(|name| *name = b"DEL".to_vec());
        self.send_requests(client, requests, Purpose::History);
    }

    /// A new client writes keys that no other client uses, enough to reach most partitions. Returns that client.
    pub(super) fn write_new_keys(&mut self, node: usize) -> usize {
        let (client, _) = self.add_visitor(node);
        let requests = (0..2 * self.shape.partitions).map(|number| Request::parse(&format!("SET probe{number} 1")));
        self.send_requests(client, requests.collect(), Purpose::Probe);
        client
    }

    pub(super) fn on_client_segment(&mut self, client: usize, segment: Segment) {
        let Segment::Bytes(bytes) = segment else { return self.disconnect(client) };
        let connection = self.clients.all[client].connection.as_mut().expect("an open socket has its connection");
        let mut unparsed = std::mem::take(&mut connection.unparsed);
        unparsed.extend(bytes);
        while let Some(end) = reader::reply_end(&unparsed, usize::MAX).expect("a node sends valid RESP") {
            self.on_reply(client, &unparsed[..end]);
            unparsed.drain(..end);
        }
        let state = &mut self.clients.all[client];
        let connection = state.connection.as_mut().expect("a reply closes no connection");
        connection.unparsed = unparsed;
        if !connection.pending.is_empty() {
            return;
        }
        if let Some(request) = connection.unsent.pop_front() {
            self.send_requests(client, vec![request], Purpose::History);
        } else if state.pipelines_left > 0 {
            self.think(client);
        }
    }

    fn on_reply(&mut self, client: usize, reply: &[u8]) {
        let now = self.true_time();
        let state = &mut self.clients.all[client];
        let connection = state.connection.as_mut().expect("the client is connected");
        let is_error = reply.starts_with(b"-");
        state.failures += u64::from(is_error);
        let words = || String::from_utf8_lossy(&reply[..reply.len().min(160)]).trim_end().replace("\r\n", " ");
        let mut purpose = Purpose::History;
        if let Some(pending) = connection.pending.front_mut() {
            purpose = pending.purpose;
            pending.missing_replies -= 1;
            if self.trace.tells() {
                pending.text = format!("{} {}", pending.text, words());
            }
            if let Some(done) = connection.pending.pop_front_if(|pending| pending.missing_replies == 0) {
                self.trace.tell(self.now, done.key, || format!("{} gets  {}", connection.label, done.text));
            }
        } else {
            self.trace.tell(self.now, None, || format!("{} hears {}", connection.label, words()));
        }
        match purpose {
            Purpose::Setup => assert!(!is_error, "the connection's settings were refused: {}", words()),
            Purpose::Admin(kind) => self.injected.add(kind, u64::from(!is_error)),
            Purpose::PolicyChange => self.tally.policy_changes += u64::from(!is_error),
            Purpose::Scripted => {
                self.policies.replies.push(String::from_utf8_lossy(reply).trim_end().replace("\r\n", " "))
            }
            Purpose::Probe => {}
            Purpose::Backup => self.backups.on_reply(reply),
            Purpose::BackupClient(number) => self.on_backup_client_reply(number, reply),
            Purpose::Maintenance(number) => self.on_maintenance_reply(number, reply),
            Purpose::Cache(number) => self.on_cache_reply(number, reply),
            Purpose::Tree(number) => self.on_tree_reply(number, reply),
            Purpose::Collection(number) => self.on_collection_reply(number, reply),
            Purpose::Stream(number) => self.streams.on_reply(number, reply, self.now),
            Purpose::Logged(number) => self.on_logged_reply(number, reply),
            Purpose::Cart(place) => self.on_cart_reply(place, reply),
            Purpose::Listing => self.on_listing(reply),
            Purpose::Shop(request) => self.on_shop_reply(client, request, reply),
            Purpose::Trickle(number) => self.on_probe_reply(number, is_error),
            Purpose::TrickleRead(number) => self.on_probe_read(number, reply),
            Purpose::History => {
                for message in self.clients.history.receive(connection.recorded, reply, now) {
                    self.follow_message(&message);
                }
            }
        }
    }

    fn follow_message(&mut self, message: &annulus_history::Message) {
        let follower = self.clients.all.iter().position(|client| client.role == Role::Follower);
        let follower = follower.expect("every run has a follower");
        if let Some(connection) = self.connection_of(follower) {
            let mut requests = self.clients.workload.reads_after(&self.clients.history, connection, message);
            self.keep_supported(&mut requests);
            self.send_requests(follower, requests, Purpose::History);
        }
    }
}
