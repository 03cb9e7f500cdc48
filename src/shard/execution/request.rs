//! One command to run on this core, and where its reply goes.
//!
//! Invariant: a command's key is hashed once, on the core that runs it, and its hash stays with it when it has to wait.

use std::ops::Deref;
use std::sync::Arc;

use annulus_engine::Key;
use annulus_net::resp::Protocol;
use annulus_object::Database;
use annulus_object::keyspace::Policy;
use smallvec::SmallVec;

use crate::commands::consistency::ClientOptions;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::{Access, Command, Row};
use crate::commands::{Args, dynamo, unit};

/// A reply's bytes; short ones need no allocation.
pub type ReplyBytes = SmallVec<[u8; 40]>;

/// Whether a command's reply is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Reply {
    /// It was written, and may be sent.
    Ready,
    /// It is deferred. Bytes written so far are discarded.
    Later,
}

/// Where a reply goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyTo {
    /// A slot of a session of this core.
    Session {
        /// Index of the session.
        session: u32,
        /// The reserved slot.
        slot: u32,
    },
    /// A part of a multi-key command that this core gathers.
    Gather {
        /// Index of the gather.
        gather: u32,
        /// The part.
        part: u32,
    },
    /// Another core, which knows the token.
    Core {
        /// Which core.
        core: u16,
        /// The token that the core sent with the request.
        token: u64,
    },
    /// Unused; it stays for released programs. A job gets its replies through a gather.
    Walk {
        /// Index of the walk.
        walk: u32,
    },
    /// Unused; it stays for released programs. A job gets its replies through a gather.
    Emptying {
        /// Index of the FLUSHDB.
        emptying: u32,
    },
    /// A multi-round command that this core coordinates.
    Rounds {
        /// Index of the command.
        number: u32,
    },
    /// A core of another node, for which this core runs a part of a command.
    Peer {
        /// Index of the part.
        part: u32,
    },
    /// Nowhere: no reply is wanted.
    Nobody,
    /// Unused; it stays for released programs. A job gets its replies through a gather.
    Survey {
        /// Index of the survey.
        survey: u32,
        /// The part.
        part: u32,
    },
    /// Unused; it stays for released programs. A job gets its replies through a gather.
    Trace {
        /// Index of the trace.
        number: u32,
    },
    /// Unused; it stays for released programs. A job gets its replies through a gather.
    Listing {
        /// Index of the listing.
        number: u32,
    },
}

const TOKEN_GATHER: u64 = 1 << 63;
const TOKEN_WALK: u64 = 1 << 62;
const TOKEN_SURVEY: u64 = TOKEN_GATHER | TOKEN_WALK;
const TOKEN_NOBODY: u64 = u64::MAX;

impl ReplyTo {
    /// The token that goes to another core with a request, and comes back with its reply.
    pub fn token(self) -> u64 {
        match self {
            Self::Session { session, slot } => {
                assert!(session < 1 << 30, "sessions are far fewer");
                u64::from(session) << 32 | u64::from(slot)
            }
            Self::Gather { gather, part } => {
                assert!(gather < 1 << 30, "gathers are far fewer");
                TOKEN_GATHER | u64::from(gather) << 32 | u64::from(part)
            }
            Self::Walk { walk } => TOKEN_WALK | u64::from(walk),
            Self::Survey { survey, part } => TOKEN_SURVEY | u64::from(survey) << 32 | u64::from(part),
            Self::Nobody => TOKEN_NOBODY,
            Self::Core { .. }
            | Self::Peer { .. }
            | Self::Emptying { .. }
            | Self::Rounds { .. }
            | Self::Listing { .. }
            | Self::Trace { .. } => {
                unreachable!("a request is forwarded once: the core it reaches has what it is about")
            }
        }
    }

    /// The inverse of [`ReplyTo::token`].
    pub fn from_token(token: u64) -> Self {
        let low = u32::try_from(token & u64::from(u32::MAX)).expect("masked");
        let high = u32::try_from((token & !TOKEN_SURVEY) >> 32).expect("shifted");
        match token & TOKEN_SURVEY {
            _ if token == TOKEN_NOBODY => Self::Nobody,
            TOKEN_SURVEY => Self::Survey { survey: high, part: low },
            TOKEN_WALK => Self::Walk { walk: low },
            TOKEN_GATHER => Self::Gather { gather: high, part: low },
            _ => Self::Session { session: high, slot: low },
        }
    }
}

