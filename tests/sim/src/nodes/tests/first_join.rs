//! One node grows to three or five.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_cluster::placement::route::Routes;

use super::scripted::{Outcome, three_nodes};
use crate::Options;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::shape::Shape;
use crate::nodes::{Event, World};

#[test]
fn a_queue_is_served_while_the_new_replicas_are_partial() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.found()?;
    let push = format!("RPUSH k{}", " 1 2".repeat(10));
    assert_eq!(world.script(0, &push)?, ":20");
    // The new replicas have to catch up with each other too, so this keeps them partial.
    world.cut(1, &[2]);
    (1..3).for_each(|node| world.ask_to_join(node));
    world.run_to("the joins", |world| world.node(0).view.get().active().count() == 3)?;
    assert_eq!(world.node(0).view.get().copies, 3, "the ring follows a first join at once");
    for length in (40..=100).step_by(20) {
        assert_eq!(world.try_script(0, &push)?, format!(":{length}"));
    }
    assert_eq!(world.try_script(0, "INCR n")?, ":1");
    let view = world.node(0).view.get();
    assert!((0..4).all(|partition| view.routes.standing(partition).whole.count_ones() == 1));
    world.mend()?;
    world.isolate(0);
    assert_eq!(world.script(1, "LPOP k 999")?, format!("*100{}", " $1 1 $1 2".repeat(50)));
    assert_eq!(world.script(2, "INCR n")?, ":2");
    Ok(())
}

/// Joins a node every `interval`, while each member has a busy client for each kind of command. Returns their errors.
fn errors_while_growing(machines: usize, interval: Instant) -> Outcome<Vec<String>> {
    errors_of(founder_of(machines), interval, &["INCR shared", "INCR n#", "SET s# v", "GET absent#"])
}

fn founder_of(machines: usize) -> World {
    World::scripted(Shape { founders: 1, machines, partitions: 8, latency: 1_000, ..three_nodes() })
}

fn errors_of(mut world: World, interval: Instant, commands: &[&str]) -> Outcome<Vec<String>> {
    let machines = world.machines.len();
    world.found()?;
    (1..machines).for_each(|node| world.after(node as Instant * interval, Event::Join(node)));
    let (mut clients, mut errors, mut increments) = (Vec::new(), Vec::new(), 0);
    let mut without_clients: Vec<usize> = (0..machines).collect();
    let (deadline, mut has_grown) = (world.now + 60 * SECOND, false);
    while !has_grown || !clients.is_empty() {
        assert!(world.now < deadline, "the cluster does not grow");
        for node in without_clients.extract_if(.., |node| !world.is_yet_to_join(*node)).collect::<Vec<_>>() {
            for &command in commands {
                let client = world.client(node, 0);
                world.say(client, "PING");
                clients.push((node, client, command));
            }
        }
        world.run_for(10 * MILLISECOND);
        clients.retain(|&(node, client, command)| {
            let Some(reply) = world.replies(client).pop() else { return true };
            if reply.starts_with('-') {
                errors.push(format!("{command} through n{node} at {} µs: {reply}", world.now));
            }
            if !has_grown {
                increments += usize::from(command == "INCR shared");
                world.say(client, &command.replace('#', &(world.now % 23).to_string()));
            }
            !has_grown
        });
        has_grown |= world.with_smaller_ring().is_none()
            && (0..machines).all(|node| world.node(node).view.get().safety.moving == 0);
    }
    if errors.is_empty() {
        assert_eq!(world.script(0, "INCRBY shared 0")?, format!(":{increments}"));
    }
    // A receipt hides a doubt from the client, but growth must cause none.
    errors.extend((0..world.count(Metric::WritesRechecked)).map(|_| "-INDOUBT, until a receipt settled it".to_owned()));
    Ok(errors)
}

#[test]
#[ignore = "slow"]
fn no_command_fails_while_one_node_grows() -> Outcome {
    for (machines, interval_ms) in [(3, 50), (3, 300), (5, 10), (5, 20)] {
        assert_eq!(
            errors_while_growing(machines, interval_ms * MILLISECOND)?,
            [""; 0],
            "{machines} nodes, {interval_ms} ms"
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn routes_that_change_in_the_middle_of_a_round_leave_it_in_doubt() -> Outcome {
    let _on = switch(Some(Mutation::RoutesChangeMidRound));
    assert!(errors_while_growing(3, 300 * MILLISECOND)?.iter().any(|error| error.contains("-INDOUBT")));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_round_that_outlasts_the_drain_of_its_acceptors_is_prepared_again() -> Outcome {
    let doubts = || -> Outcome<usize> {
        let mut count = 0;
        for interval_ms in [100, 150, 200, 300, 700] {
            let mut world = founder_of(5);
            world.long_commands.arguments_max = Some(4);
            world.long_commands.fixed_duration = Some(250 * MILLISECOND);
            let errors = errors_of(world, interval_ms * MILLISECOND, &["BITFIELD b# INCRBY u32 0 1", "INCR shared"])?;
            count += errors.iter().filter(|error| error.contains("-INDOUBT")).count();
        }
        Ok(count)
    };
    assert_eq!(doubts()?, 0);
    let _on = switch(Some(Mutation::WithheldRenewalIgnored));
    assert_ne!(doubts()?, 0);
    Ok(())
}

#[test]
fn writes_that_wait_for_the_log_are_committed_before_the_first_peer_counts() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.start(0);
    world.run_to("the start", |world| world.unsettled(1).is_none())?;
    let client = world.client(0, 0);
    world.push_and_trim(0, 0..100)?;
    world.machines[0].slow_disk = (world.now + 3 * SECOND, 400 * MILLISECOND);
    // The checkpoint of another list fills the log's buffers.
    world.begin(0, &format!("RPUSH {{k}}other{}", " 1".repeat(1000)));
    world.run_to_count(Metric::PagesWritten, world.count(Metric::PagesWritten))?;
    world.say(client, &format!("RPUSH k {}", "x".repeat(200)));
    world.start(1);
    assert_eq!(world.receive(client, 1), [":101"]);
    Ok(())
}

#[test]
fn some_seeds_have_a_first_join_with_faults_and_some_without() {
    let shapes = (1..=1_000).map(|seed| World::draw_shape(seed, &Options::whole_nodes())).filter(Shape::has_first_join);
    let are_healthy: Vec<bool> = shapes.map(|shape| shape.kinds.is_empty()).collect();
    assert!(are_healthy.contains(&true) && are_healthy.contains(&false), "{are_healthy:?}");
}
