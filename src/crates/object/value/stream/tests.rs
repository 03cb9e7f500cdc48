//! A paged stream agrees with a packed one, whichever pages are loaded or lost.

use std::collections::{BTreeMap, BTreeSet};

use annulus_base::random::SplitMix64;

use super::*;
use crate::value::tree::{PageSizes, Tree, TreeId};
use crate::value::{CollectionMut, collection_of};

const SIZES: PageSizes = PageSizes { leaf: 96, inner: 400, top: 64 };

struct Stored {
    tree: Tree,
    pages: BTreeMap<u64, Vec<u8>>,
}

impl Stored {
    fn new(packed: &[u8]) -> Self {
        Self { tree: Tree::from_packed(TreeId(1), collection_of(packed).unwrap(), SIZES), pages: BTreeMap::new() }
    }

    fn reopen(&mut self) {
        self.tree.commit(0);
        let checkpoint = self.tree.checkpoint();
        self.pages.extend(checkpoint.pages.iter().filter_map(|page| Some((page.id.number, page.bytes()?.to_vec()))));
        self.tree.trim_log(checkpoint.root.version);
        self.tree = Tree::open(&self.tree.encode_root(), |_| SIZES).unwrap();
    }

    fn run<T>(&mut self, mut operation: impl FnMut(&mut Tree) -> Result<T, Missing>) -> T {
        loop {
            match operation(&mut self.tree) {
                Ok(result) => return result,
                Err(Missing(ids)) => {
                    ids.iter().for_each(|id| self.tree.supply(*id, Some(&self.pages[&id.number])).unwrap());
                }
            }
        }
    }
}

fn view(packed: &[u8]) -> Stream<'_> {
    Stream::new(Elements::Packed(collection_of(packed).unwrap()))
}

fn append(packed: &mut Vec<u8>, stored: &mut Stored, bytes: usize, kept: usize) {
    let entries = view(packed).entries().unwrap();
    // Ids go back after a removal, as XSETID allows.
    let last_ms = entries.clone().last().map_or(250, |rank| view(packed).id_at(rank).unwrap().ms());
    let (id, mut entry, mut header) = (StreamId::new(last_ms + 1, 0), Vec::new(), Vec::new());
    Entry::encode(id, &[vec![b'f'], vec![0xFF; bytes]], &mut entry);
    Record::Header(Header::new(id, StreamId::ZERO, 1000)).encode(&mut header);
    let new = [Element::bare(&entry), Element::bare(&header)];
    let trimmed = entries.start..entries.start + (entries.len() + 1).saturating_sub(kept);
    stored.run(|tree| tree.append_entry(new, trimmed.clone()));
    CollectionMut::new(packed).splice(entries.end..entries.end + 1, new.into_iter());
    CollectionMut::new(packed).remove_range(trimmed);
}

#[test]
fn a_cold_tree_agrees_with_the_packed_form() {
    for seed in 0..10 {
        let (mut random, mut packed) = (SplitMix64::new(seed), pack([]));
        let mut below = |bound: usize| random.bits() as usize % bound;
        let mut stored = Stored::new(&packed);
        for _ in 0..150 {
            stored.reopen();
            let (stream, mut edits) = (view(&packed), Edits::default());
            match below(8) {
                0 => {
                    for entry in stream.elements.range(stream.entries().unwrap()).unwrap().rev().take(below(6)) {
                        edits.remove(Record::decode(entry).unwrap());
                    }
                }
                1 => {
                    for _ in 0..below(20) {
                        let pending = Pending::new(b"g", StreamId::new(below(30) as u64, 0), b"c", 1, 1);
                        if below(2) == 0 { edits.put_pending(pending, None) } else { edits.remove_pending(pending) }
                    }
                }
                kind => append(&mut packed, &mut stored, below(100), if kind == 2 { below(30) } else { usize::MAX }),
            }
            stored.run(|tree| edits.apply_to_tree(tree));
            edits.apply_to_packed(&mut CollectionMut::new(&mut packed));
            assert_eq!(stored.run(|tree| Elements::Paged(tree).to_packed()), packed);
            let paged = Stream::new(Elements::Paged(&stored.tree));
            for (rank, record) in paged.records(0..stored.tree.len()).unwrap().enumerate() {
                assert_eq!(paged.ranks(&record.key()), Ok(rank..rank + 1), "{record:?}");
            }
        }
    }
}

