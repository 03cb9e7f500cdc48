//! Runs that aim at the moments in which a Paxos write, a plain write and a transaction can get in each other's way.
//!
//! Random faults seldom reach these moments, or do not last until a value is purged. The seed chooses the case, the cluster
//! and the timing.

mod doubts;
mod multis;
mod races;

use std::ops::Range;

use super::World;
use super::clients::Purpose;
use super::shape::Shape;
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::seeds::{Consumer, Random};

/// Every seed in this range has this workload.
pub(super) const SEEDS: Range<u64> = 74_000_000_000..75_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 174;

#[derive(Debug, Clone, Copy)]
enum Case {
    CreationBesideSet,
    CreationInDoubt,
    ConcurrentMultis,
    MultiWithoutMajority,
    DeleteWithContext,
    /// With the number of a combination of commands.
    RewriteInDoubt(usize),
}

impl Case {
    /// Consecutive seeds go through all cases.
    fn of(seed: u64) -> Self {
        let number = usize::try_from(seed / 2).expect("the simulator runs on 64 bits");
        let others = [
            Self::CreationBesideSet,
            Self::CreationInDoubt,
            Self::ConcurrentMultis,
            Self::MultiWithoutMajority,
            Self::DeleteWithContext,
        ];
        if seed.is_multiple_of(2) { Self::RewriteInDoubt(number) } else { others[number % others.len()] }
    }
}

fn wrong_answer(text: String) -> Violation {
    Violation::new(Promise::History, None, text)
}

impl World {
    pub(super) fn with_aimed_case(seed: u64, options: &Options) -> Self {
        let nodes = match Case::of(seed) {
            Case::MultiWithoutMajority => 5,
            // With more nodes, a SET could take a fallback in the place of a slow replica.
            Case::CreationBesideSet | Case::CreationInDoubt | Case::RewriteInDoubt(_) => 3,
            Case::ConcurrentMultis | Case::DeleteWithContext => {
                *Random::new(seed, Consumer::Shape, RANDOM_INDEX).pick(&[3, 4, 5])
            }
        };
        Self::with_shape(seed, Shape::without_faults(seed, nodes), options)
    }

    pub(super) fn run_aimed_case(&mut self) -> Result<(), Violation> {
        let random = &mut Random::new(self.seed, Consumer::Faults, RANDOM_INDEX);
        let case = Case::of(self.seed);
        self.tell(|| format!("{case:?}"));
        match case {
            Case::CreationBesideSet => self.create_beside_sets(random)?,
            Case::CreationInDoubt => self.create_in_doubt(random)?,
            Case::ConcurrentMultis => self.race_multis(random)?,
            Case::MultiWithoutMajority => self.transfer_without_majority(random)?,
            Case::DeleteWithContext => self.delete_with_context(random)?,
            Case::RewriteInDoubt(number) => self.rewrite_in_doubt(number, random)?,
        }
        self.tally.virtual_ms = self.now / crate::clock::MILLISECOND;
        Ok(())
    }

    /// Sends commands on a new connection, and does not wait. Returns the client, which counts its errors.
    fn send_alone(&mut self, node: usize, commands: &str) -> usize {
        let (client, _) = self.add_visitor(node);
        self.send_command(client, commands, Purpose::Probe);
        self.tally.requests += 1;
        client
    }

    /// The reply to a GET of all replicas.
    fn value_everywhere(&mut self, key: &str) -> Result<String, Violation> {
        self.tally.keys += 1;
        self.tally.acknowledged += 1;
        self.script(0, &format!("DYN.CONSISTENCY R 3; GET {key}"))
    }
}
