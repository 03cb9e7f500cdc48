//! XGROUP but for DELCONSUMER, and the lookups of groups and consumers that other commands share.

use annulus_object::value::stream::{Consumer, Edits, Group, Header, Prefix, Record, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::{apply, edit, ids, integer, subcommand_syntax_error};
use crate::commands::Args;
use crate::commands::call::{Call, Stop};
use crate::commands::elements::is;
use crate::limits;

const KEY_REQUIRED: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
    the MKSTREAM option to create an empty stream automatically.";
/// An upper bound of the two records of a pending entry, without their names.
const PENDING_BYTES: usize = 100;

/// The group of a command on pending entries. `suffix` ends the error.
pub(super) fn find<'a>(stream: Stream<'a>, key: &[u8], name: &[u8], suffix: &str) -> Result<Group<'a>, Stop> {
    stream.group(name)?.ok_or_else(|| {
        let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
        format!("NOGROUP No such key '{key}' or consumer group '{name}'{suffix}").into()
    })
}

/// The same for XGROUP and XINFO.
pub(super) fn find_in_existing<'a>(stream: Stream<'a>, key: &[u8], name: &[u8]) -> Result<Group<'a>, Stop> {
    existing(stream)?.group(name)?.ok_or_else(|| {
        let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
        format!("NOGROUP No such consumer group '{name}' for key name '{key}'").into()
    })
}

fn existing(stream: Stream<'_>) -> Result<Stream<'_>, Stop> {
    if stream.exists() { Ok(stream) } else { Err(KEY_REQUIRED.into()) }
}

pub(super) fn check_consumers(count: usize) -> Result<(), Stop> {
    let most = limits::STREAM_CONSUMERS_MAX;
    if count > most {
        return Err(format!("ERR a group has at most {most} consumers: remove some with XGROUP DELCONSUMER").into());
    }
    Ok(())
}

pub(super) fn check_name(name: &[u8]) -> Result<(), Stop> {
    let most = limits::STREAM_NAME_BYTES_MAX;
    if name.len() > most {
        return Err(format!("ERR the name of a group or a consumer has at most {most} bytes").into());
    }
    Ok(())
}

/// The most entries whose pending records fit `bytes_max`.
pub(super) fn deliveries_max(consumer: &Consumer<'_>, bytes_max: usize) -> usize {
    let each = PENDING_BYTES + 2 * (consumer.group.len() + consumer.name.len());
    // The records of the group and the consumer need room too.
    (bytes_max.min(limits::STREAM_DELIVERY_BYTES_MAX) / each).saturating_sub(1).max(1)
}

/// A consumer that a command names. The command creates it if it is new.
pub(super) struct NamedConsumer<'a> {
    pub(super) record: Consumer<'a>,
    pub(super) is_new: bool,
}

impl<'a> NamedConsumer<'a> {
    /// A command that changes nothing else stores the seen time at most this often.
    pub(super) const SEEN_INTERVAL_MS: u64 = 1000;

    pub(super) fn find(stream: Stream<'a>, group: &'a [u8], name: &'a [u8]) -> Result<Self, Stop> {
        if let Some(record) = stream.consumer(group, name)? {
            return Ok(Self { record, is_new: false });
        }
        check_name(name)?;
        check_consumers(stream.ranks(&Prefix::consumers(group))?.len() + 1)?;
        Ok(Self { record: Consumer::new(group, name, 0, None), is_new: true })
    }

    /// Whether a full node refuses its read or claim. So that consumers can drain such a node, a group may grow there until
    /// it has the pending entries of one largest delivery, and as many consumers.
    pub(super) fn needs_room(&self, stream: Stream<'_>, adds_pending: bool, bytes_max: usize) -> Result<bool, Missing> {
        let (group, most) = (self.record.group, deliveries_max(&self.record, bytes_max));
        let has_most = |prefix: Prefix| stream.ranks(&prefix).map(|ranks| ranks.len() >= most);
        Ok(adds_pending && has_most(Prefix::pending(group))? || self.is_new && has_most(Prefix::consumers(group))?)
    }

