//! A machine and the process on it: start, clean stop and crash, by the steps of the server's `boot`.
//!
//! Node `n` has the node id `n + 1` and the address `127.0.0.(n + 1)`; a clone has the id of its original. No socket is bound to that address.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use annulus::config::{Config, Environment, Raw, Sources};
use annulus::control::{Control, ControlStart};
use annulus::node::files::secrets::{ClusterSecrets, name_hash};
use annulus::node::shared::control_inbox;
use annulus::node::telemetry::metrics::{MetricIndex, NodeMetrics};
use annulus::node::{Node, PEERS_PORT_OFFSET, Phase};
use annulus::node_meta::{self, ClusterMeta, CoreMap, MetaFile, NodeMeta, SharedMeta};
use annulus::shard::routing::mesh::Mesh;
use annulus::shard::{Life, Shard};
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::data_plane::event::Now;
use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{Disk as _, Durability, Engine, Limits};
use annulus_object::{Actor, Clock};

use super::cores::{Core, CoreId, stopwatch_ns};
use super::host::{ControlFiles, SimulatedHost};
use super::network::Ending;
use super::shape::{CORES_MAX, Shape, control_limits, zone_of};
use super::trees::{self, TreeMode};
use super::{Event, World};
use crate::clock::{Instant, MILLISECOND, NodeClock};
use crate::engine_store::{Sizes, flip_bits, remove_layouts_but};
use crate::seeds::{Consumer, Random, mix};

/// One in so many seeds compresses all its strings and pages. The number is prime, so it is independent of the other choices.
const COMPRESSING_EVERY: u64 = 7;

const BASE_PORT: u16 = 7379;
/// More than any run fills.
pub(super) const AMPLE_BYTES: u64 = 1 << 40;
/// The memory limit of a core that is no cache.
pub(super) const MEMORY_BYTES: usize = 64 << 20;
/// A restarted member waits this long for the others to answer before it serves.
const HEARING_TIMEOUT: Instant = 100 * MILLISECOND;
/// The pause between two attempts of a node with an empty disk to reach a seed.
const INTRODUCTION_RETRY: Instant = 100 * MILLISECOND;

/// The address at which clients reach a node.
pub(super) fn client_address(node: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, u8::try_from(node + 1).expect("nodes are few")], BASE_PORT))
}

/// The node that has an address.
pub(super) fn node_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { unreachable!("simulated nodes have IPv4 addresses") };
    usize::from(ip.octets()[3]) - 1
}

pub(super) fn node_id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

/// The state that outlives a process.
pub(super) struct Machine {
    index: usize,
    pub id: NodeId,
    random: Random,
    pub clock: NodeClock,
    pub disk: MemoryDisk,
    pub sizes: Sizes,
    /// Settings of a script, beside those of the shape.
    pub flags: Vec<(&'static str, String)>,
    /// `None` while the disk is empty.
    meta: Option<NodeMeta>,
    files: ControlFiles,
    /// Bits of this disk were flipped.
    is_rotten: bool,
    /// An earlier state of the running node.
    image: Option<(MemoryDisk, NodeMeta, ControlFiles)>,
    /// The number of cores of the next process.
    pub cores: u16,
    /// The number of processes that have started.
    life: u32,
    started: Instant,
    pub process: Option<Process>,
    pub paused_until: Instant,
    /// Until then, every wake-up is up to so much late.
    pub slow_turns: (Instant, Instant),
    /// Until then, every disk operation takes about so long.
    pub slow_disk: (Instant, Instant),
    /// When the last of the disk operations that have begun will end.
    pub disk_idle_at: Instant,
    pub fails_next_write: bool,
    /// New writes to this core's small log do not end.
    pub stuck_log: Option<u16>,
    /// Not even the control plane's files fit on the disk.
    pub has_no_space: bool,
    /// The metrics of the processes that have ended.
    ended: Vec<Arc<Node>>,
}

/// A running server.
pub(super) struct Process {
    pub node: Arc<Node>,
    pub meta: SharedMeta,
    control: Option<Control<SimulatedHost>>,
    pub control_due: Instant,
    pub cores: Vec<Core>,
    /// The recovered engines, until the node serves.
    loading: Vec<(Engine<MemoryDisk>, Mesh)>,
    /// The time between a clean stop and the next start.
    downtime: Instant,
    /// The view that the story told last.
    pub told_view: String,
}

impl Machine {
    pub(crate) fn new(seed: u64, index: usize) -> Self {
        let mut random = Random::new(seed, Consumer::Disk, index as u64);
        Self {
            index,
            id: node_id(index),
            clock: NodeClock::new(0),
            disk: MemoryDisk::new(random.bits()),
            sizes: engine_sizes(&mut random),
            flags: Vec::new(),
            meta: None,
            files: ControlFiles::default(),
            is_rotten: false,
            image: None,
            cores: u16::try_from(random.between(1, CORES_MAX)).expect("cores are few"),
            life: 0,
            started: 0,
            process: None,
            paused_until: 0,
            slow_turns: (0, 0),
            slow_disk: (0, 0),
            disk_idle_at: 0,
            fails_next_write: false,
            stuck_log: None,
            has_no_space: false,
            ended: Vec::new(),
            random,
        }
    }

