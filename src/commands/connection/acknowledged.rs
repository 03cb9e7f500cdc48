//! Per-connection acknowledgement: DYN.CONSISTENCY sets the quorums, and WAIT and WAITAOF report how many nodes have
//! the connection's writes.
//!
//! Invariant: WAIT never reports more than was guaranteed for every acknowledged write of the connection. A write's
//! reply already means that W nodes have it, so WAIT waits only for those replies, and does not query further replicas.
//! A write in doubt has no guarantee: see [`crate::shard::clients::promises`].

use annulus_cluster::data_plane::event::Quorum;
use annulus_net::resp::{Protocol, writer};

use crate::commands::consistency::{Bounds, Consistency, Count};
use crate::commands::data::parse_integer;
use crate::commands::fields::Fields;
use crate::commands::session::{Answer, SessionCommand, ok};
use crate::commands::{Args, yes_or_no};
use crate::config::Durability;
use crate::config::runtime::{CommandOrder, TransactionMode};

/// The arguments of DYN.CONSISTENCY.
struct Options {
    /// The connection's earlier counts, with the given ones in their place.
    consistency: Consistency,
    order: Option<CommandOrder>,
    transaction_mode: Option<TransactionMode>,
}

/// DYN.CONSISTENCY. Without arguments it reports the effective settings.
pub fn consistency(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let before = in_force(context);
    let client = &mut *context.client;
    if args.len() == 1 {
        let order = client.order.unwrap_or(context.runtime.command_order);
        let mode = client.transaction_mode.unwrap_or(context.runtime.transactions);
        return write_consistency(context.out, client.protocol, &before, client.consistency.attributes, order, mode);
    }
    let bounds = Bounds::at(&context.node.config, &context.node.view.get());
    match parse_consistency(&args[1..], client.consistency, (bounds, client.protocol)) {
        Err(text) => writer::error(context.out, &text),
        Ok(Options { consistency, order, transaction_mode }) => {
            if client.has_written {
                client.promised.lower(before.w, before.dw);
            }
            client.consistency = consistency;
            client.order = order.or(client.order);
            client.transaction_mode = transaction_mode.or(client.transaction_mode);
            ok(context.out);
        }
    }
}

fn in_force(context: &SessionCommand<'_>) -> Quorum {
    let view = context.node.view.get();
    context.client.consistency.quorum(&context.node.config.quorums_at(view.wanted), view.copies)
}

/// Parses the arguments of DYN.CONSISTENCY. The error is the reply.
fn parse_consistency(
    arguments: Args<'_>,
    mut consistency: Consistency,
    (bounds, protocol): (Bounds, Protocol),
) -> Result<Options, String> {
    let mut order = None;
    let mut transaction_mode = None;
    let (pairs, rest) = arguments.as_chunks::<2>();
    for &[name, value] in pairs {
        if let Some(count) = Count::named(name) {
            consistency.set(count, bounds.read(count, value)?);
        } else if name.eq_ignore_ascii_case(b"ATTRIBUTES") {
            consistency.attributes = yes_or_no("ATTRIBUTES", value)?;
            if consistency.attributes && protocol != Protocol::Resp3 {
                return Err("ERR only RESP3 has attributes: send HELLO 3 first".to_owned());
            }
        } else if name.eq_ignore_ascii_case(b"ORDER") {
            order = Some(CommandOrder::named(value).ok_or("ERR ORDER must be key or strict")?);
        } else if name.eq_ignore_ascii_case(b"TRANSACTIONS") {
            // Only a whole node can be strict, because the transactions of several connections share their commits.
            let mut modes = [TransactionMode::Auto, TransactionMode::PerKey].into_iter();
            let named = modes.find(|mode| mode.name().as_bytes().eq_ignore_ascii_case(value));
            transaction_mode = Some(named.ok_or("ERR TRANSACTIONS must be auto or per-key")?);
        } else {
            let name = String::from_utf8_lossy(&name[..name.len().min(32)]);
            return Err(format!(
                "ERR DYN.CONSISTENCY has no option '{name}'; it has R, W, PR, PW, DW, ATTRIBUTES, ORDER and TRANSACTIONS"
            ));
        }
    }
    if rest.is_empty() {
        Ok(Options { consistency, order, transaction_mode })
    } else {
        Err("ERR syntax error".to_owned())
    }
}

