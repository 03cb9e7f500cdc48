//! Backups of simulated nodes into a store in memory: under seeded faults, of busy collections, and their retention.

mod cluster_cuts;
mod cuts;
mod deltas;
mod faults;
mod intents;
mod store;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use annulus_cluster::placement::route::Routes;
use annulus_rdb::Value;

use super::nodes::{Fleet, context_in};
use super::*;
use crate::backup::cluster;
use crate::backup::manifest::{Manifest, RunId, StoredRun};
use crate::backup::run::{Run, RunMode};
use crate::backup::store::{LONG_RETRY, Store};
use crate::backup::{BackupError, contents, retention, schedule};
use crate::client::{Pipeline, Reply};
use crate::config::backup::BackupConfig;

const DAY_MS: u64 = 86_400_000;
/// A run gets an error for a key with this value.
const UNREADABLE: &str = "unreadable";

/// The siblings of each key, by database and name.
type Keys = BTreeMap<(u8, String), Vec<Value>>;

/// Deliberate bugs, which change the commands of a run that has lost its cuts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    ListsOneReplica,
    ReadsOneReplica,
}

/// A run's connection to a node. `meanwhile` runs before each turn while it reads keys.
struct Reader<'a> {
    fleet: &'a mut Fleet,
    at: (usize, usize),
    now_ms: u64,
    bug: Option<Bug>,
    loses_cuts: bool,
    meanwhile: &'a mut dyn FnMut(&mut Fleet),
}

impl cluster::Cluster for Reader<'_> {
    fn node(&self) -> &Node {
        &self.fleet.nodes[self.at.0].node
    }
}

impl cluster::Client for Reader<'_> {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError> {
        let ((node, client), mut bytes) = (self.at, pipeline.bytes().to_vec());
        if self.loses_cuts {
            lose_cut(self.fleet);
        }
        let after =
            |bytes: &[u8], word: &[u8]| bytes.windows(word.len()).position(|it| it == word).map(|at| at + word.len());
        match (self.bug, after(&bytes, b"VERSIONS\r\n$1\r\n"), after(&bytes, b"\nR\r\n$1\r\n")) {
            (Some(Bug::ListsOneReplica), Some(at), _) => bytes[at] = b'1' + node as u8,
            (Some(Bug::ReadsOneReplica), _, Some(at)) => (bytes[at], bytes[at + 15]) = (b'1', b'1'),
            _ => {}
        }
        let reads_keys =
            after(&bytes, b"DUMP").is_some() || bytes.starts_with(b"*6\r\n$10\r\nDYN.BACKUP\r\n$4\r\nKEYS");
        self.fleet.nodes[node].clients[client].wire.extend(bytes);
        for _ in 0..100_000 {
            if reads_keys {
                (self.meanwhile)(self.fleet);
            }
            self.fleet.turn();
            let output = &mut self.fleet.nodes[node].clients[client].output;
            if let Ok(replies) = pipeline.read_replies(&mut &output[..]) {
                output.clear();
                let is_unreadable =
                    |it: &Reply| matches!(it, Reply::Bytes(dump) if after(dump, UNREADABLE.as_bytes()).is_some());
                let fail = |reply| if is_unreadable(&reply) { Reply::Error("ERR injected".into()) } else { reply };
                return Ok(replies.into_iter().map(fail).collect());
            }
        }
        panic!("a command got no reply");
    }

    fn pace(&mut self, _: usize) {}

    fn pause(&mut self, _: Duration) {
        self.fleet.turn();
    }
}

struct Backups {
    objects: Arc<store::MemoryStore>,
    store: Store,
    /// So many are backed up. The first has the keys with the tag `{06S}`.
    partitions: usize,
    mode: RunMode,
    /// They take the place of the fleet's.
    members: Option<Vec<u64>>,
    now_ms: u64,
    bug: Option<Bug>,
    /// Each run then reads the keys as they are when their turn comes.
    loses_cuts: bool,
}

impl Backups {
    fn new() -> Self {
        let objects = Arc::new(store::MemoryStore::default());
        let store = Store::new(objects.clone(), "memory".into(), LONG_RETRY);
        Self {
            objects,
            store,
            partitions: 1,
            mode: RunMode::Incremental,
            members: None,
            now_ms: START_MS,
            bug: None,
            loses_cuts: false,
        }
    }

