//! The entry points of conditional accepts: see `paxos::conditional`.

use annulus_object::Dot;

use super::{Shard, command_of};
use crate::coordinator::put::PutCommand;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::Effects;
use crate::data_plane::event::{Key, Now, Put, Quorum};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::store::Store;
use crate::paxos::OwnCopy;
use crate::paxos::conditional::{self, Base};
use crate::placement::route::Routes;

impl Shard {
    /// Appends this node's object of a key to `out`, if a command may run on it without a prepare phase. The object may be
    /// stale, so no reply may depend on it before [`Shard::accept_if_unchanged`] has succeeded.
    pub fn read_if_free(
        &mut self,
        now: Now,
        key: &Key<'_>,
        quorum: Quorum,
        store: &mut dyn Store,
        routes: &dyn Routes,
        out: &mut Vec<u8>,
    ) -> bool {
        let context =
            &mut EventContext { now, store, routes, effects: &mut Effects::default(), common: &mut self.common };
        conditional::read_if_free(context, key, quorum, out)
    }

    /// Whether a key may get a conditional accept, on an object that the caller has kept from its own last write.
    pub fn is_free(
        &mut self,
        now: Now,
        key: &Key<'_>,
        quorum: Quorum,
        store: &mut dyn Store,
        routes: &dyn Routes,
    ) -> bool {
        let context =
            &mut EventContext { now, store, routes, effects: &mut Effects::default(), common: &mut self.common };
        conditional::is_free(context, key, quorum)
    }

    /// As [`Shard::read_if_free`], for a key of a transaction, which may also validate the object by a read of a majority.
    pub fn read_for_lock(
        &mut self,
        now: Now,
        key: &Key<'_>,
        quorum: Quorum,
        store: &mut dyn Store,
        routes: &dyn Routes,
        out: &mut Vec<u8>,
    ) -> Option<OwnCopy> {
        let context =
            &mut EventContext { now, store, routes, effects: &mut Effects::default(), common: &mut self.common };
        conditional::read_for_lock(context, key, quorum, out)
    }

    /// Commits a write as a CASPaxos round, provided that `base` is the key's only version. With `None` the key must be
    /// unknown. The write's context includes that of the object from [`Shard::read_if_free`].
    ///
    /// The reply is that of [`crate::data_plane::event::Event::ClaimedPut`]. After any failure but
    /// [`crate::data_plane::effect::Failure::InDoubt`], no node has stored the write, and its command may run again.
    pub fn accept_if_unchanged(
        &mut self,
        now: Now,
        (put, base): (&Put<'_>, Option<Dot>),
        options: RequestOptions,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        let command = PutCommand { quorum: put.quorum.of_accept(), ..command_of(put, options) };
        self.parts.requests.on_conditional_accept(context, &command, Base(base));
    }
}
