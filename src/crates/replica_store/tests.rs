//! The adapter alone, on a disk in memory whose operations end when a test says so.

#![allow(clippy::unwrap_used, reason = "a test ends where it does not hold")]

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::data_plane::store::{Store, Targets, Versions};
use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{Config, Limits, OperationId, keyed_hash};
use annulus_object::{Actor, Clock, Context, Sibling};

use super::*;

const START_MS: u64 = 1_800_000_000_000;
const HASH_KEY: [u8; 16] = [7; 16];
const PARTITION: u16 = 3;
const OWNED: Home = Home::Owned(PARTITION);
const TARGET: NodeId = NodeId::new(5);
const HINT: Home = Home::Hinted { partition: PARTITION, target: TARGET };

fn limits() -> Limits {
    Limits {
        segment_bytes_min: 32 << 10,
        segment_bytes_max: 32 << 10,
        large_segment_bytes_min: 64 << 10,
        small_record_bytes_max: 1 << 10,
        frame_bytes_max: 2 << 10,
        waiting_bytes_max: 64 << 10,
        waiting_frames_max: 2,
        reads_max: 2,
        recovery_read_bytes: 16 << 10,
        space_interval_ms: 1,
        ..Limits::PRODUCTION
    }
}

/// How a store ended, or a load: its key, the hash of that, and the object.
#[derive(Debug, PartialEq)]
enum Told {
    Stored(u64, Result<(), StoreFailure>),
    Loaded(u64, Vec<u8>, u128, Option<Object>),
    NeedIncarnation,
    Records(u64, Option<Vec<u8>>, Option<u64>),
    Taken(u64, bool),
}

struct Bench {
    disk: MemoryDisk,
    store: ReplicaStore<MemoryDisk>,
    now: Now,
    bytes: LoadedBytes,
}

fn key(bytes: &[u8]) -> Key<'_> {
    Key { bytes, partition: PARTITION, hash: keyed_hash(&HASH_KEY, bytes) }
}

fn dot(clock: u64, node: u64) -> Dot {
    Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(node, 1))
}

fn object(dot: Dot, value: &[u8]) -> Object {
    let sibling = Sibling { dot, expires_at_ms: 0, value: Some(value.to_vec()), value_dot: None, ends_at_ms: 0 };
    Object::single(sibling, Context::default())
}

fn joined(one: &Object, other: &Object) -> Object {
    let mut joined = one.clone();
    joined.merge(other.clone());
    joined
}

impl Bench {
    /// A store that keeps nothing in memory but what is not durable.
    fn new() -> Bench {
        Bench::open(MemoryDisk::new(1), Durability::Sync)
    }

    fn open(disk: MemoryDisk, durability: Durability) -> Bench {
        Bench::open_as(disk, durability, false)
    }

    fn open_as(disk: MemoryDisk, durability: Durability, is_alone: bool) -> Bench {
        let config = Config {
            core: 0,
            cores: 1,
            layout: 1,
            migrate_from: None,
            partitions: 0..8,
            hints_from: 8,
            hash_key: HASH_KEY,
            cluster_id: [9; 16],
            actor: Actor::new(77, 1),
            clock: Clock::ZERO,
            durability,
            is_alone,
            hot_log_bytes: 256 << 10,
            hot_log_bytes_max: 256 << 10,
            cache_bytes: 0,
            memory_bytes: 64 << 20,
            limits: limits(),
            now_unix_ms: START_MS,
            progress: Default::default(),
        };
        let engine = block_on(Engine::open(disk.clone(), config)).unwrap();
        let now = Now { unix_ms: START_MS, steady_us: 1 };
        let store = ReplicaStore::new(engine, durability);
        Bench { disk, store, now, bytes: LoadedBytes::default() }
    }

    fn store(&mut self, token: u64, home: Home, name: &[u8], object: &Object) {
        let mut bytes = Vec::new();
        object.encode(&mut bytes);
        self.store.store(StoreToken(token), home, &key(name), &bytes, self.now);
    }

    fn turn(&mut self) {
        self.now.steady_us += 1000;
        self.now.unix_ms += 1;
        self.store.end_turn(self.now);
    }

    fn operations(&self) -> Vec<(OperationId, bool)> {
        let mut operations = Vec::new();
        self.disk.visit_operations(|id, writes| operations.push((id, writes)));
        operations
    }

