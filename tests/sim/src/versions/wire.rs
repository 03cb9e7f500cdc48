//! The first protocol version that knows a message, with all of its flags and records.
//!
//! The numbers follow the decoders of the releases. They do not use the product's constants, which are what is checked. The
//! matches name every kind of message, so that a new one needs its version here.

use annulus::peers::Channel;
use annulus::shard::routing::remote::decode_command;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::control_plane::control_message::{ControlMessage, Unchecked, health_report, referral, users_body};
use annulus_cluster::control_plane::flushall::Flush;
use annulus_cluster::control_plane::membership::{Entry, Setting, UnverifiedMembership};
use annulus_cluster::control_plane::users::{Namespace, UserTable};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::message::{
    ExchangeMessage, ExchangeRefusal, ForwardOutcome, Message, Refusal, Unverified, WriteOutcome,
};
use annulus_object::{Actor, Clock, Database, ObjectView, Write, value};

use crate::checkers::{Promise, Violation};

const FIRST: u32 = 1;
const HANDOFF: u32 = 2;
const PURGE_TIMES: u32 = 3;
const FLUSHALL: u32 = 4;
const PAXOS: u32 = 5;
const DATABASES: u32 = 5;
const PUBLISH: u32 = 5;
const DIGEST_READS: u32 = 6;
const CONFLICT_REPORTS: u32 = 7;
const COLLECTIONS: u32 = 7;
const KEYSPACES: u32 = 7;
const EVICTION: u32 = 7;
const HEALTH: u32 = 7;
const USERS: u32 = 8;
const BACKUPS: u32 = 8;
const SURVEYS: u32 = 9;
const FUNCTIONS: u32 = 10;
const READ_FLOW_CONTROL: u32 = 10;
const LONG_REDO_LOGS: u32 = 10;
const LEASES: u32 = 10;
const PIGGYBACKED_PREPARES: u32 = 10;
const WRITTEN_OBJECTS: u32 = 10;
const FULLNESS: u32 = 10;
const ANCHOR_LISTS: u32 = 10;
const TRANSACTIONS: u32 = 10;
const NUMBERED_SETTINGS: u32 = 11;
const WRITE_BATCHES: u32 = 11;
const STRING_RECEIPTS: u32 = 11;
const COMPRESSION: u32 = 11;
const DOT_RANGES: u32 = 11;
const BALLOT_REPORTS: u32 = 11;

/// Checks a message for the node `to`, which speaks `version`.
pub(crate) fn check(from: usize, to: usize, version: u32, channel: Channel, bytes: &[u8]) -> Result<(), Violation> {
    let needed = match channel {
        Channel::Data => of_data(bytes),
        Channel::Control => of_control(bytes),
        Channel::Command => of_command(bytes),
        Channel::Reply => FIRST,
        Channel::Signal => COLLECTIONS,
        Channel::Trace => SURVEYS,
        Channel::Anchors => ANCHOR_LISTS,
    };
    if needed <= version {
        return Ok(());
    }
    let message = match Unverified::with_horizons(bytes).0.check(usize::MAX) {
        Ok((_, message)) if channel == Channel::Data => format!("{message:?}"),
        _ => format!("{channel:?} {}", bytes.escape_ascii()),
    };
    let text = format!("n{to} speaks version {version}, and n{from} sends it a message of version {needed}: {message}");
    Err(Violation::new(Promise::Assertions, None, text))
}

fn since(version: u32, is_used: bool) -> u32 {
    if is_used { version } else { FIRST }
}

fn of_data(bytes: &[u8]) -> u32 {
    let (message, mut horizons) = Unverified::with_horizons(bytes);
    let mut version = since(WRITE_BATCHES, message.is_batch()).max(since(EVICTION, horizons.next().is_some()));
    let visit = |_, message| version = version.max(of_message(&message));
    message.check_each(usize::MAX, visit).expect("a node sends valid messages");
    version
}

