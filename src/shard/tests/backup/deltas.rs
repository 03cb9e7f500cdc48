//! Chains of deltas: their contents, their cost, damage to them, and their retention.

use annulus_backup_format::delta::list_packs;

use super::*;
use crate::backup::catalog::Catalog;
use crate::backup::delta::Chain;
use crate::backup::salvage::Salvage;
use crate::bugs;
use crate::config::MaxmemoryPolicy;

const PARTITIONS: usize = 4;
const CHANGES_FOR: Duration = Duration::from_secs(3600);

struct Scene {
    fleet: Fleet,
    backups: Backups,
    chain: Option<Chain>,
}

impl Scene {
    fn new(nodes: usize) -> Self {
        Self::configured(nodes, |_| {})
    }

    fn configured(nodes: usize, change: impl Fn(&mut Config)) -> Self {
        // The routes of a cluster in these tests always have 1024 partitions.
        let partitions = if nodes == 1 { PARTITIONS } else { 1024 };
        let mut fleet = Fleet::configured(nodes, 1, |config| {
            config.partitions = partitions as u32;
            change(config);
        });
        (0..nodes).for_each(|node| drop(write(&mut fleet, node, "CONFIG SET page-size 8")));
        Self { fleet, backups: Backups { partitions: partitions.min(PARTITIONS), ..Backups::new() }, chain: None }
    }

    fn write(&mut self, commands: &str) {
        write(&mut self.fleet, 0, commands);
    }

    /// Makes a delta, or else an ordinary run that begins a new chain.
    fn run(&mut self, is_delta: bool) -> Result<RunId, BackupError> {
        let Self { fleet, backups, chain } = self;
        backups.now_ms += 1;
        let id = RunId { began_ms: backups.now_ms, random: 7 };
        let facts = schedule::facts_of(&fleet.nodes[0].node);
        let at = (0, fleet.nodes[0].connect(0));
        let reader =
            &mut Reader { fleet, at, now_ms: id.began_ms, bug: None, loses_cuts: false, meanwhile: &mut |_| {} };
        *chain = if is_delta {
            Some(chain.take().unwrap().add_delta(&backups.store, reader, id, CHANGES_FOR, || facts)?)
        } else {
            let run = Run::begin(&backups.store, id, facts, backups.partitions, RunMode::Incremental)?;
            Some(Chain::begin(run.complete(reader, CHANGES_FOR, Run::work)?).expect("the run is consistent"))
        };
        Ok(id)
    }

    fn base(&mut self) -> RunId {
        self.run(false).unwrap()
    }

    fn delta(&mut self) -> RunId {
        self.run(true).unwrap()
    }

    fn catalog(&self) -> Catalog<'_> {
        Catalog::list(&self.backups.store).unwrap()
    }

    fn keys(&self, run: RunId) -> Keys {
        self.backups.keys(self.catalog().open(run).unwrap().manifest())
    }

    /// Deletes an object, and forgets what was read of the store.
    fn lose(&mut self, object: &str) {
        assert!(self.backups.objects.state().objects.remove(object).is_some());
        self.backups.store = Store::new(self.backups.objects.clone(), "memory".into(), LONG_RETRY);
    }

    /// A base, and three deltas that each set one further key.
    fn with_chain() -> (Self, [RunId; 4]) {
        let mut scene = Self::new(1);
        let runs = [0, 1, 2, 3].map(|number| {
            scene.write(&format!("MSET {number} new all {number}"));
            scene.run(number > 0).unwrap()
        });
        (scene, runs)
    }
}

#[test]
fn each_delta_restores_the_state_of_its_cut() {
    for (seed, nodes) in [(1, 1), (2, 1), (3, 3)] {
        let (mut scene, mut random, mut model) = (Scene::new(nodes), Random(seed), Keys::new());
        let mut history = Vec::new();
        for round in 0..14 {
            let commands: Vec<_> = (0..6).map(|_| random_write(&mut random, &mut model)).collect();
            scene.write(&commands.join(";"));
            history.push((scene.run(round % 10 > 0).unwrap(), model.clone()));
        }
        for (run, model) in history {
            assert_eq!(scene.keys(run), model, "seed {seed}");
        }
        let verified = contents::verify(&scene.backups.store).unwrap();
        assert_eq!((verified.runs, verified.keys, verified.damage.errors().len()), (14, model.len() as u64, 0));
    }
}

