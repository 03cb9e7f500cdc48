//! Supervises the nodes of a local cluster: starts them, injects faults on command, and stops them.
//!
//! Order: lock the directory → stop an earlier run's leftover nodes → check that the ports are free → relay → nodes →
//! control → console → wait until all are Active → monitor until Ctrl-C → stop the nodes.
//!
//! Invariant: a fault that was reported as done is in force, and `heal` undoes every fault of its node or zone. A zone's
//! network fault ends only when the zone is healed.

mod directory;
pub(super) mod handle;

use std::io::{self, IsTerminal, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::certificates::Certificates;
use super::command::{Command, Direction, Order, Scope};
use super::plan::{self, NodePlan, Options};
use super::process::NodeProcess;
use super::relay::Relay;
use super::state::{NodeState, ProcessMark, State};
use super::status::{Row, Standing, Watch, table};
use super::zones::Zones;
use super::{DevError, control, failed, site};
use crate::boot::check::DataLock;
use crate::command_line::admin::Credentials;
use crate::config::{Environment, IS_OPTIMISED, UNOPTIMISED_WARNING};
use handle::ClusterHandle;

/// A node that has not exited this long after SIGTERM is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for a restarted node to serve.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval.
const LOOK: Duration = Duration::from_millis(100);
/// The refresh interval of the status table.
const REFRESH: Duration = Duration::from_secs(1);

/// The nodes and their injected faults.
struct Cluster {
    options: Options,
    /// `options`, with the cores of each node.
    node_options: Vec<Options>,
    plan: Vec<NodePlan>,
    zones: Option<Zones>,
    environment: Environment,
    secret: PathBuf,
    relay: Option<Relay>,
    nodes: Vec<Member>,
    state: State,
    /// No command may start a node any more.
    is_stopped: bool,
}

#[derive(Default)]
struct Member {
    process: Option<NodeProcess>,
    is_paused: bool,
    /// The network faults of the node and of its zone.
    links: Vec<Order>,
    /// Its exit was already reported, or was intended.
    is_mourned: bool,
}

/// Runs a local cluster until Ctrl-C or SIGTERM.
pub(crate) fn run(options: &Options, zones: Option<&Zones>, cores: &[u16]) -> Result<(), DevError> {
    let plan = plan::nodes(options)?;
    let node_options = options.of_nodes(cores)?;
    zones.map_or(Ok(()), |zones| zones.check(options))?;
    let environment = Environment::detect().map_err(DevError::Failed)?;
    let _lock = DataLock::acquire(&options.directory).map_err(|error| DevError::Held(error.to_string()))?;
    directory::take_over(&options.directory, plan.len(), STOP_TIMEOUT)?;
    for (node, options) in plan.chunks(1).zip(&node_options) {
        directory::probe_ports(node, options)?;
    }
    let secret = directory::secret(&options.directory)?;
    let made = Certificates::in_use(options).map_or(Ok(()), |files| files.make());
    made.map_err(|error| DevError::Failed(format!("{}: {error}", options.directory.display())))?;
    let listener = TcpListener::bind("127.0.0.1:0").map_err(|error| DevError::Failed(error.to_string()))?;
    let relay = match options.is_direct {
        true => None,
        false => {
            let nodes: Vec<_> = plan.iter().map(|node| node.peers).collect();
            let relay = Relay::start_in_zones(&nodes, zones.cloned().unwrap_or_else(Zones::single));
            Some(relay.map_err(|error| DevError::Failed(error.to_string()))?)
        }
    };
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        let registered = signal_hook::flag::register(signal, Arc::clone(&stop));
        registered.map_err(|error| DevError::Failed(format!("signals cannot be watched: {error}")))?;
    }
    let state = State {
        parent: ProcessMark::of(std::process::id()).expect("this process runs"),
        control: listener.local_addr().map_err(|error| DevError::Failed(error.to_string()))?,
        token: directory::random_text().map_err(|error| DevError::Failed(error.to_string()))?,
        nodes: plan
            .iter()
            .map(|node| NodeState { listen: node.listen, peers: node.peers.front, process: None })
            .collect(),
    };
    let nodes = plan.iter().map(|_| Member::default()).collect();
    let cluster = Cluster {
        options: options.clone(),
        node_options,
        plan,
        zones: zones.cloned(),
        environment,
        secret,
        relay,
        nodes,
        state,
        is_stopped: false,
    };
    cluster.run(listener, &stop)
}