    /// Ends what is in flight of a kind.
    fn end(&mut self, wants_writes: bool, fails: bool) {
        for (id, writes) in self.operations() {
            if writes == wants_writes {
                self.store.on_completion(self.disk.end(id, fails), self.now);
            }
        }
    }

    fn told(&mut self) -> Vec<Told> {
        let mut told = Vec::new();
        while let Some(ended) = self.store.next_ended(&mut self.bytes) {
            let event = ended.event(&self.bytes);
            told.push(match ended {
                Ended::Stored { token, result } => Told::Stored(token.0, result),
                Ended::Loaded { token, hash, is_told, .. } => {
                    let Some(annulus_cluster::data_plane::event::Event::Loaded { key, object, .. }) = event else {
                        panic!()
                    };
                    let decode = |bytes: &[u8]| if bytes.is_empty() { Object::default() } else { decoded(bytes) };
                    assert_eq!(object.is_some(), is_told);
                    Told::Loaded(token.0, key.to_vec(), hash, object.map(decode))
                }
                Ended::NeedIncarnation => Told::NeedIncarnation,
                Ended::Records { token, records, next } => Told::Records(token.0, records, next),
                Ended::Taken { token, is_taken } => Told::Taken(token.0, is_taken),
                // Others may wait for a commit too.
                Ended::Engine(engine::Event::Durable(_) | engine::Event::Failed(_)) => continue,
                other => panic!("{other:?}"),
            });
        }
        told
    }

    /// Lets everything end well.
    fn settle(&mut self) -> Vec<Told> {
        let mut told = self.told();
        for _ in 0..50 {
            self.store.tick(self.now);
            self.turn();
            while let Some(work) = self.store.next_work() {
                self.store.on_work_done(block_on(work.run()), self.now);
            }
            self.end(true, false);
            self.end(false, false);
            told.append(&mut self.told());
        }
        assert!(self.store.is_idle());
        told
    }

    fn load(&mut self, token: u64, name: &[u8]) {
        self.store.load(StoreToken(token), OWNED, &key(name));
    }

    fn dots(&self, home: Home, name: &[u8]) -> Vec<Dot> {
        let mut versions = Versions::default();
        self.store.versions(home, &key(name), &mut versions);
        versions.siblings.iter().map(|version| version.dot).collect()
    }

    fn stamps(&mut self) -> bool {
        self.store.stamp(self.now.unix_ms, Clock::ZERO).is_some()
    }
}

fn loaded(token: u64, name: &[u8], object: Object) -> Told {
    Told::Loaded(token, name.to_vec(), key(name).hash, Some(object))
}

#[test]
fn a_store_is_shown_at_once_and_told_when_it_is_durable() {
    let mut bench = Bench::new();
    let one = object(dot(9, 1), b"one");
    bench.store(1, OWNED, b"k", &one);
    assert_eq!(bench.dots(OWNED, b"k"), [dot(9, 1)]);
    bench.turn();
    bench.store(2, OWNED, b"k", &one);
    bench.load(3, b"k");
    assert_eq!(bench.told(), [loaded(3, b"k", one.clone())], "what is in flight is loaded, too");
    bench.end(true, false);
    assert_eq!(bench.told(), [Told::Stored(1, Ok(())), Told::Stored(2, Ok(()))]);
    bench.load(4, b"k");
    assert_eq!(bench.told(), [], "it has to be read");
    bench.end(false, false);
    assert_eq!(bench.told(), [loaded(4, b"k", one)]);
    bench.load(5, b"none");
    assert_eq!(bench.told(), [Told::Loaded(5, Vec::new(), key(b"none").hash, Some(Object::default()))]);
    assert!(bench.store.is_idle());
}

#[test]
fn from_a_failed_write_on_nothing_is_stamped_until_another_actor_does() {
    let mut bench = Bench::new();
    assert!(bench.stamps());
    bench.store(1, OWNED, b"k", &object(dot(9, 1), b"one"));
    bench.turn();
    bench.end(true, true);
    assert_eq!(bench.dots(OWNED, b"k"), []);
    assert!(!bench.stamps());
    assert_eq!(bench.told(), [Told::Stored(1, Err(StoreFailure::Unknown)), Told::NeedIncarnation]);
    assert!(!bench.stamps());
    bench.store.engine_mut().adopt_incarnation(Actor::new(77, 2));
    assert!(bench.stamps());
}

