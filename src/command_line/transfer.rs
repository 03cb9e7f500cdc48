//! `annulus import` and `annulus export`: keys from RDB files or a running Redis into a cluster, and into a file.
//!
//! Both are ordinary clients of one node, so quorums, users and keyspaces apply to them.

mod comparison;
mod connection;
mod export;
mod files;
mod import;
mod key_reader;
mod libraries;
mod live;
mod loader;
mod obstacles;
mod old_value;
mod progress;
mod removal;
mod restore;
mod rights;
mod run_choice;
mod siblings;
mod sizes;
mod source;
mod streams;
mod summary;
mod verifier;

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use super::EXIT_FAILED;
use super::admin::{AdminError, ClientFlags};
use crate::commands::glob;
pub use export::Export;
pub use import::Import;

const DATABASES: u64 = 16;
/// An error shows so many bytes of a key.
const KEY_BYTES_SHOWN: usize = 100;
/// The target may have dropped a key or a field that expires within this time, because clocks differ.
const CLOCK_SKEW_MS: i64 = 1000;

/// Why an import or an export has failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The node cannot be reached, or refuses the login.
    #[error(transparent)]
    Node(#[from] AdminError),
    /// A file, a key or the target's content is the cause.
    #[error("{0}")]
    Failed(String),
    /// The report of a verification that has found differences, or of a restore with gaps. It belongs on standard output.
    #[error("{0}")]
    Different(String),
}

impl TransferError {
    /// The process' exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Node(error) => error.exit_code(),
            Self::Failed(_) | Self::Different(_) => EXIT_FAILED,
        }
    }

    /// Adds a line that says in which state the failure leaves the target.
    fn followed_by(self, line: &str) -> Self {
        Self::Failed(format!("{self}\n{line}"))
    }

    fn of_key(key: &[u8], why: &str) -> Self {
        Self::Failed(format!("key {}: {why}", shown(key)))
    }
}

/// The flags that both commands have.
#[derive(Debug, Clone, clap::Args)]
struct CommonFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Only the keys that match this pattern, as in SCAN
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Only the database FROM; its keys go into the database TO
    #[arg(long = "db", value_name = "FROM[:TO]", value_parser = DatabaseChoice::parse)]
    database: Option<DatabaseChoice>,
    /// At most so many keys a second
    #[arg(long, value_name = "KEYS")]
    rate: Option<NonZeroU32>,
    /// Print the result as JSON in one line
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy)]
struct DatabaseChoice {
    from: u64,
    to: u64,
}

impl DatabaseChoice {
    fn parse(text: &str) -> Result<Self, String> {
        let (from, to) = text.split_once(':').unwrap_or((text, text));
        match (from.parse(), to.parse()) {
            (Ok(from), Ok(to @ ..DATABASES)) => Ok(Self { from, to }),
            _ => Err("it has the form FROM or FROM:TO, and the keys go into a database from 0 to 15".to_owned()),
        }
    }
}

impl CommonFlags {
    /// The flags, with those of the environment and the file.
    fn resolved(&self) -> Result<Self, AdminError> {
        Ok(Self { client: self.client.clone().resolve().map_err(AdminError::Usage)?, ..self.clone() })
    }

    /// The database into which the keys of another go; `None` if they are not selected.
    fn target_of(&self, database: u64) -> Option<u64> {
        self.database.map_or(Some(database), |choice| (choice.from == database).then_some(choice.to))
    }

    /// The selected databases that a node has: pairs of the source's number and the target's.
    fn database_pairs(&self) -> Vec<DatabaseChoice> {
        let all = || (0..DATABASES).map(|number| DatabaseChoice { from: number, to: number }).collect();
        self.database.map_or_else(all, |choice| vec![choice])
    }

    fn selects(&self, key: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern.as_bytes(), key))
    }

    /// Function libraries count as the empty key of database 0.
    fn selects_libraries(&self) -> bool {
        self.selects(b"") && self.target_of(0).is_some()
    }

    /// The number of keys in one pipeline. At a low rate, a full one would be a burst.
    fn batch_keys(&self) -> usize {
        const BATCH_KEYS_MAX: usize = 512;
        self.rate.map_or(BATCH_KEYS_MAX, |rate| (rate.get() as usize / 10).clamp(1, BATCH_KEYS_MAX))
    }

    /// Waits until the rate allows the keys that were handled since a time.
    fn pace(&self, began: Instant, keys: u64) {
        if let Some(rate) = self.rate {
            std::thread::sleep((Duration::from_secs(keys) / rate.get()).saturating_sub(began.elapsed()));
        }
    }
}

fn now_ms() -> i64 {
    crate::backup::unix_ms().cast_signed()
}

/// Whether the target may have dropped something with this expiry.
fn may_have_expired(expires_ms: Option<u64>) -> bool {
    expires_ms.is_some_and(|at_ms| at_ms.cast_signed() <= now_ms() + CLOCK_SKEW_MS)
}

/// A key's database and name in 16 bytes. Among 2^32 keys, two are equal with a probability of 2^-65.
fn fingerprint(database: u64, key: &[u8]) -> [u8; 16] {
    let hash = blake3::Hasher::new().update(&database.to_le_bytes()).update(key).finalize();
    *hash.as_bytes().first_chunk().expect("it has 32 bytes")
}

fn shown(key: &[u8]) -> String {
    let rest = if key.len() > KEY_BYTES_SHOWN { "…" } else { "" };
    let key = &key[..key.len().min(KEY_BYTES_SHOWN)];
    str::from_utf8(key).map_or_else(|_| format!("\"{}\"{rest}", key.escape_ascii()), |text| format!("{text:?}{rest}"))
}
