//! Commands that need no key: those on the connection, the server and the cluster.
//!
//! [`run`] answers on the client's own core. A command that concerns every core gives [`Answer::EveryCore`]: the caller
//! then runs its [`core_part`] on each core and gathers the parts' replies.
//!
//! Invariant: `run` validates all arguments before it requests core parts. Commands that the table routes to every
//! core, or to a slot's core, reach [`core_part`] with only their arity checked.

use annulus_engine::{Disk, Engine};
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::acl::{self, cache::UserCache};
use super::client_state::{Buffers, ClientState, Listed};
use super::data::Outcome;
use super::slowlog::SlowLog;
use super::table::{self, Command, Gather};
use super::{
    Args, acknowledged, admin, client, cluster, connection, describe, info, latency, messages, sentinel, server,
    slowlog, transactions,
};
use crate::config::RuntimeConfig;
use crate::node::Node;
use crate::node::shared::admin_request::AdminRequest;
use crate::node::shared::subscriptions::Kind;
use crate::node::shared::users::UserChange;
use crate::node::telemetry::core_facts::CoreFacts;
use crate::node::telemetry::latency::Latency;
use crate::node::view::coverage::OwnCoverage;

/// The context of a session command on the client's core.
pub struct SessionCommand<'a> {
    /// The node.
    pub node: &'a Node,
    /// The client's core.
    pub core: u16,
    /// The settings that can change at run time.
    pub runtime: &'a RuntimeConfig,
    pub(crate) users: &'a mut UserCache,
    /// The client.
    pub client: &'a mut ClientState,
    /// The buffers of its connection.
    pub buffers: Buffers,
    /// The wall clock of this event-loop iteration, in Unix milliseconds.
    pub now_ms: u64,
    /// Where the reply goes.
    pub out: &'a mut Vec<u8>,
}

impl SessionCommand<'_> {
    /// Ends the command with an error reply.
    pub(super) fn refuse(&mut self, text: &str) -> Answer {
        writer::error(self.out, text);
        Answer::Done
    }
}

/// How a session command continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The reply is complete.
    Done,
    /// A pending acknowledgement (WAIT). The written reply stands unless an earlier write is in doubt; then these bytes
    /// replace it.
    Promise(&'static [u8]),
    /// The reply is complete, and the connection is closed after it.
    Close,
    /// No reply yet: run the core part on every core and gather. What was written so far is the reply's beginning.
    EveryCore(Gather),
    /// As `EveryCore`, with these arguments instead of the client's.
    EveryCoreWith(Gather, Vec<Vec<u8>>),
    /// No reply yet: run the core part on this core only; its reply is the client's.
    ThisCore,
    /// No reply yet: the control plane executes this admin request, and its result is the reply.
    Operate(AdminRequest),
    /// No reply: the node shall stop.
    Shutdown,
    /// No reply yet: the result of this change is the reply.
    ChangeUsers(UserChange),
    /// No reply yet: the members are asked for reports.
    Survey,
}

/// The context of a command's part on each core.
pub struct CorePart<'a, D: Disk> {
    /// The node.
    pub node: &'a Node,
    /// This core.
    pub core: u16,
    /// Its store.
    pub engine: &'a mut Engine<D>,
    /// Its clients, for commands about them; else empty.
    pub clients: &'a [Listed<'a>],
    /// Its copy of the settings that can change at run time.
    pub runtime: &'a mut RuntimeConfig,
    /// Its slow log.
    pub slowlog: &'a mut SlowLog,
    /// Its command latencies.
    pub latency: &'a mut Latency,
    /// Its cluster state, for the commands that report it.
    pub facts: &'a CoreFacts,
    /// The partitions that it covers; `None` on a standalone node, where it covers all that it has.
    pub coverage: Option<&'a OwnCoverage>,
    /// The database of a command on all keys.
    pub database: Database,
    /// The wall clock of this event-loop iteration, in Unix milliseconds.
    pub now_ms: u64,
    /// The client's RESP version.
    pub protocol: Protocol,
    /// Where the part's reply goes.
    pub out: &'a mut Vec<u8>,
    /// Clients to be closed, by index.
    pub kill: &'a mut Vec<u32>,
}

