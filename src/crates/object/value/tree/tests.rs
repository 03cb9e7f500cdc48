//! Trees against a flat model, on three replicas that miss checkpoints, with writes that fail.

mod field_expiry;
mod long_log;

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;
use crate::value::{Element, TypedValue, pack, work};

/// A few elements in each page, so that small trees are deep.
const TINY: PageSizes = PageSizes { leaf: 64, inner: 100, top: 40 };

type Owned = (Vec<u8>, Vec<u8>);

fn owned<'a>(elements: impl Iterator<Item = Element<'a>>) -> Vec<Owned> {
    elements.map(|element| (element.label.to_vec(), element.value.to_vec())).collect()
}

fn borrowed((label, value): &Owned) -> Element<'_> {
    Element { label, value }
}

/// The elements in the order of their ranks.
#[derive(Debug, Clone)]
struct Model(CollectionType, Vec<Owned>);

impl Model {
    fn element(&self, label: u16, value: u8) -> Owned {
        // Long labels with a common prefix make long separators.
        let label = format!("{}{label}", "x".repeat(if label.is_multiple_of(16) { 90 } else { 0 }));
        let score = [-0.0, 0.0, f64::INFINITY, -1.5, f64::from(value)][usize::from(value % 8).min(4)];
        let value = match self.0 {
            CollectionType::Hash => vec![value; usize::from(value % 20)],
            CollectionType::SortedSet => score.to_le_bytes().to_vec(),
            CollectionType::List | CollectionType::Set => Vec::new(),
        };
        (label.into_bytes(), value)
    }

    fn remove(&mut self, label: &[u8]) -> bool {
        self.1.extract_if(.., |other| other.0 == label).count() == 1
    }

    fn put(&mut self, new: Owned) -> bool {
        let is_new = !self.remove(&new.0);
        let at = self.1.partition_point(|other| match self.0 {
            CollectionType::SortedSet => borrowed(other).sorts_before(&borrowed(&new)),
            _ => cursor_of(&other.0) < cursor_of(&new.0),
        });
        self.1.insert(at, new);
        is_new
    }
}

/// The version of the checkpoint that wrote a page, and the page unless it was deleted.
type StoredPage = (TreeVersion, Option<Vec<u8>>);

/// Each replica's pages.
#[derive(Default)]
struct Replicas([BTreeMap<u64, StoredPage>; 3]);

impl Replicas {
    fn store(&mut self, replica: usize, checkpoint: &Checkpoint) {
        for page in &checkpoint.pages {
            let stored = self.0[replica].entry(page.id.number).or_default();
            if stored.0 < page.id.version || page.frees() {
                *stored = (page.id.version, page.bytes().map(<[u8]>::to_vec));
            }
        }
    }

    /// A tree's checkpoint, completed from the stored pages.
    fn checkpoint(&self, tree: &Tree) -> Checkpoint {
        let mut checkpoint = tree.checkpoint();
        for page in &mut checkpoint.pages {
            let number = page.id.number;
            let mut copies = self.0.iter().map(|replica| replica.get(&number).and_then(|page| page.1.as_deref()));
            assert!(copies.any(|copy| page.patch(copy).is_ok()), "{page:?} is lost");
        }
        checkpoint
    }

    /// Runs an operation until it has all its pages.
    fn run<T>(&self, tree: &mut Tree, mut operation: impl FnMut(&mut Tree) -> Result<T, Missing>) -> T {
        for _ in 0..100 {
            let segments = tree.missing_segments();
            let Missing(pages) = match if segments.is_empty() { operation(tree) } else { Err(Missing(segments)) } {
                Ok(result) => return result,
                Err(missing) => missing,
            };
            assert!(!pages.is_empty());
            for id in pages {
                let copies = self.0.iter().map(|replica| replica.get(&id.number).and_then(|page| page.1.as_deref()));
                assert!([None].into_iter().chain(copies).any(|copy| tree.supply(id, copy).is_ok()), "{id:?} is lost");
            }
        }
        panic!("the supplied pages do not suffice");
    }
}

