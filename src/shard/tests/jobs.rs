//! The executor of jobs on a real core: order, deadlines, cancellation and the time budget.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::{Cluster, STOPWATCH_NS};
use crate::commands::table;
use crate::shard::execution::request::Request;
use crate::shard::jobs::io::{Gathered, Io, Part};
use crate::shard::jobs::{Concurrent, Jobs};

/// What the jobs of a test have done, in order.
#[derive(Clone, Default)]
struct Log(Rc<RefCell<Vec<String>>>);

impl Log {
    fn add(&self, text: impl ToString) {
        self.0.borrow_mut().push(text.to_string());
    }

    fn take(&self) -> Vec<String> {
        self.0.take()
    }
}

fn jobs(node: &mut Cluster) -> &mut Jobs {
    &mut node.cores[0].shard.core.jobs
}

fn spawn<F: Future<Output = ()> + 'static>(node: &mut Cluster, log: &Log, job: impl FnOnce(Io, Log) -> F) {
    let future = job(jobs(node).io(), log.clone());
    jobs(node).spawn("test", future);
}

fn dbsize_of(core: u16) -> Part {
    Part::local(core, &Request::internal(table::lookup(b"dbsize").unwrap(), &[b"DBSIZE"]))
}

#[test]
fn jobs_run_in_the_order_in_which_they_become_ready() {
    let mut node = Cluster::new(1, 0);
    let log = Log::default();
    let mut senders = Vec::new();
    for name in ["a", "b", "c"] {
        let (sender, receiver) = jobs(&mut node).io().channel::<u8>();
        senders.push(sender);
        spawn(&mut node, &log, async move |_, log| {
            log.add(name);
            let value = receiver.await;
            log.add(format!("{name}{value}"));
        });
    }
    node.turn(0);
    assert_eq!(log.take(), ["a", "b", "c"]);
    for (value, sender) in (1..).zip(senders.into_iter().rev()) {
        sender.send(value);
    }
    node.turn(0);
    assert_eq!(log.take(), ["c1", "b2", "a3"]);
    assert!(jobs(&mut node).is_empty());
}

#[test]
fn replies_have_the_order_of_their_commands() {
    let mut node = Cluster::new(2, 0);
    let client = node.connect(0);
    node.expect(client, &format!("SET {} v", super::key_of(1, 0)), &["+OK|"]);
    let log = Log::default();
    spawn(&mut node, &log, async |io, log| {
        assert!(io.send_all(Vec::new()).await.is_empty());
        // This core answers first.
        for reply in io.send_all(vec![dbsize_of(1), dbsize_of(0)]).await {
            log.add(reply.escape_ascii());
        }
    });
    node.settle();
    assert_eq!(log.take(), [r":1\r\n", r":0\r\n"]);
}

#[test]
fn a_deadline_cancels_the_work_and_its_late_reply_is_discarded() {
    let mut node = Cluster::new(2, 0);
    let log = Log::default();
    spawn(&mut node, &log, async |io, log| {
        let deadline_us = io.view().now_us() + 20_000;
        let reply = io.until(deadline_us, io.send(dbsize_of(1))).await;
        log.add(format!("{reply:?} {} µs late", io.view().now_us() - deadline_us));
    });
    node.turns(0, 3);
    let sleep = node.cores[0].shard.sleep_at_most();
    assert!(!sleep.is_zero() && sleep < Duration::from_millis(20), "the core sleeps for {sleep:?}");
    node.turns(0, 30);
    assert_eq!(log.take(), ["None 0 µs late"]);
    node.settle();
    assert!(jobs(&mut node).is_empty() && node.cores[0].shard.routing.is_idle());
}

#[test]
fn a_job_that_ends_in_time_leaves_no_timer() {
    let mut node = Cluster::new(1, 0);
    let log = Log::default();
    spawn(&mut node, &log, async |io, log| {
        let reply = io.until(io.view().now_us() + 1_000_000, io.send(dbsize_of(0))).await;
        log.add(reply.is_some());
        std::future::pending::<()>().await;
    });
    node.turns(0, 3);
    assert_eq!(log.take(), ["true"]);
    assert_eq!(jobs(&mut node).next_due_us(), None);
}