/// Runs a session command. `args` are all its arguments, names first; their number fits the command's row.
pub fn run(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match command {
        Command::Ping => connection::ping(context, args),
        Command::Quit => connection::quit(context),
        Command::Reset => connection::reset(context),
        Command::Hello => connection::hello(context, args),
        Command::Auth => connection::auth(context, args),
        Command::Select => connection::select(context, args),
        Command::ClientList => client::list(context, args),
        Command::ClientUnblock => Answer::EveryCore(Gather::Sum),
        Command::ClientKill => client::kill(context, args),
        Command::ConfigSet => server::config_set(context, args),
        Command::ConfigResetStat | Command::Monitor | Command::ClientUnpause => Answer::EveryCore(Gather::AllOk),
        Command::ClientPause => connection::pause::pause(context, args),
        Command::SlowLogLen | Command::SlowLogReset => Answer::ThisCore,
        Command::SlowLogGet => slowlog::get(context, args),
        Command::Shutdown => server::shutdown(context, args),
        Command::ClusterInfo
        | Command::ClusterKeySlot
        | Command::ClusterLinks
        | Command::ClusterMyId
        | Command::ClusterMyShardId
        | Command::ClusterNodes
        | Command::ClusterShards
        | Command::ClusterSlots => cluster::run(command, context, args),
        Command::SentinelCkQuorum
        | Command::SentinelGetMasterAddrByName
        | Command::SentinelMaster
        | Command::SentinelMasters
        | Command::SentinelMyId
        | Command::SentinelReplicas
        | Command::SentinelSentinels
        | Command::SentinelSlaves => {
            sentinel::run(command, context, args);
            Answer::Done
        }
        Command::DynAdminStatus
        | Command::DynAdminPartitions
        | Command::DynAdminMerkle
        | Command::DynAdminCompaction
        | Command::DynAdminHints
        | Command::DynAdminHotKeys
        | Command::DynAdminKey
        | Command::DynAdminMoves
        | Command::DynAdminEvents
        | Command::DynAdminResources
        | Command::DynAdminSlow
        | Command::DynAdminTop
        | Command::DynAdminKeyspace
        | Command::DynAdminKeyspaces
        | Command::DynAdminCopies
        | Command::DynAdminApply
        | Command::DynAdminForget
        | Command::DynAdminJoin
        | Command::DynAdminLeave
        | Command::DynAdminPlan
        | Command::DynAdminRemove
        | Command::DynAdminWeight
        | Command::DynAdminMembers
        | Command::DynAdminRing
        | Command::DynAdminBackup
        | Command::DynAdminReload
        | Command::DynAdminScrub
        | Command::DynAdminSnapshot
        | Command::DynAdminSync => admin::run(command, context, args),
        Command::DynAdmin if args.len() > 1 => admin::run(command, context, args),
        _ if (Command::AclCat..=Command::AclWhoAmI).contains(&command) || command == Command::DynAdminUsers => {
            acl::run(command, context, args)
        }
        Command::Wait => acknowledged::wait(context, args),
        Command::WaitAof => acknowledged::wait_aof(context, args),
        _ => {
            reply(command, context, args);
            Answer::Done
        }
    }
}

