//! The command line: flags in, an [`Invocation`] with a complete, validated [`Config`] out. It starts nothing.
//!
//! The names and meaning of commands, flags and exit codes are stable: 0 done, 1 failed while running, 2 wrong flags or
//! configuration, 3 the preflight check failed, 4 cannot continue as a member of its cluster.
//!
//! Invariant: a flag only ever sets the key of the configuration that has its name, so file and flags cannot drift
//! apart.

pub mod admin;
mod admin_options;
pub mod dev;
mod dev_options;
pub mod forget_missing;
pub mod help;
mod init;
pub mod restore;
mod tool;
pub mod transfer;
mod url;

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use crate::command_line::admin::{BackupRequest, Credentials, Question};
use crate::command_line::restore::Restore;
use crate::config::{Config, Environment, Raw, Sources};
use admin_options::{ADMIN_QUESTIONS, AdminFlags};
use tool::Job;

pub use crate::boot::exit::{EXIT_FAILED, EXIT_NO_MEMBER, EXIT_PREFLIGHT, EXIT_USAGE};
pub use tool::{Action, Tool};

/// The action that the command line requests.
#[derive(Debug)]
pub enum Invocation {
    /// Run a node.
    Serve(Box<Config>),
    /// Run only the preflight check of that node.
    Check(Box<Config>),
    /// Send an admin request to a running node.
    Admin(Question),
    /// Draw the load of a cluster.
    Top(admin::Top),
    /// Print this text, without a pager.
    Print(String),
    /// Restore a snapshot, or one partition of it, into a data directory.
    Restore(Restore),
    /// Restore a snapshot into a data directory, for a node of a new cluster.
    RestoreAsNewCluster {
        /// The snapshot's directory.
        snapshot: PathBuf,
        /// The data directory.
        data: PathBuf,
        /// The new cluster's name.
        name: String,
    },
    /// Ask a running node for its status, and fail unless every replica works.
    CheckStatus(Question),
    /// Like `Admin`, as another user or over TLS.
    AdminAs(Question, Credentials),
    /// Like `CheckStatus`, as another user or over TLS.
    CheckStatusAs(Question, Credentials),
    /// Let a stopped node start without files that are missing from its data directory.
    ForgetMissing(PathBuf),
    /// Run a local cluster, or send a command to a running one.
    Dev(crate::command_line::dev::Request),
    /// Write the keys of a running Redis or of RDB files into a cluster.
    Import(Box<transfer::Import>),
    /// Write a cluster's keys into an RDB file.
    Export(Box<transfer::Export>),
    /// Print the version.
    Version,
    /// Print a shell's completion script.
    Completions(Shell),
    /// Write the man pages into this directory.
    Man(PathBuf),
    /// Show this text of the manual.
    Help(String),
    /// List or verify backups, without a node.
    Backups(BackupRequest),
    /// Like `Check`, and measure the disk's sync latency.
    CheckAndMeasure(Box<Config>),
}

/// Nothing to run: the text for the user (help included) and the exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The text to print, possibly several lines, without a final line break.
    pub text: String,
    /// 0 for help, which goes to standard output; everything else goes to standard error.
    pub code: u8,
}

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed while running, 2 wrong flags or configuration, \
 3 the machine failed `annulus check`, 4 cannot go on as \
 a member of its cluster";

#[derive(Debug, Parser)]
#[command(name = "annulus", version, about = "An always-writeable key-value store that Redis clients can use", after_help = help::overview())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until SIGTERM
    Serve(NodeFlags),
    /// Check whether a node with these flags could run here, and say what to change
    Check {
        /// Also measure the sync latency of the data directory's disk, for up to two seconds
        #[arg(long)]
        measure_disk: bool,
        #[command(flatten)]
        flags: NodeFlags,
    },
    /// Write the configuration, secret, certificates and first user of a new cluster, or the files of a further node
    #[command(after_help = "More: annulus help install")]
    Init(init::Init),
    /// Show the state of a cluster, change its members, back it up, take and restore snapshots
    #[command(after_help = ADMIN_QUESTIONS)]
    Admin(AdminFlags),
    /// Run a local cluster until Ctrl-C, and try failures on it
    Dev(dev_options::DevFlags),
    /// Copy the keys of a running Redis or Valkey, or of RDB files, into a node or a cluster
    #[command(after_help = "More: annulus help migration")]
    Import(Box<transfer::Import>),
    /// Write the keys of a node or a cluster as an RDB file, which Redis and Valkey load
    #[command(after_help = "More: annulus help migration")]
    Export(Box<transfer::Export>),
    /// Print the version and the commit
    Version,
    /// Print the completion script of a shell
    Completions {
        /// Which shell
        shell: Shell,
    },
    /// Write the man pages of annulus and its commands
    Man {
        /// Directory for the pages; it is created if it does not exist
        directory: PathBuf,
    },
}