/// Spreads a client's id over the range of key hashes.
#[inline]
pub(super) fn client_hash(client: u64) -> u128 {
    u128::from(client).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835)
}

/// A connection and a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId(pub(super) u128);

impl QueueId {
    /// The key's hash is keyed and has 128 bits, so two pairs never get the same id.
    #[inline]
    pub(super) fn new(client: u64, key_hash: u128) -> Self {
        Self(key_hash ^ client_hash(client))
    }
}

/// A key, and the options that decide the quorums of a request for it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) key: Key<'a>,
    pub(super) options: ClientOptions,
    pub(super) policy: &'a Policy,
}

/// A command to run.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// Which command.
    pub row: &'static Row,
    /// The RESP version of its reply.
    pub protocol: Protocol,
    /// The client, and its consistency settings.
    pub asker: ClientOptions,
    /// Its partition, if it has one.
    pub partition: u16,
    /// The database of a command on all keys. A single key encodes its own database.
    pub database: Database,
    /// Its key, if it has one.
    pub key: Option<Key<'a>>,
    /// The policy of its key. The executor looks it up once, when the command arrives.
    pub policy: Policy,
    /// Its arguments, its name first.
    pub args: Args<'a>,
}

impl<'a> Request<'a> {
    /// A command on one key, which is this core's.
    #[inline]
    pub fn on_key(
        row: &'static Row,
        (protocol, options): (Protocol, ClientOptions),
        key: Key<'a>,
        args: Args<'a>,
    ) -> Self {
        let partition = key.partition;
        let database = Database::ZERO;
        Self { row, protocol, asker: options, partition, database, key: Some(key), policy: Policy::DEFAULT, args }
    }

    /// A command for any core. That core hashes the key, if there is one.
    #[inline]
    pub(in crate::shard) fn new(
        row: &'static Row,
        (protocol, options): (Protocol, ClientOptions),
        database: Database,
        partition: u16,
        args: Args<'a>,
    ) -> Self {
        Self { row, protocol, asker: options, partition, database, key: None, policy: Policy::DEFAULT, args }
    }

    /// A command of the node itself, without a key.
    pub(in crate::shard) fn internal(row: &'static Row, args: Args<'a>) -> Self {
        Self::new(row, (Protocol::Resp2, ClientOptions::internal()), Database::ZERO, 0, args)
    }

    /// Borrows a parked command as a request.
    pub fn of(parked: &Parked, args: Args<'a>) -> Self {
        let Parked { row, protocol, asker, partition, database, key, policy, .. } = *parked;
        let key = key.map(|(argument, hash)| Key { bytes: args[argument], partition, hash });
        Self { row, protocol, asker, partition, database, key, policy, args }
    }

    /// The command that its table row names.
    #[inline]
    pub fn command(&self) -> Command {
        self.row.command().expect("refused rows never get here")
    }

    /// The key of a command that has one (asserted).
    #[inline]
    pub fn the_key(&self) -> &Key<'a> {
        self.key.as_ref().expect("a command on a key was sent here with it")
    }

    /// Whether its reply is to carry the key's context as an attribute.
    #[inline]
    pub fn carries_context(&self) -> bool {
        carries_context(self.row, self.asker)
    }

    /// Whether it reports or compares the stored key's version, for WATCH.
    #[inline]
    pub(super) fn needs_version(&self) -> bool {
        self.command() == Command::Exec && unit::watches(self.args)
    }

    #[inline]
    pub(super) fn access(&self) -> Access {
        self.row.access_class(self.args).expect("a data command has an access class")
    }

    #[inline]
    pub(super) fn target(&self) -> Target<'_> {
        Target { key: *self.the_key(), options: self.asker, policy: &self.policy }
    }

    /// The queue of its connection and key.
    #[inline]
    pub(super) fn queue(&self) -> QueueId {
        QueueId::new(self.asker.client, self.the_key().hash)
    }

    /// Copies the command so that it can wait.
    pub fn park(&self, to: ReplyTo) -> Parked {
        Parked::new(self, to)
    }
}