#[test]
fn a_collection_that_loses_its_last_element_leaves_the_backup() {
    for nodes in [1, 3] {
        let mut scene = Scene::new(nodes);
        scene.write("SADD {06S}s 1; HSET {06S}h f 1");
        scene.write(&format!("RPUSH {{06S}}l {}", words(0..100, |it| it.to_string())));
        scene.base();
        scene.write("SREM {06S}s 1; HDEL {06S}h f; LPOP {06S}l 100");
        let run = scene.delta();
        assert_eq!(scene.keys(run), Keys::new());
    }
}

#[test]
fn a_delta_costs_what_has_changed() {
    let mut scene = Scene::new(1);
    scene.write(&format!("MSET {}", words(0..500, |it| format!("{it} {it:0100}"))));
    scene.write(&format!("HSET large {}", words(0..500, |it| format!("{it} {it:0100}"))));
    let base = scene.base();
    for round in 0..3 {
        scene.write(&format!("SET {round} new; HSET large {} new", 100 * round));
        let requests = scene.backups.objects.state().requests;
        let run = scene.delta();
        // Only the first reads an index, for the leaves of the hash.
        assert_eq!(scene.backups.objects.state().requests - requests, if round == 0 { 10 } else { 9 });
        let [base, delta] = [base, run].map(|run| scene.catalog().summary(run).unwrap());
        assert!(delta.new_bytes * 50 < base.bytes, "{delta:?}");
        assert_eq!((delta.keys, scene.keys(run).len()), (501, 501));
    }
}

#[test]
fn a_delta_has_a_write_that_only_one_of_its_replicas_has() {
    let has_write = || {
        let mut scene = Scene::new(3);
        scene.base();
        scene.fleet.cut_off(0);
        scene.fleet.publish();
        write(&mut scene.fleet, 1, "SET {06S} missed");
        scene.fleet.heal();
        let run = scene.delta();
        scene.keys(run).len() == 1
    };
    assert!(has_write());
    let _on = bugs::DELTA_LISTS_ONE_REPLICA.switch_on();
    assert!(!has_write());
}

#[test]
fn a_chain_ends_after_59_deltas_or_before_an_hour() {
    let mut scene = Scene::new(1);
    let base = scene.base();
    let has_room = |scene: &Scene, after_ms| {
        scene.chain.as_ref().unwrap().has_room_for(RunId { began_ms: base.began_ms + after_ms, ..base })
    };
    assert!(has_room(&scene, 59 * 60_000) && !has_room(&scene, 3_600_000));
    assert!(!has_room(&scene, 0), "a delta is later than the last run");
    for _ in 0..59 {
        assert!(has_room(&scene, 1000));
        scene.delta();
    }
    assert!(!has_room(&scene, 1000));
}

#[test]
fn no_delta_is_made_when_a_change_may_be_unlisted() {
    let refusal = |nodes, event: &dyn Fn(&mut Scene)| {
        let mut scene = Scene::new(nodes);
        scene.write("SET {06S} 1");
        scene.base();
        event(&mut scene);
        scene.run(true).unwrap_err().to_string()
    };
    assert!(refusal(1, &|scene| scene.write("FLUSHALL")).contains("was lost"));
    assert!(refusal(1, &|scene| scene.fleet.nodes[0].node.backups.cuts.expire(u64::MAX)).contains("is not kept"));
    assert!(refusal(1, &|scene| _ = scene.backups.run(&mut scene.fleet, 0)).contains("not the newest"));
    let lose_second_replica = |scene: &mut Scene| {
        let view = scene.fleet.nodes[0].node.view.get();
        let second = view.routes.owners(0).iter().find(|node| **node != view.own).unwrap();
        scene.fleet.cut_off(second.raw() as usize - 1);
        scene.fleet.publish();
    };
    assert!(refusal(3, &lose_second_replica).contains("has no view"));
}