#[test]
fn what_waits_for_a_record_is_shown_and_loaded() {
    let mut bench = Bench::new();
    let (one, two) = (object(dot(9, 1), b"one"), object(dot(8, 2), b"two"));
    let both = joined(&one, &two);
    bench.store(1, OWNED, b"k", &one);
    bench.settle();
    bench.store(2, OWNED, b"k", &two);
    assert_eq!(bench.dots(OWNED, b"k"), [dot(8, 2), dot(9, 1)]);
    assert_eq!(bench.operations().len(), 1, "the value of the first is read");
    bench.load(3, b"k");
    assert_eq!(bench.settle(), [loaded(3, b"k", both.clone()), Told::Stored(2, Ok(()))]);
    bench.load(4, b"k");
    assert_eq!(bench.settle(), [loaded(4, b"k", both)]);
}

#[test]
fn one_sibling_is_the_only_one_while_nothing_else_of_its_key_is_here() {
    let other = object(dot(8, 2), b"two");
    let with_one = || {
        let mut bench = Bench::new();
        bench.store(1, OWNED, b"k", &object(dot(9, 1), b"one"));
        bench.settle();
        bench
    };
    let has_only = |bench: &Bench, dot| bench.store.has_only(&key(b"k"), dot);
    assert_eq!([dot(9, 1), dot(9, 2), dot(8, 1)].map(|dot| has_only(&with_one(), dot)), [true, false, false]);
    // A sibling that waits for a record, a newer write, and a hint; each also behind stores that have found no room.
    for (home, other) in [(OWNED, &other), (OWNED, &object(dot(10, 1), b"new")), (HINT, &other)] {
        for before in [0, 40] {
            let mut bench = with_one();
            (0..before).for_each(|number| bench.store(9, OWNED, &[number], &object(dot(1, 1), &[0; 900])));
            bench.store(2, home, b"k", other);
            assert!(!has_only(&bench, dot(9, 1)), "{home:?} is on its way");
            bench.settle();
            assert!(!has_only(&bench, dot(9, 1)), "{home:?} is durable");
        }
    }
}

#[test]
fn a_load_sees_what_waits_though_it_reads_before_that_is_merged() {
    let mut bench = Bench::new();
    let (one, two) = (object(dot(9, 1), b"one"), object(dot(8, 2), b"two"));
    bench.store(1, OWNED, b"k", &one);
    bench.settle();
    bench.load(2, b"k");
    let reads = bench.operations();
    bench.store(3, OWNED, b"k", &two);
    let completion = bench.disk.end(reads[0].0, false);
    bench.store.on_completion(completion, bench.now);
    assert_eq!(bench.told(), [loaded(2, b"k", joined(&one, &two))]);
    assert_eq!(bench.settle(), [Told::Stored(3, Ok(()))]);
}

#[test]
fn a_merge_whose_record_cannot_be_read_is_refused_and_shown_no_more() {
    let mut bench = Bench::new();
    bench.store(1, OWNED, b"k", &object(dot(9, 1), b"one"));
    bench.settle();
    bench.store(2, OWNED, b"k", &object(dot(8, 2), b"two"));
    bench.load(3, b"k");
    bench.end(false, true);
    assert_eq!(bench.dots(OWNED, b"k"), [dot(9, 1)]);
    assert!(!bench.stamps(), "not before it is told");
    let told = bench.told();
    let unread = Told::Loaded(3, Vec::new(), key(b"k").hash, None);
    assert_eq!(told, [Told::Stored(2, Err(StoreFailure::Refused)), unread]);
    assert!(bench.stamps() && bench.store.is_idle());
}

#[test]
fn what_finds_no_room_waits_is_shown_and_is_stored_later() {
    let mut bench = Bench::new();
    let value = [b'v'; 900];
    let names: Vec<Vec<u8>> = (0..40_u8).map(|number| vec![b'k', number]).collect();
    for (name, number) in names.iter().zip(1..) {
        let home = if number % 2 == 0 { HINT } else { OWNED };
        bench.store(number, home, name, &object(dot(number, 1), &value));
        assert_eq!(bench.dots(home, name), [dot(number, 1)]);
        let mut targets = Targets::new();
        bench.store.hinted_for(&key(name), &mut targets);
        assert_eq!(targets.as_slice(), if home == HINT { &[TARGET][..] } else { &[] });
    }
    assert!(bench.store.engine().statistics().counts.stalls > 0, "some had to wait");
    let newest = names.last().unwrap();
    assert!(!bench.store.forget(HINT, &key(newest), dot(40, 1)), "what is on its way is not forgotten");
    let told = bench.settle();
    assert_eq!(told.len(), 40);
    assert!(told.iter().all(|told| matches!(told, Told::Stored(_, Ok(())))), "{told:?}");
    assert_eq!(bench.store.hint_count(TARGET), 20);
}

