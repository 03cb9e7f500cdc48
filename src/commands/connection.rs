//! Connection commands: PING, QUIT, RESET, SELECT, AUTH and HELLO.

pub mod acknowledged;
pub mod acl;
pub mod client;
pub mod client_state;
pub mod consistency;
pub(crate) mod failed_setup;
pub mod messages;
pub(crate) mod pause;
pub(crate) mod subscriber_counts;
pub(crate) mod tracking;
pub mod transactions;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::rebalance::replica_states::DATABASES_SINCE_VERSION;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::call::SYNTAX_ERROR;
use super::data::parse_integer;
use super::fields::Fields;
use super::session::{Answer, SessionCommand, ok};
use super::{Args, table};
use crate::commands::consistency::Consistency;
use crate::config::Announce;
use crate::node::Node;
use acl::user::DEFAULT;
use client_state::ReplyMode;
use failed_setup::FailedSetup;

/// The version of Redis that a node announces. redis-py refuses client-side caching below 7.4.
pub const REDIS_VERSION: &str = "7.4.0";

const NO_PASSWORD_SET: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
    sure your configuration is correct?";
const HELLO_BEFORE_AUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
    <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
    same time";

/// PING. As in Redis, a RESP2 subscriber gets an array.
pub fn ping(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match args {
        [_] | [_, _] if messages::only_listens(context.client) => {
            writer::array_header(context.out, 2);
            writer::bulk(context.out, b"pong");
            writer::bulk(context.out, args.get(1).copied().unwrap_or_default());
        }
        [_] => context.out.extend_from_slice(writer::PONG),
        [_, message] => writer::bulk(context.out, message),
        _ => {
            let row = table::lookup(b"ping").expect("it has a row");
            table::wrong_arity(context.out, row);
        }
    }
    Answer::Done
}

/// QUIT.
pub fn quit(context: &mut SessionCommand<'_>) -> Answer {
    ok(context.out);
    Answer::Close
}

/// RESET: restores the state of a new connection, except for CLIENT SETINFO.
pub fn reset(context: &mut SessionCommand<'_>) -> Answer {
    context.login().reset();
    let client = &mut *context.client;
    client.protocol = Protocol::Resp2;
    client.database = Database::ZERO;
    client.consistency = Consistency::default();
    client.order = None;
    client.transaction_mode = None;
    client.reads_at_replicas = false;
    client.astray = FailedSetup::default();
    client.transaction = None;
    client.name.clear();
    client.reply_mode = ReplyMode::On;
    client.no_evict = false;
    client.no_touch = false;
    client.wanted_rdb = None;
    client.stop_tracking();
    writer::simple(context.out, "RESET");
    Answer::Done
}

/// SELECT. Redis refuses it in cluster mode. Annulus allows it, because cluster clients never send it and other clients
/// may connect to any node of a cluster.
pub fn select(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match database_named(context.node, args[1]) {
        Ok(database) => {
            (context.client.database, context.client.astray.database) = (database, false);
            ok(context.out);
        }
        Err(why) => {
            context.client.astray.database |= matches!(why, NoDatabase::OldMember(_));
            writer::error(context.out, &why.text());
        }
    }
    Answer::Done
}

/// Why SELECT is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoDatabase {
    /// Redis refuses it too, with this reply.
    Wrong(&'static str),
    /// This member runs an older version, and would expose the keys' stored names.
    OldMember(NodeId),
}

impl NoDatabase {
    /// The error reply.
    pub fn text(self) -> String {
        match self {
            Self::Wrong(text) => text.to_owned(),
            Self::OldMember(node) => {
                format!(
                    "ERR databases other than 0 need all members to run this version, and node {node} is not upgraded yet"
                )
            }
        }
    }
}

/// The database that SELECT chooses with this argument.
pub fn database_named(node: &Node, argument: &[u8]) -> Result<Database, NoDatabase> {
    let database = super::data::parse_database(argument).map_err(NoDatabase::Wrong)?;
    let old = if database == Database::ZERO { None } else { node.view.get().older_than(DATABASES_SINCE_VERSION) };
    old.map_or(Ok(database), |node| Err(NoDatabase::OldMember(node)))
}

/// AUTH.
pub fn auth(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let (user, password) = match *args {
        [_, _] if context.login().is_default_open() => {
            context.client.astray.user = false;
            return context.refuse(context.loading_refusal(DEFAULT).as_deref().unwrap_or(NO_PASSWORD_SET));
        }
        [_, password] => (DEFAULT, password),
        [_, user, password] => (user, password),
        _ => return context.refuse(SYNTAX_ERROR),
    };
    match context.authenticate(b"AUTH", user, password) {
        Ok(()) => ok(context.out),
        Err(text) => writer::error(context.out, &text),
    }
    Answer::Done
}

