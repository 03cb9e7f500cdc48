//! The workload against the reference server, with random overlaps, refusals, doubts and lost connections.

use std::collections::VecDeque;
use std::time::Duration;

use super::reference::{Server, Session, bulk};
use crate::random::Random;
use crate::{ConnectionId, History, Level, Request, Statistics, Workload, WorkloadOptions, check};

const REQUESTS: usize = 400;

struct Client {
    connection: ConnectionId,
    session: Session,
    unexecuted: VecDeque<Request>,
    undelivered: VecDeque<String>,
}

struct Run {
    random: Random,
    workload: Workload,
    history: History,
    server: Server,
    clients: Vec<Client>,
    subscriber: ConnectionId,
    /// Writes in doubt that may still take effect.
    delayed: Vec<(Session, Request)>,
    now: Duration,
    /// The chance, in thousandths, of each kind of failure.
    failure_rate: usize,
    /// The chance, in thousandths, that the server acknowledges a request and discards its effect.
    bug_rate: usize,
}

impl Run {
    fn history(seed: u64, failure_rate: usize, bug_rate: usize) -> History {
        let workload = Workload::new(seed, &WorkloadOptions::default());
        let mut history = History::default();
        let clients = (0..workload.clients()).map(|number| Client::new(history.connect(number))).collect();
        let subscriber = history.connect(0);
        let (random, server, delayed, now) = (Random::new(!seed), Server::default(), Vec::new(), Duration::ZERO);
        let mut run =
            Self { random, workload, history, server, clients, subscriber, delayed, now, failure_rate, bug_rate };
        while run.history.requests() < REQUESTS {
            run.step();
        }
        let connection = run.history.connect(0);
        let mut session = Session::default();
        for request in run.workload.final_reads(&run.history, connection) {
            let reply = run.server.run(&mut session, &request.commands, run.now.as_millis() as u64);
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
            self.server.run(&mut session, &request.commands, self.now.as_millis() as u64);
        } else if self.history.pending(connection) == 0 {
            let requests = self.workload.next_pipeline(&self.history, connection);
            self.send(number, requests);
        } else if self.random.below(4000) < self.failure_rate {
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

    fn execute(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let Some(request) = client.unexecuted.pop_front() else { return };
        let (name, now_ms) = (request.commands[0][0].as_slice(), self.now.as_millis() as u64);
        let may_fail = !matches!(name, b"SELECT" | b"WATCH" | b"PUBLISH");
        let reply = if may_fail && self.random.below(1000) < self.failure_rate {
            "-NOQUORUM 1 of 2\r\n".to_owned()
        } else if may_fail && self.random.below(1000) < self.failure_rate {
            self.delayed.extend(self.random.percent(60).then(|| (client.session.clone(), request.clone())));
            "-INDOUBT 1 of 2\r\n".to_owned()
        } else if self.random.below(1000) < self.bug_rate {
            self.server.clone().run(&mut client.session, &request.commands, now_ms)
        } else {
            self.server.run(&mut client.session, &request.commands, now_ms)
        };
        let mut replies = String::new();
        if name == b"MULTI" {
            client.session.unwatch();
            replies = "+OK\r\n".to_owned() + &"+QUEUED\r\n".repeat(request.commands.len() - 2);
        }
        client.undelivered.push_back(replies + &reply);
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
        Self { connection, session: Session::default(), unexecuted: VecDeque::new(), undelivered: VecDeque::new() }
    }
}

/// Checks the histories of the first `seeds` seeds, and returns the totals.
fn accept(seeds: u64, failure_rate: usize, level: Level) -> Statistics {
    let mut total = Statistics::default();
    for seed in 0..seeds {
        let result = check(&Run::history(seed, failure_rate, 0), level, Duration::ZERO);
        total += result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    total
}

#[test]
fn histories_without_failures_are_accepted() {
    for level in [Level::Strict, Level::Sloppy] {
        let total = accept(100, 0, level);
        assert!(total.messages > 0 && total.undecided == 0, "{total:?}");
    }
}

#[test]
fn histories_with_failures_are_accepted_and_rarely_undecided() {
    for (failure_rate, level) in [(10, Level::Strict), (60, Level::Strict), (60, Level::Sloppy)] {
        let total = accept(50, failure_rate, level);
        assert!(total.refused > 0 && total.in_doubt > 0 && total.undecided * 100 <= total.keys, "{total:?}");
    }
}

#[test]
fn a_server_that_drops_one_write_in_fifty_is_caught_in_most_seeds() {
    for failure_rate in [0, 10] {
        let is_caught =
            |seed: &u64| check(&Run::history(*seed, failure_rate, 20), Level::Strict, Duration::ZERO).is_err();
        let caught = (0..100).filter(is_caught).count();
        assert!(caught > 50, "{caught} of 100 at a failure rate of {failure_rate}");
    }
}

#[test]
fn a_seed_determines_its_history_and_statistics() {
    let run = || {
        let history = Run::history(7, 30, 0);
        (format!("{history:?}"), check(&history, Level::Strict, Duration::ZERO))
    };
    assert_eq!(run(), run());
}
