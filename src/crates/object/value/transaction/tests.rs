use super::*;
use crate::shown;

fn dot(clock: u64, node: u64) -> Dot {
    Dot::new(Clock::from_unix_ms(Clock::ZERO.unix_ms() + clock, 0), Actor::new(node, 1))
}

fn set(value: &[u8], dot: Dot) -> SiblingRef<'_> {
    version_of(Write::value(value, 0), dot)
}

/// It has read the SET at 10, and a sibling at 5.
fn intent(after: Option<&[u8]>) -> Intent<'_> {
    let read = Context::from_parts(Clock::ZERO, [dot(10, 1), dot(5, 2)].map(|dot| (dot.actor, dot.clock)));
    let before = Write { value_dot: Some(dot(10, 1)), ..Write::value(b"old", 0) };
    let after = Write { value: after, expires_at_ms: 0, value_dot: after.map(|_| Dot::of_change(dot(10, 1).clock, 0)) };
    Intent::new(BatchId::new(dot(20, 0).clock, 1, 2, 3), b"key", read, before, after)
}

fn resolved(intent: &Intent<'_>, other: SiblingRef<'_>, image: Image) -> Vec<u8> {
    let (stored, mut object) = (intent.encode(), Vec::new());
    let mut siblings = [set(&stored, dot(20, 0)), other];
    siblings.sort_by_key(|sibling| sibling.dot);
    let context = Context::from_parts(Clock::ZERO, siblings.map(|it| (it.dot.actor, it.dot.clock)));
    encode_object(&context, siblings, &mut object);
    assert!(Intent::is_in(&object) && !lww::has_loser(&object));
    assert_eq!(Intent::find(&object), Some((dot(20, 0), intent.clone())));
    intent.resolve(&object, dot(20, 0), image)
}

fn values(object: &[u8]) -> Vec<&[u8]> {
    ObjectView::check(object).unwrap().siblings().filter_map(|sibling| sibling.value).collect()
}

#[test]
fn only_a_commit_replaces_the_siblings_that_its_batch_has_read() {
    let (intent, sibling) = (intent(Some(b"new")), set(b"sib", dot(5, 2)));
    assert_eq!(values(&resolved(&intent, sibling, Image::Before)), [b"sib", b"old"]);
    assert_eq!(values(&resolved(&intent, sibling, Image::After)), [b"new"]);
    assert!(values(&resolved(&intent, sibling, Image::Absent)).is_empty());
}

#[test]
fn a_kept_after_image_gives_the_object_that_the_stored_intent_would() {
    for after in [Some(&b"new"[..]), None] {
        let intent = intent(after);
        let stored = intent.encode();
        let mut context = intent.replaces().clone();
        let mut object = Vec::new();
        context.insert(dot(20, 0));
        encode_single(&context, set(&stored, dot(20, 0)), &mut object);
        let kept = Intent::committed_object(intent.image(Image::After), intent.replaces().clone(), dot(20, 0));
        assert_eq!(kept, intent.resolve(&object, dot(20, 0), Image::After));
        let outline = IntentOutline::decode(&stored).unwrap();
        assert_eq!(outline.values(), [Some(&b"old"[..]), after]);
    }
}

#[test]
fn no_image_hides_a_concurrent_set() {
    for image in [Image::Before, Image::After, Image::Absent, Image::Undecided] {
        let concurrent = set(b"set", dot(15, 3));
        let object = resolved(&intent(Some(b"new")), concurrent, image);
        let view = ObjectView::check(&object).unwrap();
        assert_eq!(shown(view.siblings(), 0), Some(concurrent));
        assert_eq!(view.context().covers(dot(20, 0)), image != Image::Undecided);
    }
}

#[test]
fn no_copy_undoes_a_delete() {
    let delete = SiblingRef::tombstone(dot(15, 3));
    assert!(values(&resolved(&intent(Some(b"new")), delete, Image::Before)).is_empty());
    assert_eq!(values(&resolved(&intent(Some(b"new")), delete, Image::After)), [b"new"]);
    let expire = SiblingRef { value_dot: Some(dot(10, 1)), ..set(b"old", dot(25, 3)) };
    assert!(values(&resolved(&intent(None), expire, Image::After)).is_empty());
}

#[test]
fn truncated_values_are_refused() {
    let stored = intent(Some(b"new")).encode();
    assert!((0..stored.len()).all(|end| Intent::decode(&stored[..end]).is_none()));
    let mut record = CommitRecord { closed: dot(3, 0).clock, lost: dot(1, 0).clock, ..CommitRecord::default() };
    assert!(!awaits_cleanup(&record.encode()));
    record.entries.insert(intent(None).batch(), vec![b"a".to_vec(), Vec::new()]);
    let stored = record.encode();
    assert!(awaits_cleanup(&stored));
    assert_eq!(CommitRecord::decode(&stored), Some(record));
    assert!((0..stored.len()).all(|end| CommitRecord::decode(&stored[..end]).is_some() == (end == EMPTY_RECORD_BYTES)));
}