/// The arguments of HELLO.
#[derive(Debug, Default, PartialEq, Eq)]
struct Hello<'a> {
    protocol: Option<Protocol>,
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

impl<'a> Hello<'a> {
    /// The error is the reply.
    fn parse(args: Args<'a>) -> Result<Self, String> {
        let mut hello = Self::default();
        let Some(version) = args.get(1) else { return Ok(hello) };
        hello.protocol = match parse_integer(version) {
            None => return Err("ERR Protocol version is not an integer or out of range".to_owned()),
            Some(2) => Some(Protocol::Resp2),
            Some(3) => Some(Protocol::Resp3),
            Some(_) => return Err("NOPROTO unsupported protocol version".to_owned()),
        };
        let mut options = &args[2..];
        while let [option, rest @ ..] = options {
            match (option.to_ascii_uppercase().as_slice(), rest) {
                (b"AUTH", [user, password, rest @ ..]) => {
                    hello.credentials = Some((user, password));
                    options = rest;
                }
                (b"SETNAME", [name, ..]) if !client::is_plain(name) => return Err(client::BAD_NAME.to_owned()),
                (b"SETNAME", [name, rest @ ..]) => {
                    hello.name = Some(name);
                    options = rest;
                }
                _ => {
                    return Err(format!("ERR Syntax error in HELLO option '{}'", String::from_utf8_lossy(option)));
                }
            }
        }
        Ok(hello)
    }
}

/// HELLO.
pub fn hello(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    if let Err(text) = try_hello(context, args) {
        writer::error(context.out, &text);
    }
    Answer::Done
}

fn try_hello(context: &mut SessionCommand<'_>, args: Args<'_>) -> Result<(), String> {
    let hello = Hello::parse(args)?;
    if let Some((user, password)) = hello.credentials {
        context.authenticate(b"HELLO", user, password)?;
    }
    if !context.client.authenticated {
        return Err(HELLO_BEFORE_AUTH.to_owned());
    }
    if let Some(name) = hello.name {
        context.client.name = name.to_vec();
    }
    if let Some(protocol) = hello.protocol {
        context.client.protocol = protocol;
        // RESP2 has no attributes.
        context.client.consistency.attributes &= protocol == Protocol::Resp3;
    }
    greet(context);
    Ok(())
}

/// Writes HELLO's reply: a map that describes the server.
fn greet(context: &mut SessionCommand<'_>) {
    let protocol = context.client.protocol;
    let version = match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let mode = match context.node.config.announce {
        Announce::Core | Announce::Node => "cluster",
        Announce::Off => "standalone",
    };
    Fields::new(protocol)
        .text("server", "redis")
        .text("version", REDIS_VERSION)
        .number("proto", version)
        .number("id", context.client.id)
        .text("mode", mode)
        .text("role", "master")
        .field("modules", |out| writer::array_header(out, 0))
        .write(context.out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        let args: Vec<&[u8]> = text.split_ascii_whitespace().map(str::as_bytes).collect();
        Hello::parse(&args).map(|hello| {
            let shown = |text: &[u8]| text.escape_ascii().to_string();
            let credentials = hello.credentials.map(|(user, password)| (shown(user), shown(password)));
            format!("{:?} {credentials:?} {:?}", hello.protocol, hello.name.map(shown))
        })
    }

    #[test]
    fn hello_is_read_as_redis_does() {
        let good = [
            ("HELLO", "None None None"),
            ("HELLO 2", "Some(Resp2) None None"),
            ("hello 3 setname me auth u p", "Some(Resp3) Some((\"u\", \"p\")) Some(\"me\")"),
        ];
        for (text, expected) in good {
            assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
        }
        let bad = [
            ("HELLO x", "ERR Protocol version is not an integer or out of range"),
            ("HELLO 4", "NOPROTO unsupported protocol version"),
            ("HELLO 3 AUTH u", "ERR Syntax error in HELLO option 'AUTH'"),
            ("HELLO 3 SETNAME", "ERR Syntax error in HELLO option 'SETNAME'"),
            ("HELLO 3 what", "ERR Syntax error in HELLO option 'what'"),
            ("HELLO 3 SETNAME ä", client::BAD_NAME),
        ];
        for (text, expected) in bad {
            assert_eq!(parse(text).unwrap_err(), expected, "{text}");
        }
    }
}
