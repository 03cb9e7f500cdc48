//! Saves the value of a key that an import has to delete before it can write the new one in parts.
//!
//! The value stays in memory, so that it can be written back after a failure. It also goes into an RDB file, for the case
//! that the target or this program does not get that far.

use std::io::{self, BufWriter, Write};

use annulus_rdb::{Family, Writer};
use tempfile::NamedTempFile;

use super::connection::Connection;
use super::loader::Record;
use super::{TransferError, key_reader, shown};

/// Parts of the errors with which a node says that it has lost some of a key's data.
const DAMAGE: [&str; 4] =
    ["the collection has lost pages", "the collection is damaged", "reading the value failed", "cannot read a record"];

/// Dropping it removes the file.
pub(super) struct OldValue {
    /// Only a string can have several. The first is the one that GET shows, and the only one in the file.
    pub(super) siblings: Vec<Record>,
    file: io::Result<NamedTempFile>,
}

impl OldValue {
    /// Returns `None` if the key is gone or damaged. A restore has to replace a collection that has lost pages.
    pub(super) fn save(connection: &mut Connection, database: u64, key: &[u8]) -> Result<Option<Self>, TransferError> {
        let siblings = match key_reader::read(connection, database, key) {
            Ok(siblings) if siblings.is_empty() => return Ok(None),
            Ok(siblings) => siblings,
            Err(error) if DAMAGE.iter().any(|damage| error.to_string().contains(damage)) => {
                eprintln!("annulus: a damaged key is replaced without a copy: {error}");
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let file = write_file(&siblings[0]);
        let place = match &file {
            Ok(file) => format!("in {}", file.path().display()),
            Err(error) => format!("only in memory, because TMPDIR takes no file: {error}"),
        };
        eprintln!("annulus: the key {} is replaced in parts; meanwhile its old value is {place}", shown(key));
        Ok(Some(Self { siblings, file }))
    }

    /// Leaves the file in its place, and returns a sentence that says how to use it.
    pub(super) fn keep_file(self) -> String {
        let expiry = match self.siblings[0].expires_ms {
            Some(_) => "",
            None => " If its keyspace has a ttl, PERSIST the key afterwards.",
        };
        match self.file.and_then(|file| Ok(file.keep()?.1)) {
            Ok(path) => format!("`annulus import {} --replace` brings it back.{expiry}", path.display()),
            Err(error) => format!("No file has it: {error}"),
        }
    }
}

fn write_file(record: &Record) -> io::Result<NamedTempFile> {
    let file = tempfile::Builder::new().prefix("annulus-old-value-").suffix(".rdb").tempfile()?;
    let mut writer = Writer::for_family(BufWriter::new(file.as_file()), Family::Redis)?;
    writer.write_entry(record.database, &record.key, record.expires_ms, &record.value)?;
    writer.finish()?.flush()?;
    file.as_file().sync_all()?;
    Ok(file)
}
