//! The five steps of the demo. The victim and the split follow from the cart's replicas, so they work on any ring.
//!
//! Invariant: a transcript states only what the nodes have answered. A step whose claim does not come true fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::load::DemoLoad;
use crate::command_line::dev::command::Command;
use crate::command_line::dev::supervisor::handle::ClusterHandle;

/// The hash tag gives both keys the same replicas.
pub(super) const CART: &str = "demo:{ann}:cart";
pub(super) const LOCK: &str = "demo:{ann}:lock";
const FIRST_CART: &str = "milk";
const SECOND_CART: &str = "bread,milk";
/// The carts that the two sides of the split write.
const SPLIT_CARTS: [&str; 2] = ["bread,eggs,milk", "bread,milk,tea"];

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);
/// The siblings stay this long, so that the page shows them.
const SIBLINGS_SHOWN: Duration = Duration::from_secs(3);

type StepResult<T = ()> = Result<T, String>;

pub(super) struct DemoStep {
    pub(super) title: &'static str,
    pub(super) run: fn(&StepRun<'_>) -> StepResult,
}

pub(super) const STEPS: [DemoStep; 5] = [
    DemoStep { title: "Write a cart, and see its three copies", run: write_cart },
    DemoStep { title: "Kill an owner: writes go on, and a hint appears", run: kill_owner },
    DemoStep { title: "Heal it: the hint goes home", run: heal_owner },
    DemoStep { title: "Split the cluster: both sides write, one gets the lock", run: split },
    DemoStep { title: "Heal: two siblings appear, and one DYN.PUT joins them", run: heal_split },
];

fn write_cart(run: &StepRun<'_>) -> StepResult {
    let [first, second, third] = run.heal()?;
    run.load.start(run.cluster)?;
    run.trace(first, &["SET", CART, FIRST_CART])?;
    wait_for("the lock of an earlier demo to be deleted", || run.ask(first, &["DEL", LOCK]))?;
    run.wait_for_copies(first, FIRST_CART)?;
    run.say(format!("Nodes {first}, {second} and {third} each hold a copy of the cart."));
    Ok(())
}

fn kill_owner(run: &StepRun<'_>) -> StepResult {
    let [coordinator, _, victim] = run.heal()?;
    run.say(format!("$ annulus dev kill {victim}"));
    run.cluster.tell(Command::Kill(victim))?;
    let before = run.load.counts().acknowledged;
    run.trace(coordinator, &["SET", CART, SECOND_CART])?;
    let holder = wait_for("a hint", || {
        run.hint_holder(&run.inspect(coordinator)?, victim).ok_or_else(|| "no node has one".to_owned())
    })?;
    run.say(format!("Node {holder} keeps the new cart as a hint for node {victim}."));
    let since = || run.load.counts().acknowledged - before;
    wait_for("the load to go on", || require(since() >= 10, "its writes are not acknowledged"))?;
    run.say(format!("{} other writes have been acknowledged since the kill.", since()));
    Ok(())
}

fn heal_owner(run: &StepRun<'_>) -> StepResult {
    let [coordinator, _, victim] = run.heal()?;
    run.wait_for_copies(coordinator, SECOND_CART)?;
    wait_for("hinted handoff", || {
        let key = run.inspect(coordinator)?;
        require(items(&key["missing"]).is_empty(), "a node does not answer")?;
        require(run.hint_holder(&key, victim).is_none(), "the hint remains")
    })?;
    run.say(format!("Node {victim} is back and holds \"{SECOND_CART}\". The hint is gone."));
    run.audit()
}

fn split(run: &StepRun<'_>) -> StepResult {
    let replicas = run.heal()?;
    let ([in_minority, in_majority, _], nodes) = (replicas, 0..run.cluster.size());
    // One replica and one fallback make a sloppy quorum, but no majority of the replicas.
    let fallback = nodes.clone().find(|node| !replicas.contains(node));
    let sides: [Vec<usize>; 2] = nodes.partition(|node| *node == in_minority || Some(*node) == fallback).into();
    let read = run.send(in_majority, &["DYN.GET", CART])?;
    let [minority, majority] =
        sides.each_ref().map(|side| side.iter().map(usize::to_string).collect::<Vec<_>>().join(","));
    run.say(format!("$ annulus dev split {minority} {majority}"));
    run.cluster.split(&sides)?;
    sides.iter().try_for_each(|side| run.wait_for_members(side))?;
    for (node, cart) in [in_minority, in_majority].into_iter().zip(SPLIT_CARTS) {
        run.send(node, &["DYN.PUT", CART, cart, "CONTEXT", context(&read)?])?;
    }
    let attempt = run.send_once(in_minority, &["SET", LOCK, "phone", "NX"]);
    require(attempt.is_err_and(|text| text.starts_with("NOQUORUM")), "the minority did not answer NOQUORUM")?;
    if run.send(in_majority, &["SET", LOCK, "laptop", "NX"])? != "OK" {
        // An attempt that ended INDOUBT may have taken it.
        require(run.send(in_majority, &["GET", LOCK])? == "laptop", "another client holds the lock")?;
    }
    run.say(format!(
        "Both sides wrote the cart. Only nodes {majority} granted the lock: they have two of its three replicas."
    ));
    Ok(())
}

fn heal_split(run: &StepRun<'_>) -> StepResult {
    let [node, ..] = run.heal()?;
    let joined = join_siblings(run, node);
    run.load.stop();
    wait_for("the load to end", || require(run.load.has_ended(), "a write is in flight"))?;
    run.audit().and(joined)
}

fn join_siblings(run: &StepRun<'_>, node: usize) -> StepResult {
    wait_for("both carts on every replica", || {
        // Read repair spreads the siblings, so the step does not depend on the pace of background work.
        run.ask(node, &["DYN.GET", CART, "R", "3", "PR", "3"])?;
        let key = run.inspect(node)?;
        require(SPLIT_CARTS.iter().all(|cart| holders(&key, cart) == 3), "a replica lacks one")
    })?;
    let read = run.send(node, &["DYN.GET", CART])?;
    let siblings: Vec<&str> = items(&read).iter().skip(1).filter_map(Value::as_str).collect();
    run.say(format!(
        "The network is healed, and the cart has {} siblings. The client writes their union.",
        siblings.len()
    ));
    std::thread::sleep(SIBLINGS_SHOWN);
    let articles: BTreeSet<&str> = siblings.iter().flat_map(|cart| cart.split(',')).collect();
    let union = Vec::from_iter(articles).join(",");
    wait_for("DYN.PUT", || {
        // An attempt that ended INDOUBT may have added a sibling, which the next one must replace too.
        let read = run.ask(node, &["DYN.GET", CART, "R", "3", "PR", "3"])?;
        run.send_once(node, &["DYN.PUT", CART, &union, "CONTEXT", context(&read)?])
    })?;
    run.wait_for_copies(node, &union)?;
    run.send(node, &["DYN.GET", CART])?;
    require(run.send(node, &["GET", LOCK])? == "laptop", "the lock has changed its holder")
}

/// A step's access to the cluster and to its transcript.
pub(super) struct StepRun<'a> {
    pub(super) cluster: &'a Arc<ClusterHandle>,
    pub(super) load: &'a Arc<DemoLoad>,
    pub(super) transcript: &'a dyn Fn(String),
}

