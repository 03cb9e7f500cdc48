//! Answers clients while a node loads. The node has no identity or engine yet, so a placeholder stands in: one ordinary
//! core with the node's configuration and an empty memory store. It serves the handshake, and replies LOADING to every
//! other command (`shard/routing/loading.rs`). It shares only the listening sockets with the cores, as duplicates.
//!
//! ```text
//! bind ──▶ Loading::start ──▶ cores recover ──▶ users arrive ──▶ Loading::stop ──▶ cores accept
//! ```
//!
//! Invariant: either the placeholder accepts or the cores do, never both. In between, clients wait in the kernel's
//! backlog.

#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, JoinHandle};

use annulus_engine::Engine;
use annulus_net::ring::RingLimits;
use futures_lite::future::block_on;
use tracing::subscriber::NoSubscriber;

use super::core::{memory_store, new_ring};
use super::security::Security;
use crate::config::Config;
use crate::env::background::Background;
use crate::env::disk::RingDisk;
use crate::env::driver::{Doorbells, Driver, now};
use crate::env::stopwatch::stopwatch_ns;
use crate::node::core_map::CoreMap;
use crate::node::shared::startup::Startup;
use crate::node::telemetry::logging::LogHandle;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node::{Node, Phase};
use crate::peers::core_inbox::CoreSender;
use crate::shard::routing::mesh::Mesh;
use crate::shard::{Life, Shard};

/// A small ring, because it counts towards the locked-memory limit beside those of the cores.
const RING: RingLimits =
    RingLimits { submission_entries: 32, completion_entries: 256, provided_buffers: 16, ..RingLimits::PRODUCTION };

/// The running placeholder. Dropping it stops it, too.
pub(super) struct Loading {
    placeholder: Arc<Node>,
    thread: Mutex<Option<JoinHandle<Result<(), String>>>>,
}

impl Loading {
    /// Starts accepting on duplicates of these sockets. Fails if a system call does.
    pub(crate) fn start<'a>(
        listeners: impl IntoIterator<Item = &'a OwnedFd>,
        config: &Config,
        startup: &Arc<Startup>,
        security: &Security,
    ) -> io::Result<Self> {
        let listeners = listeners.into_iter().map(OwnedFd::try_clone).collect::<io::Result<Vec<_>>>()?;
        let (map, metrics) = (CoreMap::new(1, 1), NodeMetrics::new(1));
        let mut node =
            Node::new(config.clone(), ([0; 16], 1, 1), "0".repeat(40), map, config.listen, now().unix_ms, metrics);
        security.give_to(&mut node);
        node.loading = Some(Arc::clone(startup));
        node.enter(Phase::Ready);
        let placeholder = Arc::new(node);
        let node = Arc::clone(&placeholder);
        // The placeholder logs nothing: an operator would take its lines for those of the node's core 0.
        let run = move || tracing::subscriber::with_default(NoSubscriber::new(), || serve(node, listeners));
        let thread = thread::Builder::new().name("loading".to_owned()).spawn(run)?;
        Ok(Self { placeholder, thread: Mutex::new(Some(thread)) })
    }

    /// Shuts the placeholder down. When this returns, it accepts nothing any more and every client is disconnected,
    /// also for concurrent callers.
    pub(crate) fn stop(&self) {
        let mut thread = self.thread.lock().expect("a panic ends the process");
        let Some(thread) = thread.take() else { return };
        self.placeholder.enter(Phase::Draining);
        self.placeholder.inboxes[0].get().into_iter().for_each(CoreSender::ring);
        if let Err(error) = thread.join().expect("a panic ends the process") {
            tracing::warn!(%error, "clients could not be answered while loading");
        }
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs the placeholder's core until it has shut down. It needs no executor, because it has no background work.
fn serve(node: Arc<Node>, listeners: Vec<OwnedFd>) -> Result<(), String> {
    let doorbells: Doorbells = Arc::new([OnceLock::new()]);
    let (ring, inbox, _) = new_ring(&node, 0, &RING, &doorbells)?;
    let disk = RingDisk::new(&node.config.data, None);
    let engine = block_on(Engine::open(disk.clone(), memory_store(&node, 0))).map_err(|error| error.to_string())?;
    let (mesh, life) = (Mesh::for_cores(1).remove(0), Life { session: 0, earlier_actor: None });
    let shard = Shard::new(Arc::clone(&node), engine, mesh, life, stopwatch_ns);
    let mut driver =
        Driver::new(node, ring, disk, shard, (doorbells, inbox), Background::none(), LogHandle::detached());
    (0..).zip(listeners).for_each(|(number, listener)| driver.listen(number, listener));
    block_on(driver.run()).map(drop).map_err(|error| error.to_string())
}