    /// Adds its record, as seen now, to the command's other edits.
    pub(super) fn note_seen(&mut self, edits: &mut Edits, now_ms: u64, interval_ms: u64) {
        if self.is_new || !edits.is_empty() || now_ms.saturating_sub(self.record.seen_ms) >= interval_ms {
            self.record.seen_ms = now_ms;
            edits.put(Record::Consumer(self.record));
        }
    }
}

/// The options of CREATE and SETID.
#[derive(Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, Stop> {
        let (mut options, mut words) = (Self::default(), args[5..].iter());
        while let Some(name) = words.next() {
            if is(name, "MKSTREAM") && is(args[1], "CREATE") {
                options.creates_stream = true;
                continue;
            }
            let text = words.next().filter(|_| is(name, "ENTRIESREAD")).ok_or_else(|| subcommand_syntax_error(args))?;
            options.entries_read = match integer(text)? {
                ..-1 => return Err("ERR value for ENTRIESREAD must be positive or -1".into()),
                number => u64::try_from(number).ok(),
            };
        }
        Ok(options)
    }

    /// The group's record. As in Redis, it has read no more entries than were added.
    fn group<'n>(&self, name: &'n [u8], id: StreamId, header: Header) -> Record<'n> {
        Record::Group(Group::new(name, id, self.entries_read.map(|read| read.min(header.entries_added))))
    }
}

pub(super) fn create(call: &mut Call<'_>) -> Result<(), Stop> {
    let (options, name, mut edits) = (Options::parse(call.args)?, call.args[3], Edits::default());
    let stream = call.key.stream()?;
    if !stream.exists() {
        if !options.creates_stream {
            return Err(KEY_REQUIRED.into());
        }
        edits.put(Record::Header(Header::default()));
    }
    let header = stream.header()?;
    let id = if call.args[4] == b"$" { header.last_id } else { ids::parse(call.args[4])? };
    if stream.group(name)?.is_some() {
        return Err("BUSYGROUP Consumer Group name already exists".into());
    }
    check_name(name)?;
    edits.put(options.group(name, id, header));
    apply(call, &edits)?;
    call.reply.ok()
}

pub(super) fn set_id(call: &mut Call<'_>) -> Result<(), Stop> {
    let (options, key, mut edits) = (Options::parse(call.args)?, call.key_name(), Edits::default());
    let stream = call.key.stream()?;
    let group = find_in_existing(stream, key, call.args[3])?;
    let header = stream.header()?;
    let id = if call.args[4] == b"$" { header.last_id } else { ids::parse_bound(call.args[4], 0)? };
    edits.put(options.group(group.name, id, header));
    apply(call, &edits)?;
    call.reply.ok()
}

pub(super) fn destroy(call: &mut Call<'_>) -> Result<(), Stop> {
    let (stream, name) = (existing(call.key.stream()?)?, call.args[3]);
    if stream.group(name)?.is_none() {
        return call.reply.integer(0);
    }
    // From the back, so that a removal moves none of the ranks that are left.
    let prefixes = [Prefix::owned(name), Prefix::pending(name), Prefix::consumers(name), Prefix::groups().name(name)];
    let removed = Missing::collect(prefixes.iter().map(|prefix| stream.ranks(prefix)))?;
    call.set_savepoint();
    let mut editor = edit(call, 0)?;
    removed.into_iter().try_for_each(|ranks| editor.remove_range(ranks))?;
    call.reply.integer(1)
}

pub(super) fn create_consumer(call: &mut Call<'_>) -> Result<(), Stop> {
    let (key, mut edits) = (call.key_name(), Edits::default());
    let stream = call.key.stream()?;
    let group = find_in_existing(stream, key, call.args[3])?;
    let mut consumer = NamedConsumer::find(stream, group.name, call.args[4])?;
    if !consumer.is_new {
        return call.reply.integer(0);
    }
    consumer.note_seen(&mut edits, call.scope.now_ms, 0);
    apply(call, &edits)?;
    call.reply.integer(1)
}
