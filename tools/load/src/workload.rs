//! The workload: operation mix, key distribution and sizes.
//!
//! The named mixes are the YCSB core workloads (Cooper et al. 2010) that need no scans: a (half updates), b (5 %
//! updates), c (reads), d (reads of recent inserts), f (half read-modify-write). The others are
//! [presets](crate::template::presets) of templates.
//!
//! Invariant: with one seed and one thread the sequence of operations and keys is always the same.

use annulus_base::random::SplitMix64;
use rand::RngExt;
use rand::rngs::StdRng;
use rand_distr::{Distribution, Zipf};

/// YCSB's Zipf exponent.
const ZIPF_EXPONENT: f64 = 0.99;
/// Fraction of the keys that are hot, and fraction of the operations directed at them.
const HOT_KEYS: f64 = 0.1;
const HOT_OPERATIONS: f64 = 0.9;

/// The kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// GET.
    Read,
    /// SET of a key that exists.
    Update,
    /// SET of a new key.
    Insert,
    /// GET, then SET of the same key.
    ReadThenWrite,
    /// The template with this index in the settings.
    Template(u8),
}

impl Operation {
    /// The names in reports, by [`Self::index`]. The templates' names follow them.
    pub(crate) const NAMES: [&str; 4] = ["read", "update", "insert", "read-then-write"];

    /// A dense index.
    pub(crate) fn index(self) -> usize {
        match self {
            Self::Read => 0,
            Self::Update => 1,
            Self::Insert => 2,
            Self::ReadThenWrite => 3,
            Self::Template(index) => Self::NAMES.len() + usize::from(index),
        }
    }
}

/// A named mix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Named {
    /// Writes only.
    Set,
    /// Reads only.
    Get,
    /// Writes of new keys only; another seed has other keys.
    Insert,
    /// YCSB A: half reads, half updates, zipf.
    A,
    /// YCSB B: 95 % reads, zipf.
    B,
    /// YCSB C: reads, zipf.
    C,
    /// YCSB D: 95 % reads of the latest, 5 % inserts.
    D,
    /// YCSB E: 95 % scans of up to 100 records in a sorted set, 5 % inserts, zipf.
    E,
    /// YCSB F: half reads, half read-then-write, zipf.
    F,
    /// Reads and updates as `--gets` says.
    Mixed,
    /// HSET, HGET and HGETALL on hashes of ten fields.
    Hash,
    /// RPUSH and LPOP.
    Queue,
    /// ZINCRBY, ZREVRANK and the top ten of one sorted set.
    Leaderboard,
    /// XADD, and reads of the last ten entries.
    Stream,
    /// MULTI with two writes or two reads.
    Transaction,
}

/// The command that writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Write {
    /// SET.
    Set,
    /// SET with EX of an hour.
    Ex,
    /// SET with NX; a key that exists is no error.
    Nx,
    /// INCR, of keys that no other kind of write uses.
    Incr,
}

/// Which keys are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Spread {
    /// Every key alike.
    Uniform,
    /// Few keys often, spread over the key space.
    Zipf,
    /// Those inserted last.
    Latest,
    /// A tenth of the keys gets nine tenths of the operations.
    Hot,
}

/// An inclusive range of sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Minimum.
    pub least: usize,
    /// Maximum.
    pub most: usize,
}

impl std::str::FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse().map_err(|_| format!("{text:?} is no number of bytes"));
        let (least, most) = text.split_once('-').unwrap_or((text, text));
        let sizes = Self { least: number(least)?, most: number(most)? };
        if sizes.least <= sizes.most { Ok(sizes) } else { Err(format!("{text:?} ends before it begins")) }
    }
}

impl Sizes {
    /// Maps an arbitrary number to a size in the range.
    pub(crate) fn pick(self, number: u64) -> usize {
        let span = (self.most - self.least) as u64 + 1;
        self.least + usize::try_from(number % span).expect("no larger than a size")
    }
}

/// The shares of the operations, in percent, and the choice of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Workload {
    reads: u32,
    inserts: u32,
    read_then_writes: u32,
    spread: Spread,
}

impl Workload {
    /// A named mix. `gets` is the read percentage of [`Named::Mixed`]; `spread` overrides the mix's key distribution.
    pub(crate) fn new(named: Named, gets: u32, spread: Option<Spread>) -> Self {
        assert!(gets <= 100, "a share is a percentage");
        let (reads, inserts, read_then_writes, own) = match named {
            Named::Set => (0, 0, 0, Spread::Uniform),
            Named::Get => (100, 0, 0, Spread::Uniform),
            Named::Insert => (0, 100, 0, Spread::Uniform),
            Named::A => (50, 0, 0, Spread::Zipf),
            Named::B => (95, 0, 0, Spread::Zipf),
            Named::C => (100, 0, 0, Spread::Zipf),
            Named::D => (95, 5, 0, Spread::Latest),
            Named::F => (50, 0, 50, Spread::Zipf),
            Named::Mixed => (gets, 0, 0, Spread::Uniform),
            // A preset has its own ratios.
            Named::E => (0, 0, 0, Spread::Zipf),
            Named::Hash | Named::Queue | Named::Leaderboard | Named::Stream | Named::Transaction => {
                (0, 0, 0, Spread::Uniform)
            }
        };
        Self { reads, inserts, read_then_writes, spread: spread.unwrap_or(own) }
    }