#[derive(Debug, Clone)]
enum Step {
    Add {
        label: u16,
        value: u8,
        count: u16,
        rank: usize,
    },
    Remove(u16),
    RemoveRange {
        start: usize,
        count: usize,
    },
    /// Removes the ranks whose bit is set in this repeating pattern.
    RemoveAll(u64),
    Commit,
    /// The write is committed here and not chosen.
    Fail,
    RollBack,
    /// All replicas but one store the pages.
    Checkpoint {
        except: usize,
    },
    Trim,
    /// The other of two coordinators goes on.
    Switch,
    Unload,
}

fn step() -> impl Strategy<Value = Step> {
    let rank = prop_oneof![Just(0), Just(usize::MAX), 0..300usize];
    let count = prop_oneof![4 => Just(1), 1 => 2..60u16];
    prop_oneof![
        12 => (0..300u16, any::<u8>(), count, rank).prop_map(|(label, value, count, rank)| Step::Add { label, value, count, rank }),
        5 => (0..300u16).prop_map(Step::Remove),
        2 => (0..200usize, prop_oneof![1..4usize, 1..400usize]).prop_map(|(start, count)| Step::RemoveRange { start, count }),
        1 => prop_oneof![any::<u64>(), (0..64).prop_map(|bits| u64::MAX << bits)].prop_map(Step::RemoveAll),
        6 => Just(Step::Commit),
        2 => (0..3usize).prop_map(|except| Step::Checkpoint { except }),
        6 => prop::sample::select(vec![Step::Fail, Step::RollBack, Step::Trim, Step::Trim, Step::Switch, Step::Unload]),
    ]
}

struct World {
    trees: [Tree; 2],
    model: Model,
    /// The chosen root, and its elements.
    chosen: (Vec<u8>, Model),
    replicas: Replicas,
    ballot: u32,
    checkpoints: Vec<Checkpoint>,
}

impl World {
    fn new(of_type: CollectionType, count: u16) -> Self {
        let mut model = Model(of_type, Vec::new());
        for label in 0..count {
            model.put(model.element(label, label as u8));
        }
        let packed = pack(of_type, model.1.iter().map(borrowed));
        let mut tree = Tree::from_packed(TreeId(7), Collection::parse(&packed).unwrap(), TINY);
        tree.commit(1);
        let root = tree.encode_root();
        let trees = [tree, Tree::open(&root, |_| TINY).unwrap()];
        let chosen = (root, model.clone());
        Self { trees, model, chosen, replicas: Replicas::default(), ballot: 1, checkpoints: Vec::new() }
    }

    fn run<T>(&mut self, operation: impl FnMut(&mut Tree) -> Result<T, Missing>) -> T {
        self.replicas.run(&mut self.trees[0], operation)
    }

    fn commit(&mut self) {
        self.ballot += 1;
        self.trees[0].commit(self.ballot);
        self.chosen = (self.trees[0].encode_root(), self.model.clone());
    }

    fn reopen(&mut self) {
        self.trees[0].reopen(&self.chosen.0).unwrap();
        self.model = self.chosen.1.clone();
    }

    fn add(&mut self, new: Vec<Owned>, rank: usize) {
        if self.model.0 == CollectionType::List {
            let rank = rank.min(self.model.1.len());
            self.run(|tree| tree.insert(rank, new.iter().map(borrowed)));
            return drop(self.model.1.splice(rank..rank, new));
        }
        for element in new {
            assert_eq!(self.run(|tree| tree.put(borrowed(&element))), self.model.put(element));
        }
    }

