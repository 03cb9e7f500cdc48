//! The properties that must hold, one file each. A checker is a function of the model and the latest observation.
//!
//! A violation ends the run. It names the property, the key and the observation; the run's trace shows how it arose.
//!
//! Invariant: a checker that compared nothing is reported, so a vacuous pass is not mistaken for proof.

pub mod acknowledged;
pub mod answers;
pub mod bounded;
pub mod causality;
pub mod claims;
pub mod convergence;
pub mod copies;
pub mod everything;
pub mod hints;
pub mod invention;
pub mod rot;
pub mod sessions;
pub mod strict_reads;

#[cfg(test)]
mod tests;

use annulus_cluster::base::ids::Home;
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::store::Versions;
use annulus_object::{Context, Dot, Object};

use crate::bits::Bits;
use crate::clock::Instant;
use crate::model::{Acknowledged, KeyIndex, Model, OpId, Outcome, Storing, WriteIndex};

/// A guarantee that the simulator checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// No acknowledged write is lost.
    Kept,
    /// Every value was written by a client; a refused write leaves no trace.
    NothingInvented,
    /// A blind write is executed once.
    Once,
    /// A write is not executed after its deadline.
    InTime,
    /// A write supersedes exactly the versions that it has seen.
    Causality,
    /// Read-your-writes holds within a session.
    Sessions,
    /// Strict quorums see the latest acknowledged write.
    StrictReads,
    /// After healing, all replicas agree and no hints remain.
    Convergence,
    /// Queues are bounded.
    Bounded,
    /// A request is answered once, and in time.
    Answers,
    /// I1: an acknowledged write is on as many nodes as its quorum requires.
    Copies,
    /// I2: a hint is dropped only once its target has the write, and the write stays on enough nodes.
    Hints,
    /// I4: a dot is assigned once, and is above all that its write has seen.
    Dots,
    /// I8: damaged bytes are never returned and never replicated.
    Rot,
    /// Versions are purged after their purge time.
    Ends,
    /// CASPaxos writes of a key are totally ordered: of any two, one has seen the other.
    Claims,
    /// The product's own assertions hold.
    Assertions,
    /// The replies of whole nodes keep the consistency guarantees.
    History,
    /// A stop that the status allows, a join, a leave and one broken link refuse no command.
    Status,
    /// While two zones answer in time, an acknowledged write is stored in two zones.
    TwoZones,
    /// A stretched cluster without faults makes no hints and no errors.
    Distance,
    /// A slow node is demoted only while it is slow, and its demotion refuses no command.
    Demotion,
    /// All members end with the same keyspaces, and serve them.
    Keyspaces,
    /// Under last-writer-wins every replica ends with the later write, and the other one is counted.
    LastWriter,
    /// A cache takes every write within its memory limit, and returns no replaced value.
    Eviction,
    /// Queues, counters in hashes and carts lose nothing, and repeat nothing.
    Collections,
    /// An ordered index lists exactly the keys that exist.
    Ranges,
    /// The members' replication factors differ by at most one.
    Steps,
}

impl Promise {
    /// The guarantees that protocol-only runs check.
    pub const ALL: [Promise; 17] = [
        Promise::Kept,
        Promise::NothingInvented,
        Promise::Once,
        Promise::InTime,
        Promise::Causality,
        Promise::Sessions,
        Promise::StrictReads,
        Promise::Convergence,
        Promise::Bounded,
        Promise::Answers,
        Promise::Copies,
        Promise::Hints,
        Promise::Dots,
        Promise::Rot,
        Promise::Ends,
        Promise::Claims,
        Promise::Assertions,
    ];

