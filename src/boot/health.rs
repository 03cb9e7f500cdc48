//! The health that HTTP reports, from before the node knows its identity.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use super::security::Security;
use crate::config::Config;
use crate::console::health::Status;
use crate::console::node_site::NodeSite;
use crate::console::server::HttpServer;
use crate::node::shared::startup::Startup;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node::{Node, Phase};

/// The health of a node that may not know its identity yet.
#[derive(Debug)]
pub(super) struct Health {
    /// Set once the identity is known.
    pub node: Arc<OnceLock<Arc<Node>>>,
    /// The metrics of its cores, whether they run yet or not.
    pub metrics: Arc<NodeMetrics>,
    /// The status until the node is ready.
    pub startup: Arc<Startup>,
}

impl Health {
    /// The initial health of a node with `cores` cores.
    pub(crate) fn new(cores: u16) -> Arc<Self> {
        let metrics = NodeMetrics::new(cores);
        Arc::new(Self { node: Arc::default(), metrics, startup: Arc::default() })
    }

    /// Opens the HTTP port, unless it is off.
    pub(crate) fn serve(self: &Arc<Self>, config: &Config, security: &Security) -> std::io::Result<Option<HttpServer>> {
        NodeSite::new(config, security.tls.clone(), self.clone(), Arc::clone(&self.node)).start()
    }
}

impl Status for Health {
    fn phase(&self) -> Phase {
        match self.node.get().map(|node| (node.phase(), node.defers_clients.load(Ordering::Acquire))) {
            None | Some((Phase::Ready, true)) => Phase::Loading,
            Some((phase, _)) => phase,
        }
    }

    fn metrics(&self) -> &Arc<NodeMetrics> {
        &self.metrics
    }

    fn cannot_serve(&self) -> Option<&'static str> {
        self.node.get()?.view.get().cannot_serve()
    }

    fn catching_up(&self) -> Option<&'static str> {
        self.node.get()?.view.get().health.catching_up
    }

    fn is_drained(&self) -> bool {
        self.node.get().is_some_and(|node| node.drain.is_requested())
    }

    fn why_not_stop(&self) -> Option<&'static str> {
        let Some(node) = self.node.get() else { return Some("this node does not know its cluster yet") };
        let view = node.view.get();
        view.why_not_stop(view.own)
    }

    fn loading(&self) -> String {
        let share = || format!("loading: {} % done", self.startup.percent());
        self.startup.awaited().map_or_else(share, |awaited| format!("waiting: {awaited}"))
    }
}
