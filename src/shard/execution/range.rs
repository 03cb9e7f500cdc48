//! A core's part of DYN.RANGE: the first keys of the range in the given partitions, from the engine's ordered index.

use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, RangeQuery};
use annulus_net::resp::writer;

use super::Execution;
use super::request::Request;
use crate::commands::range;
use crate::limits;
use crate::shard::core::Core;

impl<D: Disk> Execution<D> {
    /// Runs the part, and appends its reply.
    pub(super) fn list_range(&mut self, core: &Core, request: &Request<'_>, out: &mut Vec<u8>) {
        match self.keys_of_range(core, request) {
            Ok(keys) => {
                writer::array_header(out, keys.len());
                keys.iter().for_each(|key| writer::bulk(out, key));
            }
            Err(text) => writer::error(out, &text),
        }
    }

    fn keys_of_range(&mut self, core: &Core, request: &Request<'_>) -> Result<Vec<Vec<u8>>, String> {
        let (options, partitions) = range::parse_part(request.database, request.args)?;
        let view = &core.cluster.view;
        let owned = core.map.owned(core.number);
        let place = || format!("node {} core {}", view.own, core.number);
        for partition in partitions.iter() {
            let may_answer = || match request.partition {
                _ if core.cluster.is_standalone() => true,
                range::ALLOWS_PARTIAL => view.routes.owners(partition).contains(&view.own),
                _ => view.routes.is_complete_replica(partition, view.own),
            };
            if !owned.contains(&partition.into()) || !may_answer() {
                let place = place();
                return Err(format!("NOQUORUM {place} is no complete replica of partition {partition}: send it again"));
            }
        }
        if options.range.is_empty() {
            return Ok(Vec::new());
        }
        let absent = self.absent_keys(request.database);
        let query = RangeQuery {
            range: &options.range,
            is_wanted: &|partition| partitions.contains(partition),
            is_reverse: options.is_reverse,
            count: options.count as usize + absent.len(),
            bytes_max: limits::RANGE_BYTES_MAX,
        };
        let keys = self.engine_mut().keys_in_range(&query, core.now.unix_ms);
        let mut keys = keys.map_err(|reason| range::no_index(&reason, &place()))?;
        let is_too_long = keys.iter().map(Vec::len).sum::<usize>() > limits::RANGE_BYTES_MAX;
        keys.retain(|key| !absent.contains_key(key));
        keys.truncate(options.count as usize);
        if is_too_long { Err(range::TOO_LONG.to_owned()) } else { Ok(keys) }
    }
}
