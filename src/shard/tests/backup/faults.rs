//! Faults of the store, damaged objects, unreadable keys, and a rebuilt cluster.

use super::store::{Injected, State};
use super::*;
use crate::backup::layer::Layer;
use crate::backup::manifest::Checkpoint;
use crate::backup::salvage::Salvage;
use crate::node::slot;

const PARTITIONS: usize = 2;

/// A node whose first partitions have strings and a large list, with its model and its backups.
struct Scene {
    fleet: Fleet,
    backups: Backups,
    random: Random,
    model: Keys,
    /// The model at each run that has reported success.
    history: BTreeMap<RunId, Keys>,
}

impl Scene {
    /// Begins with daily runs.
    fn new(seed: u64, runs: usize) -> Self {
        let backups = Backups { partitions: PARTITIONS, ..Backups::new() };
        let mut scene =
            Self { fleet: tiny_pages(1), backups, random: Random(seed), model: Keys::new(), history: BTreeMap::new() };
        for day in 0..runs {
            scene.change(if day == 0 { 12 } else { 2 });
            scene.run().unwrap();
            scene.backups.now_ms += DAY_MS;
        }
        scene
    }

    /// Changes each partition.
    fn change(&mut self, writes: usize) {
        let in_second = |key: &String| slot::partition(slot::of_key(key.as_bytes()), 1024) == 1;
        let second = (0..).map(|number: u32| number.to_string()).find(in_second).unwrap();
        let mut commands = vec!["SELECT 0".to_owned()];
        for key in ["{06S}".to_owned(), second] {
            let value = self.random.below(1 << 30).to_string();
            commands.push(format!("SET {key} {value}"));
            self.model.insert((0, key), vec![string(&value)]);
        }
        let element = format!("{:040}", self.random.below(1000));
        let list = self.model.entry((0, "{06S}list".into())).or_insert(vec![Value::List(Vec::new())]);
        let Value::List(elements) = &mut list[0] else { unreachable!() };
        elements.extend(vec![element.clone().into_bytes(); writes]);
        commands.push(format!("RPUSH {{06S}}list {}", vec![element; writes].join(" ")));
        commands.extend((0..writes).map(|_| random_write(&mut self.random, &mut self.model)));
        write(&mut self.fleet, 0, &commands.join(";"));
    }

    /// A run, and retention.
    fn run(&mut self) -> Result<Manifest, BackupError> {
        let result = self.backups.run_during(&mut self.fleet, 0, &mut |_| {});
        let _ = retention::delete_old(&self.backups.store, &keeping(1), self.backups.now_ms);
        result.inspect(|manifest| drop(self.history.insert(manifest.run, self.model.clone())))
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.backups.objects.state()
    }

    fn restored(&self, run: RunId) -> Option<Keys> {
        Manifest::read(&self.backups.store, run).and_then(|manifest| self.backups.try_keys(&manifest)).ok()
    }

    /// Whether this run and all others that are kept have their keys.
    fn restores_equal(&self, run: Option<RunId>) -> bool {
        let mut runs = Manifest::list(&self.backups.store).unwrap().into_iter().chain(run);
        runs.all(|run| self.restored(run).as_ref() == Some(self.history.get(&run).unwrap_or(&self.model)))
    }

    /// The objects that no run needs.
    fn leftovers(&self) -> Vec<String> {
        let store = &self.backups.store;
        let manifests = Manifest::list(store).unwrap().into_iter().map(|run| Manifest::read(store, run).unwrap());
        let layers = manifests.flat_map(|manifest| Vec::from_iter(manifest.layers()));
        let needed: Vec<_> = layers.map(|(layer, _)| format!("data/{:05}/{}", layer.partition, layer.run)).collect();
        let is_needed = |name: &str| name.starts_with("runs") || needed.iter().any(|prefix| name.starts_with(prefix));
        self.state().objects.keys().filter(|name| !is_needed(name)).cloned().collect()
    }
}

/// Injects each fault into each request of a run that resumes a failed one, and of its retention. Returns the first
/// after which a backup is wrong.
fn first_violation(seed: u64, skips_read_back: bool) -> Option<(usize, Injected)> {
    let mut scene = Scene::new(seed, 4);
    scene.change(2);
    scene.state().refused = Some("data/00001");
    scene.backups.run_during(&mut scene.fleet, 0, &mut |_| {}).unwrap_err();
    scene.change(2);
    let (mut before, now_ms) = (scene.state().clone(), scene.backups.now_ms);
    before.refused = None;
    before.skips_read_back = skips_read_back;
    for request in 1.. {
        use Injected::*;
        for fault in
            [Refusal, LostReply, Outage(300), Outage(3600), Delay, Drop, Corruption(scene.random.below(1 << 20))]
        {
            before.fault = Some((before.requests + request, fault));
            *scene.state() = before.clone();
            scene.backups.now_ms = now_ms;
            let run = scene.run().ok().map(|manifest| manifest.run);
            if scene.state().fault.is_some() {
                assert!(request > 30, "{request}");
                return None;
            }
            assert!(
                run.is_some() || skips_read_back || matches!(fault, Refusal | LostReply | Outage(3600)),
                "{request} {fault:?}"
            );
            scene.state().deliver();
            if !scene.restores_equal(run) {
                return Some((request, fault));
            }
            // The next run resumes, and one after two days collects the leftovers.
            for pause_ms in [0, 2 * DAY_MS] {
                scene.backups.now_ms += pause_ms;
                let run = scene.run().unwrap().run;
                assert_eq!(scene.restored(run).as_ref(), Some(&scene.model), "{request} {fault:?}");
            }
            assert_eq!(scene.leftovers(), [""; 0], "{request} {fault:?}");
        }
    }
    unreachable!("a run has a last request")
}

