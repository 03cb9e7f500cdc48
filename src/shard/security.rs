//! Applies users and secrets to a core's connections: new clients, changed users, and the renewal of links.
//!
//! Invariant: a client's next command is checked against the users that were published when its iteration began.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::Disk;
use annulus_net::ring::ConnectionId;

use super::Shard;
use crate::commands::acl::login;
use crate::commands::acl::user::{DEFAULT, User};
use crate::commands::client_state::ClientState;
use crate::node::shared::subscriptions::Kind;
use crate::node::shared::users::DenialReason;
use crate::node::telemetry::metrics::Metric;
use crate::peers::renewal;

fn may_keep_subscriptions(user: &User, client: &ClientState) -> bool {
    client.subscriptions.as_ref().is_none_or(|subscriptions| {
        let may_keep = |kind| subscriptions.names(kind).iter().all(|name| user.may_listen(name, kind == Kind::Pattern));
        Kind::ALL.into_iter().all(may_keep)
    })
}

impl<D: Disk> Shard<D> {
    /// Notes that a new client has TLS, and which name its certificate has proved.
    pub(crate) fn on_encrypted(&mut self, connection: ConnectionId, certified_name: Option<&str>) {
        let client = &mut self.clients.session(self.clients.of(connection)).requester.client;
        client.is_encrypted = true;
        let logs_in = self.core.node.config.security.tls.as_ref().is_some_and(|tls| tls.certificate_logs_in);
        if let Some(name) = certified_name
            && logs_in
        {
            client.certified_user = Some(name.as_bytes().into());
            let was_default = client.authenticated;
            self.core.login(client).by_certificate();
            if was_default && !client.authenticated {
                self.core.node.unauthenticated.add(client.id, self.core.number);
            }
        }
    }

    /// Registers a thread of this node as a client, which no user's rules restrict.
    pub(crate) fn on_internal_client(&mut self, connection: ConnectionId) {
        let nowhere = SocketAddr::from(([0; 4], 0));
        self.on_connected(connection, (nowhere, nowhere));
        let client = &mut self.clients.session(self.clients.of(connection)).requester.client;
        self.core.node.unauthenticated.remove(client.id);
        client.is_internal = true;
        client.authenticated = true;
        client.user = None;
        client.no_evict = true;
        client.name = b"backup".to_vec();
    }

    /// Counts a connection that TLS has ended.
    pub(crate) fn count_tls_failure(&mut self) {
        self.core.counts.add(Metric::TlsFailures, 1);
        self.core.unpublished = true;
    }

    /// Closes a client that has never logged in, to make room for a new one.
    pub(super) fn displace_client(&mut self, id: u64) {
        let found = self.clients.sessions.iter().find(|session| session.requester.client.id == id);
        if let Some(index) = found.filter(|session| session.connection.is_some()).map(|session| session.requester.index)
        {
            self.core.counts.add(Metric::ConnectionsDisplaced, 1);
            self.clients.close_now(&mut self.core, index);
        }
    }

    #[inline]
    pub(super) fn follow_users(&mut self) {
        if self.core.users.refresh() {
            self.apply_users();
        }
    }

    /// Gives each client its user's new rules. Closes those whose user is deleted or whose login is void, and subscribers
    /// that have lost a channel.
    #[cold]
    fn apply_users(&mut self) {
        let core = &mut self.core;
        let mut closing = Vec::new();
        for (index, session) in self.clients.sessions.iter_mut().filter(|(_, session)| session.connection.is_some()) {
            let client = &mut session.requester.client;
            if client.is_internal || client.user.is_none() && client.may_be_rescued(&core.node.config) {
                continue;
            }
            // It may have logged in as another user since.
            let name = client.certified_user.as_ref().filter(|name| ***name != *DEFAULT);
            let is_certified = !name.is_some_and(|name| core.users.table().may_be_deleted(name));
            match core.users.get(client.user_name()) {
                Some(user)
                    if is_certified && login::outlasts(client, &user) && may_keep_subscriptions(&user, client) =>
                {
                    client.user = Some(user)
                }
                None if is_certified && client.user.is_none() => {}
                _ => {
                    // No message may reach it any more, and no command that it has queued may run.
                    core.forget_subscriptions((index, client));
                    client.user = Some(User::without_rights(client.user_name()));
                    closing.push(index);
                }
            }
        }
        for index in closing {
            self.clients.close_after_replies(index);
            self.unblock_session(index);
        }
    }

    /// Renews the links after a reload of the secrets, and updates the metrics of links.
    pub(super) fn tick_links(&mut self) {
        let core = &mut self.core;
        let peers = &mut self.links.peers;
        let reloads = core.node.secrets.reloads();
        if std::mem::replace(&mut self.secret_reloads, reloads) != reloads {
            peers.begin_renewal(core.now_us());
        }
        if peers.old_links() > 0 {
            let view = &core.cluster.view;
            let mut members: Vec<NodeId> = view.members.iter().map(|member| member.node).collect();
            members.sort_unstable();
            let partner = renewal::partner(&members, view.own, core.now.unix_ms);
            peers.renew(core.now_us(), |node| partner == Some(node) || !members.contains(&node));
        }
        core.counts.set(Metric::LinksToRenew, peers.old_links() as u64);
        core.counts.set(Metric::LinksPlain, peers.plain_links() as u64);
    }

    /// Updates the metrics of clients' security. It runs each second.
    pub(super) fn count_security(&mut self) {
        let core = &mut self.core;
        let clients = self.clients.sessions.iter().map(|session| &session.requester.client);
        let plain = clients.filter(|client| !client.is_encrypted && !client.is_internal).count();
        core.counts.set(Metric::ConnectionsPlain, plain as u64);
        if core.number == 0 {
            let denials = core.node.users.log().counts;
            let logins = denials[DenialReason::Auth as usize];
            core.counts.set(Metric::LoginsFailed, logins);
            core.counts.set(Metric::CommandsDenied, denials.iter().sum::<u64>() - logins);
            core.counts.set(Metric::ConsoleRequests, core.node.metrics.console_requests.load(Ordering::Relaxed));
            core.counts.set(Metric::ConsoleRefusals, core.node.metrics.console_refusals.load(Ordering::Relaxed));
            let days = core.node.tls.as_ref().map(|tls| tls.days_left((core.now.unix_ms / 1000).cast_signed()));
            core.counts.set(Metric::TlsCertificateDays, days.unwrap_or(0));
            core.counts.set(Metric::TlsCertificates, days.is_some().into());
        }
    }
}
