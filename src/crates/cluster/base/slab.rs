//! A generational slab of in-flight requests, addressed by handles that are never reused.
//!
//! A slot keeps its contents when its request ends, and the next request reuses the buffers. So requests allocate
//! nothing once the slab has reached its peak size.
//!
//! The crates `slab` and `slotmap` cannot replace it. Handles go on the wire as request ids, so their slots and
//! generations are fixed: `slab` has no generations, `slotmap` counts them in steps of two, and both drop a value with
//! its buffers on removal.
//!
//! Invariant: a handle identifies only one request, and nothing after that request has ended.

use crate::base::ids::{RequestId, StoreToken};

/// The kind of request that a handle identifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Get,
    Forward,
    Handover,
    Replica,
    Exchange,
    Supply,
    CatchUp,
    Batch,
    Taking,
    Floor,
    Claim,
    DigestBatch,
    WriteBatch,
    ReplicaWrite,
}

impl Kind {
    /// In the order of their declaration.
    const ALL: [Kind; 15] = [
        Kind::Put,
        Kind::Get,
        Kind::Forward,
        Kind::Handover,
        Kind::Replica,
        Kind::Exchange,
        Kind::Supply,
        Kind::CatchUp,
        Kind::Batch,
        Kind::Taking,
        Kind::Floor,
        Kind::Claim,
        Kind::DigestBatch,
        Kind::WriteBatch,
        Kind::ReplicaWrite,
    ];
}

/// Identifies one in-flight request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) kind: Kind,
    slot: u32,
    generation: u32,
}

impl Handle {
    /// The slot index, below the slab's capacity.
    pub(crate) const fn slot(self) -> u32 {
        self.slot
    }

    /// The handle as a request id for messages.
    pub(crate) fn request(self) -> RequestId {
        RequestId(self.pack(0))
    }

    /// The handle as a token for the store; `part` distinguishes the request's operations.
    pub(crate) fn token(self, part: u8) -> StoreToken {
        let token = StoreToken(self.pack(part));
        debug_assert!(!token.is_early() && !token.is_admitted(), "no part has these bits");
        token
    }

    /// The token of one of up to 64 operations. Its `part` leaves out the two bits that mark a token.
    pub(crate) fn numbered_token(self, number: u8) -> StoreToken {
        assert!(number < 64, "six bits of a part are free");
        self.token(number & 0x0f | (number & 0x30) << 2)
    }

    /// The number of the [`Handle::numbered_token`] with this `part`.
    pub(crate) const fn number_of(part: u8) -> u8 {
        part & 0x0f | part >> 2 & 0x30
    }

    /// ```text
    /// kind 4 (from 1) │ part 8 │ slot 20 │ generation 32
    /// ```
    fn pack(self, part: u8) -> u64 {
        (self.kind as u64 + 1) << 60 | u64::from(part) << 52 | u64::from(self.slot) << 32 | u64::from(self.generation)
    }

    /// The handle that [`Slab::renew`] gives the same request.
    pub(crate) fn renewed(self) -> Handle {
        Handle { generation: self.generation.wrapping_add(1), ..self }
    }

    /// Parses an untrusted request id; `None` if it is malformed.
    pub(crate) fn of_request(request: RequestId) -> Option<Handle> {
        Self::unpack(request.0 & !(RequestId::LOCK_BIT | RequestId::PROMISE_BIT))
            .and_then(|(handle, part)| (part == 0).then_some(handle))
    }

    /// Parses a token into its handle and `part`; `None` if no request waits for it.
    pub(crate) fn of_token(token: StoreToken) -> Option<(Handle, u8)> {
        Self::unpack(token.0 & !(StoreToken::EARLY_BIT | StoreToken::ADMITTED_BIT))
    }

    fn unpack(number: u64) -> Option<(Handle, u8)> {
        let kind = *Kind::ALL.get(((number >> 60) as usize).checked_sub(1)?)?;
        let slot = (number >> 32) as u32 & 0xf_ffff;
        Some((Handle { kind, slot, generation: number as u32 }, (number >> 52) as u8))
    }
}

#[derive(Debug)]
struct Place<T> {
    thing: T,
    generation: u32,
}

/// Requests of one kind.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    kind: Kind,
    places: Vec<Place<T>>,
    /// One bit per slot, set if it is in use. Stored apart from the slots, so that a scan touches little memory.
    live: Vec<u64>,
    free: Vec<u32>,
    max: usize,
}

impl<T: Default> Slab<T> {
    /// A slab for at most `max` requests.
    pub(crate) fn new(kind: Kind, max: usize) -> Self {
        assert!(max <= crate::base::limits::SLOTS_MAX, "a slot has 20 bits");
        Self { kind, places: Vec::new(), live: Vec::new(), free: Vec::new(), max }
    }

