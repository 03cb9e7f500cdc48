//! The workload against the reference server, with random overlaps, refusals, doubts and lost connections.

use std::collections::VecDeque;
use std::time::Duration;

use super::reference::{Session, bulk};
use super::siblings::{SiblingStore, Write};
use crate::random::Random;
use crate::{ConnectionId, History, Level, Request, Statistics, Workload, WorkloadOptions, check};

const REQUESTS: usize = 400;

struct Client {
    connection: ConnectionId,
    session: Session,
    unexecuted: VecDeque<Request>,
    undelivered: VecDeque<String>,
    /// A write that has yet to reach the sibling store, with its replies.
    in_flight: Option<(Write, String)>,
}

struct Run {
    random: Random,
    workload: Workload,
    history: History,
    store: SiblingStore,
    clients: Vec<Client>,
    subscriber: ConnectionId,
    /// Writes in doubt that may still take effect.
    delayed: Vec<(Session, Request)>,
    now: Duration,
    faults: Faults,
}

/// Each chance is in thousandths.
#[derive(Debug, Clone, Copy, Default)]
struct Faults {
    /// The chance of each of a refusal and an INDOUBT. A lost connection is about as likely.
    failures: usize,
    /// The chance that a write reaches the store later than it ran, so that it may become a sibling.
    delays: usize,
    /// The chance that the server acknowledges a write and discards it.
    bugs: usize,
}

impl Run {
    fn history(seed: u64, faults: Faults) -> History {
        let options = WorkloadOptions { allows_flush: faults.delays == 0, ..WorkloadOptions::default() };
        let workload = Workload::new(seed, &options);
        let mut history = History::default();
        let clients = (0..workload.clients()).map(|number| Client::new(history.connect(number))).collect();
        let subscriber = history.connect(0);
        let (random, store, delayed, now) = (Random::new(!seed), SiblingStore::default(), Vec::new(), Duration::ZERO);
        let mut run = Self { random, workload, history, store, clients, subscriber, delayed, now, faults };
        while run.history.requests() < REQUESTS {
            run.step();
        }
        let connection = run.history.connect(0);
        let mut session = Session::default();
        for request in run.workload.final_reads(&run.history, connection) {
            let (reply, _) = run.store.run(&mut session, &request, run.now);
            run.history.send(connection, request, run.now);
            run.history.receive(connection, reply.as_bytes(), run.now);
        }
        run.history
    }

    fn step(&mut self) {
        self.now += Duration::from_micros(self.random.below(2000) as u64);
        let number = self.random.below(self.clients.len());
        let connection = self.clients[number].connection;
        if !self.delayed.is_empty() && self.random.percent(2) {
            let (mut session, request) = self.delayed.swap_remove(self.random.below(self.delayed.len()));
            if !self.is_locked(&session, &request) {
                let (_, write) = self.store.run(&mut session, &request, self.now);
                self.store.commit(&write, &mut self.random);
            }
        } else if self.history.pending(connection) == 0 {
            let requests = self.workload.next_pipeline(&self.history, connection);
            self.send(number, requests);
        } else if self.random.below(4000) < self.faults.failures {
            self.history.lose(connection);
            self.clients[number] = Client::new(self.history.connect(number));
        } else if self.random.percent(60) {
            self.execute(number);
        } else if let Some(reply) = self.clients[number].undelivered.pop_front() {
            let (head, tail) = reply.as_bytes().split_at(self.random.below(reply.len()));
            self.history.receive(connection, head, self.now);
            self.history.receive(connection, tail, self.now);
        }
    }

    fn send(&mut self, number: usize, requests: Vec<Request>) {
        for request in requests {
            self.history.send(self.clients[number].connection, request.clone(), self.now);
            self.clients[number].unexecuted.push_back(request);
        }
    }

    /// Exact commands on one key run one after the other.
    fn is_locked(&self, session: &Session, request: &Request) -> bool {
        let mut in_flight = self.clients.iter().filter_map(|client| client.in_flight.as_ref());
        in_flight.any(|(write, _)| write.blocks(session, request))
    }

    fn execute(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if let Some((write, replies)) = client.in_flight.take() {
            self.store.commit(&write, &mut self.random);
            match self.store.second_write(&write).filter(|_| self.random.percent(50)) {
                Some(second) => client.in_flight = Some((second, replies)),
                None => client.undelivered.push_back(replies),
            }
            return;
        }
        let client = &self.clients[number];
        if client.unexecuted.front().is_some_and(|request| !self.is_locked(&client.session, request)) {
            self.execute_next(number);
        }
    }

