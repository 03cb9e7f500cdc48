//! Random commands on one hash against a model, while time passes and nodes lose power.
//!
//! All expiries are multiples of a period, and a pipeline runs within one period. So the model knows what has expired.

use std::collections::BTreeMap;

use super::super::connections::bulk;
use super::super::scripted::three_nodes;
use crate::clock::MILLISECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::seeds::{Consumer, Random};

const PERIOD_MS: u64 = 2000;
const PIPELINES: usize = 50;

/// The live fields with their values, and the key's own expiry.
#[derive(Debug, Clone, Default)]
struct Model {
    fields: BTreeMap<usize, (u64, Option<u64>)>,
    expiry: Option<u64>,
}

fn integer(number: impl ToString) -> String {
    format!(":{}", number.to_string())
}

fn instant(expiry: Option<u64>) -> String {
    expiry.map_or(integer(-1), integer)
}

fn list(replies: &[String]) -> String {
    format!("*{} {}", replies.len(), replies.join(" "))
}

impl Model {
    fn expire(&mut self, now_ms: u64) {
        let has_passed = |expiry: Option<u64>| expiry.is_some_and(|at_ms| at_ms <= now_ms);
        self.fields.retain(|_, (_, expiry)| !has_passed(*expiry));
        if self.fields.is_empty() || has_passed(self.expiry) {
            *self = Self::default();
        }
    }

    /// Draws a command on some of `labels` fields, and applies it. Returns it with its reply.
    fn step(&mut self, random: &mut Random, labels: usize, now_ms: u64) -> (String, String) {
        let at_ms = (now_ms / PERIOD_MS + random.below(5)) * PERIOD_MS;
        let most = if random.one_in(3) { 2 * labels } else { 2 };
        let fields: Vec<usize> = (0..=random.index(most)).map(|_| random.index(labels)).collect();
        let step = match random.index(3) {
            0 => self.on_key(random, fields[0], at_ms),
            1 => self.set(random, &fields, at_ms),
            _ => self.on_each(random, &fields, at_ms, now_ms),
        };
        self.expire(now_ms);
        step
    }

    fn on_key(&mut self, random: &mut Random, field: usize, at_ms: u64) -> (String, String) {
        let exists = !self.fields.is_empty();
        match random.index(8) {
            0 => {
                self.expiry = Some(at_ms + PERIOD_MS);
                (format!("PEXPIREAT k {}", at_ms + PERIOD_MS), integer(u8::from(exists)))
            }
            1 => ("PERSIST k".into(), integer(u8::from(self.expiry.take().is_some()))),
            2 => ("PEXPIRETIME k".into(), if exists { instant(self.expiry) } else { integer(-2) }),
            3 => ("HLEN k".into(), integer(self.fields.len())),
            4 => ("EXISTS k".into(), integer(u8::from(exists))),
            5 => (format!("HDEL k {field}"), integer(u8::from(self.fields.remove(&field).is_some()))),
            _ => {
                let (value, _) = self.fields.entry(field).or_default();
                *value += 1;
                (format!("HINCRBY k {field} 1"), integer(*value))
            }
        }
    }

    fn set(&mut self, random: &mut Random, fields: &[usize], at_ms: u64) -> (String, String) {
        let (kind, value, before) = (random.index(5).min(2), random.below(100), self.fields.len());
        let mut pairs = String::new();
        for field in fields {
            let old = self.fields.get(field).and_then(|(_, expiry)| *expiry);
            self.fields.insert(*field, (value, [None, old, Some(at_ms)][kind]));
            pairs += &format!(" {field} {value}");
        }
        match kind {
            0 => (format!("HSET k{pairs}"), integer(self.fields.len() - before)),
            1 => (format!("HSETEX k KEEPTTL FIELDS {}{pairs}", fields.len()), integer(1)),
            _ => (format!("HSETEX k PXAT {at_ms} FIELDS {}{pairs}", fields.len()), integer(1)),
        }
    }

