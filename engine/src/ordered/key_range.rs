//! A half-open range of the keys of one database, in byte order.

use annulus_object::Database;

/// The keys from `start` up to, but without, `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The database of the keys.
    pub database: Database,
    /// The least key.
    pub start: Vec<u8>,
    /// The least key behind the range; `None` if it has no end.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// The keys that begin with `prefix`.
    #[must_use]
    pub fn of_prefix(database: Database, prefix: &[u8]) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
        Self { database, start: prefix.to_vec(), end }
    }

    /// Whether no key can be in the range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.ends_behind(&self.start)
    }

    /// Whether a key of the range's database is in it.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.ends_behind(key)
    }

    /// The longest prefix of all keys that a nonempty range can contain.
    #[must_use]
    pub fn common_prefix(&self) -> &[u8] {
        let (start, mut length) = (&self.start, 0);
        if let Some(end) = &self.end {
            length = start.iter().zip(end).take_while(|(one, other)| one == other).count();
            let next = start.get(length).and_then(|byte| byte.checked_add(1));
            if next.is_none_or(|next| end[length..] != [next]) {
                return &start[..length];
            }
            length += 1;
        }
        // The end does not bound the remaining bytes, and no byte is above these.
        &start[..length + start[length..].iter().take_while(|byte| **byte == u8::MAX).count()]
    }

    /// Whether a nonempty range can contain a key that begins with `prefix`.
    pub(super) fn overlaps(&self, prefix: &[u8]) -> bool {
        (*self.start < *prefix || self.start.starts_with(prefix)) && self.ends_behind(prefix)
    }

    fn ends_behind(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All strings of at most `length` bytes from a few that include the extremes.
    fn strings(length: usize) -> Vec<Vec<u8>> {
        let Some(shorter) = length.checked_sub(1).map(strings) else { return vec![Vec::new()] };
        let longer = [0, 1, 254, 255].iter().flat_map(|byte| shorter.iter().map(|rest| [&[*byte], &rest[..]].concat()));
        longer.chain([Vec::new()]).collect()
    }

    #[test]
    fn prefixes_and_overlaps_agree_with_the_keys_of_a_range() {
        let (bounds, keys) = (strings(2), strings(3));
        for start in &bounds {
            let of_prefix = KeyRange::of_prefix(Database::ZERO, start);
            assert!(keys.iter().all(|key| of_prefix.contains(key) == key.starts_with(start)));
            assert_eq!(of_prefix.common_prefix(), start);
            for end in bounds.iter().cloned().map(Some).chain([None]) {
                let range = KeyRange { database: Database::ZERO, start: start.clone(), end };
                let inside: Vec<_> = keys.iter().filter(|key| range.contains(key)).collect();
                assert_eq!(range.is_empty(), inside.is_empty(), "{range:?}");
                if !range.is_empty() {
                    assert!(inside.iter().all(|key| key.starts_with(range.common_prefix())), "{range:?}");
                    for prefix in &bounds {
                        assert_eq!(range.overlaps(prefix), inside.iter().any(|key| key.starts_with(prefix)));
                    }
                }
            }
        }
    }
}