#[test]
fn jobs_beyond_the_time_budget_run_in_the_next_iteration() {
    let mut node = Cluster::new(1, 0);
    let log = Log::default();
    let mut senders = Vec::new();
    for name in ["a", "b", "c"] {
        let (sender, receiver) = jobs(&mut node).io().channel::<()>();
        senders.push(sender);
        spawn(&mut node, &log, async move |_, log| {
            receiver.await;
            STOPWATCH_NS.set(STOPWATCH_NS.get() + 600_000);
            log.add(name);
        });
    }
    node.turn(0);
    senders.into_iter().for_each(|sender| sender.send(()));
    node.turn(0);
    assert_eq!(log.take(), ["a", "b"]);
    assert_eq!(node.cores[0].shard.sleep_at_most(), Duration::ZERO);
    node.turn(0);
    assert_eq!(log.take(), ["c"]);
}

#[test]
fn a_job_sends_its_first_requests_before_the_next_command_runs() {
    let mut node = Cluster::new(2, 1 << 20);
    let client = node.connect(0);
    for core in [0, 1] {
        let key = super::key_of(core, 0);
        node.expect(client, &format!("SET {key} earlier"), &["+OK|"]);
        let replies = node.ask(client, &format!("DYN.ADMIN KEY {key}; SET {key} later"));
        assert!(replies[0].contains("earlier") && !replies[0].contains("later"), "{replies:?}");
    }
}

#[test]
fn jobs_that_wait_for_nothing_do_not_pile_up() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    let replies = node.ask(client, &"DYN.ADMIN SLOW;".repeat(2 * crate::limits::SURVEYS_MAX));
    assert_eq!(replies.iter().filter(|reply| reply.starts_with('*')).count(), 2 * crate::limits::SURVEYS_MAX);
}

#[test]
fn replies_keep_the_time_at_which_they_came() {
    let mut node = Cluster::new(1, 0);
    let log = Log::default();
    let (sender, receiver) = jobs(&mut node).io().channel::<Gathered>();
    spawn(&mut node, &log, async |_, log| log.add(receiver.await.ended_us));
    node.turn(0);
    let core = &node.cores[0].shard.core;
    let came_us = core.precise_ns() / 1000;
    core.answer_job(sender, Vec::new());
    node.turn(0);
    assert_eq!(log.take(), [came_us.to_string()]);
}

#[test]
fn a_job_may_learn_that_its_sender_was_dropped() {
    let mut node = Cluster::new(1, 0);
    let log = Log::default();
    let (sender, receiver) = jobs(&mut node).io().channel::<u8>();
    spawn(&mut node, &log, async |_, log| log.add(format!("{:?}", receiver.unless_dropped().await)));
    node.turn(0);
    assert!(log.take().is_empty());
    drop(sender);
    node.turn(0);
    assert_eq!(log.take(), ["None"]);
}

#[test]
#[should_panic(expected = "the core answers every call")]
fn a_call_without_an_answer_is_a_bug() {
    let mut node = Cluster::new(1, 0);
    let (_, receiver) = jobs(&mut node).io().channel::<u8>();
    spawn(&mut node, &Log::default(), async |_, log| log.add(receiver.await));
    node.turn(0);
}

#[test]
fn concurrent_work_ends_in_the_order_of_its_results() {
    let mut node = Cluster::new(1, 0);
    let log = Log::default();
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..3).map(|_| jobs(&mut node).io().channel::<usize>()).unzip();
    spawn(&mut node, &log, async |_, log| {
        let mut work = Concurrent::new();
        receivers.into_iter().for_each(|receiver| work.push(receiver));
        while let Some(number) = work.next().await {
            log.add(number);
        }
    });
    for (number, sender) in senders.into_iter().enumerate().rev() {
        sender.send(number);
        node.turn(0);
        assert_eq!(log.take(), [number.to_string()]);
    }
    assert!(jobs(&mut node).is_empty());
}