    /// A tree has all its pages in one partition. In tiny files their overhead counts as garbage, and compaction never ends.
    pub(crate) fn for_shape(mut self, shape: &Shape) -> Self {
        if shape.trees.is_some() || shape.transactions.is_some() && shape.has_small_pages {
            self.sizes.limits.partition_file_bytes_max = Limits::PRODUCTION.partition_file_bytes_max;
        }
        self
    }

    /// A machine with the image of another one.
    pub(crate) fn clone_of(original: &mut Self, seed: u64, index: usize) -> Self {
        let Self { id, is_rotten, .. } = *original;
        let (sizes, image) = (original.sizes.clone(), original.image.take());
        let mut clone = Self { id, is_rotten, sizes, image, ..Self::new(seed, index) };
        clone.roll_back();
        clone
    }

    pub(crate) fn is_clone(&self) -> bool {
        self.id != node_id(self.index)
    }

    /// The clocks as the process reads them. Its steady clock begins at its start.
    pub(crate) fn read_clock(&self, now: Instant) -> Now {
        Now { unix_ms: self.clock.read(now).unix_ms, steady_us: now - self.started }
    }

    pub(crate) fn core_id(&self, core: u16) -> CoreId {
        CoreId { node: self.index, life: self.life, core }
    }

    /// The core, if its process still runs.
    pub(crate) fn core(&mut self, id: CoreId) -> Option<&mut Core> {
        self.process.as_mut().filter(|_| self.life == id.life)?.cores.get_mut(usize::from(id.core))
    }

    pub(crate) fn control(&mut self) -> Option<&mut Control<SimulatedHost>> {
        self.process.as_mut()?.control.as_mut()
    }

    /// The node, while it serves clients.
    pub(crate) fn serving(&self) -> Option<&Arc<Node>> {
        self.process.as_ref().map(|process| &process.node).filter(|node| node.phase() == Phase::Ready)
    }

    /// The reason why the node does not serve.
    pub(crate) fn outage(&self) -> Option<String> {
        let Some(process) = &self.process else { return Some("is down".to_owned()) };
        let progress =
            || process.cores.iter().map(|core| core.shard.as_ref().map(|shard| shard.progress())).collect::<Vec<_>>();
        match process.node.phase() {
            Phase::Ready => None,
            Phase::Loading => Some("loads".to_owned()),
            Phase::Draining => Some(format!("does not finish its shutdown; its cores are at {:?}", progress())),
        }
    }

