//! Redis' access control lists: the subcommands of ACL. The users belong to the cluster, so a change goes through the
//! control plane (`change`), and everything else reads the node's own copy (`cache`).
//!
//! A command is checked on its client's core, before routing and as the client sent it. It is checked again at EXEC and
//! when a blocked client wakes. A script's calls are checked on the key's core. Other nodes trust what is forwarded.

pub(crate) mod cache;
pub mod change;
mod foreign;
pub(crate) mod login;
mod pattern;
mod selector;
#[cfg(test)]
mod tests;
pub(crate) mod user;

use annulus_cluster::control_plane::users::UserTable;
use annulus_net::resp::{Protocol, writer};

use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::commands::fields::Fields;
use crate::commands::session::{Answer, SessionCommand, ok};
use crate::commands::table::{self, Command, Route::Session, Row, category, refusals::Refusal, rows};
use crate::node::shared::users::{DenialReason, LogEntry, UserAction};
use selector::Selector;
use user::{DEFAULT, User};

#[doc(hidden)]
pub use user::check_rules;

const LOG_COUNT_DEFAULT: i64 = 10;
const GENPASS_BITS_MAX: i64 = 4096;
const ACL_FILE: Refusal = Refusal {
    why: "users belong to the cluster, which stores them itself",
    instead: "use `annulus admin users import FILE`",
};

pub(crate) static ROWS: &[Row] = rows! { Server:
    "acl|cat" -2 () [NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclCat, Session, "[category]", "O(N) for N commands", "Lists the categories, or the commands of one.");
    "acl|deluser" -3 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclDelUser, Session, "username [username ...]", "O(N) for N users",
            "Deletes users on all nodes, and closes their connections.");
    "acl|dryrun" -4 () [ADMIN NOSCRIPT LOADING STALE] "7.0.0"
        => served(Command::AclDryRun, Session, "username command [arg [arg ...]]", "O(N) for N rules",
            "Tells whether a user may run a command.");
    "acl|genpass" -2 () [NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclGenPass, Session, "[bits]", "O(1)", "Returns a random password.");
    "acl|getuser" 3 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclGetUser, Session, "username", "O(N) for N rules", "Returns the rules of a user.");
    "acl|help" 2 () [LOADING STALE] "6.0.0" => help();
    "acl|list" 2 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclList, Session, "", "O(N) for N users", "Returns all users as the lines of an ACL file.");
    "acl|log" -2 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclLog, Session, "[count | RESET]", "O(N) for N entries",
            "Returns this node's newest failed logins and denied commands.");
    "acl|save" 2 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclSave, Session, "", "O(1)", "Answers OK: every change is stored already.");
    "acl|setuser" -3 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclSetUser, Session, "username [rule [rule ...]]", "O(N) for N users",
            "Creates or changes a user on all nodes.");
    "acl|users" 2 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclUsers, Session, "", "O(N) for N users", "Lists the users' names.");
    "acl|whoami" 2 () [NOSCRIPT LOADING STALE] "6.0.0"
        => served(Command::AclWhoAmI, Session, "", "O(1)", "Returns the connection's user.");

    "acl|load" 2 () [ADMIN NOSCRIPT LOADING STALE] "6.0.0" => refused(ACL_FILE);
};

/// Runs a subcommand of ACL, or DYN.ADMIN USERS.
pub(crate) fn run(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let result = match (command, &args[2..]) {
        (Command::AclSetUser, [name, rules @ ..]) => {
            let rules = rules.iter().map(|rule| rule.to_vec()).collect();
            return Answer::ChangeUsers(change::request(context, UserAction::Set { name: (*name).into(), rules }));
        }
        (Command::AclDelUser, names) => {
            let names = names.iter().map(|name| (*name).into()).collect();
            return Answer::ChangeUsers(change::request(context, UserAction::Delete(names)));
        }
        (Command::DynAdminUsers, [verb, text]) if verb.eq_ignore_ascii_case(b"import") => {
            return Answer::ChangeUsers(change::request(context, UserAction::Import(text.to_vec())));
        }
        (Command::DynAdminUsers, [verb, text]) if verb.eq_ignore_ascii_case(b"check") => {
            let action = UserAction::CheckImport(text.to_vec(), context.client.protocol);
            return Answer::ChangeUsers(change::request(context, action));
        }
        (Command::DynAdminUsers, [_, ..]) => {
            Err("ERR USERS takes nothing, or IMPORT or CHECK and the text of an ACL file".to_owned())
        }
        (Command::AclCat, [name]) => commands_of_category(context.out, name),
        (Command::AclDryRun, [name, command @ ..]) => dry_run(context, name, command),
        (Command::AclGenPass, bits @ ([] | [_])) => generate_password(context.out, bits.first().copied()),
        (Command::AclLog, count @ ([] | [_])) => log(context, count.first().copied()),
        (Command::AclGetUser, [name]) => return get_user(context, name),
        (_, []) => return reply_without_arguments(command, context),
        _ => Err(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.",
            String::from_utf8_lossy(args[1])
        )),
    };
    result.map_or_else(|text| context.refuse(&text), |()| Answer::Done)
}

