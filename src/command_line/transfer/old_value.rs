//! Saves the value of a key that an import has to delete before it can write the new one in parts.
//!
//! The value stays in memory, so that it can be written back after a failure. It also goes into an RDB file, for the case
//! that the target or this program does not get that far. It is read in parts, so only this program's memory limits its size.

use std::io::{self, BufWriter, Write};

use annulus_rdb::{Family, Value, Writer};
use tempfile::NamedTempFile;

use super::connection::{Connection, ScanPage};
use super::loader::{self, Record};
use super::{TransferError, shown, streams};
use crate::client::Reply;

/// One command reads so many elements, or fewer if they are too large for that.
const PART_ELEMENTS_MAX: usize = 256;

/// A field and its value, or a member and its score.
type Pair = (Vec<u8>, Vec<u8>);

/// Dropping it removes the file.
pub(super) struct OldValue {
    /// Only a string can have several. The first is the one that GET shows, and the only one in the file.
    pub(super) siblings: Vec<Record>,
    file: io::Result<NamedTempFile>,
}

impl OldValue {
    /// Returns `None` if the key is gone or damaged. A restore has to replace a collection that has lost pages.
    pub(super) fn save(connection: &mut Connection, database: u64, key: &[u8]) -> Result<Option<Self>, TransferError> {
        let mut reader = KeyReader { connection, database, key, part_elements: PART_ELEMENTS_MAX };
        let siblings = match reader.siblings() {
            Ok(siblings) => siblings,
            Err(Unread::Gone) => return Ok(None),
            Err(Unread::Refused(why)) if why.contains("NOPERM") => return Err(TransferError::of_key(key, &why)),
            Err(Unread::Refused(why)) => {
                eprintln!("annulus: the key {} cannot be read, and is replaced without a copy: {why}", shown(key));
                return Ok(None);
            }
            Err(Unread::Failed(error)) => return Err(error),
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

/// Why a key was not read.
enum Unread {
    Gone,
    Refused(String),
    Failed(TransferError),
}

impl Unread {
    fn unexpected_reply() -> Self {
        Self::Refused("the node's reply has an unexpected form".to_owned())
    }
}

struct KeyReader<'a> {
    connection: &'a mut Connection,
    database: u64,
    key: &'a [u8],
    part_elements: usize,
}

impl KeyReader<'_> {
    fn siblings(&mut self) -> Result<Vec<Record>, Unread> {
        let values = match &self.ask(b"TYPE", &[])?.into_bytes().unwrap_or_default()[..] {
            b"none" => return Err(Unread::Gone),
            b"string" => self.strings()?,
            b"list" => vec![Value::List(self.list()?)],
            b"set" => vec![Value::Set(self.scan(b"SSCAN")?)],
            b"hash" => vec![self.hash()?],
            b"zset" => vec![self.sorted_set()?],
            b"stream" => vec![self.stream()?],
            _ => return Err(Unread::unexpected_reply()),
        };
        if values.iter().flat_map(loader::element_sizes).next().is_none() {
            return Err(Unread::Gone);
        }
        let Reply::Integer(expiry @ -1..) = self.ask(b"PEXPIRETIME", &[])? else { return Err(Unread::Gone) };
        let expires_ms = if expiry < 0 { None } else { Some(expiry) };
        let record = |value| Record { database: self.database, key: self.key.to_vec(), expires_ms, value };
        Ok(values.into_iter().map(record).collect())
    }

    fn ask(&mut self, command: &[u8], arguments: &[&[u8]]) -> Result<Reply, Unread> {
        let words = [&[command, self.key], arguments].concat();
        match self.connection.ask(self.database, &words).map_err(Unread::Failed)? {
            Reply::Error(why) => Err(Unread::Refused(why)),
            reply => Ok(reply),
        }
    }

    /// Asks for fewer elements until the node takes the command. `arguments` gets their number.
    fn ask_part(&mut self, command: &[u8], arguments: impl Fn(usize) -> Vec<Vec<u8>>) -> Result<Reply, Unread> {
        loop {
            let arguments = arguments(self.part_elements);
            match self.ask(command, &Vec::from_iter(arguments.iter().map(Vec::as_slice))) {
                Err(Unread::Refused(why)) if why.contains("fewer elements") && self.part_elements > 1 => {
                    self.part_elements /= 2;
                }
                result => return result,
            }
        }
    }

    fn strings(&mut self) -> Result<Vec<Value>, Unread> {
        let context_and_values = self.ask(b"DYN.GET", &[])?.into_strings().ok_or_else(Unread::unexpected_reply)?;
        Ok(context_and_values.into_iter().skip(1).map(Value::String).collect())
    }

    /// Each part begins with the last element of the one before. That shows whether a client has shifted the indexes.
    fn list(&mut self) -> Result<Vec<Vec<u8>>, Unread> {
        let mut elements = Vec::new();
        loop {
            let overlap = elements.pop();
            let first = elements.len();
            let range = |count| [first, first + count].map(|index| index.to_string().into_bytes()).into();
            let part = self.ask_part(b"LRANGE", range)?.into_strings().ok_or_else(Unread::unexpected_reply)?;
            if overlap.is_some_and(|overlap| part.first() != Some(&overlap)) {
                let why = "clients change this list, which is too large to be replaced at once: stop them first";
                return Err(Unread::Failed(TransferError::of_key(self.key, why)));
            }
            let is_last = part.len() <= self.part_elements;
            elements.extend(part);
            if is_last {
                return Ok(elements);
            }
        }
    }

    /// All strings that a scan returns. A node returns each element once.
    fn scan(&mut self, command: &[u8]) -> Result<Vec<Vec<u8>>, Unread> {
        let mut strings = Vec::new();
        let mut next = Some(ScanPage::FIRST_CURSOR.to_vec());
        while let Some(cursor) = next {
            let arguments = |count: usize| vec![cursor.clone(), b"COUNT".to_vec(), count.to_string().into_bytes()];
            let page = ScanPage::of(self.ask_part(command, arguments)?).map_err(Unread::Failed)?;
            strings.extend(page.keys);
            next = page.next;
        }
        Ok(strings)
    }

    fn scan_pairs(&mut self, command: &[u8]) -> Result<Vec<Pair>, Unread> {
        let mut strings = self.scan(command)?.into_iter();
        Ok(std::iter::from_fn(|| strings.next().zip(strings.next())).collect())
    }

    fn hash(&mut self) -> Result<Value, Unread> {
        let pairs = self.scan_pairs(b"HSCAN")?;
        let mut expiries = Vec::new();
        for part in pairs.chunks(self.part_elements) {
            let count = part.len().to_string();
            let mut arguments: Vec<&[u8]> = vec![b"FIELDS", count.as_bytes()];
            arguments.extend(part.iter().map(|(field, _)| &field[..]));
            match self.ask(b"HPEXPIRETIME", &arguments)? {
                Reply::Array(items) if items.len() == part.len() => expiries.extend(items),
                _ => return Err(Unread::unexpected_reply()),
            }
        }
        let with_expiry = |((field, value), expiry)| match expiry {
            Reply::Integer(-1) => Some((field, value, None)),
            Reply::Integer(at_ms @ 0..) => Some((field, value, Some(at_ms.cast_unsigned()))),
            // The field has expired since the scan.
            _ => None,
        };
        Ok(Value::of_fields(pairs.into_iter().zip(expiries).filter_map(with_expiry).collect()))
    }

    fn sorted_set(&mut self) -> Result<Value, Unread> {
        let scored = |(member, score): Pair| Some((member, str::from_utf8(&score).ok()?.parse().ok()?));
        let members: Option<Vec<_>> = self.scan_pairs(b"ZSCAN")?.into_iter().map(scored).collect();
        members.map(Value::SortedSet).ok_or_else(Unread::unexpected_reply)
    }

    fn stream(&mut self) -> Result<Value, Unread> {
        let first = self.ask(b"DYN.XDUMP", &[])?;
        match streams::read(self.connection, self.database, self.key, false, first) {
            Ok(Some(stream)) => Ok(Value::Stream(Box::new(stream))),
            Ok(None) => Err(Unread::Gone),
            // A later part may be the one that has lost its page.
            Err(error) if error.to_string().contains(": ERR ") => Err(Unread::Refused(error.to_string())),
            Err(error) => Err(Unread::Failed(error)),
        }
    }
}
