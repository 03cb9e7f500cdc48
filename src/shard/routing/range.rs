//! DYN.RANGE. A standalone node merges the sorted replies of its cores. In a cluster the range is a quorum read, as KEYS
//! is: see [`Listing`].
//!
//! A part names its partitions, so nodes with different views cannot both leave one out. On every port the range is
//! that of the whole cluster.

use std::collections::BTreeMap;

use annulus_cluster::control_plane::membership::SETTINGS_SINCE_VERSION;
use annulus_engine::{Disk, KeyRange};
use annulus_net::resp::reader::{array_items, read_bulk};
use annulus_net::resp::writer;

use super::dispatch::Dispatch;
use super::gather::{self, Gather};
use super::listing::{Listing, Query, Span};
use crate::commands::range::RangeOptions;
use crate::commands::table::{Command, Gather as GatherKind, Row};
use crate::commands::{Args, glob, range};
use crate::limits;
use crate::node::slot;
use crate::node::view::coverage::PartitionSet;
use crate::shard::execution::request::ReplyTo;

/// Each page asks for twice as many keys as the one before, so these pass about 200,000 deleted keys.
const PAGES_MAX: u32 = 32;
const TOO_MANY_DELETED: &str =
    "NOQUORUM a replica lists many deleted keys of the range, and is being repaired: send it again";

/// The requests of a quorum read of a range. A replica that has missed deletes fills its reply with deleted keys, so
/// the read can take several pages.
#[derive(Clone)]
pub(super) struct RangePages {
    options: RangeOptions,
    /// The bounds of the current page, as arguments.
    min: Vec<u8>,
    max: Vec<u8>,
    /// The keys that each replica lists for it at most, and the same as an argument.
    count: u32,
    count_text: String,
    /// The nearest key at which a full reply ends. That replica may have further keys, so the page ends there.
    last: Option<Vec<u8>>,
    pages: u32,
}

impl RangePages {
    fn new(options: RangeOptions, args: Args<'_>) -> Self {
        let (min, max, count) = (args[1].to_vec(), args[2].to_vec(), options.count);
        Self { options, min, max, count, count_text: count.to_string(), last: None, pages: 1 }
    }

    pub(super) fn prefix(&self) -> &[u8] {
        self.options.range.common_prefix()
    }

    /// The command for the current page.
    pub(super) fn arguments(&self) -> Vec<&[u8]> {
        let mut args: Vec<&[u8]> = vec![b"DYN.RANGE", &self.min, &self.max];
        if self.count <= limits::RANGE_KEYS_MAX {
            args.extend([b"COUNT", self.count_text.as_bytes()]);
        }
        args.extend(self.options.is_reverse.then_some(b"REV".as_slice()));
        args
    }

    fn is_beyond_page(&self, key: &[u8]) -> bool {
        self.last.as_deref().is_some_and(|last| if self.options.is_reverse { key < last } else { key > last })
    }

    /// Notes where a replica's list ends.
    pub(super) fn on_reply(&mut self, reply: &[u8]) {
        let last = array_items(reply).and_then(|mut keys| keys.nth(self.count as usize - 1)).and_then(read_bulk);
        if let Some(last) = last.filter(|last| !self.is_beyond_page(last)) {
            self.last = Some(last.to_vec());
        }
    }

    /// Keeps those of the ascending keys that are in the page, in the order of the reply. Returns the client's count.
    pub(super) fn select<T>(&self, keys: &mut Vec<(&[u8], T)>) -> usize {
        keys.retain(|(key, _)| !self.is_beyond_page(key));
        if self.options.is_reverse {
            keys.reverse();
        }
        self.options.count as usize
    }