impl StepRun<'_> {
    fn say(&self, line: String) {
        (self.transcript)(line);
    }

    fn ask(&self, node: usize, words: &[&str]) -> StepResult<Value> {
        let arguments: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let reply = self.cluster.connect(node).and_then(|mut client| client.ask(&arguments));
        serde_json::from_str(&reply.map_err(|error| error.to_string())?.to_json()).map_err(|error| error.to_string())
    }

    /// Like `ask`, with the command and its reply in the transcript.
    fn send_once(&self, node: usize, words: &[&str]) -> StepResult<Value> {
        let reply = self.ask(node, words);
        let shown = reply.as_ref().map_or_else(String::clone, Value::to_string);
        self.say(format!("node {node}> {} → {shown}", words.join(" ")));
        reply
    }

    /// Repeats the command after an error, as a client would.
    fn send(&self, node: usize, words: &[&str]) -> StepResult<Value> {
        wait_for(words[0], || self.send_once(node, words))
    }

    /// Like `send`, with the steps of the request in the transcript.
    fn trace(&self, node: usize, words: &[&str]) -> StepResult {
        let words = [&["DYN.TRACE"], words].concat();
        wait_for(words[1], || {
            let trace = self.ask(node, &words)?;
            let error = trace["error"].as_str().map(str::to_owned);
            let shown = error.clone().unwrap_or_else(|| trace["reply"].to_string());
            self.say(format!("node {node}> {} → {shown} in {} µs", words.join(" "), trace["total_us"]));
            error.map_or(Ok(()), Err)?;
            for step in items(&trace["steps"]) {
                if let (Some(name @ ("disk" | "write" | "hint")), Some(at)) =
                    (step["step"].as_str(), self.index_of(&step["node"]))
                {
                    let time = step["duration_us"].as_u64().map(|us| format!("{us} µs"));
                    self.say(format!("  {name} at node {at}: {}", time.as_deref().unwrap_or("not awaited")));
                }
            }
            Ok(())
        })
    }

    /// The cart's replicas and versions. Unlike a read, it repairs nothing.
    fn inspect(&self, node: usize) -> StepResult<Value> {
        self.ask(node, &["DYN.ADMIN", "KEY", CART])
    }

    fn index_of(&self, id: &Value) -> Option<usize> {
        self.cluster.nodes().iter().position(|node| node.id.as_ref().is_some_and(|own| id == own))
    }

    /// Ends all faults, also those that the visitor has injected. Returns the cart's replicas.
    fn heal(&self) -> StepResult<[usize; 3]> {
        self.cluster.heal_all()?;
        self.wait_for_members(&Vec::from_iter(0..self.cluster.size()))?;
        wait_for("the cart's replicas", || {
            let key = self.inspect(0)?;
            let replicas = items(&key["replicas"]).iter().filter(|it| it["role"] == "replica" && it["state"] == "ok");
            let mut nodes: Vec<usize> = replicas.filter_map(|replica| self.index_of(&replica["node"])).collect();
            nodes.sort_unstable();
            nodes.try_into().map_err(|nodes| format!("nodes {nodes:?} answer"))
        })
    }

    /// Waits until each node of a side takes as many members for up as the side has.
    fn wait_for_members(&self, side: &[usize]) -> StepResult {
        wait_for("the failure detectors", || {
            side.iter().try_for_each(|node| {
                let up = &self.ask(*node, &["DYN.ADMIN", "STATUS"])?["node"]["members_up"];
                require(*up == side.len(), &format!("node {node} sees {up} members, not {}", side.len()))
            })
        })
    }

    /// Waits until three replicas hold this cart and no other. Hints may remain: a slow replica causes them, too.
    fn wait_for_copies(&self, node: usize, cart: &str) -> StepResult {
        wait_for("three equal copies", || {
            let key = self.inspect(node)?;
            require(holders(&key, cart) == 3, "a replica lacks the cart")?;
            let mut copies = items(&key["versions"]).iter().filter(|it| it["hint_for"].is_null());
            require(copies.all(|it| it["value"] == cart), "another version remains")
        })
    }

    /// A node that keeps a hint for `target`, in a reply to DYN.ADMIN KEY.
    fn hint_holder(&self, key: &Value, target: usize) -> Option<usize> {
        let hint = items(&key["versions"]).iter().find(|it| self.index_of(&it["hint_for"]) == Some(target))?;
        self.index_of(&hint["node"])
    }

    fn audit(&self) -> StepResult {
        self.say("Each acknowledged write of the load is now read from all three replicas.".to_owned());
        let counts = self.load.audit(self.cluster)?;
        self.say(format!("{} acknowledged writes were read back. Lost: {}.", counts.verified, counts.lost));
        require(counts.lost == 0, "acknowledged writes are missing")
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The number of nodes that hold this cart, hints aside, in a reply to DYN.ADMIN KEY.
fn holders(key: &Value, cart: &str) -> usize {
    let versions = items(&key["versions"]).iter().filter(|it| it["value"] == cart && it["hint_for"].is_null());
    versions.map(|version| version["node"].as_str()).collect::<BTreeSet<_>>().len()
}

fn context(read: &Value) -> StepResult<&str> {
    read[0].as_str().ok_or_else(|| "DYN.GET has returned no context".to_owned())
}

fn require(holds: bool, otherwise: &str) -> StepResult {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> StepResult<T>) -> StepResult<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(POLL),
            result => return result.map_err(|why| format!("waited {} s for {what}: {why}", WAIT_TIMEOUT.as_secs())),
        }
    }
}
