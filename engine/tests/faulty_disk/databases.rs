//! Keys by database: counted exactly through expiry, files, restarts and FLUSHALL, and found among those of others.

use crate::support::{Node, Random, owned, tiny};
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, ScanEntry};
use annulus_object::Database;

const KEYS: u64 = 40;
const DATABASES: u8 = 3;

/// The stored name of a key.
pub(crate) fn name(database: Database, key: u64) -> Vec<u8> {
    let key = format!("key-{key}");
    let mut name = Vec::new();
    match database {
        Database::ZERO => name.extend_from_slice(key.as_bytes()),
        _ => database.push_name(key.as_bytes(), &mut name),
    }
    name
}

/// Whatever siblings keys have: each key that counts is of one database, and is found there. No write is on its way.
pub(crate) fn check_counts(node: &mut Node) {
    let (now_ms, cores) = (node.now_ms, node.cores.len() as u16);
    for (number, core) in (0..cores).zip(&mut node.cores) {
        for partition in owned(number, cores) {
            let all: u64 = Database::all().map(|database| core.keys_of(database, |of| of == partition)).sum();
            assert_eq!(all, core.keys_in(partition));
            let entries = core.scan(partition, 0, usize::MAX, now_ms).entries;
            for entry in &entries {
                let databases = Database::all().filter(|database| core.may_be_of(entry, *database));
                assert!(databases.count() <= 1, "a scan of another database would read this record");
            }
            for database in Database::all() {
                let counted = core.keys_of(database, |of| of == partition);
                let found = entries.iter().filter(|entry| core.may_be_of(entry, database)).count() as u64;
                // A scan also returns a key whose siblings have all expired.
                assert!(counted <= found, "{counted} of {found} keys in database {}", database.number());
                let random = core.random_entry(database, counted, now_ms, |of| of == partition);
                assert_eq!(random.is_some(), counted > 0);
            }
        }
    }
}

/// Scans and random keys are those of the model; so are counts, once what has expired is noted, which a write on its
/// way is not.
fn check(node: &mut Node, random: &mut Random, is_settled: bool) {
    node.tick();
    let mut all = 0;
    let now_ms = node.now_ms;
    for database in Database::all().take(DATABASES.into()) {
        let expected = (0..KEYS).filter(|key| node.visible(&name(database, *key)).is_some()).count() as u64;
        let (mut counted, mut scanned, cores) = (0, 0, node.cores.len() as u16);
        for (number, core) in (0..cores).zip(&mut node.cores) {
            counted += core.keys_of(database, |_| true);
            for partition in owned(number, cores) {
                let batch = core.scan(partition, 0, usize::MAX, now_ms);
                scanned += batch.entries.iter().filter(|entry| core.may_be_of(entry, database)).count() as u64;
            }
            match core.random_entry(database, random.below(u64::MAX), now_ms, |_| true) {
                Some(ScanEntry::InMemory(record)) => assert_eq!(Database::split(record.key()).0, database),
                Some(entry) => assert!(core.may_be_of(&entry, database)),
                None => {}
            }
        }
        assert_eq!(scanned, expected, "database {} at {now_ms}", database.number());
        assert!(counted == expected || !is_settled && counted > expected, "{counted} instead of {expected}");
        all += counted;
    }
    assert_eq!(all, node.counted_keys(), "every key is of one database");
}

#[test]
fn each_database_has_the_keys_that_the_model_has() {
    for (seed, durability) in (0..6).map(|seed| (seed, [Durability::Sync, Durability::Memory][seed as usize % 2])) {
        let mut random = Random(seed);
        let mut node = Node::new(MemoryDisk::new(seed), 1, durability);
        node.end();
        node.limits = tiny();
        node.open(1, None).unwrap();
        for step in 0..1500 {
            let database = Database::new(random.below(DATABASES.into()) as u8).unwrap();
            let key = name(database, random.below(KEYS));
            let expires_at_ms = if random.one_in(3) { node.now_ms + 1 + random.below(200) } else { 0 };
            let value = vec![step as u8; random.below(900) as usize];
            node.write(&key, (!random.one_in(4)).then_some((value, expires_at_ms)));
            if random.one_in(3) {
                node.turn(random.below(4) as usize);
                node.now_ms += random.below(20);
            }
            if random.one_in(300) {
                (0..node.cores.len()).for_each(|core| node.flush_all(core as u16));
            }
            if step % 20 == 0 {
                check(&mut node, &mut random, false);
            }
            if step % 100 == 99 {
                node.settle_all();
                check(&mut node, &mut random, true);
            }
            if step % 400 == 399 && durability == Durability::Sync {
                node.restart(random.one_in(2), 1 + random.below(2) as u16);
                check(&mut node, &mut random, true);
            }
        }
        let drains: u64 = node.counted.iter().map(|counts| counts.drains).sum();
        assert!(durability == Durability::Memory || drains > 0, "names have gone through files");
    }
}
