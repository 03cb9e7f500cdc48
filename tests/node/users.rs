//! Users on real nodes: their file, a cluster, the way back in, and Redis' verdicts.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use annulus::commands::table;
use support::directory::{Directory, files_below};
use support::mirror::Mirror;
use support::node::{Options, binary};
use support::resp::{Client, Reply};
use support::wait_until;

use crate::relayed_cluster::Cluster;

fn logs_in(mut client: Client, credentials: &str) -> bool {
    client.words(&format!("AUTH {credentials}")).error().is_none()
}

#[test]
#[ignore = "slow"]
fn a_change_holds_on_nodes_that_return_join_or_have_a_damaged_file() {
    let mut cluster = Cluster::start("users", 3);
    let mut admin = cluster.client(0);
    for command in ["ACL SETUSER old on >one", "ACL SETUSER app on >two ~* +@all"] {
        wait_until(command, || admin.words(command).error().is_none());
    }
    wait_until("the user", || logs_in(cluster.client(1), "old one") && logs_in(cluster.client(2), "app two"));
    let mut doomed = cluster.client(1);
    doomed.words("AUTH old one").expect_ok();
    cluster.kill(2);
    assert_eq!(admin.words("ACL DELUSER old"), Reply::Integer(1));
    assert!(doomed.read_to_end().is_ok_and(|rest| rest.is_empty()));
    cluster.restart(2);
    assert!(!logs_in(cluster.client(2), "old one") && logs_in(cluster.client(2), "app two"));

    cluster.stop(1);
    std::fs::write(cluster.places[1].data.join("users"), b"damaged").expect("it can be written");
    cluster.restart(1);
    assert!(logs_in(cluster.client(1), "app two"));
    let new = cluster.options_at(&cluster.place_beside(), "test", cluster.secret()).without("--found").start();
    assert!(logs_in(new.client(), "app two"));
}

#[test]
#[ignore = "slow"]
fn a_returning_member_refuses_no_client_while_it_asks_for_the_users() {
    let mut cluster = Cluster::start("users-wait", 2);
    wait_until("a user", || cluster.client(0).words("ACL SETUSER app on >two").error().is_none());
    (0..2).for_each(|number| cluster.kill(number));
    let _node = cluster.options(0).spawn();
    wait_until("the end of the wait", || {
        let reply = Client::try_connect(cluster.places[0].port).and_then(|mut client| client.try_command(&[b"PING"]));
        let error = reply.as_ref().ok().and_then(Reply::error);
        assert!(!error.is_some_and(|error| error.contains("users")), "{error:?}");
        reply.is_ok() && error.is_none()
    });
}

#[test]
fn a_standalone_node_keeps_its_users_and_starts_without_them_only_for_a_rescue() {
    let directory = Directory::new("users-alone");
    let options = Options::new(directory.path());
    let mut node = options.start();
    node.client().words("ACL SETUSER default resetpass >forgotten -acl").expect_ok();
    node.kill();
    let mut node = options.start();
    assert!(node.client().words("PING").error().is_some() && !logs_in(node.client(), "guess"));
    assert_eq!((0..200).filter(|_| logs_in(node.client(), "guess")).count(), 0);
    wait_until("the failure to be logged", || node.said().matches("a login has failed").count() == 1);
    node.stop();
    std::fs::remove_file(directory.path().join("users")).expect("it is there");
    let checked = Command::new(binary()).args(["check", "--data"]).arg(directory.path()).output().expect("it runs");
    assert!(String::from_utf8_lossy(&checked.stdout).contains("`users` is missing"), "{checked:?}");
    let (status, said) = options.start_refused();
    assert!(status.code() == Some(1) && said.contains("`users` is missing") && said.contains("--rescue"), "{said}");
    let mut node = options.clone().argument("--rescue").start();
    node.client().words("ACL SETUSER default >new").expect_ok();
    node.stop();
    assert!(logs_in(options.start().client(), "new"));
}

#[test]
fn the_stored_users_of_the_first_format_are_read() {
    let directory = Directory::new("users-fixture");
    Options::new(directory.path()).start().stop();
    std::fs::write(directory.path().join("users"), include_bytes!("../fixtures/users-1")).expect("it can be written");
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    assert_eq!(client.words("ACL USERS").items().len(), 2);
    client.words("AUTH app secret").expect_ok();
    assert!(client.words("GET price:1").is_null() && client.words("SET price:1 1").error().is_some());
}

