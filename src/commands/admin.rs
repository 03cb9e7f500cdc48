//! DYN.ADMIN: the status of the node, its cores and its partitions, for operators. `annulus admin` prints it.
//!
//! Every core is queried, whichever port the client used. The module `cluster` reports on the cluster.
//!
//! [`Command`] is released and gets no more variants. So a new subcommand is a row in `table/admin.rs` that is served as
//! [`Command::DynAdmin`], and an arm in [`run_by_name`]. The statistics count it as `dyn.admin`. If it changes a
//! cluster-wide setting, it returns [`AdminRequest::raising`].
//!
//! If every core contributes to a reply, [`run`] checks the arguments and says how the replies are put together:
//! [`Gather::Positions`] makes a list with one reply a core, and [`Gather::Concat`] joins the cores' lists. [`part`] writes one
//! core's reply.
//!
//! A part that has to wait for its reply (for a disk, say) gives an `Outcome` from `session::core_part` instead, as
//! FLUSHALL does. A subcommand that asks all members is a survey: see `survey.rs`.
//! The program `annulus admin` passes every subcommand on, and prints what comes.
//!
//! Invariant: replies are maps of plain values, lists of such maps, or maps of both, so that they print as tables.

pub(crate) mod backup;
pub(crate) mod changes;
mod cluster;
mod copies;
mod drain;
pub(crate) mod keyspaces;
mod ring_cores;
mod safety;
pub(super) mod salvage;
pub(crate) mod snapshot;
pub(crate) mod survey;
mod upgrade;

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::Ordering;

use annulus_cluster::control_plane::membership::{Setting, SettingChange};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{DamagedPlace, Disk, DiskLevel, PartitionStatus, ScrubStatus, SnapshotReport};
use annulus_net::resp::{Protocol, writer};

use super::Args;
use super::data::parse_integer;
use super::fields::Fields;
use super::session::{Answer, CorePart, SessionCommand};
use super::table::{self, Command, Gather};
use crate::node::Node;
use crate::node::shared::admin_request::{AdminMode, AdminRequest, BackupAction, Configured};
use crate::node::telemetry::metrics::Metric;

pub use changes::write_plan;

/// Runs a subcommand on the client's core.
pub fn run(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match command {
        Command::DynAdminStatus => {
            writer::map_header(context.out, context.client.protocol, 4);
            writer::bulk(context.out, b"node");
            node_status(context).write(context.out);
            writer::bulk(context.out, b"members");
            cluster::write_members_status(context);
            writer::bulk(context.out, b"safety");
            safety::fields(context).write(context.out);
            writer::bulk(context.out, b"cores");
            Answer::EveryCore(Gather::Positions)
        }
        Command::DynAdmin => run_by_name(context, args),
        Command::DynAdminMembers => {
            cluster::write_members(context);
            Answer::Done
        }
        Command::DynAdminRing => {
            match &args[2..] {
                [] => cluster::write_ring(context),
                [word] if word.eq_ignore_ascii_case(b"owners") => cluster::write_owners(context),
                _ => return context.refuse("ERR RING takes no argument, or OWNERS"),
            }
            Answer::Done
        }
        Command::DynAdminHints => Answer::EveryCore(Gather::Concat),
        Command::DynAdminReload => Answer::Operate(AdminRequest { changes: Vec::new(), manner: AdminMode::Reload }),
        Command::DynAdminBackup => backup(context, args),
        Command::DynAdminCopies => copies::run(context, args),
        Command::DynAdminKeyspace => keyspaces::change(context, args),
        Command::DynAdminKeyspaces => {
            keyspaces::write_list(context);
            Answer::Done
        }
        Command::DynAdminHotKeys if args.len() == 2 => {
            write_hot_keys(context);
            Answer::Done
        }
        Command::DynAdminHotKeys
        | Command::DynAdminKey
        | Command::DynAdminMoves
        | Command::DynAdminEvents
        | Command::DynAdminResources
        | Command::DynAdminSlow
        | Command::DynAdminTop => Answer::Survey,
        Command::DynAdminForget if args[2].eq_ignore_ascii_case(b"restore") => accept_restore(context, args),
        Command::DynAdminForget if args[2].eq_ignore_ascii_case(b"loss") => accept_loss(context, args),
        Command::DynAdminApply
        | Command::DynAdminForget
        | Command::DynAdminJoin
        | Command::DynAdminLeave
        | Command::DynAdminPlan
        | Command::DynAdminRemove
        | Command::DynAdminWeight => changes::run(command, context, args),
        Command::DynAdminPartitions | Command::DynAdminMerkle | Command::DynAdminSync => {
            if args.len() > 4 {
                let row = table::resolve(args[0], Some(args[1])).expect("it has a row");
                table::wrong_arity(context.out, row);
                return Answer::Done;
            }
            match partition_range(&args[2..], context.node.map.partitions()) {
                Ok(_) => Answer::EveryCore(Gather::Concat),
                Err(text) => context.refuse(&text),
            }
        }
        Command::DynAdminCompaction => match compaction_switch(args) {
            Some(_) => Answer::EveryCore(Gather::Positions),
            None => context.refuse("ERR compaction can be told to PAUSE or to RESUME"),
        },
        Command::DynAdminScrub => match scrub_order(args) {
            Some(ScrubOrder::Places) => Answer::EveryCore(Gather::Concat),
            Some(_) => Answer::EveryCore(Gather::Positions),
            None => context.refuse("ERR the scrub can be asked for PLACES, or told NOW"),
        },
        Command::DynAdminSnapshot => snapshot::run(context, args).unwrap_or_else(|text| context.refuse(text)),
        other => unreachable!("{other:?} is no subcommand of DYN.ADMIN"),
    }
}

