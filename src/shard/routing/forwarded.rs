//! Parses commands that another core of this node forwarded through the mesh.

use annulus_engine::Key;
use smallvec::SmallVec;

use super::mesh;
use crate::commands::table::{self, Row};
use crate::commands::{blocking, survey};
use crate::shard::execution::request::{ReplyTo, Request};

/// A command that another core of this node has checked and sent.
pub(in crate::shard) struct Forwarded<'a> {
    pub row: &'static Row,
    head: mesh::Request<'a>,
    pub to: ReplyTo,
    pub args: SmallVec<[&'a [u8]; 6]>,
    pub key: Option<Key<'a>>,
}

impl<'a> Forwarded<'a> {
    pub(crate) fn parse(core: u16, head: mesh::Request<'a>) -> Self {
        let args = split_arguments(head.command);
        let row = table::resolve(args[0], args.get(1).copied()).unwrap_or_else(|_| {
            let mut internal = [table::unit(), blocking::signal_row(), survey::report_row()].into_iter();
            internal.find(|row| row.name.as_bytes() == args[0]).expect("another core sends known commands")
        });
        // A part of a command on all keys may name its partitions in one more argument.
        assert!(
            row.check_arity(args.len()) || row.check_arity(args.len() - 1),
            "another core has counted the arguments"
        );
        let to = match ReplyTo::from_token(head.token) {
            ReplyTo::Nobody => ReplyTo::Nobody,
            _ => ReplyTo::Core { core, token: head.token },
        };
        Self { row, head, to, args, key: None }
    }

    pub(crate) fn request(&self) -> Request<'_> {
        let flags = self.head.flags;
        let reply_as = (flags.protocol(), self.head.asker);
        Request { key: self.key, ..Request::new(self.row, reply_as, flags.database(), flags.partition(), &self.args) }
    }
}

/// The arguments of a RESP command that another core has validated or written. The limits of clients do not apply: a
/// unit may hold a whole transaction, and one argument a whole collection.
#[inline]
fn split_arguments(command: &[u8]) -> SmallVec<[&[u8]; 6]> {
    let (count, mut rest) = split_header(command);
    let mut args = SmallVec::with_capacity(count);
    for _ in 0..count {
        let (length, body) = split_header(rest);
        args.push(&body[..length]);
        rest = &body[length + 2..];
    }
    assert!(rest.is_empty(), "another core sends one whole command");
    args
}

/// The number in a line such as `*3` or `$10`, and the bytes behind that line.
#[inline]
fn split_header(bytes: &[u8]) -> (usize, &[u8]) {
    let mut number = 0;
    let mut at = 1;
    while bytes[at] != b'\r' {
        number = 10 * number + usize::from(bytes[at] - b'0');
        at += 1;
    }
    (number, &bytes[at + 2..])
}

#[cfg(test)]
mod tests {
    use annulus_net::limits::BULK_BYTES_CEILING;
    use annulus_net::resp::writer;

    use super::split_arguments;

    #[test]
    fn an_argument_may_be_longer_than_any_that_a_client_sends() {
        let long = vec![b'\r'; BULK_BYTES_CEILING + 1];
        let args: [&[u8]; 4] = [b"with-excerpts", b"", &long, b"$1\r\n"];
        let mut command = Vec::new();
        writer::array_header(&mut command, args.len());
        args.iter().for_each(|argument| writer::bulk(&mut command, argument));
        assert!(split_arguments(&command)[..] == args);
    }
}