#[test]
#[ignore = "slow"]
fn a_run_that_reports_success_restores_equal_whichever_request_has_a_fault() {
    (1..=2).for_each(|seed| assert_eq!(first_violation(seed, false), None, "seed {seed}"));
}

#[test]
fn the_faults_catch_a_run_that_does_not_read_its_uploads_back() {
    assert!(first_violation(1, true).is_some());
}

#[test]
fn a_restore_goes_past_any_damaged_object_and_the_next_run_repairs_it() {
    let mut from_older_runs = 0;
    for seed in 1..=4 {
        let mut scene = Scene::new(seed, 3);
        let before = scene.state().clone();
        let newest = Manifest::read(&scene.backups.store, *scene.history.keys().last().unwrap()).unwrap();
        for (name, is_deleted) in before.objects.keys().flat_map(|name| [(name, false), (name, true)]) {
            *scene.state() = before.clone();
            if is_deleted {
                drop(scene.state().objects.remove(name))
            } else {
                scene.state().objects.get_mut(name).unwrap()[3] ^= 1
            }
            let (mut salvage, mut found) = (Salvage::new(&scene.backups.store, &newest), Keys::new());
            let mut check = |key, older: Option<RunId>| {
                let (key, values) = entry_of(key);
                assert_eq!(scene.history[&older.unwrap_or(newest.run)].get(&key), Some(&values), "{name} {key:?}");
                assert!(found.insert(key, values).is_none());
                from_older_runs += usize::from(older.is_some());
                Ok::<_, BackupError>(())
            };
            (0..PARTITIONS).for_each(|partition| salvage.read_partition(partition, &mut check).unwrap());
            assert!(found == scene.model || salvage.damage.errors().len() == 1, "{name}");
            assert!(found.contains_key(&(0, "{06S}".into())), "each run has a version of it: {name}");
            let manifest = scene.run().unwrap();
            assert_eq!(scene.backups.keys(&manifest), scene.model, "{name}");
        }
    }
    assert!(from_older_runs > 10, "{from_older_runs}");
}

#[test]
fn retention_goes_past_locked_objects_and_keeps_the_layers_that_they_name() {
    let mut scene = Scene::new(1, 0);
    let mut manifests = Vec::new();
    for _ in 0..8 {
        scene.change(2);
        // No run needs the layers of another one.
        scene.backups.mode = RunMode::Full;
        let manifest = scene.backups.run(&mut scene.fleet, 0);
        scene.history.insert(manifest.run, scene.model.clone());
        manifests.push(manifest);
        scene.backups.now_ms += DAY_MS;
    }
    Checkpoint::write(&scene.backups.store, &manifests[0]).unwrap();
    let index_of = |day: usize, partition| Layer { partition, run: manifests[day].run }.name("index");
    scene.state().locked =
        [format!("checkpoints/{}", manifests[0].run), manifests[1].run.manifest_name(), index_of(2, 0)].into();

    let error = retention::delete_old(&scene.backups.store, &keeping(1), scene.backups.now_ms).unwrap_err();
    assert!(error.to_string().contains("refuses 3 of the deletes, first of the checkpoint"), "{error}");
    let stored = Manifest::list(&scene.backups.store).unwrap();
    assert_eq!(stored, [1, 6, 7].map(|day| manifests[day].run));
    assert!(scene.restores_equal(None));
    assert_eq!(scene.backups.keys(&manifests[0]), scene.history[&manifests[0].run]);
    let mut leftovers = scene.leftovers();
    leftovers.retain(|name| !name.contains(&manifests[0].run.to_string()));
    assert_eq!(leftovers, [index_of(2, 0)]);

    scene.state().locked.clear();
    retention::delete_old(&scene.backups.store, &keeping(1), scene.backups.now_ms).unwrap();
    assert_eq!(Manifest::list(&scene.backups.store).unwrap(), stored[1..]);
    assert_eq!(scene.leftovers(), [""; 0]);
}