#[derive(Debug, Args)]
struct NodeFlags {
    /// TOML file with the configuration; flags override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory [default: ./annulus-data]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// Address on which to listen for clients; core k is on the port plus 1 plus k [default: 127.0.0.1:7379]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// CPUs: a plain number counts those this process may use, a list has a comma or dash (0,2-3) [default: all]
    #[arg(long, value_name = "N|LIST")]
    cores: Option<String>,
    /// Let the kernel move cores between CPUs, where several nodes or programs share them; allows more cores than CPUs
    #[arg(long)]
    unpinned: bool,
    /// What a reply guarantees: sync = on stable storage, interval = soon, memory = nothing on disk [default: sync]
    #[arg(long, value_name = "sync|interval|memory")]
    durability: Option<String>,
    /// Cache of values, for example 512mb [default: a quarter of --memory-limit]
    #[arg(long, value_name = "BYTES")]
    cache: Option<String>,
    /// Limit of index, cache and buffers [default: 80 % of the cgroup or machine]
    #[arg(long, value_name = "BYTES")]
    memory_limit: Option<String>,
    /// At the limit: refuse new keys, or evict as a cache, which needs --durability memory [default: noeviction]
    #[arg(long, value_name = "noeviction|allkeys-lrm")]
    maxmemory_policy: Option<String>,
    /// Size of the write-ahead log [default: 5 % of the live bytes, at least 256mb]
    #[arg(long, value_name = "BYTES")]
    hot_log_bytes: Option<String>,
    /// Address of health, metrics and the console [default: 127.0.0.1, client port plus 2000]
    #[arg(long, value_name = "HOST:PORT|off")]
    http: Option<String>,
    /// The web console; beyond loopback, on needs TLS and a password [default: on]
    #[arg(long, value_name = "on|off|insecure")]
    console: Option<String>,
    /// Further host names under which browsers reach the console, with commas
    #[arg(long, value_name = "HOSTS")]
    console_hosts: Option<String>,
    /// Name or address that cluster clients are given [default: the address they reached]
    #[arg(long, value_name = "HOST")]
    announce_host: Option<String>,
    /// Base port that cluster clients are given; core k is on this port plus 1 plus k [default: the same]
    #[arg(long, value_name = "PORT")]
    announce_port: Option<String>,
    /// Name of the cluster that the node belongs to; without it the node is standalone
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// File with the cluster's secret, the same on every node: a line, or two while it is replaced
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// Other nodes of the cluster, each by the address of its --listen
    #[arg(long, value_name = "HOST:PORT,...")]
    seeds: Option<String>,
    /// Create the cluster when this many nodes with empty directories see each other
    #[arg(long, value_name = "N")]
    found: Option<String>,
    /// Group of nodes that can fail together, such as a rack: replicas are spread over zones
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    /// Address on which to listen for other nodes, TCP and UDP [default: the host of --listen, its port plus 10000]
    #[arg(long, value_name = "HOST:PORT")]
    peer_listen: Option<String>,
    /// Address at which other nodes reach --peer-listen, as behind NAT [default: --announce-host, or the same]
    #[arg(long, value_name = "HOST:PORT")]
    peer_announce: Option<String>,
    /// Replication factor (N), the same on every node [default: 3]
    #[arg(long, value_name = "N")]
    copies: Option<String>,
    /// Nodes that must answer a read [default: a majority]
    #[arg(long, value_name = "R")]
    read_quorum: Option<String>,
    /// Nodes that have a write before it is acknowledged [default: a majority]
    #[arg(long, value_name = "W")]
    write_quorum: Option<String>,
    /// Nodes that have a write on stable storage before it is acknowledged [default: W with --durability sync, else 0]
    #[arg(long, value_name = "DW")]
    durable_quorum: Option<String>,
    /// How long a command may take [default: 1s]
    #[arg(long, value_name = "DURATION")]
    deadline: Option<String>,
    /// While fewer nodes answer than R or W ask for: refuse, or serve with those that do [default: refuse]
    #[arg(long, value_name = "refuse|serve")]
    when_cut_off: Option<String>,
    /// Leave exact commands and cluster clients to other nodes while most peers find this one slow [default: true]
    #[arg(long, value_name = "true|false")]
    demote_when_slow: Option<String>,
    /// Remove a member that does not answer for so long, and rebalance [default: off]
    #[arg(long, value_name = "DURATION")]
    replace_dead_after: Option<String>,
    /// Under overload, refuse commands that have waited this long with BUSY, such as 50ms [default: 0, never]
    #[arg(long, value_name = "DURATION")]
    shed_after: Option<String>,
    /// Listen beyond loopback without a password
    #[arg(long)]
    insecure: bool,
    /// TLS for clients, on the same ports [default: required with a certificate, else off]
    #[arg(long, value_name = "off|allowed|required")]
    tls: Option<String>,
    /// The node's certificate and its issuers, as PEM; it is read again when it changes
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<String>,
    /// The certificate's key, as PEM
    #[arg(long, value_name = "FILE")]
    tls_key_file: Option<String>,
    /// Whether clients present certificates [default: no]
    #[arg(long, value_name = "no|optional|yes")]
    tls_auth_clients: Option<String>,
    /// The issuers of client certificates, as PEM
    #[arg(long, value_name = "FILE")]
    tls_ca_cert_file: Option<String>,
    /// Log a client in as the user that the first DNS name of its certificate names
    #[arg(long)]
    tls_auth_clients_user: bool,
    /// Encrypt links between nodes: whenever both can, always, or never [default: auto]
    #[arg(long, value_name = "auto|required|off")]
    peer_encryption: Option<String>,
    /// Snapshots may go only below this directory
    #[arg(long, value_name = "DIR")]
    snapshot_root: Option<String>,
    /// Back the cluster up to this place
    #[arg(long, value_name = "DIR|s3://BUCKET/PATH")]
    backup_to: Option<String>,
    /// The time between two backups [default: 1h]
    #[arg(long, value_name = "DURATION|never")]
    backup_every: Option<String>,
    /// A time of day for backups, in UTC; with it, --backup-every is 1d by default [default: 00:00]
    #[arg(long, value_name = "HH:MM")]
    backup_at: Option<String>,
    /// How far back a restore can go [default: 7d]
    #[arg(long, value_name = "DURATION")]
    backup_keep: Option<String>,
    /// The bytes that a backup reads in a second [default: 32MiB]
    #[arg(long, value_name = "BYTES")]
    backup_rate: Option<String>,
    /// The URL of an S3-compatible store [default: Amazon S3]
    #[arg(long, value_name = "URL")]
    backup_endpoint: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    backup_region: Option<String>,
    /// A file with aws_access_key_id and aws_secret_access_key [default: the AWS_ variables]
    #[arg(long, value_name = "FILE")]
    backup_credentials_file: Option<String>,
    /// The authorities of the store's certificate, as PEM [default: the system's]
    #[arg(long, value_name = "FILE")]
    backup_ca_file: Option<String>,
    /// Take the store's credentials from this machine's EC2 instance role
    #[arg(long)]
    backup_instance_role: bool,
    /// Let the user `default` in from loopback by requirepass, with all rights, whatever the users say
    #[arg(long)]
    rescue: bool,
    /// Keep every core's executor busy with a synthetic background task, to measure what clients notice of it
    #[arg(long, hide = true)]
    background_load: bool,
    /// Least severity that is logged: error, warn, info, debug or trace [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
}

