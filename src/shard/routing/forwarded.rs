//! Parses commands that another core of this node forwarded through the mesh.

use annulus_engine::Key;
use annulus_net::limits::Limits as RespLimits;
use annulus_net::resp::{Parsed, Parser};
use annulus_object::keyspace::Policy;
use smallvec::SmallVec;

use super::mesh;
use crate::commands::table::{self, Row};
use crate::commands::{Args, blocking, survey};
use crate::limits;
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
    pub fn parse(parser: &mut Parser, core: u16, head: mesh::Request<'a>) -> Self {
        let bytes = head.command;
        let parsed = parser.parse(bytes, true);
        let is_whole = matches!(parsed, Ok(Parsed::Command { consumed }) if consumed == bytes.len());
        assert!(is_whole, "another core sends whole commands");
        let args: SmallVec<[&[u8]; 6]> =
            parser.arguments_in(bytes).expect("another core sends no inline command").collect();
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

    pub fn request(&self) -> Request<'_> {
        let flags = self.head.flags;
        let args: Args<'_> = &self.args;
        Request {
            row: self.row,
            protocol: flags.protocol(),
            asker: self.head.asker,
            partition: flags.partition(),
            database: flags.database(),
            key: self.key,
            policy: Policy::DEFAULT,
            args,
        }
    }
}

/// A parser for commands from other cores, which have already validated them. A unit may be as large as its
/// transaction.
pub(in crate::shard) fn parser() -> Parser {
    Parser::new(RespLimits {
        bulk_bytes_max: annulus_net::limits::BULK_BYTES_CEILING,
        arguments_max: 1 << 24,
        command_bytes_max: 2 * limits::TRANSACTION_BYTES_MAX,
        ..RespLimits::PRODUCTION
    })
}
