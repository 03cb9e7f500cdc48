//! Finds a core's most frequent keys with the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, "Efficient
//! computation of frequent and top-k elements in data streams", 2005).
//!
//! Ours differs in two ways. It sees only a random sample of the commands, and each sample weighs as much as the mean
//! gap between two. And all counts are halved each second, so that the table follows the current load.
//!
//! Invariant: the weight of a tracked key's samples is between `count - error` and `count`.

use std::cmp::Reverse;
use std::sync::Mutex;

use annulus_object::Database;

/// The keys that a core tracks. Every key with more than one in so many samples is among them.
const COUNTERS: usize = 256;
/// The least mean gap between two samples, in commands.
const GAP_MIN: u64 = 16;
/// A busy core widens the gap, to take about so many samples a second.
const SAMPLES_PER_SECOND: u64 = 1000;
/// A key is hot with this share of the core's commands, and so many samples.
const HOT_PERCENT: u64 = 5;
const HOT_SAMPLES: u64 = 8;
/// A key with fewer samples is not reported: any key may be drawn once or twice.
const REPORTED_SAMPLES: u64 = 3;
/// The bytes of a key's name that are kept.
const NAME_BYTES_MAX: usize = 128;
/// The keys in a node's report.
const REPORTED_MAX: usize = 64;

/// The start of a key's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyName {
    pub(crate) database: Database,
    /// At most [`NAME_BYTES_MAX`] bytes.
    pub(crate) prefix: Vec<u8>,
    /// The length of the whole name.
    pub(crate) bytes: usize,
}

#[derive(Debug)]
struct Counter {
    hash: u128,
    count: u64,
    /// The count that the key inherited from the one that it replaced.
    error: u64,
    name: KeyName,
}

impl Counter {
    fn guaranteed(&self) -> u64 {
        self.count - self.error
    }
}

/// A frequent key, as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FrequentKey {
    pub(crate) name: KeyName,
    pub(crate) hash: u128,
    pub(crate) core: u16,
    /// A moving average with a half-life of one second.
    pub(crate) per_second: u64,
    /// Space-Saving may have missed up to so many more commands a second.
    pub(crate) error_per_second: u64,
    /// Its share of the core's commands on keys.
    pub(crate) percent: u64,
    pub(crate) is_hot: bool,
}

/// One core's table.
#[derive(Debug)]
pub(crate) struct HotKeys {
    /// The commands until the next sample, including it.
    until_sample: u64,
    /// The mean gap between two samples.
    gap: u64,
    counters: Vec<Counter>,
    /// The weight of all samples.
    total: u64,
    /// The hashes of the hot keys.
    hot: Vec<u128>,
}

impl Default for HotKeys {
    fn default() -> Self {
        Self { until_sample: GAP_MIN, gap: GAP_MIN, counters: Vec::new(), total: 0, hot: Vec::new() }
    }
}

impl HotKeys {
    /// Counts a command. If the result is true, [`HotKeys::sample`] must follow.
    #[inline]
    pub(crate) fn is_sample_due(&mut self) -> bool {
        self.until_sample -= 1;
        self.until_sample == 0
    }

    /// Adds a command's key, by its stored name. `random` picks the next sample: a fixed gap would always hit the same
    /// command of a repeated pipeline.
    #[cold]
    pub(crate) fn sample(&mut self, hash: u128, stored_name: &[u8], random: u64) {
        // A sudden load widens the gap before its first second has ended.
        self.gap = self.gap.max(self.total / (2 * SAMPLES_PER_SECOND));
        self.until_sample = 1 + random % (2 * self.gap - 1);
        self.total += self.gap;
        let known = self.counters.iter().position(|counter| counter.hash == hash);
        let at = known.unwrap_or_else(|| self.track(hash, stored_name));
        self.counters[at].count += self.gap;
        if self.qualifies(&self.counters[at]) && !self.is_hot(hash) && self.hot.len() < COUNTERS {
            self.hot.push(hash);
        }
    }

    /// Gives a key a free counter, or else the one with the least count. Returns its index.
    fn track(&mut self, hash: u128, stored_name: &[u8]) -> usize {
        let (database, key) = Database::split(stored_name);
        let name = KeyName { database, prefix: key[..key.len().min(NAME_BYTES_MAX)].to_vec(), bytes: key.len() };
        let mut count = 0;
        if self.counters.len() == COUNTERS {
            let least = (0..COUNTERS).min_by_key(|at| self.counters[*at].count).expect("the table is full");
            count = self.counters.swap_remove(least).count;
        }
        self.counters.push(Counter { hash, count, error: count, name });
        self.counters.len() - 1
    }

    fn qualifies(&self, counter: &Counter) -> bool {
        counter.guaranteed() >= HOT_SAMPLES * self.gap && 100 * counter.guaranteed() >= HOT_PERCENT * self.total
    }

    /// Whether the key of this hash is hot. A key becomes hot with a sample, and stops being hot at the end of a second.
    #[inline]
    pub(crate) fn is_hot(&self, hash: u128) -> bool {
        self.hot.contains(&hash)
    }