    /// A counter, summed over all processes that the machine has run.
    pub(crate) fn count(&self, metric: impl Copy + Into<MetricIndex>) -> u64 {
        let nodes = self.ended.iter().chain(self.process.as_ref().map(|process| &process.node));
        nodes.map(|node| node.metrics.sum(metric)).sum()
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.disk.set_total_bytes(AMPLE_BYTES);
        AMPLE_BYTES - self.disk.space().expect("no call of the disk is set to fail").available_bytes
    }

    /// Replaces the disk of a stopped machine by an empty one.
    pub(crate) fn replace_disk(&mut self) {
        assert!(self.process.is_none(), "the process has ended");
        (self.disk, self.meta, self.files) = (MemoryDisk::new(self.random.bits()), None, ControlFiles::default());
    }

    /// Flips bits on the disk, and returns how many.
    pub(crate) fn rot(&mut self) -> u64 {
        self.is_rotten = true;
        flip_bits(&self.disk, &mut self.random)
    }

    /// Takes an image of a running node.
    pub(crate) fn take_image(&mut self) {
        let files = self.control().map(|control| control.host().files.clone()).unwrap_or_default();
        let meta = self.process.as_ref().expect("it runs").meta.lock().expect("a panic ends the run").1.clone();
        self.image = Some((self.disk.copy(self.random.bits()), meta, files));
    }

    /// The same with the data files of a complete snapshot on its disk.
    pub(crate) fn take_image_of_snapshot(&mut self, directory: &str) {
        self.take_image();
        let (disk, meta, _) = self.image.as_mut().expect("it was just taken");
        *disk = MemoryDisk::new(self.random.bits());
        super::snapshots::copy_files(&self.disk, directory, meta.cores, disk);
    }

    /// Sets a stopped machine back to its image.
    pub(crate) fn roll_back(&mut self) {
        assert!(self.process.is_none(), "the process has ended");
        let (disk, meta, files) = self.image.take().expect("an image was taken");
        (self.disk, self.cores, self.meta, self.files) = (disk, meta.cores, Some(meta), files);
    }

    /// Restores a stopped machine from its image, as `annulus admin restore` does from a snapshot.
    pub(crate) fn restore(&mut self) {
        self.roll_back();
        self.files.watermarks = None;
        self.meta.iter_mut().for_each(|meta| meta.note_restore(0));
    }

    /// The same with `--cluster`.
    pub(crate) fn restore_into(&mut self, cluster_name: &str) {
        self.restore();
        self.files.members.forget_addresses();
        self.files.members.record_restored_ring();
        self.meta.iter_mut().for_each(|meta| meta.cluster.name_hash = name_hash(cluster_name));
    }

    /// Recovers every core's engine. Moves the data into a new layout when the number of cores has changed.
    fn recover(
        &mut self,
        meta: &mut NodeMeta,
        now: Now,
        durability: Durability,
        memory_bytes: usize,
    ) -> Vec<(Engine<MemoryDisk>, Mesh)> {
        let partition = |number: u32| u16::try_from(number).expect("partitions are few");
        let ranges = |cores: u16| -> Vec<Range<u16>> {
            let map = CoreMap::new(meta.partitions, cores);
            (0..cores).map(|core| map.owned(core)).map(|owned| partition(owned.start)..partition(owned.end)).collect()
        };
        let migrate_from = (meta.cores != self.cores).then(|| (meta.layout, ranges(meta.cores)));
        let owned = ranges(self.cores);
        meta.layout += u32::from(migrate_from.is_some());
        meta.cores = self.cores;
        let open = |mesh: Mesh| {
            let config = annulus_engine::Config {
                core: mesh.core(),
                cores: meta.cores,
                layout: meta.layout,
                migrate_from: migrate_from.clone(),
                partitions: owned[usize::from(mesh.core())].clone(),
                hints_from: partition(meta.partitions),
                hash_key: meta.hash_key,
                cluster_id: meta.cluster_id,
                actor: Actor::new(meta.node_id, meta.incarnation),
                clock: Clock::from_raw(meta.clock).unwrap_or(Clock::ZERO),
                durability,
                is_alone: !meta.cluster.has_others && meta.cluster.founding == 0,
                hot_log_bytes: self.sizes.hot_log_bytes,
                hot_log_bytes_max: self.sizes.hot_log_bytes,
                cache_bytes: self.sizes.cache_bytes,
                memory_bytes,
                limits: self.sizes.limits.clone(),
                now_unix_ms: now.unix_ms,
                progress: Arc::default(),
            };
            let engine = block_on(Engine::open(self.disk.for_core(mesh.core()), config)).expect("a good disk opens");
            assert!(
                engine.recovery().corruption.is_empty() || self.is_rotten,
                "recovery found damage: {:?}",
                engine.recovery().corruption
            );
            (engine, mesh)
        };
        let mut engines: Vec<_> = Mesh::for_cores(self.cores).into_iter().map(open).collect();
        let redo: Vec<_> = engines.iter_mut().filter_map(|(engine, _)| engine.take_recovered_redo()).collect();
        for (engine, _) in &mut engines {
            redo.iter().for_each(|redo| engine.apply_redo(redo));
        }
        meta.clock = engines.iter().map(|(engine, _)| engine.clock().raw()).fold(meta.clock, u64::max);
        remove_layouts_but(&self.disk, meta.layout);
        engines
    }

