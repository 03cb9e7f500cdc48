//! The console of a local cluster: the nodes' page, with faults and the demo at `/api/dev`. It outlives any node.
//!
//! Invariant: no call is served without the token of the control port.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::command::{Command, Direction};
use super::demo::Demo;
use super::supervisor::handle::{ClusterHandle, NodeCondition};
use crate::command_line::admin::{AdminError, Client};
use crate::console::query::{self, Query};
use crate::console::response::{HttpError, Response};
use crate::console::routes::{self, ApiCall};
use crate::console::server::{HttpConnection, HttpServer, Request, Site};
use crate::console::value::Value;

struct DevSite {
    /// These hashes compare in constant time.
    token: blake3::Hash,
    cluster: Arc<ClusterHandle>,
    demo: Arc<Demo>,
}

/// The connection to a node that served an HTTP connection's last command.
struct DevSession {
    node: usize,
    database: u32,
    client: Client,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase", deny_unknown_fields)]
enum DevAction {
    State,
    Kill { node: usize },
    Pause { node: usize },
    Cut { node: usize },
    Heal { node: Option<usize> },
    Split { groups: [Vec<usize>; 2] },
    Step { step: usize },
}

/// Serves on a free port of loopback.
pub(super) fn serve(cluster: ClusterHandle, token: &str) -> io::Result<HttpServer> {
    let cluster = Arc::new(cluster);
    let site = DevSite { token: blake3::hash(token.as_bytes()), demo: Demo::new(Arc::clone(&cluster)), cluster };
    HttpServer::serve((Ipv4Addr::LOCALHOST, 0).into(), site)
}

impl Site for DevSite {
    type Session = DevSession;

    async fn answer(&self, request: Request, connection: &HttpConnection<DevSession>) -> Response {
        routes::answer(request, connection, &[], async |call| self.call(&call, connection).await).await
    }
}

impl DevSite {
    async fn call(&self, call: &ApiCall<'_>, connection: &HttpConnection<DevSession>) -> Result<String, HttpError> {
        if blake3::hash(call.token.as_bytes()) != self.token {
            return Err(HttpError::unauthorized("open the address that `annulus dev` has printed, with its token"));
        }
        let cluster = Arc::clone(&self.cluster);
        match call.name {
            "dev" => {
                let (action, demo) = (call.parse()?, Arc::clone(&self.demo));
                let done = spawn_blocking(move || act(action, &cluster, &demo)).await;
                done.map_err(HttpError::unavailable)?.map_err(|text| HttpError::new(StatusCode::CONFLICT, text))?;
                let (nodes, writes) = (self.cluster.nodes(), self.demo.writes());
                Ok(json!({ "nodes": nodes, "writes": writes, "demo": self.demo.to_json() }).to_string())
            }
            "command" => {
                let query = Query::of(call)?;
                let (node, session) = (self.choose_node(query.node)?, connection.session.take());
                match spawn_blocking(move || run(&query, &cluster, node, session))
                    .await
                    .map_err(HttpError::unavailable)?
                {
                    Ok((reply, session)) => {
                        connection.session.set(Some(session));
                        Ok(query::reply_json(Ok(reply)))
                    }
                    Err(AdminError::Refused(text) | AdminError::Password(text)) => Ok(query::reply_json(Err(text))),
                    Err(error) => Err(HttpError::unavailable(error)),
                }
            }
            _ => Err(routes::not_found()),
        }
    }

    /// The wanted node, or else the one that reaches most of the others.
    fn choose_node(&self, wanted: Option<usize>) -> Result<usize, HttpError> {
        let candidates = self.cluster.nodes().into_iter().filter(|node| wanted.is_none_or(|index| index == node.index));
        match candidates.min_by_key(|node| (node.state, node.separated_from.len())) {
            None => Err(HttpError::bad_request(format!("nodes are 0 to {}", self.cluster.size() - 1))),
            Some(node) if node.state < NodeCondition::Paused => Ok(node.index),
            Some(node) => Err(HttpError::unavailable(format!("node {} does not run: heal it", node.index))),
        }
    }
}

fn act(action: DevAction, cluster: &ClusterHandle, demo: &Arc<Demo>) -> Result<(), String> {
    match action {
        DevAction::State => Ok(()),
        DevAction::Kill { node } => cluster.tell(Command::Kill(node)),
        DevAction::Pause { node } => cluster.tell(Command::Pause(node)),
        DevAction::Cut { node } => cluster.tell(Command::Cut(node, Direction::Both)),
        DevAction::Heal { node: Some(node) } => cluster.tell(Command::Heal(node)),
        DevAction::Heal { node: None } => cluster.heal_all(),
        DevAction::Split { groups } => cluster.split(&groups),
        DevAction::Step { step } => demo.start_step(step),
    }
}

fn run(
    query: &Query,
    cluster: &ClusterHandle,
    node: usize,
    last: Option<DevSession>,
) -> Result<(Value, DevSession), AdminError> {
    let database = query.database;
    if let Some(mut session) = last.filter(|session| session.node == node && session.database == database) {
        match session.client.ask_with(&query.arguments(), query.parser()) {
            // The node may have restarted, and a read can be repeated.
            Err(AdminError::Exchange { .. }) => {}
            reply => return Ok((reply?, session)),
        }
    }
    let mut client = cluster.connect(node)?;
    if database != 0 {
        client.ask(&[b"SELECT", database.to_string().as_bytes()])?;
    }
    Ok((client.ask_with(&query.arguments(), query.parser())?, DevSession { node, database, client }))
}
