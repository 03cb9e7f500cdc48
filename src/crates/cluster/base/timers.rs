//! A hashed timing wheel (Varghese and Lauck 1987) with one deadline per slab slot. The caller supplies the time.
//!
//! ```text
//! bucket = (due / TICK_US) mod 1024     each bucket is an intrusive list of entries, oldest first
//! ```
//!
//! A deadline fires when its tick is over: up to 1 ms late, never early. Setting, clearing and firing take constant
//! time, and only the table of slots is allocated.
//!
//! Invariant: an entry is in exactly the list that its `list` names, or in none.

const TICK_US: u64 = 1 << 10;
const BUCKETS: u32 = 1024;
/// The list of deadlines that are already due.
const AT_ONCE: u32 = BUCKETS;
const NONE: u32 = u32::MAX;

#[derive(Clone, Copy)]
struct Entry {
    due_us: u64,
    list: u32,
    next: u32,
    previous: u32,
}

#[derive(Clone, Copy)]
struct List {
    first: u32,
    last: u32,
}

/// The timing wheel.
pub(crate) struct Timers {
    entries: Vec<Entry>,
    lists: Box<[List; BUCKETS as usize + 1]>,
    /// The tick whose bucket is scanned next.
    tick: u64,
    /// Whether that scan has begun; it resumes at `cursor`.
    is_looking: bool,
    cursor: u32,
    /// The number of deadlines.
    len: usize,
}

impl Timers {
    pub(crate) fn new() -> Self {
        let empty = List { first: NONE, last: NONE };
        Self { entries: Vec::new(), lists: Box::new([empty; _]), tick: 0, is_looking: false, cursor: NONE, len: 0 }
    }

    /// Sets the slot's deadline to `due_us`; 0 means at once.
    pub(crate) fn set(&mut self, place: u32, due_us: u64) {
        if self.entries.len() <= place as usize {
            self.entries.resize(place as usize + 1, Entry { due_us: 0, list: NONE, next: NONE, previous: NONE });
        }
        let before = self.entries[place as usize];
        if before.list != NONE && before.due_us == due_us {
            return;
        }
        self.clear(place);
        // A deadline in a bucket that is already scanned would be missed.
        let is_past = due_us / TICK_US < self.tick + u64::from(self.is_looking);
        let list = if is_past { AT_ONCE } else { (due_us / TICK_US % u64::from(BUCKETS)) as u32 };
        assert!(self.entries[place as usize].list == NONE, "a place has one deadline");
        let last = self.lists[list as usize].last;
        self.entries[place as usize] = Entry { due_us, list, next: NONE, previous: last };
        match last {
            NONE => self.lists[list as usize].first = place,
            last => self.entries[last as usize].next = place,
        }
        self.lists[list as usize].last = place;
        self.len += 1;
    }

    /// Whether the slot has a deadline.
    pub(crate) fn is_set(&self, place: u32) -> bool {
        self.entries.get(place as usize).is_some_and(|entry| entry.list != NONE)
    }

    /// Cancels the slot's deadline.
    pub(crate) fn clear(&mut self, place: u32) {
        let Some(&entry) = self.entries.get(place as usize) else { return };
        if entry.list == NONE {
            return;
        }
        if self.cursor == place {
            self.cursor = entry.next;
        }
        let list = &mut self.lists[entry.list as usize];
        match entry.previous {
            NONE => list.first = entry.next,
            previous => self.entries[previous as usize].next = entry.next,
        }
        match entry.next {
            NONE => list.last = entry.previous,
            next => self.entries[next as usize].previous = entry.previous,
        }
        self.entries[place as usize].list = NONE;
        self.len -= 1;
    }

    /// The time at which [`Timers::pop_due`] may next return a slot, if that is before `until_us`.
    pub(crate) fn next_due_us(&self, until_us: u64) -> Option<u64> {
        let has_entries = |list: u64| self.lists[list as usize].first != NONE;
        if self.len == 0 || has_entries(AT_ONCE.into()) {
            return (self.len > 0).then_some(0);
        }
        let mut ticks = (self.tick..until_us / TICK_US).take(BUCKETS as usize);
        ticks.find(|tick| has_entries(tick % u64::from(BUCKETS))).map(|tick| (tick + 1) * TICK_US)
    }