/// Runs a subcommand that has no variant of [`Command`].
fn run_by_name(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match args[1].to_ascii_lowercase().as_slice() {
        b"drain" => drain::run(context, args),
        b"ring-cores" => ring_cores::run(context, args),
        b"upgrade" => upgrade::run(context, args),
        _ => {
            table::unknown_subcommand(context.out, table::lookup(args[0]).expect("it has a row"), args[1]);
            Answer::Done
        }
    }
}

fn backup(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let words: Vec<_> = args[2..].iter().take(4).map(|word| word.to_ascii_lowercase()).collect();
    let action = match words.iter().map(Vec::as_slice).collect::<Vec<_>>()[..] {
        [b"now"] => BackupAction::Now,
        [b"now", b"full"] => BackupAction::Full,
        [b"now", b"force"] | [b"now", b"full", b"force"] => BackupAction::Force,
        [b"list"] => BackupAction::List,
        [b"verify"] => BackupAction::Verify,
        _ => {
            return context.refuse(
                "ERR BACKUP takes NOW, NOW FULL, NOW FORCE, LIST or VERIFY; the target is the setting backup-to",
            );
        }
    };
    if context.node.config.backup.target.is_none() {
        return context.refuse("ERR this node has no setting backup-to: see `annulus help backup`");
    }
    Answer::Operate(AdminRequest { changes: Vec::new(), manner: AdminMode::Backup(action, context.client.protocol) })
}

/// FORGET RESTORE.
fn accept_restore(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    if !context.node.view.get().restore_spans_rebalance {
        return context.refuse("ERR the status reports no restore that may lack writes");
    }
    if !matches!(&args[3..], [word] if word.eq_ignore_ascii_case(b"give-up-data")) {
        return context.refuse("ERR this restore may lack writes: add GIVE-UP-DATA to go on without them");
    }
    Answer::Operate(AdminRequest { changes: Vec::new(), manner: AdminMode::Configure(SettingChange::AcceptRestore) })
}

/// FORGET LOSS.
fn accept_loss(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let Some(loss) = context.node.view.get().unaccepted_loss else {
        return context.refuse("ERR the status reports no loss of data");
    };
    if !matches!(&args[3..], [word] if word.eq_ignore_ascii_case(b"give-up-data")) {
        return context.refuse("ERR acknowledged writes may be lost: add GIVE-UP-DATA to go on without them");
    }
    Answer::Operate(AdminRequest::raising(Setting::AcceptedLoss, loss.raw()))
}

/// The reply to a change of a setting.
pub(crate) fn write_configured(node: &Node, protocol: Protocol, configured: &Configured, out: &mut Vec<u8>) {
    match configured.change {
        SettingChange::Keyspace(name, _) | SettingChange::KeyspaceWithCutOff(name, ..) => {
            keyspaces::write_changed(node, protocol, name, configured, out)
        }
        SettingChange::AcceptRestore => writer::simple(out, "OK"),
        _ => copies::write_changed(node, protocol, configured, out),
    }
}