/// The commands that do nothing but reply.
fn reply(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) {
    match command {
        Command::Echo => writer::bulk(context.out, args[1]),
        Command::ReadOnly | Command::ReadWrite => {
            context.client.reads_at_replicas = command == Command::ReadOnly;
            ok(context.out);
        }
        Command::Asking => ok(context.out),
        Command::ClientId => client::id(context),
        Command::ClientGetName => client::get_name(context),
        Command::ClientSetName => client::set_name(context, args),
        Command::ClientSetInfo => client::set_info(context, args),
        Command::ClientInfo => client::info(context),
        Command::ClientReply => client::reply(context, args),
        Command::ClientTracking => connection::tracking::switch(context, args),
        Command::ClientCaching => connection::tracking::caching(context, args),
        Command::ClientTrackingInfo => connection::tracking::info(context),
        Command::ClientGetRedir => writer::integer(context.out, context.client.redirect_id()),
        Command::ClientNoEvict | Command::ClientNoTouch => client::no_use(command, context, args),
        Command::Command
        | Command::CommandCount
        | Command::CommandDocs
        | Command::CommandGetKeys
        | Command::CommandGetKeysAndFlags
        | Command::CommandInfo
        | Command::CommandList => describe::answer(context.out, context.client.protocol, command, args),
        Command::ConfigGet => server::config_get(context, args),
        Command::Info => info::info(context, args),
        Command::Role => server::role(context),
        Command::Time => server::time(context),
        Command::DynConsistency => acknowledged::consistency(context, args),
        Command::DynKeyspace => admin::keyspaces::of_key(context, args[1]),
        Command::LatencyHistogram => latency::histogram(context, args),
        Command::LatencyLatest | Command::ModuleList => writer::array_header(context.out, 0),
        Command::PubSubChannels => messages::channels(context, Kind::Channel, args),
        Command::PubSubShardChannels => messages::channels(context, Kind::Shard, args),
        Command::PubSubNumSub => messages::subscribers(context, Kind::Channel, args),
        Command::PubSubShardNumSub => messages::subscribers(context, Kind::Shard, args),
        Command::PubSubNumPat => messages::patterns(context),
        Command::Multi => transactions::multi(context),
        Command::Discard => transactions::discard(context),
        Command::Unwatch => transactions::unwatch(context),
        Command::Help => help(context.out, args),
        Command::Acl
        | Command::Client
        | Command::Config
        | Command::Latency
        | Command::Memory
        | Command::Module
        | Command::SlowLog
        | Command::PubSub
        | Command::Script
        | Command::Function
        | Command::DynAdmin
        | Command::Cluster => {
            container_alone(context.out, args);
        }
        other => unreachable!("{other:?} is no session command"),
    }
}

/// Runs one core's part of a session command.
pub fn core_part<D: Disk>(command: Command, part: &mut CorePart<'_, D>, args: Args<'_>) -> Outcome {
    match command {
        Command::ClientList => client::list_part(part, args),
        Command::ClientKill => client::kill_part(part, args),
        Command::ConfigSet => server::config_set_part(part, args),
        Command::ConfigResetStat => server::reset_statistics_part(part),
        Command::Monitor | Command::ClientPause | Command::ClientUnpause => ok(part.out),
        Command::DbSize => server::count_listed_keys(part, args.get(1).copied()),
        Command::FlushAll => return server::flush_part(part, args),
        Command::FlushDb => return server::flush_alone_part(part),
        Command::SlowLogGet => slowlog::get_part(part, args),
        Command::SlowLogLen => writer::integer(part.out, i64::try_from(part.slowlog.len()).unwrap_or(i64::MAX)),
        Command::SlowLogReset => {
            part.slowlog.clear();
            ok(part.out);
        }
        Command::ClusterLinks => {
            cluster::links_part(&part.node.cluster_id, &part.facts.links, part.protocol, part.out);
        }
        Command::DynAdminStatus
        | Command::DynAdminPartitions
        | Command::DynAdminMerkle
        | Command::DynAdminCompaction
        | Command::DynAdminHints
        | Command::DynAdminScrub
        | Command::DynAdminSync => admin::part(command, part, args),
        Command::DynAdminSnapshot => return Outcome::Snapshot,
        other => unreachable!("{other:?} has no core part"),
    }
    Outcome::Done(None)
}

/// Writes `+OK`.
pub(super) fn ok(out: &mut Vec<u8>) {
    out.extend_from_slice(writer::OK);
}

/// Writes Redis' syntax error.
pub(crate) fn syntax_error(out: &mut Vec<u8>) {
    writer::error(out, "ERR syntax error");
}

fn help(out: &mut Vec<u8>, args: Args<'_>) {
    let container = table::lookup(args[0]).expect("HELP is a subcommand of a container");
    describe::help(out, container);
}

/// The error for a container without a known subcommand. Its row's arity check normally rejects a missing one earlier.
fn container_alone(out: &mut Vec<u8>, args: Args<'_>) {
    match args.get(1).and_then(|_| table::lookup(args[0])) {
        Some(container) => table::unknown_subcommand(out, container, args[1]),
        None => syntax_error(out),
    }
}