#[test]
fn loaded_entries_fill_their_leaves() {
    let mut packed = pack([]);
    let (mut appended, mut loaded, mut edits) = (Stored::new(&packed), Stored::new(&packed), Edits::default());
    (0..200).for_each(|_| append(&mut packed, &mut appended, 1, usize::MAX));
    view(&packed).records(0..201).unwrap().for_each(|record| edits.put(record));
    edits.apply_to_tree(&mut loaded.tree).unwrap();
    let [appended, loaded] = [appended, loaded].map(|stored| stored.tree.count_pages(0..201).unwrap());
    assert!(loaded <= appended + appended / 10, "{loaded} pages instead of {appended}");
}

#[test]
fn no_lost_or_stale_page_makes_a_group_skip_an_entry() {
    let delivered = StreamId::new(281, 0);
    // The long name keeps the group's record out of the leaf with its pending entries.
    let mut packed = pack([Record::Consumer(Consumer::new(b"g", &[b'c'; 200], 0, None))]);
    let (mut filled, mut edits) = (Stored::new(&packed), Edits::default());
    (0..30).for_each(|_| append(&mut packed, &mut filled, 1, usize::MAX));
    filled.reopen();
    let stale = filled.pages.clone();
    append(&mut packed, &mut filled, 1, usize::MAX);
    edits.put(Record::Group(Group::new(b"g", delivered, None)));
    edits.put(Record::Group(Group::new(b"never", StreamId::MAX, None)));
    edits.put_pending(Pending::new(b"g", delivered, b"c", 1, 1), None);
    filled.run(|tree| edits.apply_to_tree(tree));
    filled.reopen();
    let (mut ids, mut kept_cursors) = (BTreeSet::new(), 0);
    filled.run(|tree| tree.visit_pages(|id| _ = ids.insert(id)));
    let pairs = ids.iter().flat_map(|one| ids.range(*one..).map(|other| BTreeSet::from([*one, *other])));
    for lost in pairs {
        for copies in [&stale, &BTreeMap::new()] {
            let mut tree = Tree::open(&filled.tree.encode_root(), |_| SIZES).unwrap();
            let mut lost = lost.clone();
            while let Err(Missing(pages)) = tree.salvage_with(&lost, copies) {
                lost.extend(pages.into_iter().filter(|id| tree.supply(*id, Some(&filled.pages[&id.number])).is_err()));
            }
            let stream = Stream::new(Elements::Paged(&tree));
            let last_id = stream.header().unwrap().last_id;
            assert!(last_id <= delivered);
            if stream.group(b"g").unwrap().is_some_and(|group| group.last_delivered_id == delivered) {
                assert_eq!(last_id, delivered, "a new entry lands below the cursor");
                assert!(stream.pending(b"g", delivered).unwrap().is_some(), "an entry is pending nowhere");
                kept_cursors += 1;
            }
        }
    }
    assert!(kept_cursors > ids.len());
}

#[test]
fn any_lost_page_is_repaired() {
    let pending = (251..270).map(|ms| Record::Pending(Pending::new(b"g", StreamId::new(ms, 0), b"c", 1, 1)));
    let mut packed = pack(pending);
    let mut filled = Stored::new(&packed);
    (0..30).for_each(|_| append(&mut packed, &mut filled, 9, usize::MAX));
    filled.reopen();
    let mut ids = BTreeSet::new();
    filled.run(|tree| tree.visit_pages(|id| _ = ids.insert(id)));
    for id in ids {
        let tree = Tree::open(&filled.tree.encode_root(), |_| SIZES).unwrap();
        let mut stored = Stored { tree, pages: filled.pages.clone() };
        assert_eq!(stored.run(|tree| tree.salvage(&BTreeSet::from([id]))), 1);
        let stream = Stream::new(Elements::Paged(&stored.tree));
        let count = |prefix| stream.ranks(&prefix).unwrap().len();
        assert!(stream.repairs().unwrap().is_empty());
        assert_eq!(count(Prefix::pending(b"g")), count(Prefix::owned(b"g")));
        assert_eq!(stream.entries().unwrap().len(), count(Prefix::entries()));
        assert!(stream.entries_after(stream.header().unwrap().last_id).unwrap().is_empty());
    }
}
