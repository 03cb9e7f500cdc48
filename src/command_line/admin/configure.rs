//! `annulus admin configure FILE`: makes the keyspaces and users of a file hold in the cluster.
//!
//! Invariant: the node has checked every line before the first change, and a second run changes nothing.

mod file;

use std::collections::BTreeSet;
use std::path::PathBuf;

use annulus_net::resp::split_words;
use annulus_object::keyspace::KEYSPACES_MAX;

use super::client::ANSWER_TIMEOUT;
use super::{AdminError, Client, Credentials, Dialer, Question, Value, read_text, table};
use file::{Definitions, acl_file};

#[derive(Debug)]
pub(crate) struct Configure {
    pub(crate) question: Question,
    pub(crate) credentials: Credentials,
    pub(crate) file: PathBuf,
    pub(crate) dry_run: bool,
    /// Also remove what the file lacks.
    pub(crate) prune: bool,
}

/// The commands that bring the cluster to the state of the file, and their effects in words.
#[derive(Default)]
struct Plan {
    commands: Vec<Vec<Vec<u8>>>,
    changes: Vec<Value>,
    unchanged: usize,
    /// The keyspaces and users that the file lacks, and that stay.
    unlisted: usize,
}

/// A keyspace's escaped prefix and its database, as replies have them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KeyspaceName {
    prefix: String,
    database: String,
}

impl KeyspaceName {
    fn of(row: &Value) -> Self {
        Self { prefix: text(row, "prefix"), database: text(row, "db") }
    }

    fn shown(&self) -> String {
        let Self { prefix, database } = self;
        if database == "0" { format!("\"{prefix}\"") } else { format!("\"{prefix}\" db {database}") }
    }
}

fn text(row: &Value, field: &str) -> String {
    row.field(field).map(Value::shown).unwrap_or_default()
}

fn rows(list: Option<&Value>) -> &[Value] {
    if let Some(Value::List(rows)) = list { rows } else { &[] }
}

/// The bytes of a name that a reply has escaped.
fn unescaped(name: &str) -> Vec<u8> {
    split_words(format!("\"{name}\"").as_bytes()).unwrap_or_default().concat()
}

fn command<const N: usize>(first: [&str; N], rest: impl IntoIterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    first.into_iter().map(Vec::from).chain(rest).collect()
}

