//! A node's HTTP port: health and metrics for every client, and the console for those that its settings admit.

use std::cell::RefCell;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use tokio_rustls::TlsAcceptor;

use super::health::{self, Status};
use super::limits::CREDENTIAL_BYTES_MAX;
use super::logins::{ConsoleLogin, Logins};
use super::query::{self, Query};
use super::response::{HttpError, Response};
use super::routes::{self, ApiCall};
use super::server::{HttpConnection, HttpServer, Request, Site};
use super::session::ConsoleSession;
use crate::commands::acl::cache::UserCache;
use crate::config::Config;
use crate::node::files::certificates::ClientTls;
use crate::node::{Node, Phase};

const DEFAULT_USER: &str = "default";

type Connection = HttpConnection<ConsoleSession>;

pub(crate) struct NodeSite {
    config: Config,
    hosts: Vec<String>,
    tls: Option<Arc<ClientTls>>,
    status: Arc<dyn Status>,
    /// Set once the node knows its identity.
    node: Arc<OnceLock<Arc<Node>>>,
    logins: RefCell<Logins>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoginForm {
    user: Option<String>,
    password: Option<String>,
}

impl Site for NodeSite {
    type Session = ConsoleSession;

    fn tls(&self) -> Option<TlsAcceptor> {
        self.tls.as_ref().map(|tls| tls.settings().rustls_config().into())
    }

    async fn answer(&self, request: Request, connection: &Connection) -> Response {
        if let Some(response) = health::answer(&request, &*self.status) {
            return response;
        }
        let response = match self.config.console_refusal(connection.is_encrypted.get()) {
            Some(reason) => HttpError::forbidden(reason).into_response(),
            None => {
                routes::answer(request, connection, &self.hosts, async |call| self.call(&call, connection).await).await
            }
        };
        let metrics = self.status.metrics();
        metrics.console_requests.fetch_add(1, Ordering::Relaxed);
        metrics.console_refusals.fetch_add(u64::from(!response.status().is_success()), Ordering::Relaxed);
        response
    }
}

impl NodeSite {
    pub(crate) fn new(
        config: &Config,
        tls: Option<Arc<ClientTls>>,
        status: Arc<dyn Status>,
        node: Arc<OnceLock<Arc<Node>>>,
    ) -> Self {
        let hosts = config.console.hosts.iter().chain(&config.announce_host).cloned().collect();
        Self { config: config.clone(), hosts, tls, status, node, logins: RefCell::default() }
    }

    /// Serves at the address `http`, unless that is off.
    pub(crate) fn start(self) -> io::Result<Option<HttpServer>> {
        let Some(address) = self.config.http else { return Ok(None) };
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let refusal = self.config.console_refusal(self.tls.is_some());
        let server = HttpServer::serve(address, self)?;
        match refusal {
            Some(reason) => tracing::info!("{reason}"),
            None => tracing::info!("the console is at {scheme}://{}/", server.address()),
        }
        Ok(Some(server))
    }

    async fn call(&self, call: &ApiCall<'_>, connection: &Connection) -> Result<String, HttpError> {
        match call.name {
            "login" => self.log_in(call.parse()?, connection).await,
            "logout" => {
                self.login_of(call)?;
                self.logins.borrow_mut().remove(call.token);
                connection.session.take();
                Ok("{}".to_owned())
            }
            "command" => {
                let (login, query) = (self.login_of(call)?, Query::of(call)?);
                let mut session = match connection.session.take().filter(|session| session.serves(&login)) {
                    Some(session) => session,
                    None => ConsoleSession::open(self.node()?, connection, &login).await?,
                };
                let reply = session.run(&query).await?;
                connection.session.set(Some(session));
                Ok(query::reply_json(reply))
            }
            _ => Err(routes::not_found()),
        }
    }

    /// The node, while it serves clients.
    fn node(&self) -> Result<&Node, HttpError> {
        match (self.status.phase(), self.node.get()) {
            (Phase::Ready, Some(node)) => Ok(node),
            (Phase::Draining, _) => Err(HttpError::unavailable("the node is shutting down")),
            _ => Err(HttpError::unavailable(self.status.loading())),
        }
    }

    fn login_of(&self, call: &ApiCall<'_>) -> Result<Arc<ConsoleLogin>, HttpError> {
        let login = self.logins.borrow_mut().find(call.token, &self.node()?.users, Instant::now());
        login.ok_or_else(|| HttpError::unauthorized("the token is missing or has expired: log in"))
    }

    async fn log_in(&self, form: LoginForm, connection: &Connection) -> Result<String, HttpError> {
        if form.user.iter().chain(&form.password).any(|text| text.len() > CREDENTIAL_BYTES_MAX) {
            return Err(HttpError::bad_request(format!("a name or password has at most {CREDENTIAL_BYTES_MAX} bytes")));
        }
        let node = self.node()?;
        let user = form.user.filter(|user| !user.is_empty()).unwrap_or_else(|| DEFAULT_USER.to_owned());
        // A session without AUTH is `default`, so every other user sends one.
        let password = form.password.or_else(|| (user != DEFAULT_USER).then(String::new));
        let login = ConsoleLogin::new(user, password, &node.users, Instant::now());
        let session = ConsoleSession::open(node, connection, &login).await?;
        if self.config.is_console_guarded() && !has_password(node, connection, &login.user).await? {
            return Err(HttpError::unauthorized(
                "beyond loopback the console admits only users that have a password, unless `console` is insecure",
            ));
        }
        let token = self.logins.borrow_mut().add(Arc::clone(&login)).map_err(HttpError::unavailable)?;
        connection.session.set(Some(session));
        if node.foreigners.is_news(connection.peer.ip(), &format!("console {}", login.user), Instant::now()) {
            tracing::info!(peer = %connection.peer, user = login.user, "a user has logged in to the console");
        }
        Ok(json!({ "token": token, "user": login.user }).to_string())
    }
}

/// A successful AUTH does not tell this, because a user without a password accepts any.
async fn has_password(node: &Node, connection: &Connection, user: &str) -> Result<bool, HttpError> {
    if user != DEFAULT_USER {
        return Ok(UserCache::new(Arc::clone(&node.users)).get(user.as_bytes()).is_some_and(|user| !user.has_nopass));
    }
    // Only the cores know the current `requirepass`.
    let anonymous = ConsoleLogin::new(user.to_owned(), None, &node.users, Instant::now());
    match ConsoleSession::open(node, connection, &anonymous).await {
        Ok(_) => Ok(false),
        Err(error) if error.status == StatusCode::UNAUTHORIZED => Ok(true),
        Err(error) => Err(error),
    }
}
