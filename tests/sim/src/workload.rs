//! The clients' workloads. One has weighted operations over few hot and many cold keys, with and without contexts, in
//! sessions that remember their writes. The other grows a set one element at a time.
//!
//! A client is sequential. It keeps the contexts that it receives, and uses them at once, later, or never. It may retry
//! an operation with an unknown outcome, as a new operation.
//!
//! Invariant: every put has a unique value, which begins with the operation's id.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus_cluster::data_plane::event::Quorum;
use annulus_object::{Context, Dot};

use crate::model::{KeyIndex, Kind, OpId, Seen, WriteIndex};
use crate::seeds::{Consumer, Random};
use crate::shape::{Shape, Work};

/// The operations that a client chooses from, in the order of [`Shape::weights`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// Reads.
    Get,
    /// Writes without a context.
    BlindPut,
    /// Writes with the context that it was given last.
    Put,
    /// Writes with a context that it was given some time ago.
    StalePut,
    /// Writes with an empty context.
    EmptyPut,
    /// Deletes without a context.
    BlindDelete,
    /// Deletes with the context that it was given last.
    Delete,
    /// Reads, and at once writes with the context that it read.
    ReadModifyWrite,
}

const CHOICES: [Choice; 8] = [
    Choice::Get,
    Choice::BlindPut,
    Choice::Put,
    Choice::StalePut,
    Choice::EmptyPut,
    Choice::BlindDelete,
    Choice::Delete,
    Choice::ReadModifyWrite,
];

/// A context as a client holds it.
#[derive(Debug, Clone, Default)]
pub struct Held {
    /// The context as sent to nodes.
    pub context: Context,
    /// The causal history that it stands for.
    pub seen: Rc<Seen>,
    /// The client's own write that returned this context, if that write had siblings. It is sent with the context, and
    /// is the only write of the connection that a write with this context counts as seen.
    pub own: Option<Own>,
}

/// A connection's last write of a key.
#[derive(Debug, Clone, Copy)]
pub struct Own {
    /// Its index in the model.
    pub write: WriteIndex,
    /// Its dot.
    pub dot: Dot,
    /// Whether it had no siblings.
    pub is_alone: bool,
}

/// An operation that a client has chosen.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// The key.
    pub key: KeyIndex,
    /// Get, put or delete.
    pub kind: Kind,
    /// The value's bytes after the operation's id.
    pub content: Vec<u8>,
    /// The context; `None` for a blind write.
    pub context: Option<Held>,
    /// The connection's last write of the key or, with a context, the own write that belongs to that context.
    pub own_last: Option<Own>,
    /// The requested quorum.
    pub quorum: Quorum,
    /// The value's TTL in milliseconds; 0 means none.
    pub lives_ms: u64,
}

/// The ranges from which TTLs are drawn, in milliseconds.
const LIVES_MS: [(u64, u64); 4] = [(1, 50), (50, 500), (500, 2_000), (2_000, 6_000)];

/// A client.
#[derive(Debug)]
pub struct Client {
    /// The node that it is connected to.
    pub node: usize,
    /// Its operation in flight.
    pub waits_for: Option<OpId>,
    random: Random,
    lifetimes: Random,
    /// Contexts by key: the newest, and an older one.
    contexts: BTreeMap<KeyIndex, (Held, Held)>,
    own_last: BTreeMap<KeyIndex, Own>,
    /// The next write: it follows the read in flight, or retries a failed write.
    next: Option<(KeyIndex, Kind, Vec<u8>)>,
    /// Elements still to be added, and those of the set as it was read.
    adds_left: u32,
    read: Vec<OpId>,
}

impl Client {
    /// A client, connected to some node.
    #[must_use]
    pub fn new(seed: u64, index: usize, shape: &Shape) -> Self {
        let mut random = Random::new(seed, Consumer::Workload, index as u64);
        let node = random.index(shape.nodes);
        let adds_left = match shape.work {
            Work::Mixed => 0,
            Work::Set { adds, .. } => adds / u32::try_from(shape.clients).expect("few clients"),
        };
        Self {
            node,
            waits_for: None,
            random,
            lifetimes: Random::new(seed, Consumer::Lifetimes, index as u64),
            contexts: BTreeMap::new(),
            own_last: BTreeMap::new(),
            next: None,
            adds_left,
            read: Vec::new(),
        }
    }

    /// How long it pauses before its next operation.
    pub fn pause(&mut self, shape: &Shape) -> u64 {
        self.random.waiting(shape.think) + 1
    }

    /// Whether it has finished its workload.
    #[must_use]
    pub fn is_done(&self, shape: &Shape) -> bool {
        matches!(shape.work, Work::Set { .. }) && self.adds_left == 0
    }

