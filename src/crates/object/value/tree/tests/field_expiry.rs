//! The expiry index of a hash whose pages are not in memory.

use super::*;
use crate::value::Elements;
use crate::value::field_expiry::{ExpirySummary, Field};

const KEY_EXPIRY_MS: u64 = 9000;

/// Gives the n-th field the expiry `first_ms + n`, and stores the pages on the first replica.
fn set_expiries(tree: &mut Tree, replicas: &mut Replicas, first_ms: u64) {
    for number in 0..tree.len() as u64 {
        let (label, value) = (format!("{number:020}"), Field::new(b"v", first_ms + number).encode());
        replicas.run(tree, |tree| tree.put(Element { label: label.as_bytes(), value: &value }));
    }
    replicas.run(tree, |tree| tree.summarize_expiries(KEY_EXPIRY_MS));
    tree.commit(2);
    replicas.store(0, &replicas.checkpoint(tree));
    tree.trim_log(tree.version);
    *tree = Tree::open(&tree.encode_root(), |_| tree.sizes).unwrap();
}

#[test]
fn expired_fields_are_counted_with_one_descent_and_removed_in_order() {
    let (mut tree, mut replicas) = stored(CollectionType::Hash, 3000, PageSizes::of(CollectionType::Hash, 1024));
    let plain = tree.encode_root();
    set_expiries(&mut tree, &mut replicas, 1);
    assert_eq!(ExpirySummary::of(&tree.encode_root()).unwrap().record_expiry_ms(), 3000);
    assert_eq!(replicas.run(&mut tree, |tree| Elements::Paged(tree).live_len(1000)), 2000);
    assert!(tree.nodes.table.len() <= 5);
    replicas.run(&mut tree, |tree| tree.check_expired_loaded(1000, 64));
    assert_eq!(tree.remove_expired(1000, 64), 64);
    assert_eq!(replicas.run(&mut tree, |tree| tree.summarize_expiries(0)).unwrap().earliest_ms(), 65);
    tree.roll_back();
    assert_eq!(tree.expiry_summary().unwrap().key_expiry_ms(), KEY_EXPIRY_MS);
    tree.reopen(&plain).unwrap();
    tree.roll_back();
    assert_eq!(tree.encode_root(), plain);
}

#[test]
#[ignore = "slow"]
fn a_salvage_rebuilds_the_index_from_the_fields() {
    let (mut whole, mut replicas) = stored(CollectionType::Hash, 60, TINY);
    set_expiries(&mut whole, &mut replicas, 1);
    let stale = replicas.0[0].iter().filter_map(|(number, (_, page))| Some((*number, page.clone()?))).collect();
    set_expiries(&mut whole, &mut replicas, 1001);
    let mut outcomes = BTreeSet::new();
    for (number, _) in replicas.0[0].iter().filter(|(_, (_, page))| page.is_some()) {
        for copies in [&BTreeMap::new(), &stale] {
            let (mut tree, mut lost) = (Tree::open(&whole.encode_root(), |_| TINY).unwrap(), BTreeSet::new());
            while let Err(Missing(pages)) = tree.salvage_with(&lost, copies) {
                let copy = |id: &PageId| replicas.0[0][&id.number].1.as_deref().filter(|_| id.number != *number);
                lost.extend(pages.into_iter().filter(|id| tree.supply(*id, copy(id)).is_err()));
            }
            let kept = tree.len();
            let old = tree.range(0..kept).unwrap().filter(|field| !Field::of(field.value).is_live(1000)).count();
            assert_eq!(tree.expiring_fields(), kept, "without page {number}");
            assert_eq!([1000, 2000].map(|now_ms| tree.remove_expired(now_ms, 60)), [old, kept - old]);
            outcomes.insert((kept == 60, old > 0));
        }
    }
    assert!(outcomes.is_superset(&[(true, false), (true, true), (false, false)].into()), "{outcomes:?}");
}

#[test]
fn the_keys_expiry_needs_no_page_and_a_live_field_few() {
    let (mut tree, mut replicas) = stored(CollectionType::Hash, 3000, PageSizes::of(CollectionType::Hash, 1024));
    set_expiries(&mut tree, &mut replicas, 1);
    assert_eq!(tree.set_key_expiry(2999).unwrap().record_expiry_ms(), 2999);
    let expiry = |fields: Vec<Element<'_>>| Field::of(fields[0].value).expires_at_ms();
    assert_eq!(replicas.run(&mut tree, |tree| tree.live_expiring_at(2997, &[1]).map(expiry)), 2999);
    assert!(tree.nodes.table.len() <= 10);
}