    fn take(&mut self, step: &Step) {
        let length = self.model.1.len();
        match *step {
            Step::Add { label, value, count, rank } => {
                self.add((label..label + count).map(|label| self.model.element(label, value)).collect(), rank);
            }
            Step::Remove(label) => {
                let (element, rank) = (self.model.element(label, 0), usize::from(label));
                if self.model.0 != CollectionType::List {
                    assert_eq!(self.run(|tree| tree.remove(&element.0)), self.model.remove(&element.0));
                } else if rank < length {
                    self.run(|tree| tree.replace(rank, borrowed(&element)));
                    self.model.1[rank] = element;
                }
            }
            Step::RemoveRange { start, count } => {
                let ranks = start.min(length)..(start + count).min(length);
                self.run(|tree| tree.remove_range(ranks.clone()));
                self.model.1.drain(ranks);
            }
            Step::RemoveAll(pattern) => {
                let ranks: Vec<_> = (0..length).filter(|rank| pattern >> (rank % 64) & 1 == 1).collect();
                let removed: Vec<_> = ranks.iter().rev().map(|rank| self.model.1.remove(*rank)).collect();
                if pattern.is_multiple_of(3) {
                    assert_eq!(self.run(|tree| Ok(owned(tree.at_ascending(&ranks)?.into_iter().rev()))), removed);
                }
                if pattern.is_multiple_of(2) && self.model.0 != CollectionType::List {
                    let twice = removed.iter().chain(&removed).map(|(label, _)| &label[..]);
                    let labels: Vec<_> = twice.chain([&b"absent"[..]]).collect();
                    assert_eq!(self.run(|tree| tree.ranks_of_labels(&labels)), ranks);
                }
                self.run(|tree| tree.remove_all(&ranks));
            }
            Step::Commit => self.commit(),
            Step::Fail => {
                self.ballot += 1;
                self.trees[0].commit(self.ballot);
                self.reopen();
            }
            Step::RollBack => {
                self.trees[0].roll_back();
                self.model = self.chosen.1.clone();
            }
            Step::Checkpoint { except } => self.checkpoint(except),
            Step::Trim => {
                self.checkpoints.last().into_iter().for_each(|last| self.trees[0].trim_log(last.root.version));
                self.commit();
            }
            Step::Switch => {
                self.trees.swap(0, 1);
                self.reopen();
            }
            Step::Unload => self.trees[0].unload_pages(usize::MAX),
        }
        assert_eq!(self.trees[0].len(), self.model.1.len());
        let has_all_ranks = self.trees[0].range(0..self.model.1.len()).is_ok();
        match has_all_ranks {
            true => self.trees[0].note_all_ranks(),
            false => assert!(!self.trees[0].has_all_ranks()),
        }
    }

    fn checkpoint(&mut self, except: usize) {
        self.commit();
        let checkpoint = self.replicas.checkpoint(&self.trees[0]);
        (0..3).filter(|replica| *replica != except).for_each(|replica| self.replicas.store(replica, &checkpoint));
        self.checkpoints.push(checkpoint);
    }

    fn check_reads(&mut self) {
        let Model(of_type, elements) = self.model.clone();
        assert_eq!(self.run(|tree| Ok(owned(tree.range(0..tree.len())?))), elements);
        for (rank, element) in elements.iter().enumerate() {
            assert_eq!(self.run(|tree| Ok(owned(tree.range(rank..rank + 1)?))), std::slice::from_ref(element));
            if of_type != CollectionType::List {
                assert!(self.run(|tree| Ok(tree.get(&element.0)? == Some(borrowed(element)))));
            }
            if of_type == CollectionType::SortedSet {
                assert_eq!(self.run(|tree| tree.rank_of(borrowed(element).score(), &element.0)), rank);
            }
        }
        let (mut scanned, mut cursor) = (Vec::new(), (of_type != CollectionType::List).then_some(0));
        while let Some(from) = cursor {
            let (found, next) =
                self.run(|tree| tree.scan(from, 7).map(|(found, next)| (owned(found.into_iter()), next)));
            scanned.extend(found);
            cursor = Some(next).filter(|next| *next != 0);
        }
        let is_complete = scanned.len() == elements.len() && elements.iter().all(|element| scanned.contains(element));
        assert!(is_complete || of_type == CollectionType::List);
    }

