//! The side table against a map, and its expiry queue.

use super::*;
use annulus_object::Dot;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// The expected contents of a key's row.
#[derive(Clone, Debug, Default)]
struct Owned {
    expires_at_ms: u64,
    has_expired: bool,
    ends_at_ms: u64,
    actor: Option<(Actor, Clock)>,
    context: Vec<(Actor, Clock)>,
    siblings: Vec<Version>,
    database: Database,
}

impl Owned {
    fn extra(&self) -> Extra<'_> {
        let Owned { expires_at_ms, has_expired, ends_at_ms, actor, ref context, ref siblings, database } = *self;
        Extra { expires_at_ms, has_expired, ends_at_ms, actor, context, siblings, database, ..Extra::default() }
    }

    /// When its expiry is to be noted, and when something of it has to have passed everywhere.
    fn awaits(&self) -> (Option<u64>, Option<u64>) {
        let purge_time = self.siblings.iter().map(|version| version.ends_at_ms).chain([self.ends_at_ms]);
        let first_purge_time = purge_time.filter(|purge_time| *purge_time > 0).min();
        let is_expiring = self.expires_at_ms > 0 && !self.has_expired;
        if is_expiring {
            return (Some(self.expires_at_ms), first_purge_time.filter(|end| *end < self.expires_at_ms));
        }
        let drops_value = self.has_expired && self.siblings.is_empty();
        (None, if drops_value { Some(self.expires_at_ms) } else { first_purge_time })
    }
}

fn hash(high: u64) -> IndexHash {
    IndexHash { high: high << 56, low: high as u8 }
}

fn expiring(expires_at_ms: u64) -> Extra<'static> {
    Extra { expires_at_ms, ..Extra::default() }
}

fn pair(n: u64) -> (Actor, Clock) {
    (Actor::from_raw(n), Clock::from_raw(n + 1).unwrap())
}

fn due(table: &mut SideTable, now_ms: u64, max: usize) -> Vec<(u16, IndexHash)> {
    let mut due = Vec::new();
    table.due(now_ms, max, &mut due);
    due
}

fn check(table: &mut SideTable, truth: &BTreeMap<(u16, IndexHash), Owned>) {
    for (&(partition, hash), owned) in truth {
        assert_eq!(table.get(partition, hash), Some(owned.extra()));
    }
    let mut passed = Vec::new();
    table.passed(u64::MAX, usize::MAX, &mut passed);
    let waits_for: [fn(&Owned) -> Option<u64>; 2] = [|owned| owned.awaits().0, |owned| owned.awaits().1];
    for (found, at) in [due(table, u64::MAX, usize::MAX), passed].into_iter().zip(waits_for) {
        let mut expected: Vec<_> = truth.iter().filter_map(|(key, owned)| Some((at(owned)?, *key))).collect();
        expected.sort_unstable();
        let mut found: Vec<_> = found.into_iter().map(|key| (at(&truth[&key]).unwrap(), key)).collect();
        found.sort_unstable();
        assert_eq!(found, expected);
    }
    let expiring = truth.values().filter(|owned| owned.expires_at_ms > 0 && !owned.has_expired).count();
    assert_eq!((table.len, table.expiring()), (truth.len(), expiring));
    assert_eq!(table.has_databases(), truth.values().any(|owned| owned.database != Database::ZERO));
    for (partition, database) in (5..8).flat_map(|partition| Database::all().skip(1).map(move |of| (partition, of))) {
        let is_live = |owned: &Owned| {
            !owned.has_expired && (owned.siblings.is_empty() || owned.siblings.iter().any(|it| !it.deletes))
        };
        let of = truth.iter().filter(|((at, _), owned)| *at == partition && owned.database == database);
        let live: Vec<&Owned> = of.map(|(_, owned)| owned).filter(|owned| is_live(owned)).collect();
        let expiring = live.iter().filter(|owned| owned.expires_at_ms > 0).count() as u64;
        let found =
            table.databases_in(partition).map_or_else(Default::default, |of| of[usize::from(database.number())]);
        assert_eq!(found, DatabaseKeys { keys: live.len() as u64, expiring });
    }
    let has_details = |owned: &&Owned| {
        let is_purged_later = owned.expires_at_ms > 0 && owned.ends_at_ms > owned.expires_at_ms;
        owned.actor.is_some() || !owned.context.is_empty() || !owned.siblings.is_empty() || is_purged_later
    };
    assert_eq!(table.details.len(), truth.values().filter(has_details).count());
    assert_eq!(table.slot_bytes, table.tables.iter().map(Table::bytes).sum::<usize>());
    // A context of up to two entries is inline.
    let context = |owned: &Owned| if owned.context.len() > 2 { size_of_val(&*owned.context) } else { 0 };
    let heap = |owned: &Owned| context(owned) + size_of_val(&*owned.siblings);
    assert_eq!(table.heap_bytes, truth.values().map(heap).sum::<usize>());
    table.tables.iter().for_each(Table::check);
}

