//! A client of a running Redis, Valkey or Redis Cluster. It only reads.

mod address;
mod inventory;
mod topology;

use std::collections::{BTreeMap, HashMap};

use annulus_rdb::{Entry, Limits, PayloadError};

use super::connection::{Backoff, Connection};
use super::{TransferError, now_ms};
use crate::backup::spool;
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::AdminError;
pub(super) use address::{Address, SourceFlags};
pub(super) use inventory::RefusedCommand;
pub(super) use topology::Topology;

/// The assumed size of a value if the source refuses MEMORY USAGE.
const UNKNOWN_VALUE_BYTES: usize = 128 << 10;
/// Before Redis 7.0, an expiry is computed from PTTL and this machine's clock.
const PTTL_TOLERANCE_MS: u64 = 1000;

pub(super) struct Source {
    pub(super) address: Address,
    pub(super) topology: Topology,
    connections: HashMap<String, Connection>,
    has_pexpiretime: bool,
}

/// The reply to INFO.
pub(super) struct Info(String);

impl Info {
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.fields().find_map(|(found, value)| (found == name).then_some(value))
    }
}

/// A key that is to be asked for at a server.
#[derive(Clone, Copy)]
struct Routed {
    at: usize,
    /// The key's slot is on its way to that server, which serves it only after ASKING.
    is_asking: bool,
}

impl Source {
    /// Connects and logs in. A failure here is not retried, because it is usually a wrong flag.
    pub(super) fn open(address: &Address) -> Result<Self, TransferError> {
        let topology = Topology::single(&address.endpoint);
        let mut source =
            Self { address: address.clone(), topology, connections: HashMap::new(), has_pexpiretime: true };
        let info = source.info_once(&address.endpoint, "server").map_err(source_error)?;
        let major = info.field("redis_version").and_then(|version| version.split('.').next()?.parse::<u32>().ok());
        source.has_pexpiretime = major.is_none_or(|major| major >= 7);
        if info.field("redis_mode").or(info.field("server_mode")) == Some("sentinel") {
            return Err(TransferError::Failed(format!("{} is a Sentinel: name the primary", address.endpoint)));
        }
        source.check_replica()?;
        source.refresh_topology()?;
        if let Err(error) = source.text_once(&address.endpoint, &address::NO_TOUCH) {
            eprintln!("annulus: the import's reads count as uses for the source's LRU or LFU eviction: {error}");
        }
        Ok(source)
    }

    /// A second client of the same servers.
    pub(super) fn duplicate(&self) -> Self {
        Self { address: self.address.clone(), topology: self.topology.clone(), connections: HashMap::new(), ..*self }
    }

    /// By how much two readings of one expiry may differ.
    pub(super) fn expiry_tolerance_ms(&self) -> u64 {
        if self.has_pexpiretime { 0 } else { PTTL_TOLERANCE_MS }
    }

    pub(super) fn connection(&mut self, endpoint: &str) -> &mut Connection {
        let connect = || Connection::lazy(endpoint, self.address.login.clone());
        self.connections.entry(endpoint.to_owned()).or_insert_with(connect)
    }