fn send(client: &mut Client, command: &[Vec<u8>]) -> Result<Value, AdminError> {
    client.ask(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

impl Plan {
    fn note(&mut self, change: &str, kind: &str, name: String, policies: [Option<&Value>; 2]) {
        let words = [("change", change.to_owned()), ("kind", kind.to_owned()), ("name", name)];
        let words = words.map(|(field, text)| (field.to_owned(), Value::Text(text)));
        let policies = ["before", "after"].into_iter().zip(policies);
        let policies = policies.map(|(field, policy)| (field.to_owned(), policy.cloned().unwrap_or(Value::Null)));
        self.changes.push(Value::Map(words.into_iter().chain(policies).collect()));
    }

    fn summary(&self, is_dry_run: bool) -> String {
        let verb = if is_dry_run { "to make" } else { "made" };
        let mut line = format!("Changes {verb}: {}. Already as in the file: {}.", self.changes.len(), self.unchanged);
        if self.unlisted > 0 {
            line += &format!(" Not in the file, and kept without --prune: {}.", self.unlisted);
        }
        line
    }
}

impl Configure {
    pub(crate) fn run(&self) -> Result<String, AdminError> {
        let definitions = Definitions::parse(&read_text(&self.file)?).map_err(|why| self.refusal(&why))?;
        let dialer = Dialer::new(&self.question, &self.credentials, ANSWER_TIMEOUT)?;
        let mut client = dialer.connect(&self.question.endpoint)?;
        let mut plan = Plan::default();
        // The users come last, because their change may take rights from this connection.
        self.plan_keyspaces(&mut client, &definitions, &mut plan)?;
        self.plan_users(&mut client, &definitions, &mut plan)?;
        if !self.dry_run {
            for (done, command) in plan.commands.iter().enumerate() {
                let reply = send(&mut client, command).map_err(|error| {
                    let all = plan.commands.len();
                    AdminError::Refused(format!("{error}\n{done} of {all} commands were carried out: run this again"))
                })?;
                for warning in rows(reply.field("warnings")) {
                    eprintln!("annulus: keyspace {}: {}", KeyspaceName::of(&reply).shown(), warning.shown());
                }
            }
        }
        let summary = plan.summary(self.dry_run);
        Ok(if self.question.json {
            let count = |count: usize| Value::Integer(i64::try_from(count).expect("the file has a limit"));
            let fields = [
                ("dry_run", Value::Flag(self.dry_run)),
                ("changes", Value::List(plan.changes)),
                ("unchanged", count(plan.unchanged)),
                ("unlisted", count(plan.unlisted)),
            ];
            Value::Map(fields.map(|(name, value)| (name.to_owned(), value)).into()).to_json()
        } else if plan.changes.is_empty() {
            summary
        } else {
            format!("{}\n\n{summary}", table::render(&Value::List(plan.changes)))
        })
    }

    fn refusal(&self, why: &str) -> AdminError {
        AdminError::Usage(format!("{}: {why}. Nothing was changed", self.file.display()))
    }

    /// Lets the node check a part of the file. `place` begins the text of its objection.
    fn check(&self, client: &mut Client, command: &[Vec<u8>], place: &str) -> Result<Value, AdminError> {
        send(client, command).map_err(|error| match &error {
            AdminError::Refused(text) if let Some(why) = text.strip_prefix("ERR ") => {
                self.refusal(&format!("{place}{}", why.trim_end_matches("; no user was changed")))
            }
            _ => error,
        })
    }

    fn plan_keyspaces(&self, client: &mut Client, file: &Definitions, plan: &mut Plan) -> Result<(), AdminError> {
        let mut defined = BTreeSet::new();
        for (line, words) in &file.keyspaces {
            let place = format!("line {line}: ");
            let checked = self.check(client, &command(["DYN.ADMIN", "KEYSPACE", "CHECK"], words.clone()), &place)?;
            let name = KeyspaceName::of(&checked).shown();
            if !defined.insert(KeyspaceName::of(&checked)) {
                return Err(self.refusal(&format!("{place}the keyspace {name} is defined twice")));
            }
            if defined.len() > KEYSPACES_MAX {
                return Err(self.refusal(&format!("{place}a cluster has at most {KEYSPACES_MAX} keyspaces")));
            }
            let policies = [checked.field("current"), checked.field("wanted")];
            if policies[0] == policies[1] {
                plan.unchanged += 1;
                continue;
            }
            plan.note(if policies[0] == Some(&Value::Null) { "add" } else { "change" }, "keyspace", name, policies);
            plan.commands.push(command(["DYN.ADMIN", "KEYSPACE", "SET"], words.clone()));
        }
        let listed = client.ask(&[b"DYN.ADMIN", b"KEYSPACES"])?;
        let mut unlisted: Vec<_> = rows(listed.field("policies")).iter().map(KeyspaceName::of).collect();
        unlisted.retain(|name| !defined.contains(name));
        if !self.prune {
            plan.unlisted += unlisted.len();
            if defined.len() + unlisted.len() > KEYSPACES_MAX {
                return Err(self.refusal(&format!("the cluster would have more than {KEYSPACES_MAX} keyspaces")));
            }
            return Ok(());
        }
        // A dropped keyspace leaves its keys without a policy, so it goes only first if its room is needed.
        let needs_room = defined.len() + unlisted.len() > KEYSPACES_MAX;
        for name in unlisted {
            plan.note("drop", "keyspace", name.shown(), [None, None]);
            let words = [unescaped(&name.prefix), b"db".to_vec(), name.database.into_bytes()];
            let at = if needs_room { 0 } else { plan.commands.len() };
            plan.commands.insert(at, command(["DYN.ADMIN", "KEYSPACE", "DROP"], words));
        }
        Ok(())
    }

    fn plan_users(&self, client: &mut Client, file: &Definitions, plan: &mut Plan) -> Result<(), AdminError> {
        let mut defined = BTreeSet::from(["default".to_owned()]);
        let mut changed = Vec::new();
        if !file.users.is_empty() {
            let checked =
                self.check(client, &command(["DYN.ADMIN", "USERS", "CHECK"], [acl_file(&file.users).into()]), "")?;
            for (line, row) in file.users.iter().zip(rows(Some(&checked))) {
                defined.insert(text(row, "user"));
                if let Some(Value::Text(warning)) = row.field("warning") {
                    eprintln!("annulus: line {}: {warning}", line.0);
                }
                match text(row, "change").as_str() {
                    "none" => plan.unchanged += 1,
                    change => {
                        plan.note(change, "user", text(row, "user"), [None, None]);
                        changed.push(line);
                    }
                }
            }
        }
        let listed = client.ask(&[b"DYN.ADMIN", b"USERS"])?;
        let mut unlisted: Vec<String> = rows(Some(&listed)).iter().map(|row| text(row, "user")).collect();
        unlisted.retain(|name| !defined.contains(name));
        if !self.prune {
            plan.unlisted += unlisted.len();
        } else if !unlisted.is_empty() {
            let own = client.ask(&[b"ACL", b"WHOAMI"])?.shown();
            if unlisted.iter().any(|name| unescaped(name) == own.as_bytes()) {
                return Err(self.refusal(&format!("--prune would delete the user {own:?}, as whom you are logged in")));
            }
            plan.commands.push(command(["ACL", "DELUSER"], unlisted.iter().map(|name| unescaped(name))));
            unlisted.into_iter().for_each(|name| plan.note("delete", "user", name, [None, None]));
        }
        if !changed.is_empty() {
            plan.commands.push(command(["DYN.ADMIN", "USERS", "IMPORT"], [acl_file(changed).into()]));
        }
        Ok(())
    }
}
