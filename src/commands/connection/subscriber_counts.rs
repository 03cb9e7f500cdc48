//! The subcommands of PUBSUB. Each is a query for the subscribers of some names, on one core, one node or all nodes.

use std::collections::BTreeMap;

use annulus_base::bytes::{Reader, put_bytes};
use annulus_net::resp::writer;

use crate::commands::survey::Question;
use crate::commands::table::Command;
use crate::commands::{Args, glob};
use crate::node::shared::subscriptions::{Kind, Name, SubscribedNames};

/// The number of subscribers of each name that has any.
pub(crate) type SubscriberCounts = BTreeMap<Vec<u8>, u64>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Selection {
    Names(Vec<Vec<u8>>),
    /// The names that match a pattern.
    Matching(Vec<u8>),
    /// Every name. The reply is their number.
    All,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SubscriberQuery {
    kind: Kind,
    selection: Selection,
}

impl SubscriberQuery {
    /// The query of a command; `None` unless it is such a subcommand. The error is the reply.
    pub(crate) fn parse(command: Command, args: Args<'_>) -> Option<Result<Self, String>> {
        Some(match command {
            Command::PubSubChannels => Self::of_channels(Kind::Channel, args),
            Command::PubSubShardChannels => Self::of_channels(Kind::Shard, args),
            Command::PubSubNumSub => Ok(Self::of_names(Kind::Channel, &args[2..])),
            Command::PubSubShardNumSub => Ok(Self::of_names(Kind::Shard, &args[2..])),
            Command::PubSubNumPat => Ok(Self::of_all(Kind::Pattern)),
            _ => return None,
        })
    }

    /// PUBSUB CHANNELS and PUBSUB SHARDCHANNELS. The error is the reply.
    pub(super) fn of_channels(kind: Kind, args: Args<'_>) -> Result<Self, String> {
        if args.len() > 3 {
            let name = String::from_utf8_lossy(args[1]);
            return Err(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."));
        }
        let pattern = glob::simplified(args.get(2).copied().unwrap_or(b"*"));
        Ok(Self { kind, selection: Selection::Matching(pattern.into_owned()) })
    }

    pub(super) fn of_names(kind: Kind, names: Args<'_>) -> Self {
        Self { kind, selection: Selection::Names(names.iter().map(|name| name.to_vec()).collect()) }
    }

    pub(super) fn of_all(kind: Kind) -> Self {
        Self { kind, selection: Selection::All }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// The query for all names of the same kind.
    pub(crate) fn widened(&self) -> Self {
        Self::of_all(self.kind)
    }

    /// Whether its result has all that another query needs.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self == other || *self == other.widened()
    }

    /// Selects from the subscribers of its kind.
    pub(crate) fn select<T>(&self, names: &BTreeMap<Name, T>, count: impl Fn(&T) -> usize) -> SubscriberCounts {
        let entry = |(name, subscribers): (&Name, &T)| (name.to_vec(), count(subscribers) as u64);
        match &self.selection {
            Selection::Names(wanted) => {
                wanted.iter().filter_map(|name| names.get_key_value(&name[..])).map(entry).collect()
            }
            Selection::Matching(pattern) => {
                names.iter().filter(|(name, _)| is_match(pattern, name)).map(entry).collect()
            }
            Selection::All => names.iter().map(entry).collect(),
        }
    }

    pub(crate) fn on_node(&self, names: &SubscribedNames) -> SubscriberCounts {
        self.select(&names.lock()[self.kind as usize], |subscribers| *subscribers)
    }

    /// Writes the reply. The counts may be those of a wider query.
    pub(crate) fn write_reply(&self, counts: &SubscriberCounts, out: &mut Vec<u8>) {
        match &self.selection {
            Selection::Names(names) => {
                writer::array_header(out, 2 * names.len());
                for name in names {
                    writer::bulk(out, name);
                    writer::integer(out, counts.get(name).map_or(0, |count| i64::try_from(*count).unwrap_or(i64::MAX)));
                }
            }
            Selection::Matching(pattern) => {
                let names: Vec<_> = counts.keys().filter(|name| is_match(pattern, name)).collect();
                writer::array_header(out, names.len());
                names.iter().for_each(|name| writer::bulk(out, name));
            }
            Selection::All => writer::integer(out, i64::try_from(counts.len()).expect("the names fit into memory")),
        }
    }

    /// The question for another node, and its argument.
    pub(crate) fn encode(&self) -> (Question, Vec<u8>) {
        let argument = match &self.selection {
            Selection::Names(names) => {
                let mut argument = Vec::new();
                names.iter().for_each(|name| put_bytes(&mut argument, name));
                argument
            }
            Selection::Matching(pattern) => pattern.clone(),
            Selection::All => b"*".to_vec(),
        };
        let has_names = matches!(self.selection, Selection::Names(_));
        (Question::Subscribers { kind: self.kind, has_names }, argument)
    }

    /// The inverse of [`SubscriberQuery::encode`]. A malformed list ends at its first fault.
    pub(crate) fn decode(kind: Kind, has_names: bool, argument: &[u8]) -> Self {
        if !has_names {
            return Self { kind, selection: Selection::Matching(argument.to_vec()) };
        }
        let mut reader = Reader::new(argument);
        let names = std::iter::from_fn(|| reader.bytes().ok()).map(<[u8]>::to_vec);
        Self { kind, selection: Selection::Names(names.collect()) }
    }
}

/// As in Redis' PUBSUB CHANNELS without a pattern, `*` also stands for the empty name.
fn is_match(pattern: &[u8], name: &[u8]) -> bool {
    pattern == b"*" || glob::matches(pattern, name)
}

/// The reply to PUBLISH or SPUBLISH: the subscriptions of this node that get the message.
pub(crate) fn receivers(names: &SubscribedNames, command: Command, channel: &[u8]) -> usize {
    let names = names.lock();
    let of_channel = |kind: Kind| names[kind as usize].get(channel).copied().unwrap_or(0);
    if command == Command::SPublish {
        return of_channel(Kind::Shard);
    }
    let patterns = names[Kind::Pattern as usize].iter().filter(|(pattern, _)| glob::matches(pattern, channel));
    of_channel(Kind::Channel) + patterns.map(|(_, subscribers)| subscribers).sum::<usize>()
}
