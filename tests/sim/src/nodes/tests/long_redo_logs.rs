//! Sorted sets with scattered writes, whose redo logs have segments.

use annulus::node::telemetry::metrics::Metric;
use annulus_object::mutation::{Mutation, switch};

use super::connections::Client;
use super::scripted::{Outcome, three_nodes};
use crate::Options;
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::shape::Shape;
use crate::nodes::working_memory::WorkingMemory;
use crate::nodes::{TREE_SEEDS, World};
use crate::versions::RollingUpgrade;

const MEMBERS: usize = 1500;

/// Clients that add 1 to the scores of members all over the sorted set `k`.
struct Players {
    clients: Vec<Client>,
    sent: Vec<usize>,
    acknowledged: usize,
}

impl Players {
    fn on(world: &mut World, nodes: &[usize]) -> Self {
        let clients = nodes.iter().map(|node| world.client(*node, 0)).collect();
        Self { clients, sent: vec![0; nodes.len()], acknowledged: 0 }
    }

    fn send(&mut self, world: &mut World, at: usize) {
        let member = self.sent.iter().sum::<usize>() * 7919 % MEMBERS;
        world.say(self.clients[at], &format!("ZINCRBY k 1 m{member}"));
        self.sent[at] += 1;
    }

    /// Each client sends one command after the other, until `count` more have succeeded.
    fn play(&mut self, world: &mut World, count: usize) -> Outcome {
        let end = self.acknowledged + count;
        (0..self.clients.len().min(count)).for_each(|at| self.send(world, at));
        world.run_to("all replies", |world| {
            for at in 0..self.clients.len() {
                let Some(reply) = world.replies(self.clients[at]).pop() else { continue };
                assert!(reply.starts_with('$'), "{reply}");
                self.acknowledged += 1;
                if self.sent.iter().sum::<usize>() < end {
                    self.send(world, at);
                }
            }
            self.acknowledged == end
        })
    }
}

fn with_sorted_set(mut world: World) -> Outcome<World> {
    world.machines.iter_mut().for_each(|machine| machine.sizes.cache_bytes = 1 << 20);
    world.found()?;
    (0..world.machines.len()).try_for_each(|node| world.script(node, "CONFIG SET page-size 256").map(drop))?;
    for first in (0..MEMBERS).step_by(100) {
        let members: String = (first..first + 100).map(|member| format!(" 0 m{member}")).collect();
        world.script(0, &format!("ZADD k{members}"))?;
    }
    Ok(world)
}

fn founded(nodes: usize) -> Outcome<World> {
    with_sorted_set(World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() }))
}

impl World {
    fn expect_total(&mut self, node: usize, total: usize) -> Outcome {
        let client = self.client(node, 0);
        let scores = self.ask_last(client, "ZRANGE k 0 -1 WITHSCORES");
        let scores: Vec<usize> = scores.split(' ').filter_map(|word| word.parse().ok()).collect();
        assert_eq!((scores.len(), scores.iter().sum()), (MEMBERS, total));
        Ok(())
    }

    fn settled_count(&mut self, metric: Metric) -> u64 {
        self.run_for(100 * MILLISECOND);
        self.count(metric)
    }

    fn await_long_logs(&mut self, count: u64) -> Outcome {
        let on_node = |world: &World, node| world.node(node).metrics.sum(Metric::LongRedoLogs);
        let counted = |world: &mut World| (0..world.machines.len()).map(|node| on_node(world, node)).sum::<u64>();
        self.run_to(&format!("{count} long logs"), |world| counted(world) == count)
    }
}

