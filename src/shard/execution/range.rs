//! A core's part of DYN.RANGE: the first keys of the range in the given partitions, from the engine's ordered index.

use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine, RangeQuery};
use annulus_net::resp::writer;

use super::request::Request;
use super::stored_intents::StoredIntents;
use super::transaction::outcome_cache::OutcomeCache;
use crate::commands::range;
use crate::limits;
use crate::shard::core::Core;

/// Runs the part, and appends its reply. The error is the reply.
pub(super) fn list<D: Disk>(
    core: &Core,
    engine: &mut Engine<D>,
    intents: &mut StoredIntents,
    outcomes: &OutcomeCache,
    request: &Request<'_>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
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
        writer::array_header(out, 0);
        return Ok(());
    }
    let absent = intents.absent_keys(engine, outcomes, request.database);
    let query = RangeQuery {
        range: &options.range,
        is_wanted: &|partition| partitions.contains(partition),
        is_reverse: options.is_reverse,
        count: options.count as usize + absent.len(),
        bytes_max: limits::RANGE_BYTES_MAX,
    };
    let keys = engine.keys_in_range(&query, core.now.unix_ms);
    let mut keys = keys.map_err(|reason| range::no_index(&reason, &place()))?;
    if keys.iter().map(Vec::len).sum::<usize>() > limits::RANGE_BYTES_MAX {
        return Err(range::TOO_LONG.to_owned());
    }
    keys.retain(|key| !absent.contains_key(key));
    keys.truncate(options.count as usize);
    writer::array_header(out, keys.len());
    keys.iter().for_each(|key| writer::bulk(out, key));
    Ok(())
}
