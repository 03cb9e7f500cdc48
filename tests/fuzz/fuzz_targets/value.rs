//! Any bytes as a typed value: a collection, a cart's versions or deferred write, a root, page, segment or anchor of a
//! tree, an intent, a commit record or a redo chunk. Never a panic, and what is accepted can be encoded and read again.
#![no_main]

use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::or_map::{Changes, OrMap};
use annulus_object::value::redo::RedoChunk;
use annulus_object::value::stream::Record;
use annulus_object::value::transaction::{CommitRecord, Intent};
use annulus_object::value::tree::{Anchor, InternalName, PageSizes, RootId, Tree, describe_page, describe_segment};
use annulus_object::value::{self, Collection, CollectionType, Receipts};
use annulus_object::{Actor, Clock, Dot, SiblingRef};
use libfuzzer_sys::fuzz_target;

const MARKER_BYTES: usize = 8;

fuzz_target!(|data: &[u8]| {
    let _ = InternalName::parse(data);
    let stored = &[&Collection::empty(CollectionType::Set).packed()[..MARKER_BYTES], data].concat();
    let _ = (value::type_name(stored), value::is_hidden(stored), value::needs_protocol_10(stored));
    let _ = (RootId::of(stored), describe_page(stored), describe_segment(stored), ExpirySummary::of(stored));
    let _ = Receipts::of_stored(Some(stored), Clock::ZERO);
    if let Some(collection) = value::collection_of(stored) {
        assert_eq!(collection.iter().count(), collection.len());
        collection.iter().filter(|_| collection.is_stream()).for_each(|element| _ = Record::decode(element));
    }
    let version =
        SiblingRef { value: Some(stored), ..SiblingRef::tombstone(Dot::new(Clock::ZERO.next(), Actor::CLAIMS)) };
    let _ = OrMap::of_version(&version);
    if let Ok(tree) = Tree::open(stored, |of_type| PageSizes::of(of_type, 256)) {
        let _ = (tree.len(), tree.root_id(), tree.missing_segments());
    }
    assert!(Changes::of(stored).is_none_or(|changes| Changes::of(&changes.encode()).is_some()));
    assert!(Anchor::decode(stored).is_none_or(|anchor| Anchor::decode(&anchor.encode()).is_some()));
    assert!(Intent::decode(stored).is_none_or(|intent| Intent::decode(&intent.encode()).is_some()));
    assert!(CommitRecord::decode(stored).is_none_or(|record| CommitRecord::decode(&record.encode()).is_some()));
    assert!(RedoChunk::decode(stored).is_none_or(|chunk| RedoChunk::decode(&chunk.encode()).is_some()));
});
