//! Snapshots by DYN.ADMIN SNAPSHOT beside busy trees, and the restore of the whole cluster from them.
//!
//! The shards and engines write real snapshots on the simulated disks. The simulator stands in for the thread that adds
//! the node's own files, and for `annulus admin restore`.

use annulus::node::files::snapshot::{Done, Task};
use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::snapshot::{Manifest, manifest_name};
use annulus_engine::{AlignedBuffer, Disk as _, File as _, OpenMode};

use super::World;
use super::clients::Purpose;
use super::trees::TreeMode;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::seeds::Random;

/// A node's snapshot is verified within this time, and so is a restored cluster.
const TIMEOUT: Instant = 120 * SECOND;
/// Faults and clients go on for this long after each snapshot was first asked for.
const BUSY: Instant = SECOND;
const POLL: Instant = 10 * MILLISECOND;
const FAULTS: [Kind; 6] = [Kind::Split, Kind::OneWay, Kind::Pause, Kind::Late, Kind::Clog, Kind::SlowDisk];

/// The result of a core's blocking work for a snapshot.
pub(super) fn run_task(task: Task) -> Done {
    match task {
        Task::Prepare(_) => Done::Prepared(Ok(())),
        Task::Finish(_, result) => Done::Finished(result),
    }
}

/// Copies the files of a snapshot to an empty disk.
pub(super) fn copy_files(from: &MemoryDisk, directory: &str, cores: u16, to: &MemoryDisk) {
    let good = "a good disk takes a file";
    for core in 0..cores {
        let manifest = from.contents(&format!("{directory}/{}", manifest_name(core)));
        let Manifest { files, segments, .. } = Manifest::parse(&manifest).expect("the snapshot is complete");
        let segments = segments.into_iter().map(|segment| (segment.path, segment.bytes));
        for (path, bytes) in files.into_iter().map(|file| (file.path, file.bytes)).chain(segments) {
            let mut buffer = AlignedBuffer::default();
            buffer.extend_from_slice(&from.contents(&format!("{directory}/{path}"))[..bytes as usize]);
            let file = block_on(to.open(&path, OpenMode::Prepare)).expect(good);
            block_on(file.write_at(0, buffer, 0)).expect(good);
            block_on(file.sync()).expect(good);
            block_on(to.sync_directory(path.rsplit_once('/').expect("files are in directories").0)).expect(good);
        }
    }
}

/// A field of a snapshot's reply, summed over the cores.
pub(super) fn total(reply: &str, field: &str) -> u64 {
    let number = |rest: &str| rest.split(|it: char| !it.is_ascii_digit()).find_map(|digits| digits.parse::<u64>().ok());
    reply.split(field).skip(1).filter_map(number).sum()
}

impl World {
    /// Takes a node's snapshot as its image, and returns the reply. `wait` lets some time pass.
    pub(super) fn take_snapshot(
        &mut self,
        node: usize,
        mut wait: impl FnMut(&mut Self) -> Result<(), Violation>,
    ) -> Result<String, Violation> {
        let (directory, deadline) = (format!("/snapshot-{}", self.now), self.now + TIMEOUT);
        let (client, _) = self.add_visitor(node);
        self.policies.replies.clear();
        self.send_command(client, &format!("DYN.ADMIN SNAPSHOT {directory}"), Purpose::Scripted);
        while self.policies.replies.is_empty() && self.now < deadline {
            wait(self)?;
        }
        let silence = || Violation::new(Promise::Answers, None, format!("the snapshot of n{node} does not end"));
        let reply = self.policies.replies.pop().ok_or_else(silence)?;
        if !reply.contains("-ERR") {
            self.machines[node].take_image_of_snapshot(&directory);
        }
        Ok(reply)
    }

    /// Destroys the cluster, and restores every node from its image.
    pub(super) fn restore_all(&mut self) -> Result<(), Violation> {
        self.restore_images();
        (0..self.machines.len()).for_each(|node| self.start(node));
        self.heal()
    }

    /// The same without starting the nodes.
    pub(super) fn restore_images(&mut self) {
        self.tell(|| "FAULT the cluster is restored from its snapshots".to_owned());
        self.cluster_name = "restored";
        for node in 0..self.machines.len() {
            self.halt(node);
            self.machines[node].restore_into(self.cluster_name);
        }
    }

    /// A node's status, once the cluster has verified its trees.
    pub(super) fn status_after_audit(&mut self, node: usize) -> Result<String, Violation> {
        let deadline = self.now + TIMEOUT;
        while self.now < deadline {
            let status = self.script(node, "DYN.ADMIN STATUS")?;
            if !status.contains("verifies its large collections") {
                return Ok(status);
            }
            self.run_until(self.now + 10 * POLL)?;
        }
        Err(Violation::new(Promise::Convergence, None, "the audit of the trees does not end".to_owned()))
    }

    /// Takes a snapshot of each node while clients write and replicas lag, and restores them.
    pub(super) fn run_snapshots(&mut self, random: &mut Random) -> Result<(), Violation> {
        let mut nodes: Vec<usize> = (0..self.machines.len()).collect();
        random.shuffle(&mut nodes);
        self.shape.kinds.extend(FAULTS);
        let mut answered = Vec::new();
        for node in nodes {
            let begin = self.now + random.below(300 * MILLISECOND);
            self.clients.active = self.now..begin + BUSY;
            self.inject(*random.pick(&FAULTS));
            while self.now < begin {
                self.use_trees(TreeMode::Durable, random)?;
            }
            self.take_verified_snapshot(node, random, &mut answered)?;
        }
        self.run_until(self.clients.active.end.max(self.now))?;
        self.check_tree_replies()?;
        self.restore_all()?;
        self.injected.add(Kind::ClusterRestore, 1);
        self.trees.doubt_all_but(&answered);
        self.check_trees(TreeMode::Durable, random)?;
        match self.status_after_audit(0)?.contains("lost pages") {
            true => {
                Err(Violation::new(Promise::Collections, None, "the status takes a whole tree for torn".to_owned()))
            }
            false => Ok(()),
        }
    }

    /// Repeats a snapshot until it reports no doubt. The first one notes which operations were `answered` before it.
    fn take_verified_snapshot(
        &mut self,
        node: usize,
        random: &mut Random,
        answered: &mut Vec<bool>,
    ) -> Result<(), Violation> {
        if answered.is_empty() {
            *answered = self.trees.answered();
        }
        let deadline = self.now + TIMEOUT;
        loop {
            let reply = self.take_snapshot(node, |world| match world.now < world.clients.active.end {
                true => world.use_trees(TreeMode::Durable, random),
                false => world.run_until(world.now + POLL),
            })?;
            if total(&reply, "torn_collections") > 0 || self.now > deadline {
                return Err(Violation::new(
                    Promise::Collections,
                    None,
                    format!("the snapshot of n{node} replies {reply}"),
                ));
            }
            if !reply.contains("-ERR") && total(&reply, "unverified_partitions") == 0 {
                return Ok(());
            }
            self.run_until(self.now + 20 * POLL)?;
        }
    }
}