    fn run_during(
        &mut self,
        fleet: &mut Fleet,
        node: usize,
        meanwhile: &mut dyn FnMut(&mut Fleet),
    ) -> Result<Manifest, BackupError> {
        self.store_run(fleet, node, meanwhile).map(StoredRun::into_manifest)
    }

    fn store_run(
        &mut self,
        fleet: &mut Fleet,
        node: usize,
        meanwhile: &mut dyn FnMut(&mut Fleet),
    ) -> Result<StoredRun, BackupError> {
        self.now_ms += 1;
        let (id, mut facts) = (RunId { began_ms: self.now_ms, random: 7 }, schedule::facts_of(&fleet.nodes[node].node));
        facts.members = self.members.clone().unwrap_or(facts.members);
        self.store = Store::new(self.objects.clone(), "memory".into(), LONG_RETRY);
        let run = Run::begin(&self.store, id, facts, self.partitions, self.mode)?;
        let at = (node, fleet.nodes[node].connect(0));
        let mut reader =
            Reader { fleet, at, now_ms: self.now_ms, bug: self.bug, loses_cuts: self.loses_cuts, meanwhile };
        run.check_origin(&mut reader, None)?;
        Ok(run.complete(&mut reader, Duration::from_secs(3600), Run::work)?.stored)
    }

    fn run(&mut self, fleet: &mut Fleet, node: usize) -> Manifest {
        self.run_during(fleet, node, &mut |_| {}).unwrap()
    }

    fn keys(&self, manifest: &Manifest) -> Keys {
        self.try_keys(manifest).unwrap()
    }

    fn try_keys(&self, manifest: &Manifest) -> Result<Keys, BackupError> {
        let mut keys = Keys::new();
        let mut add = |key| {
            let (name, values) = entry_of(key);
            assert!(keys.insert(name, values).is_none());
            Ok::<_, BackupError>(())
        };
        (0..self.partitions)
            .try_for_each(|partition| contents::read_partition(&self.store, manifest, partition, &mut add))?;
        assert_eq!(keys.len() as u64, manifest.keys());
        Ok(keys)
    }
}

fn entry_of(key: contents::BackedUpKey) -> ((u8, String), Vec<Value>) {
    ((key.database.number(), String::from_utf8(key.key).unwrap()), key.siblings.into_iter().map(|it| it.0).collect())
}

fn keeping(days: u64) -> BackupConfig {
    BackupConfig {
        target: None,
        every: None,
        at: Duration::ZERO,
        keep: Duration::from_millis(days * DAY_MS),
        rate_bytes: 0,
    }
}

/// Sends commands through a new client, and expects no error.
fn write(fleet: &mut Fleet, node: usize, commands: &str) -> Vec<String> {
    let client = fleet.nodes[node].connect(0);
    let replies = fleet.ask((node, client), commands);
    assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{commands}: {replies:?}");
    replies
}

/// Ends the views of all cuts on all nodes.
fn lose_cut(fleet: &Fleet) {
    for cuts in fleet.nodes.iter().map(|node| &node.node.backups.cuts) {
        cuts.with_views().into_iter().for_each(|cut| cuts.end(cut));
    }
}

fn string(text: &str) -> Value {
    Value::String(text.into())
}

fn tiny_pages(nodes: usize) -> Fleet {
    let mut fleet = Fleet::new(nodes, 1);
    (0..nodes).for_each(|node| drop(write(&mut fleet, node, "CONFIG SET page-size 8")));
    fleet
}

/// A random write of one of a few keys, which it also applies to a model.
fn random_write(random: &mut Random, model: &mut Keys) -> String {
    let (database, key, text) =
        ([0, 3][random.below(2)], format!("{{06S}}{}", random.below(6)), random.below(1000).to_string());
    let name = (database, key.clone());
    let command = match (random.below(4), model.get_mut(&name).map(|siblings| &mut siblings[0])) {
        (0, _) => {
            model.remove(&name);
            format!("DEL {key}")
        }
        (1.., Some(Value::List(elements))) => {
            elements.extend(vec![text.clone().into_bytes(); 20]);
            format!("RPUSH {key} {}", format!("{text} ").repeat(20))
        }
        (1, None) => {
            model.insert(name, vec![Value::List(vec![text.clone().into()])]);
            format!("RPUSH {key} {text}")
        }
        _ => {
            model.insert(name, vec![string(&text)]);
            format!("SET {key} {text}")
        }
    };
    format!("SELECT {database}; {command}")
}