    /// False if [`Timers::pop_due`] would return nothing, and change nothing.
    #[inline]
    pub(crate) fn may_be_due(&self, now_us: u64) -> bool {
        now_us / TICK_US > self.tick || self.is_looking || self.lists[AT_ONCE as usize].first != NONE
    }

    /// Returns a slot whose deadline has passed, if any, and clears that deadline.
    pub(crate) fn pop_due(&mut self, now_us: u64) -> Option<u32> {
        let now = now_us / TICK_US;
        if self.len == 0 {
            self.tick = now.max(self.tick);
            self.is_looking = false;
            return None;
        }
        let at_once = self.lists[AT_ONCE as usize].first;
        if at_once != NONE {
            assert!(self.entries[at_once as usize].list == AT_ONCE, "a deadline is in the list that it names");
            self.clear(at_once);
            return Some(at_once);
        }
        // After a long pause, each bucket is scanned only once.
        if now > self.tick + u64::from(BUCKETS) {
            self.tick = now - u64::from(BUCKETS);
            self.is_looking = false;
        }
        while self.tick < now {
            if !self.is_looking {
                self.cursor = self.lists[(self.tick % u64::from(BUCKETS)) as usize].first;
                self.is_looking = true;
            }
            while self.cursor != NONE {
                let place = self.cursor;
                let entry = self.entries[place as usize];
                let is_linked = u64::from(entry.list) == self.tick % u64::from(BUCKETS);
                assert!(is_linked, "a list leads to its own entries, or a deadline would never pass");
                self.cursor = entry.next;
                if entry.due_us / TICK_US < now {
                    self.clear(place);
                    return Some(place);
                }
            }
            self.tick += 1;
            self.is_looking = false;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn passed(timers: &mut Timers, now_us: u64) -> Vec<u32> {
        std::iter::from_fn(|| timers.pop_due(now_us)).collect()
    }

    #[test]
    fn deadlines_pass_in_their_tick_and_once() {
        let mut timers = Timers::new();
        timers.set(0, 100_000);
        timers.set(1, 50_000);
        timers.set(2, 100_001);
        timers.set(3, 0);
        assert_eq!(passed(&mut timers, 40_000), [3]);
        assert_eq!(passed(&mut timers, 60_000), [1]);
        timers.clear(2);
        assert_eq!(passed(&mut timers, 99_000), []);
        assert_eq!(passed(&mut timers, 120_000), [0]);
        assert_eq!(passed(&mut timers, 10_000_000), []);
    }

    #[test]
    fn what_is_due_while_others_pass_is_not_forgotten() {
        let mut timers = Timers::new();
        timers.set(0, 20_000);
        timers.set(1, 20_000);
        assert_eq!(timers.pop_due(40_000), Some(0));
        timers.set(0, 20_000);
        assert_eq!(passed(&mut timers, 40_000), [0, 1]);
    }

    proptest! {
        #[test]
        fn the_wheel_agrees_with_a_map(
            steps in prop::collection::vec((0..20u32, 0..6_000_000u64, 0..900_000u64, any::<bool>()), 1..200),
        ) {
            let mut timers = Timers::new();
            let mut map: BTreeMap<u32, u64> = BTreeMap::new();
            let mut now = 0;
            for (place, ahead, passes, clears) in steps {
                if clears {
                    timers.clear(place);
                    map.remove(&place);
                } else {
                    timers.set(place, now + ahead);
                    map.insert(place, now + ahead);
                }
                now += passes;
                for place in passed(&mut timers, now) {
                    let due = map.remove(&place);
                    prop_assert!(due.is_some_and(|due| due <= now), "{place} passed too early");
                }
                if let Some(first) = map.values().min() {
                    let next = timers.next_due_us(first + 2 * TICK_US);
                    prop_assert!(next.is_some_and(|next| next > now && next <= first + TICK_US), "{next:?}");
                }
                let late = map.values().find(|due| **due + 2 * TICK_US <= now);
                prop_assert!(late.is_none(), "{late:?} should have passed by {now}");
            }
        }
    }
}