#[test]
fn what_waits_too_long_for_room_is_refused() {
    let mut bench = Bench::new();
    let value = [b'v'; 900];
    for number in 1..40 {
        bench.store(number, OWNED, &[number as u8], &object(dot(number, 1), &value));
    }
    bench.now.steady_us += 2_000_000;
    bench.store.tick(bench.now);
    bench.turn();
    let refused = bench.told();
    assert!(refused.iter().all(|told| matches!(told, Told::Stored(_, Err(StoreFailure::Refused)))), "{refused:?}");
    assert!(!refused.is_empty());
    assert_eq!(bench.dots(OWNED, &[39]), []);
    let rest = bench.settle();
    assert!(rest.iter().all(|told| matches!(told, Told::Stored(_, Ok(())))), "{rest:?}");
    assert_eq!(refused.len() + rest.len(), 39);
}

#[test]
fn a_hint_is_listed_by_a_name_that_loads_its_key_and_the_hash_of_that() {
    let mut bench = Bench::new();
    let hint = object(dot(9, 1), b"kept");
    bench.store(1, HINT, b"k", &hint);
    bench.settle();
    let mut listed = Vec::new();
    bench.store.hints(TARGET, 0, 10, &mut |partition, name, dot| listed.push((partition, name, dot)));
    let [(PARTITION, name, newest)] = listed[..] else { panic!("{listed:?}") };
    assert!(newest == dot(9, 1) && name != key(b"k").hash, "the test is about names that are no hashes");
    bench.store.load(StoreToken(2), HINT, &Key { bytes: &[], partition: PARTITION, hash: name });
    assert_eq!(bench.settle(), [loaded(2, b"k", hint)]);
    assert!(bench.store.forget(HINT, &key(b"k"), dot(9, 1)));
    assert_eq!((bench.store.hint_count(TARGET), bench.dots(HINT, b"k")), (0, Vec::new()));
    bench.store.load(StoreToken(3), HINT, &Key { bytes: &[], partition: PARTITION, hash: name });
    assert_eq!(bench.told(), [Told::Loaded(3, Vec::new(), name, Some(Object::default()))]);
}

#[test]
fn a_partition_moves_to_another_store() {
    let (mut from, mut to) = (Bench::new(), Bench::new());
    let one = object(dot(9, 1), b"one");
    from.store(1, OWNED, b"k", &one);
    from.settle();
    from.store.read_records(StoreToken(2), PARTITION, 0);
    assert!(!from.store.is_idle());
    let [Told::Records(2, Some(records), None)] = &from.settle()[..] else { panic!("all records come at once") };
    to.store.take_records(StoreToken(3), PARTITION, records);
    to.store.take_records(StoreToken(4), PARTITION, &records[1..]);
    assert_eq!(to.settle(), [Told::Taken(3, true), Told::Taken(4, false)]);
    to.load(5, b"k");
    assert_eq!(to.settle(), [loaded(5, b"k", one)]);
    to.disk.set_total_bytes(1);
    to.store.take_records(StoreToken(6), PARTITION, records);
    assert_eq!(to.told(), [Told::Taken(6, false)]);
    from.store.read_records(StoreToken(7), PARTITION + 100, 0);
    assert_eq!(from.settle(), [Told::Records(7, None, None)]);
}

#[test]
fn a_full_disk_refuses_and_nothing_of_it_is_shown() {
    let mut bench = Bench::new();
    assert!(bench.store.takes_writes());
    bench.disk.set_total_bytes(1);
    bench.now.unix_ms += 1000;
    bench.store.tick(bench.now);
    assert!(!bench.store.takes_writes());
    bench.store(1, OWNED, b"k", &object(dot(9, 1), b"one"));
    assert!(bench.dots(OWNED, b"k").is_empty() && !bench.stamps());
    assert_eq!(bench.told(), [Told::Stored(1, Err(StoreFailure::Refused))]);
    assert!(bench.stamps(), "nothing of its own was lost that anybody has seen");
}

