//! The quorum back end: Dynamo's reads from R replicas and blind writes to W replicas.
//!
//! A blind write replaces the versions that its coordinator has. If a replica acknowledges it beside a version that the
//! coordinator lacked, that version may have been acknowledged earlier, and must be replaced too. The reply then waits
//! for a round in `paxos` that resolves the conflict (rule S16).
//!
//! Invariant: a read that lacks its connection's last write ends with an error, not with an older value.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::event::{Event, Get, Put, Quorum};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Key};
use annulus_net::resp::writer;
use annulus_object::{Write, value};

use super::Execution;
use super::batch::{Base, Batch, Missing};
use super::deferred::is_cart;
use super::engine_key::EngineKey;
use super::operations::{BlindWrite, CartRead, Purpose, Reader, WriteFacts};
use super::own_writes::{OwnWrite, OwnWrites};
use super::protocol_requests::{get_request, put_request};
use super::removals::announces_met_expiries;
use super::request::{Parked, Reply, ReplyTo, Request, Target};
use super::suspects::{may_read_sloppily, request_options};
use super::task::CommitMode;
use super::tracking::ReadVersion;
use crate::commands::call::{self, ReplyWriter};
use crate::commands::consistency::{Bounds, ClientOptions};
use crate::commands::draft::Change;
use crate::commands::dynamo::{self, Circumstances, Parsed, Wanted};
use crate::commands::read_object::{ReadObject, blind_write};
use crate::config::EventClasses;
use crate::node::telemetry::logging::panics;
use crate::shard::core::Core;

#[inline(always)]
fn blind_put<'a>(
    core: &Core,
    own_writes: &OwnWrites,
    token: ClientToken,
    request: &'a Request<'a>,
    write: Write<'a>,
) -> Put<'a> {
    let own = own_writes.last_unflushed(core, request.asker.client, request.the_key().hash);
    let own = own.filter(|own| !own.has_expired(core.now.unix_ms));
    Put {
        own_last: own.map(|own| own.dot),
        own_is_alone: own.is_some_and(|own| own.has_no_siblings),
        ..put_request(core, token, request.target(), write)
    }
}

impl<D: Disk> Execution<D> {
    /// Begins a GET. It is counted here, where its arguments are known.
    #[inline]
    pub(super) fn get(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo) -> Reply {
        core.count_call(request.row, request.args, &[]);
        let row = request.row;
        let protocol = request.protocol;
        let with_context = request.carries_context();
        self.begin_read(core, request, Reader::Get { row, protocol, with_context }, to)
    }

    /// Begins another command that only reads.
    pub(super) fn read(&mut self, core: &Core, request: &Request<'_>, to: ReplyTo) -> Reply {
        let reader = Reader::Command(Box::new(request.park(to)), self.operations.count_command_read());
        self.begin_read(core, request, reader, to)
    }

    #[inline]
    fn begin_read(&mut self, core: &Core, request: &Request<'_>, reader: Reader, to: ReplyTo) -> Reply {
        if is_cart(core, &request.policy) {
            self.begin_cart_read(core, request.target(), reader, 0, to);
            return Reply::Later;
        }
        let own = self.own_writes.last_unflushed(core, request.asker.client, request.the_key().hash);
        let is_sloppy = may_be_sloppy(&reader);
        self.send_read(core, request.target(), Purpose::Read(reader, own), own, is_sloppy, to);
        Reply::Later
    }

    pub(super) fn begin_cart_read(
        &mut self,
        core: &Core,
        target: Target<'_>,
        reader: Reader,
        repairs: u8,
        to: ReplyTo,
    ) {
        let is_sloppy = may_be_sloppy(&reader);
        let read = CartRead::new(target, reader, repairs);
        let own = self.own_writes.last_unflushed(core, target.options.client, target.key.hash);
        let awaited = own.and_then(|own| self.cart_cache.awaited_write(core, target, own, repairs));
        self.send_read(core, target, Purpose::CartRead(read), awaited, is_sloppy, to);
    }

    #[inline]
    fn send_read(
        &mut self,
        core: &Core,
        target: Target<'_>,
        purpose: Purpose,
        awaited: Option<OwnWrite>,
        is_sloppy: bool,
        to: ReplyTo,
    ) {
        let token = self.operations.insert(core, target, to, WriteFacts::default(), purpose);
        let get = get_request(core, token, target, awaited);
        let event = if core.hot_keys.is_hot(get.key.hash) { Event::HotGet(get) } else { Event::Get(get) };
        self.tell_with(core, event, request_options(core, target).with_if(RequestOptions::SLOPPY_READ, is_sloppy));
    }

