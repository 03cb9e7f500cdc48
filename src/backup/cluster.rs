//! The cluster as a run reads it. A real run has a `session`, and a test has simulated nodes.

use std::time::Duration;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_object::Database;

use super::BackupError;
use crate::client::{Pipeline, Reply};
use crate::commands::backup::wire::Dump;
use crate::node::Node;
use crate::node::view::cluster_view::ClusterView;

/// The errors that say nothing about a key.
const TRANSIENT_ERRORS: [&str; 4] = ["BUSY", "NOQUORUM", "INDOUBT", "OOM"];
/// A pipeline that meets one of them is sent again after each of these pauses, in milliseconds.
const PAUSES_MS: [u64; 3] = [10, 100, 500];

pub(super) fn is_transient(error: &str) -> bool {
    TRANSIENT_ERRORS.iter().any(|word| error.starts_with(word))
}

/// The error for a replica's reply to VERSIONS or KEYS.
pub(super) fn replica_error(reply: String) -> BackupError {
    if is_transient(&reply) { BackupError::Read(reply) } else { BackupError::Key(reply) }
}

/// A connection to some node. It is all that the reader of a cut needs.
pub(crate) trait Client {
    fn now_ms(&self) -> u64;

    /// Sends a pipeline, and returns all its replies. The commands change no data, so they may be repeated.
    fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError>;

    /// Waits until the rate allows so many more bytes.
    fn pace(&mut self, bytes: usize);

    /// Waits before something is tried again.
    fn pause(&mut self, time: Duration);
}

/// A connection to the node that makes a run.
pub(crate) trait Cluster: Client {
    fn node(&self) -> &Node;

    /// Closes a connection that would otherwise idle for long. The next request opens another.
    fn disconnect(&mut self) {}

    /// From now on this node reads only its share of the rate, as one of so many.
    fn share_rate(&mut self, _uploaders: usize) {}

    /// Waits while a member works on its uploads.
    fn await_upload(&mut self, _member: NodeId, time: Duration) {
        self.pause(time);
    }
}

/// Repeats an exchange a few times while some reply is a transient error.
pub(crate) fn retry_transient<C: Client>(
    cluster: &mut C,
    exchange: impl Fn(&mut C) -> Result<Vec<Reply>, BackupError>,
) -> Result<Vec<Reply>, BackupError> {
    for pause_ms in PAUSES_MS {
        let replies = exchange(cluster)?;
        if !replies.iter().any(|reply| matches!(reply, Reply::Error(text) if is_transient(text))) {
            return Ok(replies);
        }
        cluster.pause(Duration::from_millis(pause_ms));
    }
    exchange(cluster)
}

/// A majority of a partition's replicas that are complete and reachable. Further attempts choose other ones.
pub(super) fn majority(view: &ClusterView, partition: u16, attempt: usize) -> Result<Vec<NodeId>, BackupError> {
    if view.is_standalone() {
        return Ok(vec![view.own]);
    }
    let all = view.routes.owners(partition);
    let serves = |node: &NodeId| *node == view.own || view.routes.is_up(*node);
    let mut replicas: Vec<_> =
        all.iter().copied().filter(|node| serves(node) && view.routes.is_complete_replica(partition, *node)).collect();
    let (found, wanted) = (replicas.len(), all.len() / 2 + 1);
    if found < wanted {
        let text = format!("partition {partition} has {found} complete replicas that answer, and needs {wanted}");
        return Err(BackupError::Read(text));
    }
    replicas.sort_by_key(|node| (*node != view.own, view.routes.is_demoted(*node)));
    replicas.rotate_left(attempt % found);
    replicas.truncate(wanted);
    Ok(replicas)
}

/// A key's content, or the error reply.
pub(super) type KeyRead = Result<Option<Dump>, String>;

/// Builds a pipeline of reads that a majority answers.
pub(super) struct KeyReads {
    pipeline: Pipeline,
    database: Option<u8>,
    /// The position of each DUMP.
    dumps: Vec<usize>,
}

impl KeyReads {
    pub(super) fn new(majority: usize) -> Self {
        let (mut pipeline, count) = (Pipeline::default(), majority.to_string());
        pipeline.push(&[b"DYN.CONSISTENCY", b"R", count.as_bytes(), b"PR", count.as_bytes()]);
        Self { pipeline, database: None, dumps: Vec::new() }
    }

    /// Adds a DYN.BACKUP DUMP of a stored name.
    pub(super) fn add(&mut self, name: &[u8], selection: Option<&[u8]>) {
        let (database, key) = Database::split(name);
        if self.database.replace(database.number()) != Some(database.number()) {
            self.pipeline.push(&[b"SELECT", database.number().to_string().as_bytes()]);
        }
        self.dumps.push(self.pipeline.len());
        self.pipeline.push(&[&[&b"DYN.BACKUP"[..], b"DUMP", key], selection.as_slice()].concat());
    }

    /// Returns each key's content, and the bytes of all.
    pub(super) fn send(self, cluster: &mut dyn Client) -> Result<(Vec<KeyRead>, usize), BackupError> {
        let (mut dumps, mut bytes, mut positions) = (Vec::new(), 0, self.dumps.iter().peekable());
        for (position, reply) in cluster.ask(&self.pipeline)?.into_iter().enumerate() {
            match (reply, positions.next_if_eq(&&position)) {
                (Reply::Error(why), Some(_)) => dumps.push(Err(why)),
                (Reply::Error(why), None) => return Err(BackupError::Read(why)),
                (Reply::Null, Some(_)) => dumps.push(Ok(None)),
                (reply, Some(_)) => {
                    let reply = reply.into_bytes().ok_or_else(BackupError::unexpected_reply)?;
                    bytes += reply.len();
                    dumps.push(Ok(Some(Dump::decode(&reply).ok_or_else(BackupError::unexpected_reply)?)));
                }
                (_, None) => {}
            }
        }
        Ok((dumps, bytes))
    }
}

/// The error for a key that cannot be read.
pub(super) fn key_error(name: &[u8], why: &str) -> BackupError {
    let (database, key) = Database::split(name);
    let key = key[..key.len().min(200)].escape_ascii();
    let text = format!("key \"{key}\" of database {}: {why}", database.number());
    if is_transient(why) { BackupError::Read(text) } else { BackupError::Key(text) }
}