    /// Ends the control plane, and keeps its files. Its inbox takes nothing from now on, as when its thread has ended.
    pub(crate) fn end_control(&mut self) {
        if let Some(mut control) = self.process.as_mut().and_then(|process| process.control.take()) {
            self.files = std::mem::take(&mut control.host().files);
        }
    }

    /// Ends the process, and keeps what it has stored.
    fn end_process(&mut self) {
        self.end_control();
        let Some(process) = self.process.take() else { return };
        self.ended.push(Arc::clone(&process.node));
        self.meta = Some(process.meta.lock().expect("a panic ends the run").1.clone());
    }
}

/// A small engine, so that a run drains logs and reads from disk. Its times for garbage collection are the production ones,
/// because the shard's protocol limits are.
fn engine_sizes(random: &mut Random) -> Sizes {
    let mut sizes = Sizes::draw(random);
    let Limits { passed_after_ms, hint_age_ms, leftovers_kept_us, low_every_ms, scrub_cycle_s, .. } =
        Limits::PRODUCTION;
    sizes.limits =
        Limits { passed_after_ms, hint_age_ms, leftovers_kept_us, low_every_ms, scrub_cycle_s, ..sizes.limits };
    // The longest value is what a large segment holds beside the longest key and context.
    (sizes.limits.large_segment_bytes_min, sizes.limits.waiting_bytes_max) = (256 << 10, 256 << 10);
    assert!(sizes.limits.value_bytes_max() > 0, "values can be stored");
    sizes
}

fn config(shape: &Shape, cluster_name: &str, machine: &Machine) -> Config {
    let (node, cores) = (machine.index, machine.cores);
    let mut flags = vec![("listen", client_address(node).to_string()), ("partitions", shape.partitions.to_string())];
    if !shape.is_standalone() {
        let seeds: Vec<String> = (0..shape.founders).map(|seed| client_address(seed).to_string()).collect();
        flags.extend([("cluster", cluster_name.to_owned()), ("secret-file", "unread".to_owned())]);
        flags.extend((shape.founders > 1 || node > 0).then(|| ("seeds", seeds.join(","))));
        flags.push(("copies", shape.copies.to_string()));
    }
    if shape.scenario.is_stretched() {
        // A clone has the configuration of its original.
        let original = usize::try_from(machine.id.raw() - 1).expect("nodes are few");
        flags.push(("zone", format!("zone-{}", zone_of(original))));
    }
    if shape.is_cache {
        flags.extend([("durability", "memory".to_owned()), ("maxmemory-policy", "allkeys-lrm".to_owned())]);
    }
    if shape.trees == Some(TreeMode::Interval) {
        flags.push(("durability", "interval".to_owned()));
    }
    if shape.has_small_pages {
        flags.push(("page-size", trees::PAGE_BYTES.to_string()));
    }
    flags.extend(machine.flags.iter().cloned());
    let mut sources = Sources::none();
    flags.into_iter().for_each(|(key, value)| sources.flag(key, Raw::Text(value)));
    let environment = Environment { affinity: (0..cores.into()).collect(), cpu_quota: None, memory_bytes: 1 << 30 };
    Config::build(&sources, &environment).expect("the simulated configuration is valid")
}

impl World {
    /// Starts a process on a machine that has none.
    pub(super) fn start(&mut self, index: usize) {
        let Some(mut meta) = self.identify(index) else { return self.after(INTRODUCTION_RETRY, Event::Start(index)) };
        // A start on a full disk is another test's.
        self.free_disk(index);
        self.tolerate_clock_at_start(index);
        let version = self.start_installed_version(index);
        let machine = &mut self.machines[index];
        assert!(machine.process.is_none(), "a machine runs one process");
        (machine.life, machine.started, machine.paused_until) = (machine.life + 1, self.now, 0);
        let (now, cores) = (machine.read_clock(self.now), machine.cores);
        let cache_bytes = self.shape.is_cache.then(|| super::cache::memory_bytes(self.seed, index));
        let durability = match self.shape.trees {
            _ if self.shape.is_cache => Durability::Memory,
            Some(TreeMode::Interval) => Durability::Interval { ms: self.shape.interval_ms },
            _ => Durability::Sync,
        };
        let mut loading = machine.recover(&mut meta, now, durability, cache_bytes.unwrap_or(MEMORY_BYTES));
        if loading.iter().any(|(engine, _)| !engine.recovery().corruption.is_empty()) {
            meta.take_incarnation().expect("a run uses few incarnations");
            meta.note_loss(node_meta::Loss::Damage);
            let actor = Actor::new(meta.node_id, meta.incarnation);
            loading.iter_mut().for_each(|(engine, _)| engine.adopt_incarnation(actor));
        }
        self.trace.tell(self.now, None, || {
            format!("n{index} starts: version {version}, {cores} cores, incarnation {}", meta.incarnation)
        });

        let (config, identity) =
            (config(&self.shape, self.cluster_name, machine), (meta.cluster_id, meta.node_id, meta.incarnation));
        let (map, listen) = (CoreMap::new(meta.partitions, cores), config.listen);
        let mut node = Node::new(config, identity, "0".repeat(40), map, listen, now.unix_ms, NodeMetrics::new(cores));
        node.refilling.note(meta.cluster.is_refilling);
        node.users.publish(machine.files.users.clone());
        let (sender, inbox) = (!self.shape.is_standalone()).then(control_inbox::polled_channel).unzip();
        node.control = sender;
        let (node, meta) = (Arc::new(node), Arc::new(Mutex::new((MetaFile::detached(), meta))));
        let is_clone = machine.is_clone();
        let control = inbox.map(|inbox| {
            let start = ControlStart {
                node: Arc::clone(&node),
                secrets: ClusterSecrets::new(&[b"the secret of the simulator"], self.cluster_name),
                meta: Arc::clone(&meta),
                address: SocketAddr::new(listen.ip(), BASE_PORT + PEERS_PORT_OFFSET),
                inbox,
                map: machine.files.members.clone(),
                limits: control_limits(&self.shape),
                on_fatal: Box::new(move |fatal| assert!(is_clone, "n{index} gives up: {fatal}")),
            };
            let host = SimulatedHost::new(now, machine.random.bits(), version, machine.files.clone());
            Control::start(start, host).expect("the simulated host has a seed")
        });
        let cores = (0..cores).map(|core| Core::new(machine.disk.for_core(core))).collect();
        let (control_due, told_view) = (Instant::MAX, String::new());
        machine.process = Some(Process { node, meta, control, control_due, cores, loading, downtime: 0, told_view });
        self.after_control_turn(index);
        self.advance_process(index);
    }

