//! Builds the reads and writes that a core gives to the replication protocol, with their quorums and deadlines.

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::limits::carrying_us;
use annulus_cluster::data_plane::event::{Get, Put, Quorum};
use annulus_object::keyspace::Policy;
use annulus_object::{Dot, Write};

use super::own_writes::OwnWrite;
use super::request::Target;
use super::suspects::request_options;
use crate::commands::consistency::ClientOptions;
use crate::shard::core::Core;

/// How a round has read its key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Basis {
    /// By the prepare of this request.
    Prepared(ClientToken),
    /// From this node's own copy, which had this version. The write is a conditional accept.
    OwnCopy(Option<Dot>),
}

/// A read of a command's key.
#[inline(always)]
pub(super) fn get_request<'a>(core: &Core, token: ClientToken, target: Target<'a>, own: Option<OwnWrite>) -> Get<'a> {
    // Replicas drop a value that has expired, so the read would wait in vain for one that has it.
    let own_last = own.filter(|own| !own.has_expired(core.now.unix_ms)).map(|own| own.dot);
    let quorum = read_quorum(core, target);
    Get { client: token, key: target.key, own_last, quorum, deadline_us: core.now_us() + core.timeout_us() }
}

/// The quorum of a read. A fallback without the key counts for R only in a sloppy read. So under `when-cut-off serve`, an R that the
/// client has not set shrinks to the partition's reachable replicas.
#[inline(always)]
pub(super) fn read_quorum(core: &Core, target: Target<'_>) -> Quorum {
    let view = &core.cluster.view;
    let quorum = quorum(core, target.options, target.policy);
    if !core.cluster.serves_cut_off(target.policy) {
        return quorum;
    }
    core.suspects.shrink(&*view.routes, view.own, &target.key, quorum, request_options(core, target))
}

/// The quorum of the node's own CASPaxos rounds.
pub(super) fn majority_quorum(core: &Core) -> Quorum {
    let Quorum { n, dw, .. } = core.quorum(Default::default(), &Policy::DEFAULT);
    let majority = n / 2 + 1;
    Quorum { n, r: majority, w: majority, pr: 0, pw: 0, dw: dw.min(majority) }
}

/// A write request with no causal context.
#[inline(always)]
pub(super) fn put_request<'a>(core: &Core, token: ClientToken, target: Target<'a>, write: Write<'a>) -> Put<'a> {
    Put {
        client: token,
        key: target.key,
        write,
        context: None,
        own_last: None,
        own_is_alone: false,
        is_repeatable: false,
        quorum: quorum(core, target.options, target.policy),
        deadline_us: core.now_us() + core.timeout_us() + carrying_us(write.value_bytes()),
    }
}

#[inline(always)]
pub(super) fn quorum(core: &Core, options: ClientOptions, policy: &Policy) -> Quorum {
    let quorum = core.quorum(options.consistency, policy);
    assert!(quorum.r > 0 && quorum.w > 0, "a read and a write need a replica");
    assert!(quorum.r <= quorum.n && quorum.w <= quorum.n, "no request waits for more replicas than the key has");
    quorum
}
