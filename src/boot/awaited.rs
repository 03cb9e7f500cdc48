//! The startup status: the condition that a node waits for before it can load, and the health that HTTP reports from
//! the start.
//!
//! Invariant: nothing is awaited any more when the cores begin to load.

use std::sync::{Arc, Mutex, OnceLock};

use annulus_engine::Progress;

use crate::node::telemetry::http::Status;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node::{Node, Phase};

/// A description of the awaited condition. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Awaited(Arc<Mutex<Option<Arc<str>>>>);

impl Awaited {
    /// Sets or clears the description.
    pub fn set(&self, text: Option<String>) {
        *self.0.lock().expect("a panic ends the process") = text.map(Arc::from);
    }

    /// The description, while something is awaited.
    pub fn get(&self) -> Option<Arc<str>> {
        self.0.lock().expect("a panic ends the process").clone()
    }
}

/// The health of a node that may not know its identity yet.
#[derive(Debug)]
pub(super) struct Health {
    /// Set once the identity is known.
    pub node: OnceLock<Arc<Node>>,
    /// The metrics of its cores, whether they run yet or not.
    pub metrics: Arc<NodeMetrics>,
    /// The progress of recovery.
    pub progress: Arc<Progress>,
    /// The condition that it waits for before recovery.
    pub awaited: Awaited,
}

impl Health {
    /// The initial health of a node with `cores` cores.
    pub fn new(cores: u16) -> Arc<Self> {
        let metrics = NodeMetrics::new(cores);
        Arc::new(Self { node: OnceLock::new(), metrics, progress: Arc::default(), awaited: Awaited::default() })
    }
}

impl Status for Health {
    fn phase(&self) -> Phase {
        self.node.get().map_or(Phase::Loading, |node| node.phase())
    }

    fn metrics(&self) -> &Arc<NodeMetrics> {
        &self.metrics
    }

    fn cannot_serve(&self) -> Option<&'static str> {
        self.node.get()?.view.get().cannot_serve()
    }

    fn loading(&self) -> String {
        let share = || format!("loading: {} % done", (self.progress.share() * 100.0).floor());
        self.awaited.get().map_or_else(share, |awaited| format!("waiting: {awaited}"))
    }
}