proptest! {
    #[test]
    fn histories_agree_with_a_map(
        operations in prop::collection::vec((0..3u16, 0..40u64, 0..2u8, 0..6u64, 0..8u64, 0..5u64, 0..3u8), 1..300),
    ) {
        let mut table = SideTable::new(&Partitions::new(5..8, 100));
        let mut truth: BTreeMap<(u16, IndexHash), Owned> = BTreeMap::new();
        for (partition, key, low, expires_at_ms, more, purge_time, database) in operations {
            // Some keys share the upper bits of their hash.
            let (partition, hash) = (partition + 5, IndexHash { low, ..hash(key) });
            let sibling = |n: u64| {
                let ends_at_ms = if n == 0 { purge_time } else { 0 };
                Version { dot: Dot::new(pair(n).1, pair(n).0), deletes: n == 1, ends_at_ms, expires_at_ms: 0 }
            };
            let siblings: Vec<_> = (0..more.saturating_sub(5)).map(sibling).collect();
            let owned = Owned {
                expires_at_ms,
                has_expired: false,
                // A value ends when it has expired, or later.
                ends_at_ms: if siblings.is_empty() && purge_time > 0 { expires_at_ms + purge_time - 1 } else { 0 },
                actor: (more == 3).then(|| pair(key)),
                context: (0..more.saturating_sub(4)).map(pair).collect(),
                siblings,
                database: Database::new(database).expect("there are more"),
            };
            let place = (partition, hash);
            let known = truth.get_mut(&place).filter(|owned| more == 2 && owned.expires_at_ms > 0 && !owned.has_expired);
            if let Some(known) = known {
                table.note_expired(partition, hash);
                known.has_expired = true;
            } else if owned.extra().is_empty() {
                truth.remove(&place);
                table.set(partition, hash, owned.extra());
            } else if more == 1 {
                prop_assert_eq!(table.remove(partition, hash), truth.remove(&place).is_some());
            } else {
                table.set(partition, hash, owned.extra());
                truth.insert(place, owned);
            }
            prop_assert_eq!(table.get(partition, hash).is_some(), truth.contains_key(&place));
        }
        check(&mut table, &truth);
        table.clear();
        check(&mut table, &BTreeMap::new());
    }
}

#[test]
fn what_is_due_is_found_until_it_is_removed() {
    let mut table = SideTable::new(&Partitions::new(0..2, 100));
    for key in 0..100 {
        table.set((key % 2) as u16, hash(key), expiring(1_000 + (key * 37) % 100));
    }
    assert!(due(&mut table, 999, 10).is_empty());
    assert_eq!(due(&mut table, 1_000, 10), [(0, hash(0))]);
    assert_eq!(due(&mut table, 1_001, 10), [(0, hash(0)), (1, hash(73))]);
    assert!((3..=50).contains(&due(&mut table, u64::MAX, 3).len()), "about as many as are wanted");
    for (partition, hash) in due(&mut table, 1_049, usize::MAX) {
        assert!(table.remove(partition, hash) && !table.remove(partition, hash));
    }
    assert_eq!((table.len, due(&mut table, 1_049, 9).len(), due(&mut table, 1_050, 9).len()), (50, 0, 1));
}

/// Sessions are written again before they expire, and each time later.
#[test]
fn a_key_that_is_written_again_and_again_costs_no_memory() {
    let mut table = SideTable::new(&Partitions::new(0..1, 100));
    table.set(0, hash(1), expiring(1));
    let bytes = table.bytes();
    for instant in 1..10_000 {
        table.set(0, hash(1), expiring(instant));
        assert!(due(&mut table, instant - 1, 9).is_empty());
    }
    table.set(0, hash(1), expiring(5));
    assert_eq!((table.bytes(), due(&mut table, 5, 9)), (bytes, vec![(0, hash(1))]));
    table.set(0, hash(1), Extra { context: &[pair(1)], ..Extra::default() });
    assert_eq!((due(&mut table, u64::MAX, 9).len(), table.expiring(), table.len), (0, 0, 1));
    table.set(0, hash(1), Extra::default());
    assert!(table.len == 0 && table.get(0, hash(1)).is_none());
}

/// Keys of one time to live: when the first ones are due, every stretch seems to be.
#[test]
fn one_go_looks_at_few_rows_and_the_next_ones_find_the_rest() {
    let mut table = SideTable::new(&Partitions::new(0..1, 100));
    let spread = |key: u64| IndexHash { high: key.wrapping_mul(0x9e37_79b9_7f4a_7c15), low: 0 };
    (0..10_000).for_each(|key| table.set(0, spread(key), expiring(1_000 + key)));
    let (mut found, mut rounds) = (0, 0);
    while found < 40 {
        for (partition, hash) in due(&mut table, 1_039, 10) {
            assert!(table.remove(partition, hash));
            found += 1;
        }
        rounds += 1;
        assert!(rounds < 200, "{found} of 40 rows were found");
    }
    assert!(rounds > 20, "{rounds} rounds have looked at all rows");
    assert!(due(&mut table, 1_039, usize::MAX).is_empty());
}

#[test]
fn many_rows_are_found_each_in_its_time() {
    let mut table = SideTable::new(&Partitions::new(0..1, 100));
    let spread = |key: u64| IndexHash { high: key.wrapping_mul(0x9e37_79b9_7f4a_7c15), low: 0 };
    (0..10_000).for_each(|key| table.set(0, spread(key), expiring(1 + key)));
    for now_ms in (0..=10_000).step_by(100) {
        let due = due(&mut table, now_ms, usize::MAX);
        assert_eq!(due.len(), if now_ms == 0 { 0 } else { 100 }, "{now_ms}");
        due.into_iter().for_each(|(partition, hash)| assert!(table.remove(partition, hash)));
    }
    assert_eq!(table.len, 0);
}

#[test]
fn the_far_future_is_the_last_instant() {
    let mut table = SideTable::new(&Partitions::new(0..1, 100));
    table.set(0, hash(1), expiring(u64::MAX));
    assert_eq!(table.get(0, hash(1)).unwrap().expires_at_ms, EXPIRY_MS_MAX);
    assert!(table.remove(0, hash(1)));
}
