//! The reply of DYN.TRACE: joins the spans that each node has recorded (`shard/core/tracer.rs`) into one list of steps.
//!
//! As in Dapper (Sigelman et al., 2010), a request between nodes has a span on either side. Clocks differ, so only the
//! receiver's durations are used: its span is placed in the middle of the sender's.
//!
//! Ours differs in that messages carry no trace id: a node records all work on the key. If other requests on the key
//! overlap, only the first step of each kind and node is shown, and the reply says so.

use annulus_cluster::base::ids::NodeId;
use annulus_net::resp::{reader, writer};
use serde::{Deserialize, Serialize};

use super::{Report, Survey, printable};
use crate::commands::fields::Fields;
use crate::commands::table::{self, Route, Row};
use crate::commands::{Args, scripts};

/// The client's node, a coordinator to which it forwards, and that coordinator's replicas.
const DEPTH_MAX: u64 = 2;

/// The operation that a span times. It matches the operation's end with its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// A wait outside the replication protocol.
    Wait,
    /// A quorum read or write for a client of this node.
    Quorum {
        token: u64,
    },
    Store {
        token: u64,
    },
    Sent {
        to: u64,
        request: u64,
    },
    Received {
        from: u64,
        request: u64,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) operation: Operation,
    pub(crate) step: String,
    pub(crate) detail: String,
    pub(crate) core: u16,
    /// On the steady clock of the node that has recorded it.
    pub(crate) start_us: u64,
    pub(crate) duration_us: Option<u64>,
}

impl Span {
    fn end_us(&self) -> u64 {
        self.start_us.saturating_add(self.duration_us.unwrap_or(u64::MAX))
    }

    fn includes(&self, other: &Self) -> bool {
        (self.start_us..self.end_us()).contains(&other.start_us)
    }

    fn is_forward(&self) -> bool {
        self.step == "forward"
    }

    fn is_request(&self) -> bool {
        matches!(self.operation, Operation::Quorum { .. } | Operation::Received { .. })
    }
}

/// A traced command that has ended.
#[derive(Debug)]
pub(crate) struct Traced {
    pub(crate) reply: Vec<u8>,
    pub(crate) arrived_us: u64,
    pub(crate) ended_us: u64,
}

pub(crate) fn row_of(args: Args<'_>) -> Option<&'static Row> {
    table::resolve(args[0], args.get(1).copied()).ok()
}

/// The row of the command that DYN.TRACE is to run. The error is the reply.
pub(crate) fn traced_row(args: Args<'_>) -> Result<&'static Row, &'static str> {
    let has_one_key = |row: &&'static Row| match row.route {
        Route::OneKey | Route::Protocol => true,
        Route::Gather(_) => args.len() == 2 && std::ptr::eq(row.on_one_key(), *row),
        Route::Script => row.check_arity(args.len()) && matches!(scripts::key_of(args), Ok(Some(_))),
        _ => false,
    };
    let row = row_of(args).filter(has_one_key);
    row.ok_or(
        "ERR DYN.TRACE takes a single-key command or an atomic one, such as GET, INCR or LMOVE; not MGET or BLPOP",
    )
}

/// Whether a reply of DYN.TRACE says that its write is in doubt.
pub(crate) fn is_in_doubt(reply: &[u8]) -> bool {
    let error = reader::array_items(reply).and_then(|mut items| items.nth(3)).and_then(reader::read_bulk);
    error.is_some_and(|error| error.starts_with(b"INDOUBT "))
}

/// Writes the reply, given the spans of this core.
pub(crate) fn write(survey: &Survey, traced: &Traced, spans: &[Span], out: &mut Vec<u8>) {
    let own = &spans[..spans.partition_point(|span| span.start_us <= traced.ended_us)];
    let mut steps = Steps { survey, own: spans, rows: Vec::new(), is_shared: false };
    steps.add(own, Frame { node: survey.view.own, depth: 0, origin_us: traced.arrived_us, offset_us: 0 });
    let error = reader::read_error(&traced.reply);
    let fields = survey
        .fields()
        .field("reply", |out| match error {
            Some(_) => writer::null(out, survey.protocol),
            None => out.extend_from_slice(&traced.reply),
        })
        .optional("error", error.map(printable))
        .number("total_us", traced.ended_us.saturating_sub(traced.arrived_us))
        .flag("key_was_busy", steps.is_shared)
        .rows("steps", steps.rows);
    survey.with_missing(fields).write(out);
}

