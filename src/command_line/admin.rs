//! `annulus admin`: sends a DYN.ADMIN request to a running node, and prints the reply as tables or as JSON.
//!
//! Most requests are passed on as they are, and the reply is rendered by its shape. So a new subcommand needs no change
//! here, unless it needs the long timeout.
//!
//! Invariant: the password is never printed.

mod backups;
mod client;
mod configure;
mod credentials;
mod flags;
mod members;
mod readable;
mod rolling_restart;
mod table;
mod top;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use annulus_net::resp::reader::ReplyError;
use annulus_net::tls::Connector;

use crate::config::text_file;
use crate::console::value::{self, Value};
pub use backups::BackupRequest;
use client::{ANSWER_TIMEOUT, CHECK_TIMEOUT};
pub(crate) use client::{Client, open_stream};
pub(super) use configure::Configure;
pub use credentials::Credentials;
pub(crate) use flags::ClientFlags;
pub(super) use rolling_restart::RollingRestart;
pub use top::Top;

/// The variable that holds the password when no file is named.
pub const PASSWORD_VARIABLE: &str = "ANNULUS_PASSWORD";

/// The word after `drain` that makes this program wait for the drain's end. The node does not get it.
pub(super) const DRAIN_WAIT: &str = "WAIT";
const DRAIN_POLL: Duration = Duration::from_millis(50);

const TEXT_FILE_BYTES_MAX: u64 = 16 << 20;

/// The fields of a snapshot's reply that must be 0, and the advice if one is not.
const SNAPSHOT_FAULTS: [(&str, &str); 3] = [
    ("damaged_partitions", "it has the node's damaged records, which `annulus admin scrub places` names"),
    (
        "unverified_partitions",
        "a restore may lose data, because partitions move, no majority of their replicas answers, a member may still \
         have hints for this node, or one runs an older version. Take all snapshots again when all members are up and \
         `annulus admin status` says SAFE, and not MOVING",
    ),
    (
        "torn_collections",
        "large collections have lost pages in the running cluster, and the node's log names them. Run \
         `annulus admin salvage KEY` for each, and take all snapshots again",
    ),
];

/// An admin request, and the node to send it to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// `HOST:PORT`.
    pub endpoint: String,
    /// The file whose first line is the password.
    pub password_file: Option<PathBuf>,
    /// JSON instead of tables.
    pub json: bool,
    /// The subcommand and its arguments.
    pub words: Vec<String>,
}

/// Why an admin request failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The password cannot be read.
    #[error("{}: {error}", .path.display())]
    PasswordFile {
        /// Which file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The connection could not be established.
    #[error("{endpoint} cannot be reached: {error}")]
    Connect {
        /// The node's address.
        endpoint: String,
        /// The cause.
        error: io::Error,
    },
    /// The connection broke or timed out.
    #[error("{endpoint} does not answer: {error}")]
    Exchange {
        /// The node's address.
        endpoint: String,
        /// The cause.
        error: io::Error,
    },
    /// The server does not speak RESP.
    #[error("{endpoint} does not speak the Redis protocol: {error}")]
    Protocol {
        /// The server's address.
        endpoint: String,
        /// The parse error.
        error: ReplyError,
    },
    /// The password is missing or wrong.
    #[error(
        "{0} (give the password with --password-file or in {PASSWORD_VARIABLE}, and another user than default with --user)"
    )]
    Password(String),
    /// The node answers with an error.
    #[error("{0}")]
    Refused(String),
    /// A flag, or a file that it names, cannot be used.
    #[error("{0}")]
    Usage(String),
}

impl AdminError {
    /// The error for a node's error reply.
    pub(crate) fn of_reply(text: String) -> Self {
        if text.ends_with("needs TLS") {
            return Self::Refused(format!("{text} (give --tls, or --cacert FILE)"));
        }
        let wants_password = text.starts_with("NOAUTH") || text.starts_with("WRONGPASS");
        if wants_password { Self::Password(text) } else { Self::Refused(text) }
    }

