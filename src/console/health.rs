//! `/health/live`, `/health/ready`, `/health/may-stop` and `/metrics`. They need no login, and read only published state.
//!
//! Every answer closes its connection, because simple probes read to the end of the stream.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::header::{self, HeaderValue};
use hyper::{Method, StatusCode};

use super::response::{self, Response};
use super::server::{HttpConnection, HttpServer, Request, Site};
use crate::node::Phase;
use crate::node::telemetry::metrics::{self, AddedMetric, Metric, NodeMetrics};

/// A core whose event loop has stalled for this long fails the liveness check.
pub const SILENCE_MAX_MS: u64 = 5000;

/// The node state that the endpoints report.
pub trait Status: Send + Sync + 'static {
    /// The node's lifecycle phase.
    fn phase(&self) -> Phase;
    /// The cores' published metrics.
    fn metrics(&self) -> &Arc<NodeMetrics>;
    /// Why a loading node is not ready.
    fn loading(&self) -> String;
    /// Why a node that has loaded can serve no command.
    fn cannot_serve(&self) -> Option<&'static str> {
        None
    }
    /// Why a node that serves has not caught up with its cluster yet.
    fn catching_up(&self) -> Option<&'static str> {
        None
    }
    /// Whether an operator has drained the node.
    fn is_drained(&self) -> bool {
        false
    }
    /// Why the status line forbids taking this node down.
    fn why_not_stop(&self) -> Option<&'static str> {
        Some("this node knows no other replica of its data")
    }
}

/// The liveness check. Fails if a serving core's event loop has stalled for 5 s. Loading and draining nodes always
/// pass.
pub(super) fn live(status: &dyn Status) -> Result<(), String> {
    if status.phase() != Phase::Ready {
        return Ok(());
    }
    let silent = status.metrics().silence_ms().enumerate().find(|(_, silence_ms)| *silence_ms >= SILENCE_MAX_MS);
    silent.map_or(Ok(()), |(core, silence_ms)| Err(format!("core {core} has not turned for {silence_ms} ms")))
}

/// `Err` with the reason when the node should get no clients, cannot take writes, or has not caught up.
pub(super) fn ready(status: &dyn Status) -> Result<(), String> {
    match status.phase() {
        Phase::Loading => return Err(status.loading()),
        Phase::Draining => return Err("draining".to_owned()),
        Phase::Ready if status.is_drained() => return Err("draining".to_owned()),
        Phase::Ready => live(status)?,
    }
    let hung = status.metrics().cores().iter().position(|core| core.get(AddedMetric::DiskHangs) > 0);
    hung.map_or(Ok(()), |core| Err(format!("the disk hangs: a write of core {core} does not end")))?;
    let read_only = status.metrics().cores().iter().position(|core| core.get(Metric::ReadOnly) > 0);
    read_only.map_or(Ok(()), |core| Err(format!("read-only: core {core} refuses writes")))?;
    status.cannot_serve().map_or(Ok(()), |why| Err(format!("cannot serve: {why}")))?;
    status.catching_up().map_or(Ok(()), |why| Err(format!("catching up: {why}")))
}

/// `Err` with the reason unless the cluster can do without this node now.
fn may_stop(status: &dyn Status) -> Result<(), String> {
    match status.phase() {
        Phase::Loading => Err(status.loading()),
        Phase::Draining => Err("draining".to_owned()),
        Phase::Ready => status.why_not_stop().map_or(Ok(()), |why| Err(format!("do not stop: {why}"))),
    }
}

/// `None` for any other path.
pub(super) fn answer(request: &Request, status: &dyn Status) -> Option<Response> {
    let verdict = |result: Result<(), String>| match result {
        Ok(()) => text(StatusCode::OK, "ok"),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, &reason),
    };
    Some(closing(match request.uri().path() {
        "/health/live" | "/health/ready" | "/health/may-stop" | "/metrics"
            if ![Method::GET, Method::HEAD].contains(request.method()) =>
        {
            let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD");
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            response
        }
        "/health/live" => verdict(live(status)),
        "/health/ready" => verdict(ready(status)),
        "/health/may-stop" => verdict(may_stop(status)),
        "/metrics" => response::new(StatusCode::OK, metrics::CONTENT_TYPE, metrics::render(status.metrics()).into()),
        path if path.starts_with("/health") || path.starts_with("/metrics/") => not_found(),
        _ => return None,
    }))
}

fn not_found() -> Response {
    text(StatusCode::NOT_FOUND, "there are /health/live, /health/ready, /health/may-stop and /metrics")
}

fn text(status: StatusCode, line: &str) -> Response {
    response::new(status, "text/plain; charset=utf-8", format!("{line}\n").into())
}

fn closing(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// A port without a console.
struct HealthSite<S>(Arc<S>);

impl<S: Status> Site for HealthSite<S> {
    type Session = ();

    async fn answer(&self, request: Request, _: &HttpConnection<()>) -> Response {
        answer(&request, &*self.0).unwrap_or_else(|| closing(not_found()))
    }
}

/// Serves only health and metrics at `address`, if given. An error names the address and the system's reason.
pub fn start(address: Option<SocketAddr>, status: Arc<impl Status>) -> io::Result<Option<HttpServer>> {
    address.map(|address| HttpServer::serve(address, HealthSite(status))).transpose()
}

impl HttpServer {
    /// Serves only health and metrics. Errors come from the kernel.
    pub fn start(address: SocketAddr, status: Arc<impl Status>) -> io::Result<Self> {
        Self::spawn(address, HealthSite(status))
    }
}
