//! Long redo logs: histories of two coordinators, the cost of scattered writes, and a lost segment.

use annulus_base::random::SplitMix64;

use super::*;

const KEYED: [CollectionType; 3] = [CollectionType::Set, CollectionType::Hash, CollectionType::SortedSet];

/// A world whose coordinators plan their own checkpoints, and know only of those.
struct Coordinators {
    world: World,
    progress: [Progress; 2],
    /// Their checkpoints that have not ended.
    running: [Option<(Checkpoint, Progress)>; 2],
    /// Their writes of segments that have not ended. These end in any order.
    storing: [Vec<(Checkpoint, Progress)>; 2],
    random: SplitMix64,
}

impl Coordinators {
    fn new(of_type: CollectionType, count: u16, seed: u64) -> Self {
        let mut world = World::new(of_type, count);
        world.checkpoint(2);
        world.take(&Step::Trim);
        let (progress, running, storing) = Default::default();
        Self { world, progress, running, storing, random: SplitMix64::new(seed) }
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.bits() % bound as u64) as usize
    }

    /// Opens the chosen root as a round does.
    fn prepare(&mut self) {
        let (tree, root) = (&mut self.world.trees[0], &self.world.chosen.0);
        if !tree.is_of_root(root) || root.len() < tree.encode_root().len() {
            tree.reopen_after(root, &self.progress[0]).unwrap();
        }
        tree.limit_log(1 << 20);
        tree.note_progress(&mut self.progress[0]);
        self.world.model = self.world.chosen.1.clone();
    }

    fn edit(&mut self) {
        for _ in 0..1 + self.below(6) {
            let (label, value) = (self.below(300) as u16, self.below(256) as u8);
            let step = match self.below(40) {
                0 => Step::RemoveRange { start: self.below(200), count: self.below(60) },
                1..15 => Step::Remove(label),
                _ => Step::Add { label, value, count: 1, rank: 0 },
            };
            self.world.take(&step);
        }
        self.world.ballot += 1;
        self.world.trees[0].commit(self.world.ballot);
        self.world.trees[0].seal_log(100);
    }

    /// Writes the root and its newest segment, at times all of them. Begins a write-back unless one runs.
    fn accept(&mut self, write_back: WriteBack) {
        self.world.chosen = (self.world.trees[0].encode_root(), self.world.model.clone());
        let takes_all = write_back != WriteBack::Paced || self.below(3) == 0;
        let tree = &self.world.trees[0];
        self.storing[0].push(tree.plan_segments(|id| takes_all || id.number == tree.newest_segment()));
        if self.running[0].is_none() {
            self.world.run(|_| Ok(()));
            let appended = self.world.trees[0].segment_bytes_after(None);
            self.running[0] = Some(self.world.trees[0].plan_checkpoint(write_back, appended, &self.progress[0]));
        }
    }

    /// Ends all checkpoints of the first coordinator.
    fn end_checkpoint(&mut self, fails: bool) {
        for plan in std::mem::take(&mut self.storing[0]).into_iter().chain(self.running[0].take()) {
            self.store(plan, fails);
        }
    }

    /// Stores a checkpoint, or a part of it. It fails if another one has overtaken it.
    fn store(&mut self, (mut checkpoint, progress): (Checkpoint, Progress), fails: bool) {
        let (count, except) = (checkpoint.pages.len(), self.below(3));
        checkpoint.pages.truncate(if fails { count / 2 } else { count });
        let replicas = &mut self.world.replicas;
        checkpoint.pages.retain_mut(|page| {
            let newest = replicas.0.iter().filter_map(|replica| replica.get(&page.id.number)).max_by_key(|it| it.0);
            page.frees()
                || newest.is_none_or(|(version, copy)| *version <= page.id.version && copy.is_some())
                    && page.patch(newest.and_then(|(_, copy)| copy.as_deref())).is_ok()
        });
        (0..3).filter(|replica| *replica != except).for_each(|replica| replicas.store(replica, &checkpoint));
        if checkpoint.pages.len() == count {
            self.progress[0].add(progress);
        }
        self.world.checkpoints.push(checkpoint);
    }

    fn step(&mut self) {
        self.prepare();
        match self.below(24) {
            0..8 => {
                self.edit();
                self.accept(WriteBack::Paced);
            }
            8 => self.edit(),
            9 => {
                self.edit();
                self.switch();
            }
            10..12 => self.accept(WriteBack::Drain),
            12..15 => self.end_checkpoint(false),
            15..17 => self.storing[0].pop().into_iter().for_each(|newest| self.store(newest, false)),
            17 => self.end_checkpoint(true),
            18 => self.world.trees[0].unload_pages(2000),
            19 => {
                let mut cold = Tree::open(&self.world.chosen.0, |_| TINY).unwrap();
                let elements = self.world.replicas.run(&mut cold, |tree| Ok(owned(tree.range(0..tree.len())?)));
                assert_eq!(elements, self.world.chosen.1.1);
            }
            _ => self.switch(),
        }
    }

    fn switch(&mut self) {
        self.world.trees.swap(0, 1);
        self.progress.swap(0, 1);
        self.running.swap(0, 1);
        self.storing.swap(0, 1);
    }

    fn drain(&mut self) {
        for _ in 0..10 {
            self.prepare();
            self.accept(WriteBack::Drain);
            self.end_checkpoint(false);
        }
        assert!(!has_long_log(&self.world.chosen.0), "an idle tree has the released format again");
    }

    /// Writes until the log has many segments, and writes none of them back.
    fn fill_log(&mut self) {
        while self.world.trees[0].stored_segments() < 8 {
            self.prepare();
            self.edit();
            self.accept(WriteBack::Deferred);
            self.end_checkpoint(false);
        }
    }
}

