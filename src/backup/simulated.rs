//! Runs for the simulator: on one thread, through a connection that it provides, and into a store in memory.

use std::sync::Arc;
use std::time::Duration;

use annulus_cluster::base::ids::NodeId;
use annulus_rdb::Spool;

use super::catalog::Catalog;
use super::cluster::{self, Client, Cluster};
use super::contents::{self, BackedUpKey};
use super::delta::Chain;
use super::manifest::RunId;
use super::run::{Run, RunMode};
use super::store::Store;
use super::{BackupError, schedule, scratch, upload};
use crate::client::{Pipeline, Reply};
use crate::node::Node;

/// The members list changed keys for so long after a run.
const CHANGES_FOR: Duration = Duration::from_secs(60);

/// A client's connection to the node that makes a run. Virtual time passes in its methods.
pub trait BackupConnection {
    /// The node's clock, in Unix milliseconds.
    fn now_ms(&self) -> u64;

    /// Sends commands, and returns so many replies. `None` if the connection or the node's process has ended.
    fn exchange(&mut self, commands: &[u8], replies: usize) -> Option<Vec<u8>>;

    /// Lets some time pass.
    fn pause(&mut self, time: Duration);

    /// Calls `work` with a connection to the member with this id, if that serves.
    fn visit(&mut self, member: u64, work: &mut dyn FnMut(&Node, &mut dyn BackupConnection));
}

/// The backups of a simulated cluster.
pub struct SimulatedBackups {
    store: Arc<Store>,
    last_run_ms: u64,
    /// The chain of the last run. It belongs to the process that has made that run.
    chain: Option<(Arc<Node>, Chain)>,
}

impl Default for SimulatedBackups {
    fn default() -> Self {
        Self { store: Arc::new(scratch::open(Spool::in_memory())), last_run_ms: 0, chain: None }
    }
}

/// A run that was stored.
#[derive(Debug)]
#[non_exhaustive]
pub struct SimulatedRun {
    /// Its manifest says that it is of one cut.
    pub is_consistent: bool,
    /// It has read only the keys that were written since the last run.
    pub is_delta: bool,
    /// The partitions that other members have uploaded.
    pub uploads: u64,
    /// All that a restore would get.
    pub keys: Vec<BackedUpKey>,
}

impl SimulatedBackups {
    /// Lets a node upload partitions for other leaders, and have others upload for it, until its process ends.
    pub fn share_uploads(node: &Node) {
        node.backups.uploads.open();
    }

    /// Makes a run that reads a byte in so much time, and reads it back. The error says why it has failed.
    pub fn run(
        &mut self,
        node: &Arc<Node>,
        connection: &mut dyn BackupConnection,
        time_per_byte: Duration,
    ) -> Result<SimulatedRun, String> {
        let mut session = Session { node, connection, time_per_byte, store: Arc::clone(&self.store), uploads: 0 };
        let mut id = self.next_id(&session);
        let last_chain =
            self.chain.take().filter(|(leader, chain)| Arc::ptr_eq(leader, node) && chain.has_room_for(id));
        let mut chain = last_chain.and_then(|(_, chain)| {
            chain.add_delta(&self.store, &mut session, id, CHANGES_FOR, || schedule::facts_of(node)).ok()
        });
        let is_delta = chain.is_some();
        if !is_delta {
            id = self.next_id(&session);
            chain = self.run_ordinary(&mut session, id).map_err(|error| error.to_string())?;
        }
        self.chain = chain.map(|chain| (Arc::clone(node), chain));
        let store = &self.store;
        let stored = Catalog::list(store).and_then(|catalog| catalog.open(id)).expect("a stored run can be opened");
        let mut keys = Vec::new();
        for partition in 0..stored.manifest().partitions.len() {
            let add = |key| {
                keys.push(key);
                Ok::<_, BackupError>(())
            };
            contents::read_partition(store, stored.manifest(), partition, add).expect("a stored run can be read");
        }
        assert_eq!(keys.len() as u64, stored.manifest().keys(), "a manifest counts its keys");
        Ok(SimulatedRun { is_consistent: stored.cut_ms().is_some(), is_delta, uploads: session.uploads, keys })
    }

    fn next_id(&mut self, session: &Session<'_>) -> RunId {
        self.last_run_ms = session.now_ms().max(self.last_run_ms + 1);
        RunId { began_ms: self.last_run_ms, random: 0 }
    }

    fn run_ordinary(&self, session: &mut Session<'_>, id: RunId) -> Result<Option<Chain>, BackupError> {
        let partitions = session.node.map.partitions() as usize;
        let run = Run::begin(&self.store, id, schedule::facts_of(session.node), partitions, RunMode::Incremental)?;
        run.complete(session, CHANGES_FOR, Run::work).map(Chain::begin)
    }
}

struct Session<'a> {
    node: &'a Node,
    connection: &'a mut dyn BackupConnection,
    time_per_byte: Duration,
    store: Arc<Store>,
    /// The partitions that other members have uploaded.
    uploads: u64,
}

impl Cluster for Session<'_> {
    fn node(&self) -> &Node {
        self.node
    }

    fn await_upload(&mut self, member: NodeId, time: Duration) {
        let Self { time_per_byte, ref store, ref mut uploads, .. } = *self;
        self.connection.visit(member.raw(), &mut |node, connection| {
            let mut session = Session { node, connection, time_per_byte, store: Arc::clone(store), uploads: 0 };
            *uploads += upload::member::work_off(store, &mut session);
        });
        self.pause(time);
    }
}

impl Client for Session<'_> {
    fn now_ms(&self) -> u64 {
        self.connection.now_ms()
    }

    fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError> {
        cluster::retry_transient(self, |session| {
            let replies = session.connection.exchange(pipeline.bytes(), pipeline.len());
            let replies = replies.ok_or_else(|| BackupError::Refused("the node stops".to_owned()))?;
            Ok(pipeline.read_replies(&mut &replies[..]).expect("a node sends valid RESP"))
        })
    }

    fn pace(&mut self, bytes: usize) {
        self.connection.pause(self.time_per_byte * u32::try_from(bytes).expect("a reply is short"));
    }

    fn pause(&mut self, time: Duration) {
        self.connection.pause(time);
    }
}
