//! Makes the bytes of values, so that no value repeats another and a compressor gains what the user asked for.
//!
//! A value consists of blocks. Each block is a fixed piece of noise, to which a random mask of its own is added byte by
//! byte. That costs far less than random numbers would, and a compressor finds no match between two blocks.
//!
//! Invariant: the same seed gives the same bytes.

use std::fmt;

use annulus_base::random::SplitMix64;

/// A block is small enough that every page of a store gets the same share of padding.
const BLOCK_BYTES: usize = 1024;
const MASK_BYTES: usize = 16;
/// A block keeps this much noise at any ratio, so that short values still differ.
const NOISE_BYTES_MIN: usize = 6;
/// The masks of a value with this seed would be the noise itself, so it is far from the small seeds of tests.
const NOISE_SEED: u64 = 1 << 63;
/// The compressible rest of a block repeats this byte.
const PADDING: u8 = b'.';
const LETTERS: u8 = 26;
/// These bits keep each byte of a mask below the number of letters.
const LETTER_MASK_BITS: u128 = u128::from_ne_bytes([0x0f; MASK_BYTES]);

/// What values consist of.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Texture {
    /// Random lower-case letters, which are safe inside a script or a key.
    Letters,
    /// Random bytes and padding, which compress by this ratio.
    Compressible(f64),
}

impl fmt::Display for Texture {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Letters => write!(out, "distinct, of random letters"),
            Self::Compressible(ratio) => write!(out, "distinct, with a compression ratio of {ratio}"),
        }
    }
}

/// Generates the bytes of values.
#[derive(Debug)]
pub(crate) struct Filler {
    texture: Texture,
    /// Random bytes, or random places in the alphabet.
    noise: Vec<[u8; MASK_BYTES]>,
}

impl Filler {
    /// Creates a generator of this texture.
    pub(crate) fn new(texture: Texture) -> Self {
        let mut random = SplitMix64::new(NOISE_SEED);
        let choices = if texture == Texture::Letters { LETTERS.into() } else { 256 };
        let piece = |_| std::array::from_fn(|_| random.below(choices) as u8);
        Self { texture, noise: (0..BLOCK_BYTES / MASK_BYTES).map(piece).collect() }
    }

    /// Appends `length` bytes, which `seed` determines.
    pub(crate) fn append(&self, seed: u64, mut length: usize, out: &mut Vec<u8>) {
        let mut random = SplitMix64::new(seed);
        while length > 0 {
            let block = length.min(BLOCK_BYTES);
            let mask = u128::from(random.bits()) << 64 | u128::from(random.bits());
            match self.texture {
                Texture::Letters => self.append_noise(mask & LETTER_MASK_BITS, block, add_letters, out),
                Texture::Compressible(ratio) => {
                    let noise = ((block as f64 / ratio) as usize).max(NOISE_BYTES_MIN).min(block);
                    self.append_noise(mask, noise, u8::wrapping_add, out);
                    out.resize(out.len() + block - noise, PADDING);
                }
            }
            length -= block;
        }
    }

    /// Works in whole masks and cuts off the excess, so that the compiler can use vector instructions.
    fn append_noise(&self, mask: u128, length: usize, add: impl Fn(u8, u8) -> u8, out: &mut Vec<u8>) {
        let mask = mask.to_le_bytes();
        let start = out.len();
        out.extend_from_slice(self.noise[..length.div_ceil(MASK_BYTES)].as_flattened());
        for piece in out[start..].as_chunks_mut::<MASK_BYTES>().0 {
            for (byte, addend) in piece.iter_mut().zip(mask) {
                *byte = add(*byte, addend);
            }
        }
        out.truncate(start + length);
    }
}

/// The letter at the sum of two places in the alphabet. The minimum is a remainder that vector instructions can take.
fn add_letters(a: u8, b: u8) -> u8 {
    let sum = a.wrapping_add(b);
    sum.min(sum.wrapping_sub(LETTERS)).wrapping_add(b'a')
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::DeflateEncoder;

    use super::*;

    fn values(texture: Texture, length: usize, count: u64) -> Vec<Vec<u8>> {
        let filler = Filler::new(texture);
        let value = |seed| {
            let mut out = Vec::new();
            filler.append(seed, length, &mut out);
            out
        };
        (0..count).map(value).collect()
    }

    fn ratio(values: &[Vec<u8>]) -> f64 {
        let plain = values.concat();
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&plain).unwrap();
        plain.len() as f64 / encoder.finish().unwrap().len() as f64
    }

    #[test]
    fn values_have_their_length_and_differ() {
        for texture in [Texture::Letters, Texture::Compressible(1.0), Texture::Compressible(100.0)] {
            for length in [0, 1, 5, 15, 16, 17, 100, 1024, 1025, 5000] {
                let made = values(texture, length, 50);
                assert!(made.iter().all(|value| value.len() == length), "{texture}, {length} bytes");
                assert_eq!(made, values(texture, length, 50));
                if length > 1 {
                    assert_eq!(BTreeSet::from_iter(made).len(), 50, "{texture}, {length} bytes");
                }
            }
        }
    }

    #[test]
    fn letters_are_all_that_the_default_has() {
        let made = values(Texture::Letters, 100, 500);
        assert_eq!(BTreeSet::from_iter(made.concat()), BTreeSet::from_iter(b'a'..=b'z'));
        assert!((1.5..1.71).contains(&ratio(&made)), "{}", ratio(&made));
    }

    #[test]
    fn values_compress_by_the_stated_ratio() {
        for stated in [1.0, 1.5, 2.0, 4.0, 8.0] {
            for (length, count) in [(300, 200), (4000, 15), (60_000, 1)] {
                let found = ratio(&values(Texture::Compressible(stated), length, count));
                assert!((0.85..=1.02).contains(&(found / stated)), "{length} bytes: {found} and not {stated}");
            }
        }
    }
}