fn of_message(message: &Message<'_>) -> u32 {
    match *message {
        Message::Write { key, object, is_claimed, is_early, target: _, hash: _, remaining_us: _ } => {
            of_key(key).max(of_object(object)).max(since(PAXOS, is_claimed)).max(since(KEYSPACES, is_early))
        }
        Message::Fullness(_) | Message::WriteIfRoom { .. } => FULLNESS,
        Message::Repair { key, object, .. } => of_key(key).max(of_object(object)),
        Message::WriteReply(outcome) => match outcome {
            WriteOutcome::Stored { .. } => FIRST,
            WriteOutcome::StoredBeside { .. } => CONFLICT_REPORTS,
            WriteOutcome::Refused(Refusal::Store | Refusal::Hints | Refusal::NotOwner | Refusal::Busy) => FIRST,
            WriteOutcome::Refused(Refusal::Floor) => PURGE_TIMES,
            WriteOutcome::Refused(Refusal::Promised) => PAXOS,
        },
        Message::VersionRead { key, .. } | Message::ObjectRead { key, .. } => of_key(key),
        Message::VersionReply { .. } => FIRST,
        Message::BundleRead(_) | Message::BundleReply(_) => DIGEST_READS,
        Message::ObjectReply { object, .. } => object.map_or(FIRST, of_object),
        Message::ForwardPut(put) => {
            let has_dot_range = put.context.is_none() && put.write.value_dot.is_some_and(|dot| dot != Write::VERSIONED);
            let of_write = of_value(put.write.value).max(since(DOT_RANGES, has_dot_range));
            of_key(put.key).max(of_write).max(since(PAXOS, put.is_claimed))
        }
        Message::ForwardGet { key, claims, is_last_resort, .. } => {
            of_key(key).max(since(PAXOS, claims)).max(since(CONFLICT_REPORTS, is_last_resort))
        }
        Message::ForwardReply(outcome) => match outcome {
            ForwardOutcome::Full(_) | ForwardOutcome::Failed(Failure::OutOfMemory | Failure::DiskFull) => FULLNESS,
            ForwardOutcome::Written { .. } | ForwardOutcome::Failed(_) | ForwardOutcome::NotCarriedOut(_) => FIRST,
            ForwardOutcome::Object(_) => WRITTEN_OBJECTS,
            ForwardOutcome::Prepared { ballot, .. } if ballot.actor == Actor::CLAIMS => BALLOT_REPORTS,
            ForwardOutcome::Prepared { .. } => PIGGYBACKED_PREPARES,
            ForwardOutcome::Found { object, .. } => of_object(object),
            ForwardOutcome::WrittenBeside { .. } | ForwardOutcome::Queued => CONFLICT_REPORTS,
        },
        Message::Exchange(message) => of_exchange(&message),
        Message::LowRead | Message::LowReply { .. } | Message::ClockRead | Message::ClockReply { .. } => PURGE_TIMES,
        Message::Claim { .. } | Message::Release { .. } | Message::Ahead { .. } => PAXOS,
        Message::EvictionHorizons => EVICTION,
        Message::Committed { .. } => PIGGYBACKED_PREPARES,
        Message::ReadEnded => READ_FLOW_CONTROL,
        Message::Lock { .. } => TRANSACTIONS,
        Message::RenewLease { .. } | Message::LeaseExtended { .. } => LEASES,
    }
}

fn of_exchange(message: &ExchangeMessage<'_>) -> u32 {
    match *message {
        ExchangeMessage::RootRead { floor, .. } => since(PURGE_TIMES, floor > Clock::ZERO),
        ExchangeMessage::Differs { is_level, .. } => since(PURGE_TIMES, is_level),
        ExchangeMessage::Refused { why, .. } => match why {
            ExchangeRefusal::Ring | ExchangeRefusal::Behind | ExchangeRefusal::Leaves => FIRST,
            ExchangeRefusal::Records => HANDOFF,
            ExchangeRefusal::Floor => PURGE_TIMES,
        },
        ExchangeMessage::Equal
        | ExchangeMessage::SumsRead { .. }
        | ExchangeMessage::Sums(_)
        | ExchangeMessage::KeysRead { .. }
        | ExchangeMessage::Keys { .. }
        | ExchangeMessage::Wanted(_) => FIRST,
        ExchangeMessage::Offer { .. }
        | ExchangeMessage::Promise { .. }
        | ExchangeMessage::RecordsRead { .. }
        | ExchangeMessage::Records { .. } => HANDOFF,
        ExchangeMessage::Gone { .. } => PURGE_TIMES,
    }
}

