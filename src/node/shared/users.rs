//! The users as the cores see them, requests to change them, and the log of denied requests.
//!
//! Invariant: a table is stored before it is published.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use annulus_cluster::control_plane::users::{Namespace, UserName, UserTable};
use annulus_net::resp::Protocol;

use super::functions::{FunctionCatalog, LibraryChange};
use crate::node::files::users_file::StoredUsers;

/// Equal denials within this time share an entry.
const LOG_GROUPING_MS: u64 = 60_000;

/// A user's number in messages between cores: a hash of its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UserId(pub(crate) u64);

impl UserId {
    /// Stands for any user that may do everything.
    pub(crate) const UNRESTRICTED: Self = Self(0);

    pub(crate) fn of(name: &[u8]) -> Self {
        let hash = blake3::hash(name);
        Self(u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")).max(1))
    }
}

/// A client's request to change users, or the function libraries in their table.
#[derive(Clone, PartialEq, Eq)]
pub struct UserChange {
    /// Returned with the result, to the same core.
    pub token: u64,
    pub(crate) action: UserAction,
    /// The hash of the node's `requirepass`, with which `default` begins.
    pub(crate) default_password: Option<[u8; 32]>,
    /// Whether a user may be enabled without a password.
    pub(crate) allows_nopass: bool,
}

impl UserChange {
    pub(crate) fn of_libraries(token: u64, action: UserAction) -> Self {
        Self { token, action, default_password: None, allows_nopass: false }
    }

    pub(crate) fn namespace(&self) -> Namespace {
        match self.action {
            UserAction::Set { .. } | UserAction::Delete(_) | UserAction::Import(_) | UserAction::CheckImport(..) => {
                Namespace::Users
            }
            UserAction::Libraries(_) | UserAction::ReadLibraries => Namespace::Libraries,
        }
    }

    /// What it changes, in messages.
    pub(crate) fn subject(&self) -> &'static str {
        if self.namespace() == Namespace::Users { "users" } else { "functions" }
    }
}

impl std::fmt::Debug for UserChange {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("UserChange").field("token", &self.token).finish_non_exhaustive()
    }
}

/// The kinds of change. It has no debug form, because rules have passwords.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum UserAction {
    /// ACL SETUSER.
    Set { name: UserName, rules: Vec<Vec<u8>> },
    /// ACL DELUSER.
    Delete(Vec<UserName>),
    /// The text of an ACL file.
    Import(Vec<u8>),
    /// The same, but only to tell what the import would change.
    CheckImport(Vec<u8>, Protocol),
    /// FUNCTION LOAD, DELETE, FLUSH or RESTORE.
    Libraries(LibraryChange),
    /// Only the read of a majority with which every change begins.
    ReadLibraries,
}

/// One version of the users.
#[derive(Debug, Default)]
pub(crate) struct PublishedUsers {
    pub(crate) version: u64,
    pub(crate) stored: StoredUsers,
    pub(crate) names: BTreeMap<UserId, UserName>,
    pub(crate) functions: FunctionCatalog,
}

/// Why a request was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DenialReason {
    Command,
    Key,
    Auth,
    Channel,
}

/// The properties that equal denials share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Denied {
    pub(crate) reason: DenialReason,
    /// `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    /// The command, key or channel.
    pub(crate) object: Vec<u8>,
    pub(crate) user: Vec<u8>,
}

/// An entry of ACL LOG.
#[derive(Debug, Clone)]
pub(crate) struct LogEntry {
    pub(crate) id: u64,
    pub(crate) denied: Denied,
    pub(crate) count: u64,
    /// The last client, as CLIENT INFO shows it.
    pub(crate) client: String,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

/// The newest denials, and the numbers of all.
#[derive(Debug, Default)]
pub(crate) struct DenialLog {
    /// The newest comes first.
    pub(crate) entries: VecDeque<LogEntry>,
    /// By [`DenialReason`].
    pub(crate) counts: [u64; 4],
    /// `acllog-max-len`.
    pub(crate) entries_max: usize,
    next_id: u64,
}

impl DenialLog {
    pub(crate) fn add(&mut self, denied: Denied, client: String, now_ms: u64) {
        self.counts[denied.reason as usize] += 1;
        let is_same = |entry: &LogEntry| entry.denied == denied && now_ms.abs_diff(entry.updated_ms) <= LOG_GROUPING_MS;
        let entry = match self.entries.iter().position(is_same).and_then(|at| self.entries.remove(at)) {
            Some(same) => LogEntry { count: same.count + 1, client, updated_ms: now_ms, ..same },
            None => {
                self.next_id += 1;
                LogEntry { id: self.next_id - 1, denied, count: 1, client, created_ms: now_ms, updated_ms: now_ms }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(self.entries_max);
    }
}

/// The node's users.
#[derive(Debug, Default)]
pub struct SharedUsers {
    version: AtomicU64,
    published: Mutex<Arc<PublishedUsers>>,
    are_awaited: AtomicBool,
    requirepass_changes: AtomicU64,
    log: Mutex<DenialLog>,
}

impl SharedUsers {
    /// Makes the cores use these users from their next event-loop iteration on.
    pub fn publish(&self, stored: StoredUsers) {
        let names = stored.table.iter().map(|(name, _)| (UserId::of(name), Arc::clone(name))).collect();
        let functions = self.get().functions.updated(&stored.table);
        let mut published = self.published.lock().expect("a panic ends the process");
        *published = Arc::new(PublishedUsers { version: published.version + 1, stored, names, functions });
        self.version.store(published.version, Ordering::Release);
    }

    pub(crate) fn get(&self) -> Arc<PublishedUsers> {
        Arc::clone(&self.published.lock().expect("a panic ends the process"))
    }

    /// A copy of the table.
    pub fn table(&self) -> UserTable {
        self.get().stored.table.clone()
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether the node still waits for the other members' users, and so lets no client in.
    pub fn are_awaited(&self) -> bool {
        self.are_awaited.load(Ordering::Acquire)
    }

    pub(crate) fn set_awaited(&self, are_awaited: bool) {
        self.are_awaited.store(are_awaited, Ordering::Release);
    }

    /// Grows whenever a core adopts another `requirepass`.
    pub(crate) fn requirepass_changes(&self) -> u64 {
        self.requirepass_changes.load(Ordering::Acquire)
    }

    pub(crate) fn note_requirepass_change(&self) {
        self.requirepass_changes.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, DenialLog> {
        self.log.lock().expect("a panic ends the process")
    }
}