#[test]
fn the_store_has_room_for_all_batches_that_are_asked_for() {
    let asked = annulus_cluster::base::limits::Limits::default().batch_bytes_max;
    assert!(asked < Limits::PRODUCTION.received_bytes_max, "what finds no room has travelled in vain");
}

#[test]
fn a_log_write_may_wait_only_while_no_request_waits_for_it() {
    let mut bench = Bench::new();
    let (nobody, value) = (StoreToken::NOBODY.0, object(dot(5, 1), b"v"));
    assert!(!bench.store.has_only_repairs());
    for (name, awaited) in [(b"a", b"b"), (b"c", b"c")] {
        bench.store(nobody, OWNED, name, &value);
        assert!(bench.store.has_only_repairs());
        // The second time nothing new is written, and the request waits for the repair's commit.
        bench.store(1, OWNED, awaited, &value);
        assert!(!bench.store.has_only_repairs());
        assert_eq!(bench.settle(), [Told::Stored(nobody, Ok(())), Told::Stored(1, Ok(()))]);
    }
    bench.store(nobody, OWNED, b"d", &value);
    assert!(!bench.store.keep_clock(Clock::from_unix_ms(START_MS + 60_000, 0)));
    assert!(!bench.store.has_only_repairs(), "a promise waits");
}

#[test]
fn an_acknowledged_version_is_unwritten_until_the_tree_has_it() {
    let mut bench = Bench::open(MemoryDisk::new(1), Durability::Interval { ms: 10 });
    let has_unwritten = |bench: &Bench, up_to| bench.store.has_unwritten(PARTITION, dot(up_to, 1).clock);
    let empty = bench.store.root_at(PARTITION, u64::MAX);
    // The old version comes beside a young one.
    bench.store(1, OWNED, b"k", &joined(&object(dot(9, 1), b"old"), &object(dot(50, 2), b"young")));
    assert_eq!((bench.told(), bench.store.root_at(PARTITION, u64::MAX)), (vec![Told::Stored(1, Ok(()))], empty));
    assert!(has_unwritten(&bench, 9) && !has_unwritten(&bench, 8));
    assert!(!bench.store.has_unwritten(PARTITION + 1, Clock::MAX));
    bench.settle();
    assert!(!has_unwritten(&bench, 99) && bench.store.root_at(PARTITION, u64::MAX) != empty);
    bench.store(2, OWNED, b"k", &joined(&object(dot(9, 1), b"old"), &object(dot(60, 2), b"younger")));
    assert!(has_unwritten(&bench, 60) && !has_unwritten(&bench, 59), "the tree has the old version");
}

/// Keys of a store that [`Bench::filled`] makes. The first ones are in partition files, the last ones in the log.
const KEYS: u64 = 360;
const IN_FILES: u64 = 10;
const IN_LOG: u64 = KEYS - 16;

fn name_of(number: u64) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

fn value_of(number: u64) -> Object {
    object(dot(100 + number, 1), format!("<{number:04}>").repeat(100).as_bytes())
}

impl Bench {
    fn filled() -> Bench {
        let mut bench = Bench::new();
        bench.fill(0..KEYS);
        bench.until("a drain", |engine| engine.statistics().counts.drains > 0 && !engine.is_compacting());
        bench
    }

    fn fill(&mut self, numbers: std::ops::Range<u64>) {
        for number in numbers {
            self.store(1, OWNED, &name_of(number), &value_of(number));
            if number % 2 == 1 {
                assert!(self.settle().iter().all(|told| *told == Told::Stored(1, Ok(()))));
            }
        }
    }

    /// Goes on as the protocol of a complete replica does, until a condition holds.
    fn until(&mut self, what: &str, holds: impl Fn(&Engine<MemoryDisk>) -> bool) {
        for _ in 0..2000 {
            if holds(self.store.engine()) {
                return;
            }
            self.now.steady_us += 100_000;
            self.store.discard_damaged_files(PARTITION);
            self.settle();
        }
        panic!("{what} does not come: {:?}", self.store.engine().statistics());
    }

