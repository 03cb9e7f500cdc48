//! A walk with SCAN over the keys of the source, and then over those that only the target has.

use super::{Key, RunningServer};
use crate::command_line::admin::AdminError;
use crate::command_line::transfer::connection::{Backoff, ScanPage};
use crate::command_line::transfer::{DatabaseChoice, TransferError};

/// The work for a key of the source. For a key of the target, the source is only asked whether it exists.
const SOURCE_KEY_WORK: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Source,
    Both,
}

enum Leg {
    Source { endpoint: String, database: u64 },
    Target(DatabaseChoice),
}

pub(super) struct Walk {
    /// The databases that are left, in reverse order.
    legs: Vec<Leg>,
    cursor: Vec<u8>,
    /// The source's keys that SCAN has returned.
    pub(super) keys: u64,
    /// The work that is done, and an estimate of all of it. A key of the target counts 1.
    pub(super) done: u64,
    pub(super) total: u64,
}

impl Walk {
    pub(super) fn begin(server: &mut RunningServer<'_>, scope: Scope) -> Result<Self, TransferError> {
        let (mut legs, mut total) = (Vec::new(), 0);
        for pair in server.filter.flags.database_pairs().into_iter().filter(|_| scope == Scope::Both) {
            total += server.target.count_keys(pair.to)?;
            legs.push(Leg::Target(pair));
        }
        for keyspace in server.source.keyspaces(server.filter.flags)? {
            total += keyspace.keys * SOURCE_KEY_WORK;
            legs.push(Leg::Source { endpoint: keyspace.endpoint, database: keyspace.database });
        }
        Ok(Self { legs, cursor: ScanPage::FIRST_CURSOR.to_vec(), keys: 0, done: 0, total })
    }

    /// The next keys, of one database; `None` at the end. They may be none, and may have been returned before.
    pub(super) fn next_keys(&mut self, server: &mut RunningServer<'_>) -> Result<Option<Vec<Key>>, TransferError> {
        let mut keys = Vec::new();
        // A pattern that matches few keys must not keep the caller from its other work.
        for _ in 0..super::copier::COPIERS {
            let (database, page) = match self.legs.last() {
                None => return Ok(None),
                Some(Leg::Source { endpoint, database }) => {
                    let page = scan_source(server, endpoint, *database, &self.cursor)?;
                    self.keys += page.keys.len() as u64;
                    self.done += page.keys.len() as u64 * SOURCE_KEY_WORK;
                    (*database, page)
                }
                Some(Leg::Target(pair)) => {
                    let mut page = server.target.scan(server.filter.flags, pair.to, &self.cursor)?;
                    self.done += page.keys.len() as u64;
                    let names: Vec<&[u8]> = page.keys.iter().map(Vec::as_slice).collect();
                    let mut exist = server.source.has(pair.from, &names)?.into_iter();
                    page.keys.retain(|_| exist.next() == Some(false));
                    (pair.from, page)
                }
            };
            keys.extend(page.keys.into_iter().map(|name| Key { database, name }));
            let has_ended = page.next.is_none() && self.legs.pop().is_some();
            self.cursor = page.next.unwrap_or_else(|| ScanPage::FIRST_CURSOR.to_vec());
            if has_ended || keys.len() >= server.copiers.round_keys() {
                break;
            }
        }
        Ok(Some(keys))
    }

    /// Whether the next keys are some that only the target has.
    pub(super) fn is_in_target(&self) -> bool {
        matches!(self.legs.last(), Some(Leg::Target(_)))
    }
}

/// Ends the leg of a server that is no primary any more: the caller sees that the topology has changed.
fn scan_source(
    server: &mut RunningServer<'_>,
    endpoint: &str,
    database: u64,
    mut cursor: &[u8],
) -> Result<ScanPage, TransferError> {
    let mut backoff = Backoff::new();
    while server.source.topology.primaries.iter().any(|primary| primary == endpoint) {
        let command = ScanPage::command(server.filter.flags, cursor);
        let failure =
            match server.source.connection(endpoint).send_once(database, &command).map(|mut replies| replies.remove(0))
            {
                Ok(reply) if reply.transient_error().is_some() => AdminError::Refused(reply.describe().to_owned()),
                Ok(reply) => {
                    return ScanPage::of(reply).map_err(|error| TransferError::Failed(format!("the source: {error}")));
                }
                Err(error) => {
                    // A server that has restarted orders its keys differently.
                    cursor = ScanPage::FIRST_CURSOR;
                    error
                }
            };
        server.source.recover(failure, &mut backoff)?;
    }
    Ok(ScanPage { next: None, keys: Vec::new() })
}