/// The store of this node is that of a member, although it is the only one. So it does not list its evictions.
#[test]
fn no_delta_is_made_after_a_member_has_evicted_keys() {
    let mut scene = Scene::configured(1, |config| {
        config.maxmemory_policy = MaxmemoryPolicy::AllkeysLru;
        config.memory_limit_bytes = 4 << 20;
    });
    let fill = |scene: &mut Scene, numbers: std::ops::Range<usize>| {
        numbers.for_each(|number| scene.write(&format!("SET {number} {number:030000}")));
    };
    fill(&mut scene, 0..20);
    scene.base();
    fill(&mut scene, 20..200);
    assert_eq!(scene.run(true), Err(BackupError::Refused("keys were evicted".to_owned())));
}

#[test]
fn a_missing_delta_is_named_with_the_newest_run_that_does_without_it() {
    for object in ["deltas/#", "packs/#.0"] {
        let (mut scene, runs) = Scene::with_chain();
        let object = object.replace('#', &runs[2].to_string());
        scene.lose(&object);
        let missing = BackupError::Damaged(object, "is missing");
        assert_eq!(scene.catalog().find_damaged_delta(runs[3]), Ok(Some((missing.clone(), Some(runs[1])))));
        assert_eq!(scene.catalog().find_damaged_delta(runs[1]), Ok(None));
        assert_eq!(contents::verify(&scene.backups.store).unwrap().fault_of_newest, Some(missing));
    }
}

#[test]
fn verify_notices_that_the_newest_delta_has_lost_its_manifest() {
    let (mut scene, runs) = Scene::with_chain();
    scene.lose(&format!("deltas/{}", runs[3]));
    let fault = contents::verify(&scene.backups.store).unwrap().fault_of_newest.unwrap().to_string();
    assert!(fault.contains(&format!("deltas/{} is missing", runs[3])), "{fault}");
}

#[test]
fn a_delta_that_has_failed_is_not_taken_for_a_lost_one() {
    let (mut scene, runs) = Scene::with_chain();
    scene.write("SET later 1");
    scene.backups.objects.state().refused = Some("deltas");
    assert!(matches!(scene.run(true), Err(BackupError::Store(_))));
    assert_eq!(list_packs(&scene.backups.store).unwrap().len(), 4);
    assert_eq!(contents::verify(&scene.backups.store).unwrap().fault_of_newest, None);
    assert_eq!(scene.catalog().runs(), runs);
}

#[test]
fn salvage_takes_the_keys_of_a_damaged_delta_from_the_one_before() {
    let (mut scene, runs) = Scene::with_chain();
    scene.lose(&format!("packs/{}.0", runs[3]));
    let manifest = scene.catalog().open(runs[3]).unwrap().into_manifest();
    let (mut salvage, mut keys) = (Salvage::new(&scene.backups.store, &manifest), Keys::new());
    for partition in 0..PARTITIONS {
        let add = |key, _| {
            keys.extend([entry_of(key)]);
            Ok::<_, BackupError>(())
        };
        salvage.read_partition(partition, add).unwrap();
    }
    assert_eq!((keys, salvage.damage.errors().len()), (scene.keys(runs[2]), 1));
}

#[test]
fn retention_deletes_a_chain_as_a_whole_and_keeps_what_a_locked_delta_needs() {
    let (mut scene, runs) = Scene::with_chain();
    scene.backups.objects.state().locked.insert(format!("deltas/{}", runs[2]));
    let mut later = Vec::new();
    for day in 0..5 {
        scene.backups.now_ms += DAY_MS;
        later.push(scene.base());
        scene.write(&format!("SET all day{day}"));
        later.push(scene.delta());
    }
    let delete_old = |scene: &Scene| retention::delete_old(&scene.backups.store, &keeping(1), scene.backups.now_ms);
    assert!(delete_old(&scene).is_err());
    assert_eq!(scene.catalog().runs(), [&runs[..3], &later[4..]].concat());
    assert_eq!(scene.keys(runs[2]).len(), 4);
    scene.backups.objects.state().locked.clear();
    assert_eq!(delete_old(&scene), Ok(()));
    assert_eq!(scene.catalog().runs(), &later[4..]);
    assert_eq!(list_packs(&scene.backups.store).unwrap().len(), 3);
    assert_eq!(contents::verify(&scene.backups.store).unwrap().damage.errors().len(), 0);
}
