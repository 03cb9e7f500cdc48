//! A backup thread's connection to a core of its own node, over a socket pair.

use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::cluster::{self, Client, Cluster};
use super::manifest::RunId;
use super::{BackupError, run, unix_ms};
use crate::client::{Pipeline, Reply};
use crate::node::{Node, Phase};
use crate::peers::core_inbox::CoreEvent;

/// The partitions in progress on one node. Most of their time goes into waiting for the store.
pub(super) const WORKERS: usize = 4;
/// The nice value of a run's threads.
const NICE: i32 = 10;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which nothing was read is saved up to this much.
const BURST: Duration = Duration::from_millis(10);

/// The time from which the threads of a run may read again.
pub(super) type Pacer = Mutex<Instant>;

/// Lets the cores come before this thread.
pub(super) fn lower_priority() {
    // A failure only leaves the thread at the priority of the cores.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
}

pub(super) struct Session<'a> {
    node: &'a Node,
    run: RunId,
    pacer: &'a Pacer,
    /// So many nodes share the rate.
    uploaders: usize,
    socket: Option<BufReader<UnixStream>>,
}

impl<'a> Session<'a> {
    pub(super) fn new(node: &'a Node, run: RunId, pacer: &'a Pacer) -> Self {
        Self { node, run, pacer, uploaders: 1, socket: None }
    }

    fn connect(&self) -> io::Result<BufReader<UnixStream>> {
        let (own, of_core) = UnixStream::pair()?;
        own.set_read_timeout(Some(REPLY_TIMEOUT))?;
        own.set_write_timeout(Some(REPLY_TIMEOUT))?;
        of_core.set_nonblocking(true)?;
        let inbox = self.node.inboxes[usize::from(self.node.least_busy_core())].get().expect("every core serves");
        inbox.send(CoreEvent::InternalClient(of_core.into())).map_err(|_| io::Error::other("its inbox is full"))?;
        Ok(BufReader::with_capacity(64 << 10, own))
    }

    fn exchange(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError> {
        run::check_time(self.run.began_ms, unix_ms())?;
        self.node.backups.uploads.note_step();
        if self.node.phase() != Phase::Ready {
            return Err(BackupError::Refused("the node stops".to_owned()));
        }
        let mut exchange = || -> io::Result<_> {
            let mut socket = self.socket.take().map_or_else(|| self.connect(), Ok)?;
            let replies = pipeline.exchange(&mut socket)?;
            self.socket = Some(socket);
            Ok(replies)
        };
        exchange()
            .map_err(|error| BackupError::Read(format!("the connection to a core of this node has failed: {error}")))
    }
}

impl Cluster for Session<'_> {
    fn node(&self) -> &Node {
        self.node
    }

    fn disconnect(&mut self) {
        self.socket = None;
    }

    fn share_rate(&mut self, uploaders: usize) {
        self.uploaders = uploaders;
    }
}

impl Client for Session<'_> {
    fn now_ms(&self) -> u64 {
        unix_ms()
    }

    fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError> {
        cluster::retry_transient(self, |session| session.exchange(pipeline))
    }

    fn pace(&mut self, bytes: usize) {
        let (mut free_at, now) = (self.pacer.lock().expect("a panic ends the process"), Instant::now());
        let cost = Duration::from_secs_f64((bytes * self.uploaders) as f64 / self.node.config.backup.rate_bytes as f64);
        *free_at = (*free_at).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
        let pause = free_at.saturating_duration_since(now);
        drop(free_at);
        std::thread::sleep(pause);
    }

    fn pause(&mut self, time: Duration) {
        std::thread::sleep(time);
    }
}