/// Reads the process's arguments, the configuration file that they name, and the machine's own limits.
pub fn parse() -> Result<Invocation, Refusal> {
    parse_from(std::env::args_os(), detect_environment)
}

/// Like [`parse`], for every command. For `serve`, it also lets a signal end the process from now on.
pub fn parse_action() -> Result<Action, Refusal> {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|command| command == "serve") {
        crate::boot::exit_on_signal().map_err(|error| Refusal {
            text: format!("error: signals cannot be watched: {error}"),
            code: EXIT_FAILED,
        })?;
    }
    parse_action_from(arguments, detect_environment)
}

fn detect_environment() -> Result<Environment, String> {
    Environment::detect().map(Environment::with_physical_cores_first)
}

/// Like [`parse`], with the arguments (the program's name first) and the machine given.
pub fn parse_from(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl FnOnce() -> Result<Environment, String>,
) -> Result<Invocation, Refusal> {
    match parse_action_from(arguments, environment)? {
        Action::Invocation(invocation) => Ok(invocation),
        Action::Tool(_) => Err(usage("this command has no Invocation: use parse_action")),
    }
}

/// Like [`parse_from`], for every command.
pub fn parse_action_from(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl FnOnce() -> Result<Environment, String>,
) -> Result<Action, Refusal> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if let Some(answer) = help::of_topic(&arguments) {
        return answer.map(Action::Invocation);
    }
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        // Only the binary knows its commit, so it prints `--version` too.
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayVersion => {
            return Ok(Action::Invocation(Invocation::Version));
        }
        Err(error) => {
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            let advice = redis_advice(&error).unwrap_or_default();
            return Err(Refusal { text: format!("{}{advice}", error.render().to_string().trim_end()), code });
        }
    };
    let build = |flags: NodeFlags, waits: bool| -> Result<Box<Config>, Refusal> {
        let sources = flags.sources()?;
        let environment =
            environment().map_err(|text| Refusal { text: format!("error: {text}"), code: EXIT_FAILED })?;
        build_config(&sources, &environment, waits).map(Box::new)
    };
    let invocation = match cli.command {
        Command::Serve(flags) => build(flags, true).map(Invocation::Serve),
        Command::Check { flags, measure_disk: false } => build(flags, false).map(Invocation::Check),
        Command::Check { flags, measure_disk: true } => build(flags, false).map(Invocation::CheckAndMeasure),
        Command::Init(init) => return Ok(Tool::action(Job::Init(init))),
        Command::Admin(flags) => return flags.action(),
        Command::Dev(flags) => Ok(Invocation::Dev(flags.request())),
        Command::Import(import) => Ok(Invocation::Import(import)),
        Command::Export(export) => Ok(Invocation::Export(export)),
        Command::Version => Ok(Invocation::Version),
        Command::Completions { shell } => Ok(Invocation::Completions(shell)),
        Command::Man { directory } => Ok(Invocation::Man(directory)),
    };
    invocation.map(Action::Invocation)
}