fn run_histories() {
    let mut long_roots = 0;
    for seed in 0..90 {
        let mut run = Coordinators::new(KEYED[seed % 3], 200, seed as u64);
        for _ in 0..250 {
            run.step();
            long_roots += usize::from(has_long_log(&run.world.chosen.0));
        }
        run.prepare();
        run.world.check_reads();
        run.drain();
        run.world.checkpoints.iter().for_each(|checkpoint| run.world.replicas.store(0, checkpoint));
        run.world.check_pages();
    }
    assert!(long_roots > 90 * 100, "only {long_roots} roots had a long log");
}

#[test]
#[ignore = "slow"]
fn a_long_log_survives_lost_rounds_and_failed_checkpoints() {
    run_histories();
}

#[cfg(feature = "mutations")]
#[track_caller]
fn expect_caught(bug: Mutation, test: fn()) {
    let _on = crate::mutation::switch(Some(bug));
    assert!(std::panic::catch_unwind(test).is_err(), "{bug:?} was not caught");
}

#[cfg(feature = "mutations")]
#[test]
#[ignore = "slow"]
fn each_deliberate_bug_is_caught() {
    for bug in [
        Mutation::PatchIgnoresPredecessor,
        Mutation::PageWrittenBackOnce,
        Mutation::FreedPageStays,
        Mutation::SegmentDeletedEarly,
        Mutation::SealedSegmentTrusted,
        Mutation::StoredOutOfOrder,
    ] {
        expect_caught(bug, run_histories);
    }
    expect_caught(Mutation::RetirementUnnoticed, a_cached_tree_learns_of_segments_that_were_deleted_without_a_commit);
    expect_caught(Mutation::StoredByNumberAlone, the_read_of_a_lost_root_leaves_no_segment_behind);
    expect_caught(Mutation::LogWithoutLimit, scattered_writes_store_few_pages_and_keep_the_log_within_its_limit);
    expect_caught(Mutation::WalkSkipsSegments, a_walk_takes_the_segments_and_then_reads_each_leaf_once);
    expect_caught(Mutation::SalvageDropsOrphans, a_salvage_after_a_lost_segment_keeps_the_untouched_elements);
}

/// A sorted set whose members get random scores.
struct Leaderboard {
    tree: Tree,
    replicas: Replicas,
    progress: Progress,
    random: SplitMix64,
}

impl Leaderboard {
    const MEMBERS: u64 = 20_000;
    const BATCH: usize = 100;

    fn sizes(of_type: CollectionType) -> PageSizes {
        PageSizes::of(of_type, 2048)
    }

    fn new(log_bytes_max: usize) -> Self {
        let of_type = CollectionType::SortedSet;
        let (mut tree, replicas) = stored(of_type, Self::MEMBERS as usize, Self::sizes(of_type));
        tree.limit_log(log_bytes_max);
        Self { tree, replicas, progress: Progress::default(), random: SplitMix64::new(1) }
    }

    /// Commits some writes, and runs their checkpoints. Returns the number of page writes.
    fn write_batch(&mut self, batch: usize) -> usize {
        let Self { tree, replicas, progress, random } = self;
        for _ in 0..batch {
            let (label, score) = (format!("{:020}", random.bits() % Self::MEMBERS), random.bits() as f64);
            replicas.run(tree, |tree| tree.put(Element { label: label.as_bytes(), value: &score.to_le_bytes() }));
        }
        tree.commit(1);
        tree.seal_log(1024);
        let (appended, mut pages) = (tree.segment_bytes_after(None), 0);
        for (mut checkpoint, achieved) in
            [tree.plan_segments(|_| true), tree.plan_checkpoint(WriteBack::Paced, appended, progress)]
        {
            for page in &mut checkpoint.pages {
                let copy = replicas.0[0].get(&page.id.number).and_then(|(_, copy)| copy.as_deref());
                page.patch(copy).unwrap();
            }
            replicas.store(0, &checkpoint);
            progress.add(achieved);
            tree.note_progress(progress);
            pages += checkpoint.pages.len();
        }
        pages
    }
}

