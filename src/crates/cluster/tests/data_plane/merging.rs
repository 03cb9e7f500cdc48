//! A read merges writes that no single replica has together.

use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::Quorum;

use crate::data_plane::exchanges::{keep, single};
use crate::data_plane::world::{ClientReply, World, values};

/// A and B each have a write that the other lacks, C has neither; read at C, which asks all.
fn read_at_the_third() -> Vec<String> {
    let mut world = World::new(3);
    world.quorum = Quorum { n: 3, r: 3, w: 2, pr: 0, pw: 0, dw: 0 };
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"a")));
    keep(&mut world, 1, b"k", &single(20, 2, Some(b"b")));
    let get = world.get(2, b"k", None);
    world.settle();
    // A read that lacks something waits for it until its deadline.
    world.wait(1100);
    let ClientReply::Found { object, .. } = &world.told[&get] else { panic!("{:?}", world.told[&get]) };
    values(object)
}

#[test]
fn a_read_merges_what_owners_have() {
    assert_eq!(read_at_the_third(), ["a", "b"]);
}

#[cfg(feature = "mutations")]
#[test]
fn a_read_that_does_not_merge_loses_one() {
    let _on =
        annulus_cluster::base::mutation::switch(Some(annulus_cluster::base::mutation::Mutation::ReadDoesNotMerge));
    assert_eq!(read_at_the_third(), ["b"]);
}

/// B tells C of a write and is cut off before it can give it. A never answers, so C alone counts for PR = 2.
fn read_of_what_does_not_come() -> ClientReply {
    let mut world = World::new(3);
    world.quorum = Quorum { n: 3, r: 2, w: 2, pr: 2, pw: 0, dw: 0 };
    keep(&mut world, 1, b"k", &single(20, 2, Some(b"b")));
    world.cuts.extend([(0, 2), (2, 0)]);
    let get = world.get(2, b"k", None);
    // Whichever owner was asked first, both are asked by now.
    world.tick(30);
    // The question arrives, then its answer.
    assert!(world.step() && world.step());
    world.cuts.extend([(1, 2), (2, 1)]);
    world.packets.clear();
    world.wait(1100);
    world.told[&get].clone()
}

#[test]
fn who_tells_of_what_does_not_come_does_not_count() {
    assert_eq!(read_of_what_does_not_come(), ClientReply::Failed(Failure::ReadTimeout));
}

#[cfg(feature = "mutations")]
#[test]
fn a_read_that_counts_what_did_not_come_is_answered() {
    let _on = annulus_cluster::base::mutation::switch(Some(
        annulus_cluster::base::mutation::Mutation::ReadAnswersWithoutTold,
    ));
    assert!(matches!(read_of_what_does_not_come(), ClientReply::Found { .. }));
}