#[test]
fn failed_runs_upload_each_partition_once() {
    let mut scene = Scene::new(1, 0);
    scene.change(12);
    scene.state().refused = Some("data/00001");
    for _ in 0..3 {
        scene.run().unwrap_err();
        let layers = scene.leftovers().into_iter().filter(|name| name.starts_with("data"));
        assert_eq!(layers.count(), 2, "the two objects of one layer");
        let checkpoints = Checkpoint::list(&scene.backups.store).unwrap();
        let with_progress = checkpoints.iter().filter(|checkpoint| checkpoint.manifest.is_some());
        assert_eq!(with_progress.count(), 1, "those of resumed runs are only marks");
        assert!(checkpoints.len() <= 2, "retention deletes a mark after a day");
        assert_eq!(scene.leftovers().len(), 2 + checkpoints.len());
        scene.backups.now_ms += DAY_MS - 9;
    }
    scene.state().refused = Some("data/00000");
    let run = scene.run().unwrap().run;
    assert!(scene.restores_equal(Some(run)) && scene.leftovers().is_empty());
}

#[test]
fn a_resumed_run_whose_layers_are_replaced_is_no_lost_manifest() {
    let mut scene = Scene::new(1, 0);
    scene.state().refused = Some("data/00001");
    for _ in 0..4 {
        // So many changes outweigh the base, which the next run therefore replaces.
        scene.change(200);
        scene.run().unwrap_err();
        assert_eq!(Manifest::lost(&scene.backups.store).unwrap(), []);
        scene.backups.now_ms += 60_000;
    }
    scene.state().refused = None;
    scene.run().unwrap();
    assert!(Checkpoint::list(&scene.backups.store).unwrap().is_empty());
}

#[test]
fn an_unreadable_key_keeps_its_last_version_and_is_reported() {
    // A cut's reader learns a key's name from its record.
    keeps_and_reports_unreadable_keys(1, false, "a key of partition 0: ERR");
    keeps_and_reports_unreadable_keys(3, false, "a key of partition 0: ERR");
    keeps_and_reports_unreadable_keys(3, true, "key \"{06S}c\" of database 0: ERR");
}

fn keeps_and_reports_unreadable_keys(nodes: usize, loses_cuts: bool, cause: &str) {
    let (mut fleet, mut backups) = (Fleet::new(nodes, 1), Backups { loses_cuts, ..Backups::new() });
    write(&mut fleet, 0, "MSET {06S}a old {06S}b old");
    backups.run(&mut fleet, 0);
    for round in 0..8 {
        backups.mode = if round == 7 { RunMode::Full } else { RunMode::Incremental };
        write(&mut fleet, 0, &format!("MSET {{06S}}a {UNREADABLE} {{06S}}b {round} {{06S}}c {UNREADABLE}"));
        let manifest = backups.run(&mut fleet, 0);
        assert_eq!(
            Vec::from_iter(backups.keys(&manifest).into_values()),
            [[string("old")], [string(&round.to_string())]]
        );
        assert!(manifest.partitions[0].layers.len() <= if round == 7 { 1 } else { 3 });
        let error = contents::verify(&backups.store).unwrap().fault_of_newest.unwrap().to_string();
        assert!(error.contains("all keys but 2") && error.contains(cause), "{error}");
    }
    write(&mut fleet, 0, "SET {06S}a new; DEL {06S}c");
    assert_eq!(backups.run(&mut fleet, 0).require_complete(), Ok(()));
}

#[test]
fn a_rebuilt_cluster_leaves_its_predecessors_backups_alone() {
    // Release 37082b4a records no members.
    for members in [vec![1, 8], Vec::new()] {
        let (mut fleet, mut backups) = (Fleet::new(3, 1), Backups { members: Some(members), ..Backups::new() });
        write(&mut fleet, 0, "SET {06S} 1");
        let first = backups.run(&mut fleet, 0);
        backups.members = Some(vec![4, 5, 6]);
        let mut rebuilt = Fleet::new(3, 1);
        for _ in 0..2 {
            assert_eq!(backups.run_during(&mut rebuilt, 0, &mut |_| {}), Err(BackupError::OtherCluster));
            write(&mut rebuilt, 1, "SET {06S} 1");
        }
        backups.members = None;
        assert_eq!(backups.run(&mut fleet, 0).partitions, first.partitions);
    }
}

#[test]
fn an_index_that_claims_countless_objects_ends_the_read() {
    let scene = Scene::new(1, 1);
    let store = &scene.backups.store;
    let manifest = Manifest::read(store, *scene.history.keys().last().unwrap()).unwrap();
    let name = Layer { partition: 0, run: manifest.run }.name("index");
    // The first byte is the number of objects.
    store.put(&name, [&[0xff; 8][..], &store.get(&name).unwrap()].concat()).unwrap();
    let (mut salvage, mut keys) = (Salvage::new(store, &manifest), 0);
    let count = |_, _| {
        keys += 1;
        Ok::<_, BackupError>(())
    };
    salvage.read_partition(0, count).unwrap();
    assert_eq!((keys, salvage.damage.errors().len()), (manifest.partitions[0].keys, 1024));
}
