//! The CASPaxos client for the records that the node keeps for itself: pages, anchors and commit records.
//!
//! ```text
//! prepare_register ─▶ the record's state ─▶ accept_register, or release_register
//! ```
//!
//! The settings R and W are for clients, so these rounds need a majority whatever those say. They are outside the admission
//! window, which may be full of commands that wait for them.

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::limits::carrying_us;
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::event::{Event, Get, Put};
use annulus_engine::{Disk, Key};
use annulus_object::{Context, Write};

use super::Execution;
use super::operations::Purpose;
use super::protocol_requests::{Basis, majority_quorum};
use crate::shard::core::Core;

impl<D: Disk> Execution<D> {
    /// Begins a round. A full disk takes its write, or else its queues could not be drained.
    pub(super) fn prepare_register(&mut self, core: &Core, key: Key<'_>, purpose: Purpose) {
        let client = self.operations.begin_internal(core, &key, purpose);
        let deadline_us = core.now_us() + core.timeout_us();
        let get = Get { client, key, own_last: None, quorum: majority_quorum(core), deadline_us };
        self.tell(core, Event::PrepareToDelete(get));
    }

    /// Ends a round with a write that replaces the versions of a context. Returns the token of that request.
    pub(super) fn accept_register(
        &mut self,
        core: &Core,
        basis: Basis,
        key: Key<'_>,
        write: Write<'_>,
        context: &Context,
        purpose: Purpose,
    ) -> ClientToken {
        // The next round on a commit record tells whether a write in doubt has taken effect.
        let options =
            RequestOptions::default().with_if(RequestOptions::HAS_RECEIPT, matches!(purpose, Purpose::Transaction(_)));
        let client = self.operations.begin_internal(core, &key, purpose);
        let put = Put {
            client,
            key,
            write,
            context: Some(context),
            own_last: None,
            own_is_alone: false,
            is_repeatable: false,
            quorum: majority_quorum(core),
            deadline_us: core.now_us() + core.timeout_us() + carrying_us(write.value_bytes()),
        };
        self.accept(core, basis, put, options);
        client
    }

    /// Ends a prepared round without a write.
    pub(super) fn release_register(&mut self, core: &Core, prepare: ClientToken, key: Key<'_>) {
        self.tell(core, Event::Release { claim: prepare, hash: key.hash });
    }
}
