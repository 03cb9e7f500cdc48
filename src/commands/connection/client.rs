//! CLIENT: a connection's metadata, listing connections, and closing them.

use std::fmt::Write as _;

use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};

use crate::commands::acl::user::DEFAULT;
use crate::commands::client_state::{Buffers, ClientState, Listed, ReplyMode};
use crate::commands::data::parse_integer;
use crate::commands::session::{Answer, CorePart, SessionCommand, ok, syntax_error};
use crate::commands::table::{Command, Gather};
use crate::commands::{Args, messages};
use crate::node::shared::subscriptions::Kind;

/// The error for names that would break lines of CLIENT LIST.
pub const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

/// True for text of printable ASCII without spaces.
pub fn is_plain(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}

/// CLIENT ID.
pub fn id(context: &mut SessionCommand<'_>) {
    writer::integer(context.out, i64::try_from(context.client.id).unwrap_or(i64::MAX));
}

/// CLIENT GETNAME.
pub fn get_name(context: &mut SessionCommand<'_>) {
    match context.client.name.as_slice() {
        [] => writer::null(context.out, context.client.protocol),
        name => writer::bulk(context.out, name),
    }
}

/// CLIENT SETNAME.
pub fn set_name(context: &mut SessionCommand<'_>, args: Args<'_>) {
    if !is_plain(args[2]) {
        return writer::error(context.out, BAD_NAME);
    }
    context.client.name = args[2].to_vec();
    ok(context.out);
}

/// CLIENT SETINFO.
pub fn set_info(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let (option, value) = (args[2], args[3]);
    let (name, field) = match option.to_ascii_lowercase().as_slice() {
        b"lib-name" => ("lib-name", &mut context.client.driver_name),
        b"lib-ver" => ("lib-ver", &mut context.client.driver_version),
        _ => {
            let option = String::from_utf8_lossy(option);
            return writer::error(context.out, &format!("ERR Unrecognized option '{option}'"));
        }
    };
    if !is_plain(value) {
        let text = format!("ERR {name} cannot contain spaces, newlines or special characters.");
        return writer::error(context.out, &text);
    }
    *field = value.to_vec();
    ok(context.out);
}

/// CLIENT INFO.
pub fn info(context: &mut SessionCommand<'_>) {
    let mut text = String::new();
    describe(context.client, &context.buffers, context.now_ms, &mut text);
    writer::verbatim(context.out, context.client.protocol, "txt", text.as_bytes());
}

/// CLIENT REPLY. Only ON is answered.
pub fn reply(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let mode = &mut context.client.reply_mode;
    match args[2].to_ascii_uppercase().as_slice() {
        b"ON" => {
            *mode = ReplyMode::On;
            ok(context.out);
        }
        b"OFF" => *mode = ReplyMode::Off,
        b"SKIP" if *mode == ReplyMode::Off => {}
        b"SKIP" => *mode = ReplyMode::SkipNext,
        _ => syntax_error(context.out),
    }
}

/// CLIENT NO-EVICT, CLIENT NO-TOUCH.
pub fn no_use(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) {
    let wanted = match args[2].to_ascii_uppercase().as_slice() {
        b"ON" => true,
        b"OFF" => false,
        _ => return syntax_error(context.out),
    };
    match command {
        Command::ClientNoEvict => context.client.no_evict = wanted,
        _ => context.client.no_touch = wanted,
    }
    ok(context.out);
}

/// The filter of CLIENT LIST and CLIENT KILL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Filter {
    /// Any of these; empty means all.
    ids: Vec<u64>,
    /// Not this one.
    not_id: Option<u64>,
    address: Option<String>,
    local_address: Option<String>,
    user: Option<Vec<u8>>,
    /// Connected for at least so many seconds.
    age_s: Option<u64>,
    /// Those that have subscribed to something, or those that have not.
    subscribes: Option<bool>,
    /// Matches no client: TYPE named a kind that does not exist here.
    nobody: bool,
}

impl Filter {
    fn fits(&self, client: &ClientState, now_ms: u64) -> bool {
        !self.nobody
            && (self.ids.is_empty() || self.ids.contains(&client.id))
            && self.not_id.is_none_or(|id| id != client.id)
            && self.address.as_ref().is_none_or(|address| *address == client.peer.to_string())
            && self.local_address.as_ref().is_none_or(|address| *address == client.local.to_string())
            && self.user.as_ref().is_none_or(|user| user == client.user_name())
            && self.subscribes.is_none_or(|subscribes| subscribes == client.subscriptions.is_some())
            && self.age_s.is_none_or(|age_s| seconds(client.connected_ms, now_ms) >= age_s)
    }

