//! Executions of DYN.TRACE and of the DYN.ADMIN subcommands that ask all members.

use annulus::node::telemetry::metrics::Metric;

use super::scripted::{LASTING, Outcome, three_nodes};
use crate::Options;
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::machine::node_id;
use crate::nodes::shape::Shape;

/// The plain values of all fields of a reply that have this name; `-` for null.
fn column<'a>(reply: &'a str, name: &str) -> Vec<&'a str> {
    let value = |rest: &'a str| {
        let (head, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        match head.split_at(1) {
            (":", number) => Some(number),
            ("$", length) => Some(length.parse().map_or("-", |length: usize| &rest[..length])),
            _ => None,
        }
    };
    reply.split(&format!("${} {name} ", name.len())).skip(1).filter_map(value).collect()
}

fn number(reply: &str, name: &str, row: usize) -> u64 {
    column(reply, name)[row].parse().expect(reply)
}

/// Five nodes of two cores: the replicas of `k`, and a node that is none.
fn five_nodes() -> Outcome<(World, [usize; 3], usize)> {
    let mut world = World::scripted(Shape { founders: 5, machines: 5, ..three_nodes() });
    world.machines.iter_mut().for_each(|machine| machine.cores = 2);
    world.found()?;
    let replicas: [usize; 3] = world.replicas_of("k").try_into().expect("three replicas");
    Ok((world, replicas, (0..5).find(|node| !replicas.contains(node)).expect("five nodes")))
}

#[test]
fn a_trace_shows_the_slow_disk_behind_a_forward() -> Outcome {
    let (mut world, replicas, other) = five_nodes()?;
    world.script(other, "DYN.TRACE SET k warm")?;
    world.machines[replicas[2]].slow_disk = (LASTING, 40 * MILLISECOND);
    // The other replicas must begin to record before the forwarded write reaches them.
    for replica in &replicas[1..] {
        let link = &mut world.network.links[replicas[0]][*replica];
        (link.slow_until, link.slow_delay) = (LASTING, 2 * MILLISECOND);
    }
    let trace = world.script(other, "DYN.CONSISTENCY W 3; DYN.TRACE SET k v")?;
    let (steps, depths, nodes) = (column(&trace, "step"), column(&trace, "depth"), column(&trace, "node"));
    let forward = steps.iter().position(|step| *step == "forward").expect(&trace);
    let mut within: Vec<_> =
        steps.iter().zip(&depths).skip(forward + 1).map(|(step, depth)| format!("{depth} {step}")).collect();
    within.sort();
    assert_eq!(within, ["1 disk", "1 write", "1 write", "2 disk", "2 disk"], "{trace}");
    for row in (0..steps.len()).filter(|row| steps[*row] == "disk") {
        let is_slow = nodes[row] == node_id(replicas[2]).to_string();
        assert_eq!(number(&trace, "duration_us", row) >= 20 * MILLISECOND, is_slow, "{trace}");
    }
    assert!((20 * MILLISECOND..number(&trace, "total_us", 0)).contains(&number(&trace, "remote_us", forward)));
    for node in replicas.into_iter().chain([other]) {
        let round = world.script(node, "DEL k; DYN.TRACE INCR k")?;
        let count = |step| column(&round, "step").into_iter().filter(|other| *other == step).count();
        assert!(round.contains("reply :1 ") && column(&round, "key_was_busy") == ["0"], "{round}");
        assert_eq!((count("accept"), count("disk")), (2, 3), "{round}");
    }
    let read = world.script(replicas[1], "DYN.TRACE GET k")?;
    assert!(column(&read, "reply") == ["1"] && column(&read, "step").contains(&"read"), "{read}");
    Ok(())
}

#[test]
fn a_trace_keeps_the_order_the_rights_and_the_doubt_of_its_command() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    assert_eq!(world.script(first, "SELECT 2; SET k 5; DYN.TRACE INCR k; DYN.TRACE APPEND k 0; GET k")?, "$2 60");
    assert_eq!(column(&world.script(second, "INCR new; DYN.ADMIN KEY new")?, "type").first(), Some(&"string"));
    world.script(first, "ACL SETUSER app on >one %R~k +@all")?;
    for (commands, error) in [
        ("AUTH app one; DYN.TRACE SET k v", "-NOPERM"),
        ("AUTH app one; DYN.TRACE GET other", "-NOPERM"),
        ("AUTH app one; DYN.ADMIN KEY other", "-NOPERM"),
        ("DYN.TRACE GET k k", "-ERR wrong number"),
        ("DYN.TRACE DEL k other", "-ERR DYN.TRACE takes"),
        ("DYN.TRACE BLPOP k 0", "-ERR DYN.TRACE takes"),
        ("DYN.TRACE DYN.TRACE GET k", "-ERR DYN.TRACE takes"),
        ("WATCH k; DYN.TRACE GET k", "-ERR DYN.TRACE is not"),
        ("DYN.ADMIN TOP 901", "-ERR the period"),
        ("report \"Moves\" k", "-ERR unknown command"),
    ] {
        let reply = world.try_script(first, commands)?;
        assert!(reply.starts_with(error), "{commands}: {reply}");
    }
    assert_eq!(world.script(first, "DYN.TRACE SET k v; WAIT 1 0")?, ":1");
    [second, third].into_iter().for_each(|node| world.machines[node].slow_disk = (LASTING, 60 * SECOND));
    assert_eq!(world.try_script(first, "DYN.TRACE SET k w; WAIT 1 0")?, ":0");
    Ok(())
}

