//! KEYS for a script, on its transaction's coordinator: over all cores or the whole cluster, and without a session.
//!
//! Invariant: each listing ends once, at its deadline at the latest.

use std::collections::{BTreeMap, VecDeque};

use annulus_net::resp::{Protocol, reader};
use annulus_object::Database;

use super::Routing;
use super::gather::Gather;
use super::listing::{Listing, Query, Span};
use crate::commands::consistency::ClientOptions;
use crate::commands::table::{self, Gather as GatherKind};
use crate::limits;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;

const TIMEOUT_US: u64 = 60_000_000;
const TIMED_OUT: &[u8] =
    b"-BUSY the script's keys were not listed in time; nothing was changed: send it again later\r\n";
/// The size of the listed keys in RESP.
const BYTES_MAX: usize = 16 << 20;
const TOO_MANY: &[u8] =
    b"-ERR the keys that the script lists exceed 16 MiB; nothing was changed: use a narrower pattern\r\n";

/// The keys, or an error reply.
type Listed = Result<Vec<Vec<u8>>, Vec<u8>>;

#[derive(Default)]
pub(in crate::shard) struct ScriptListings {
    /// The token and the deadline of each, by the index of its gather.
    running: BTreeMap<u32, (u64, u64)>,
    pub(in crate::shard) ended: VecDeque<(u64, Listed)>,
}

impl ScriptListings {
    /// Takes a complete gather that has no destination.
    pub(in crate::shard) fn on_gathered(&mut self, index: u32, gather: &Gather) {
        let Some((token, _)) = self.running.remove(&index) else { return };
        let mut reply = Vec::new();
        gather.finish(&mut reply);
        let listed = match reader::array_items(&reply) {
            _ if reply.len() > BYTES_MAX => Err(TOO_MANY.to_vec()),
            Some(keys) => Ok(keys.filter_map(reader::read_bulk).map(<[u8]>::to_vec).collect()),
            None => Err(reply.clone()),
        };
        self.ended.push_back((token, listed));
    }

    pub(in crate::shard) fn expire(&mut self, now_us: u64) {
        let expired = self.running.extract_if(.., |_, (_, deadline_us)| *deadline_us <= now_us);
        self.ended.extend(expired.map(|(_, (token, _))| (token, Err(TIMED_OUT.to_vec()))));
    }
}

impl Routing {
    pub(in crate::shard) fn list_for_script(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        token: u64,
        database: Database,
        pattern: Vec<u8>,
    ) {
        let (protocol, asker) = (Protocol::Resp2, ClientOptions::internal());
        if core.cluster.is_standalone() {
            let gather = self.gather_keys(core, token, core.map.cores().into());
            let args: [&[u8]; 2] = [b"KEYS", &pattern];
            let row = table::lookup(args[0]).expect("KEYS has a row");
            let request = Request::new(row, (protocol, asker), database, 0, &args);
            for target in 0..core.map.cores() {
                self.run_on(core, target, &request, ReplyTo::Gather { gather, part: target.into() });
            }
            return;
        }
        let most = limits::REMOTE_COMMAND_BYTES_MAX - "KEYS".len();
        let listing = if pattern.len() > most {
            Err(format!("ERR the pattern has {} bytes; at most {most} go to other nodes", pattern.len()))
        } else {
            let query = Query { protocol, asker, database, pattern: Some(pattern), of_type: None };
            Listing::new(core, query, Span::All, (0..).take(core.map.partitions() as usize))
        };
        match listing.and_then(|listing| self.admit(listing)) {
            Ok(listing) => {
                let gather = self.gather_keys(core, token, 1);
                self.begin_listing(core, links, listing, ReplyTo::Gather { gather, part: 0 });
            }
            Err(text) => self.script_listings.ended.push_back((token, Err(format!("-{text}\r\n").into_bytes()))),
        }
    }

    fn gather_keys(&mut self, core: &Core, token: u64, parts: usize) -> u32 {
        let to = (ReplyTo::Nobody, Protocol::Resp2);
        let gather = self.gathers.insert(Gather::new(GatherKind::Concat, to, (parts, false), 0));
        self.script_listings.running.insert(gather, (token, core.now_us() + TIMEOUT_US));
        gather
    }
}