    /// Flips a bit so many bytes into the newest record of a key. Whether that is in a partition's file.
    fn rot(&self, name: &[u8], at: usize) -> bool {
        let mut found = Vec::new();
        for path in self.disk.paths() {
            let bytes = self.disk.contents(&path);
            for offset in (0..bytes.len()).step_by(16) {
                let record = engine::RecordRef::check(&bytes[offset..]).ok().filter(|record| record.key() == name);
                found
                    .extend(record.map(|record| (record.dot(), path.starts_with("partitions/"), path.clone(), offset)));
            }
        }
        let (_, is_in_files, path, offset) = found.into_iter().max().unwrap();
        self.disk.flip_bit(&path, offset + at, 1);
        is_in_files
    }

    fn read(&mut self, name: &[u8]) -> Option<Object> {
        self.load(1, name);
        self.end(false, false);
        let Some(Told::Loaded(.., object)) = self.told().pop() else { panic!("a load does not end") };
        object
    }

    fn scrub(&mut self) {
        self.store.engine_mut().scrub_now();
        self.until("the end of the scrub", |engine| !engine.scrub_status().is_hurried);
    }

    fn damaged(&self) -> Vec<u128> {
        self.store.engine().damaged_keys(PARTITION, 0).collect()
    }

    /// Waits until no damage is left, and reads all keys but `but`.
    fn expect_repaired(&mut self, but: Option<u64>) {
        self.until("the end of the repair", |engine| engine.statistics().partitions_damaged == 0);
        assert_eq!(self.store.damaged_partition_from(0), None);
        for number in (0..KEYS).filter(|number| Some(*number) != but) {
            assert_eq!(self.read(&name_of(number)), Some(value_of(number)), "key {number}");
        }
    }
}

#[test]
fn a_damaged_record_keeps_its_versions_and_is_repaired_by_a_copy() {
    // A flip in the header may change the length, and so hide the records behind it.
    for (number, at, by_scrub) in [(IN_FILES, 300, false), (IN_FILES, 5, true), (IN_LOG, 5, false), (IN_LOG, 300, true)]
    {
        let (mut bench, name) = (Bench::filled(), name_of(number));
        let root = bench.store.root_at(PARTITION, u64::MAX);
        assert_eq!(bench.rot(&name, at), number == IN_FILES);
        // The GC horizon is above the record. It must not take the key for deleted.
        bench.store.raise_floor(PARTITION, dot(5000, 1).clock);
        match by_scrub {
            true => bench.scrub(),
            false => assert_eq!(bench.read(&name), None),
        }
        // A replica that is behind repairs nothing.
        bench.store(1, OWNED, &name, &object(dot(50, 1), b"older"));
        bench.scrub();
        assert_eq!(
            (bench.damaged(), bench.store.damaged_partition_from(0)),
            (vec![key(&name).hash >> 56 << 56], Some(3))
        );
        assert_eq!(bench.store.engine().statistics().partitions_damaged, 1);
        assert_eq!(bench.dots(OWNED, &name), [dot(100 + number, 1)]);

        (0..2).for_each(|_| bench.store(1, OWNED, &name, &value_of(number)));
        bench.expect_repaired(None);
        assert_eq!(bench.store.root_at(PARTITION, u64::MAX), root);
        // Drains pass the damaged segment, and a start finds nothing of the damage.
        bench.fill(KEYS..2 * KEYS);
        let counts = bench.store.engine().statistics().counts;
        assert_eq!((counts.records_repaired, counts.compactions_failed), (1, 0));
        let mut bench = Bench::open(bench.disk.copy(2), Durability::Sync);
        bench.scrub();
        assert!(
            bench.store.engine().recovery().corruption.is_empty() && bench.store.engine().scrub_status().damage == 0
        );
        bench.expect_repaired(None);
    }
}

#[test]
fn a_start_prefers_the_repair_to_the_damaged_record() {
    let (mut bench, name) = (Bench::filled(), name_of(IN_FILES));
    bench.rot(&name, 300);
    assert_eq!(bench.read(&name), None);
    bench.store(1, OWNED, &name, &value_of(IN_FILES));
    bench.settle();
    assert_eq!(Bench::open(bench.disk.copy(2), Durability::Sync).read(&name), Some(value_of(IN_FILES)));
}

