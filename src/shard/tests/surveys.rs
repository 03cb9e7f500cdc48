//! Surveys beside an older member and stale replicas. `tests/sim` has them on whole nodes.

use std::sync::Arc;

use annulus_net::resp::Protocol;

use super::nodes::{Fleet, node_id};
use crate::commands::survey::{Query, Question, Survey};

#[test]
fn an_older_member_is_named_and_is_a_bare_round_trip_in_a_trace() {
    let mut fleet = Fleet::new(3, 2);
    fleet.old = Some(2);
    fleet.publish();
    let at = (0, fleet.nodes[0].connect(0));
    let said = fleet.ask(at, "DYN.CONSISTENCY W 3; DYN.ADMIN SLOW; DYN.TRACE SET k v");
    assert!(said[1].ends_with("|missing|*1|*4|$4|node|$12|000000000003|$5|state|$5|older|"), "{said:?}");
    assert_eq!((said[2].matches("|write|").count(), said[2].matches("|remote_us|:").count()), (2, 1), "{said:?}");
    assert!(fleet.nodes.iter().flat_map(|node| &node.cores).all(|core| !core.shard.core.tracer.is_recording()));
}

#[test]
fn resources_and_events_name_an_older_member() {
    let mut fleet = Fleet::new(3, 2);
    fleet.old = Some(2);
    fleet.publish();
    let at = (0, fleet.nodes[0].connect(0));
    let said = fleet.ask(at, "DYN.ADMIN RESOURCES; DYN.ADMIN EVENTS");
    assert_eq!(said[0].matches("|certificate_seconds_left|$-1|").count(), 2, "{said:?}");
    for reply in &said {
        assert!(reply.ends_with("|missing|*1|*4|$4|node|$12|000000000003|$5|state|$5|older|"), "{reply}");
    }
}

#[test]
fn a_member_that_answers_other_questions_only_is_older() {
    let view = Arc::clone(&Fleet::new(3, 1).nodes[0].cores[0].shard.core.cluster.view);
    let mut survey = Survey::new(view, Protocol::Resp2, None);
    // The reply of release 37082b4a.
    survey.add(node_id(2), b"-ERR this node does not know the question\r\n");
    let mut reply = Vec::new();
    survey.write(&Query { question: Question::Resources, key: Vec::new(), targets: Vec::new() }, 1024, 0, &mut reply);
    assert!(reply.ends_with(b"000000000003\r\n$5\r\nstate\r\n$5\r\nolder\r\n"), "{}", reply.escape_ascii());
}

#[test]
fn looking_at_a_key_repairs_nothing() {
    let mut fleet = Fleet::new(3, 1);
    let at = (0, fleet.nodes[0].connect(0));
    let (now_ms, partition) =
        (fleet.nodes[1].now.unix_ms, crate::node::slot::partition(crate::node::slot::of_key(b"k"), 1024));
    let engine = fleet.nodes[1].cores[0].shard.engine();
    engine.put(&engine.key(b"k", partition), b"only here", 0, now_ms).unwrap();
    for _ in 0..2 {
        let said = fleet.ask(at, "DYN.ADMIN KEY k").remove(0);
        assert!(said.contains("|agree|:0|") && said.matches("only here").count() == 1, "{said}");
    }
}

#[test]
fn a_hanging_core_of_the_asked_node_is_silent_and_the_wait_is_not_timed() {
    let mut node = super::Cluster::new(2, 1 << 20);
    let client = node.connect(0);
    node.say(client, &format!("DYN.ADMIN KEY {}", super::key_of(1, 0)));
    node.turns(0, 600);
    assert!(node.replies(client)[0].ends_with("|silent|"));
    node.settle();
    assert_eq!((node.replies(client).len(), node.cores[0].shard.core.counts.requests.count()), (0, 0));
}