impl Cluster {
    fn run(mut self, listener: TcpListener, stop: &AtomicBool) -> Result<(), DevError> {
        if !IS_OPTIMISED {
            say(&format!("warning: {UNOPTIMISED_WARNING}"));
        }
        let credentials = credentials(&self.options);
        let endpoints: Vec<SocketAddr> = self.plan.iter().map(|node| node.listen).collect();
        let directory = self.options.directory.clone();
        for number in 0..self.plan.len() {
            self.start(number).map_err(|error| failed(&self.plan[number].log, &error))?;
        }
        let token = self.state.token.clone();
        let shared = Arc::new(Mutex::new(self));
        let told = Arc::clone(&shared);
        let carry_out = move |order: Order| told.lock().expect("no thread panics with it").carry_out(order);
        let watch = Watch::start(&endpoints, &credentials);
        let served = control::serve(listener, token.clone(), Arc::new(carry_out));
        let result = match (watch, served) {
            (Ok(watch), Ok(())) => supervise(&shared, &watch, &token, stop),
            (Err(error), _) | (_, Err(error)) => Err(DevError::Failed(format!("a thread cannot be started: {error}"))),
        };
        say("stopping");
        shared.lock().expect("no thread panics with it").stop();
        directory::forget(&directory);
        result
    }

    fn start(&mut self, number: usize) -> io::Result<()> {
        let machine = (self.environment.memory_bytes, self.environment.default_cores().len());
        let mut arguments = plan::arguments(&self.node_options[number], &self.plan, number, &self.secret, machine);
        arguments.extend(self.zones.as_ref().map(|zones| format!("--zone=zone-{}", zones.of(number))));
        self.nodes[number].process = Some(NodeProcess::start(&arguments, &self.plan[number].log)?);
        self.nodes[number].is_mourned = false;
        self.store()
    }

    fn store(&mut self) -> io::Result<()> {
        for (state, member) in self.state.nodes.iter_mut().zip(&mut self.nodes) {
            state.process = member.process.as_mut().and_then(NodeProcess::mark);
        }
        self.state.write(&self.options.directory)
    }

    /// The nodes that an order is about.
    fn targets(&self, order: Order) -> Result<Vec<usize>, String> {
        let (number, nodes) = (order.command.node(), self.nodes.len());
        match (order.scope, &self.zones) {
            (Scope::Node, _) if number < nodes => Ok(vec![number]),
            (Scope::Node, _) => Err(format!("there is no node {number}; nodes are 0 to {}", nodes - 1)),
            (Scope::Zone, Some(zones)) if number < zones.count() => {
                Ok((0..nodes).filter(|node| zones.of(*node) == number).collect())
            }
            (Scope::Zone, Some(zones)) => {
                Err(format!("there is no zone {number}; zones are 0 to {}", zones.count() - 1))
            }
            (Scope::Zone, None) => Err("this cluster was started without --zones".to_owned()),
        }
    }

    /// Carries out a fault command.
    fn carry_out(&mut self, order: Order) -> Result<(), String> {
        if self.is_stopped {
            return Err("the cluster has stopped".to_owned());
        }
        let (Order { scope, command }, nodes) = (order, self.targets(order)?);
        match command {
            Command::Kill(_) => {
                // The nodes of a zone die at the same moment.
                self.for_each(&nodes, |cluster, node| {
                    cluster.nodes[node].running().map_or(Ok(()), |process| process.signal(Signal::KILL))
                })?;
                self.for_each(&nodes, Self::reap)?;
            }
            Command::Pause(_) => self.for_each(&nodes, Self::pause)?,
            Command::Cut(number, direction) => {
                self.relay()?.faults().of(scope, number).cut(direction != Direction::In, direction != Direction::Out);
                self.note_link_fault(&nodes, order);
            }
            Command::Slow(number, delay) => {
                self.relay()?.faults().of(scope, number).slow(delay);
                self.note_link_fault(&nodes, order);
            }
            Command::Separate(one, other) => {
                let relay = self.relay()?;
                relay.cut_link(one, other, true);
                relay.cut_link(other, one, true);
                [one, other].into_iter().for_each(|node| self.nodes[node].links.push(order));
            }
            Command::Heal(number) => {
                let is_healed = |link: &Order| matches!(link.command, Command::Separate(one, other) if nodes.contains(&one) || nodes.contains(&other));
                self.nodes.iter_mut().for_each(|node| node.links.retain(|link| !is_healed(link)));
                if let Some(relay) = &self.relay {
                    relay.faults().of(scope, number).heal();
                }
                for node in &nodes {
                    self.nodes[*node].links.retain(|link| link.scope == Scope::Zone && scope == Scope::Node);
                }
                self.for_each(&nodes, Self::heal)?;
            }
        }
        say(&format!("done: {order}"));
        Ok(())
    }

