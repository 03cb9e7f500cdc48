//! What a source says about itself: its databases, its functions, and the commands that it has served.

use std::collections::BTreeMap;

use super::Source;
use crate::command_line::transfer::libraries::Libraries;
use crate::command_line::transfer::{CommonFlags, TransferError};
use crate::commands::table::{self, Service};

/// Servers send these commands to each other, so they say nothing about the programs that use the source.
const INTERNAL_COMMANDS: [&str; 4] = ["psync", "replconf", "restore-asking", "sync"];

/// One database of one primary.
pub(in super::super) struct Keyspace {
    pub(in super::super) endpoint: String,
    pub(in super::super) database: u64,
    pub(in super::super) keys: u64,
}

pub(in super::super) struct RefusedCommand {
    pub(in super::super) name: String,
    pub(in super::super) calls: u64,
    pub(in super::super) advice: &'static str,
}

impl Source {
    /// The selected databases that may have keys.
    pub(in super::super) fn keyspaces(&mut self, flags: &CommonFlags) -> Result<Vec<Keyspace>, TransferError> {
        let mut keyspaces = Vec::new();
        for (endpoint, info) in self.info_of_primaries("keyspace")? {
            // Some hosted services list no databases.
            for database in flags.database_pairs().iter().map(|pair| pair.from).filter(|_| info.fields().count() == 0) {
                let keys = match self.connection(&endpoint).count_keys(database) {
                    // A source may have only database 0.
                    Err(_) if database > 0 => break,
                    keys => keys?,
                };
                keyspaces.push(Keyspace { endpoint: endpoint.clone(), database, keys });
            }
            keyspaces.extend(info.fields().filter_map(|(name, counts)| {
                let database = name.strip_prefix("db")?.parse().ok().filter(|from| flags.target_of(*from).is_some())?;
                Some(Keyspace { endpoint: endpoint.clone(), database, keys: count(counts, "keys=")? })
            }));
        }
        Ok(keyspaces)
    }

    /// The function libraries. All primaries of a cluster have the same.
    pub(in super::super) fn libraries(&mut self) -> Result<Libraries, TransferError> {
        let endpoint = self.topology.primaries[0].clone();
        self.connection(&endpoint).libraries()
    }

    /// The commands in the primaries' statistics that this program does not serve, the most frequent first.
    pub(in super::super) fn refused_commands(&mut self) -> Result<Vec<RefusedCommand>, TransferError> {
        let mut totals = BTreeMap::<String, u64>::new();
        for (_, info) in self.info_of_primaries("commandstats")? {
            let calls =
                info.fields().filter_map(|(name, counts)| name.strip_prefix("cmdstat_").zip(count(counts, "calls=")));
            for (name, calls) in calls.filter(|(name, calls)| *calls > 0 && !INTERNAL_COMMANDS.contains(name)) {
                *totals.entry(name.to_owned()).or_default() += calls;
            }
        }
        let refused = |(name, calls): (String, u64)| {
            Some(RefusedCommand { advice: advice_for(&name)?, name: name.replace('|', " ").to_uppercase(), calls })
        };
        let mut commands: Vec<_> = totals.into_iter().filter_map(refused).collect();
        commands.sort_by_key(|command| std::cmp::Reverse(command.calls));
        Ok(commands)
    }
}

/// `None` for a command that is served. A subcommand is named as in `config|get`.
fn advice_for(name: &str) -> Option<&'static str> {
    let mut words = name.split('|').map(str::as_bytes);
    match table::resolve(words.next()?, words.next()).map(|row| row.service) {
        Ok(Service::Served(_)) => None,
        Ok(Service::Refused(refusal)) => Some(refusal.instead),
        Err(_) => Some("it is unknown here"),
    }
}

/// A number in a list such as `keys=1,expires=0`.
fn count(counts: &str, prefix: &str) -> Option<u64> {
    counts.split(',').find_map(|pair| pair.strip_prefix(prefix))?.parse().ok()
}