/// HOTKEYS. A name is escaped here, so that no program prints a user's control characters on an operator's terminal.
fn write_hot_keys(context: &mut SessionCommand<'_>) {
    let mut keys = context.node.frequent_keys.of_node();
    if let Some(user) = context.client.restricted_user() {
        keys.retain(|key| user.may_read(&key.name.prefix, key.name.prefix.len() == key.name.bytes));
    }
    writer::array_header(context.out, keys.len());
    for key in keys {
        Fields::new(context.client.protocol)
            .text("key", key.name.prefix.escape_ascii())
            .number("key_bytes", key.name.bytes as u64)
            .number("database", key.name.database.number().into())
            .number("core", key.core.into())
            .number("per_second", key.per_second)
            .number("error_per_second", key.error_per_second)
            .number("percent_of_core", key.percent)
            .flag("hot", key.is_hot)
            .write(context.out);
    }
}

/// One core's part of a snapshot.
pub fn snapshot_part(core: u16, protocol: Protocol, report: &SnapshotReport, out: &mut Vec<u8>) {
    snapshot_fields(core, protocol, report).write(out);
}

/// The fields of that part.
pub(crate) fn snapshot_fields(core: u16, protocol: Protocol, report: &SnapshotReport) -> Fields {
    Fields::new(protocol)
        .number("core", core.into())
        .number("partition_files", report.files)
        .number("segments", report.segments)
        .number("linked_bytes", report.linked_bytes)
        .number("copied_bytes", report.copied_bytes)
}

/// Runs one core's part of a subcommand.
pub fn part<D: Disk>(command: Command, part: &mut CorePart<'_, D>, args: Args<'_>) {
    match command {
        Command::DynAdminStatus => core_status(part).write(part.out),
        Command::DynAdminHints => cluster::hints(part),
        Command::DynAdminPartitions | Command::DynAdminMerkle | Command::DynAdminSync => {
            let wanted = partition_range(&args[2..], part.node.map.partitions());
            let wanted = wanted.expect("checked before it was sent to the cores");
            let owned = part.node.map.owned(part.core);
            let number = |partition| u16::try_from(partition).expect("at most 16384 partitions");
            let own = number(owned.start.max(*wanted.start()))..number(owned.end.min(wanted.end() + 1));
            match command {
                Command::DynAdminMerkle => merkle(part, own),
                Command::DynAdminSync => cluster::sync(part, own),
                _ => partitions(part, own),
            }
        }
        Command::DynAdminCompaction => {
            let goes_on = compaction_switch(args).expect("checked before it was sent to the cores");
            part.engine.let_compaction_run(goes_on);
            Fields::new(part.protocol).number("core", part.core.into()).flag("compacts", goes_on).write(part.out);
        }
        Command::DynAdminScrub => {
            let order = scrub_order(args).expect("checked before it was sent to the cores");
            scrub(part, order);
        }
        other => unreachable!("{other:?} is no subcommand of DYN.ADMIN"),
    }
}

/// The argument of DYN.ADMIN SCRUB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScrubOrder {
    Figures,
    Places,
    Now,
}

fn scrub_order(args: Args<'_>) -> Option<ScrubOrder> {
    match &args[2..] {
        [] => Some(ScrubOrder::Figures),
        [order] if order.eq_ignore_ascii_case(b"places") => Some(ScrubOrder::Places),
        [order] if order.eq_ignore_ascii_case(b"now") => Some(ScrubOrder::Now),
        _ => None,
    }
}

/// Parses PAUSE (false) or RESUME (true).
fn compaction_switch(args: Args<'_>) -> Option<bool> {
    match args[2].to_ascii_lowercase().as_slice() {
        b"pause" => Some(false),
        b"resume" => Some(true),
        _ => None,
    }
}