    /// Stops at the first error, and names its node.
    fn for_each(&mut self, nodes: &[usize], act: impl Fn(&mut Self, usize) -> io::Result<()>) -> Result<(), String> {
        nodes.iter().try_for_each(|node| act(self, *node).map_err(|error| format!("node {node}: {error}")))
    }

    /// Records a network fault for the status table, in place of an earlier one of its kind.
    fn note_link_fault(&mut self, nodes: &[usize], order: Order) {
        let kind = |order: &Order| (order.scope, std::mem::discriminant(&order.command));
        for node in nodes {
            self.nodes[*node].links.retain(|link| kind(link) != kind(&order));
            self.nodes[*node].links.push(order);
        }
    }

    fn relay(&self) -> Result<&Relay, String> {
        self.relay.as_ref().ok_or_else(|| "this cluster was started with --direct, so no link can be cut".to_owned())
    }

    fn pause(&mut self, node: usize) -> io::Result<()> {
        self.nodes[node].running().ok_or_else(|| io::Error::other("it is down"))?.signal(Signal::STOP)?;
        self.nodes[node].is_paused = true;
        Ok(())
    }

    /// Waits for the end of a node that was killed.
    fn reap(&mut self, node: usize) -> io::Result<()> {
        if let Some(process) = self.nodes[node].running() {
            process.wait(STOP_TIMEOUT)?;
        }
        self.nodes[node].is_paused = false;
        self.nodes[node].is_mourned = true;
        self.store()
    }

    /// Restores the node's links and resumes it if it is paused. If it is down, starts it and waits until it serves: a
    /// loading node may close a connection without a reply.
    fn heal(&mut self, node: usize) -> io::Result<()> {
        if let Some(relay) = &self.relay {
            relay.heal_node(node);
        }
        if std::mem::take(&mut self.nodes[node].is_paused)
            && let Some(process) = self.nodes[node].running()
        {
            process.signal(Signal::CONT)?;
        }
        if self.nodes[node].running().is_some() {
            return Ok(());
        }
        self.start(node)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while Standing::ask(self.plan[node].listen, &credentials(&self.options)).is_none() {
            let has_ended = self.nodes[node].running().is_none();
            if has_ended || Instant::now() > deadline {
                let tail = self.nodes[node].process.as_ref().map(NodeProcess::tail).unwrap_or_default();
                let what = if has_ended { "does not start" } else { "runs, but does not serve yet" };
                return Err(io::Error::other(format!("it {what}: {tail}")));
            }
            std::thread::sleep(LOOK / 10);
        }
        Ok(())
    }

    /// Stops all nodes concurrently.
    fn stop(&mut self) {
        self.is_stopped = true;
        let mut running: Vec<_> = self.nodes.iter_mut().filter_map(Member::running).collect();
        for process in &mut running {
            let _ = process.signal(Signal::CONT);
            let _ = process.signal(Signal::TERM);
        }
        for process in running {
            let _ = process.wait(STOP_TIMEOUT);
        }
    }

    fn rows(&mut self, watch: &Watch) -> Vec<Row> {
        let mut rows = Vec::new();
        for (number, member) in self.nodes.iter_mut().enumerate() {
            let mut faults: Vec<String> = member.links.iter().map(ToString::to_string).collect();
            faults.extend(member.is_paused.then(|| "paused".to_owned()));
            let process = member.process.as_mut().and_then(NodeProcess::mark).map(|mark| mark.id);
            let (listen, standing) = (self.plan[number].listen, watch.of(number));
            rows.push(Row { listen, process, fault: faults.join(", "), standing });
        }
        rows
    }

