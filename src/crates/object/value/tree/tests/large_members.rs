//! The leaves of a sorted set grow with its members.

use super::*;

const COUNT: usize = 1000;

fn member(number: usize, bytes: usize) -> Owned {
    (format!("{number:0bytes$}").into_bytes(), (number as f64).to_le_bytes().to_vec())
}

/// A sorted set whose members were added one by one, and whose pages are all on the replicas.
fn sorted_set(bytes_of: impl Fn(usize) -> usize) -> (Tree, Replicas) {
    let of_type = CollectionType::SortedSet;
    let mut tree = Tree::from_packed(TreeId(7), Collection::empty(of_type), PageSizes::of(of_type, 2048));
    for number in 0..COUNT {
        tree.put(borrowed(&member(number, bytes_of(number)))).unwrap();
    }
    let mut replicas = Replicas::default();
    tree.commit(1);
    replicas.store(0, &tree.checkpoint());
    tree.trim_log(tree.version);
    tree.unload_pages(usize::MAX);
    (tree, replicas)
}

fn page_sizes(replicas: &Replicas) -> Vec<usize> {
    replicas.0[0].values().filter_map(|(_, page)| page.as_ref().map(Vec::len)).collect()
}

#[test]
fn a_range_of_large_members_reads_few_pages() {
    let (mut tree, replicas) = sorted_set(|_| 1000);
    replicas.run(&mut tree, |tree| tree.range(500..550).map(drop));
    let loaded = tree.nodes.table.len() - FIRST_PAGE as usize;
    assert!(loaded <= 9, "50 members took {loaded} pages");
    let sizes = page_sizes(&replicas);
    assert!(sizes.len() < COUNT * 2 / 3, "{} pages", sizes.len());
    assert!(sizes.iter().all(|bytes| *bytes < 17 << 10));
}

#[test]
fn small_members_keep_small_pages_and_huge_ones_stay_alone() {
    let largest = |bytes| page_sizes(&sorted_set(|_| bytes).1).into_iter().max().unwrap();
    assert!(largest(40) < 4200, "an inner page is the largest");
    assert!(largest(20_000) < 20_200);
}

#[test]
fn a_removal_does_not_log_the_members_that_stay() {
    let (mut tree, replicas) = sorted_set(|_| 1000);
    replicas.run(&mut tree, |tree| tree.remove_range(0..COUNT / 2));
    tree.commit(2);
    assert!(tree.log_bytes() < COUNT / 2 * 100, "{} bytes", tree.log_bytes());
}

#[test]
fn members_of_mixed_sizes_survive_splits_and_merges() {
    let bytes_of = |number: usize| [8, 8, 130, 900, 8, 3000, 300][number % 7];
    let (mut tree, replicas) = sorted_set(bytes_of);
    for number in (0..COUNT).filter(|number| !number.is_multiple_of(9)) {
        assert!(replicas.run(&mut tree, |tree| tree.remove(&member(number, bytes_of(number)).0)));
    }
    let kept: Vec<Owned> = (0..COUNT).step_by(9).map(|number| member(number, bytes_of(number))).collect();
    assert_eq!(replicas.run(&mut tree, |tree| tree.range(0..tree.len()).map(owned)), kept);
    for (label, _) in &kept {
        assert!(replicas.run(&mut tree, |tree| tree.get(label).map(|found| found.is_some())));
    }
}
