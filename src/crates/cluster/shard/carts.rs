//! The shard's entry points for keys with `conflicts merge`.

use annulus_object::ObjectView;

use super::Shard;
use crate::coordinator::written_objects::repair_coordinators;
use crate::data_plane::effect::Effects;
use crate::data_plane::event::{Key, Now};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::store::Store;
use crate::placement::route::Routes;

impl Shard {
    /// Sends an object from [`Effects::written_objects`] to the key's reachable replicas, or stores it as a hint if there
    /// is none. Over ordered links, a read that begins afterwards finds it.
    pub fn repair(
        &mut self,
        now: Now,
        key: &Key<'_>,
        object: ObjectView<'_>,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        repair_coordinators(context, key, object.bytes());
    }

    /// Lowers the sibling limit, so that a few deferred writes reach it.
    #[cfg(feature = "testing")]
    pub fn limit_siblings(&mut self, siblings_max: usize) {
        self.common.limits.siblings_max = siblings_max;
        self.common.limits.siblings_warn = siblings_max / 2;
    }
}
