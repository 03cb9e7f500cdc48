//! Turns a request to change users into edits of the table. It runs outside the cores, on the newest table.
//!
//! Invariant: a request with one bad rule changes nothing.

use std::collections::BTreeSet;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::users::{UserEdit, UserName, UserReplication, UserTable};
use annulus_net::resp::{Protocol, writer};

use super::selector::has_spaces;
use super::user::{DEFAULT, User, hash_password, words};
use crate::commands::data::functions;
use crate::commands::fields::Fields;
use crate::commands::session::SessionCommand;
use crate::node::Node;
use crate::node::files::users_file::StoredUsers;
use crate::node::shared::admin_request::Fulfilled;
use crate::node::shared::users::{UserAction, UserChange};

const NOPASS: &str = "other machines can reach this node: a user that is on needs a password, unless the node is started \
                      with --insecure";

const STAYS_PROTECTED: &str =
    "`default` keeps its passwords, and stays off if it was: ACL SETUSER default on nopass opens it";

/// The request for an action. Routing gives it its token.
pub(super) fn request(context: &SessionCommand<'_>, action: UserAction) -> UserChange {
    let default_password =
        context.runtime.requirepass.as_ref().map(|password| hash_password(password.reveal().as_bytes()));
    UserChange { token: 0, action, default_password, allows_nopass: context.node.config.allows_nopass() }
}

/// An error reply as the result of a request.
pub(crate) fn error(text: &str) -> Fulfilled {
    let mut reply = Vec::new();
    writer::error(&mut reply, text);
    Fulfilled::Reply(reply)
}

/// The edits that a request makes, and its reply. The error is the reply without its code.
pub(crate) fn edits(change: &UserChange, table: &UserTable) -> Result<(Vec<UserEdit>, Fulfilled), String> {
    match &change.action {
        UserAction::Set { name, rules } => {
            let mut user = current(change, table, name);
            apply(&mut user, rules)?;
            Ok((vec![edit(change, user)?], Fulfilled::Made))
        }
        UserAction::Delete(names) if names.iter().any(|name| **name == *DEFAULT) => {
            Err("The 'default' user cannot be removed".to_owned())
        }
        UserAction::Delete(names) => {
            let (names, mut reply) = (BTreeSet::from_iter(names), Vec::new());
            writer::integer(&mut reply, names.iter().filter(|name| table.rules(name).is_some()).count() as i64);
            let edits = names.into_iter().map(|name| UserEdit { name: UserName::clone(name), rules: None });
            Ok((edits.collect(), Fulfilled::Reply(reply)))
        }
        UserAction::Import(text) => {
            let (edits, stays_protected) = import(change, table, text)?;
            let remark = if stays_protected { format!("; {STAYS_PROTECTED}") } else { String::new() };
            let mut reply = Vec::new();
            writer::simple(&mut reply, &format!("users imported: {}{remark}", edits.len()));
            Ok((edits, Fulfilled::Reply(reply)))
        }
        UserAction::CheckImport(text, protocol) => {
            let (edits, stays_protected) = import(change, table, text)?;
            // Only the limits count here, so any author and time will do.
            table.prepare(&edits, NodeId::new(1), 0).map_err(|limit| limit.to_string())?;
            Ok((Vec::new(), describe(change, table, &edits, stays_protected, *protocol)))
        }
        UserAction::Libraries(change) => functions::change::edits(change, table),
        UserAction::ReadLibraries => Ok((Vec::new(), Fulfilled::Made)),
    }
}

fn current(change: &UserChange, table: &UserTable, name: &[u8]) -> User {
    match table.rules(name) {
        Some(stored) => User::parse(name.into(), stored),
        None if name == DEFAULT => User::implicit_default(change.default_password),
        None => User::new(name.into()),
    }
}

fn apply(user: &mut User, rules: &[impl AsRef<[u8]>]) -> Result<(), String> {
    if has_spaces(&user.name) {
        return Err("Usernames can't contain spaces or null characters".to_owned());
    }
    if user.name.is_empty() {
        // ACL LIST would show its first rule as its name.
        return Err("Usernames can't be empty".to_owned());
    }
    user.apply_all(rules)
}

