//! The settings of a node without a cluster. It has no control plane, but stores them in the same file, so they stay in
//! force when the node founds a cluster.
//!
//! Invariant: a change is stored before a core sees it.

use std::sync::{Arc, Mutex};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Membership, Setting, SettingChange, Settings};
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::placement::route::Routes;

use crate::node::Node;
use crate::node::files::members_file;
use crate::node::shared::admin_request::{Configured, Fulfilled, NotDone};
use crate::node::view::cluster_view::ClusterView;

/// Lets one change at a time read and replace the file.
#[derive(Debug, Default)]
pub(crate) struct SettingsLock(pub(crate) Mutex<()>);

impl Node {
    /// Publishes a view with these settings. The node has no control plane (asserted).
    pub fn publish_settings(&self, settings: &Settings) {
        assert!(self.control.is_none(), "only one thread numbers the views");
        let view = self.view.get();
        let keyspaces = Arc::new(settings.keyspaces_in_force(self.config.is_cache()));
        let finalized_version = settings.finalized_version();
        let routes = RouteTable::clone(&view.routes)
            .with_keyspaces(keyspaces)
            .with_event_classes(settings.event_classes())
            .with_finalized_version(finalized_version);
        let (number, routes) = (view.number + 1, Arc::new(routes));
        self.view.publish(ClusterView { number, routes, finalized_version, ..ClusterView::clone(&view) });
        self.wake_cores();
    }

    pub(crate) fn has_keyspaces(&self) -> bool {
        self.view.get().routes.keyspaces().entries().next().is_some()
    }

    /// Stores a change, and publishes it. Blocks on the disk.
    pub(crate) fn configure_standalone(&self, change: SettingChange) -> Result<Fulfilled, NotDone> {
        let (before, after) = self.change_stored_settings(|map, own| {
            map.settings().allow(change)?;
            map.configure(map.epoch().next(), own, change);
            Ok(())
        })?;
        Ok(Fulfilled::Configured(Box::new(Configured { change, before, after, unaware: Vec::new() })))
    }

    /// The same for a numbered setting.
    pub(crate) fn raise_standalone(&self, setting: Setting, value: u64) -> Result<Fulfilled, NotDone> {
        self.change_stored_settings(|map, own| {
            map.raise(map.epoch().next(), own, setting, value);
            Ok(())
        })?;
        tracing::info!(?setting, value, "a setting was raised");
        Ok(Fulfilled::Made)
    }

    /// Returns the settings before and after the change.
    fn change_stored_settings(
        &self,
        change: impl FnOnce(&mut Membership, NodeId) -> Result<(), NotDone>,
    ) -> Result<(Settings, Settings), NotDone> {
        let _one_at_a_time = self.settings_lock.0.lock().expect("a panic ends the process");
        let failed = |error: &dyn std::error::Error| {
            tracing::error!(%error, "the settings cannot be stored");
            NotDone::NotStored
        };
        let directory = &self.config.data;
        let stored = members_file::read(directory).map_err(|error| failed(&error))?;
        if stored.is_none() && self.has_keyspaces() {
            return Err(failed(&std::io::Error::other(
                "the file `members`, which has the other keyspaces, is missing",
            )));
        }
        let mut map: Membership = stored.unwrap_or_default();
        let before = map.settings().clone();
        change(&mut map, NodeId::new(self.node_id))?;
        members_file::write(directory, &map).map_err(|error| failed(&error))?;
        self.publish_settings(map.settings());
        Ok((before, map.settings().clone()))
    }
}