#[test]
#[ignore = "slow"]
fn scattered_writes_store_few_pages_and_keep_the_log_within_its_limit() {
    const WRITES: usize = 40_000;
    for limit in [512 << 10, 64 << 10] {
        let (mut board, mut pages, mut most) = (Leaderboard::new(limit), 0, 0);
        for _ in 0..WRITES / Leaderboard::BATCH {
            pages += board.write_batch(Leaderboard::BATCH);
            most = most.max(board.tree.log.bytes());
        }
        assert!(most < limit + (64 << 10), "a log of {most} bytes");
        assert!(limit < 512 << 10 || pages < WRITES / 2, "{pages} pages for {WRITES} writes");
    }
}

#[test]
fn a_node_that_takes_over_hurries_write_back_only_if_memory_is_short() {
    let pages_after_failover = |spare_bytes| {
        let mut board = Leaderboard::new(512 << 10);
        while board.tree.log.bytes() < 300 << 10 {
            board.write_batch(Leaderboard::BATCH);
        }
        board.tree = Tree::open(&board.tree.encode_root(), Leaderboard::sizes).unwrap();
        board.progress = Progress::default();
        board.tree.limit_log(512 << 10);
        board.tree.note_spare_memory(spare_bytes);
        (0..10).map(|_| board.write_batch(10)).sum::<usize>()
    };
    let (with_room, without) = (pages_after_failover(16 << 20), pages_after_failover(0));
    assert!(with_room <= 20 && without > 200, "{with_room} pages with spare memory, and {without} without");
}

#[test]
fn a_follower_and_a_lost_round_need_no_stored_page() {
    let mut run = Coordinators::new(CollectionType::SortedSet, 200, 1);
    run.fill_log();
    for writer in [1, 0, 1, 0] {
        run.world.trees.swap(0, writer);
        run.prepare();
        run.world.run(|tree| tree.visit_pages(drop));
    }
    for _ in 0..20 {
        run.edit();
        run.prepare();
        assert_eq!(run.world.trees[0].visit_pages(drop), Ok(()), "the lost commit is undone");
        run.edit();
        run.world.chosen = (run.world.trees[0].encode_root(), run.world.model.clone());
        run.world.trees.swap(0, 1);
        run.prepare();
        run.world.run(|_| Ok(()));
        assert_eq!(run.world.trees[0].visit_pages(drop), Ok(()), "the other coordinator's commit is applied");
    }
}

#[test]
fn a_cached_tree_learns_of_segments_that_were_deleted_without_a_commit() {
    let mut run = Coordinators::new(CollectionType::Hash, 200, 4);
    run.fill_log();
    run.prepare();
    run.accept(WriteBack::Deferred);
    run.end_checkpoint(false);
    let cached = Tree::open(&run.world.chosen.0, |_| TINY).unwrap();
    assert!(cached.is_of_root(&run.world.chosen.0));
    let oldest = cached.missing_segments()[0].number;
    run.world.trees[0].log.retire(oldest + 1);
    assert!(!cached.is_of_root(&run.world.trees[0].encode_root()));
}

#[test]
fn the_read_of_a_lost_root_leaves_no_segment_behind() {
    let mut run = Coordinators::new(CollectionType::Hash, 200, 5);
    run.fill_log();
    let write = |run: &mut Coordinators, commits| {
        run.prepare();
        for label in 0..commits {
            run.world.take(&Step::Add { label: 400 + 20 * label, value: commits as u8, count: 20, rank: 0 });
            run.world.trees[0].commit(commits.into());
        }
        run.world.trees[0].seal_log(100);
    };
    write(&mut run, 5);
    let lost = run.world.trees[0].encode_root();
    write(&mut run, 1);
    run.accept(WriteBack::Deferred);
    run.end_checkpoint(false);
    let mut progress = run.progress[0].clone();
    write(&mut run, 2);
    run.accept(WriteBack::Deferred);
    run.world.trees[0].reopen_after(&lost, &progress).unwrap();
    run.world.trees[0].note_progress(&mut progress);
    run.prepare();
    run.world.trees[0].unload_pages(usize::MAX);
    run.world.check_reads();
}