    /// Sends a command once, and takes its reply as text.
    fn text_once(&mut self, endpoint: &str, words: &[&[u8]]) -> Result<String, AdminError> {
        match self.connection(endpoint).send_once(0, &Pipeline::of(words))?.remove(0) {
            Reply::Bytes(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            reply => {
                Err(AdminError::Refused(format!("{} ({} at {endpoint})", reply.describe(), words[0].escape_ascii())))
            }
        }
    }

    pub(super) fn info_once(&mut self, endpoint: &str, section: &str) -> Result<Info, AdminError> {
        self.text_once(endpoint, &[b"INFO", section.as_bytes()]).map(Info)
    }

    /// One section of INFO from each primary, with its endpoint.
    pub(super) fn info_of_primaries(&mut self, section: &str) -> Result<Vec<(String, Info)>, TransferError> {
        let mut backoff = Backoff::new();
        loop {
            let primaries = self.topology.primaries.clone();
            let ask = |endpoint: String| self.info_once(&endpoint, section).map(|info| (endpoint, info));
            match primaries.into_iter().map(ask).collect() {
                Ok(infos) => return Ok(infos),
                Err(error) => self.recover(error, &mut backoff)?,
            }
        }
    }

    /// Prepares the next attempt after a failure, which may be the beginning of a failover.
    pub(super) fn recover(&mut self, error: AdminError, backoff: &mut Backoff) -> Result<(), TransferError> {
        wait_after(error, backoff)?;
        self.refresh_topology()
    }

    /// Sends one command for each key to the primary that has the key, following MOVED and ASK.
    fn ask_each(&mut self, database: u64, command: &[&[u8]], keys: &[&[u8]]) -> Result<Vec<Reply>, TransferError> {
        /// A slot that moves sends a key on twice: MOVED, and then ASK.
        const HOPS_MAX: usize = 3;
        let (mut replies, mut backoff): (Vec<Option<Reply>>, _) = (keys.iter().map(|_| None).collect(), Backoff::new());
        loop {
            let mut routes = BTreeMap::<String, Vec<Routed>>::new();
            for at in (0..keys.len()).filter(|at| replies[*at].is_none()) {
                routes
                    .entry(self.topology.primary_of(keys[at]).to_owned())
                    .or_default()
                    .push(Routed { at, is_asking: false });
            }
            let mut failure = None;
            for hop in 1..=HOPS_MAX {
                for (endpoint, routed) in std::mem::take(&mut routes) {
                    let answered = self.ask_at(&endpoint, database, command, keys, &routed);
                    for (at, reply) in answered.unwrap_or_else(|error| {
                        failure = Some(error);
                        Vec::new()
                    }) {
                        match self.topology.redirection(&reply, &endpoint) {
                            Some((next, is_asking)) if hop < HOPS_MAX => {
                                routes.entry(next).or_default().push(Routed { at, is_asking })
                            }
                            None if reply.transient_error().is_none() => replies[at] = Some(reply),
                            _ => failure = Some(AdminError::Refused(reply.describe().to_owned())),
                        }
                    }
                }
            }
            match failure {
                Some(error) => self.recover(error, &mut backoff)?,
                None => return Ok(replies.into_iter().map(|reply| reply.expect("no key has failed")).collect()),
            }
        }
    }

    /// Returns the replies with the positions of their keys.
    fn ask_at(
        &mut self,
        endpoint: &str,
        database: u64,
        command: &[&[u8]],
        keys: &[&[u8]],
        routed: &[Routed],
    ) -> Result<Vec<(usize, Reply)>, AdminError> {
        let (mut pipeline, mut positions) = (Pipeline::default(), Vec::new());
        for Routed { at, is_asking } in routed {
            if *is_asking {
                pipeline.push(&[b"ASKING"]);
                positions.push(None);
            }
            pipeline.push(&[command, &[keys[*at]]].concat());
            positions.push(Some(*at));
        }
        let replies = self.connection(endpoint).send_once(database, &pipeline)?;
        Ok(positions.into_iter().zip(replies).filter_map(|(at, reply)| Some((at?, reply))).collect())
    }

    /// The approximate bytes of each key's value.
    pub(super) fn sizes(&mut self, database: u64, keys: &[&[u8]]) -> Result<Vec<usize>, TransferError> {
        let size = |reply| match reply {
            Reply::Integer(bytes) => usize::try_from(bytes).unwrap_or(0),
            Reply::Null => 0,
            _ => UNKNOWN_VALUE_BYTES,
        };
        Ok(self.ask_each(database, &[b"MEMORY", b"USAGE"], keys)?.into_iter().map(size).collect())
    }

    /// Whether each key certainly exists.
    pub(super) fn has(&mut self, database: u64, keys: &[&[u8]]) -> Result<Vec<bool>, TransferError> {
        Ok(self.ask_each(database, &[b"EXISTS"], keys)?.into_iter().map(|reply| reply == Reply::Integer(1)).collect())
    }

    /// Reads each key; `None` if it does not exist. A value and its expiry are not read at one moment, so a key that
    /// changes meanwhile must be read again.
    pub(super) fn read(
        &mut self,
        database: u64,
        keys: &[&[u8]],
        limits: Limits,
    ) -> Result<Vec<Option<Entry>>, TransferError> {
        let payloads = self.ask_each(database, &[b"DUMP"], keys)?;
        let expiries =
            self.ask_each(database, &[if self.has_pexpiretime { &b"PEXPIRETIME"[..] } else { b"PTTL" }], keys)?;
        let base_ms = if self.has_pexpiretime { 0 } else { now_ms() };
        let entry = |(key, replies): (&&[u8], (Reply, Reply))| match replies {
            (Reply::Error(text), _) if is_unknown_database(&text) => Ok(None),
            (Reply::Null, Reply::Integer(_)) | (Reply::Bytes(_), Reply::Integer(-2)) => Ok(None),
            (Reply::Bytes(payload), Reply::Integer(expiry)) => {
                let restored = annulus_rdb::restore_with_spool(&payload, limits, &spool());
                let value = match restored.map_err(|error| TransferError::of_key(key, &error.to_string()))? {
                    Ok(value) => Ok(value),
                    Err(PayloadError::Unsupported(kind)) => Err(kind),
                    Err(error) => {
                        let why = format!("{error}: the import reads Redis up to 8.8 and Valkey up to 9.1");
                        return Err(TransferError::of_key(key, &why));
                    }
                };
                let expires_ms = (expiry >= 0).then(|| base_ms.saturating_add(expiry));
                Ok(Some(Entry { database, key: key.to_vec(), expires_ms, value }))
            }
            (reply @ Reply::Error(_), _) | (_, reply) => {
                Err(TransferError::of_key(key, &format!("the source answers: {}", reply.describe())))
            }
        };
        keys.iter().zip(payloads.into_iter().zip(expiries)).map(entry).collect()
    }
}

/// Whether an error refuses the SELECT of a database that the source does not have.
fn is_unknown_database(error: &str) -> bool {
    ["ERR DB index is out of range", "ERR SELECT is not allowed in cluster mode"]
        .iter()
        .any(|text| error.starts_with(text))
}

/// Pauses after a failure that may pass, and returns any other.
pub(super) fn wait_after(error: AdminError, backoff: &mut Backoff) -> Result<(), TransferError> {
    if error.is_denial() || matches!(&error, AdminError::Refused(text) if text.starts_with("ERR")) {
        return Err(source_error(error));
    }
    backoff.wait(&source_error(error).to_string())
}

/// Words an error so that it is not taken for the target's.
fn source_error(error: AdminError) -> TransferError {
    TransferError::Failed(match error {
        AdminError::Password(text) => format!(
            "the source: {text} (give its password with --source-password-file or in {}, and a user as redis://USER@HOST)",
            address::PASSWORD_VARIABLE
        ),
        error @ AdminError::Connect { .. } if error.to_string().contains("certificate") => {
            format!("the source: {error} (--source-legacy-tls accepts the certificates that redis-cli does)")
        }
        error => format!("the source: {error}"),
    })
}