    /// The node's identity for this start. `None` while a node with an empty disk finds no seed to introduce it.
    fn identify(&mut self, index: usize) -> Option<NodeMeta> {
        let mut meta = match self.machines[index].meta.clone() {
            Some(mut meta) if !meta.clean => {
                meta.take_incarnation().expect("a run uses few incarnations");
                meta
            }
            Some(meta) => meta,
            None => {
                let meta = self.introduce(index)?;
                if !meta.cluster.has_others && meta.cluster.founding == 0 {
                    self.machines[index].files.members.finalize(node_id(index), self.upgrade.version(index));
                }
                meta
            }
        };
        meta.take_generation();
        meta.clean = false;
        Some(meta)
    }

    /// The identity of a node with an empty disk: a founder, a new node, or a member whose disk was replaced.
    fn introduce(&self, index: usize) -> Option<NodeMeta> {
        let machine = &self.machines[index];
        let mut meta = NodeMeta {
            cluster_id: [9; 16],
            hash_key: u128::from(mix(self.seed)).to_le_bytes(),
            node_id: node_id(index).raw(),
            incarnation: 1,
            layout: 1,
            cores: machine.cores,
            partitions: self.shape.partitions,
            clean: true,
            clock: 0,
            durability: Some(node_meta::Durability::Sync),
            cluster: ClusterMeta::default(),
        };
        if self.shape.is_standalone() {
            return Some(meta);
        }
        (meta.cluster.copies, meta.cluster.name_hash) = (self.shape.copies as u8, name_hash(self.cluster_name));
        let is_new = machine.life == 0;
        if is_new && index < self.shape.founders {
            let founders = u8::try_from(self.shape.founders).expect("nodes are few");
            meta.cluster.founding = if founders > 1 { founders } else { 0 };
            return Some(meta);
        }
        let reachable = (0..self.machines.len()).filter(|seed| self.network.connects(index, *seed, self.now));
        for seed in reachable {
            let Some(view) = self.machines[seed].serving().map(|node| node.view.get()) else { continue };
            // A seed recognises a former member only while it takes that member for down.
            let former = view.member(node_id(index)).filter(|member| !member.is_up);
            if let Some(announced) = former.and_then(|member| member.announced.as_ref()) {
                meta.return_as(meta.node_id, announced.incarnation, 0).expect("a run uses few incarnations");
            } else if !is_new {
                continue;
            }
            let seed = &self.machines[seed];
            let time_ms = seed.serving()?.skews.node_time_ms(seed.read_clock(self.now));
            meta.clock = Clock::from_unix_ms(time_ms, 0).raw();
            meta.cluster.has_others = true;
            return Some(meta);
        }
        None
    }

