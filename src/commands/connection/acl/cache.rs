//! One core's view of the users. It decodes a user when it first needs it.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_cluster::control_plane::users::{UserName, UserTable};

use super::user::User;
use crate::commands::Args;
use crate::commands::consistency::ClientOptions;
use crate::commands::table::Row;
use crate::node::shared::functions::FunctionCatalog;
use crate::node::shared::users::{DenialReason, Denied, PublishedUsers, SharedUsers, UserId};

/// The longest name of a key, channel or user in ACL LOG.
const LOGGED_BYTES_MAX: usize = 256;

/// The client on whose behalf a script runs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ScriptCaller {
    pub(crate) client: u64,
    pub(crate) user: UserId,
}

#[derive(Debug, Default)]
pub(crate) struct UserCache {
    shared: Arc<SharedUsers>,
    published: Arc<PublishedUsers>,
    decoded: BTreeMap<UserName, Arc<User>>,
}

impl Denied {
    pub(crate) fn new(reason: DenialReason, context: &'static str, object: &[u8], user: &[u8]) -> Self {
        let cut = |text: &[u8]| text[..text.len().min(LOGGED_BYTES_MAX)].to_vec();
        Self { reason, context, object: cut(object), user: cut(user) }
    }
}

impl UserCache {
    pub(crate) fn new(shared: Arc<SharedUsers>) -> Self {
        Self { published: shared.get(), shared, decoded: BTreeMap::new() }
    }

    /// Adopts newer users. Returns whether there were any.
    #[inline]
    pub(crate) fn refresh(&mut self) -> bool {
        let is_old = self.shared.version() != self.published.version;
        if is_old {
            let before = std::mem::replace(&mut self.published, self.shared.get());
            let (old, new) = (&before.stored.table, &self.published.stored.table);
            self.decoded
                .retain(|name, user| old.rules(name) == new.rules(name) && new.version(name) == Some(user.version));
        }
        is_old
    }

    pub(crate) fn table(&self) -> &UserTable {
        &self.published.stored.table
    }

    /// The node's newest function libraries.
    pub(in crate::commands) fn functions(&mut self) -> &FunctionCatalog {
        self.refresh();
        &self.published.functions
    }

    /// Whether the node waits for the members' users.
    pub(super) fn is_incomplete(&self) -> bool {
        self.published.stored.is_incomplete
    }

    /// A stored user. `default` is none until ACL has changed it.
    pub(crate) fn get(&mut self, name: &[u8]) -> Option<Arc<User>> {
        if let Some(user) = self.decoded.get(name) {
            return Some(Arc::clone(user));
        }
        let mut user = User::decode(name.into(), self.table().rules(name)?);
        user.version = self.table().version(name)?;
        let user = Arc::new(user);
        self.decoded.insert(Arc::clone(&user.name), Arc::clone(&user));
        Some(user)
    }

    /// The newest version of the user that runs a script.
    pub(crate) fn by_id(&mut self, id: UserId) -> Option<Arc<User>> {
        self.refresh();
        self.published.names.get(&id).cloned().and_then(|name| self.get(&name))
    }

    /// Checks a script's call, and logs a denial. The error is the reply.
    pub(crate) fn check_in_script(
        &mut self,
        caller: ScriptCaller,
        row: &Row,
        args: Args<'_>,
        now_ms: u64,
    ) -> Result<(), String> {
        let user = self.by_id(caller.user).ok_or("ERR ACL failure in script: the user was deleted")?;
        user.check(row, args).map_err(|denial| {
            let client = format!("id={} cmd=eval user={}", caller.client, user.name.escape_ascii());
            self.shared.log().add(
                Denied::new(denial.reason, "lua", denial.object(row, args), &user.name),
                client,
                now_ms,
            );
            format!("ERR ACL failure in script: {}", denial.text(&user.name, row))
        })
    }
}

impl From<ClientOptions> for ScriptCaller {
    #[inline]
    fn from(asker: ClientOptions) -> Self {
        Self { client: asker.client, user: asker.user }
    }
}