    /// Allocates a slot, which still has its previous contents; `None` if all are in use.
    #[inline(always)]
    pub(crate) fn reserve(&mut self) -> Option<Handle> {
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None if self.places.len() < self.max => {
                if self.places.len().is_multiple_of(64) {
                    self.live.push(0);
                }
                self.places.push(Place { thing: T::default(), generation: 0 });
                self.places.len() as u32 - 1
            }
            None => return None,
        };
        assert!(!self.is_live(slot), "a free place is free");
        self.live[slot as usize / 64] |= 1 << (slot % 64);
        let place = &mut self.places[slot as usize];
        place.generation = place.generation.wrapping_add(1);
        Some(Handle { kind: self.kind, slot, generation: place.generation })
    }

    /// The request, if it is still in flight.
    pub(crate) fn get(&mut self, handle: Handle) -> Option<&mut T> {
        assert!(handle.kind == self.kind, "an answer to another kind of request would go to this one");
        let is_live = self.is_live(handle.slot);
        let place = self.places.get_mut(handle.slot as usize)?;
        (is_live && place.generation == handle.generation).then_some(&mut place.thing)
    }

    fn is_live(&self, slot: u32) -> bool {
        self.live.get(slot as usize / 64).is_some_and(|bits| bits >> (slot % 64) & 1 == 1)
    }

    /// Gives the request a new handle, so that replies to the old one count as late.
    pub(crate) fn renew(&mut self, handle: Handle) -> Handle {
        assert!(self.get(handle).is_some(), "a renewed handle is in use");
        let renewed = handle.renewed();
        self.places[handle.slot as usize].generation = renewed.generation;
        renewed
    }

    /// Frees the slot of a finished request.
    pub(crate) fn release(&mut self, handle: Handle) {
        assert!(self.get(handle).is_some(), "a request ends once");
        self.live[handle.slot as usize / 64] &= !(1 << (handle.slot % 64));
        self.free.push(handle.slot);
    }

    /// All requests, in slot order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        let live = |(slot, _): &(usize, &Place<T>)| self.is_live(*slot as u32);
        self.places.iter().enumerate().filter(live).map(|(_, place)| &place.thing)
    }

    /// The request in a slot.
    pub(crate) fn at(&self, slot: u32) -> Option<Handle> {
        self.is_live(slot).then(|| Handle { kind: self.kind, slot, generation: self.places[slot as usize].generation })
    }

    /// The first request in a slot at or after this one.
    pub(crate) fn first_from(&self, slot: u32) -> Option<Handle> {
        let first_word = slot as usize / 64;
        let mut skipped = slot % 64;
        for (word, bits) in self.live.iter().enumerate().skip(first_word) {
            let bits = bits >> skipped << skipped;
            if bits != 0 {
                return self.at(64 * word as u32 + bits.trailing_zeros());
            }
            skipped = 0;
        }
        None
    }

    /// The number of slots that were ever in use.
    pub(crate) fn slots(&self) -> u32 {
        self.places.len() as u32
    }

    /// The number of requests in flight.
    pub(crate) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_names_one_request_and_buffers_stay() {
        let mut slab: Slab<Vec<u8>> = Slab::new(Kind::Get, 2);
        let first = slab.reserve().unwrap();
        slab.get(first).unwrap().extend_from_slice(b"left");
        let other = slab.reserve().unwrap();
        assert!(slab.reserve().is_none(), "bounded");
        let renamed = slab.renew(first);
        assert!(slab.get(first).is_none() && slab.get(renamed).is_some_and(|buffer| buffer == b"left"));
        slab.release(renamed);
        assert!(slab.get(first).is_none() && slab.get(renamed).is_none());
        let second = slab.reserve().unwrap();
        assert_eq!(second.slot(), first.slot());
        assert_eq!(slab.get(second).unwrap(), b"left");
        assert!(slab.get(first).is_none() && slab.get(other).is_some());
        assert_eq!((slab.len(), slab.at(second.slot())), (2, Some(second)));
    }

    #[test]
    fn a_scan_finds_exactly_the_requests_in_flight() {
        let mut slab: Slab<()> = Slab::new(Kind::Put, 200);
        let kept = [0, 63, 64, 199];
        let all: Vec<Handle> = std::iter::from_fn(|| slab.reserve()).collect();
        all.into_iter().filter(|handle| !kept.contains(&handle.slot())).for_each(|handle| slab.release(handle));
        let found = std::iter::successors(slab.first_from(0), |last| slab.first_from(last.slot() + 1));
        assert_eq!(found.map(Handle::slot).collect::<Vec<_>>(), kept);
    }

    #[test]
    fn numbers_come_back_as_they_went() {
        let mut slab: Slab<()> = Slab::new(Kind::Replica, 8);
        for _ in 0..5 {
            slab.reserve();
        }
        let handle = slab.reserve().unwrap();
        assert_eq!(Handle::of_request(handle.request()), Some(handle));
        assert_eq!(Handle::of_token(handle.token(0x83)), Some((handle, 0x83)));
        for number in 0..64 {
            let (same, part) =
                Handle::of_token(handle.numbered_token(number).early_if(true).admitted_if(true)).unwrap();
            assert_eq!((same, Handle::number_of(part)), (handle, number));
        }
        for kind in Kind::ALL {
            assert_eq!(Handle::of_request(Handle { kind, ..handle }.request()), Some(Handle { kind, ..handle }));
        }
        assert_eq!(Handle::of_token(StoreToken::NOBODY), None);
        assert_eq!(Handle::of_request(RequestId(u64::MAX)), None);
    }
}
