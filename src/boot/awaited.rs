//! What a node waits for before it can load anything, and what HTTP tells of it from its very start.
//!
//! Invariant: nothing is awaited any more when the cores begin to load.

use std::sync::{Arc, Mutex, OnceLock};

use annulus_engine::Progress;

use crate::node::telemetry::http::Status;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node::{Node, Phase};

/// What is waited for, in words; clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Awaited(Arc<Mutex<Option<Arc<str>>>>);

impl Awaited {
    /// Waits for that from now on, or for nothing.
    pub fn set(&self, text: Option<String>) {
        *self.0.lock().expect("a panic ends the process") = text.map(Arc::from);
    }

    /// What there is to say of it.
    pub fn get(&self) -> Option<Arc<str>> {
        self.0.lock().expect("a panic ends the process").clone()
    }
}

/// The health of a node that may not know yet who it is.
#[derive(Debug)]
pub(super) struct Health {
    /// Once it knows.
    pub node: OnceLock<Arc<Node>>,
    /// Of its cores, whether they run yet or not.
    pub metrics: Arc<NodeMetrics>,
    /// How much was loaded.
    pub progress: Arc<Progress>,
    /// What it waits for before that.
    pub awaited: Awaited,
}

impl Health {
    /// Of a node with so many cores that has just begun.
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
