//! `annulus import` from a running Redis, Valkey and Redis Cluster.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use annulus_net::tls::SelfSignedAuthority;
use support::directory::Directory;
use support::node::{Node, Options, binary};
use support::process::Process;
use support::resp::{Client, Reply};
use support::{TIMEOUT, wait_until};

use super::source_server::{SourceServer, Writers};
use super::{Contents, command, exported, succeeds, values};
use crate::relayed_cluster::Cluster;

/// A running `annulus import --follow`. Dropping it kills the process.
struct Follower {
    process: Process,
}

impl Follower {
    fn start(directory: &Path, port: u16, source: &SourceServer, flags: &str) -> Self {
        let words = format!("import {} --follow --state state {flags}", source.url());
        let mut command = command(directory, port, words.trim());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { process: Process::spawn(&mut command, "the import").expect("it starts") }
    }

    fn said(&self) -> String {
        self.process.output()
    }

    fn wait_compared(&mut self) {
        wait_until("the comparison", || {
            assert!(self.process.exit_status().is_none(), "{}", self.said());
            self.said().contains("all keys are copied and compared")
        });
    }

    fn expect_exit(mut self, code: i32, text: &str) {
        let status = self.process.wait(TIMEOUT).expect("it ends");
        assert!(status.code() == Some(code) && self.said().contains(text), "{status}: {}", self.said());
    }
}

fn finish(directory: &Path) -> Output {
    let mut command = Command::new(binary());
    command.args(["import", "--finish", "--state", "state"]).current_dir(directory).output().expect("it starts")
}

#[track_caller]
fn fails(output: &Output, code: i32, text: &str) {
    let said = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(code) && said.contains(text) && !said.contains("secret"), "{output:?}");
}

fn standalone(name: &str) -> (Directory, Node) {
    let directory = Directory::new(name);
    let node = Options::new(&directory.path().join("data")).start();
    (directory, node)
}