    /// After a last checkpoint and all late ones, a replica has exactly the pages that the root reaches.
    fn check_pages(&mut self) {
        self.checkpoint(0);
        self.take(&Step::Trim);
        assert_eq!(self.trees[0].log_bytes(), 0);
        self.checkpoints.iter().rev().for_each(|checkpoint| self.replicas.store(0, checkpoint));
        self.replicas.0[1..].fill(BTreeMap::new());
        self.trees[0] = Tree::open(&self.chosen.0, |_| TINY).unwrap();
        self.check_reads();
        let reached = self.trees[0].nodes.table.len() - Order::all_of(self.model.0).len();
        assert_eq!(self.replicas.0[0].values().filter(|(_, page)| page.is_some()).count(), reached);
    }
}

/// Whether all histories pass. Each is seeded.
fn histories_pass() -> Result<(), String> {
    let is_mutated = Mutation::NARROW.iter().any(|mutation| mutated(*mutation));
    let max_shrink_iters = if is_mutated { 0 } else { 1000 };
    let config = Config { cases: 150, max_shrink_iters, rng_seed: RngSeed::Fixed(48), ..Config::default() };
    let history = (prop::sample::select(&CollectionType::ALL[..]), 0..200u16, prop::collection::vec(step(), 0..120));
    let passed =
        TestRunner::new(Config { failure_persistence: None, ..config }).run(&history, |(of_type, count, steps)| {
            let mut world = World::new(of_type, count);
            steps.iter().for_each(|step| world.take(step));
            world.check_reads();
            world.check_pages();
            Ok(())
        });
    passed.map_err(|error| error.to_string())
}

#[test]
#[ignore = "slow"]
fn a_tree_follows_its_model_through_failed_writes_and_missed_checkpoints() {
    histories_pass().unwrap();
}

#[cfg(feature = "mutations")]
#[test]
#[ignore = "slow"]
fn the_histories_catch_each_deliberate_bug() {
    for bug in [
        Mutation::PageVersionUnchecked,
        Mutation::CachedPageUnchecked,
        Mutation::TrimBeyondCheckpoint,
        Mutation::MergeKeepsIgnoredSeparator,
    ] {
        let _on = crate::mutation::switch(Some(bug));
        assert!(histories_pass().is_err(), "{bug:?}");
    }
}

/// A tree of `count` elements whose pages are all on the replicas, and none in memory.
fn stored(of_type: CollectionType, count: usize, sizes: PageSizes) -> (Tree, Replicas) {
    let labels: Vec<_> = (0..count).map(|label| format!("{label:020}")).collect();
    let value = if of_type == CollectionType::SortedSet { &[0; 8][..] } else { &[] };
    let packed = pack(of_type, labels.iter().map(|label| Element { label: label.as_bytes(), value }));
    let (mut tree, mut replicas) =
        (Tree::from_packed(TreeId(7), Collection::parse(&packed).unwrap(), sizes), Replicas::default());
    tree.commit(1);
    replicas.store(0, &tree.checkpoint());
    tree.trim_log(tree.version);
    tree.unload_pages(usize::MAX);
    (tree, replicas)
}

#[test]
#[ignore = "slow"]
fn a_write_of_a_large_collection_reads_and_logs_little() {
    for of_type in CollectionType::ALL {
        let (mut tree, replicas) = stored(of_type, 100_000, PageSizes::of(of_type, 1024));
        let value = if of_type == CollectionType::SortedSet { &[1; 8][..] } else { &[] };
        let new = Element { label: b"new", value };
        replicas.run(&mut tree, |tree| match of_type {
            CollectionType::List => tree.insert(100_000, std::iter::once(new)),
            _ => tree.put(new).map(drop),
        });
        tree.commit(2);
        let (nodes, bytes) = (tree.nodes.table.len(), tree.encode_root().len());
        assert!(nodes <= 14 && bytes <= 3000, "{of_type:?}: {nodes} nodes, and a root of {bytes} bytes");
    }
}

