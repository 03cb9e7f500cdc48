//! The flags of `annulus admin`, and the invocation that they stand for.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::admin::{self, BackupRequest, ClientFlags, Configure, Credentials, Question, RollingRestart};
use super::restore::Restore;
use super::tool::Job;
use super::{Action, Invocation, Refusal, Tool, usage};
use crate::config::backup::{S3Access, Target};
use crate::config::{duration_of_text, text_file};
use crate::node::telemetry::{alerts, dashboard};

pub(super) const ADMIN_QUESTIONS: &str = "\
Questions:
  status                    whether the data is safe, the node, the members of its cluster, and each of its cores
  status --check            the first line alone; the exit code is 1 unless every replica works
  ring                      how the partitions are spread over the nodes
  members                   the id, address and role of each member
  join [--node ID|ADDRESS]  bootstrap a node into the ring: the one that is asked, or another
  leave [--node ID|ADDRESS] decommission a node, and wait until its data has moved
  remove NODE               take a dead node out of the ring, and rebalance
  forget NODE               give a removed node up for good
  weight NODE WEIGHT        set a node's share of the data; the default weight is 100
  copies [NUMBER]           the replication factor, or change it and wait until the data has moved
  ring-cores [NUMBER]       how equal the cores of each node are, or balance the ring for this number of cores
  upgrade [finalize]        whether an upgrade can still be taken back, or end it: see `annulus help upgrade`
  drain [status|cancel]     move this node's work to the other members and wait for that, or take it back
  rolling-restart COMMAND   restart one member after the other, as with 'ssh {host} systemctl restart annulus'
  plan CHANGES              the rebalance that several changes would cause: join NODE... leave NODE... weight NODE WEIGHT
  apply NUMBER CHANGES      make the changes of a plan
  configure FILE            make the keyspaces and users of a file hold; --dry-run only shows the changes
  keyspaces                 the policies for key prefixes, their use, and advice
  keyspace set PREFIX FIELDS  give a prefix a policy, such as `preset timestamp ttl 30min`: see `annulus help keyspaces`
  keyspace drop PREFIX      remove a policy; the keys stay
  hints                     the hints that each core keeps for unreachable nodes
  top [SECONDS] [--once]    load and latency of each node and core, each second: see `annulus help diagnosis`
  top history [SECONDS [NODE]]  the same over time, for up to 15 minutes
  hotkeys [cluster]         the keys that the clients of this node, or of all nodes, use most
  slow [SECONDS]            the slowest recent requests of all nodes
  key KEY [DATABASE]        a key's versions on each replica, and its hints
  trace COMMAND KEY ...     run a command, and show the time of each step on each node
  moves                     the replicas that a rebalance still has to move
  events                    the newest log lines of all nodes
  resources                 each node's memory and disk beside their limits, and its certificate's expiry
  sync [FIRST [LAST]]       anti-entropy: since when replicas are known to be equal, and the repairs
  partitions [FIRST [LAST]] all partitions, one, or some
  merkle [FIRST [LAST]]     the Merkle roots of all partitions, of one, or of some
  scrub [places|now]        the scrub's progress, the damage that it has found, or start a full scrub
  compaction pause|resume   pause or resume log flushes and compactions
  backup now [full]         back the cluster up to the setting backup-to: see `annulus help backup`
  backup list|verify        list the backups there, or read and check them
  snapshot DIR              write a snapshot of the node to DIR, a path on its machine that is empty or not there
  snapshot DIR --all        write snapshots of all members, each to DIR/NODE on its machine, as of one moment
  forget loss GIVE-UP-DATA  go on after a loss of data that the status reports: see `annulus help machines`
  forget restore GIVE-UP-DATA  go on after a restore that may lack writes: see `annulus help snapshots`
  salvage KEY [DATABASE]    keep the rest of a large collection that has lost pages
  users [import FILE]       the users and their rules, or define those of a Redis ACL file: see `annulus help users`
  reload                    read the TLS certificate and the cluster's secret again
  help                      everything that the node can be asked
Without a node:
  restore SNAPSHOT --data DIR                make a data directory of a snapshot
  restore SNAPSHOT --data DIR --cluster NAME the same for a node of a new cluster: disaster recovery, or a drill
  restore SNAPSHOT --data DIR --partition N  add one partition of a snapshot to what a stopped node has of it
  forget-missing --data DIR                  let a stopped node go on without files or records that are lost
  backup list|verify --backup PLACE          list the backups in a directory or bucket, or check them
  alerts                                     print alert rules for Prometheus: see `annulus help alerts`
  dashboard                                  print a dashboard for Grafana
