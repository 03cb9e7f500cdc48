//! The hash function and the estimator of HyperLogLog. Both must equal Redis', or copied sketches give other counts.
//!
//! The hash is MurmurHash64A (Appleby). The estimator is algorithm 6 of Ertl, "New cardinality estimation algorithms
//! for HyperLogLog sketches" (2017), which needs no bias tables.

const INDEX_BITS: usize = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that determine the rank: Ertl's q.
const RANK_BITS: usize = 64 - INDEX_BITS;
const SEED: u64 = 0xADC8_3B19;

/// A register's index and value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Register {
    pub(super) index: usize,
    pub(super) rank: u8,
}

impl Register {
    /// The low bits of the element's hash are the index. The rank is the position of the lowest 1 in the other bits.
    pub(super) fn of(element: &[u8]) -> Self {
        let hash = murmur_hash_64a(element);
        let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() + 1;
        Self { index: hash as usize % REGISTERS, rank: rank as u8 }
    }
}

fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0xC6A4_A793_5BD1_E995;
    let shift_mix = |word: u64| word ^ (word >> 47);
    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    for word in words {
        let mixed = shift_mix(u64::from_le_bytes(*word).wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER);
        hash = (hash ^ mixed).wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        let word = tail.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(MULTIPLIER);
    }
    shift_mix(shift_mix(hash).wrapping_mul(MULTIPLIER))
}

/// The estimate for the ranks of all registers. Ranks that no hash can produce are ignored.
pub(super) fn cardinality(ranks: &[u8]) -> u64 {
    let mut histogram = [0_u32; 256];
    ranks.iter().for_each(|rank| histogram[usize::from(*rank)] += 1);
    let m = REGISTERS as f64;
    let saturated = m * tau(1.0 - f64::from(histogram[RANK_BITS + 1]) / m);
    let sum = histogram[1..=RANK_BITS].iter().rfold(saturated, |sum, count| (sum + f64::from(*count)) * 0.5);
    let denominator = sum + m * sigma(f64::from(histogram[0]) / m);
    let alpha = 0.5 * std::f64::consts::LOG2_E;
    (alpha * m * m / denominator).round() as u64
}

/// Ertl's correction for the fraction of registers that are 0.
fn sigma(fraction: f64) -> f64 {
    if fraction == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (fraction, 1.0, fraction);
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// Ertl's correction for saturated registers, from the fraction of the others.
fn tau(fraction: f64) -> f64 {
    if fraction == 0.0 || fraction == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (fraction, 1.0, 1.0 - fraction);
    loop {
        (root, weight) = (root.sqrt(), weight * 0.5);
        let next = sum - (1.0 - root).powi(2) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
    }
}