#[test]
fn removing_half_of_the_elements_takes_constant_work_for_each_page() {
    for of_type in CollectionType::ALL {
        let (mut tree, replicas) = stored(of_type, 10_000, PageSizes::of(of_type, 1024));
        replicas.run(&mut tree, |tree| tree.visit_pages(drop));
        let (pages, bytes) = (tree.nodes.table.len() as u64, tree.nodes.bytes as u64);
        let (visited, copied) = (work::visited_pages(), work::copied_bytes());
        match of_type {
            CollectionType::SortedSet => tree.remove_range(2500..7500).unwrap(),
            _ => tree.remove_all(&Vec::from_iter((0..10_000).step_by(2))).unwrap(),
        }
        assert_eq!(tree.len(), 5000);
        assert!(work::visited_pages() - visited <= 2 * pages, "{of_type:?}");
        assert!(work::copied_bytes() - copied <= bytes, "{of_type:?}");
    }
}

#[test]
#[ignore = "slow"]
fn sparse_pages_are_joined() {
    for (of_type, is_bulk) in CollectionType::ALL.into_iter().flat_map(|of_type| [(of_type, false), (of_type, true)]) {
        let (mut tree, replicas) = stored(of_type, 20_000, PageSizes::of(of_type, 512));
        let count_pages = |tree: &mut Tree| {
            replicas.run(tree, |tree| tree.visit_pages(drop));
            tree.nodes.table.len()
        };
        let (before, ranks) = (count_pages(&mut tree), Vec::from_iter((0..20_000).filter(|rank| rank % 20 != 0)));
        match is_bulk {
            true => tree.remove_all(&ranks).unwrap(),
            false => ranks.iter().rev().for_each(|rank| tree.remove_range(*rank..rank + 1).unwrap()),
        }
        let after = count_pages(&mut tree);
        assert!(after < before / 4, "a twentieth of a {of_type:?} takes {after} of {before} pages");
    }
}

#[test]
fn eviction_takes_leaves_before_their_parents() {
    let (mut tree, replicas) = stored(CollectionType::List, 1000, TINY);
    replicas.run(&mut tree, |tree| tree.visit_pages(drop));
    while tree.has_loaded_pages() {
        tree.unload_pages(1000);
        let mut reached = 0;
        tree.visit_pages(|_| reached += 1).unwrap_err();
        assert_eq!(1 + reached, tree.nodes.table.len());
    }
}

#[test]
fn eviction_spares_the_pages_in_use() {
    let (mut tree, replicas) = stored(CollectionType::List, 1000, TINY);
    replicas.run(&mut tree, |tree| tree.visit_pages(drop));
    let bytes = tree.memory_bytes();
    for _ in 0..200 {
        tree.advance_clock(usize::MAX, 20);
        assert!(tree.range(0..10).is_ok());
    }
    assert!(tree.memory_bytes() < bytes / 20);
}

#[test]
fn a_trim_of_a_list_reads_only_the_leaves_at_its_ends() {
    let (mut tree, mut replicas) = stored(CollectionType::List, 1000, TINY);
    replicas.run(&mut tree, |tree| Ok(tree.range(1..2)?.chain(tree.range(998..999)?).count()));
    replicas.0[0].retain(|_, (_, page)| root::decode_page(page.as_ref().unwrap()).unwrap().height > 0);
    replicas.run(&mut tree, |tree| tree.remove_range(1..999));
    assert_eq!(tree.len(), 2);
}

