//! The reply to one command while the node loads.
//!
//! Invariant: every command gets exactly one reply.

use annulus_net::resp::{Arguments, writer};
use smallvec::SmallVec;

use super::estimate::Loaded;
use super::greeter::Greeter;
use crate::commands::client_state::ClientState;

/// The client's fate after the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    /// Continue with its next command.
    GoOn,
    /// It is closed.
    Close,
}

/// Answers a command. INFO needs no password here: `/health/ready` reports the same.
pub(super) fn answer(
    out: &mut Vec<u8>,
    args: Arguments<'_>,
    (greeter, client): (&Greeter, &mut ClientState),
    loaded: &Loaded,
) -> Then {
    let args: SmallVec<[&[u8]; 8]> = args.iter().collect();
    let is = |name: &str| args[0].eq_ignore_ascii_case(name.as_bytes());
    if is("quit") {
        out.extend_from_slice(writer::OK);
        return Then::Close;
    }
    if is("info") {
        writer::verbatim(out, client.protocol, "txt", info(loaded).as_bytes());
    } else if !greeter.answer(client, &args, out) {
        refuse(out, loaded);
    }
    Then::GoOn
}

/// The LOADING error, for every command that is not served yet.
pub(super) fn refuse(out: &mut Vec<u8>, loaded: &Loaded) {
    let text = match &loaded.awaited {
        Some(awaited) => format!("LOADING Annulus is waiting: {awaited}"),
        None => format!("LOADING Annulus is loading the dataset: {} % done", loaded.percent().floor()),
    };
    writer::error(out, &text);
}

/// The reply to INFO, whichever sections are requested: the others have nothing to report yet.
fn info(loaded: &Loaded) -> String {
    let (percent, eta) = (loaded.percent(), loaded.eta_seconds());
    format!("# Persistence\r\nloading:1\r\nloading_loaded_perc:{percent:.2}\r\nloading_eta_seconds:{eta}\r\n")
}