fn write_consistency(
    out: &mut Vec<u8>,
    protocol: Protocol,
    quorum: &Quorum,
    attributes: bool,
    order: CommandOrder,
    mode: TransactionMode,
) {
    let Quorum { n, r, w, pr, pw, dw } = *quorum;
    let counts = [("n", n), ("r", r), ("w", w), ("pr", pr), ("pw", pw), ("dw", dw)];
    let fields =
        counts.into_iter().fold(Fields::new(protocol), |fields, (name, nodes)| fields.number(name, nodes.into()));
    let fields = fields.text("attributes", if attributes { "yes" } else { "no" });
    fields.text("order", order.name()).text("transactions", mode.name()).write(out);
}

/// WAIT: the number of replicas, minus one, that are guaranteed to have all acknowledged writes of this connection.
pub fn wait(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    if let Err(text) = check_wait(&args[1..]) {
        return context.refuse(text);
    }
    let quorum = in_force(context);
    let (w, _) = context.client.promised.at_most(quorum.w, quorum.dw);
    writer::integer(context.out, i64::from(w.saturating_sub(1)));
    Answer::Promise(b":0\r\n")
}

/// WAITAOF: like WAIT, for stable storage. Reports whether one node has all writes, and how many others do.
pub fn wait_aof(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    if let Err(text) = check_wait_aof(&args[1..], context.node.config.durability) {
        return context.refuse(text);
    }
    let quorum = in_force(context);
    let (_, dw) = context.client.promised.at_most(quorum.w, quorum.dw);
    // On a standalone node only the durability of the node and of the keyspaces matters.
    let dw = match context.node.view.get().is_standalone() {
        true => {
            u8::from(context.node.config.durability == Durability::Sync && !context.client.promised.has_early_write)
        }
        false => dw,
    };
    writer::array_header(context.out, 2);
    writer::integer(context.out, i64::from(dw.min(1)));
    writer::integer(context.out, i64::from(dw.saturating_sub(1)));
    Answer::Promise(b"*2\r\n:0\r\n:0\r\n")
}