    /// The description used in reports.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Promise::Kept => "no acknowledged write is lost",
            Promise::NothingInvented => "nothing is invented",
            Promise::Once => "a blind write is executed once",
            Promise::InTime => "a write is not executed after its deadline",
            Promise::Causality => "a write replaces what it has seen, and only that",
            Promise::Sessions => "a session reads its writes",
            Promise::StrictReads => "strict quorums read the latest acknowledged write",
            Promise::Convergence => "after healing all owners agree and no hints are left",
            Promise::Bounded => "queues are bounded",
            Promise::Answers => "a request is answered once, and in time",
            Promise::Copies => "I1: an acknowledged write has its copies",
            Promise::Hints => "I2: a hint goes only when its target has it",
            Promise::Dots => "I4: a dot is issued once, above all that it has seen",
            Promise::Assertions => "the product's own assertions hold",
            Promise::History => "the clients' history is legal",
            Promise::Status => "the status line is true, and maintenance refuses no command",
            Promise::Eviction => "a cache keeps its limit, and returns no replaced value",
            Promise::Collections => "a collection loses no element, and repeats none",
            Promise::TwoZones => "an acknowledged write is in two zones",
            Promise::Distance => "distance alone causes no hints and no errors",
            Promise::Demotion => "demotion refuses no command, and ends",
            Promise::Keyspaces => "the members agree on the keyspaces",
            Promise::LastWriter => "the last writer wins on every replica",
            Promise::Ranges => "a range has exactly the keys that exist",
            Promise::Steps => "N1: the replication factor changes by one at a time",
            Promise::Ends => "what has ended leaves by itself",
            Promise::Claims => "of any two Paxos writes one has seen the other",
            Promise::Rot => "I8: damaged bytes are neither returned nor replicated",
        }
    }
}

/// A violated guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee.
    pub promise: Promise,
    /// The affected key, if any.
    pub key: Option<KeyIndex>,
    /// The observation.
    pub text: String,
}

impl Violation {
    /// Creates a violation.
    #[must_use]
    pub fn new(promise: Promise, key: Option<KeyIndex>, text: String) -> Self {
        Self { promise, key, text }
    }
}

/// The number of checks of each guarantee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Compared([u64; Promise::ALL.len()]);

impl Compared {
    /// Counts comparisons.
    pub fn add(&mut self, promise: Promise, count: u64) {
        self.0[promise as usize] += count;
    }

    /// The number of checks of one guarantee.
    #[must_use]
    pub fn of(&self, promise: Promise) -> u64 {
        self.0[promise as usize]
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Compared) {
        self.0.iter_mut().zip(other.0).for_each(|(count, other)| *count += other);
    }
}

/// The model and the counts of checks against it.
#[derive(Debug, Default)]
pub struct Checkers {
    /// The ground truth.
    pub model: Model,
    /// The number of checks of each guarantee.
    pub compared: Compared,
}

/// A reply to a client, as passed to the model.
#[derive(Debug, Clone, Copy)]
pub enum Told<'a> {
    /// Acknowledged.
    Written {
        /// The write.
        dot: Dot,
        /// The key's replicas, one bit per node.
        owners: u64,
    },
    /// Read.
    Found {
        /// All siblings and their context.
        object: &'a Object,
        /// The coordinator flagged the result as possibly stale.
        is_stale_possible: bool,
    },
    /// Not served.
    Failed(Failure),
}

impl Checkers {
    /// A core merges an object into its store.
    pub fn on_storing(&mut self, storing: &Storing<'_>) -> Result<Vec<WriteIndex>, Violation> {
        let learnt = self.model.learn(storing)?;
        self.compared.add(Promise::Dots, learnt.len() as u64);
        self.compared.add(Promise::Once, learnt.len() as u64);
        if self.model.clocks_are_right {
            self.compared.add(Promise::InTime, learnt.len() as u64);
        }
        let place = format!("n{} stores", storing.node);
        self.check_values(storing.key, storing.object, &place)?;
        Ok(learnt)
    }

    /// Checks a core's current versions of a key.
    pub fn on_state(
        &mut self,
        (node, at): (usize, Instant),
        key: KeyIndex,
        dots: &[Dot],
        context: &Context,
    ) -> Result<(), Violation> {
        let live = invention::known(&self.model, key, dots, node)?;
        self.check_history((node, at), key, &live, context)
    }

    /// Records that a store write is durable: the node now covers `writes`.
    pub fn on_durable(&mut self, node: usize, home: Home, key: KeyIndex, writes: &Bits) {
        self.model.note_durable(node, home, key, writes);
    }

