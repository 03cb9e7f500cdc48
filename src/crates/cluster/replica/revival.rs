//! Keeps a rewrite from undoing a delete (rule S17).
//!
//! EXPIRE writes the value that it has read once more, under a new dot. A delete on the other side of a network
//! partition does not cover that dot, so the merge of both sides would show the value again. But the rewrite names the
//! last write that set or changed its value. A replica whose tombstone has replaced that write drops the rewrite too,
//! as if the delete had come after it, and so does a replica that has the rewrite in memory when the tombstone arrives.
//! The merged context still covers the rewrite, so repair removes it everywhere.
//!
//! A change that the delete has not seen, such as an INCR on the other side, stays like any concurrent write. The
//! tombstone waits for the rewrite however long the partition lasts, because it has no purge time (rule E1).
//!
//! Invariant: a sibling is dropped only beside a tombstone that its writer had not seen.

use annulus_object::{Object, ObjectView, Sibling, SiblingRef, encode_object};

use crate::data_plane::versions::Versions;

/// Whether a checked object, empty where there is none, has a value that was written again unchanged.
pub(crate) fn has_rewrite(object: &[u8]) -> bool {
    let has_copy = |view: ObjectView<'_>| view.has_value_dots() && view.siblings().any(|one| one.copy_of().is_some());
    !object.is_empty() && has_copy(ObjectView::checked_before(object))
}

/// The merge of an object and a replica's versions, without the rewrites of a value that this replica has deleted.
/// `None` where there are no such rewrites.
pub(crate) fn without_revived(object: &[u8], replica: &Versions) -> Option<Vec<u8>> {
    if !replica.siblings.iter().all(|version| version.deletes) {
        return None;
    }
    let tombstones = replica.siblings.iter().map(|version| SiblingRef {
        dot: version.dot,
        expires_at_ms: 0,
        value: None,
        value_dot: None,
        ends_at_ms: version.ends_at_ms,
    });
    let mut encoded = Vec::new();
    encode_object(&replica.context, tombstones, &mut encoded);
    let mut merged = Object::decode(object).ok()?;
    merged.merge(Object::decode(&encoded).ok()?);
    let is_unseen = merged.siblings().iter().any(|sibling| replica.has_sibling(sibling.dot));
    let is_revived = |sibling: &Sibling| sibling.borrowed().is_copy_seen_by(&replica.context);
    if !is_unseen || !merged.context().fits() || !merged.drop_ended(is_revived) {
        return None;
    }
    encoded.clear();
    merged.encode(&mut encoded);
    Some(encoded)
}

#[cfg(test)]
mod tests {
    use annulus_object::{Actor, Clock, Context, Dot};

    use super::*;

    fn dot(clock: u64, node: u64) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(node, 1))
    }

    fn with_value() -> Object {
        let mut object = Object::default();
        object.write(dot(1, 1), &Context::default(), Some(b"v".to_vec()), 0);
        object
    }

    fn deleted(mut object: Object, by: Dot) -> Object {
        object.write(by, &object.context().clone(), None, 0);
        object
    }

    fn rewritten(mut object: Object, by: Dot) -> Object {
        assert!(object.touch(by, &object.context().clone(), 900, 0));
        object
    }

    fn merge(object: &Object, replica: &Object) -> Option<Object> {
        let encoded = |object: &Object| {
            let mut bytes = Vec::new();
            object.encode(&mut bytes);
            bytes
        };
        let mut versions = Versions::default();
        versions.copy_from_object(ObjectView::checked_before(&encoded(replica)));
        without_revived(&encoded(object), &versions).map(|bytes| Object::decode(&bytes).unwrap())
    }

    #[test]
    fn a_rewrite_of_a_deleted_value_is_dropped_and_stays_covered() {
        let merged = merge(&rewritten(with_value(), dot(3, 2)), &deleted(with_value(), dot(2, 1))).unwrap();
        assert_eq!(merged.siblings().iter().map(|sibling| sibling.dot).collect::<Vec<_>>(), [dot(2, 1)]);
        assert!(merged.context().covers(dot(3, 2)));
    }

    #[test]
    fn a_delete_that_has_not_seen_the_value_leaves_its_rewrite() {
        assert_eq!(merge(&rewritten(with_value(), dot(3, 2)), &deleted(Object::default(), dot(2, 3))), None);
    }

    #[test]
    fn a_rewrite_that_has_seen_the_tombstone_stays() {
        let replica = deleted(with_value(), dot(2, 1));
        let mut both = rewritten(with_value(), dot(3, 2));
        both.merge(replica.clone());
        assert_eq!(merge(&rewritten(both, dot(4, 2)), &replica), None);
    }

    #[test]
    fn a_replica_that_has_a_value_or_nothing_drops_nothing() {
        let rewrite = rewritten(with_value(), dot(3, 2));
        assert_eq!(merge(&rewrite, &with_value()), None);
        assert_eq!(merge(&rewrite, &Object::default()), None);
    }
}