    /// Whether the node has refused the login, or the user's request.
    pub(crate) fn is_denial(&self) -> bool {
        matches!(self, Self::Password(_)) || matches!(self, Self::Refused(text) if text.starts_with("NOPERM"))
    }

    /// The process' exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::PasswordFile { .. } | Self::Usage(_) => crate::command_line::EXIT_USAGE,
            _ => crate::command_line::EXIT_FAILED,
        }
    }
}

/// Sends the request, and returns the text to print.
pub fn run(question: &Question) -> Result<String, AdminError> {
    run_as(question, &Credentials::default())
}

/// Like [`run`], as another user or over TLS.
pub fn run_as(question: &Question, credentials: &Credentials) -> Result<String, AdminError> {
    run_and_judge(question, credentials).map(|(text, _)| text)
}

/// Like [`run_as`]. Also returns false if the reply reports an error, as that of a failed traced command does, or a
/// snapshot or a survey that is not whole. Their faults are printed to standard error.
pub fn run_and_judge(question: &Question, credentials: &Credentials) -> Result<(String, bool), AdminError> {
    let dialer = Dialer::new(question, credentials, ANSWER_TIMEOUT)?;
    let mut client = dialer.connect(&question.endpoint)?;
    let mut answer = ask(question, &dialer, &mut client)?;
    // A user may lack the right to list the members, and then sees their ids.
    if !question.json
        && readable::names_members(&answer)
        && let Ok(members) = members::list(&mut client)
    {
        readable::show_addresses(&mut answer, &members);
    }
    Ok(judge(&answer, question.json))
}

fn judge(answer: &Value, json: bool) -> (String, bool) {
    let mut faults = snapshot_faults(answer);
    // A traced command has run, and must not be repeated because a step is missing.
    if let (Some(Value::List(missing)), None) = (answer.field("missing"), answer.field("reply")) {
        faults.extend(incomplete(missing.len()));
    }
    let rows = if let Value::List(rows) = answer { rows } else { std::slice::from_ref(answer) };
    if let Some(Value::Integer(missing @ 1..)) = rows.first().and_then(|row| row.field("missing_members")) {
        eprintln!("annulus: {missing} of the members are down and have no snapshot; a restore treats theirs as lost");
    }
    for fault in &faults {
        eprintln!("annulus: {fault}");
    }
    let has_succeeded =
        faults.is_empty() && rows.iter().all(|row| row.field("error").is_none_or(|it| *it == Value::Null));
    (if json { answer.to_json() } else { table::render(answer) }, has_succeeded)
}

/// The fault of a survey that some members have not answered.
fn incomplete(silent: usize) -> Option<String> {
    (silent > 0).then(|| format!("the report is incomplete: {silent} of the members did not answer"))
}

/// The faults that the reply to a snapshot reports, each with its remedy.
fn snapshot_faults(answer: &Value) -> Vec<String> {
    let Value::List(cores) = answer else { return Vec::new() };
    let describe = |(field, advice): (&str, &str)| {
        let count = |core: &Value| if let Some(Value::Integer(count)) = core.field(field) { *count } else { 0 };
        let total = cores.iter().map(count).fold(0, i64::saturating_add);
        (total > 0).then(|| format!("the snapshot was written, but {field} is {total}: {advice}"))
    };
    SNAPSHOT_FAULTS.into_iter().filter_map(describe).collect()
}

/// Requests the status. Returns the text to print, and whether every key has all of its replicas in working order.
pub fn check(question: &Question) -> Result<(String, bool), AdminError> {
    check_as(question, &Credentials::default())
}

/// Like [`check`], as another user or over TLS.
pub fn check_as(question: &Question, credentials: &Credentials) -> Result<(String, bool), AdminError> {
    let dialer = Dialer::new(question, credentials, CHECK_TIMEOUT)?;
    let status = ask(question, &dialer, &mut dialer.connect(&question.endpoint)?)?;
    let field = |name| Some(status.field("safety")?.field(name)?.shown());
    let (Some(text), Some(healthy)) = (field("text"), field("healthy")) else {
        return Err(AdminError::Refused(format!("{} runs an older build, which cannot tell", question.endpoint)));
    };
    Ok((if question.json { status.to_json() } else { text }, healthy == "yes"))
}

