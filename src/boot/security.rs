//! The certificate and the users at the start. The placeholder and the node share them.
//!
//! Invariant: a node whose users are lost lets no client in until it has them from the members, unless `--rescue` is given.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::BootError;
use super::loading::Loading;
use crate::config::Config;
use crate::node::files::atomic_file::WholeFileError;
use crate::node::files::certificates::ClientTls;
use crate::node::files::users_file::{self, StoredUsers};
use crate::node::shared::startup::Startup;
use crate::node::shared::users::SharedUsers;
use crate::node::{Node, Phase};
use crate::node_meta::{self, NodeMeta, SharedMeta};

const USERS_POLL: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Security {
    pub(super) tls: Option<Arc<ClientTls>>,
    users: Arc<SharedUsers>,
}

impl Security {
    /// Reads the certificate, and the users as far as they can be read.
    pub(super) fn read(config: &Config) -> Result<Self, BootError> {
        let tls = config
            .security
            .tls
            .as_ref()
            .map(|tls| ClientTls::start(tls, config.announced_host(), config.core_count()))
            .transpose();
        let security = Self { tls: tls.map_err(BootError::Secret)?, users: Arc::default() };
        let is_new = config.cluster.is_some() && !config.data.join(node_meta::FILE_NAME).exists();
        security.users.publish(match users_file::read(&config.data) {
            Ok(Some(users)) => users,
            read => StoredUsers { is_incomplete: is_new || read.is_err(), ..StoredUsers::default() },
        });
        if config.security.rescue {
            tracing::warn!(
                "--rescue: from loopback, the user default has all rights. Restart without it when the users are repaired"
            );
        }
        Ok(security)
    }

    pub(super) fn give_to(&self, node: &mut Node) {
        (node.tls, node.users) = (self.tls.clone(), Arc::clone(&self.users));
    }

    /// Reads the users of the locked directory, and checks them against `node.meta`.
    pub(super) fn check_users(
        &self,
        config: &Config,
        meta: &NodeMeta,
        file: &SharedMeta,
        is_alone: bool,
    ) -> Result<(), BootError> {
        let failed = |error: std::io::Error| BootError::Data(format!("{}: {error}", config.data.display()));
        let (loss, is_damaged) = match users_file::read(&config.data) {
            Ok(Some(users)) => {
                let has_users = !users.table.is_empty();
                self.users.publish(users);
                return if has_users { users_file::register(file).map_err(failed) } else { Ok(()) };
            }
            Ok(None) if !meta.cluster.has_users => {
                self.users.publish(StoredUsers::default());
                return Ok(());
            }
            Ok(None) => (format!("the file `users` is missing from {}", config.data.display()), false),
            Err(error @ WholeFileError::Damaged(_)) => (error.to_string(), true),
            Err(error) => return Err(BootError::Data(error.to_string())),
        };
        if (is_alone || config.cluster.is_none()) && !config.security.rescue {
            let remedy = "copy it from a snapshot, or start with --rescue and define the users again";
            return Err(BootError::Data(format!("{loss}, and no other node has the users: {remedy}")));
        }
        tracing::warn!(
            "{loss}: {}",
            if is_alone { "define the users again" } else { "they are taken from the members" }
        );
        if is_damaged {
            users_file::register(file).and_then(|()| users_file::set_aside(&config.data)).map_err(failed)?;
        }
        self.users.publish(StoredUsers { is_incomplete: true, ..StoredUsers::default() });
        Ok(())
    }
}

/// Lets the cores serve. They serve only peers until the members' users have come.
pub(super) fn begin_serving(node: &Node, loading: &Loading, startup: &Startup) {
    if node.users.are_awaited() {
        node.enter(Phase::Ready);
        startup.set_awaited(Some("this node asks the other members for the users".to_owned()));
        while node.users.are_awaited() && node.phase() == Phase::Ready {
            std::thread::sleep(USERS_POLL);
        }
    }
    loading.stop();
    node.defers_clients.store(false, Ordering::Release);
    node.enter(Phase::Ready);
    node.wake_cores();
}
