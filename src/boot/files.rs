//! The inventory of the node's files: kept while it runs, checked periodically, and compared at the next start.
//!
//! Invariant: the inventory starts before the first core opens its store, and is complete when the last core has
//! stopped.

use std::fs::File;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::membership::has_no_peers;
use super::{BootError, Report};
use crate::config::{Config, Durability};
use crate::env::disk::SharedInventory;
use crate::node::Node;
use crate::node::files::members_file;
use crate::node_meta::SharedMeta;
use crate::node_meta::inventory::Inventory;
use crate::peers::core_inbox::CoreEvent;

/// The interval between checks, and the files per check: ten thousand files take about two minutes.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOKS: usize = 100;

/// The file inventory. With memory durability it can list only the file `members`.
pub(super) struct Files {
    inventory: SharedInventory,
    /// The cores store files, whose loss would lose writes.
    is_durable: bool,
    meta: SharedMeta,
    /// A missing file has been logged. That happens once, not at every check.
    has_told: bool,
    /// The data directory of a standalone node, until its file `members` is listed.
    awaits_members: Option<PathBuf>,
}

impl Files {
    /// Lists the existing files. Fails if the data directory cannot be read.
    pub(crate) fn begin(config: &Config, meta: &SharedMeta) -> Result<Self, BootError> {
        let failed = |error: std::io::Error| BootError::Data(format!("{}: {error}", config.data.display()));
        let inventory = Inventory::begin(&config.data, &meta.lock().expect("a panic ends the process").1);
        let inventory = Arc::new(Mutex::new(inventory.map_err(failed)?));
        let is_durable = config.durability != Durability::Memory;
        let awaits_members =
            has_no_peers(&meta.lock().expect("a panic ends the process").1).then(|| config.data.clone());
        let mut files = Self { inventory, is_durable, meta: Arc::clone(meta), has_told: false, awaits_members };
        files.list_members();
        Ok(files)
    }

    /// Lists the only copy of a standalone node's keyspaces, once its name is durable.
    fn list_members(&mut self) {
        let is_durable = |data: &mut PathBuf| {
            data.join(members_file::FILE_NAME).exists() && File::open(data).and_then(|data| data.sync_all()).is_ok()
        };
        if self.awaits_members.take_if(is_durable).is_some() {
            self.with(|inventory| inventory.add([members_file::FILE_NAME.to_owned()]));
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut Inventory) -> T) -> T {
        change(&mut self.inventory.lock().expect("a panic ends the process"))
    }

    /// Drops the logs of all layouts but one from the inventory, before they are deleted.
    pub(crate) fn remove_layouts_but(&self, kept: u32) {
        self.with(|inventory| inventory.remove_layouts_but(kept));
    }

    /// Follows a new generation that the node took while it ran, because no peer heard it. An inventory of another
    /// generation is ignored.
    fn follow_generation(&self) {
        let generation = self.meta.lock().expect("a panic ends the process").1.cluster.generation;
        self.with(|inventory| inventory.go_on_as(generation));
    }

    /// The shared inventory, for the cores' disks.
    pub(crate) fn inventory(&self) -> Option<SharedInventory> {
        self.is_durable.then(|| Arc::clone(&self.inventory))
    }

    /// Waits for the next report of a core, and meanwhile checks that the files still exist. If one is missing, all
    /// cores refuse writes, because those might be lost.
    pub(crate) fn watch(&mut self, node: &Node, reports: &Receiver<Report>) -> Option<Report> {
        loop {
            match reports.recv_timeout(LOOK_EVERY) {
                Ok(report) => return Some(report),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.follow_generation();
            self.list_members();
            if !self.is_durable {
                continue;
            }
            let Some(gone) = self.with(|inventory| inventory.look(LOOKS)) else { continue };
            if !std::mem::replace(&mut self.has_told, true) {
                tracing::error!(
                    file = %node.config.data.join(gone).display(),
                    "a file was removed under the running node: it takes no more writes, because they might be lost; what it still has \
                     can be read. Stop it, bring the file back, and start it again"
                );
            }
            for core in node.inboxes.iter().filter_map(|inbox| inbox.get()) {
                // If a core's inbox is full, the next check repeats the event.
                let _ = core.send(CoreEvent::RefuseWrites);
            }
        }
    }

    /// Completes the inventory, after all cores have stopped.
    pub(crate) fn end(mut self) {
        self.follow_generation();
        self.list_members();
        self.with(Inventory::end);
    }
}