    /// Moves on to the next page, unless enough keys are found or the range has ended. The error is the reply.
    pub(super) fn advance(&mut self, found: usize) -> Result<bool, &'static str> {
        let Some(last) = self.last.take().filter(|_| found < self.options.count as usize) else { return Ok(false) };
        if self.pages == PAGES_MAX {
            return Err(TOO_MANY_DELETED);
        }
        let bound = if self.options.is_reverse { &mut self.max } else { &mut self.min };
        *bound = [b"(", last.as_slice()].concat();
        self.pages += 1;
        self.count = (2 * self.count).min(limits::RANGE_KEYS_MAX);
        self.count_text = self.count.to_string();
        Ok(true)
    }

    /// The client's reply, from an array of the found keys.
    pub(super) fn reply(&self, found: &[u8]) -> Vec<u8> {
        let mut reply = Vec::with_capacity(found.len());
        gather::write_sorted([found].into_iter(), self.options.count as usize, self.options.is_reverse, &mut reply);
        reply
    }
}

/// The partitions of a nonempty range: one if all its keys have the same hash tag.
fn partitions_of(range: &KeyRange, partitions: u32) -> std::ops::RangeInclusive<u16> {
    let prefix = range.common_prefix();
    if slot::hash_tag(prefix).len() == prefix.len() {
        return 0..=slot::partition(slot::SLOTS - 1, partitions);
    }
    let only = slot::partition(slot::of_key(prefix), partitions);
    only..=only
}

impl<D: Disk> Dispatch<'_, D> {
    /// Routes DYN.RANGE.
    pub(super) fn route_range(&mut self, row: &'static Row, args: Args<'_>) {
        let options = match range::parse(self.requester.client.database, args) {
            Ok(options) => options,
            Err(text) => return self.refuse(text),
        };
        if options.range.is_empty() {
            return self.reply(|out| writer::array_header(out, 0));
        }
        if let Some(old) = self.core.cluster.view.older_than(SETTINGS_SINCE_VERSION.into()) {
            return self.refuse(&format!("ERR DYN.RANGE needs a newer version on node {old}: upgrade it"));
        }
        if self.may_ask(row, 0, args).is_none() {
            return;
        }
        self.count_scan(options.range.common_prefix());
        if self.core.cluster.is_standalone() {
            return self.route_local_range(row, &options, args);
        }
        let partitions = partitions_of(&options.range, self.core.map.partitions());
        let client = &self.requester.client;
        let (protocol, asker) = client.reply_as();
        let query = Query { protocol, asker, database: client.database, pattern: None, of_type: None };
        let span = Span::Range(RangePages::new(options, args));
        if let Some(listing) = self.admit_listing(Listing::new(self.core, query, span, partitions)) {
            let to = self.requester.reserve();
            self.routing.begin_listing(self.core, self.links, listing, to);
        }
    }

    fn route_local_range(&mut self, row: &'static Row, options: &RangeOptions, args: Args<'_>) {
        let mut lists: BTreeMap<u16, Vec<u16>> = BTreeMap::new();
        for partition in partitions_of(&options.range, self.core.map.partitions()) {
            lists.entry(self.core.map.core_of(partition)).or_default().push(partition);
        }
        let kind = GatherKind::Sorted { count: options.count, is_reverse: options.is_reverse };
        let to = (self.requester.reserve(), self.requester.client.protocol);
        let gather = self.routing.gathers.insert(Gather::new(kind, to, (lists.len(), false), 0));
        for (part, (core, list)) in (0..).zip(lists) {
            let list = PartitionSet::encode(list.into_iter());
            self.give(core, row, 0, &[args, &[list.as_slice()]].concat(), ReplyTo::Gather { gather, part });
        }
    }

    /// Counts KEYS in the use of its keyspace.
    pub(super) fn count_keys(&mut self, row: &Row, args: Args<'_>) {
        if row.command() == Some(Command::Keys) {
            self.count_pattern(args[1]);
        }
    }

    /// Counts a scan with a pattern that begins with a literal prefix.
    pub(super) fn count_pattern(&mut self, pattern: &[u8]) {
        let prefix = glob::literal_prefix(pattern);
        if !prefix.is_empty() {
            self.count_scan(prefix);
        }
    }

    fn count_scan(&mut self, prefix: &[u8]) {
        if let Some(index) = self.core.cluster.keyspaces.find_in(self.requester.client.database, prefix) {
            self.core.keyspace_usage[index].scans += 1;
        }
    }
}