    /// Sends the change of a command that has not read its key, and keeps its reply until W replicas have it.
    #[inline]
    pub(super) fn write_blind(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        change: &Change,
        reply: &[u8],
        to: ReplyTo,
    ) {
        if announces_met_expiries(core) {
            self.look_for_expiry(core, request.the_key());
        }
        let write = blind_write(change, request.args);
        let blind = BlindWrite::new(request.park(to), reply, core.collections.events.take());
        let token = self.operations.insert(core, request.target(), to, WriteFacts::of(&write), Purpose::Write(blind));
        let put = blind_put(core, &self.own_writes, token, request, write);
        self.tell_with(core, Event::Put(put), request_options(core, request.target()));
    }

    /// Runs DYN.GET, DYN.PUT or DYN.DEL.
    pub(super) fn run_dynamo(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        panics::enter_command(request.row.name);
        let circumstances = Circumstances {
            hash: request.the_key().hash,
            now_ms: core.now.unix_ms,
            consistency: request.asker.consistency,
            bounds: Bounds::at(&core.node.config, &core.cluster.view),
        };
        let reply_start = out.len();
        let reply = match dynamo::parse(request.command(), request.args, circumstances) {
            Ok(parsed) => self.begin_dynamo(core, request, &parsed, to),
            Err(text) => {
                writer::error(out, &text);
                Reply::Ready
            }
        };
        core.count_call(request.row, request.args, &out[reply_start..]);
        reply
    }

    fn begin_dynamo(&mut self, core: &mut Core, request: &Request<'_>, parsed: &Parsed<'_>, to: ReplyTo) -> Reply {
        let request =
            &Request { asker: ClientOptions { consistency: parsed.consistency, ..request.asker }, ..*request };
        let Wanted::Write { write, seen, is_repeatable } = &parsed.wanted else {
            let is_tracked = self.observers.tracking.wants_read(request.asker, request.the_key());
            return self.begin_read(core, request, Reader::DynGet(is_tracked.then(|| Box::new(request.park(to)))), to);
        };
        if announces_met_expiries(core) {
            self.look_for_expiry(core, request.the_key());
        }
        let key = request.the_key().bytes;
        let mut events = match write.value {
            Some(_) => core.event(EventClasses::STRING, "set", key),
            None => core.event(EventClasses::GENERIC, "del", key),
        };
        if write.expires_at_ms != 0 {
            events.append(&mut core.event(EventClasses::GENERIC, "expire", key));
        }
        let has_default_expiry = write.value.is_some() && write.expires_at_ms == 0;
        let default_expiry_ms = request.policy.default_expiry_ms(core.now.unix_ms);
        let write = &if has_default_expiry { Write { expires_at_ms: default_expiry_ms, ..*write } } else { *write };
        let compression = &mut core.collections.compression;
        let stored = write.value.and_then(|string| value::escaped(string).or_else(|| compression.string(key, string)));
        // Under last-writer-wins no client merges siblings.
        let is_versioned = (write.value.is_some() || seen.is_some() && !mutated(Mutation::PartialDeleteDropsImage))
            && !request.policy.is_lww()
            && core.cluster.view.routes.supports(Feature::VersionedActors);
        let value_dot = is_versioned.then_some(Write::VERSIONED);
        let write = &Write { value: stored.as_deref().or(write.value), value_dot, ..*write };
        let token =
            self.operations.insert(core, request.target(), to, WriteFacts::of(write), Purpose::VersionedWrite(events));
        let put = match seen {
            None => blind_put(core, &self.own_writes, token, request, *write),
            // A write with a context replaces only the versions that came with it.
            Some(seen) => Put {
                context: Some(&seen.context),
                own_last: seen.own,
                is_repeatable: *is_repeatable,
                ..put_request(core, token, request.target(), *write)
            },
        };
        self.tell_with(core, Event::Put(put), request_options(core, request.target()));
        Reply::Later
    }

