//! MSETNX in per-key mode: sets several keys if none of them exists.
//!
//! ```text
//! does any exist? ─▶ SETNX, key after key ─▶ 1
//!       └▶ 0             └ another client was first ─▶ read the keys set ─▶ delete them, if unchanged ─▶ 0
//! ```
//!
//! All clients set keys in name order, so of two that want the same keys one gets all. Other clients may see the first
//! keys before the last are set, or before they are rolled back.
//!
//! Invariant: no value of another client is replaced or deleted. Unless the reply is 1 or INDOUBT, none of the values
//! stays.

use std::collections::BTreeMap;

use annulus_engine::Disk;
use annulus_net::resp::{Protocol, reader};
use annulus_object::Database;

use super::{Kind, Step, request_of};
use crate::commands::Args;
use crate::commands::consistency::ClientOptions;
use crate::commands::data::keys::QUIET_EXISTS;
use crate::commands::table::Row;
use crate::commands::unit::{Ran, Unit};
use crate::limits;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{Io, Part};
use crate::shard::routing::dispatch::{Dispatch, DispatchResult, check_keys};

const NO: &[u8] = b":0\r\n";
const YES: &[u8] = b":1\r\n";
const HALF_DONE: &[u8] =
    b"-INDOUBT some keys of this command were written, and could not be deleted again: read before retrying\r\n";

/// A unit of one command, whose key goes behind its name.
fn unit(command: &[u8], name: &[u8], rest: Args<'_>) -> Unit {
    let mut unit = Unit::new(name.to_vec());
    unit.push(&[&[command, name], rest].concat());
    unit
}

impl<D: Disk> Dispatch<'_, D> {
    /// MSETNX.
    pub(super) fn set_new_keys(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let database = self.requester.client.database;
        let keys = args.len() / 2;
        check_keys(database, row, args)?;
        if keys > limits::NEW_KEYS_MAX {
            return Err(format!("ERR {keys} keys in one MSETNX; at most {} are taken", limits::NEW_KEYS_MAX).into());
        }
        self.begin(begin(self.core.jobs.io(), self.reply_as(), database, args), true);
        Ok(())
    }
}

/// The job of a checked command.
pub(super) fn begin(io: Io, reply_as: (Protocol, ClientOptions), database: Database, args: Args<'_>) -> (Kind, Step) {
    // If a key is named twice, the last value counts.
    let pairs = args[1..].chunks(2).map(|pair| (database.name(pair[0]), pair[1].to_vec())).collect();
    (Kind::Job, Step::Job("msetnx", Box::pin(set_all(io, reply_as, pairs))))
}

/// `pairs` has the values by their keys' stored names.
async fn set_all(io: Io, reply_as: (Protocol, ClientOptions), pairs: BTreeMap<Vec<u8>, Vec<u8>>) -> JobResult {
    let run = async |units: Vec<Unit>| {
        if units.is_empty() {
            return Vec::new();
        }
        let mut parts = Vec::new();
        for unit in &units {
            let args = unit.arguments();
            let (core, request) = request_of(&io.view().map, reply_as, &args);
            parts.push(Part::local(core, &request));
        }
        io.send_all(parts).await
    };
    // SETNX checks the first key by itself.
    let looks = pairs.keys().skip(1).map(|name| unit(QUIET_EXISTS[0].name.as_bytes(), name, &[]));
    for reply in run(looks.collect()).await {
        match Ran::of(&reply).last_reply() {
            NO => {}
            YES => return Ok(NO.to_vec()),
            error => return Ok(error.to_vec()),
        }
    }
    for (written, (name, value)) in pairs.iter().enumerate() {
        let replies = run(vec![unit(b"setnx", name, &[value])]).await;
        let reply = Ran::of(&replies[0]).last_reply();
        if reply != YES {
            let is_undone = roll_back(pairs.iter().take(written).collect(), run).await;
            return Ok(if is_undone { reply.to_vec() } else { HALF_DONE.to_vec() });
        }
    }
    Ok(YES.to_vec())
}

/// Deletes the keys that still have the value that was set. Returns whether it has deleted them all.
async fn roll_back(written: Vec<(&Vec<u8>, &Vec<u8>)>, run: impl AsyncFn(Vec<Unit>) -> Vec<ReplyBytes>) -> bool {
    let mut reads: Vec<Unit> = written.iter().map(|(name, _)| unit(b"get", name, &[])).collect();
    reads.iter_mut().for_each(Unit::tell_version);
    let mut deletes = Vec::new();
    for ((name, value), read) in written.iter().zip(run(reads).await) {
        if let Ran::Done { version, replies } = Ran::of(&read)
            && reader::read_bulk(replies[0]) == Some(value)
        {
            let mut delete = unit(b"del", name, &[]);
            delete.expect_version(version);
            deletes.push(delete);
        }
    }
    let replies = run(deletes).await;
    replies.len() == written.len() && replies.iter().all(|reply| Ran::of(reply).last_reply() == YES)
}