/// Writes while one node is cut off, and then backs up through that node while another one is. Returns whether every
/// run had exactly the acknowledged writes.
fn survives_faults(seed: u64, mut backups: Backups) -> bool {
    let (mut fleet, mut random) = (tiny_pages(3), Random(seed));
    let (mut model, mut history) = (Keys::new(), Vec::new());
    for _ in 0..6 {
        let stale = random.below(3);
        let (writer, other) = ((stale + 1) % 3, (stale + 2) % 3);
        fleet.cut_off(stale);
        fleet.publish();
        let commands: Vec<_> = (0..8).map(|_| random_write(&mut random, &mut model)).collect();
        write(&mut fleet, writer, &commands.join(";"));
        // The writer has the hints.
        fleet.cut_off(writer);
        fleet.reconnect(stale);
        let Ok(manifest) = backups.run_during(&mut fleet, [stale, other][random.below(2)], &mut |_| {}) else {
            return false;
        };
        history.push((manifest, model.clone()));
        fleet.heal();
        fleet.settle();
    }
    history.iter().all(|(manifest, model)| backups.keys(manifest) == *model)
}

#[test]
#[ignore = "slow"]
fn every_run_has_the_acknowledged_writes_although_its_node_has_missed_them() {
    for loses_cuts in [false, true] {
        (0..6).for_each(|seed| assert!(survives_faults(seed, Backups { loses_cuts, ..Backups::new() }), "seed {seed}"));
    }
}

#[test]
#[ignore = "slow"]
fn seeds_catch_a_run_that_asks_no_majority() {
    for bug in [Bug::ListsOneReplica, Bug::ReadsOneReplica] {
        let backups = || Backups { bug: Some(bug), loses_cuts: true, ..Backups::new() };
        assert!((0..6).any(|seed| !survives_faults(seed, backups())), "{bug:?}");
    }
}

#[test]
fn a_run_without_a_majority_fails_and_leaves_no_backup() {
    let (mut fleet, mut backups) = (Fleet::new(3, 1), Backups::new());
    fleet.cut_off(0);
    fleet.publish();
    let error = backups.run_during(&mut fleet, 0, &mut |_| {}).unwrap_err();
    assert_eq!(error.to_string(), "partition 0 has 1 complete replicas that answer, and needs 2");
    assert_eq!(Manifest::list(&backups.store), Ok(Vec::new()));
}

#[test]
fn a_key_is_kept_although_the_stale_replica_that_listed_it_first_has_dropped_it() {
    let (mut fleet, mut backups) = (Fleet::new(3, 1), Backups::new());
    let pairs = |value: &str| words(0..40, |it| format!("SET {{06S}}{it} {value};"));
    write(&mut fleet, 0, &pairs("old PX 60000"));
    fleet.cut_off(0);
    fleet.publish();
    write(&mut fleet, 1, &pairs("new"));
    fleet.cut_off(1);
    fleet.reconnect(0);
    let mut is_first = true;
    let mut expire = |fleet: &mut Fleet| {
        if std::mem::take(&mut is_first) {
            fleet.nodes.iter_mut().for_each(|node| node.now.unix_ms += 120_000);
            (0..3000).for_each(|_| _ = fleet.turn());
        }
    };
    let manifest = backups.run_during(&mut fleet, 0, &mut expire).unwrap();
    assert_eq!(Vec::from_iter(backups.keys(&manifest).into_values()), vec![[string("new")]; 40]);
}

#[test]
fn siblings_and_expiries_are_kept() {
    for nodes in [1, 3] {
        let (mut fleet, mut backups) = (Fleet::new(nodes, 1), Backups::new());
        let context = context_in(&write(&mut fleet, 0, "DYN.GET {06S}")[0]);
        let at_ms = START_MS + DAY_MS;
        write(&mut fleet, 0, &format!("DYN.PUT {{06S}} one CONTEXT {context} PXAT {at_ms}"));
        write(&mut fleet, 0, &format!("DYN.PUT {{06S}} two CONTEXT {context}"));
        let (manifest, mut found) = (backups.run(&mut fleet, 0), Vec::new());
        let add = |key: contents::BackedUpKey| {
            found.extend(key.siblings);
            Ok::<_, BackupError>(())
        };
        contents::read_partition(&backups.store, &manifest, 0, add).unwrap();
        assert_eq!(found, [(string("two"), 0), (string("one"), at_ms)]);
    }
}