    #[inline]
    pub(super) fn run_reader(
        &mut self,
        core: &mut Core,
        reader: Reader,
        hash: u128,
        mut object: ReadObject<'_>,
        out: &mut Vec<u8>,
    ) -> Reply {
        let bytes = object.encoded();
        match reader {
            Reader::Get { row, protocol, with_context } => {
                if with_context {
                    dynamo::write_read_attribute(out, bytes, hash, core.now.unix_ms);
                }
                let reply_start = out.len();
                let reply = ReplyWriter { out, protocol };
                call::run(row, &[], &mut object, core.scope(None), reply).expect("the object is here");
                core.collections.compression.on_reply(bytes.len(), out.len() - reply_start);
            }
            Reader::Command(command, number) => {
                if command.carries_context() {
                    dynamo::write_read_attribute(out, bytes, hash, core.now.unix_ms);
                }
                return self.on_command_read(core, &command, number, object, out);
            }
            Reader::DynGet(_) if object.visible().and(object.collection_type()).is_some() => {
                writer::error(out, call::WRONG_TYPE)
            }
            Reader::DynGet(tracked) => {
                if let Some(Target { key, options, .. }) = tracked.as_deref().map(Parked::target) {
                    self.observers.tracking.on_read(
                        options.tracked_reader(),
                        &key,
                        Some(ReadVersion::of_object(&object)),
                    );
                }
                let reply_start = out.len();
                dynamo::write_found(out, bytes, hash, core.now.unix_ms);
                core.collections.compression.on_reply(bytes.len(), out.len() - reply_start);
            }
        }
        Reply::Ready
    }

    /// Runs a command that only reads, as a batch of its own.
    fn on_command_read(
        &mut self,
        core: &mut Core,
        command: &Parked,
        number: u64,
        object: ReadObject<'_>,
        out: &mut Vec<u8>,
    ) -> Reply {
        let args = command.arguments();
        let reply_start = out.len();
        let request = &Request::of(command, &args);
        core.start_timing();
        if self.trees.cache.is_ahead_of(request.the_key().hash, &object) {
            return self.queue_task(core, request, command.to, false);
        }
        let key = EngineKey::new(self.store.engine_mut(), request.the_key(), core.now.unix_ms);
        let ran = {
            let base = Base::Replicas { mode: CommitMode::QuorumRead, object, merges: false };
            let mut batch = Batch::new(core, base, key, &mut self.trees, &mut self.observers);
            let ran =
                if object.needs_fold() { Err(Missing::Fold) } else { batch.run_first(core, request, command.to, out) };
            assert_eq!(batch.change, Change::None, "{} only reads", request.row.name);
            ran
        };
        match ran {
            Ok(()) => {}
            Err(Missing::Memory) => return self.repeat_read(core, request, number, command.to),
            Err(missing) => return self.postpone(core, request, missing, command.to),
        }
        core.count_call(request.row, request.args, &out[reply_start..]);
        core.notifier.commit(None, core.collections.events.take());
        self.queues.end(request.queue());
        Reply::Ready
    }

    /// Begins the rereads of watched keys that are due. They are no Paxos rounds, which might give a tombstone a new dot.
    pub(in crate::shard) fn reread_watched(&mut self, core: &Core) {
        while self.replication.has_room()
            && let Some(owned) = self.observers.watches.next_reread(core)
        {
            self.read_majority(core, owned.borrow(), Purpose::Reread);
        }
    }

    /// Begins a read for the node itself, from a majority of the key's replicas.
    pub(super) fn read_majority(&mut self, core: &Core, key: Key<'_>, purpose: Purpose) {
        let target =
            Target { key, options: ClientOptions::internal(), policy: core.cluster.keyspaces.policy(key.bytes) };
        let token = self.operations.insert(core, target, ReplyTo::Nobody, WriteFacts::default(), purpose);
        let get = get_request(core, token, target, None);
        let replicas = get.quorum.r.max(get.quorum.n / 2 + 1);
        self.tell(core, Event::Get(Get { quorum: Quorum { r: replicas, pr: replicas, ..get.quorum }, ..get }));
    }
}

/// Whether a read may use a sloppy quorum. A reader that has not kept its command is not tracked.
#[inline]
fn may_be_sloppy(reader: &Reader) -> bool {
    match reader {
        Reader::Get { .. } | Reader::DynGet(None) => true,
        Reader::Command(command, _) | Reader::DynGet(Some(command)) => command.with(may_read_sloppily),
    }
}