The password is read from --password-file, else from the environment variable ANNULUS_PASSWORD.
More: annulus help administration";

#[derive(Debug, Args)]
pub(super) struct AdminFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Print JSON in one line instead of tables
    #[arg(long)]
    json: bool,
    /// Only for join and leave: the node that is meant, by its id or its HOST:PORT [default: the one that is asked]
    #[arg(long, value_name = "ID|ADDRESS")]
    node: Option<String>,
    /// Only for leave, copies and drain: answer at once; a leaving node must not be stopped before `admin status` shows that it
    /// hands nothing over
    #[arg(long)]
    no_wait: bool,
    /// For leave and apply: go on although fewer members remain than a key has copies. For backup now: accept a place
    /// that has the backups of another cluster, or has lost its own
    #[arg(long)]
    force: bool,
    /// Only for snapshot: take one on every member, all of one moment
    #[arg(long)]
    all: bool,
    /// Only for restore and forget-missing: the data directory
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Only for restore: this partition alone
    #[arg(long, value_name = "N", requires = "data")]
    partition: Option<u16>,
    /// Only for restore: make the node a member of a new cluster with this name, to recover from a disaster or for a
    /// drill
    #[arg(long, value_name = "NAME", requires = "data", conflicts_with = "partition", value_parser = crate::config::cluster_name)]
    cluster: Option<String>,
    /// Only for status: print the first line, and exit with 1 unless every key has all of its replicas in working order
    #[arg(long)]
    check: bool,
    /// Only for top: print the figures once, and exit
    #[arg(long)]
    once: bool,
    /// Only for configure and rolling-restart: show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Only for configure: also drop the keyspaces and delete the users that the file lacks
    #[arg(long)]
    prune: bool,
    /// Only for rolling-restart: the longest wait for the command, for a member, or for a healthy cluster [default: 30min]
    #[arg(long, value_name = "DURATION", value_parser = duration_of_text)]
    timeout: Option<Duration>,
    /// Only for backup list and backup verify: read this place, without a node
    #[arg(long, value_name = "DIR|s3://BUCKET/PATH", conflicts_with_all = ["endpoint", "data", "check", "once"])]
    backup: Option<String>,
    #[command(flatten)]
    access: S3Access,
    /// What to ask, and its arguments
    #[arg(value_name = "QUESTION", required = true, allow_negative_numbers = true)]
    words: Vec<String>,
}

impl AdminFlags {
    /// The words of the request, with those that flags stand for.
    fn request_words(&self) -> Result<Vec<String>, Refusal> {
        let mut words = self.words.clone();
        if let Some(node) = &self.node {
            let is_change = matches!(words.as_slice(), [word] if ["join", "leave"].contains(&word.as_str()));
            if !is_change || self.data.is_some() {
                return Err(usage("--node is for join and leave alone, which take nothing else"));
            }
            words.push(node.clone());
        }
        let leaves = words.first().is_some_and(|word| word.eq_ignore_ascii_case("leave"));
        let may_wait = leaves || matches!(words.as_slice(), [word, _] if word.eq_ignore_ascii_case("copies"));
        let drains = matches!(words.as_slice(), [word] if word.eq_ignore_ascii_case("drain"));
        if self.no_wait && !may_wait && !drains {
            return Err(usage("--no-wait is for leave alone, for drain, or for copies with a number"));
        }
        if drains && !self.no_wait {
            words.push(admin::DRAIN_WAIT.to_owned());
        }
        if let [subject, verb, fields @ ..] = words.as_slice()
            && subject.eq_ignore_ascii_case("keyspace")
            && !verb.eq_ignore_ascii_case("drop")
            && let Some(hint) = text_file::special_space(&fields.join(" "))
        {
            return Err(usage(hint));
        }
        if may_wait && !self.no_wait {
            words.push("WAIT".to_owned());
        }
        if self.force
            && !leaves
            && !words.first().is_some_and(|word| ["apply", "backup"].contains(&word.to_ascii_lowercase().as_str()))
        {
            return Err(usage("--force is for leave, apply and backup now alone"));
        }
        if self.all {
            if !matches!(words.as_slice(), [word, _] if word.eq_ignore_ascii_case("snapshot")) {
                return Err(usage("--all is for snapshot DIR alone"));
            }
            words.push("ALL".to_owned());
        }
        words.extend(self.force.then(|| "FORCE".to_owned()));
        Ok(words)
    }