    /// The next operation.
    pub fn choose(&mut self, shape: &Shape) -> Wanted {
        if let Work::Set { .. } = shape.work {
            return self.choose_add(shape);
        }
        if let Some((key, kind, content)) = self.next.take() {
            let context = self.contexts.get(&key).map(|(newest, _)| newest.clone());
            return self.wanted(shape, key, kind, content, context);
        }
        let key = self.choose_key(shape);
        let known = self.contexts.get(&key);
        let newest = known.map(|(newest, _)| newest.clone());
        let older = known.map(|(_, older)| older.clone());
        let nothing = Some(Held::default());
        let content = self.content(shape);
        let (kind, content, context) = match CHOICES[self.random.weighted(&shape.weights)] {
            Choice::Get => (Kind::Get, Vec::new(), None),
            Choice::BlindPut => (Kind::Put, content, None),
            Choice::Put => (Kind::Put, content, newest),
            Choice::StalePut => (Kind::Put, content, older),
            Choice::EmptyPut => (Kind::Put, content, nothing),
            Choice::BlindDelete => (Kind::Delete, Vec::new(), None),
            Choice::Delete => (Kind::Delete, Vec::new(), newest),
            Choice::ReadModifyWrite => {
                let deletes = self.random.one_in(4);
                let kind = if deletes { Kind::Delete } else { Kind::Put };
                self.next = Some((key, kind, if deletes { Vec::new() } else { content }));
                (Kind::Get, Vec::new(), None)
            }
        };
        self.wanted(shape, key, kind, content, context)
    }

    /// Read the set, then write it with one element more.
    fn choose_add(&mut self, shape: &Shape) -> Wanted {
        if self.next.take().is_none() {
            self.next = Some((0, Kind::Put, Vec::new()));
            return self.wanted(shape, 0, Kind::Get, Vec::new(), None);
        }
        let content = self.read.iter().flat_map(|element| element.to_le_bytes()).collect();
        let context = self.contexts.get(&0).map(|(newest, _)| newest.clone());
        self.wanted(shape, 0, Kind::Put, content, context.or_else(|| Some(Held::default())))
    }

    fn wanted(&mut self, shape: &Shape, key: KeyIndex, kind: Kind, content: Vec<u8>, context: Option<Held>) -> Wanted {
        let quorum = shape.draw_quorum(&mut self.random);
        let own_last = match &context {
            Some(held) => held.own,
            None => self.own_last.get(&key).copied(),
        };
        let lives_ms = if shape.expires && kind == Kind::Put { self.lifetime() } else { 0 };
        Wanted { key, kind, content, context, own_last, quorum, lives_ms }
    }

    /// Draws a TTL. Most values have one, as in a session store; otherwise nothing would be purged.
    fn lifetime(&mut self) -> u64 {
        if self.lifetimes.one_in(5) {
            return 0;
        }
        let (least, most) = *self.lifetimes.pick(&LIVES_MS);
        self.lifetimes.between(least, most)
    }

    fn choose_key(&mut self, shape: &Shape) -> KeyIndex {
        if self.random.per_mille(shape.hot_share) {
            return u32::try_from(self.random.below(shape.hot_keys.into())).expect("below the number of keys");
        }
        shape.hot_keys + u32::try_from(self.random.below(shape.cold_keys.into())).expect("below the number of keys")
    }

    fn content(&mut self, shape: &Shape) -> Vec<u8> {
        let bytes = usize::try_from(self.random.below(shape.value_bytes_max + 1)).expect("values are short");
        vec![b'.'; bytes]
    }

    /// Records a context that it received, and the set elements that came with it.
    pub fn learn(&mut self, key: KeyIndex, held: Held, elements: Vec<OpId>) {
        self.read = elements;
        let replaces_older = self.random.one_in(3);
        match self.contexts.get_mut(&key) {
            None => {
                self.contexts.insert(key, (held.clone(), held));
            }
            Some((newest, older)) => {
                let before = std::mem::replace(newest, held);
                if replaces_older {
                    *older = before;
                }
            }
        }
    }

    /// Records an acknowledged write of its connection.
    pub fn wrote(&mut self, key: KeyIndex, own: Own) {
        self.adds_left = self.adds_left.saturating_sub(1);
        self.own_last.insert(key, own);
    }

    /// Handles a failure or an unknown outcome: cancels any follow-up write, and may retry a write.
    pub fn failed(&mut self, key: KeyIndex, kind: Kind, content: Vec<u8>, work: Work) {
        self.next = None;
        let is_set = work != Work::Mixed;
        // An element whose addition is uncertain is not counted.
        if !is_set && kind != Kind::Get && self.random.one_in(2) {
            self.next = Some((key, kind, content));
        }
    }

    /// Connects to another node: a new session.
    pub fn reconnect(&mut self, nodes: usize) {
        self.own_last.clear();
        self.node = self.random.index(nodes);
    }
}