/// Places a node's spans in the trace: its time `origin_us` is `offset_us` after the command's arrival.
#[derive(Clone, Copy)]
struct Frame {
    node: NodeId,
    depth: u64,
    origin_us: u64,
    offset_us: u64,
}

struct Steps<'a> {
    survey: &'a Survey,
    own: &'a [Span],
    rows: Vec<Fields>,
    is_shared: bool,
}

impl<'a> Steps<'a> {
    fn add(&mut self, spans: &[Span], frame: Frame) {
        // A node that forwards may be a replica too. Its coordinator's requests are then part of this command.
        let is_coordinator = |node| {
            spans
                .iter()
                .any(|span| span.is_forward() && matches!(span.operation, Operation::Sent { to, .. } if to == node))
        };
        let (returned, requests): (Vec<&Span>, Vec<&Span>) =
            spans.iter().filter(|span| span.is_request()).partition(|span| {
                frame.depth == 0 && matches!(span.operation, Operation::Received { from, .. } if is_coordinator(from))
            });
        let coordinates = frame.depth == 0 || spans[0].is_forward();
        let is_shared = coordinates && requests.windows(2).any(|pair| pair[1].start_us < pair[0].end_us());
        self.is_shared |= is_shared;
        let mut shown = Vec::new();
        for span in spans {
            let (node, received) = match span.operation {
                Operation::Received { .. } => continue,
                Operation::Quorum { .. } if frame.depth > 0 => continue,
                Operation::Store { .. } if returned.iter().any(|request| request.includes(span)) => continue,
                Operation::Sent { .. } if !coordinates => continue,
                Operation::Sent { to, request } => {
                    let Some(to) = NodeId::checked(to) else { continue };
                    (to, self.received(to, Operation::Received { from: frame.node.raw(), request }, &span.step))
                }
                _ => (frame.node, &[][..]),
            };
            if coordinates && !is_shared || !shown.contains(&(node, &span.step)) {
                shown.push((node, &span.step));
                self.add_step(span, node, received, frame);
            }
        }
    }

    /// Adds a span, and the spans within it on the node that has `received` its request.
    fn add_step(&mut self, span: &Span, node: NodeId, received: &[Span], frame: Frame) {
        let start_us = span.start_us.saturating_sub(frame.origin_us).saturating_add(frame.offset_us);
        let (remote, fields) = (received.first(), self.survey.fields());
        let remote_us = remote.and_then(|remote| remote.duration_us);
        let core = if node == frame.node { Some(span.core) } else { remote.map(|remote| remote.core) };
        self.rows.push(
            fields
                .text("step", &span.step)
                .number("depth", frame.depth)
                .text("node", node)
                .count("core", core.map(u64::from))
                .number("start_us", start_us)
                .count("duration_us", span.duration_us)
                .count("remote_us", remote_us)
                .text("detail", &span.detail),
        );
        if let Some(remote) = remote.filter(|_| frame.depth < DEPTH_MAX) {
            let network_us = span.duration_us.zip(remote_us).map_or(0, |(whole, there)| whole.saturating_sub(there));
            let offset_us = start_us.saturating_add(network_us / 2);
            self.add(received, Frame { node, depth: frame.depth + 1, origin_us: remote.start_us, offset_us });
        }
    }

    /// A node's span of a request that it has received, and its spans that have begun before it replied.
    fn received(&self, node: NodeId, operation: Operation, step: &str) -> &'a [Span] {
        let spans = match self.survey.reports(node) {
            _ if node == self.survey.view.own => self.own,
            [Report::Spans(spans)] => spans,
            _ => &[],
        };
        let Some(first) = spans.iter().position(|span| span.operation == operation && span.step == step) else {
            return &[];
        };
        let within = spans[first + 1..].iter().take_while(|span| span.start_us < spans[first].end_us()).count();
        &spans[first..=first + within]
    }
}
