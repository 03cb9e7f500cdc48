//! A feed that subscribes to a primary's keyspace notifications, for sources that refuse PSYNC.
//!
//! Notifications can be turned off, and FLUSHALL sends none. The cut-over therefore compares everything.

use std::convert::Infallible;
use std::sync::{LazyLock, mpsc};
use std::time::Instant;

use super::changes::Change;
use super::feed::{Listener, Position};
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::AdminError;

const SETTING: &str = "notify-keyspace-events";

/// The offset is a time of this process. The reply to a PING follows all notifications from before the PING was sent.
pub(super) fn position_now() -> Position {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Position { history: String::new(), offset: START.elapsed().as_micros() as u64 }
}

pub(super) fn listen(listener: &mut Listener) -> Result<Infallible, AdminError> {
    require_notifications(listener)?;
    let mut link = listener.open_link()?;
    link.get_mut().send(&Pipeline::of(&[b"PSUBSCRIBE", b"__keyevent@*"])).map_err(|error| listener.broken(error))?;
    if let Reply::Error(text) = Reply::read(&mut link).map_err(|error| listener.broken(error))? {
        return Err(AdminError::Refused(format!("{text} (PSUBSCRIBE at {})", listener.endpoint)));
    }
    let (ping_times, unanswered) = mpsc::channel();
    link.get_mut().heartbeat = Some(Box::new(move || {
        ping_times.send(position_now().offset).expect("the receiver lives while the link is read");
        Pipeline::of(&[b"PING"])
    }));
    let on_pong = |listener: &Listener| {
        if let Ok(sent) = unanswered.try_recv() {
            listener.advance(sent);
        }
    };
    listener.attach(Position { offset: 0, ..position_now() });
    loop {
        let reply = Reply::read(&mut link).map_err(|error| listener.broken(error))?;
        if let Reply::Error(text) = &reply {
            // A source that cannot save refuses PING, but still announces its expiries.
            if text.starts_with("MISCONF") {
                on_pong(listener);
                continue;
            }
            return Err(AdminError::Refused(format!("{text} (PING at {})", listener.endpoint)));
        }
        match &reply.into_strings().unwrap_or_default()[..] {
            [_, _, channel, key] => match parse_channel(channel) {
                Some((_, "keymiss")) | None => {}
                Some((database, "del" | "expired" | "evicted" | "hexpired")) => {
                    listener.note(database, key, Change::Removal)
                }
                Some((database, _)) => listener.note(database, key, Change::Write),
            },
            [_, _] => on_pong(listener),
            _ => {}
        }
    }
}

/// The database and the event of a channel such as `__keyevent@0__:set`.
fn parse_channel(channel: &[u8]) -> Option<(u64, &str)> {
    let (database, event) = str::from_utf8(channel).ok()?.strip_prefix("__keyevent@")?.split_once("__:")?;
    Some((database.parse().ok()?, event))
}

fn require_notifications(listener: &mut Listener) -> Result<(), AdminError> {
    let setting = listener.ask(&[b"CONFIG", b"GET", SETTING.as_bytes()])?.into_strings();
    let endpoint = &listener.endpoint;
    match setting.as_deref() {
        Some([_, classes]) if classes.contains(&b'E') && classes.contains(&b'A') => {}
        Some([_, _]) => {
            return Err(AdminError::Refused(format!(
                "ERR {endpoint} does not announce all changes: add E and A to its setting, as with `CONFIG SET {SETTING} EA`"
            )));
        }
        _ => eprintln!("annulus: {endpoint} does not show its settings: make sure that {SETTING} has E and A"),
    }
    Ok(())
}