    fn execute_next(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let request = client.unexecuted.pop_front().unwrap();
        let name = request.commands[0][0].as_slice();
        let may_fail = !matches!(name, b"SELECT" | b"WATCH" | b"PUBLISH");
        let (reply, write) = if may_fail && self.random.below(1000) < self.faults.failures {
            ("-NOQUORUM 1 of 2\r\n".to_owned(), Write::default())
        } else if may_fail && self.random.below(1000) < self.faults.failures {
            self.delayed.extend(self.random.percent(60).then(|| (client.session.clone(), request.clone())));
            ("-INDOUBT 1 of 2\r\n".to_owned(), Write::default())
        } else {
            self.store.run(&mut client.session, &request, self.now)
        };
        let mut replies = String::new();
        if name == b"MULTI" {
            client.session.unwatch();
            replies = "+OK\r\n".to_owned() + &"+QUEUED\r\n".repeat(request.commands.len() - 2);
        }
        if self.random.below(1000) < self.faults.delays {
            client.in_flight = Some((write, replies + &reply));
        } else {
            if self.random.below(1000) >= self.faults.bugs {
                self.store.commit(&write, &mut self.random);
            }
            client.undelivered.push_back(replies + &reply);
        }
        if name == b"PUBLISH" {
            self.deliver(str::from_utf8(&request.commands[0][2]).unwrap());
        }
    }

    fn deliver(&mut self, payload: &str) {
        let push = format!("*3\r\n{}", ["message", "events", payload].map(|text| bulk(Some(text))).concat());
        for message in self.history.receive(self.subscriber, push.as_bytes(), self.now) {
            let reader = self.random.below(self.clients.len());
            let reads = self.workload.reads_after(&self.history, self.clients[reader].connection, &message);
            self.send(reader, reads);
        }
    }
}

impl Client {
    fn new(connection: ConnectionId) -> Self {
        Self {
            connection,
            session: Session::default(),
            unexecuted: VecDeque::new(),
            undelivered: VecDeque::new(),
            in_flight: None,
        }
    }
}

/// Checks the histories of the first `seeds` seeds, and returns the totals.
fn accept(seeds: u64, faults: Faults, level: Level) -> Statistics {
    let mut total = Statistics::default();
    for seed in 0..seeds {
        let result = check(&Run::history(seed, faults), level, Duration::ZERO);
        total += result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    total
}

#[test]
#[ignore = "slow"]
fn histories_without_failures_are_accepted() {
    for level in [Level::Strict, Level::Sloppy] {
        let total = accept(100, Faults::default(), level);
        assert!(total.messages > 0 && total.undecided == 0, "{total:?}");
    }
}

#[test]
#[ignore = "slow"]
fn histories_with_failures_are_accepted_and_rarely_undecided() {
    for (failures, level) in [(10, Level::Strict), (60, Level::Strict), (60, Level::Sloppy)] {
        let total = accept(50, Faults { failures, ..Faults::default() }, level);
        assert!(total.refused > 0 && total.in_doubt > 0 && total.undecided * 100 <= total.keys, "{total:?}");
    }
}

#[test]
#[ignore = "slow"]
fn histories_with_siblings_are_accepted() {
    for (failures, level) in [(0, Level::Strict), (10, Level::Strict), (10, Level::Sloppy)] {
        let total = accept(100, Faults { failures, delays: 800, bugs: 0 }, level);
        assert!(total.undecided * 100 <= total.keys, "{total:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_server_that_drops_one_write_in_fifty_is_caught_in_most_seeds() {
    for failures in [0, 10] {
        let is_caught = |seed: &u64| {
            check(&Run::history(*seed, Faults { failures, bugs: 20, delays: 0 }), Level::Strict, Duration::ZERO)
                .is_err()
        };
        let caught = (0..100).filter(is_caught).count();
        assert!(caught > 50, "{caught} of 100 at a failure rate of {failures}");
    }
}

#[test]
fn a_seed_determines_its_history_and_statistics() {
    let run = || {
        let history = Run::history(7, Faults { failures: 30, delays: 500, bugs: 0 });
        (format!("{history:?}"), check(&history, Level::Strict, Duration::ZERO))
    };
    assert_eq!(run(), run());
}
