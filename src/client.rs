//! The client's side of RESP, for the command line, backups and the console: pipelines of commands, and RESP2 replies.
//! Each user has its own way to connect and to retry.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};

use annulus_net::resp::reader::{self, ReplyError};
use annulus_net::resp::writer;

const LINE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Error(String),
    Integer(i64),
    /// A simple or a bulk string.
    Bytes(Vec<u8>),
    Null,
    Array(Vec<Reply>),
}

impl Reply {
    pub(crate) fn into_bytes(self) -> Option<Vec<u8>> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    /// The strings of an array.
    pub(crate) fn into_strings(self) -> Option<Vec<Vec<u8>>> {
        let Self::Array(items) = self else { return None };
        items.into_iter().map(Self::into_bytes).collect()
    }

    /// A field of a map, which RESP2 sends as an array.
    pub(crate) fn field(&self, name: &str) -> Option<&Self> {
        let Self::Array(items) = self else { return None };
        let is_named = |pair: &&[Self; 2]| matches!(&pair[0], Self::Bytes(found) if found == name.as_bytes());
        items.as_chunks().0.iter().find(is_named).map(|[_, value]| value)
    }

    /// The words with which an error names a reply that was not expected.
    pub(crate) fn describe(&self) -> &str {
        if let Self::Error(text) = self { text } else { "the reply has an unexpected form" }
    }

    pub(crate) fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let malformed = || io::Error::new(ErrorKind::InvalidData, "its reply is not RESP");
        let mut reply = reader::read_reply(input, usize::MAX, LINE_BYTES_MAX)
            .map_err(|error| error.downcast::<ReplyError>().err().unwrap_or_else(malformed))?;
        // A string may be a dump of gigabytes, so it keeps its buffer.
        if let Some(length) = reader::read_bulk(&reply).map(<[u8]>::len) {
            reply.truncate(reply.len() - b"\r\n".len());
            reply.drain(..reply.len() - length);
            return Ok(Self::Bytes(reply));
        }
        Self::parse(&reply).ok_or_else(malformed)
    }

    /// The reader has checked the reply, and has bounded its nesting. `None` for the types of RESP3.
    fn parse(reply: &[u8]) -> Option<Self> {
        Some(match reply.strip_suffix(b"\r\n")? {
            b"$-1" | b"*-1" => Self::Null,
            [b'+', text @ ..] => Self::Bytes(text.to_vec()),
            [b'-', text @ ..] => Self::Error(String::from_utf8_lossy(text).into_owned()),
            [b':', ..] => Self::Integer(reader::read_integer(reply)?),
            [b'*', ..] => Self::Array(reader::array_items(reply)?.map(Self::parse).collect::<Option<_>>()?),
            _ => Self::Bytes(reader::read_bulk(reply)?.to_vec()),
        })
    }
}

/// Encoded commands.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pipeline {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Pipeline {
    pub(crate) fn of(words: &[&[u8]]) -> Self {
        let mut pipeline = Self::default();
        pipeline.push(words);
        pipeline
    }

    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        writer::array_header(&mut self.bytes, words.len());
        words.iter().for_each(|word| writer::bulk(&mut self.bytes, word));
        self.ends.push(self.bytes.len());
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn command(&self, index: usize) -> &[u8] {
        &self.bytes[index.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[index]]
    }

    /// The first argument of a command, which is its key.
    pub(crate) fn key(&self, index: usize) -> Vec<u8> {
        match Reply::read(&mut self.command(index)) {
            Ok(Reply::Array(mut words)) if words.len() > 1 => words.swap_remove(1).into_bytes().unwrap_or_default(),
            _ => Vec::new(),
        }
    }

    /// The commands at these positions.
    pub(crate) fn only(&self, indices: &[usize]) -> Self {
        let mut part = Self::default();
        for index in indices {
            part.bytes.extend_from_slice(self.command(*index));
            part.ends.push(part.bytes.len());
        }
        part
    }

    /// Sends the commands, and reads all their replies. After an error, the stream must be dropped.
    pub(crate) fn exchange(&self, stream: &mut BufReader<impl Read + Write>) -> io::Result<Vec<Reply>> {
        stream.get_mut().write_all(&self.bytes)?;
        self.read_replies(stream)
    }

    pub(crate) fn read_replies(&self, input: &mut impl BufRead) -> io::Result<Vec<Reply>> {
        (0..self.len()).map(|_| Reply::read(input)).collect()
    }
}