    /// Lets a loading process serve once it has heard the other members, and ends a process that has shut down.
    pub(super) fn advance_process(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some(process) = &mut machine.process else { return };
        match process.node.phase() {
            Phase::Loading => {
                let timeout =
                    (machine.started + HEARING_TIMEOUT + 2 * self.shape.round_trip()).saturating_sub(self.now);
                if timeout > 0 && process.node.view.get().active().any(|member| !member.is_up) {
                    return self.wake_control(index, timeout);
                }
                self.serve(index);
            }
            Phase::Draining if process.control.is_none() && process.cores.iter().all(|core| core.has_ended) => {
                self.end_cleanly(index);
            }
            Phase::Ready | Phase::Draining => {}
        }
    }

    fn serve(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let process = machine.process.as_mut().expect("the process loads");
        process.node.enter(Phase::Ready);
        for ((mut engine, mesh), core) in process.loading.drain(..).zip(&mut process.cores) {
            if let Some(actor) = process.node.replacement_actor() {
                engine.adopt_incarnation(actor);
            }
            let life = Life { session: machine.random.bits(), earlier_actor: Some(engine.actor()) };
            let shard =
                core.shard.insert(Box::new(Shard::new(Arc::clone(&process.node), engine, mesh, life, stopwatch_ns)));
            if let Some(arguments_max) = self.long_commands.arguments_max {
                shard.limit_short_commands(arguments_max);
            }
            if let Some(slice) = self.long_commands.time_slice {
                shard.set_time_slice(slice);
            }
            if let Some((leased_keys, short_passes)) = self.long_commands.small_transactions {
                shard.limit_small_transactions(leased_keys, short_passes);
            }
            if self.seed % COMPRESSING_EVERY == COMPRESSING_EVERY - 1 {
                shard.compress_everything();
            }
            if let Some(leases_max) = self.long_commands.leases_max {
                shard.limit_leases(leases_max);
            }
            if self.shape.is_cache {
                let core_bytes = super::cache::memory_bytes(self.seed, index) as u64;
                shard.limit_page_cache(core_bytes * u64::from(machine.cores));
            }
            if let Some(memory) = self.working_memory {
                shard.limit_working_memory(memory.capacity_bytes, memory.large_bytes);
                if let Some(arguments_max) = memory.small_arguments_max {
                    shard.limit_large_requests(memory.capacity_bytes, arguments_max);
                }
            }
            if let Some(siblings_max) = self.carts.siblings_max {
                shard.limit_siblings(siblings_max);
            }
        }
        (0..process.node.map.cores()).for_each(|core| self.wake(self.machines[index].core_id(core), 0));
        self.on_node_ready();
    }