    /// Parses TYPE. A subscriber is not a `normal` client.
    fn take_type(&mut self, kind: &[u8]) -> Result<(), String> {
        match kind.to_ascii_lowercase().as_slice() {
            b"normal" => self.subscribes = Some(false),
            b"pubsub" => self.subscribes = Some(true),
            b"master" | b"replica" | b"slave" => self.nobody = true,
            _ => return Err(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(kind))),
        }
        Ok(())
    }

    /// Parses the arguments of CLIENT LIST. The error is the reply.
    fn of_list(args: Args<'_>) -> Result<Self, String> {
        let mut filter = Self::default();
        match args {
            [] => {}
            [option, kind] if option.eq_ignore_ascii_case(b"TYPE") => filter.take_type(kind)?,
            [option, ids @ ..] if option.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
                let parsed = ids.iter().map(|id| parse_integer(id).and_then(|id| u64::try_from(id).ok()));
                filter.ids = parsed.collect::<Option<_>>().ok_or("ERR Invalid client ID")?;
            }
            _ => return Err("ERR syntax error".to_owned()),
        }
        Ok(filter)
    }

    /// Parses CLIENT KILL's filter pairs. `own_id` is the calling client. A core's part does not know it, and gets it
    /// as `NOTID`. The error is the reply.
    fn of_kill(pairs: Args<'_>, own_id: Option<u64>) -> Result<Self, String> {
        let mut filter = Self { not_id: own_id, ..Self::default() };
        let (pairs, []) = pairs.as_chunks::<2>() else {
            return Err("ERR syntax error".to_owned());
        };
        for [option, value] in pairs {
            let positive = || parse_integer(value).and_then(|number| u64::try_from(number).ok()).filter(|id| *id > 0);
            let text = || String::from_utf8_lossy(value).into_owned();
            match option.to_ascii_uppercase().as_slice() {
                b"ID" => filter.ids = vec![positive().ok_or("ERR client-id should be greater than 0")?],
                b"NOTID" if own_id.is_none() => filter.not_id = positive(),
                b"ADDR" => filter.address = Some(text()),
                b"LADDR" => filter.local_address = Some(text()),
                b"TYPE" => filter.take_type(value)?,
                b"USER" => filter.user = Some(value.to_vec()),
                b"MAXAGE" => {
                    parse_integer(value).ok_or("ERR maxage is not an integer or out of range")?;
                    filter.age_s = Some(positive().ok_or("ERR maxage should be greater than 0")?);
                }
                b"SKIPME" if value.eq_ignore_ascii_case(b"yes") => filter.not_id = own_id,
                b"SKIPME" if value.eq_ignore_ascii_case(b"no") => filter.not_id = None,
                _ => return Err("ERR syntax error".to_owned()),
            }
        }
        Ok(filter)
    }
}

/// CLIENT LIST.
pub fn list(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match Filter::of_list(&args[2..]) {
        // Cluster clients ask every core's port, and add up.
        Ok(_) if context.client.on_core_port && context.node.announces_cores() => Answer::ThisCore,
        Ok(_) => Answer::EveryCore(Gather::Text),
        Err(text) => context.refuse(&text),
    }
}

/// CLIENT LIST on one core: lines.
pub fn list_part<D: Disk>(part: &mut CorePart<'_, D>, args: Args<'_>) {
    let filter = match Filter::of_list(&args[2..]) {
        Ok(filter) => filter,
        Err(text) => return writer::error(part.out, &text),
    };
    let mut text = String::new();
    for Listed { state, buffers, .. } in part.clients.iter().filter(|client| filter.fits(client.state, part.now_ms)) {
        describe(state, buffers, part.now_ms, &mut text);
    }
    writer::bulk(part.out, text.as_bytes());
}

/// CLIENT KILL: by one address, answered with OK; or by filters, answered with the number of clients.
pub fn kill(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    if args.len() == 3 {
        return Answer::EveryCore(Gather::AnyOr("ERR No such client"));
    }
    let filter = match Filter::of_kill(&args[2..], Some(context.client.id)) {
        Ok(filter) => filter,
        Err(text) => return context.refuse(&text),
    };
    if let Some(user) =
        filter.user.as_deref().filter(|user| *user != DEFAULT && context.users.table().rules(user).is_none())
    {
        return context.refuse(&format!("ERR No such user '{}'", String::from_utf8_lossy(user)));
    }
    let is_skipme = |pair: &[&[u8]]| pair[0].eq_ignore_ascii_case(b"SKIPME");
    let pairs = args[2..].as_chunks::<2>().0.iter().filter(|pair| !is_skipme(*pair)).flatten();
    let mut part: Vec<Vec<u8>> = args[..2].iter().chain(pairs).map(|arg| arg.to_vec()).collect();
    if let Some(id) = filter.not_id {
        part.extend([b"NOTID".to_vec(), id.to_string().into_bytes()]);
    }
    if part.len() == 2 {
        part.extend([b"SKIPME".to_vec(), b"no".to_vec()]);
    }
    Answer::EveryCoreWith(Gather::Sum, part)
}

