//! A key's 128-bit keyed hash as a key of hash tables.

use std::hash::{Hash, Hasher};

pub(crate) use annulus_object::BuildPassThrough;

/// A keyed hash; aligned to 8 bytes, not 16, so that tables of it waste nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyedHash([u64; 2]);

impl KeyedHash {
    #[inline]
    pub(crate) fn new(hash: u128) -> KeyedHash {
        KeyedHash([hash as u64, (hash >> 64) as u64])
    }

    #[inline]
    pub(crate) fn get(self) -> u128 {
        u128::from(self.0[1]) << 64 | u128::from(self.0[0])
    }
}

impl Hash for KeyedHash {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(self.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_survives_and_hashes_to_both_its_halves() {
        let hash = 0x0123_4567_89ab_cdef_1122_3344_5566_7788_u128;
        let keyed = KeyedHash::new(hash);
        assert_eq!(keyed.get(), hash);
        let mut hasher = annulus_object::PassThrough::default();
        keyed.hash(&mut hasher);
        assert_eq!(hasher.finish(), hash as u64 ^ (hash >> 64) as u64);
    }
}