    /// Whether some operations write.
    pub(crate) fn writes(&self) -> bool {
        self.reads < 100
    }

    /// Draws an operation.
    pub(crate) fn operation(&self, random: &mut StdRng) -> Operation {
        let draw = random.random_range(0..100);
        if draw < self.reads {
            Operation::Read
        } else if draw < self.reads + self.inserts {
            Operation::Insert
        } else if draw < self.reads + self.inserts + self.read_then_writes {
            Operation::ReadThenWrite
        } else {
            Operation::Update
        }
    }
}

/// Chooses keys, as numbers from 0.
#[derive(Debug)]
pub(crate) struct KeyChoice {
    spread: Spread,
    keys: u64,
    zipf: Zipf<f64>,
}

impl KeyChoice {
    /// Starts with `keys` keys.
    pub(crate) fn new(workload: &Workload, keys: u64) -> Self {
        assert!(keys > 0, "there is a key");
        let zipf = Zipf::new(keys as f64, ZIPF_EXPONENT).expect("at least one key, and a positive exponent");
        Self { spread: workload.spread, keys, zipf }
    }

    /// A key that exists.
    pub(crate) fn existing(&self, random: &mut StdRng) -> u64 {
        match self.spread {
            Spread::Uniform => random.random_range(0..self.keys),
            // Scramble the rank, or adjacent keys would be hot together.
            Spread::Zipf => mix(self.rank(random)) % self.keys,
            Spread::Latest => self.keys - 1 - self.rank(random).min(self.keys - 1),
            Spread::Hot => {
                let hot = ((self.keys as f64 * HOT_KEYS) as u64).max(1);
                if random.random_bool(HOT_OPERATIONS) {
                    random.random_range(0..hot)
                } else {
                    random.random_range(0..self.keys)
                }
            }
        }
    }

    /// The key at `cursor`, which advances and wraps around.
    pub(crate) fn sequential(&self, cursor: &mut u64) -> u64 {
        let key = *cursor % self.keys;
        *cursor = key + 1;
        key
    }

    /// The next new key.
    pub(crate) fn insert(&mut self) -> u64 {
        self.keys += 1;
        self.keys - 1
    }

    /// Draws a Zipf rank; 0 is the most frequent.
    fn rank(&self, random: &mut StdRng) -> u64 {
        self.zipf.sample(random) as u64 - 1
    }
}

/// A bijective pseudo-random mix (SplitMix64).
pub(crate) fn mix(number: u64) -> u64 {
    SplitMix64::new(number).bits()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn counts(spread: Spread, keys: u64, draws: u64) -> Vec<u64> {
        let choice = KeyChoice::new(&Workload::new(Named::Get, 0, Some(spread)), keys);
        let mut random = StdRng::seed_from_u64(3);
        let mut counts = vec![0; usize::try_from(keys).unwrap()];
        (0..draws).for_each(|_| counts[usize::try_from(choice.existing(&mut random)).unwrap()] += 1);
        counts
    }

    #[test]
    fn every_spread_stays_within_the_keys_and_has_its_shape() {
        for keys in [1, 2, 1000] {
            for spread in [Spread::Uniform, Spread::Zipf, Spread::Latest, Spread::Hot] {
                assert_eq!(counts(spread, keys, 1000).iter().sum::<u64>(), 1000);
            }
        }
        let uniform = counts(Spread::Uniform, 100, 100_000);
        assert!(uniform.iter().all(|count| (800..1200).contains(count)));
        let latest = counts(Spread::Latest, 1000, 100_000);
        assert!(latest[999] > 10 * latest[900] && latest[999] > 10_000);
        let zipf = counts(Spread::Zipf, 1000, 100_000);
        assert!(*zipf.iter().max().unwrap() > 10_000);
        let hot = counts(Spread::Hot, 1000, 100_000);
        assert!((90_000..92_500).contains(&hot[..100].iter().sum::<u64>()));
    }

    #[test]
    fn mixes_have_their_shares() {
        let share = |named, operation| {
            let workload = Workload::new(named, 30, None);
            let mut random = StdRng::seed_from_u64(5);
            (0..10_000).filter(|_| workload.operation(&mut random) == operation).count()
        };
        assert_eq!(share(Named::Set, Operation::Update), 10_000);
        assert_eq!(share(Named::C, Operation::Read), 10_000);
        assert!((4_800..5_200).contains(&share(Named::A, Operation::Update)));
        assert!((400..600).contains(&share(Named::D, Operation::Insert)));
        assert!((4_800..5_200).contains(&share(Named::F, Operation::ReadThenWrite)));
        assert!((2_800..3_200).contains(&share(Named::Mixed, Operation::Read)));
    }

    #[test]
    fn sizes_are_read_and_picked() {
        assert_eq!("100".parse(), Ok(Sizes { least: 100, most: 100 }));
        let sizes: Sizes = "10-12".parse().unwrap();
        assert!((0..100).map(|number| sizes.pick(number)).all(|size| (10..=12).contains(&size)));
        assert!("12-10".parse::<Sizes>().is_err() && "x".parse::<Sizes>().is_err());
    }
}