/// CLIENT KILL on one core.
pub fn kill_part<D: Disk>(part: &mut CorePart<'_, D>, args: Args<'_>) {
    let filter = match args {
        [_, _, address] => {
            Ok(Filter { address: Some(String::from_utf8_lossy(address).into_owned()), ..Filter::default() })
        }
        _ => Filter::of_kill(&args[2..], None),
    };
    let filter = match filter {
        Ok(filter) => filter,
        Err(text) => return writer::error(part.out, &text),
    };
    let fitting = part.clients.iter().filter(|client| filter.fits(client.state, part.now_ms));
    let before = part.kill.len();
    part.kill.extend(fitting.map(|client| client.index));
    let killed = part.kill.len() - before;
    match (args.len(), killed) {
        (3, 0) => writer::null(part.out, part.protocol),
        (3, _) => ok(part.out),
        _ => writer::integer(part.out, i64::try_from(killed).expect("clients are far fewer")),
    }
}

fn seconds(since_ms: u64, now_ms: u64) -> u64 {
    now_ms.saturating_sub(since_ms) / 1000
}

/// A client for ACL LOG.
pub(crate) fn line(client: &ClientState, now_ms: u64) -> String {
    let mut text = String::new();
    describe(client, &Buffers::default(), now_ms, &mut text);
    text.chars().take_while(|one| *one != '\n').take(1024).collect()
}

/// One line of CLIENT LIST, in Redis' fields; figures that do not exist here are 0.
fn describe(client: &ClientState, buffers: &Buffers, now_ms: u64, text: &mut String) {
    let shown = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let resp = match client.protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let (input, output) = (buffers.input_bytes, buffers.output_bytes);
    let mut flags = String::new();
    let is_subscriber = client.subscriptions.is_some();
    let queued = client.transaction.as_ref().and_then(|transaction| transaction.queued.as_ref());
    let multi = queued.map_or(-1, |queued| queued.len().cast_signed());
    let multi_bytes = client.transaction.as_ref().map_or(0, |transaction| transaction.share.bytes());
    let marks = [
        (client.is_monitor, 'O'),
        (queued.is_some(), 'x'),
        (client.is_blocked, 'b'),
        (is_subscriber, 'P'),
        (client.tracking.is_some(), 't'),
        (client.tracking.as_ref().is_some_and(|tracking| tracking.is_redirect_broken), 'R'),
        (client.tracking.as_ref().is_some_and(|tracking| tracking.is_broadcast()), 'B'),
        (client.no_evict, 'e'),
        (client.no_touch, 'T'),
        (buffers.is_closing, 'c'),
    ];
    flags.extend(marks.iter().filter(|(set, _)| *set).map(|(_, mark)| mark));
    if flags.is_empty() {
        flags.push('N');
    }
    writeln!(
        text,
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={} psub={} ssub={} multi={multi} qbuf={input} \
         qbuf-free={} argv-mem=0 multi-mem={multi_bytes} rbs=0 rbp=0 obl={output} oll=0 omem={output} tot-mem={} events=r cmd={} \
         user={} redir={} resp={resp} lib-name={} lib-ver={} tot-net-in={} tot-net-out={} tot-cmds={}",
        client.id,
        client.peer,
        client.local,
        buffers.connection.map_or(-1, |connection| i64::try_from(connection).unwrap_or(-1)),
        shown(&client.name),
        seconds(client.connected_ms, now_ms),
        seconds(client.last_ms, now_ms),
        client.database.number(),
        messages::count(client, Kind::Channel),
        messages::count(client, Kind::Pattern),
        messages::count(client, Kind::Shard),
        buffers.input_capacity - input,
        buffers.input_capacity + output + size_of::<ClientState>(),
        if client.last_command.is_empty() { "NULL" } else { client.last_command },
        shown(client.user_name()),
        client.redirect_id(),
        shown(&client.driver_name),
        shown(&client.driver_version),
        client.bytes_in,
        client.bytes_out,
        client.commands,
    )
    .expect("writing to a string");
}

#[cfg(test)]
mod tests;