#[test]
fn a_walk_takes_the_segments_and_then_reads_each_leaf_once() {
    let mut run = Coordinators::new(CollectionType::Hash, 200, 2);
    run.fill_log();
    run.world.checkpoints.iter().for_each(|checkpoint| run.world.replicas.store(0, checkpoint));
    let (walk, all) = walk_pass(&run.world, None);
    assert!(walk.is_final() && !walk.is_torn());
    let inner = run.world.replicas.0[0].values().filter_map(|(_, page)| describe_page(page.as_ref()?));
    let (inner, again) = (inner.filter(|(_, height, _)| *height > 0).count(), walk_pass(&run.world, Some(walk)).1);
    assert!(again <= inner && inner < all / 2, "{again} of {all} pages were read again");
}

#[test]
#[ignore = "slow"]
fn a_salvage_after_a_lost_segment_keeps_the_untouched_elements() {
    for seed in 0..30 {
        let mut run = Coordinators::new(KEYED[seed % 3], 200, seed as u64);
        let mut untouched = run.world.model.1.clone();
        for label in (300..400).step_by(4) {
            run.prepare();
            run.world.take(&Step::Add { label, value: 7, count: 4, rank: 0 });
            run.world.trees[0].commit(1);
            run.world.trees[0].seal_log(100);
            run.accept(WriteBack::Deferred);
            run.end_checkpoint(false);
        }
        if seed % 2 == 0 {
            // The pages are written back, and no root knows that yet.
            run.world.replicas.store(0, &run.world.trees[0].checkpoint());
            run.world.trees[0].unload_pages(usize::MAX);
        }
        run.world.checkpoints.iter().for_each(|checkpoint| run.world.replicas.store(0, checkpoint));
        let segments = Tree::open(&run.world.chosen.0, |_| TINY).unwrap().missing_segments();
        run.world.replicas.0[0].remove(&segments[run.random.bits() as usize % segments.len()].number);
        let (kept, _) = salvage_with_first_replica(&mut run.world);
        untouched.retain(|element| !kept.contains(element));
        assert_eq!(untouched.len(), 0, "seed {seed}");
        assert!(kept.len() >= 280, "seed {seed} has kept {} of 300 elements", kept.len());
    }
}

#[test]
fn a_damaged_root_or_segment_is_refused_or_harmless() {
    let mut run = Coordinators::new(CollectionType::SortedSet, 60, 3);
    run.fill_log();
    let root = &run.world.chosen.0;
    for (at, bit) in (0..root.len()).flat_map(|at| [(at, 1), (at, 0x80)]) {
        let mut damaged = root.clone();
        damaged[at] ^= bit;
        let Ok(mut tree) = Tree::open(&damaged, |_| TINY) else { continue };
        for id in tree.missing_segments().into_iter().chain(tree.visit_pages(drop).err().unwrap_or_default().0) {
            let copies = run.world.replicas.0.iter().filter_map(|replica| replica.get(&id.number)?.1.clone());
            for mut copy in copies {
                let at = at % copy.len();
                copy[at] ^= bit;
                _ = tree.supply(id, Some(&copy));
            }
        }
    }
}

#[test]
fn a_cold_node_writes_a_log_back_in_steps() {
    let mut run = Coordinators::new(CollectionType::SortedSet, 200, 6);
    while run.world.trees[0].log.bytes() < 1000 * TINY.leaf {
        run.prepare();
        run.edit();
        run.world.chosen = (run.world.trees[0].encode_root(), run.world.model.clone());
        let segments = run.world.trees[0].plan_segments(|_| true);
        run.store(segments, false);
    }
    run.prepare();
    let tree = &mut run.world.trees[0];
    tree.unload_pages(usize::MAX);
    let (first_step, all) = (tree.plan_checkpoint(WriteBack::Drain, 0, &Progress::default()).0, tree.checkpoint());
    assert!((1..all.pages.len() / 2).contains(&first_step.pages.len()), "{} pages", first_step.pages.len());
    for step in 0.. {
        assert!(step < 200, "the drain does not end");
        // The cache closes the tree after each step.
        run.world.trees[0] = Tree::open(&run.world.chosen.0, |_| TINY).unwrap();
        run.prepare();
        run.accept(WriteBack::Drain);
        run.end_checkpoint(false);
        if !has_long_log(&run.world.chosen.0) {
            break;
        }
    }
    run.world.check_reads();
}

#[test]
fn a_root_drops_any_number_of_stored_segments() {
    let mut run = Coordinators::new(CollectionType::Hash, 200, 7);
    run.fill_log();
    run.prepare();
    while run.world.trees[0].sealed_segments().count() < 300 {
        run.edit();
    }
    run.accept(WriteBack::Deferred);
    run.end_checkpoint(false);
    run.prepare();
    assert_eq!(run.world.trees[0].sealed_segments().count(), 0);
}
