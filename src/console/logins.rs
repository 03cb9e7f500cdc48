//! The tokens that a node has issued. They exist only in its memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use annulus_cluster::control_plane::users::UserVersion;

use super::limits::{LOGIN_LIFETIME, LOGINS_MAX};
use crate::commands::acl::user::DEFAULT;
use crate::node::shared::users::SharedUsers;

/// A login. It keeps the password, because each connection of the page authenticates a session of its own.
pub(super) struct ConsoleLogin {
    pub(super) user: String,
    pub(super) password: Option<String>,
    revision: UserRevision,
    began: Instant,
}

/// Differs after every change of a user.
#[derive(PartialEq, Eq)]
struct UserRevision {
    stored: Option<UserVersion>,
    requirepass_changes: Option<u64>,
}

impl UserRevision {
    fn of(user: &str, users: &SharedUsers) -> Self {
        Self {
            stored: users.get().stored.table.version(user.as_bytes()),
            requirepass_changes: (user.as_bytes() == DEFAULT).then(|| users.requirepass_changes()),
        }
    }
}

impl ConsoleLogin {
    /// A login is made before its password is checked, so that a change during the check ends it.
    pub(super) fn new(user: String, password: Option<String>, users: &SharedUsers, now: Instant) -> Arc<Self> {
        Arc::new(Self { revision: UserRevision::of(&user, users), user, password, began: now })
    }

    fn is_valid(&self, users: &SharedUsers, now: Instant) -> bool {
        now < self.began + LOGIN_LIFETIME && self.revision == UserRevision::of(&self.user, users)
    }
}

/// Logins and their last use, by the token's hash: the time of a lookup says nothing about a token.
#[derive(Default)]
pub(super) struct Logins(HashMap<blake3::Hash, (Arc<ConsoleLogin>, Instant)>);

impl Logins {
    /// Returns the new token.
    pub(super) fn add(&mut self, login: Arc<ConsoleLogin>) -> Result<String, getrandom::Error> {
        let (mut random, now) = ([0; 32], login.began);
        getrandom::fill(&mut random)?;
        let token = blake3::Hash::from_bytes(random).to_string();
        self.0.retain(|_, (other, _)| now < other.began + LOGIN_LIFETIME);
        if self.0.len() >= LOGINS_MAX
            && let Some((&unused, _)) = self.0.iter().min_by_key(|(_, (_, used))| *used)
        {
            self.0.remove(&unused);
        }
        self.0.insert(blake3::hash(token.as_bytes()), (login, now));
        Ok(token)
    }

    pub(super) fn find(&mut self, token: &str, users: &SharedUsers, now: Instant) -> Option<Arc<ConsoleLogin>> {
        let (login, used) = self.0.get_mut(&blake3::hash(token.as_bytes()))?;
        if login.is_valid(users, now) {
            *used = now;
            return Some(Arc::clone(login));
        }
        self.remove(token);
        None
    }

    pub(super) fn remove(&mut self, token: &str) {
        self.0.remove(&blake3::hash(token.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_token_ends_with_its_lifetime_or_as_the_least_recently_used() {
        let (mut logins, users, start) = (Logins::default(), SharedUsers::default(), Instant::now());
        let at = |seconds: usize| start + Duration::from_secs(seconds as u64);
        let login = |seconds| ConsoleLogin::new("default".to_owned(), None, &users, at(seconds));
        let tokens: Vec<_> = (0..LOGINS_MAX).map(|seconds| logins.add(login(seconds)).unwrap()).collect();
        assert!(logins.find(&tokens[0], &users, at(LOGINS_MAX)).is_some());
        logins.add(login(LOGINS_MAX)).unwrap();
        assert!(logins.find(&tokens[1], &users, at(LOGINS_MAX)).is_none());
        assert!(logins.find(&tokens[0], &users, at(12 * 3600 - 1)).is_some());
        assert!(logins.find(&tokens[0], &users, at(12 * 3600)).is_none());
    }
}