    /// The number of hot keys.
    pub(crate) fn hot_count(&self) -> usize {
        self.hot.len()
    }

    /// Ends a second: returns the frequent keys of `core`, halves the counts, and adapts the gap to the load.
    pub(crate) fn end_second(&mut self, core: u16) -> Vec<FrequentKey> {
        self.hot = self.counters.iter().filter(|counter| self.qualifies(counter)).map(|counter| counter.hash).collect();
        // Under a steady load, a count is now that of 1 + 1/2 + 1/4 + … = 2 seconds.
        let report = |counter: &Counter| FrequentKey {
            name: counter.name.clone(),
            hash: counter.hash,
            core,
            per_second: counter.guaranteed() / 2,
            error_per_second: counter.error / 2,
            percent: 100 * counter.guaranteed() / self.total,
            is_hot: self.is_hot(counter.hash),
        };
        let frequent = self.counters.iter().filter(|counter| counter.guaranteed() >= REPORTED_SAMPLES * self.gap);
        let frequent = frequent.map(report).collect();
        self.counters.retain_mut(|counter| {
            (counter.count, counter.error) = (counter.count / 2, counter.error / 2);
            counter.count > 0
        });
        self.total /= 2;
        self.gap = (self.total / SAMPLES_PER_SECOND).max(GAP_MIN);
        self.until_sample = self.until_sample.min(2 * self.gap);
        frequent
    }
}

/// The frequent keys that each core reported last.
#[derive(Debug)]
pub(crate) struct FrequentKeys(Box<[Mutex<Vec<FrequentKey>>]>);

impl FrequentKeys {
    pub(crate) fn new(cores: u16) -> Self {
        Self((0..cores).map(|_| Mutex::default()).collect())
    }

    pub(crate) fn note(&self, core: u16, keys: Vec<FrequentKey>) {
        *self.0[usize::from(core)].lock().expect("a panic ends the process") = keys;
    }

    /// The most frequent keys of all cores, in descending order.
    pub(crate) fn of_node(&self) -> Vec<FrequentKey> {
        let of_core = |core: &Mutex<Vec<FrequentKey>>| core.lock().expect("a panic ends the process").clone();
        let mut keys: Vec<FrequentKey> = self.0.iter().flat_map(of_core).collect();
        keys.sort_by_key(|key| Reverse(key.per_second));
        keys.truncate(REPORTED_MAX);
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one second of `commands` commands; `key_of` numbers their keys. Returns the report and the samples taken.
    fn second(table: &mut HotKeys, commands: u64, key_of: impl Fn(u64) -> u64) -> (Vec<FrequentKey>, u64) {
        let (mut random, mut samples) = (table.total + 1, 0);
        for key in (0..commands).map(key_of) {
            if table.is_sample_due() {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                table.sample(key.into(), format!("k{key}").as_bytes(), random >> 32);
                samples += 1;
            }
        }
        (table.end_second(0), samples)
    }

    #[test]
    fn a_frequent_key_is_found_with_its_rate_and_forgotten_when_its_load_ends() {
        for rate in [8000, 800_000] {
            let mut table = HotKeys::default();
            // One command in eight, always at the same place.
            let mixed = |command: u64| if command.is_multiple_of(8) { 0 } else { command };
            let (report, samples) = (0..8).map(|_| second(&mut table, rate, mixed)).last().unwrap();
            let [key] = &report[..] else { panic!("{report:?}") };
            assert!(key.is_hot && table.is_hot(0) && table.hot_count() == 1 && key.name.prefix == b"k0");
            assert!(key.per_second.abs_diff(rate / 8) < rate / 32 && (9..=16).contains(&key.percent), "{key:?}");
            assert!(samples < SAMPLES_PER_SECOND * 5 / 4, "{samples}");
            (0..3).for_each(|_| _ = second(&mut table, rate, |command| command + 1));
            assert_eq!(table.hot_count(), 0);
            (0..24).for_each(|_| _ = second(&mut table, 0, |_| 0));
            assert!(table.counters.is_empty() && table.gap == GAP_MIN);
        }
    }

    #[test]
    fn a_key_with_one_percent_of_the_commands_is_listed_from_the_first_second_on() {
        let mut table = HotKeys::default();
        for _ in 0..10 {
            let (report, _) = second(&mut table, 50_000, |command| if command % 100 == 0 { 0 } else { command });
            assert_eq!(report.iter().max_by_key(|key| key.per_second).unwrap().name.prefix, b"k0");
        }
    }

    #[test]
    fn a_sudden_load_takes_few_samples() {
        let (_, samples) = second(&mut HotKeys::default(), 800_000, |command| command);
        assert!(samples < 10 * SAMPLES_PER_SECOND, "{samples}");
    }

    #[test]
    fn no_key_is_hot_under_an_even_or_a_light_load() {
        for (rate, keys) in [(100_000, 50), (100_000, 100_000), (20, 1)] {
            let mut table = HotKeys::default();
            for _ in 0..10 {
                second(&mut table, rate, |command| command % keys);
                assert_eq!(table.hot_count(), 0, "{rate} commands on {keys} keys");
            }
        }
    }
}
