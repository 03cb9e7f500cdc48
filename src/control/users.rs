//! Drives the replication of users ([`annulus_cluster::control_plane::users`]): this node's changes one after the other,
//! the members' messages, and the file. Function libraries are in the same table.
//!
//! Invariant: the users are stored before a core, a member or a client learns of them.

use std::collections::VecDeque;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::control_plane::users::{
    ChangeProgress, Namespace, USERS_SINCE_VERSION, UserMembers, UserReplication,
};

use super::operations::Asker;
use super::{Control, Host};
use crate::commands::acl::change;
use crate::node::Node;
use crate::node::files::users_file::{self, StoredUsers};
use crate::node::shared::admin_request::Fulfilled;
use crate::node::shared::users::{UserAction, UserChange};

/// The reply to a change that has found no majority.
fn failure(request: &UserChange, is_written: bool) -> Fulfilled {
    let subject = request.subject();
    change::error(&match is_written {
        true => format!(
            "INDOUBT fewer than a majority of the members have confirmed the change of {subject}: send it again"
        ),
        false => format!("NOQUORUM a change of {subject} needs a majority of the members: nothing was changed"),
    })
}

/// The users, and the clients that wait for changes.
#[derive(Debug)]
pub(super) struct Users {
    pub(super) replication: UserReplication,
    /// The first one is in progress. Each core bounds its admin requests.
    waiting: VecDeque<(Asker, UserChange)>,
    /// The reply to the first change, once its write has begun.
    reply: Option<Fulfilled>,
    /// The digest and the completeness of the stored table.
    stored: (u64, bool),
}

impl Users {
    /// With `--rescue` the operator vouches for the users that the node has, and it does not wait for others.
    pub(super) fn new(node: &Node, own: NodeId, now_us: u64, seed: u64) -> Self {
        let StoredUsers { table, is_incomplete } = node.users.get().stored.clone();
        let replication = UserReplication::new(own, table, !is_incomplete || node.config.security.rescue, now_us, seed);
        Self { stored: Self::state_of(&replication), replication, waiting: VecDeque::new(), reply: None }
    }

    /// Notes that this node is new in a cluster that existed before it.
    pub(super) fn await_table(&mut self, node: &Node) {
        if !node.config.security.rescue {
            self.replication.mark_incomplete();
        }
    }

    fn state_of(replication: &UserReplication) -> (u64, bool) {
        (replication.table().digest(), replication.is_complete())
    }

    pub(super) fn request(&mut self, core: u16, change: UserChange) {
        self.waiting.push_back((Asker { core, token: change.token }, change));
    }

    pub(super) fn is_stored(&self) -> bool {
        self.stored == Self::state_of(&self.replication)
    }
}

impl<H: Host> Control<H> {
    fn user_members(&self) -> UserMembers {
        let mut members = UserMembers::default();
        let needed = users_file::version_needed(self.users.replication.table());
        for (node, entry) in self.control.map().iter() {
            members.voters.extend((entry.role() == Role::Active && !self.awaits_map).then_some(node));
            if node != self.own {
                let version = self.common_version(node);
                let knows_users = version >= Some(USERS_SINCE_VERSION.into());
                members.has_older |= entry.role() == Role::Active && version.is_some() && !knows_users;
                members.others.push(node);
                members.reachable.extend((version >= Some(needed) && self.control.is_up(node)).then_some(node));
            }
        }
        members
    }

    pub(super) fn on_users_message(&mut self, from: NodeId, body: &[u8]) {
        if let Err(error) = self.users.replication.on_message(from, body) {
            tracing::warn!(%from, %error, "a message about users was dropped");
        }
    }

    /// Advances the changes and anti-entropy, and buffers their messages.
    pub(super) fn go_on_with_users(&mut self) {
        let members = self.user_members();
        while let Some(result) = self.advance_user_change(&members) {
            let (asker, _) = self.users.waiting.pop_front().expect("it has ended");
            self.answer(asker, Ok(result));
        }
        if !self.is_leaving {
            self.users.replication.tick(self.host.now(), &members);
        }
        for (user, author) in self.users.replication.take_losers() {
            tracing::warn!(user = %user.escape_ascii(), node = %author, "a change of a user or library has lost against a concurrent one");
        }
        for (to, bytes) in self.users.replication.take_messages() {
            let heard = self.control.detector().members().find(|member| member.node() == to);
            self.outgoing.message(to, heard.map(|member| member.address()), &bytes);
        }
    }

    /// Advances the first waiting change, and returns its result if it has ended.
    fn advance_user_change(&mut self, members: &UserMembers) -> Option<Fulfilled> {
        let now = self.now();
        let Users { replication, waiting, reply, .. } = &mut self.users;
        let (_, request) = waiting.front()?;
        let is_read = request.action == UserAction::ReadLibraries;
        let older = self.node.view.get().older_than(match request.namespace() {
            Namespace::Users => USERS_SINCE_VERSION.into(),
            _ => Feature::Functions.since_version(),
        });
        if self.is_leaving {
            // The control plane may end before the next iteration.
            return Some(failure(request, reply.take().is_some()));
        }
        loop {
            match (replication.advance_change(now.steady_us, members), older) {
                // Reads may be frequent, so their timeouts must not pile up.
                (ChangeProgress::Idle, _) if is_read && !members.has_majority(self.own) => {
                    return Some(failure(request, false));
                }
                (ChangeProgress::Idle, Some(node)) => {
                    let text = format!(
                        "ERR {} need all members to run this version, and node {node} is not upgraded yet",
                        request.subject()
                    );
                    return Some(change::error(&text));
                }
                (ChangeProgress::Idle, None) => replication.begin_change(now.steady_us),
                (ChangeProgress::Waiting, _) => return None,
                (ChangeProgress::Read, _) if is_read => return Some(Fulfilled::Made),
                (ChangeProgress::Read, _) => {
                    let written = change::edits(request, replication.table()).and_then(|(edits, reply)| {
                        replication
                            .write_in(request.namespace(), now, &edits)
                            .map(|()| reply)
                            .map_err(|limit| limit.to_string())
                    });
                    match written {
                        Ok(result) => *reply = Some(result),
                        Err(why) => return Some(change::error(&format!("ERR {why}"))),
                    }
                }
                (ChangeProgress::Stored, _) => return reply.take(),
                (ChangeProgress::NoQuorum | ChangeProgress::InDoubt, _) => {
                    return Some(failure(request, reply.take().is_some()));
                }
            }
        }
    }

    /// Stores and publishes the users if they have changed.
    pub(super) fn store_users(&mut self) -> std::io::Result<()> {
        if self.users.is_stored() {
            return Ok(());
        }
        let replication = &self.users.replication;
        let users = StoredUsers { table: replication.table().clone(), is_incomplete: !replication.is_complete() };
        self.host.write_users(&users)?;
        // A cluster without users keeps a directory that an older release can open.
        if !users.table.is_empty() {
            users_file::register(&self.meta)?;
        }
        self.node.users.publish(users);
        self.users.stored = Users::state_of(&self.users.replication);
        self.host.wake_cores();
        Ok(())
    }

    /// Lets clients in once the stored users are recent enough.
    pub(super) fn end_wait_for_users(&self) {
        if self.users.is_stored() && self.users.replication.may_serve() {
            self.node.users.set_awaited(false);
        }
    }
}
