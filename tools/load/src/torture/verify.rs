//! The final check. Every key is read through every node until all nodes agree and nothing is missing, or until a
//! timeout. One more pass then gives the verdict.
//!
//! These reads trigger read repair, so they do not test hinted handoff or anti-entropy. They do show whether a value
//! survives on any replica that reads reach.
//!
//! Invariant: a key is either judged on replies from all nodes, or counted as diverged.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::conversation::{Conversation, Failure};
use super::history::{History, Key, Kind, Sibling};
use super::verdict::{Verdict, judge};
use super::workload::{cart, shown, stream, versions};

/// Timeout for a reply or a connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// After this many consecutive failures a node is skipped for the rest of the round.
const FAILURES_MAX: u32 = 3;

/// How to verify.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan<'a> {
    /// Every node.
    pub endpoints: &'a [SocketAddr],
    /// The run's name, which is part of every key.
    pub run: &'a str,
    /// How long the cluster may take to converge.
    pub settle_timeout: Duration,
    /// Maximum clock skew.
    pub skew_ns: u64,
}

/// The result of the final check.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// By workload.
    pub verdicts: BTreeMap<Kind, Verdict>,
    /// Seconds until all nodes agreed and nothing was missing; `None` when they never did.
    pub agreed_after_s: Option<f64>,
    /// Answers that were compared.
    pub answers: u64,
}

/// One node's replies, in the order of the requested keys.
type Shown = Vec<Result<Vec<Sibling>, Failure>>;

/// Verifies all keys of a history.
pub(crate) fn run(plan: Plan<'_>, history: &History) -> Found {
    let began = Instant::now();
    let mut pending: Vec<Key> = history.keys().collect();
    let all = pending.clone();
    let mut agreed_after_s = None;
    loop {
        pending = unsettled(plan, history, &pending);
        if pending.is_empty() {
            agreed_after_s = Some(began.elapsed().as_secs_f64());
            break;
        }
        if began.elapsed() > plan.settle_timeout {
            break;
        }
        std::thread::sleep(PAUSE);
    }
    let shown = read_all(plan, &all);
    let mut found = Found { agreed_after_s, ..Found::default() };
    found.answers = shown.iter().flatten().filter(|answer| answer.is_ok()).count() as u64;
    for (index, key) in all.iter().enumerate() {
        let verdict = judge_one(plan, history, *key, &shown, index);
        found.verdicts.entry(key.kind).or_default().absorb(verdict);
    }
    found
}

/// The keys on which nodes disagree or that fail their check.
fn unsettled(plan: Plan<'_>, history: &History, keys: &[Key]) -> Vec<Key> {
    let shown = read_all(plan, keys);
    let is_unsettled =
        |(index, key): (usize, &Key)| (!judge_one(plan, history, *key, &shown, index).is_clean()).then_some(*key);
    keys.iter().enumerate().filter_map(is_unsettled).collect()
}

fn judge_one(plan: Plan<'_>, history: &History, key: Key, shown: &[Shown], index: usize) -> Verdict {
    let writes = history.of(key);
    match agreed(shown.iter().map(|node| &node[index])) {
        Ok(siblings) => judge(key, writes, &siblings, plan.skew_ns),
        Err(why) => Verdict::of_diverged(key, writes, &why),
    }
}

/// The sorted siblings on which all nodes agree, or an error that names a dissenting node.
fn agreed<'a>(shown: impl Iterator<Item = &'a Result<Vec<Sibling>, Failure>>) -> Result<Vec<Sibling>, String> {
    let mut first: Option<Vec<Sibling>> = None;
    for (node, answer) in shown.enumerate() {
        let mut siblings = answer.clone().map_err(|failure| format!("node {node} shows nothing: {failure}"))?;
        siblings.sort_unstable();
        match &first {
            None => first = Some(siblings),
            Some(first) if *first == siblings => {}
            Some(first) => return Err(format!("node {node} shows {siblings:?}, node 0 {first:?}")),
        }
    }
    Ok(first.expect("there is a node"))
}

/// Reads the keys through all nodes in parallel.
fn read_all(plan: Plan<'_>, keys: &[Key]) -> Vec<Shown> {
    std::thread::scope(|scope| {
        let ask = |endpoint: &SocketAddr| {
            let endpoint = *endpoint;
            scope.spawn(move || read_from(endpoint, plan.run, keys))
        };
        let threads: Vec<_> = plan.endpoints.iter().map(ask).collect();
        threads.into_iter().map(|thread| thread.join().expect("reading does not panic")).collect()
    })
}

fn read_from(endpoint: SocketAddr, run: &str, keys: &[Key]) -> Shown {
    let mut conversation = None;
    let mut failures = 0;
    let read = |key: &Key| {
        if failures >= FAILURES_MAX {
            return Err(Failure::NotConnected);
        }
        let answer = read_one(&mut conversation, endpoint, run, *key);
        match &answer {
            Ok(_) => failures = 0,
            Err(failure) => {
                failures += 1;
                if failure.ends_conversation() {
                    conversation = None;
                }
            }
        }
        answer
    };
    keys.iter().map(read).collect()
}

fn read_one(
    conversation: &mut Option<Conversation>,
    endpoint: SocketAddr,
    run: &str,
    key: Key,
) -> Result<Vec<Sibling>, Failure> {
    let open = match conversation {
        Some(open) => open,
        None => conversation.insert(Conversation::open(endpoint, ANSWER_TIMEOUT).map_err(|_| Failure::NotConnected)?),
    };
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    match key.kind {
        Kind::Register => shown(open, key, run, deadline),
        Kind::Cart => Ok(cart::contents(&open.ask(&[b"HGETALL", &key.name(run)], deadline)?.into_values()?)),
        Kind::Stream => {
            Ok(stream::entries(key, &open.ask(&[b"XRANGE", &key.name(run), b"-", b"+"], deadline)?.into_values()?))
        }
        Kind::Queue | Kind::SortedSet => {
            let range = if key.kind == Kind::Queue { b"LRANGE" } else { b"ZRANGE" };
            let jobs = open.ask(&[range, &key.name(run), b"0", b"-1"], deadline)?.into_values()?;
            Ok(jobs.iter().map(|job| Sibling::read(key, job)).collect())
        }
        _ => versions(open, (key, &[]), run, deadline).map(|(_, siblings)| siblings),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::torture::history::Id;

    #[test]
    fn nodes_agree_in_any_order_of_siblings() {
        let of = |numbers: &[u32]| -> Result<Vec<Sibling>, Failure> {
            Ok(numbers.iter().map(|number| Sibling::Ids(vec![Id { client: 0, number: *number }])).collect())
        };
        assert_eq!(agreed([of(&[1, 2]), of(&[2, 1])].iter()), Ok(of(&[1, 2]).unwrap()));
        assert!(agreed([of(&[1, 2]), of(&[2])].iter()).unwrap_err().contains("node 1 shows"));
        let silent = [of(&[1]), Err(Failure::Timeout)];
        assert!(agreed(silent.iter()).unwrap_err().contains("node 1 shows nothing: timeout"));
    }
}