/// WAIT and WAITAOF in a script, whose writes no replica has yet. The error is the reply.
pub(crate) fn wait_in_script(args: Args<'_>, out: &mut Vec<u8>) -> Result<(), &'static str> {
    match &args[1..] {
        wait @ [_, _] => check_wait(wait).map(|()| writer::integer(out, 0)),
        wait_aof => check_wait_aof(wait_aof, Durability::Sync).map(|()| out.extend_from_slice(b"*2\r\n:0\r\n:0\r\n")),
    }
}

/// Validates `numreplicas timeout`, with Redis' error texts.
fn check_wait(arguments: Args<'_>) -> Result<(), &'static str> {
    let &[replicas, timeout] = arguments else { unreachable!("the arity was checked") };
    parse_integer(replicas).ok_or("ERR value is not an integer or out of range")?;
    match parse_integer(timeout) {
        None => Err("ERR timeout is not an integer or out of range"),
        Some(..0) => Err("ERR timeout is negative"),
        Some(_) => Ok(()),
    }
}

/// Validates `numlocal numreplicas timeout`, with Redis' error texts.
fn check_wait_aof(arguments: Args<'_>, durability: Durability) -> Result<(), &'static str> {
    let &[local, ref rest @ ..] = arguments else { unreachable!("the arity was checked") };
    match parse_integer(local).ok_or("ERR value is not an integer or out of range")? {
        0 => {}
        1 if durability == Durability::Memory => {
            return Err("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
        }
        1 => {}
        _ => return Err("ERR value is out of range, value must between 0 and 1"),
    }
    match parse_integer(rest[0]) {
        Some(..0) => Err("ERR value is out of range, must be positive"),
        _ => check_wait(rest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds { copies: 3, is_memory: false };

    fn parse(text: &str, protocol: Protocol) -> Result<Consistency, String> {
        let args: Vec<&[u8]> = text.split_ascii_whitespace().map(str::as_bytes).collect();
        parse_consistency(&args, Consistency::default(), (BOUNDS, protocol)).map(|options| options.consistency)
    }

    #[test]
    fn a_connection_says_what_it_wants() {
        let mut expected = Consistency::default();
        expected.set(Count::R, 3);
        expected.set(Count::Dw, 0);
        assert_eq!(parse("r 3 DW 0", Protocol::Resp2), Ok(expected));
        expected.attributes = true;
        assert_eq!(parse("R 3 DW 0 attributes YES", Protocol::Resp3), Ok(expected));
        let bad = [
            ("R", "ERR syntax error"),
            ("W 4", "ERR W must be an integer from 1 to 3: a key has 3 copies"),
            (
                "N 3",
                "ERR DYN.CONSISTENCY has no option 'N'; it has R, W, PR, PW, DW, ATTRIBUTES, ORDER and TRANSACTIONS",
            ),
            ("ATTRIBUTES 1", "ERR ATTRIBUTES must be yes or no"),
            ("ATTRIBUTES yes", "ERR only RESP3 has attributes: send HELLO 3 first"),
        ];
        for (text, expected) in bad {
            assert_eq!(parse(text, Protocol::Resp2).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn what_is_in_force_is_a_map() {
        let quorum = Quorum { n: 3, r: 2, w: 2, pr: 0, pw: 0, dw: 1 };
        let mut out = Vec::new();
        write_consistency(&mut out, Protocol::Resp3, &quorum, true, CommandOrder::Key, TransactionMode::Auto);
        let reply = String::from_utf8(out).unwrap().replace("\r\n", "|");
        assert_eq!(
            reply,
            "%9|$1|n|:3|$1|r|:2|$1|w|:2|$2|pr|:0|$2|pw|:0|$2|dw|:1|$10|attributes|$3|yes|$5|order|$3|key|$12|transactions|$4|auto|"
        );
    }

    #[test]
    fn arguments_of_wait_are_those_of_redis() {
        let args = |text: &'static str| -> Vec<&'static [u8]> { text.split(' ').map(str::as_bytes).collect() };
        let (sync, memory) = (Durability::Sync, Durability::Memory);
        for good in ["5 0", "0 100", "-1 0"] {
            assert_eq!(check_wait(&args(good)), Ok(()), "{good}");
        }
        assert_eq!(check_wait(&args("x 0")), Err("ERR value is not an integer or out of range"));
        assert_eq!(check_wait(&args("1 x")), Err("ERR timeout is not an integer or out of range"));
        assert_eq!(check_wait(&args("1 -1")), Err("ERR timeout is negative"));
        assert_eq!(check_wait_aof(&args("1 5 0"), sync), Ok(()));
        assert_eq!(check_wait_aof(&args("0 5 0"), memory), Ok(()));
        let bad = [
            ("x 5 0", "ERR value is not an integer or out of range"),
            ("2 5 0", "ERR value is out of range, value must between 0 and 1"),
            ("0 -1 0", "ERR value is out of range, must be positive"),
            ("0 x 0", "ERR value is not an integer or out of range"),
            ("0 5 -1", "ERR timeout is negative"),
        ];
        for (text, expected) in bad {
            assert_eq!(check_wait_aof(&args(text), sync), Err(expected), "{text}");
        }
        let no_log = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
        assert_eq!(check_wait_aof(&args("1 5 0"), memory), Err(no_log));
    }
}