fn reply_without_arguments(command: Command, context: &mut SessionCommand<'_>) -> Answer {
    match command {
        Command::AclCat => write_strings(context.out, category::NAMES),
        Command::AclSave => ok(context.out),
        Command::AclWhoAmI => writer::bulk(context.out, context.client.user_name()),
        Command::AclUsers => {
            let names: Vec<_> = all_users(context).into_iter().map(|(name, _)| name).collect();
            write_strings(context.out, &names);
        }
        Command::AclList => {
            let line = |(name, rules): (Vec<u8>, Vec<u8>)| [b"user ", &name[..], b" ", &rules].concat();
            let lines: Vec<_> = all_users(context).into_iter().map(line).collect();
            write_strings(context.out, &lines);
        }
        Command::DynAdminUsers => {
            let users = all_users(context);
            writer::array_header(context.out, users.len());
            let shows_hashes = context.client.restricted_user().is_none_or(|user| user.may_run_acl(b"list"));
            for (name, rules) in users {
                let rules = user::words(&rules).filter(|rule| shows_hashes || !rule.starts_with(b"#"));
                let rules = rules.collect::<Vec<_>>().join(&b' ');
                let fields = Fields::new(context.client.protocol).text("user", name.escape_ascii());
                fields.text("rules", rules.escape_ascii()).write(context.out);
            }
        }
        other => unreachable!("{other:?} has arguments"),
    }
    Answer::Done
}

fn write_strings(out: &mut Vec<u8>, strings: &[impl AsRef<[u8]>]) {
    writer::array_header(out, strings.len());
    strings.iter().for_each(|string| writer::bulk(out, string.as_ref()));
}

/// Every user's name and its rules in one line, ascending by name.
fn all_users(context: &SessionCommand<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let table = context.users.table();
    let implicit = table.rules(DEFAULT).is_none().then(|| login::implicit_default(context.runtime).encode());
    let users = table.iter().map(|(name, rules)| (&name[..], &rules[..]));
    let users = users.chain(implicit.as_deref().map(|rules| (DEFAULT, rules)));
    let mut users: Vec<_> = users.map(|(name, rules)| (name.to_vec(), user::as_line(rules))).collect();
    users.sort_unstable();
    users
}

/// The stored users as the text of an ACL file. It lacks `default` while that follows `requirepass`.
pub(crate) fn users_file(table: &UserTable) -> Vec<u8> {
    table.iter().flat_map(|(name, rules)| [b"user ", &name[..], b" ", &user::as_line(rules), b"\n"].concat()).collect()
}

fn find_user(context: &mut SessionCommand<'_>, name: &[u8]) -> Option<std::sync::Arc<User>> {
    context.users.get(name).or_else(|| (name == DEFAULT).then(|| login::implicit_default(context.runtime).into()))
}

fn commands_of_category(out: &mut Vec<u8>, name: &[u8]) -> Result<(), String> {
    let shown = || String::from_utf8_lossy(&name[..name.len().min(128)]);
    let category = selector::category_named(name).ok_or_else(|| format!("ERR Unknown category '{}'", shown()))?;
    let rows = table::served().flat_map(|row| std::iter::once(row).chain(row.served_subcommands()));
    let names: Vec<_> = rows.filter(|row| row.categories() & category != 0).map(|row| row.name).collect();
    write_strings(out, &names);
    Ok(())
}