#[test]
fn key_shows_a_hint_and_then_equal_replicas_from_disk() -> Outcome {
    let (mut world, replicas, other) = five_nodes()?;
    world.crash(replicas[2], 5 * SECOND, false);
    world.script(replicas[0], "SET k <v>")?;
    world.run_to_count(Metric::HintsKept, 0)?;
    let reply = world.script(other, "DYN.ADMIN KEY k")?;
    assert_eq!(column(&reply, "role"), ["replica", "replica", "replica", "fallback"], "{reply}");
    assert_eq!(column(&reply, "holds"), ["value", "value", "-", "value"]);
    assert_eq!(column(&reply, "hint_for")[3], node_id(replicas[2]).to_string());
    assert_eq!((column(&reply, "state")[2], column(&reply, "agree")[0]), ("silent", "-"));
    world.heal()?;
    world.machines[replicas[0]].sizes.hot_log_bytes = 0;
    world.lose_power(replicas[0]);
    world.heal()?;
    world.run_until(world.now + 3 * SECOND)?;
    let reads = world.count(Metric::RecordReads);
    let reply = world.script(other, "DYN.ADMIN KEY k")?;
    assert!(column(&reply, "agree") == ["1"] && reply.matches("<v>").count() == 3, "{reply}");
    world.run_to_count(Metric::RecordReads, reads)
}

#[test]
fn load_and_slow_requests_of_another_node_are_shown_and_a_silent_one_is_not_zero() -> Outcome {
    let (mut world, _) = World::founded(three_nodes(), "k")?;
    world.script(0, "ACL SETUSER app on >one ~k +@all")?;
    world.machines[1].slow_disk = (LASTING, 100 * MILLISECOND);
    world.script(1, "DYN.CONSISTENCY W 3; SET k v; SET secret v")?;
    world.script(1, &["GET k; GET secret"; 600].join("; "))?;
    world.run_until(world.now + 1100 * MILLISECOND)?;
    for survey in ["DYN.ADMIN SLOW", "DYN.ADMIN HOTKEYS CLUSTER"] {
        let (all, own) = (world.script(0, survey)?, world.script(0, &format!("AUTH app one; {survey}"))?);
        assert!(
            all.contains("secret") && column(&own, "key").contains(&"k") && !own.contains("secret"),
            "{all}\n{own}"
        );
    }
    let slow = world.script(0, "DYN.ADMIN SLOW")?;
    assert!(column(&slow, "command")[0] == "SET" && number(&slow, "duration_us", 0) >= 50 * MILLISECOND, "{slow}");
    world.network.links[2][0].clogged_until = LASTING;
    let (began, top) = (world.now, world.script(0, "DYN.ADMIN TOP 60")?);
    assert!(world.now - began < 600 * MILLISECOND);
    assert_eq!(column(&top, "state"), ["ok", "ok", "silent"]);
    // The rows are the cluster and then its nodes.
    assert_eq!((&column(&top, "requests")[2..4], column(&top, "keys")[3]), (&["1205", "-"][..], "-"));
    assert!(column(&top, "p999_us")[1] == "-" && number(&top, "p999_us", 2) >= 40 * MILLISECOND, "{top}");
    let history = world.script(0, &format!("DYN.ADMIN TOP HISTORY 120 {}", node_id(1)))?;
    let requests = column(&history, "requests");
    assert_eq!((requests.len(), requests[0]), (60, "-"));
    assert_eq!(requests.iter().filter_map(|count| count.parse::<u64>().ok()).sum::<u64>(), 1205);
    Ok(())
}

#[test]
fn moves_follow_a_join() -> Outcome {
    let (mut world, _) = World::founded(Shape { machines: 4, partitions: 16, ..three_nodes() }, "k")?;
    world.write_new_keys(0);
    world.wait_for_replies()?;
    world.machines[3].slow_disk = (LASTING, SECOND);
    world.script(3, "DYN.ADMIN JOIN")?;
    world.run_to("the rebalance", |world| {
        world.machines[0].serving().is_some_and(|node| node.view.get().safety.moving > 0)
    })?;
    let moves = world.script(0, "DYN.ADMIN MOVES")?;
    assert!(column(&moves, "to").contains(&node_id(3).to_string().as_str()), "{moves}");
    assert!(number(&moves, "bytes_left", 0) > 0 && column(&moves, "waits_for").contains(&"bootstrap"), "{moves}");
    world.mend()?;
    let moves = world.script(0, "DYN.ADMIN MOVES")?;
    assert!(column(&moves, "to").is_empty() && number(&moves, "partitions_moving", 0) == 0, "{moves}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn surveys_and_traces_end_under_faults_and_change_no_reply() -> Outcome {
    let commands =
        ["ADMIN TOP", "ADMIN MOVES", "ADMIN SLOW", "ADMIN KEY ~k0", "TRACE GET ~k0", "TRACE INCR n", "TRACE SET s 1"];
    let options = Options::whole_nodes();
    let shapes = (1..).map(|seed| (seed, Shape::draw(seed, options.kinds)));
    for (seed, shape) in shapes.filter(|(_, it)| it.trees.is_none() && !it.is_cache && !it.has_collections).take(12) {
        let mut world = World::with_shape(seed, shape, &options);
        world.found()?;
        world.prepare_rollback()?;
        world.start_clients(world.shape.duration);
        world.schedule_faults();
        for (step, command) in commands.iter().cycle().take(100).enumerate() {
            if let Some(node) = world.serving_nodes().into_iter().cycle().nth(step) {
                world.begin(node, &format!("DYN.{command}"));
            }
            world.run_until(world.now + world.shape.duration / 100)?;
        }
        world.wait_for_replies()?;
        world.check_history()?;
    }
    Ok(())
}
