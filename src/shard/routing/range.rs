//! DYN.RANGE. A standalone node merges the sorted replies of its cores. In a cluster the range is a quorum read, as KEYS
//! is: see [`Listing`].
//!
//! A part names its partitions, so nodes with different views cannot both leave one out. On every port the range is
//! that of the whole cluster.

use std::collections::BTreeMap;

use annulus_cluster::control_plane::membership::SETTINGS_SINCE_VERSION;
use annulus_engine::{Disk, KeyRange};
use annulus_net::resp::writer;

use super::dispatch::{Dispatch, DispatchResult};
use super::gather::Gather;
use super::listing::Listing;
use super::range_pages::RangePages;
use crate::commands::range::RangeOptions;
use crate::commands::table::{Gather as GatherKind, Row};
use crate::commands::{Args, glob, range};
use crate::node::slot;
use crate::node::view::coverage::PartitionSet;
use crate::shard::execution::request::ReplyTo;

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
    pub(super) fn route_range(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let options = range::parse(self.requester.client.database, args)?;
        if options.range.is_empty() {
            self.reply(|out| writer::array_header(out, 0));
            return Ok(());
        }
        if let Some(old) = self.core.cluster.view.older_than(SETTINGS_SINCE_VERSION.into()) {
            return Err(format!("ERR DYN.RANGE needs a newer version on node {old}: upgrade it").into());
        }
        self.check_sendable(0, args)?;
        self.count_scan(options.range.common_prefix());
        if self.core.cluster.is_standalone() {
            self.route_local_range(row, &options, args);
            return Ok(());
        }
        let partitions = partitions_of(&options.range, self.core.map.partitions());
        let pages = RangePages::new(options, args);
        let listing = Listing::of_range(&self.core.view_for_jobs(), self.query(None), pages, partitions)?;
        self.spawn(row.name, listing.reply(self.core.jobs.io()));
        Ok(())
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