#[track_caller]
fn assert_equal(source: &Contents, target: &Contents) {
    let different: Vec<_> =
        source.keys().chain(target.keys()).filter(|key| source.get(key) != target.get(key)).collect();
    let names: Vec<_> = different.iter().map(|(database, key)| format!("{database} {}", key.escape_ascii())).collect();
    assert!(names.is_empty() && !source.is_empty(), "these keys differ: {names:?}");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn following_outlasts_the_deaths_of_the_importer_of_its_node_and_of_its_link() {
    let (directory, mut node) = standalone("follow");
    let (path, port) = (directory.path().to_owned(), node.port);
    let Some(source) = SourceServer::start("redis-server", &path, "") else { return };
    let payload = annulus_rdb::dump(&values(1100, 1000)[4]);
    Client::connect(source.port).command(&[b"RESTORE", b"large", b"0", &payload]).expect_ok();
    source.run("SET deleted-meanwhile 1");
    let writers = Writers::start(source.port);
    let mut follower = Follower::start(&path, port, &source, "");
    follower.wait_compared();
    fails(&finish(&path), 1, "a client still writes to the source");
    assert_eq!(source.run("SET k v; WAIT 1 200"), Reply::Integer(0), "the importer is no copy of the data");

    drop(follower);
    fails(&finish(&path), 1, "no import is running");
    source.run("DEL deleted-meanwhile");
    writers.wait_for_more(200);
    Follower::start(&path, port, &source, "--db 0").expect_exit(1, "repeat those arguments");
    let mut follower = Follower::start(&path, port, &source, "");
    follower.wait_compared();
    node.kill();
    source.run("CLIENT KILL TYPE replica; SET without-link 1");
    let _node = Options { port, ..Options::new(&path.join("data")) }.start();
    writers.wait_for_more(500);
    writers.stop();
    source.run("LPOP large");
    assert!(succeeds(&finish(&path)).starts_with("finished in"));
    follower.expect_exit(0, "finished in");
    assert_equal(&source.contents(), &exported(&path, port));
    Follower::start(&path, port, &source, "").expect_exit(1, "this import is finished");
    fails(&finish(&path), 1, "was finished earlier");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_target_that_restarts_without_its_keys_is_filled_again() {
    let directory = Directory::new("follow-memory");
    let Some(source) = SourceServer::start("redis-server", directory.path(), "") else { return };
    let options = Options::new(&directory.path().join("data")).durability("memory");
    let mut node = options.start();
    source.run("MSET a 1 b 2");
    let mut follower = Follower::start(directory.path(), node.port, &source, "");
    follower.wait_compared();
    node.kill();
    let node = Options { port: node.port, ..options }.start();
    succeeds(&finish(directory.path()));
    assert_equal(&source.contents(), &exported(directory.path(), node.port));
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_comparison_beside_a_dead_node_is_repeated_when_it_is_back() {
    let mut cluster = Cluster::start("follow-health", 3);
    let (path, port) = (cluster.path().to_owned(), cluster.places[0].port);
    let Some(source) = SourceServer::start("redis-server", &path, "") else { return };
    source.run("MSET a 1 b 2");
    cluster.kill(2);
    cluster.wait_members(&[0, 1], 3, 2);
    let mut follower = Follower::start(&path, port, &source, "");
    let mut client = cluster.client(0);
    let status_calls = |client: &mut Client| {
        let info = String::from_utf8_lossy(client.words("INFO commandstats").bytes()).into_owned();
        info.split_once("status:calls=").and_then(|(_, rest)| rest.split(',').next()?.parse::<u64>().ok()).unwrap_or(0)
    };
    let before = status_calls(&mut client);
    wait_until("the import to wait", || status_calls(&mut client) >= before + 3);
    assert!(!follower.said().contains("all keys are copied"), "{}", follower.said());
    cluster.restart(2);
    follower.wait_compared();
    succeeds(&finish(&path));
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn following_a_cluster_outlasts_resharding_to_a_new_primary() {
    let (directory, node) = standalone("follow-cluster");
    let start =
        || SourceServer::start("valkey-server", directory.path(), "--cluster-enabled yes --cluster-port $SPARE");
    let (Some(old), Some(new)) = (start(), start()) else { return };
    old.run("CLUSTER ADDSLOTSRANGE 0 16383");
    let is_up = |server: &SourceServer| server.text("CLUSTER INFO").contains("cluster_state:ok");
    wait_until("the cluster", || is_up(&old));
    let writers = Writers::start(old.port);
    writers.wait_for_more(500);
    let mut follower = Follower::start(directory.path(), node.port, &old, "");
    follower.wait_compared();

    let (old_id, new_id) = (old.text("CLUSTER MYID"), new.text("CLUSTER MYID"));
    new.run(&format!("CLUSTER MEET 127.0.0.1 {} {}", old.port, old.port + 1));
    wait_until("the new primary", || is_up(&new) && old.text("CLUSTER NODES").contains(&new_id));
    for tag in 0..8 {
        let slot = old.run(&format!("CLUSTER KEYSLOT {tag}")).integer();
        new.run(&format!("CLUSTER SETSLOT {slot} IMPORTING {old_id}"));
        old.run(&format!("CLUSTER SETSLOT {slot} MIGRATING {new_id}"));
        writers.wait_for_more(50);
        while let [key, ..] = old.run(&format!("CLUSTER GETKEYSINSLOT {slot} 1")).items() {
            old.run(&format!("MIGRATE 127.0.0.1 {} {} 0 5000 REPLACE", new.port, key.bytes().escape_ascii()));
        }
        // The last slot stays open, so its keys are found only by ASK.
        for server in [&new, &old].into_iter().filter(|_| tag < 7) {
            server.run(&format!("CLUSTER SETSLOT {slot} NODE {new_id}"));
        }
    }
    writers.wait_for_more(300);
    writers.stop();
    succeeds(&finish(directory.path()));
    let mut contents = old.contents();
    contents.extend(new.contents());
    assert_equal(&contents, &exported(directory.path(), node.port));
    let verification = command(directory.path(), node.port, &format!("import {} --verify-only", old.url())).output();
    fails(&verification.unwrap(), 1, "wait until its resharding has ended");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_source_that_refuses_psync_is_followed_by_its_notifications() {
    let (directory, node) = standalone("follow-scan");
    let Some(source) = SourceServer::start("valkey-server", directory.path(), "") else { return };
    let follow = |flags| Follower::start(directory.path(), node.port, &source, flags);
    source.run("ACL SETUSER default -psync -memory");
    follow("").expect_exit(1, "--scan follows it without");
    follow("--scan").expect_exit(1, "CONFIG SET notify-keyspace-events EA");
    source.run("CONFIG SET notify-keyspace-events EA; SET unannounced 1");
    let writers = Writers::start(source.port);
    let mut follower = follow("--scan");
    follower.wait_compared();
    source.run("SET announced 1");
    wait_until("the change", || !node.client().words("GET announced").is_null());
    writers.wait_for_more(300);
    writers.stop();
    source.run("CONFIG SET notify-keyspace-events E; RENAME unannounced renamed");
    succeeds(&finish(directory.path()));
    assert_equal(&source.contents(), &exported(directory.path(), node.port));
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_flush_or_an_unsupported_key_stops_the_follower() {
    let (directory, node) = standalone("follow-flush");
    let Some(source) = SourceServer::start("redis-server", directory.path(), "--repl-diskless-sync no") else { return };
    let follow = |flags: &str| Follower::start(directory.path(), node.port, &source, &format!("--db 1:0 {flags}"));
    let pairs: String = (1..=200).map(|number| format!(" {number} v")).collect();
    let fill = || source.run(&format!("SELECT 1; MSET{pairs}"));
    let count = || node.client().words("DBSIZE").integer();
    fill();
    let mut follower = follow("");
    follower.wait_compared();
    follow("").expect_exit(1, "another import is running");
    source.run("SELECT 2; SET k v; FLUSHDB; SELECT 1; DEL 1; ARSET 1 0 v");
    follower.expect_exit(1, "arrays: 1 (\"1\")");

    source.run("FLUSHALL");
    follow("").expect_exit(1, "has only 0 keys in database 1");
    assert_eq!(count(), 199);
    fill();
    for flush in ["FLUSHALL", "SWAPDB 1 2"] {
        let mut follower = follow("");
        follower.wait_compared();
        // Until the stream has begun, FLUSHALL ends the snapshot's process and with it the link.
        source.run(&format!("SELECT 1; SET 1 {}", &flush[..6]));
        wait_until("the change", || node.client().words("GET 1").bytes() == &flush.as_bytes()[..6]);
        source.run(flush);
        follower.expect_exit(1, &format!("has run {}", &flush[..6]));
        follow("").expect_exit(1, "--allow-flush");
        assert_eq!(count(), 200);
        follow("--allow-flush").wait_compared();
        assert_eq!(count(), 0);
        fill();
    }
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_single_import_checks_first_and_logs_in_over_tls() {
    let (directory, node) = standalone("import-once");
    let (path, authority) = (directory.path(), SelfSignedAuthority::generate().unwrap());
    let pair = authority.issue(&["127.0.0.1"]).unwrap();
    let files =
        [("ca", authority.certificate()), ("cert", pair.certificate), ("key", pair.key), ("word", "secret".into())];
    files.iter().for_each(|(name, text)| std::fs::write(path.join(name), text).unwrap());
    let tls = "--tls-port $SPARE --tls-cert-file cert --tls-key-file key --tls-ca-cert-file ca";
    let Some(source) = SourceServer::start("valkey-server", path, tls) else { return };
    source.run("ACL SETUSER mover on >secret ~* +@read +@connection +info +function|list");
    source.run("SET a 1 EX 9999; ZADD z -inf m; XADD events * f v; HSETEX h EX 9999 FIELDS 1 f v; SELECT 5; SADD s 1");
    source.run("SETRANGE huge 20000000 x; SWAPDB 8 9");
    let run = |words: &str| command(path, node.port, words).output().unwrap();
    let url = format!("rediss://mover@127.0.0.1:{}", source.port + 1);
    let import =
        |flags: &str| run(&format!("import {url} --source-cacert ca --source-cert cert --source-key key {flags}"));
    fails(&import("--dry-run"), 1, "--source-password-file");
    let import = |flags: &str| import(&format!("--source-password-file word {flags}"));
    for text in ["too large: 1 (\"huge\")", "SWAPDB: 1 (", "Nothing was written"] {
        fails(&import("--dry-run"), 1, text);
    }
    assert!(succeeds(&import("--dry-run --skip-unsupported --json")).contains("\"SWAPDB\":1"));
    assert!(exported(path, node.port).is_empty());

    assert!(succeeds(&import("--skip-unsupported")).starts_with("imported 5 keys"));
    assert_equal(&source.contents(), &exported(path, node.port));
    assert!(succeeds(&import("--skip-unsupported --verify-only")).contains("are equal"));
    source.run("DEL a");
    fails(&import("--skip-unsupported --verify-only"), 1, "only in the target: 1 (\"a\")");
    fails(&import("--skip-unsupported --follow --state state"), 1, "database 0 has keys already");

    let url = source.url();
    let with_login = format!("import {}/5 --dry-run --replace", url.replace("redis://", "valkey://mover:secret@"));
    assert!(succeeds(&run(&with_login)).starts_with("would import 1 keys"));
    node.client().words("ACL SETUSER weak on nopass ~a +config|get +client|info +@read +set").expect_ok();
    for text in ["access a key: 1 (\"s\")", "the 'restore' command", "the 'select' command"] {
        fails(&run(&format!("{with_login} --user weak")), 1, text);
    }
    for flags in
        ["--scan", "--state s", "--dry-run --state s", "--follow", "--finish --state s", "--source-cacert ca", "f"]
    {
        fails(&run(&format!("import {url} {flags}")), 2, "");
    }
    fails(&run("import file.rdb --follow --state s"), 2, "needs a running source");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_source_that_cannot_save_is_imported() {
    let (directory, node) = standalone("import-unsaved");
    let Some(source) = SourceServer::start("redis-server", directory.path(), "") else { return };
    source.run("SET a 1; RPUSH b 2");
    // A directory of the file's name lets the save fail. Before its first reply, the server could try to load it.
    std::fs::create_dir(directory.path().join("dump.rdb")).unwrap();
    Client::connect(source.port).command(&[b"CONFIG", b"SET", b"save", b"9999 1"]).expect_ok();
    source.run("BGSAVE");
    let is_refused = |text: &str| text.starts_with("MISCONF");
    wait_until("the failed save", || Client::connect(source.port).words("PING").error().is_some_and(is_refused));
    succeeds(&command(directory.path(), node.port, &format!("import {}", source.url())).output().unwrap());
    assert_equal(&source.contents(), &exported(directory.path(), node.port));

    node.client().words("FLUSHALL").expect_ok();
    source.run("CONFIG SET notify-keyspace-events EA");
    let mut follower = Follower::start(directory.path(), node.port, &source, "--scan");
    follower.wait_compared();
    succeeds(&finish(directory.path()));
    assert_equal(&source.contents(), &exported(directory.path(), node.port));
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_replica_that_has_lost_its_primary_is_copied_once_if_it_serves_reads() {
    let (directory, node) = standalone("import-orphan");
    let Some(source) = SourceServer::start("redis-server", directory.path(), "") else { return };
    // The replica's spare port has no listener.
    source.run(&format!("SET a 1; RPUSH b 2; REPLICAOF 127.0.0.1 {}", source.port + 1));
    let import = |words: String| command(directory.path(), node.port, &format!("import {words}")).output().unwrap();
    fails(&import(format!("{} --follow --state state", source.url())), 1, "follow its primary");
    assert!(exported(directory.path(), node.port).is_empty());
    let output = import(source.url());
    succeeds(&output);
    assert!(String::from_utf8_lossy(&output.stderr).contains("a replica without its link"), "{output:?}");
    assert_equal(&source.contents(), &exported(directory.path(), node.port));

    source.run("ACL SETUSER mover on >word ~* +@all; CONFIG SET replica-serve-stale-data no");
    fails(&import(source.url().replace("//", "//mover:word@")), 1, "REPLICAOF NO ONE");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_source_keeps_its_eviction_order_and_may_close_idle_clients() {
    let (directory, node) = standalone("follow-idle");
    let policy = "--maxmemory-policy allkeys-lfu --lfu-log-factor 0 --lfu-decay-time 0";
    let Some(source) = SourceServer::start("redis-server", directory.path(), policy) else { return };
    let uses = source.run("ZADD scores 1 ann; SET cold 1; OBJECT FREQ cold");
    let mut follower = Follower::start(directory.path(), node.port, &source, "");
    follower.wait_compared();
    source.run("CLIENT KILL TYPE normal; ZUNIONSTORE total 1 scores");
    wait_until("the change", || node.client().words("EXISTS total").integer() == 1);
    assert!(source.text("INFO stats").contains("sync_full:1\r"));
    assert_eq!(source.run("OBJECT FREQ cold"), uses);
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_certificate_of_version_1_is_accepted_by_a_flag_and_only_from_its_authority() {
    let (directory, node) = standalone("import-legacy");
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/tls");
    let (cert, key) = (format!("{files}/version-1.crt"), format!("{files}/rsa.pkcs8"));
    let tls = format!(
        "--tls-port $SPARE --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {files}/version-1-root.crt"
    );
    let Some(source) = SourceServer::start("valkey-server", directory.path(), &tls) else { return };
    let import = |authority: &str, flags: &str| {
        let words = format!("import rediss://127.0.0.1:{} --source-cacert {files}/{authority}{flags}", source.port + 1);
        command(directory.path(), node.port, &words).output().unwrap()
    };
    fails(&import("version-1-root.crt", ""), 1, "--source-legacy-tls");
    let legacy = format!(" --source-legacy-tls --source-cert {cert} --source-key {key}");
    for version in ["TLSv1.2", "TLSv1.3"] {
        source.run(&format!("CONFIG SET tls-protocols {version}"));
        succeeds(&import("version-1-root.crt", &legacy));
        fails(&import("root.crt", &legacy), 1, "UnknownIssuer");
    }
}