#[test]
fn a_copy_of_another_version_is_refused_with_the_cause() {
    let (mut tree, mut replicas) = stored(CollectionType::List, 10, PageSizes { top: 200, leaf: 1000, ..TINY });
    let copy = |replicas: &Replicas| replicas.0[0][&FIRST_PAGE].1.clone().unwrap();
    let (old_root, old_copy) = (tree.encode_root(), copy(&replicas));
    replicas.run(&mut tree, |tree| tree.replace(0, Element::bare(b"new")));
    tree.commit(2);
    replicas.store(0, &tree.checkpoint());
    tree.trim_log(tree.version);
    let supply = |root: &[u8], copy: &[u8]| {
        let mut tree = Tree::open(root, |_| TINY).unwrap();
        let id = tree.range(0..1).err().unwrap().0[0];
        tree.supply(id, Some(copy))
    };
    assert_eq!(supply(&tree.encode_root(), &old_copy), Err(PageError::Behind));
    assert_eq!(supply(&old_root, &copy(&replicas)), Err(PageError::StaleRoot));
    assert_eq!(supply(&old_root, &old_copy[..40]), Err(PageError::Damaged(DecodeError::Field)));
    assert_eq!(supply(&old_root, &old_copy), Ok(()));
    assert!(matches!(TypedValue::of(&old_root), TypedValue::Paged(CollectionType::List)));
    assert!(matches!(TypedValue::of(&old_copy), TypedValue::Unknown), "no command reads a page");
}

#[test]
fn a_copy_that_arrives_after_an_edit_of_its_page_is_ignored() {
    let (mut tree, replicas) = stored(CollectionType::List, 10, PageSizes { top: 200, leaf: 1000, ..TINY });
    let (id, copy) = (tree.range(0..1).err().unwrap().0[0], replicas.0[0][&FIRST_PAGE].1.as_deref());
    replicas.run(&mut tree, |tree| tree.replace(0, Element::bare(b"new")));
    assert_eq!(tree.supply(id, copy), Ok(()));
    tree.commit(2);
    assert_eq!(tree.supply(id, copy), Ok(()));
    assert_eq!(tree.range(0..1).unwrap().next(), Some(Element::bare(b"new")));
}

#[test]
fn a_push_does_not_log_its_large_neighbour() {
    let (mut tree, replicas) = stored(CollectionType::List, 1000, PageSizes::of(CollectionType::List, 2048));
    for (version, (rank, bytes)) in (2..).zip([(1000, 100_000), (1001, 1), (0, 100_000), (0, 1)]) {
        let label = vec![7; bytes];
        replicas.run(&mut tree, |tree| tree.insert(rank, std::iter::once(Element::bare(&label))));
        tree.commit(version);
        assert!(tree.log_bytes() < bytes + 200, "{} bytes for an element of {bytes}", tree.log_bytes());
        tree.trim_log(tree.version);
    }
}

#[test]
#[ignore = "slow"]
fn a_salvage_keeps_the_elements_of_all_other_pages() {
    for of_type in CollectionType::ALL {
        let (whole, replicas) = stored(of_type, 300, TINY);
        for number in replicas.0[0].keys().step_by(7) {
            let (mut tree, mut lost) = (Tree::open(&whole.encode_root(), |_| TINY).unwrap(), BTreeSet::new());
            let mut salvage = |tree: &mut Tree| {
                lost.extend(
                    tree.visit_pages(drop).err().into_iter().flat_map(|it| it.0).filter(|id| id.number == *number),
                );
                let others = tree.salvage(&lost);
                others.inspect_err(|missing| assert!(missing.0.iter().all(|id| id.number != *number)))
            };
            assert_eq!(replicas.run(&mut tree, &mut salvage), 1);
            tree.commit(2);
            let left = owned(tree.range(0..tree.len()).unwrap());
            assert_eq!(left.len() == 300, of_type == CollectionType::SortedSet, "{of_type:?} without page {number}");
            let is_found = |element: &Owned| tree.get(&element.0) == Ok(Some(borrowed(element)));
            assert!(if of_type == CollectionType::List { left.is_sorted() } else { left.iter().all(is_found) });
        }
    }
}