    /// Reports each node that exited unexpectedly, once, with the tail of its log.
    fn mourn(&mut self) -> Vec<String> {
        let mut ended = Vec::new();
        for (number, member) in self.nodes.iter_mut().enumerate() {
            let Some(process) = &mut member.process else { continue };
            if let Some(status) = process.ended().filter(|_| !member.is_mourned) {
                member.is_mourned = true;
                ended.push(format!("node {number} ended ({status}):\n{}", process.tail()));
            }
        }
        ended
    }
}

impl Member {
    /// Its process, unless that has ended.
    fn running(&mut self) -> Option<&mut NodeProcess> {
        let process = self.process.as_mut()?;
        if process.ended().is_none() { Some(process) } else { None }
    }
}

/// Serves the console and watches the nodes until `stop` is set.
fn supervise(shared: &Arc<Mutex<Cluster>>, watch: &Watch, token: &str, stop: &AtomicBool) -> Result<(), DevError> {
    let console = site::serve(ClusterHandle::new(shared, watch), token);
    let console = console.map_err(|error| DevError::Failed(error.to_string()))?;
    say(&format!("console http://{}/#token={token}", console.address()));
    if wait_complete(shared, watch, stop)? { attend(shared, watch, stop) } else { Ok(()) }
}

/// Waits until every node serves and sees all others. Returns false if `stop` is set first.
fn wait_complete(shared: &Mutex<Cluster>, watch: &Watch, stop: &AtomicBool) -> Result<bool, DevError> {
    let lock = || shared.lock().expect("no thread panics with it");
    let nodes = lock().plan.len();
    while !stop.load(Ordering::Acquire) {
        if let Some(ended) = lock().mourn().into_iter().next() {
            return Err(DevError::Failed(ended));
        }
        let standings: Vec<_> = (0..nodes).filter_map(|node| watch.of(node)).collect();
        if standings.len() == nodes && standings.iter().all(|standing| standing.is_complete(nodes)) {
            let [copies, read, write] = standings[0].quorums;
            let quorums =
                if standings[0].is_locked() { String::new() } else { format!(" N={copies} R={read} W={write}") };
            let port = lock().options.base_port;
            let tls = Certificates::in_use(&lock().options).map(|files| files.authority);
            let tls = tls.map_or_else(String::new, |path| format!(" --tls --cacert {}", path.display()));
            say(&format!("ready nodes={nodes}{quorums} | redis-cli -c -p {port}{tls}"));
            return Ok(true);
        }
        std::thread::sleep(LOOK);
    }
    Ok(false)
}

/// Shows the nodes' status until `stop` is set.
fn attend(shared: &Mutex<Cluster>, watch: &Watch, stop: &AtomicBool) -> Result<(), DevError> {
    let is_terminal = io::stdout().is_terminal();
    let mut shown_lines = 0;
    let mut next = Instant::now();
    while !stop.load(Ordering::Acquire) {
        let mut cluster = shared.lock().expect("no thread panics with it");
        for ended in cluster.mourn() {
            say(&ended);
            shown_lines = 0;
        }
        if is_terminal && Instant::now() >= next {
            let text = table(&cluster.rows(watch));
            // Overwrite the previous table, unless something was printed below it.
            let up = if shown_lines > 0 { format!("\x1b[{shown_lines}A\x1b[J") } else { String::new() };
            let _ = write!(io::stdout().lock(), "{up}{text}");
            let _ = io::stdout().flush();
            shown_lines = text.lines().count();
            next = Instant::now() + REFRESH;
        }
        drop(cluster);
        std::thread::sleep(LOOK);
    }
    Ok(())
}

fn credentials(options: &Options) -> Credentials {
    Certificates::in_use(options).map(|files| files.credentials()).unwrap_or_default()
}

fn say(text: &str) {
    // A closed pipe is the reader's choice.
    let _ = writeln!(io::stdout().lock(), "{text}");
}
