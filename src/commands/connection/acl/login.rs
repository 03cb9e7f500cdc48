//! Which user a connection is: by default, by password, or by certificate.
//!
//! Until ACL changes `default`, that user follows each node's `requirepass`, and a client has no [`User`] for it.

use std::sync::Arc;
use std::time::Instant;

use annulus_cluster::control_plane::users::Namespace;

use super::cache::UserCache;
use super::user::{DEFAULT, PasswordHash, User, hash_password};
use crate::commands::client;
use crate::commands::client_state::ClientState;
use crate::commands::session::SessionCommand;
use crate::config::RuntimeConfig;
use crate::node::Node;
use crate::node::shared::users::{DenialReason, Denied};

pub(crate) const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// `default` as this node's `requirepass` defines it.
pub(super) fn implicit_default(runtime: &RuntimeConfig) -> User {
    User::implicit_default(runtime.requirepass.as_ref().map(|password| hash_password(password.reveal().as_bytes())))
}

/// The proof with which a client has logged in.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Credential {
    /// It is `default` without a password, or has not logged in.
    #[default]
    None,
    Password(PasswordHash),
    Certificate,
}

/// Whether a client stays logged in when its user has changed. As in Redis, a new password or `off` ends no connection.
/// But a login is void if the user was deleted in between, or if the node allowed it only because it had yet to learn of
/// the change.
pub(crate) fn outlasts(client: &ClientState, changed: &User) -> bool {
    let is_same_user = client.user.as_ref().is_none_or(|user| user.version.generation == changed.version.generation);
    let is_valid = match &client.credential {
        Credential::None => changed.has_nopass,
        Credential::Password(hash) => changed.has_nopass || changed.has_password(hash),
        Credential::Certificate => true,
    };
    let is_later = changed.version.changed_ms >= client.logged_in_ms;
    is_same_user && (!client.authenticated || is_later || is_valid && changed.is_enabled)
}

/// The parts of a core that decide a login.
pub(crate) struct Login<'a> {
    pub(crate) node: &'a Node,
    pub(crate) runtime: &'a RuntimeConfig,
    pub(crate) users: &'a mut UserCache,
    pub(crate) client: &'a mut ClientState,
    pub(crate) now_ms: u64,
}

impl Login<'_> {
    /// The user with which a name logs in; `None` for an unknown one, and for `default` under `requirepass`.
    fn find(&mut self, name: &[u8]) -> Option<Arc<User>> {
        let is_rescued = name == DEFAULT && self.client.may_be_rescued(&self.node.config);
        self.users.get(name).filter(|_| !is_rescued)
    }

    fn needs_no_password(&self, user: &User) -> bool {
        user.has_nopass && self.node.config.allows_nopass()
    }

    /// Whether a client is `default` without a password.
    pub(crate) fn is_default_open(&mut self) -> bool {
        match self.find(DEFAULT) {
            Some(user) => user.is_enabled && self.needs_no_password(&user),
            None => self.runtime.requirepass.is_none(),
        }
    }

    /// Makes the client `default` or the user of its certificate, as a new connection is.
    pub(crate) fn reset(&mut self) {
        let user = self.find(DEFAULT);
        match self.is_default_open() {
            true => self.enter(user, Credential::None),
            false => (self.client.user, self.client.authenticated) = (user, false),
        }
        self.by_certificate();
    }

    fn enter(&mut self, user: Option<Arc<User>>, credential: Credential) {
        (self.client.credential, self.client.logged_in_ms) = (credential, self.now_ms);
        if !self.client.authenticated {
            self.node.unauthenticated.remove(self.client.id);
        }
        (self.client.user, self.client.authenticated, self.client.astray.user) = (user, true, false);
    }

    /// Logs the client in if the password is right. An unknown user takes the same steps as a known one.
    fn by_password(&mut self, name: &[u8], password: &[u8]) -> bool {
        let (hash, user) = (hash_password(password), self.find(name));
        let is_right = match &user {
            Some(user) => user.is_enabled & (user.has_password(&hash) | self.needs_no_password(user)),
            None => {
                self.runtime.requirepass.as_ref().is_none_or(|required| required.matches(password)) & (name == DEFAULT)
            }
        };
        let is_right = is_right & !self.is_certificate_withdrawn();
        if is_right {
            self.enter(user, Credential::Password(hash));
        }
        is_right
    }

    /// Whether the user of the client's certificate is deleted or off. The client can then not log in as any user.
    fn is_certificate_withdrawn(&mut self) -> bool {
        let name = self.client.certified_user.clone().filter(|_| !self.client.may_be_rescued(&self.node.config));
        name.is_some_and(|name| match self.users.get(&name) {
            Some(user) => !user.is_enabled,
            None => *name != *DEFAULT && self.users.table().may_be_deleted(&name),
        })
    }

    /// Logs the client in as the user that its certificate names. If there never was one, it stays `default`, as in Redis.
    pub(crate) fn by_certificate(&mut self) {
        let Some(name) = self.client.certified_user.clone() else { return };
        if let Some(user) = self.find(&name).filter(|user| user.is_enabled) {
            return self.enter(Some(user), Credential::Certificate);
        }
        self.log_failure(&name, b"certificate");
        if self.is_certificate_withdrawn() {
            self.client.authenticated = false;
        }
    }

    fn log_failure(&mut self, name: &[u8], object: &[u8]) {
        let (peer, now_ms) = (self.client.peer, self.now_ms);
        if self.node.foreigners.is_news(peer.ip(), "login", Instant::now()) {
            // An unknown name may be a password in the wrong place.
            let is_known = name == DEFAULT || self.users.table().rules(name).is_some();
            let user = if is_known { name.escape_ascii().to_string() } else { "(unknown)".to_owned() };
            tracing::warn!(%peer, user, "a login has failed; ACL LOG has this address' further failures of this minute");
        }
        let denied = Denied::new(DenialReason::Auth, "toplevel", object, name);
        self.node.users.log().add(denied, client::line(self.client, now_ms), now_ms);
    }
}

impl SessionCommand<'_> {
    pub(crate) fn login(&mut self) -> Login<'_> {
        Login { node: self.node, runtime: self.runtime, users: self.users, client: self.client, now_ms: self.now_ms }
    }

    /// AUTH, or the option AUTH of HELLO. The error is the reply.
    pub(crate) fn authenticate(&mut self, command: &[u8], name: &[u8], password: &[u8]) -> Result<(), String> {
        let mut login = self.login();
        if login.by_password(name, password) {
            return Ok(());
        }
        // Where anybody may be `default`, a client that goes on has gained nothing.
        login.client.astray.user = !login.is_default_open();
        login.log_failure(name, command);
        Err(self.loading_refusal(name).unwrap_or_else(|| WRONG_PASSWORD.to_owned()))
    }

    /// The reply to a failed login on a starting node, whose members may know the password.
    pub(crate) fn loading_refusal(&self, name: &[u8]) -> Option<String> {
        let is_implicit = name == DEFAULT && !self.users.table().uses(Namespace::Users) && !self.users.is_incomplete();
        self.node.loading.as_ref().filter(|_| self.node.config.cluster.is_some() && !is_implicit).map(|it| it.refusal())
    }
}