#[inline]
fn carries_context(row: &Row, options: ClientOptions) -> bool {
    let consistency = options.consistency;
    consistency.attributes && row.command().is_some_and(|command| dynamo::has_attribute(command, consistency))
}

/// The arguments of a parked command. A long command shares them with its thread.
#[derive(Debug, Clone)]
enum ParkedArgs {
    Own(OwnedArgs),
    Shared(Arc<OwnedArgs>),
}

impl Deref for ParkedArgs {
    type Target = OwnedArgs;

    #[inline(always)]
    fn deref(&self) -> &OwnedArgs {
        match self {
            Self::Own(args) => args,
            Self::Shared(args) => args,
        }
    }
}

/// A command with its own copy of its arguments.
#[derive(Debug, Clone)]
pub struct Parked {
    /// Which command.
    pub row: &'static Row,
    /// The RESP version of its reply.
    pub protocol: Protocol,
    /// The client, and its consistency settings.
    pub asker: ClientOptions,
    /// Where its reply goes.
    pub to: ReplyTo,
    /// Its partition.
    pub partition: u16,
    /// As [`Request::database`].
    pub database: Database,
    /// As [`Request::policy`].
    pub(super) policy: Policy,
    /// Which argument is its key, and the key's hash.
    key: Option<(usize, u128)>,
    args: ParkedArgs,
}

impl Parked {
    /// Copies a command.
    #[inline(always)]
    pub fn new(request: &Request<'_>, to: ReplyTo) -> Self {
        let Request { row, protocol, asker, partition, database, key, policy, args } = *request;
        assert!(!args.is_empty(), "a command has a name");
        let key = key.map(|key| {
            let argument = row.key_argument_in(args).expect("a command with a key says where the key is");
            assert_eq!(args[argument].len(), key.bytes.len(), "the key is one of the arguments");
            (argument, key.hash)
        });
        Self { row, protocol, asker, to, partition, database, key, policy, args: ParkedArgs::Own(OwnedArgs::of(args)) }
    }

    /// A clone that does not copy the arguments.
    pub(super) fn share(&mut self) -> Self {
        if let ParkedArgs::Own(args) = &mut self.args {
            self.args = ParkedArgs::Shared(Arc::new(std::mem::take(args)));
        }
        self.clone()
    }

    /// Lends it as a request.
    pub fn with<T>(&self, look: impl FnOnce(&Request<'_>) -> T) -> T {
        look(&Request::of(self, &self.arguments()))
    }

    /// The hash of its key, if it has one.
    pub fn key_hash(&self) -> Option<u128> {
        self.key.map(|(_, hash)| hash)
    }

    /// As [`Request::carries_context`].
    #[inline]
    pub(super) fn carries_context(&self) -> bool {
        carries_context(self.row, self.asker)
    }

    #[inline]
    pub(super) fn target(&self) -> Target<'_> {
        let (argument, hash) = self.key.expect("the command has a key");
        let key = Key { bytes: self.args.get(argument), partition: self.partition, hash };
        Target { key, options: self.asker, policy: &self.policy }
    }

    /// As [`Request::queue`].
    pub(super) fn queue(&self) -> QueueId {
        QueueId::new(self.asker.client, self.key_hash().expect("a command in a key queue has a key"))
    }

    /// Its size in memory.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.args.bytes()
    }

    /// Its arguments.
    pub fn arguments(&self) -> SmallVec<[&[u8]; 4]> {
        self.args.arguments()
    }
}

/// Removes a reply that has found no room, and frees its memory.
#[cold]
pub(super) fn discard_reply(out: &mut Vec<u8>, start: usize) {
    out.truncate(start);
    out.shrink_to(2 * start);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip() {
        let cases = [
            ReplyTo::Session { session: 0, slot: 0 },
            ReplyTo::Session { session: (1 << 30) - 1, slot: u32::MAX },
            ReplyTo::Gather { gather: 5, part: 9 },
            ReplyTo::Gather { gather: (1 << 30) - 1, part: u32::MAX },
            ReplyTo::Survey { survey: 3, part: 4 },
            ReplyTo::Walk { walk: 0 },
            ReplyTo::Walk { walk: u32::MAX },
            ReplyTo::Nobody,
        ];
        for case in cases {
            assert_eq!(ReplyTo::from_token(case.token()), case);
        }
    }
}