    fn on_each(&mut self, random: &mut Random, fields: &[usize], at_ms: u64, now_ms: u64) -> (String, String) {
        let forms =
            ["HPEXPIREAT k @", "HPEXPIREAT k @ LT", "HPERSIST k", "HPEXPIRETIME k", "HGETEX k PXAT @", "HGETDEL k"];
        let form = *random.pick(&forms);
        let mut command = format!("{} FIELDS {}", form.replace('@', &at_ms.to_string()), fields.len());
        let mut replies = Vec::new();
        for field in fields {
            command += &format!(" {field}");
            let Some((value, old)) = self.fields.remove(field) else {
                replies.push(if form.starts_with("HGET") { "$-1".into() } else { integer(-2) });
                continue;
            };
            let (reply, new) = match form {
                "HPERSIST k" => (integer(if old.is_some() { 1 } else { -1 }), None),
                "HPEXPIRETIME k" => (instant(old), old),
                "HGETEX k PXAT @" => (bulk(&value.to_string()), Some(at_ms)),
                "HGETDEL k" => (bulk(&value.to_string()), Some(0)),
                "HPEXPIREAT k @ LT" if old.is_some_and(|old_ms| old_ms <= at_ms) => (integer(0), old),
                _ => (integer(if at_ms <= now_ms { 2 } else { 1 }), Some(at_ms)),
            };
            replies.push(reply);
            if new.is_none_or(|new_ms| new_ms > now_ms) {
                self.fields.insert(*field, (value, new));
            }
        }
        (command, list(&replies))
    }

    /// Draws some commands, as a pipeline, a transaction or a script. Returns them with the ends of their last replies.
    fn pipeline(&mut self, random: &mut Random, labels: usize, now_ms: u64) -> (String, Vec<String>) {
        let before = self.clone();
        let (commands, replies): (Vec<_>, Vec<_>) =
            (0..=random.index(6)).map(|_| self.step(random, labels, now_ms)).unzip();
        let calls: Vec<_> = commands.iter().map(|it| format!("redis.call('{}')", it.replace(' ', "','"))).collect();
        let commands = commands.join("; ");
        match random.index(8) {
            0 => (format!("MULTI; {commands}; EXEC"), vec![list(&replies)]),
            1 => (format!("MULTI; INCR other; {commands}; EXEC"), vec![replies.join(" ")]),
            2 => (format!("EVAL return{{{}}} 1 k", calls.join(",")), vec![list(&replies)]),
            3 => {
                *self = before;
                (format!("EVAL {}error('undone') 1 k", calls.concat()), Vec::new())
            }
            4 => (format!("RENAME k moved; RENAME moved k; {commands}"), replies),
            _ => (commands, replies),
        }
    }
}

fn compare(seed: u64, nodes: usize, labels: usize) {
    let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
    world.found().unwrap();
    let (mut random, mut model) = (Random::new(seed, Consumer::Workload, 0), Model::default());
    let clock = |world: &World| world.machines[0].clock.read(world.now).unix_ms;
    for _ in 0..PIPELINES {
        if random.one_in(16) {
            world.lose_power(random.index(nodes));
            world.mend().unwrap();
        }
        let phase_ms = clock(&world) % PERIOD_MS;
        if phase_ms > PERIOD_MS / 2 || random.one_in(6) {
            world.run_for((PERIOD_MS - phase_ms) * MILLISECOND);
        }
        let (client, now_ms) = (world.client(random.index(nodes), 0), clock(&world));
        model.expire(now_ms);
        let (commands, expected) = model.pipeline(&mut random, labels, now_ms);
        let mut replies = world.ask(client, &format!("{commands}; HGETALL k"));
        assert_eq!(clock(&world) / PERIOD_MS, now_ms / PERIOD_MS, "seed {seed}: the pipeline is too slow");
        let numbers: Vec<u64> = replies.pop().unwrap().split(' ').filter_map(|word| word.parse().ok()).collect();
        for (reply, expected) in replies.iter().rev().zip(expected.iter().rev()) {
            assert!(reply.ends_with(expected), "seed {seed}: {reply} instead of {expected} in {commands}");
        }
        let mut found = numbers.as_chunks::<2>().0.to_vec();
        found.sort_unstable();
        let fields = model.fields.iter().map(|(field, (value, _))| [*field as u64, *value]);
        assert_eq!(found, Vec::from_iter(fields), "seed {seed}, after {commands}");
        world.close_client(client);
    }
}

#[test]
fn a_standalone_node_agrees_with_the_model() {
    (1..).zip([2, 3, 8, 20, 60]).for_each(|(seed, labels)| compare(seed, 1, labels));
}

#[test]
#[ignore = "slow"]
fn a_cluster_agrees_with_the_model() {
    (11..).zip([3, 20]).for_each(|(seed, labels)| compare(seed, 3, labels));
}
