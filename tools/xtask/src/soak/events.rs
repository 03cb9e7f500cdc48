//! What happens to the cluster in one phase of a soak. The operator's steps are those of the manual.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use support::random::Random;

use super::Setup;
use super::cluster::{Cluster, NODES, SMALL_NODE, link_program, wait_for};
use crate::shell::at;

/// How long a disk stays full.
const FULL_DISK: Duration = Duration::from_secs(25);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Event {
    /// A rolling upgrade from the last release
    Upgrade,
    /// Kills, pauses, slow links and cut links, on up to two nodes at once
    Faults,
    /// A network partition between two and three nodes, then a clean restart
    Partition,
    /// Another program fills a node's disk, and frees it again
    FullDisk,
    /// A node is killed, and starts with an empty disk
    WipedDisk,
    /// A node leaves, and a new one joins
    LeaveAndJoin,
    /// A pause and a cut link, which restart no node
    Steady,
}

impl Event {
    pub(super) const WITH_RESTARTS: [Self; 5] =
        [Self::Faults, Self::Partition, Self::FullDisk, Self::WipedDisk, Self::LeaveAndJoin];

    pub(super) fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).expect("no event is hidden").get_name().to_owned()
    }

    /// The flags with which `annulus-load torture` injects the event's faults itself, and then ends.
    pub(super) fn torture_flags(self) -> Option<&'static str> {
        match self {
            Self::Faults => Some("--faults 4 --seconds 75"),
            Self::Partition => Some("--service-level split,stop --fault-seconds 12"),
            Self::Steady => Some("--service-level pause,cut --fault-seconds 12"),
            Self::Upgrade | Self::FullDisk | Self::WipedDisk | Self::LeaveAndJoin => None,
        }
    }

    /// Carries out the steps that the torture does not, and waits until the cluster has recovered from them.
    pub(super) fn happen(self, setup: &Setup, cluster: &Cluster, random: &mut Random) -> Result<(), String> {
        let node = random.below(NODES as u64) as usize;
        match self {
            Self::Faults | Self::Partition | Self::Steady => return Ok(()),
            Self::Upgrade => upgrade(setup, cluster, node)?,
            Self::FullDisk => fill_disk(cluster, random.one_in(2))?,
            Self::WipedDisk => {
                cluster.dev(&format!("kill {node}"))?;
                start_empty(cluster, node)?;
            }
            Self::LeaveAndJoin => leave_and_join(cluster, node)?,
        }
        cluster.wait_healthy()
    }
}

/// The node `crashing` is killed instead of stopped, so that this build recovers the release's write-ahead log.
fn upgrade(setup: &Setup, cluster: &Cluster, crashing: usize) -> Result<(), String> {
    link_program(&cluster.directory, &setup.server)?;
    for node in 0..NODES {
        if node == crashing { cluster.dev(&format!("kill {node}")) } else { cluster.stop(node) }?;
        cluster.dev(&format!("heal {node}"))?;
        cluster.wait_healthy()?;
    }
    Ok(())
}

/// Fills the disk to its last block, or only to the watermark at which the node refuses writes.
fn fill_disk(cluster: &Cluster, is_completely: bool) -> Result<(), String> {
    let path = cluster.small_disk().join("ballast");
    let space = statvfs(cluster.small_disk()).map_err(|error| at(&path)(error.into()))?;
    let left_blocks = if is_completely { 0 } else { space.f_blocks / 16 };
    let ballast = File::create(&path).map_err(at(&path))?;
    match fallocate(&ballast, FallocateFlags::empty(), 0, space.f_bfree.saturating_sub(left_blocks) * space.f_frsize) {
        // The blocks that it has taken until then stay allocated.
        Ok(()) | Err(rustix::io::Errno::NOSPC) => {}
        Err(error) => return Err(at(&path)(error.into())),
    }
    wait_for(support::TIMEOUT, || match cluster.admin(SMALL_NODE, "status --check") {
        Ok(status) => Err(format!("a node with a full disk says {status}")),
        Err(_) => Ok(()),
    })?;
    std::thread::sleep(FULL_DISK);
    drop(ballast);
    std::fs::remove_file(&path).map_err(at(&path))
}

fn leave_and_join(cluster: &Cluster, node: usize) -> Result<(), String> {
    let other = (node + 1) % NODES;
    cluster.admin(node, "leave")?;
    let id = cluster.node_id(node)?;
    cluster.stop(node)?;
    wait_for(support::TIMEOUT, || cluster.admin(other, &format!("forget {id}")))?;
    start_empty(cluster, node)?;
    wait_for(support::TIMEOUT, || cluster.admin(node, "join")).map(drop)
}

fn start_empty(cluster: &Cluster, node: usize) -> Result<(), String> {
    empty(&cluster.data(node)).map_err(at(&cluster.data(node)))?;
    cluster.dev(&format!("heal {node}"))
}

fn empty(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }?;
    }
    Ok(())
}
