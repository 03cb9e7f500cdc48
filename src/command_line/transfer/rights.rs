//! Checks the rights of the target's user, in a dry run and before a key is deleted to be written in parts.
//!
//! A node checks a user's rules before a command's arguments. So a malformed command gets `NOPERM` or another error, and
//! changes nothing. ACL DRYRUN would need the rights of an administrator.

use std::collections::BTreeSet;

use annulus_engine::format::record::KEY_BYTES_MAX;
use annulus_rdb::Value;

use super::connection::Connection;
use super::loader::{self, BATCH_BYTES, Record};
use super::summary::Tally;
use super::{CommonFlags, TransferError};
use crate::client::{Pipeline, Reply};
use crate::commands::table;

const BATCH_KEYS: usize = 512;

pub(super) struct RightsCheck {
    connection: Connection,
    /// Whether the import reads the keys back.
    compares: bool,
    part_bytes: usize,
    /// A SET with a syntax error for each of some keys.
    probes: Pipeline,
    /// The further commands on keys that the import needs.
    pub(super) commands: BTreeSet<&'static [u8]>,
    databases: BTreeSet<u64>,
    denied: Tally,
    failure: Option<TransferError>,
}

fn denial(reply: &Reply) -> Option<&str> {
    reply.describe().strip_prefix("NOPERM ")
}

/// The refusals of those commands on keys that the user may not run at all.
pub(super) fn denials_of_commands(
    connection: &mut Connection,
    database: u64,
    names: impl IntoIterator<Item = &'static [u8]>,
) -> Result<Vec<Reply>, TransferError> {
    let too_long = vec![b'x'; KEY_BYTES_MAX + 1];
    let mut commands = Pipeline::default();
    for name in names {
        let mut words = vec![name, &too_long];
        words.resize(table::lookup(name).expect("it has a row").arity.unsigned_abs().into(), b"0");
        commands.push(&words);
    }
    let mut replies = connection.send(database, &commands)?;
    replies.retain(|reply| denial(reply).is_some_and(|text| text.ends_with("command")));
    Ok(replies)
}

impl RightsCheck {
    /// `None` if the user may do everything.
    pub(super) fn open(
        flags: &CommonFlags,
        value_bytes_max: usize,
        compares: bool,
    ) -> Result<Option<Self>, TransferError> {
        let mut connection = Connection::open(flags)?;
        if let Reply::Bytes(name) = connection.ask(0, &[b"ACL", b"WHOAMI"])? {
            let user = connection.ask(0, &[b"ACL", b"GETUSER", &name])?;
            let has = |field, rule: &str| user.field(field) == Some(&Reply::Bytes(rule.into()));
            if has("commands", "+@all") && has("keys", "~*") {
                return Ok(None);
            }
        }
        let (probes, commands, databases, denied, failure) = Default::default();
        let part_bytes = loader::part_bytes(value_bytes_max);
        Ok(Some(Self { connection, compares, part_bytes, probes, commands, databases, denied, failure }))
    }

    pub(super) fn add(&mut self, Record { database, key, value, .. }: &Record) {
        self.databases.insert(*database);
        match value {
            Value::String(_) => {}
            _ if loader::is_large(value, self.part_bytes) => {
                let (add, count) = loader::commands_of(value);
                self.commands.extend([b"DEL", add, count, b"PEXPIREAT"]);
                self.commands.extend(matches!(value, Value::ExpiringHash(_)).then_some(&b"RESTORE"[..]));
            }
            _ => _ = self.commands.insert(b"RESTORE"),
        }
        if self.compares {
            self.commands.extend([super::comparison::read_command(value), b"PEXPIRETIME"]);
            self.commands.extend(matches!(value, Value::ExpiringHash(_)).then_some(&b"HPEXPIRETIME"[..]));
            self.commands.extend((!matches!(value, Value::String(_))).then(|| loader::commands_of(value).1));
        }
        self.probes.push(&[b"SET", key, b"", if self.compares { b"GET" } else { b"DRY-RUN" }, b"DRY-RUN"]);
        if self.probes.len() >= BATCH_KEYS || self.probes.size() >= BATCH_BYTES {
            self.send_probes();
        }
    }

    fn send_probes(&mut self) {
        let probes = std::mem::take(&mut self.probes);
        match self.failure.take().map_or_else(|| self.connection.send(0, &probes), Err) {
            Ok(replies) => {
                let denials = replies.iter().enumerate().filter_map(|(at, reply)| Some((at, denial(reply)?)));
                denials.for_each(|(at, text)| self.denied.add(text, &probes.key(at)));
            }
            Err(error) => self.failure = Some(error),
        }
    }

    /// Fails if a right is missing. `further` has malformed forms of the commands that the source needs beside its keys.
    pub(super) fn finish(&mut self, further: &Pipeline) -> Result<(), TransferError> {
        self.send_probes();
        self.failure.take().map_or(Ok(()), Err)?;
        let mut replies = denials_of_commands(&mut self.connection, 0, self.commands.iter().copied())?;
        replies.extend(self.connection.send(0, further)?);
        for database in &self.databases {
            replies.push(self.connection.ask(*database, &[b"HELLO"])?);
        }
        replies.iter().filter_map(denial).for_each(|text| self.denied.add(text, b""));
        match self.denied.is_empty() {
            true => Ok(()),
            false => Err(TransferError::Failed(format!("the target's user lacks rights:{}", self.denied.lines()))),
        }
    }
}