#[test]
#[ignore = "slow"]
fn scattered_writes_store_few_pages_and_survive_a_power_loss() -> Outcome {
    for nodes in [1, 3] {
        let all = Vec::from_iter(0..nodes);
        let play = |log_size: &str| -> Outcome<(World, u64)> {
            let (mut world, setting) = (founded(nodes)?, format!("CONFIG SET redo-log-size {log_size}"));
            all.iter().try_for_each(|node| world.script(*node, &setting).map(drop))?;
            let before = world.settled_count(Metric::PagesWritten);
            Players::on(&mut world, &all).play(&mut world, 1500)?;
            let pages = world.settled_count(Metric::PagesWritten) - before;
            Ok((world, pages))
        };
        let ((mut world, pages), (_, with_short_log)) = (play("1mb")?, play("0")?);
        assert!(pages < with_short_log / 2, "{pages} pages on {nodes} nodes, and {with_short_log} with a short log");
        all.iter().for_each(|node| world.lose_power(*node));
        world.heal()?;
        world.expect_total(nodes - 1, 1500)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn each_writer_stores_its_own_segments() -> Outcome {
    let mut world = founded(3)?;
    let mut players = Players::on(&mut world, &[0, 1, 2].repeat(16));
    players.play(&mut world, 500)?;
    let written = |world: &World| [0, 1, 2].map(|node| world.node(node).metrics.sum(Metric::SegmentsWritten));
    let before = written(&world);
    players.play(&mut world, 1500)?;
    assert!(before.into_iter().zip(written(&world)).all(|(before, after)| after > before + 5), "{before:?}");
    world.expect_total(0, 2000)
}

#[test]
#[ignore = "slow"]
fn transactions_change_a_tree_with_a_long_log() -> Outcome {
    for nodes in [1, 3] {
        let mut world = founded(nodes)?;
        let mut players = Players::on(&mut world, &Vec::from_iter(0..nodes));
        for round in 0..20 {
            players.play(&mut world, 50)?;
            let client = world.client(round % nodes, 0);
            let reply = world.ask_last(client, &format!("MULTI; ZINCRBY k 1 m{}; INCR rounds; EXEC", 73 * round));
            assert!(reply.contains(&format!(":{}", round + 1)), "{reply}");
        }
        assert!(world.settled_count(Metric::SegmentsWritten) > 0);
        (0..nodes).for_each(|node| world.lose_power(node));
        world.heal()?;
        world.expect_total(0, 1020)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_log_of_an_idle_tree_becomes_short_also_after_a_restart() -> Outcome {
    for (nodes, restarts) in [(1, false), (1, true), (3, false), (3, true)] {
        let mut world = founded(nodes)?;
        let mut players = Players::on(&mut world, &[nodes - 1]);
        while world.count(Metric::LongRedoLogs) == 0 {
            players.play(&mut world, 100)?;
            world.run_for(SECOND / 2);
        }
        if restarts {
            (0..nodes).for_each(|node| world.stop(node, MILLISECOND));
            world.heal()?;
            world.await_long_logs(1)?;
        }
        world.await_long_logs(0)?;
        world.expect_total(0, players.acknowledged)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_setting_ends_a_long_log_under_load() -> Outcome {
    let mut world = founded(3)?;
    let mut players = Players::on(&mut world, &[0, 1, 2]);
    players.play(&mut world, 600)?;
    (0..3).try_for_each(|node| world.script(node, "CONFIG SET redo-log-size 0").map(drop))?;
    players.play(&mut world, 300)?;
    let segments = world.settled_count(Metric::SegmentsWritten);
    players.play(&mut world, 100)?;
    assert!(segments > 0 && world.settled_count(Metric::SegmentsWritten) == segments);
    world.expect_total(0, 1000)
}

/// The fewest commands that the client of any of five nodes gets done, of 3,000.
fn least_share() -> Outcome<usize> {
    let mut world = founded(5)?;
    let (replicas, others) = (world.replicas_of("k"), 0..5);
    let others = others.filter(|node| !replicas.contains(node));
    // The replicas fill a segment in each round.
    let nodes: Vec<usize> = others.chain(replicas.repeat(12)).collect();
    let mut players = Players::on(&mut world, &nodes);
    players.play(&mut world, 3000)?;
    world.expect_total(0, 3000)?;
    Ok(players.sent[0].min(players.sent[1]))
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_copy_follows_a_busy_log() -> Outcome {
    let share = least_share()?;
    let _switched = switch(Some(Mutation::SegmentFetchEndsRound));
    let starved = std::panic::catch_unwind(least_share).map_or(0, Result::unwrap_or_default);
    assert!(share >= 10 && starved < share / 2, "{share} commands, and {starved} with the bug");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_busy_tree_answers_within_a_second_after_its_first_acceptor_is_killed() -> Outcome {
    let mut world = founded(3)?;
    let replicas = world.replicas_of("k");
    Players::on(&mut world, &[replicas[0]; 8]).play(&mut world, 1000)?;
    world.crash(replicas[0], 60 * SECOND, true);
    let began = world.now;
    let mut players = Players::on(&mut world, &replicas[1..]);
    players.play(&mut world, 2)?;
    assert!(world.now - began < SECOND);
    players.play(&mut world, 500)?;
    world.expect_total(replicas[1], 1502)
}

#[test]
#[ignore = "slow"]
fn a_log_stays_short_until_the_last_upgrade() {
    let segments = || -> Outcome<u64> {
        let mut world = World::scripted(three_nodes());
        world.upgrade = RollingUpgrade::with_one_older(3, 2, 9);
        let mut world = with_sorted_set(world)?;
        Players::on(&mut world, &[0, 1]).play(&mut world, 100)?;
        Ok(world.settled_count(Metric::SegmentsWritten))
    };
    assert_eq!(segments().unwrap(), 0);
    let _switched = switch(Some(Mutation::LongLogBesideOldMember));
    assert!(!std::panic::catch_unwind(segments).is_ok_and(|written| written.is_ok_and(|count| count == 0)));
}

#[test]
#[ignore = "slow"]
fn seeds_with_large_collections_are_clean() {
    let segments = TREE_SEEDS.take(12).map(|seed| {
        let mut world = World::with_trees(seed, &Options::whole_nodes());
        world.working_memory = WorkingMemory::draw(seed);
        assert_eq!(world.run().and_then(|()| world.check_working_memory()).err(), None, "seed {seed}");
        world.count(Metric::SegmentsWritten)
    });
    assert!(segments.sum::<u64>() > 0);
}