fn node_status(context: &SessionCommand<'_>) -> Fields {
    let node = context.node;
    let cluster_id: String = node.cluster_id.iter().map(|byte| format!("{byte:02x}")).collect();
    let view = node.view.get();
    let in_force = node.quorums(&view).in_force(&view);
    Fields::new(context.client.protocol)
        .text("node_id", format_args!("{:012x}", node.node_id))
        .optional("cluster_name", node.config.cluster.as_ref().map(|cluster| &cluster.name))
        .text("cluster_id", cluster_id)
        .number("incarnation", node.incarnation().into())
        .text("version", env!("CARGO_PKG_VERSION"))
        .number("uptime_seconds", context.now_ms.saturating_sub(node.started_ms) / 1000)
        .text("phase", node.phase().name())
        .text("durability", node.config.durability.name())
        .number("cores", node.map.cores().into())
        .number("partitions", node.map.partitions().into())
        .number("clients", node.clients())
        .number("members_active", view.active().count() as u64)
        .number("members_up", view.active().filter(|member| member.is_up).count() as u64)
        .number("copies", in_force.copies.into())
        .number("copies_wanted", view.wanted as u64)
        .number("read_quorum", in_force.read.into())
        .number("write_quorum", in_force.write.into())
        .number("durable_quorum", in_force.durable.into())
        .text("when_cut_off", node.config.when_cut_off.name())
        .number("map_epoch", view.epoch)
        .text("ring", format_args!("{:016x}", view.routes.fingerprint().0))
        .optional("tls", node.config.security.value("tls"))
        .number("plain_clients", node.metrics.sum(Metric::ConnectionsPlain))
        .number("plain_links", node.metrics.sum(Metric::LinksPlain))
        .number("secrets", node.secrets.get().map_or(0, |secrets| secrets.handshake().len() as u64))
        .number("links_to_renew", node.metrics.sum(Metric::LinksToRenew))
        .optional("backup_to", node.config.backup.target.as_ref())
        .count("backup_age_s", node.backups.age_s(context.now_ms))
        .optional("backup_error", node.backups.error())
        .flag("began_empty", node.began_empty.load(Ordering::Relaxed))
}

fn core_status<D: Disk>(part: &CorePart<'_, D>) -> Fields {
    let statistics = part.engine.statistics();
    let refuses_writes = statistics.is_read_only || statistics.disk_state >= DiskLevel::NoWrites;
    Fields::new(part.protocol)
        .number("core", part.core.into())
        .number("keys", statistics.keys)
        .number("index_bytes", statistics.index_bytes)
        .number("memory_bytes", statistics.memory_bytes)
        .number("log_segments", statistics.log_segments)
        .number("log_bytes", statistics.log_bytes)
        .text("disk_level", disk_level(statistics.disk_state))
        .flag("read_only", refuses_writes)
}

fn disk_level(level: DiskLevel) -> &'static str {
    match level {
        DiskLevel::Ample => "ample",
        DiskLevel::Hurry => "hurry",
        DiskLevel::NoTransfers => "no_transfers",
        DiskLevel::NoWrites => "no_writes",
        DiskLevel::ReadOnly => "read_only",
    }
}

/// Writes the status of some of this core's partitions, as a list of maps.
fn partitions<D: Disk>(part: &mut CorePart<'_, D>, partitions: Range<u16>) {
    writer::array_header(part.out, partitions.len());
    for partition in partitions {
        let status = part.engine.partition_status(partition);
        partition_fields(part.protocol, part.core, &status).write(part.out);
    }
}

fn partition_fields(protocol: Protocol, core: u16, status: &PartitionStatus) -> Fields {
    Fields::new(protocol)
        .number("partition", status.partition.into())
        .number("core", core.into())
        .number("keys", status.keys)
        .number("tombstones", status.tombstones)
        .number("files", status.files)
        .number("runs", status.runs)
        .number("file_bytes", status.file_bytes)
        .number("live_bytes", status.live_bytes)
        .flag("damaged", status.damaged)
}

fn scrub<D: Disk>(part: &mut CorePart<'_, D>, order: ScrubOrder) {
    if order == ScrubOrder::Now {
        part.engine.scrub_now();
    }
    let status = part.engine.scrub_status();
    if order != ScrubOrder::Places {
        return scrub_fields(part.protocol, part.core, &status).write(part.out);
    }
    writer::array_header(part.out, status.places.len());
    status.places.iter().for_each(|place| place_fields(part.protocol, part.core, place).write(part.out));
}