    pub(super) fn action(self) -> Result<Action, Refusal> {
        let name = self.words[0].to_ascii_lowercase();
        let configures = name == "configure";
        let restarts = name == "rolling-restart";
        if self.prune && !configures {
            return Err(usage("--prune is for configure alone"));
        }
        if self.timeout.is_some() && !restarts {
            return Err(usage("--timeout is for rolling-restart alone"));
        }
        if !configures && !restarts {
            if self.dry_run {
                return Err(usage("--dry-run is for configure and rolling-restart alone"));
            }
            return self.invocation().map(Action::Invocation);
        }
        let words = self.request_words()?;
        if self.check || self.once || self.data.is_some() || self.backup.is_some() {
            return Err(usage(format!("{name} takes none of --check, --once, --data and --backup")));
        }
        let [_, argument] = words.as_slice() else {
            let wanted = if configures { "one FILE" } else { "one COMMAND: put it in quotes" };
            return Err(usage(format!("{name} wants {wanted}")));
        };
        let argument = argument.clone();
        let Self { client, json, dry_run, prune, timeout, .. } = self;
        let client = client.resolve().map_err(usage)?;
        let question = Question { endpoint: client.endpoint(), password_file: client.password_file, json, words };
        let credentials = client.credentials;
        Ok(Tool::action(if configures {
            Job::Configure(Configure { question, credentials, file: argument.into(), dry_run, prune })
        } else {
            let timeout = timeout.unwrap_or(RollingRestart::TIMEOUT);
            Job::RollingRestart(RollingRestart { question, credentials, command: argument, dry_run, timeout })
        }))
    }

    fn invocation(self) -> Result<Invocation, Refusal> {
        let words = self.request_words()?;
        let Self { client, backup, access, json, data, partition, cluster, check, once, .. } = self;
        if let Some(place) = backup {
            let target = Target::parse(&place, access).map_err(|why| usage(format!("--backup: {why}")))?;
            return match words.join(" ").to_ascii_lowercase().as_str() {
                "backup list" => Ok(Invocation::Backups(BackupRequest { target, verifies: false, json })),
                "backup verify" => Ok(Invocation::Backups(BackupRequest { target, verifies: true, json })),
                _ => Err(usage("--backup is for backup list and backup verify alone")),
            };
        }
        let client = client.resolve().map_err(usage)?;
        let (endpoint, ClientFlags { password_file, credentials, .. }) = (client.endpoint(), client);
        let is_plain = credentials == Credentials::default();
        let is_word = |at: usize, name: &str| words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name));
        let is_top = is_word(0, "top") && !is_word(1, "history");
        match (words.iter().map(String::as_str).collect::<Vec<_>>().as_slice(), data) {
            (_, None) if is_top && !check => Ok(Invocation::Top(admin::Top {
                question: Question { endpoint, password_file, json, words },
                credentials,
                once,
            })),
            _ if once => Err(usage("--once is for top alone")),
            ([status], None) if check && status.eq_ignore_ascii_case("status") => {
                let question = Question { endpoint, password_file, json, words };
                Ok(if is_plain {
                    Invocation::CheckStatus(question)
                } else {
                    Invocation::CheckStatusAs(question, credentials)
                })
            }
            _ if check => Err(usage("--check is for status alone")),
            (["restore", snapshot], Some(data)) => Ok(match cluster {
                Some(name) => Invocation::RestoreAsNewCluster { snapshot: snapshot.into(), data, name },
                None => Invocation::Restore(Restore { snapshot: snapshot.into(), data, partition }),
            }),
            (["forget-missing"], Some(data)) if partition.is_none() && cluster.is_none() => {
                Ok(Invocation::ForgetMissing(data))
            }
            (["forget-missing", ..], _) => Err(usage("forget-missing wants --data DIR and nothing else")),
            (["restore", ..], _) => Err(usage("restore wants one SNAPSHOT and --data DIR")),
            (_, Some(_)) => {
                Err(usage("--data is for restore and forget-missing: everything else is asked of a running node"))
            }
            (["alerts"], None) => Ok(Invocation::Print(alerts::prometheus_rules())),
            (["dashboard"], None) => Ok(Invocation::Print(dashboard::grafana_json())),
            (["alerts" | "dashboard", ..], None) => Err(usage("alerts and dashboard take no argument")),
            (_, None) => {
                let question = Question { endpoint, password_file, json, words };
                Ok(if is_plain { Invocation::Admin(question) } else { Invocation::AdminAs(question, credentials) })
            }
        }
    }
}