/// Salvages the chosen root with the pages of the first replica. Returns the elements, and the number of stale ones.
fn salvage_with_first_replica(world: &mut World) -> (Vec<Owned>, usize) {
    let (mut lost, mut copies) = (BTreeSet::new(), BTreeMap::new());
    let mut tree = Tree::open(&world.chosen.0, |_| TINY).unwrap();
    world.replicas.0[1..].fill(BTreeMap::new());
    let salvaged = loop {
        let Missing(pages) = match tree.salvage_with(&lost, &copies) {
            Ok(salvaged) => break salvaged,
            Err(missing) => missing,
        };
        for id in pages {
            let copy = world.replicas.0[0].get(&id.number).and_then(|page| page.1.clone());
            if tree.supply(id, copy.as_deref()).is_err() {
                assert!(lost.insert(id), "a lost page is asked for once");
                copies.extend(copy.map(|copy| (id.number, copy)));
            }
        }
    };
    world.model.1 = owned(tree.range(0..tree.len()).unwrap());
    world.trees[0] = tree;
    world.commit();
    for page in world.trees[0].checkpoint().pages.iter().filter(|page| !page.frees()) {
        assert!(world.replicas.0[0].get(&page.id.number).is_none_or(|stored| stored.0 <= page.id.version));
    }
    world.checkpoint(2);
    world.take(&Step::Trim);
    world.take(&Step::Unload);
    world.check_reads();
    (world.model.1.clone(), salvaged.stale_elements())
}

#[test]
fn a_salvage_keeps_the_older_copies_of_lost_pages() {
    let mut world = World::new(CollectionType::Hash, 200);
    world.checkpoint(2);
    let before = world.model.1.clone();
    world.add(before.iter().map(|(label, value)| (label.clone(), vec![255; value.len()])).collect(), 0);
    world.checkpoint(0);
    world.take(&Step::Trim);
    assert_eq!(salvage_with_first_replica(&mut world), (before, 200));
}

#[test]
fn a_salvage_makes_a_sound_tree_of_any_stale_pages() {
    let config = Config { cases: 60, rng_seed: RngSeed::Fixed(49), failure_persistence: None, ..Config::default() };
    let history = (prop::sample::select(&CollectionType::ALL[..]), prop::collection::vec(step(), 20..80));
    let passed = TestRunner::new(config).run(&history, |(of_type, steps)| {
        let mut world = World::new(of_type, 150);
        world.checkpoint(2);
        steps.iter().for_each(|step| world.take(step));
        world.take(&Step::Trim);
        let chosen = world.model.1.clone();
        let (kept, stale) = salvage_with_first_replica(&mut world);
        assert!(kept.iter().filter(|element| !chosen.contains(element)).count() <= stale);
        Ok(())
    });
    passed.unwrap();
}

/// A pass over the chosen root with the pages of the first replica. Returns the number of copies that it has read.
fn walk_pass(world: &World, earlier: Option<TreeWalk>) -> (TreeWalk, usize) {
    let (mut walk, mut reads) = (TreeWalk::begin(&world.chosen.0, earlier).unwrap(), 0);
    while let Some((page, InternalName::Page(_, number))) = walk.next_page() {
        if !walk.offer(page, None) {
            assert!(walk.offer(page, world.replicas.0[0][&number].1.as_deref()));
            reads += 1;
        }
    }
    (walk, reads)
}

#[test]
fn a_walk_reads_a_page_again_until_a_root_shows_that_its_checkpoint_has_ended() {
    let mut world = World::new(CollectionType::Hash, 200);
    world.checkpoint(2);
    world.take(&Step::Trim);
    let (label, value) = world.model.1.iter().find(|(_, value)| !value.is_empty()).unwrap().clone();
    world.add(vec![(label, vec![255; value.len()])], 0);
    world.checkpoint(2);
    let patched = world.trees[0].checkpoint().pages.len();
    let (walk, all) = walk_pass(&world, None);
    assert!((1..all).contains(&patched));
    world.take(&Step::Trim);
    let (walk, again) = walk_pass(&world, Some(walk));
    assert_eq!(again, patched);
    assert_eq!(walk_pass(&world, Some(walk)).1, 0);
}