#[test]
fn a_snapshot_is_private_confined_and_has_the_users() {
    let directory = Directory::new("users-snapshot");
    let [data, root, restored] = ["data", "root", "restored"].map(|name| directory.path().join(name));
    std::fs::create_dir_all(root.join("open"))
        .and_then(|()| std::os::unix::fs::symlink("..", root.join("link")))
        .expect("they are new");
    let node = Options::new(&data).argument("--snapshot-root").argument(&root.display().to_string()).start();
    let mut client = node.client();
    ["ACL SETUSER backup on >one +dyn.admin|snapshot", "SET k 1", "AUTH backup one"]
        .iter()
        .for_each(|it| client.words(it).expect_ok());
    let mut snapshot = |path: &str| client.words(&format!("DYN.ADMIN SNAPSHOT {}/{path}", root.display()));
    for outside in ["../outside", "link/outside", "new/../../outside"] {
        assert!(snapshot(outside).error().is_some_and(|error| error.contains("snapshot-root")), "{outside}");
    }
    assert_eq!(snapshot("open").error(), None);
    for path in files_below(&root.join("open")).into_iter().chain([root.join("open")]) {
        let mode = std::fs::metadata(root.join("open").join(&path)).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o077, 0, "{path:?}");
    }
    let restore =
        Command::new(binary()).args(["admin", "restore"]).arg(root.join("open")).arg("--data").arg(&restored).output();
    assert!(restore.is_ok_and(|output| output.status.success()));
    assert!(logs_in(Options::new(&restored).start().client(), "backup one"));
}

#[test]
fn clients_that_never_log_in_cannot_hold_all_connections() {
    let directory = Directory::new("users-full");
    let node = Options::new(directory.path()).cores(2.min(support::processors())).start();
    let mut admin = node.client();
    admin.words("CONFIG SET requirepass secret maxclients 10").expect_ok();
    let mut idle: Vec<Client> = (0..30).map(|_| node.client()).collect();
    wait_until("a login", || {
        node.client().try_command(&[b"AUTH", b"secret"]).is_ok_and(|reply| reply.error().is_none())
    });
    // The cores accept at their own pace, so any of them may be the oldest.
    let is_open = |client: &mut Client| {
        client.try_command(&[b"PING"]).is_ok_and(|reply| reply.error().is_some_and(|text| text.starts_with("NOAUTH")))
    };
    wait_until("idle clients to be closed", || idle.iter_mut().map(is_open).filter(|is_open| *is_open).count() < 10);
    assert_eq!(admin.words("PING"), Reply::Simple("PONG".to_owned()));
}

/// Commands whose keys depend on their arguments. The others are made from their rows.
const WITH_OPTIONS: &str = "SET k1 v GET;SORT k1 STORE k2;BITFIELD k1 GET u8 0;BITFIELD k1 SET u8 0 1;BITOP AND k1 k2 k3;\
    EVAL x 1 k1;EVAL_RO x 1 k1;ZUNIONSTORE k1 2 k2 k3;ZDIFFSTORE k1 1 k2;ZINTER 2 k1 k2;SINTERCARD 2 k1 k2;LMPOP 2 k1 k2 LEFT;\
    BZMPOP 0 2 k1 k2 MIN;PFMERGE k1 k2;MSET k1 v k2 v;SDIFFSTORE k1 k2 k3;BLPOP k1 k2 0";

#[test]
#[ignore = "needs Redis or Valkey"]
fn verdicts_equal_those_of_redis() {
    let directory = Directory::new("users-mirror");
    let Some(mirror) = Mirror::start(&directory) else { return };
    let node = Options::new(&directory.path().join("data")).start();
    let mut clients = [node.client(), Client::connect(mirror.port)];
    let rows = table::served()
        .flat_map(|row| row.subcommands.is_empty().then_some(row).into_iter().chain(row.served_subcommands()));
    let examples = rows.filter(|row| !row.has(table::flag::MOVABLEKEYS)).map(|row| {
        let arguments = (row.name.split('|').count()..row.arity.unsigned_abs().into()).zip(1..);
        arguments.fold(row.name.replace('|', " "), |command, (_, number)| format!("{command} k{number}"))
    });
    // Redis 7.2 checks no key of a PFMERGE without sources, and its versions differ on `@blocking` for WAIT and WAITAOF.
    let examples = examples.filter(|command| command != "pfmerge k1" && !command.starts_with("wait"));
    let commands: Vec<String> = examples.chain(WITH_OPTIONS.split(';').map(str::to_owned)).collect();
    let of_keys =
        ["", "%R~*", "%W~*", "%R~k1 ~k2 ~k3 &k1", "%W~k1 ~k2 ~k3", "~k1 %R~k2 %R~k3", "~k1 %W~k2 %W~k3", "~k1"];
    let of_commands =
        table::category::NAMES.iter().flat_map(|name| [format!("~* &* +@{name}"), format!("~* &* +@all -@{name}")]);
    let mut different = Vec::new();
    for rules in of_keys.iter().map(|keys| format!("+@all {keys}")).chain(of_commands) {
        clients
            .iter_mut()
            .for_each(|client| client.words(&format!("ACL SETUSER u reset resetchannels {rules}")).expect_ok());
        for command in &commands {
            let [ours, theirs] = clients.each_mut().map(|client| client.words(&format!("ACL DRYRUN u {command}")));
            if theirs.error().is_none() && matches!(ours, Reply::Simple(_)) != matches!(theirs, Reply::Simple(_)) {
                different.push(format!("{rules}: {command}: {ours}"));
            }
        }
    }
    assert!(different.is_empty(), "{different:#?}");
}