fn dry_run(context: &mut SessionCommand<'_>, name: &[u8], args: Args<'_>) -> Result<(), String> {
    let shown = String::from_utf8_lossy;
    let user = find_user(context, name).ok_or_else(|| format!("ERR User '{}' not found", shown(name)))?;
    let row = table::resolve(args[0], args.get(1).copied());
    let row = row.map_err(|_| format!("ERR Command '{}' not found", shown(args[0])))?;
    if !row.check_arity(args.len()) {
        table::wrong_arity(context.out, row);
        return Ok(());
    }
    match user.check(row, args) {
        Ok(()) => ok(context.out),
        Err(denial) => writer::bulk(context.out, denial.explain(&user.name, row, args).as_bytes()),
    }
    Ok(())
}

fn generate_password(out: &mut Vec<u8>, bits: Option<&[u8]>) -> Result<(), String> {
    let bits = bits.map_or(Some(256), parse_integer).ok_or(crate::commands::call::NOT_AN_INTEGER)?;
    if !(1..=GENPASS_BITS_MAX).contains(&bits) {
        let text = "ACL GENPASS argument must be the number of bits for the output password, a positive number up to";
        return Err(format!("ERR {text} {GENPASS_BITS_MAX}"));
    }
    let mut digits = vec![0; (bits as usize).div_ceil(4)];
    getrandom::fill(&mut digits).map_err(|error| format!("ERR no random bytes: {error}"))?;
    digits.iter_mut().for_each(|digit| *digit = b"0123456789abcdef"[usize::from(*digit % 16)]);
    writer::bulk(out, &digits);
    Ok(())
}

fn get_user(context: &mut SessionCommand<'_>, name: &[u8]) -> Answer {
    let protocol = context.client.protocol;
    let Some(user) = find_user(context, name) else {
        writer::null(context.out, protocol);
        return Answer::Done;
    };
    let with_selector = |fields: Fields, selector: &Selector| {
        let texts = [
            ("commands", selector.command_rules()),
            ("keys", selector.key_rules()),
            ("channels", selector.channel_rules()),
        ];
        texts
            .iter()
            .fold(fields, |fields, (name, rules)| fields.field(name, |out| writer::bulk(out, &rules.join(&b' '))))
    };
    let fields = Fields::new(protocol)
        .field("flags", |out| {
            writer::set_header(out, protocol, user.flags().count());
            user.flags().for_each(|flag| writer::bulk(out, flag.as_bytes()));
        })
        .field("passwords", |out| write_strings(out, &user.password_hashes().collect::<Vec<_>>()));
    with_selector(fields, &user.root)
        .field("selectors", |out| {
            writer::array_header(out, user.selectors.len());
            user.selectors.iter().for_each(|selector| with_selector(Fields::new(protocol), selector).write(out));
        })
        .write(context.out);
    Answer::Done
}

fn log(context: &mut SessionCommand<'_>, argument: Option<&[u8]>) -> Result<(), String> {
    let mut log = context.node.users.log();
    if argument.is_some_and(|argument| argument.eq_ignore_ascii_case(b"reset")) {
        log.entries.clear();
        ok(context.out);
        return Ok(());
    }
    let count = argument.map_or(Some(LOG_COUNT_DEFAULT), parse_integer).ok_or(crate::commands::call::NOT_AN_INTEGER)?;
    let entries = log.entries.iter().take(usize::try_from(count).unwrap_or(0));
    writer::array_header(context.out, entries.len());
    entries.for_each(|entry| log_fields(context.client.protocol, entry, context.now_ms).write(context.out));
    Ok(())
}

fn log_fields(protocol: Protocol, entry: &LogEntry, now_ms: u64) -> Fields {
    let reason = match entry.denied.reason {
        DenialReason::Command => "command",
        DenialReason::Key => "key",
        DenialReason::Auth => "auth",
        DenialReason::Channel => "channel",
    };
    let age_s = now_ms.saturating_sub(entry.updated_ms) as f64 / 1000.0;
    Fields::new(protocol)
        .number("count", entry.count)
        .text("reason", reason)
        .text("context", entry.denied.context)
        .field("object", |out| writer::bulk(out, &entry.denied.object))
        .field("username", |out| writer::bulk(out, &entry.denied.user))
        .field("age-seconds", |out| writer::double(out, protocol, age_s))
        .text("client-info", &entry.client)
        .number("entry-id", entry.id)
        .number("timestamp-created", entry.created_ms)
        .number("timestamp-last-updated", entry.updated_ms)
}