#[test]
fn compactions_that_meet_damage_go_on_after_its_repair() {
    let mut bench = Bench::filled();
    [IN_FILES, IN_FILES + 9, IN_LOG].into_iter().for_each(|number| _ = bench.rot(&name_of(number), 300));
    let mut next = KEYS;
    while bench.damaged().is_empty() && next < 2 * KEYS {
        bench.fill(next..next + 2);
        next += 2;
    }
    assert_eq!(bench.damaged(), [key(&name_of(IN_LOG)).hash >> 56 << 56], "a drain has found it");
    assert_eq!(bench.read(&name_of(IN_FILES)), None);
    [IN_FILES, IN_LOG].into_iter().for_each(|number| bench.store(1, OWNED, &name_of(number), &value_of(number)));
    let unread = key(&name_of(IN_FILES + 9)).hash >> 56 << 56;
    bench.until("the compaction's finding", |engine| engine.damaged_keys(PARTITION, 0).eq([unread]));
    bench.store(1, OWNED, &name_of(IN_FILES + 9), &value_of(IN_FILES + 9));
    bench.expect_repaired(None);
    let drains = bench.store.engine().statistics().counts.drains;
    bench.fill(next..next + KEYS);
    assert!(bench.store.engine().statistics().counts.drains > drains);
}

#[test]
fn a_damaged_tombstone_below_the_gc_horizon_needs_no_replica() {
    for is_drained in [false, true] {
        let (mut bench, name) = (Bench::filled(), name_of(IN_FILES));
        let mut deleted = value_of(IN_FILES);
        deleted.write(dot(5000, 1), &deleted.context().clone(), None, 0);
        bench.store(1, OWNED, &name, &deleted);
        bench.fill(KEYS..KEYS + if is_drained { KEYS } else { 16 });
        assert_eq!(bench.rot(&name, 20), is_drained);
        bench.scrub();
        assert_eq!(bench.damaged().len(), 1);
        bench.store.raise_floor(PARTITION, dot(5000, 1).clock);
        bench.expect_repaired(Some(IN_FILES));
        bench.now.steady_us += limits().leftovers_kept_us;
        let end_us = bench.now.steady_us + 5_000_000;
        while bench.now.steady_us < end_us {
            bench.settle();
        }
        assert_eq!(Bench::open(bench.disk.copy(2), Durability::Sync).read(&name), Some(Object::default()));
    }
}

#[test]
fn a_damaged_hint_is_dropped_by_its_name() {
    let mut bench = Bench::new();
    bench.store(1, HINT, b"k", &value_of(1));
    bench.settle();
    bench.rot(b"k", 300);
    let mut name = key(b"");
    bench.store.hints(TARGET, 0, 1, &mut |_, hash, _| name.hash = hash);
    bench.store.load(StoreToken(2), HINT, &name);
    bench.settle();
    assert!(bench.store.is_damaged(HINT, &name) && bench.store.engine().statistics().partitions_damaged == 1);
    assert_eq!(bench.store.damaged_partition_from(0), None, "no replica is asked for a hint");
    assert!(bench.store.forget(HINT, &name, dot(101, 1)));
    bench.until("the end of the damage", |engine| engine.statistics().partitions_damaged == 0);
}

#[test]
fn a_write_below_the_flush_marker_of_the_standalone_time_is_refused() {
    let mut bench = Bench::open_as(MemoryDisk::new(1), Durability::Sync, true);
    let marker = bench.store.engine_mut().flush_all(START_MS + 60_000).unwrap().dot.clock;
    bench.settle();
    let below = Clock::from_unix_ms(START_MS, 1);
    let at = |clock: Clock| object(dot(clock.raw(), 1), b"value");
    bench.store(1, OWNED, b"k", &at(below));
    assert_eq!(bench.settle(), [Told::Stored(1, Ok(()))], "a round of a standalone node that the FLUSHALL has passed");

    bench.store.engine_mut().join_others();
    for home in [OWNED, HINT] {
        bench.store(2, home, b"k", &at(below));
        assert_eq!(bench.settle(), [Told::Stored(2, Err(StoreFailure::Refused))]);
    }
    bench.store(3, OWNED, b"later", &at(marker.next()));
    assert_eq!(bench.settle(), [Told::Stored(3, Ok(()))]);

    bench.store.engine_mut().flush_to(below);
    bench.store(4, OWNED, b"k", &at(below));
    assert_eq!(bench.settle(), [Told::Stored(4, Ok(()))], "the whole cluster has deleted it");
}