fn scrub_fields(protocol: Protocol, core: u16, status: &ScrubStatus) -> Fields {
    let share = status.cycle_bytes.saturating_mul(100) / status.bytes_there.max(1);
    Fields::new(protocol)
        .number("core", core.into())
        .number("bytes", status.bytes)
        .number("cycles", status.cycles)
        .number("cycle_began_unix_ms", status.cycle_began_unix_ms)
        .number("cycle_bytes", status.cycle_bytes)
        .number("bytes_there", status.bytes_there)
        .number("done_percent", share.min(100))
        .flag("hurried", status.is_hurried)
        .number("damage", status.damage)
}

fn place_fields(protocol: Protocol, core: u16, place: &DamagedPlace) -> Fields {
    let range = |range: Option<(String, String)>| match range {
        None => String::new(),
        Some((first, last)) if first == last => first,
        Some((first, last)) => format!("{first}-{last}"),
    };
    Fields::new(protocol)
        .number("core", core.into())
        .text("file", &place.path)
        .number("offset", place.offset)
        .number("bytes", place.bytes)
        .text("what", place.what)
        .number("keys", place.keys)
        .text("partitions", range(place.partitions.map(|(first, last)| (first.to_string(), last.to_string()))))
        .text("hashes", range(place.hashes.map(|(first, last)| (format!("{first:016x}"), format!("{last:016x}")))))
        .number("found_unix_ms", place.found_unix_ms)
}

/// Writes the Merkle roots of some of this core's partitions. They cover durable data only.
fn merkle<D: Disk>(part: &mut CorePart<'_, D>, partitions: Range<u16>) {
    writer::array_header(part.out, partitions.len());
    for partition in partitions {
        let tree = part.engine.merkle_tree(partition);
        Fields::new(part.protocol)
            .number("partition", partition.into())
            .number("leaves", tree.leaf_count() as u64)
            .text("root", format_args!("{:032x}", tree.root()))
            .write(part.out);
    }
}

/// `[first [last]]`: all partitions, the first alone, or all from the first to the last.
fn partition_range(args: Args<'_>, partitions: u32) -> Result<RangeInclusive<u32>, String> {
    let number = |text: &[u8]| {
        let number = parse_integer(text).ok_or("ERR value is not an integer or out of range")?;
        let known = u32::try_from(number).ok().filter(|number| *number < partitions);
        known.ok_or_else(|| {
            format!("ERR partition {number} is out of range: they are numbered from 0 to {}", partitions - 1)
        })
    };
    match args {
        [] => Ok(0..=partitions - 1),
        [first] => number(first).map(|first| first..=first),
        [first, last, ..] => match (number(first)?, number(last)?) {
            (first, last) if first <= last => Ok(first..=last),
            (first, last) => Err(format!("ERR the range of partitions ends before it begins: {first} to {last}")),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> Result<RangeInclusive<u32>, String> {
        let args: Vec<&[u8]> = text.split_ascii_whitespace().map(str::as_bytes).collect();
        partition_range(&args, 1024)
    }

    #[test]
    fn ranges_of_partitions() {
        assert_eq!(range(""), Ok(0..=1023));
        assert_eq!(range("7"), Ok(7..=7));
        assert_eq!(range("0 1023"), Ok(0..=1023));
        assert_eq!(range("9 9"), Ok(9..=9));
        let not_an_integer = "ERR value is not an integer or out of range";
        for (bad, error) in [
            ("x", not_an_integer),
            ("1 2.5", not_an_integer),
            ("1024", "ERR partition 1024 is out of range: they are numbered from 0 to 1023"),
            ("0 1024", "ERR partition 1024 is out of range: they are numbered from 0 to 1023"),
            ("-1", "ERR partition -1 is out of range: they are numbered from 0 to 1023"),
            ("9 8", "ERR the range of partitions ends before it begins: 9 to 8"),
        ] {
            assert_eq!(range(bad), Err(error.to_owned()), "{bad}");
        }
    }

    #[test]
    fn fields_are_a_map_in_both_protocols() {
        let written = |protocol| {
            let mut out = Vec::new();
            Fields::new(protocol).number("keys", u64::MAX).flag("full", true).write(&mut out);
            String::from_utf8(out).unwrap().replace("\r\n", "|")
        };
        assert_eq!(written(Protocol::Resp2), "*4|$4|keys|:9223372036854775807|$4|full|:1|");
        assert_eq!(written(Protocol::Resp3), "%2|$4|keys|:9223372036854775807|$4|full|#t|");
    }
}