    /// Asks a serving node to stop, as SIGTERM does. It starts again `downtime` after its end.
    pub(super) fn stop(&mut self, index: usize, downtime: Instant) {
        let process = self.machines[index].process.as_mut().expect("the node serves");
        process.downtime = downtime;
        process.node.enter(Phase::Draining);
        self.wake_control(index, 0);
    }

    fn end_cleanly(&mut self, index: usize) {
        let process = self.machines[index].process.as_mut().expect("the process has shut down");
        let stored = node_meta::save(&process.meta, |meta| {
            meta.clean = true;
            let mut may_keep_actor = true;
            for shard in process.cores.iter_mut().filter_map(|core| core.shard.as_mut()) {
                may_keep_actor &= shard.may_keep_actor();
                meta.clean &= !shard.engine().may_have_lost_writes();
                meta.clock = meta.clock.max(shard.engine().clock().raw());
            }
            if !may_keep_actor {
                meta.take_incarnation().expect("a run uses few incarnations");
            }
        });
        stored.expect("a detached file takes every save");
        let downtime = process.downtime;
        self.tell(|| format!("n{index} has stopped"));
        self.halt(index);
        self.after(downtime.max(self.shape.least_downtime), Event::Start(index));
    }

    /// Kills the process. With `loses_power` the disk loses unsynced writes, and peers learn of it only after the restart.
    pub(super) fn crash(&mut self, index: usize, downtime: Instant, loses_power: bool) {
        let machine = &mut self.machines[index];
        machine.end_process();
        if loses_power {
            machine.disk.crash();
            self.close_sockets_of(index, Ending::Reset { noticed_after: downtime });
        } else {
            machine.disk.stop();
            self.close_sockets_of(index, Ending::Orderly);
        }
        self.after(downtime.max(self.shape.least_downtime), Event::Start(index));
    }

    /// Ends the process, and schedules no start.
    pub(super) fn halt(&mut self, index: usize) {
        self.machines[index].end_process();
        self.machines[index].disk.stop();
        self.close_sockets_of(index, Ending::Orderly);
    }

    pub(super) fn free_disk(&mut self, index: usize) {
        self.machines[index].disk.set_total_bytes(AMPLE_BYTES);
        self.machines[index].has_no_space = false;
    }
}
