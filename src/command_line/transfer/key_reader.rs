//! Reads a key of a node in parts, so that only this program's memory limits its size.

use annulus_rdb::Value;

use super::connection::{Connection, ScanPage};
use super::loader::{self, Record};
use super::{TransferError, streams};
use crate::client::Reply;

/// One command reads so many elements, or fewer if they are too large for that.
const PART_ELEMENTS_MAX: usize = 256;

/// A key's values, from the one that GET shows on; none if the key is absent. Only a string can have several.
pub(super) fn read(connection: &mut Connection, database: u64, key: &[u8]) -> Result<Vec<Record>, TransferError> {
    KeyReader { connection, database, key, part_elements: PART_ELEMENTS_MAX }.siblings()
}

/// The fields and values, or the members and scores, that alternate in a reply.
pub(super) fn pairs(strings: Vec<Vec<u8>>) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let mut strings = strings.into_iter();
    std::iter::from_fn(move || strings.next().zip(strings.next()))
}

/// The sorted set of such a reply; `None` if a score is no number.
pub(super) fn sorted_set(strings: Vec<Vec<u8>>) -> Option<Value> {
    let scored = |(member, score): (Vec<u8>, Vec<u8>)| Some((member, str::from_utf8(&score).ok()?.parse().ok()?));
    pairs(strings).map(scored).collect::<Option<_>>().map(Value::SortedSet)
}

struct KeyReader<'a> {
    connection: &'a mut Connection,
    database: u64,
    key: &'a [u8],
    part_elements: usize,
}

impl KeyReader<'_> {
    fn siblings(&mut self) -> Result<Vec<Record>, TransferError> {
        let values = match &self.ask(b"TYPE", &[])?.into_bytes().unwrap_or_default()[..] {
            b"none" => return Ok(Vec::new()),
            b"string" => self.strings()?,
            b"list" => vec![Value::List(self.list()?)],
            b"set" => vec![Value::Set(self.scan(b"SSCAN")?)],
            b"hash" => vec![self.hash()?],
            b"zset" => vec![sorted_set(self.scan(b"ZSCAN")?).ok_or_else(|| self.unexpected_reply())?],
            b"stream" => Vec::from_iter(self.stream()?),
            _ => return Err(self.unexpected_reply()),
        };
        if values.iter().flat_map(loader::element_sizes).next().is_none() {
            return Ok(Vec::new());
        }
        let Reply::Integer(expiry @ -1..) = self.ask(b"PEXPIRETIME", &[])? else { return Ok(Vec::new()) };
        let expires_ms = if expiry < 0 { None } else { Some(expiry) };
        let record = |value| Record { database: self.database, key: self.key.to_vec(), expires_ms, value };
        Ok(values.into_iter().map(record).collect())
    }

    fn ask(&mut self, command: &[u8], arguments: &[&[u8]]) -> Result<Reply, TransferError> {
        let words = [&[command, self.key], arguments].concat();
        match self.connection.ask(self.database, &words)? {
            Reply::Error(why) => Err(TransferError::of_key(self.key, &why)),
            reply => Ok(reply),
        }
    }

    /// Asks for fewer elements until the node takes the command. `arguments` gets their number.
    fn ask_part(&mut self, command: &[u8], arguments: impl Fn(usize) -> Vec<Vec<u8>>) -> Result<Reply, TransferError> {
        loop {
            let arguments = arguments(self.part_elements);
            match self.ask(command, &Vec::from_iter(arguments.iter().map(Vec::as_slice))) {
                Err(error) if error.to_string().contains("fewer elements") && self.part_elements > 1 => {
                    self.part_elements /= 2;
                }
                result => return result,
            }
        }
    }

    fn strings(&mut self) -> Result<Vec<Value>, TransferError> {
        let context_and_values = self.ask(b"DYN.GET", &[])?.into_strings().ok_or_else(|| self.unexpected_reply())?;
        Ok(context_and_values.into_iter().skip(1).map(Value::String).collect())
    }

    /// Each part begins with the last element of the one before. That shows whether a client has shifted the indexes.
    fn list(&mut self) -> Result<Vec<Vec<u8>>, TransferError> {
        let mut elements = Vec::new();
        loop {
            let overlap = elements.pop();
            let first = elements.len();
            let range = |count| [first, first + count].map(|index| index.to_string().into_bytes()).into();
            let part = self.ask_part(b"LRANGE", range)?.into_strings().ok_or_else(|| self.unexpected_reply())?;
            if overlap.is_some_and(|overlap| part.first() != Some(&overlap)) {
                let why = "clients change this list, which is too large to be replaced at once: stop them first";
                return Err(TransferError::of_key(self.key, why));
            }
            let is_last = part.len() <= self.part_elements;
            elements.extend(part);
            if is_last {
                return Ok(elements);
            }
        }
    }

    /// All strings that a scan returns. A node returns each element once.
    fn scan(&mut self, command: &[u8]) -> Result<Vec<Vec<u8>>, TransferError> {
        let mut strings = Vec::new();
        let mut next = Some(ScanPage::FIRST_CURSOR.to_vec());
        while let Some(cursor) = next {
            let arguments = |count: usize| vec![cursor.clone(), b"COUNT".to_vec(), count.to_string().into_bytes()];
            let page = ScanPage::of(self.ask_part(command, arguments)?)?;
            strings.extend(page.keys);
            next = page.next;
        }
        Ok(strings)
    }

    fn hash(&mut self) -> Result<Value, TransferError> {
        let pairs: Vec<_> = pairs(self.scan(b"HSCAN")?).collect();
        let mut expiries = Vec::new();
        for part in pairs.chunks(self.part_elements) {
            let count = part.len().to_string();
            let mut arguments: Vec<&[u8]> = vec![b"FIELDS", count.as_bytes()];
            arguments.extend(part.iter().map(|(field, _)| &field[..]));
            match self.ask(b"HPEXPIRETIME", &arguments) {
                Ok(Reply::Array(items)) if items.len() == part.len() => expiries.extend(items),
                Ok(_) => return Err(self.unexpected_reply()),
                // A release before 0.3 has no field expiries.
                Err(error) if error.to_string().contains("ERR unknown command") => return Ok(Value::Hash(pairs)),
                Err(error) => return Err(error),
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

    fn stream(&mut self) -> Result<Option<Value>, TransferError> {
        let first = self.ask(b"DYN.XDUMP", &[])?;
        let stream = streams::read(self.connection, self.database, self.key, false, first)?;
        Ok(stream.map(|stream| Value::Stream(Box::new(stream))))
    }

    fn unexpected_reply(&self) -> TransferError {
        TransferError::of_key(self.key, "the node's reply has an unexpected form")
    }
}