fn of_key(key: &[u8]) -> u32 {
    since(DATABASES, Database::split(key).0 != Database::ZERO)
}

fn of_value(stored: Option<&[u8]>) -> u32 {
    since(COLLECTIONS, stored.is_some_and(value::is_typed))
        .max(since(TRANSACTIONS, stored.is_some_and(value::needs_protocol_10)))
        .max(since(LONG_REDO_LOGS, stored.is_some_and(value::tree::has_long_log)))
        .max(since(STRING_RECEIPTS, stored.is_some_and(value::is_string_with_receipts)))
        .max(since(COMPRESSION, stored.is_some_and(value::compression::is_compressed)))
}

fn of_object(bytes: &[u8]) -> u32 {
    if bytes.is_empty() {
        return FIRST;
    }
    let object = ObjectView::check(bytes).expect("its message was checked");
    object.siblings().map(|sibling| of_value(sibling.value)).fold(since(PURGE_TIMES, object.has_ends()), u32::max)
}

fn of_control(bytes: &[u8]) -> u32 {
    if health_report(bytes).is_some() || referral(bytes).is_some() {
        return HEALTH;
    }
    if let Some(body) = users_body(bytes) {
        // The table follows the flags, the round's number and the digest.
        let table = UserTable::decode(&body[17..]).expect("a node sends valid messages");
        return if table.uses(Namespace::Libraries) { FUNCTIONS } else { USERS };
    }
    match Unchecked(bytes).check(&ControlLimits::default()).expect("a node sends valid messages") {
        ControlMessage::AskMembers
        | ControlMessage::Members(_)
        | ControlMessage::Compare(_)
        | ControlMessage::Pull(_)
        | ControlMessage::Probe(_)
        | ControlMessage::ProbeReply(_) => FIRST,
        ControlMessage::Entries { entries, .. } => {
            entries.iter().map(|(node, entry)| of_entry(node, entry)).fold(FIRST, u32::max)
        }
        ControlMessage::AskHoldings { .. } | ControlMessage::Holdings(_) => HANDOFF,
    }
}

fn of_entry(node: NodeId, bytes: &[u8]) -> u32 {
    // The settings travel as the entry of a reserved node.
    Entry::decode(node, bytes)
        .map_or_else(|_| of_settings(bytes), |entry| since(FLUSHALL, entry.flush() != Flush::default()))
}

fn of_settings(bytes: &[u8]) -> u32 {
    // These bytes begin a map that has settings and no node.
    let map = UnverifiedMembership::new(&[&[2, 0, 0], bytes].concat()).check();
    let is_finalized = map.is_ok_and(|map| map.settings().value(Setting::FinalizedVersion).is_some());
    KEYSPACES.max(since(NUMBERED_SETTINGS, is_finalized))
}

fn of_command(bytes: &[u8]) -> u32 {
    let (_, flags, command) = decode_command(bytes).expect("a node sends valid commands");
    // The name follows the lines with the length of the array and with its own.
    let name = command.split(|byte| *byte == b'\n').nth(2).expect("a command has a name");
    let version = match name.trim_ascii_end().to_ascii_uppercase().as_slice() {
        b"DBSIZE" | b"RANDOMKEY" | b"KEYS" | b"SCAN" | b"CLUSTER" => FIRST,
        // Flow control takes any reply to its PING, also the error of an older node.
        b"PUBLISH" | b"SPUBLISH" | b"PING" => PUBLISH,
        b"DYN.RANGE" => KEYSPACES,
        b"DYN.BACKUP" => BACKUPS,
        _ => SURVEYS,
    };
    version.max(since(DATABASES, flags.database() != Database::ZERO))
}