fn words(numbers: impl Iterator<Item = usize>, word: impl Fn(usize) -> String) -> String {
    numbers.map(word).collect::<Vec<_>>().join(" ")
}

/// A client of one node writes without a pause, and the run is made by each node in turn. One of four has no replica. Each
/// run loses its cuts, and so reads the keys while they change.
#[test]
#[ignore = "slow"]
fn a_busy_queue_and_a_busy_sorted_set_are_of_one_moment() {
    for (seed, nodes) in [(1, 3), (2, 1), (3, 4)] {
        let (mut fleet, mut backups, mut random) = (tiny_pages(nodes), Backups::new(), Random(seed));
        let (mut queue, mut scores): (VecDeque<usize>, Vec<usize>) = ((0..400).collect(), (0..2000).collect());
        write(&mut fleet, 0, &format!("RPUSH {{06S}}q {}", words(0..400, |it| it.to_string())));
        write(&mut fleet, 0, &format!("ZADD {{06S}}z {}", words(0..2000, |it| format!("{it} m{it}"))));
        let replica = fleet.nodes[0].node.view.get().routes.owners(0)[0].raw() as usize - 1;
        let (writer, mut states) = ((replica, fleet.nodes[replica].connect(0)), vec![scores.clone()]);
        for runner in 0..nodes {
            let mut awaited = 0;
            let mut change = |fleet: &mut Fleet| {
                lose_cut(fleet);
                let replies = fleet.nodes[writer.0].replies(writer.1);
                assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
                awaited -= replies.len();
                if awaited > 0 {
                    return;
                }
                let (next, one, other) = (queue[399] + 1, random.below(1000), 1000 + random.below(1000));
                queue.drain(..3);
                queue.extend(next..next + 3);
                scores.swap(one, other);
                states.push(scores.clone());
                let pushed = words(next..next + 3, |it| it.to_string());
                let swap = format!("ZADD {{06S}}z {} m{one} {} m{other}", scores[one], scores[other]);
                let commands = format!("{swap}; MULTI; RPUSH {{06S}}q {pushed}; LPOP {{06S}}q 3; EXEC");
                fleet.nodes[writer.0].say(writer.1, &commands);
                awaited = 5;
            };
            let manifest = backups.run_during(&mut fleet, runner, &mut change).unwrap();
            let keys = backups.keys(&manifest);
            let [Value::List(elements)] = &keys[&(0, "{06S}q".into())][..] else { panic!("{keys:?}") };
            let numbers: Vec<usize> = elements.iter().map(|it| str::from_utf8(it).unwrap().parse().unwrap()).collect();
            assert!(numbers.iter().copied().eq(numbers[0]..numbers[0] + 400), "seed {seed}: {numbers:?}");
            let [Value::SortedSet(members)] = &keys[&(0, "{06S}z".into())][..] else { panic!("{keys:?}") };
            let is_it = |state: &Vec<usize>| {
                (0..).zip(state).all(|(at, score)| members[*score] == (format!("m{at}").into(), *score as f64))
            };
            assert!(members.len() == 2000 && states.iter().any(is_it), "seed {seed}: {members:?}");
            fleet.settle();
            assert!(fleet.nodes[writer.0].replies(writer.1).iter().all(|reply| !reply.starts_with('-')));
        }
        assert!((6..300).contains(&states.len()), "neither starves the other: {} writes", states.len());
    }
}

#[test]
#[ignore = "slow"]
fn a_run_uploads_only_the_changes_until_they_outweigh_the_base() {
    let (mut fleet, mut backups) = (tiny_pages(3), Backups::new());
    write(&mut fleet, 0, &format!("MSET {}", words(0..200, |it| format!("{{06S}}{it} {it:0100}"))));
    write(&mut fleet, 0, &format!("HSET {{06S}}h {}", words(0..300, |it| format!("{it} {it:0100}"))));
    let base = backups.run(&mut fleet, 0).partitions[0].layers.clone();
    assert_eq!(backups.run(&mut fleet, 1).partitions[0].layers, base);
    write(&mut fleet, 0, "SET {06S}1 new; DEL {06S}2; HSET {06S}h 7 new");
    let manifest = backups.run(&mut fleet, 2);
    let (layers, keys) = (&manifest.partitions[0].layers, backups.keys(&manifest));
    assert!(layers.len() == 2 && layers[1].1 * 100 < base[0].1 * 3, "{layers:?}");
    assert_eq!((keys.len(), &keys[&(0, "{06S}1".into())][0]), (200, &string("new")));
    let mut lengths = Vec::new();
    for (round, count) in (0..50).map(|round| (round, 1)).chain((50..54).map(|round| (round, 200))) {
        write(&mut fleet, 0, &format!("MSET {}", words(0..count, |it| format!("{{06S}}{it} {round:0100}"))));
        let manifest = backups.run(&mut fleet, 0);
        assert_eq!(backups.keys(&manifest)[&(0, "{06S}0".into())], [string(&format!("{round:0100}"))]);
        lengths.push(manifest.partitions[0].layers.len());
    }
    assert_eq!((lengths.iter().max(), lengths[46], lengths[50..].contains(&1)), (Some(&48), 2, true), "{lengths:?}");
}