/// Connects as `default`, with the password of the environment.
pub(crate) fn log_in(endpoint: &str, credentials: &Credentials, timeout: Duration) -> Result<Client, AdminError> {
    let question = Question { endpoint: endpoint.to_owned(), password_file: None, json: false, words: Vec::new() };
    Dialer::new(&question, credentials, timeout)?.connect(endpoint)
}

/// Whether a node still loads. It tells that without a login.
pub(crate) fn is_loading(endpoint: &str, credentials: &Credentials) -> Result<bool, AdminError> {
    let connector = credentials.connector().map_err(AdminError::Usage)?;
    match Client::connect(endpoint, connector.as_ref(), CHECK_TIMEOUT)?.ask(&[b"INFO"]) {
        Ok(info) => Ok(info.shown().contains("loading:1")),
        Err(error) if error.is_denial() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Sends `command` for the words `NAME KEY [DATABASE]`.
fn ask_about_key(client: &mut Client, command: &[&[u8]], words: &[String]) -> Result<Value, AdminError> {
    let (key, database) = match &words[1..] {
        [key] => (key, "0"),
        [key, database] => (key, database.as_str()),
        _ => return Err(AdminError::Refused(format!("usage: annulus admin {} KEY [DATABASE]", words[0]))),
    };
    client.ask(&[b"SELECT", database.as_bytes()])?;
    client.ask(&[command, &[key.as_bytes()]].concat())
}

/// `users import FILE` sends the text of a file on this machine.
fn import_users(client: &mut Client, words: &[String]) -> Result<Value, AdminError> {
    let [path] = words else { return Err(AdminError::Usage("usage: annulus admin users import FILE".to_owned())) };
    client.ask(&[b"DYN.ADMIN", b"USERS", b"IMPORT", read_text(Path::new(path))?.as_bytes()])
}

fn read_text(path: &Path) -> Result<String, AdminError> {
    let failed = |why: &dyn std::fmt::Display| AdminError::Usage(format!("{}: {why}", path.display()));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(TEXT_FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|why| failed(&why))?;
    if bytes.len() as u64 > TEXT_FILE_BYTES_MAX {
        return Err(failed(&"it has more than 16 MiB"));
    }
    text_file::decode(&bytes).map_err(|why| failed(&why))
}

/// Begins the node's drain, and waits for its end.
fn drain(client: &mut Client) -> Result<Value, AdminError> {
    let began = Instant::now();
    let mut reply = client.ask(&[b"DYN.ADMIN", b"DRAIN"])?;
    while let Some(Value::Text(awaited)) = reply.field("waits_for") {
        if began.elapsed() > ANSWER_TIMEOUT {
            return Err(AdminError::Refused(format!(
                "the drain still waits for {awaited}. It goes on: see `annulus admin drain status`"
            )));
        }
        std::thread::sleep(DRAIN_POLL);
        reply = client.ask(&[b"DYN.ADMIN", b"DRAIN", b"STATUS"])?;
    }
    if reply.field("draining").is_some_and(|draining| draining.shown() == "yes") {
        Ok(reply)
    } else {
        Err(AdminError::Refused("another client has cancelled the drain".to_owned()))
    }
}

/// The password with which to log in; `None` for no login.
pub(crate) fn password(file: Option<&Path>, credentials: &Credentials) -> Result<Option<Vec<u8>>, AdminError> {
    let password = match (file, &credentials.password) {
        (Some(path), _) => Some(read_password(path)?),
        (None, Some(password)) => Some(password.reveal().into()),
        (None, None) => std::env::var_os(PASSWORD_VARIABLE).map(OsString::into_vec),
    };
    // A named user may have no password.
    Ok(password.or(credentials.user().map(|_| Vec::new())))
}

/// Connects to nodes and logs in. The password is read once, because its file may be a pipe.
struct Dialer {
    user: String,
    password: Option<Vec<u8>>,
    connector: Option<Connector>,
    timeout: Duration,
}

impl Dialer {
    fn new(question: &Question, credentials: &Credentials, timeout: Duration) -> Result<Self, AdminError> {
        Ok(Self {
            user: credentials.user().unwrap_or("default").to_owned(),
            password: password(question.password_file.as_deref(), credentials)?,
            connector: credentials.connector().map_err(AdminError::Usage)?,
            timeout,
        })
    }

    fn connect(&self, endpoint: &str) -> Result<Client, AdminError> {
        let mut client = Client::connect(endpoint, self.connector.as_ref(), self.timeout)?;
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3"];
        if let Some(password) = &self.password {
            hello.extend([&b"AUTH"[..], self.user.as_bytes(), password]);
        }
        client.ask(&hello)?;
        Ok(client)
    }
}

fn admin_command(question: &Question) -> Vec<&[u8]> {
    std::iter::once(&b"DYN.ADMIN"[..]).chain(question.words.iter().map(String::as_bytes)).collect()
}

fn ask(question: &Question, dialer: &Dialer, client: &mut Client) -> Result<Value, AdminError> {
    let command = admin_command(question);
    let begins_with = |names: &[&str]| {
        question.words.first().is_some_and(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name)))
    };
    if begins_with(&["salvage"]) {
        client.be_patient()?;
        return ask_about_key(client, &[b"DYN.SALVAGE"], &question.words);
    }
    if begins_with(&["drain"]) && question.words[1..] == [DRAIN_WAIT] {
        return drain(client);
    }
    if begins_with(&["key"]) {
        return ask_about_key(client, &command[..2], &question.words);
    }
    if begins_with(&["trace"]) {
        return client.ask(&[&[&b"DYN.TRACE"[..]], &command[2..]].concat());
    }
    if begins_with(&["users"]) && question.words.get(1).is_some_and(|word| word.eq_ignore_ascii_case("import")) {
        return import_users(client, &question.words[2..]);
    }
    if begins_with(&["backup", "snapshot", "leave", "remove", "apply", "copies"]) {
        client.be_patient()?;
    }
    if begins_with(&["leave", "remove", "apply", "copies"]) {
        // Show progress: print the first line of STATUS whenever it changes.
        let mut said = String::new();
        client.ask_and_watch(&command, &mut || {
            let status =
                dialer.connect(&question.endpoint).and_then(|mut client| client.ask(&[b"DYN.ADMIN", b"STATUS"]));
            let line = status.ok().and_then(|status| Some(status.field("safety")?.field("text")?.shown()));
            if let Some(line) = line.filter(|line| *line != said) {
                eprintln!("{line}");
                said = line;
            }
        })
    } else {
        client.ask(&command)
    }
}