    /// Checks a node's dropping of hints of a key.
    pub fn on_forgotten(
        &mut self,
        node: usize,
        key: KeyIndex,
        targets: u64,
        (gone, left): (&Versions, &[(Home, Versions)]),
    ) -> Result<(), Violation> {
        self.compared.add(Promise::Hints, hints::forget(&mut self.model, node, key, targets, (gone, left))?);
        let model = self.model.key(key);
        let gone: Vec<WriteIndex> = model.known(gone.siblings.iter().map(|version| version.dot)).collect();
        self.compared.add(Promise::Kept, acknowledged::check_copies(&self.model, key, gone.into_iter())?);
        Ok(())
    }

    /// Checks a reply to a client.
    pub fn on_answer(&mut self, node: usize, at: Instant, op: OpId, told: Told<'_>) -> Result<(), Violation> {
        self.compared.add(Promise::Answers, answers::check(&mut self.model, op, &told)?);
        match told {
            Told::Written { dot, owners } => self.on_written(at, op, dot, owners),
            Told::Found { object, is_stale_possible } => self.on_found(node, at, op, (object, is_stale_possible)),
            Told::Failed(failure) => {
                let known = self.model.op_mut(op);
                known.outcome = Outcome::Failed(failure);
                invention::check_refused(&self.model, op, failure)
            }
        }
    }

    fn on_written(&mut self, at: Instant, op: OpId, dot: Dot, owners: u64) -> Result<(), Violation> {
        let write = invention::check_written(&self.model, op, dot)?;
        let (key, quorum) = (self.model.op(op).key, self.model.op(op).quorum);
        self.model.op_mut(op).outcome = Outcome::Written(write);
        let known = self.model.write_mut(key, write);
        known.op = Some(op);
        known.acknowledged = Some(Acknowledged { at, quorum });
        self.compared.add(Promise::Copies, copies::check(&self.model, key, write, owners)?);
        self.compared.add(Promise::Kept, acknowledged::check_copies(&self.model, key, std::iter::once(write))?);
        self.compared.add(Promise::Causality, causality::check_kept(&self.model, key, write)?);
        if self.model.claims {
            self.compared.add(Promise::Claims, claims::check(&self.model, key, write)?);
        }
        Ok(())
    }

    fn on_found(
        &mut self,
        node: usize,
        at: Instant,
        op: OpId,
        (object, is_stale_possible): (&Object, bool),
    ) -> Result<(), Violation> {
        let key = self.model.op(op).key;
        self.model.op_mut(op).outcome = Outcome::Found;
        self.check_object((node, at), key, object, &format!("#{op} reads"))?;
        // A read that is flagged as possibly stale is exempt from read-your-writes.
        if !is_stale_possible {
            self.compared.add(Promise::Sessions, sessions::check(&self.model, op, object)?);
        }
        self.compared.add(Promise::StrictReads, strict_reads::check(&self.model, op, object)?);
        Ok(())
    }

    /// Checks the values and causal history of an object that a node holds or returns.
    pub fn check_object(
        &mut self,
        place: (usize, Instant),
        key: KeyIndex,
        object: &Object,
        who: &str,
    ) -> Result<(), Violation> {
        self.check_values(key, object, who)?;
        let dots: Vec<Dot> = object.siblings().iter().map(|sibling| sibling.dot).collect();
        let live = invention::known(&self.model, key, &dots, place.0)?;
        self.check_history(place, key, &live, object.context())
    }

    fn check_values(&mut self, key: KeyIndex, object: &Object, who: &str) -> Result<(), Violation> {
        let compared = invention::check_values(&self.model, key, object, who)?;
        self.compared.add(Promise::NothingInvented, compared);
        Ok(())
    }

    fn check_history(
        &mut self,
        (node, at): (usize, Instant),
        key: KeyIndex,
        live: &[WriteIndex],
        context: &Context,
    ) -> Result<(), Violation> {
        if self.model.claims {
            claims::check_alone(&self.model, key, live)?;
        }
        let (compared, unjust) = causality::check_state(&self.model, key, live, context)?;
        self.compared.add(Promise::Causality, compared);
        for write in unjust {
            let known = self.model.write_mut(key, write);
            known.unjust.get_or_insert(crate::model::Unjust { node, at, live: live.to_vec() });
            causality::check_kept(&self.model, key, write)?;
        }
        Ok(())
    }
}
