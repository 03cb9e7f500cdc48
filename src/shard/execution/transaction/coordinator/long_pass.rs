//! A pass of a batch on a separate thread. The participants renew its locks meanwhile.

use std::sync::Arc;

use annulus_engine::Disk;

use super::Phase;
use crate::commands::call::{CollectionState, Scope};
use crate::commands::transaction::{Needs, Workspace};
use crate::node::Node;
use crate::shard::core::{Core, new_interpreter};
use crate::shard::execution::Execution;

pub(in crate::shard::execution) struct LongPass {
    number: u64,
    workspace: Box<Workspace>,
    node: Arc<Node>,
    now_ms: u64,
    value_bytes_max: usize,
    script_ms_max: u32,
    collections: CollectionState,
    hits: u64,
    misses: u64,
    needs: Option<Needs>,
}

impl LongPass {
    pub(super) fn new(core: &Core, number: u64, workspace: Box<Workspace>, now_ms: u64) -> Box<Self> {
        let node = Arc::clone(&core.node);
        let value_bytes_max = core.value_bytes_max();
        let script_ms_max = core.runtime.script_ms_max;
        Box::new(Self {
            number,
            workspace,
            node,
            now_ms,
            value_bytes_max,
            script_ms_max,
            collections: core.collections.with_same_settings(),
            hits: 0,
            misses: 0,
            needs: None,
        })
    }

    pub(in crate::shard::execution) fn run(&mut self) {
        let mut scripts = new_interpreter(&self.node, self.script_ms_max);
        let scope = Scope {
            key_name: None,
            now_ms: self.now_ms,
            default_expiry_ms: 0,
            value_bytes_max: self.value_bytes_max,
            hits: &mut self.hits,
            misses: &mut self.misses,
            caller: Default::default(),
            scripts: Some(&mut scripts),
            collections: &mut self.collections,
            is_nested: false,
            waiters: 0,
        };
        self.needs = self.workspace.run(scope, &mut |_| None);
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution) fn on_long_pass(&mut self, core: &mut Core, pass: LongPass) {
        core.hits += pass.hits;
        core.misses += pass.misses;
        let mut batch = self.transactions.batches.take(pass.number);
        batch.phase = Phase::Locking(pass.workspace);
        self.after_pass(core, batch, pass.needs);
    }
}
