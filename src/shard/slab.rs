//! Operations in flight, by number: the crate `slab` with `u32` keys, which fit into the tokens of queues and of the
//! ring.
//!
//! Invariant: a number names one value until that is removed; then it may name another. A vacant number panics.

/// A table with reusable numbers.
#[derive(Debug)]
pub struct Slab<T>(slab::Slab<T>);

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self(slab::Slab::new())
    }
}

impl<T> Slab<T> {
    /// Adds a value; its number is below 2³⁰.
    #[inline(always)]
    pub fn insert(&mut self, value: T) -> u32 {
        let number = self.0.insert(value);
        assert!(number < 1 << 30, "bounded by what may be in flight");
        number as u32
    }

    pub(crate) fn get(&self, number: u32) -> &T {
        &self.0[number as usize]
    }

    /// The value with this number.
    pub fn get_mut(&mut self, number: u32) -> &mut T {
        &mut self.0[number as usize]
    }

    /// Takes a value out.
    #[inline(always)]
    pub fn remove(&mut self, number: u32) -> T {
        self.0.remove(number as usize)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value).take(self.len())
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    /// Values in flight.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True when nothing is in flight.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