/// Our equivalent of an unknown flag or a file of `redis-server`.
fn redis_advice(error: &clap::Error) -> Option<String> {
    use clap::error::ContextKind::{InvalidArg, InvalidSubcommand, Usage};
    let argument = error.get(InvalidArg).or(error.get(InvalidSubcommand))?.to_string();
    if argument.ends_with(".conf") {
        return Some(format!(
            "\n`annulus check --config {argument}` names our equivalents of the keys in a redis.conf."
        ));
    }
    let usage = error.get(Usage)?.to_string();
    let key = argument.strip_prefix("--").filter(|_| usage.contains(" serve") || usage.contains(" check"))?;
    Some(format!("\n`{key}` is a key of Redis: {}", crate::config::redis::equivalent(key)?))
}

/// A node `waits` for the name on which it listens, because DNS may learn of a machine after it has booted.
fn build_config(sources: &Sources, environment: &Environment, waits: bool) -> Result<Config, Refusal> {
    const WAIT_MAX: Duration = Duration::from_secs(60);
    let mut began = None;
    loop {
        let error = match Config::build(sources, environment) {
            Err(error) if waits && error.is_unresolved_name() => error,
            result => return result.map_err(usage),
        };
        if began.is_none() {
            eprintln!("annulus: {error}; trying again for a minute");
        }
        if began.get_or_insert_with(Instant::now).elapsed() > WAIT_MAX {
            // With this code a service manager starts the node again.
            return Err(Refusal { code: EXIT_FAILED, ..usage(error) });
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// `annulus` and its version. The binary appends the commit.
pub fn version_text() -> String {
    format!("annulus {}", env!("CARGO_PKG_VERSION"))
}

/// Writes the completion script of `shell`.
pub fn write_completions(shell: Shell, out: &mut impl Write) {
    clap_complete::generate(shell, &mut Cli::command(), "annulus", out);
}

/// Writes `annulus.1` and a page for each command, such as `annulus-serve.1`, into `directory`.
pub fn write_man_pages(directory: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    clap_mangen::generate_to(Cli::command(), directory)
}

impl NodeFlags {
    fn sources(self) -> Result<Sources, Refusal> {
        let mut sources = match &self.config {
            Some(path) => Sources::read(path).map_err(usage)?,
            None => Sources::none(),
        };
        let texts = [
            ("data", self.data),
            ("listen", self.listen),
            ("cores", self.cores),
            ("durability", self.durability),
            ("cache", self.cache),
            ("memory-limit", self.memory_limit),
            ("maxmemory-policy", self.maxmemory_policy),
            ("hot-log-bytes", self.hot_log_bytes),
            ("http", self.http),
            ("console", self.console),
            ("console-hosts", self.console_hosts),
            ("announce-host", self.announce_host),
            ("announce-port", self.announce_port),
            ("cluster", self.cluster),
            ("secret-file", self.secret_file),
            ("seeds", self.seeds),
            ("found", self.found),
            ("zone", self.zone),
            ("peer-listen", self.peer_listen),
            ("peer-announce", self.peer_announce),
            ("copies", self.copies),
            ("read-quorum", self.read_quorum),
            ("write-quorum", self.write_quorum),
            ("durable-quorum", self.durable_quorum),
            ("deadline", self.deadline),
            ("when-cut-off", self.when_cut_off),
            ("demote-when-slow", self.demote_when_slow),
            ("replace-dead-after", self.replace_dead_after),
            ("shed-after", self.shed_after),
            ("log-level", self.log_level),
            ("tls", self.tls),
            ("tls-cert-file", self.tls_cert_file),
            ("tls-key-file", self.tls_key_file),
            ("tls-auth-clients", self.tls_auth_clients),
            ("tls-ca-cert-file", self.tls_ca_cert_file),
            ("peer-encryption", self.peer_encryption),
            ("snapshot-root", self.snapshot_root),
            ("backup-to", self.backup_to),
            ("backup-every", self.backup_every),
            ("backup-at", self.backup_at),
            ("backup-ca-file", self.backup_ca_file),
            ("backup-keep", self.backup_keep),
            ("backup-rate", self.backup_rate),
            ("backup-endpoint", self.backup_endpoint),
            ("backup-region", self.backup_region),
            ("backup-credentials-file", self.backup_credentials_file),
        ];
        for (key, text) in texts {
            if let Some(text) = text {
                sources.flag(key, Raw::Text(text));
            }
        }
        let switches = [
            ("unpinned", self.unpinned),
            ("insecure", self.insecure),
            ("backup-instance-role", self.backup_instance_role),
            ("background-load", self.background_load),
            ("tls-auth-clients-user", self.tls_auth_clients_user),
            ("rescue", self.rescue),
        ];
        for (key, _) in switches.into_iter().filter(|(_, is_given)| *is_given) {
            sources.flag(key, Raw::Boolean(true));
        }
        Ok(sources)
    }
}

fn usage(error: impl std::fmt::Display) -> Refusal {
    Refusal { text: format!("error: {error}"), code: EXIT_USAGE }
}

#[cfg(test)]
mod tests;