#[test]
fn retention_keeps_all_that_a_kept_run_needs_and_nothing_else() {
    let (mut fleet, mut backups, mut history) = (Fleet::new(1, 1), Backups::new(), Vec::new());
    let keep = &keeping(3);
    for day in 0..12 {
        write(&mut fleet, 0, &format!("SET {{06S}}{} {day}", day % 3));
        let manifest = backups.run(&mut fleet, 0);
        history.push((backups.keys(&manifest), manifest));
        retention::delete_old(&backups.store, keep, backups.now_ms).unwrap();
        let kept = &history[history.len().saturating_sub(5)..];
        assert!(Manifest::list(&backups.store).unwrap().into_iter().eq(kept.iter().map(|(_, manifest)| manifest.run)));
        kept.iter().for_each(|(keys, manifest)| assert_eq!(backups.keys(manifest), *keys));
        backups.now_ms += DAY_MS;
    }
    let runs = Manifest::list(&backups.store).unwrap();
    let layers = runs.iter().flat_map(|run| Manifest::read(&backups.store, *run).unwrap().partitions.remove(0).layers);
    assert_eq!(backups.store.list("data").unwrap().len(), 2 * layers.collect::<BTreeSet<_>>().len());

    // A clock that jumps ahead for some runs costs one day, and its runs do not hide later ones.
    let true_ms = backups.now_ms;
    for now_ms in (0..3).map(|hour| true_ms + 100 * DAY_MS + hour * 3_600_000).chain([true_ms]) {
        backups.now_ms = now_ms;
        let run = backups.run(&mut fleet, 0).run;
        retention::delete_old(&backups.store, keep, backups.now_ms).unwrap();
        let kept = Manifest::list(&backups.store).unwrap();
        assert!(runs[2..].iter().chain([&run]).all(|run| kept.contains(run)), "{kept:?}");
    }
}

#[test]
fn damage_is_named_and_the_next_run_does_without_a_damaged_index() {
    let (mut fleet, mut backups) = (Fleet::new(1, 1), Backups::new());
    write(&mut fleet, 0, "SET {06S}a 1");
    let index = format!("data/00000/{}.index", backups.run(&mut fleet, 0).run);
    backups.store.delete(&index).unwrap();
    write(&mut fleet, 0, "SET {06S}b 2");
    let manifest = backups.run(&mut fleet, 0);
    assert_eq!(backups.keys(&manifest).len(), 2);
    let verified = contents::verify(&backups.store).unwrap();
    assert_eq!((verified.runs, verified.keys), (2, 2));
    assert_eq!(Vec::from_iter(verified.damage.errors()), [BackupError::Damaged(index, "is missing")]);
    assert_eq!(verified.fault_of_newest, None);
}

#[test]
fn a_listing_refuses_bad_arguments() {
    let mut fleet = Fleet::new(3, 1);
    let client = (0, fleet.nodes[0].connect(0));
    let commands = "DYN.BACKUP VERSIONS x 0 0; DYN.BACKUP VERSIONS 2 1024 0; DYN.BACKUP VERSIONS 9 0 0; \
                    DYN.BACKUP VERSIONS 2 0 x; DYN.BACKUP KEYS 2 0 short; DYN.BACKUP DUMP k a b; DYN.BACKUP DUMP k 0ba";
    let replies = fleet.ask(client, commands);
    let causes =
        ["decimal number", "no such partition", "no member", "invalid cursor", "malformed", "syntax", "syntax"];
    assert_eq!(replies.len(), causes.len(), "{replies:?}");
    for (reply, cause) in replies.iter().zip(causes) {
        assert!(reply.starts_with('-') && reply.contains(cause), "{reply} lacks {cause}");
    }
}