fn edit(change: &UserChange, user: User) -> Result<UserEdit, String> {
    if user.is_enabled && user.has_nopass && !change.allows_nopass {
        return Err(NOPASS.to_owned());
    }
    Ok(UserEdit { rules: Some(user.encode().into()), name: user.name })
}

/// Parses an ACL file: each line `user NAME RULES` defines a user anew. Empty lines and comments are skipped.
/// Also returns whether `default` stays protected although the file would open it.
fn import(change: &UserChange, table: &UserTable, text: &[u8]) -> Result<(Vec<UserEdit>, bool), String> {
    let (mut edits, mut names, mut stays_protected) = (Vec::new(), BTreeSet::new(), false);
    let mut define = |name: &[u8], rules: &[&[u8]]| {
        let mut user = User::new(name.into());
        apply(&mut user, rules)?;
        // Redis writes `user default on nopass` into every file, unless that user was changed.
        if name == DEFAULT && user.stay_protected(current(change, table, name)) {
            stays_protected = true;
        }
        edit(change, user)
    };
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let result = match &words(line).collect::<Vec<_>>()[..] {
            [] | [[b'#', ..], ..] => continue,
            words if words.contains(&&b"#"[..]) => Err("a comment needs a line of its own".to_owned()),
            [b"user", name, rules @ ..] if names.insert(*name) => define(name, rules),
            [b"user", name, ..] => Err(format!("the user '{}' is defined twice", name.escape_ascii())),
            _ => Err("it does not begin with `user NAME`".to_owned()),
        };
        edits.push(result.map_err(|why| format!("line {number}: {why}; no user was changed"))?);
    }
    if edits.is_empty() {
        return Err("the file has no line `user NAME RULES`".to_owned());
    }
    Ok((edits, stays_protected))
}

/// A reply that tells for each edit whether it adds its user, changes it, or does nothing.
fn describe(
    change: &UserChange,
    table: &UserTable,
    edits: &[UserEdit],
    stays_protected: bool,
    protocol: Protocol,
) -> Fulfilled {
    let mut reply = Vec::new();
    writer::array_header(&mut reply, edits.len());
    for UserEdit { name, rules } in edits {
        let exists = table.rules(name).is_some() || **name == *DEFAULT;
        let is_same = rules.as_deref() == Some(&current(change, table, name).encode());
        let effect = match (exists, is_same) {
            (false, _) => "add",
            (true, false) => "change",
            (true, true) => "none",
        };
        Fields::new(protocol)
            .text("user", name.escape_ascii())
            .text("change", effect)
            .optional("warning", (stays_protected && **name == *DEFAULT).then_some(STAYS_PROTECTED))
            .write(&mut reply);
    }
    Fulfilled::Reply(reply)
}

/// Makes a change on a node without a cluster. `store` makes the users durable, and may block.
pub fn change_standalone(
    node: &Node,
    change: &UserChange,
    unix_ms: u64,
    store: impl FnOnce(&StoredUsers) -> std::io::Result<()>,
) -> Fulfilled {
    let _one_at_a_time = node.settings_lock.0.lock().expect("a panic ends the process");
    let mut table = node.users.table();
    let prepared = edits(change, &table).and_then(|(edits, reply)| {
        let written = table.prepare_in(change.namespace(), &edits, NodeId::new(node.node_id), unix_ms);
        Ok((written.map_err(|limit| limit.to_string())?, reply))
    });
    let (written, reply) = match prepared {
        Ok((written, reply)) if written.is_empty() => return reply,
        Ok(prepared) => prepared,
        Err(why) => return error(&format!("ERR {why}")),
    };
    table.merge(&written);
    table.purge(UserReplication::TOMBSTONES_KEPT, unix_ms);
    let users = StoredUsers { table, is_incomplete: false };
    if let Err(why) = store(&users) {
        tracing::error!(error = %why, "the users cannot be stored");
        return error(&format!(
            "INDOUBT the file `users` cannot be written ({why}): the change may appear at the next start"
        ));
    }
    node.users.publish(users);
    node.wake_cores();
    reply
}
