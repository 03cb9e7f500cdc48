//! Sends commands in each mode, to Annulus and to Redis alike.

use std::io::{self, Write};

use support::resp::{Client, Reply, encode};

use crate::cell::Mode;

pub(crate) type Command = Vec<Vec<u8>>;

/// A [`Command`] of strings and byte strings.
macro_rules! command {
    ($($argument:expr),+ $(,)?) => { vec![$(AsRef::<[u8]>::as_ref(&$argument).to_vec()),+] };
}
pub(crate) use command;

/// Runs the commands in its arguments, each of which follows its length.
const RUN_ALL: &str = "local replies, at = {}, 1
    while ARGV[at] do
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end
    return replies";

/// A request of this size fits the socket's buffers.
const BUFFERED_BYTES: usize = 32 << 10;

pub(crate) fn words(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// Sends commands at once, and returns a reply for each.
pub(crate) fn pipeline(client: &mut Client, commands: &[Command]) -> io::Result<Vec<Reply>> {
    let mut request = Vec::new();
    for command in commands {
        encode(&mut request, &command.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
    std::thread::scope(|scope| {
        if request.len() <= BUFFERED_BYTES {
            client.send(&request)?;
        } else {
            // A server stops reading while its replies are not read. The reader notices a failed write.
            let mut writer = client.writer();
            scope.spawn(move || drop(writer.write_all(&request)));
        }
        commands.iter().map(|_| client.read_reply()).collect()
    })
}

pub(crate) fn ask(client: &mut Client, command: Command) -> io::Result<Reply> {
    Ok(pipeline(client, &[command])?.remove(0))
}

/// Returns a reply for each command. The error of a whole transaction or script stands for each of its commands.
pub(crate) fn send(client: &mut Client, mode: Mode, keys: &[String], commands: &[Command]) -> io::Result<Vec<Reply>> {
    let whole = match mode {
        Mode::Alone | Mode::Pipeline => return pipeline(client, commands),
        Mode::Multi => {
            let transaction = [&[words("MULTI")], commands, &[words("EXEC")]].concat();
            let mut replies = pipeline(client, &transaction)?;
            match (replies.pop().expect("EXEC has a reply"), replies.iter().find_map(Reply::error)) {
                (Reply::Error(aborted), Some(cause)) => Reply::Error(format!("{aborted} {cause}")),
                (reply, _) => reply,
            }
        }
        Mode::Script => {
            let mut script = command!["EVAL", RUN_ALL, keys.len().to_string()];
            script.extend(keys.iter().map(|key| key.clone().into_bytes()));
            for command in commands {
                script.push(command.len().to_string().into_bytes());
                script.extend_from_slice(command);
            }
            ask(client, script)?
        }
    };
    match whole {
        Reply::Aggregate(b'*', replies) if replies.len() == commands.len() => Ok(replies),
        Reply::Error(_) => Ok(vec![whole; commands.len()]),
        _ => Err(io::Error::other(format!("{} commands got {}", commands.len(), brief(&whole)))),
    }
}

/// Whether a reply is an error that contains this text.
pub(crate) fn is_error(reply: &Reply, text: &str) -> bool {
    reply.error().is_some_and(|error| error.contains(text))
}

/// A reply as text, with long strings and aggregates cut short.
pub(crate) fn brief(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) if bytes.len() > 24 => format!("\"{}…\" of {}", bytes[..16].escape_ascii(), bytes.len()),
        Reply::Aggregate(kind, items) => {
            let first: Vec<String> = items.iter().take(6).map(brief).collect();
            format!("{}{}[{}]", char::from(*kind), items.len(), first.join(", "))
        }
        _ => reply.to_string(),
    }
}