/// The first line of a file.
pub(crate) fn read_password(path: &Path) -> Result<Vec<u8>, AdminError> {
    let failed = |error| AdminError::PasswordFile { path: path.to_path_buf(), error };
    let bytes = std::fs::read(path).map_err(failed)?;
    let text = text_file::decode(&bytes).map_err(|error| failed(io::Error::other(error)))?;
    Ok(text.lines().next().unwrap_or_default().as_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_faults_of_a_snapshot_are_summed_over_its_cores() {
        let faults = |torn: [i64; 2]| {
            let core = |count| Value::Map(vec![("torn_collections".to_owned(), Value::Integer(count))]);
            snapshot_faults(&Value::List(torn.map(core).into())).concat()
        };
        assert_eq!(faults([0, 0]), "");
        assert!(faults([1, 2]).contains("torn_collections is 3") && faults([0, 1]).contains("admin salvage KEY"));
    }

    #[test]
    fn the_password_is_the_first_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (content, password) in [("secret", "secret"), ("two words\r\nmore\n", "two words"), ("", "")] {
            std::fs::write(file.path(), content).unwrap();
            assert_eq!(read_password(file.path()).unwrap(), password.as_bytes());
        }
        let error = read_password(Path::new("/nonexistent/password")).unwrap_err();
        assert_eq!(error.exit_code(), crate::command_line::EXIT_USAGE);
        assert!(error.to_string().starts_with("/nonexistent/password: No such file"), "{error}");
    }
}
