//! A node and its machine: the measurement of the disk, the kind of build, and reports to systemd.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;

use support::directory::Directory;
use support::figures::Figures;
use support::node::{Options, binary, free_ports};

#[test]
fn the_check_measures_the_disk_on_request_and_leaves_nothing() {
    let directory = Directory::on_disk("measure-disk");
    let check = |flags: &[&str]| {
        let mut command = Command::new(binary());
        command.args(["check", "--cores", "1", "--http", "off", "--listen", &format!("127.0.0.1:{}", free_ports())]);
        let output = command.arg("--data").arg(directory.path().join("data")).args(flags).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    assert!(!check(&[]).contains("sync latency"));
    let said = check(&["--measure-disk"]);
    assert!(said.lines().any(|line| line.contains("sync latency") && line.contains("median")), "{said}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn a_server_without_optimisation_says_so() {
    let directory = Directory::new("unoptimised");
    let mut node = Options::new(directory.path()).cores(1).durability("memory").start();
    let is_optimised = Figures::of(&mut node.client()).get("optimised_build") == 1;
    node.stop();
    // A server that `ANNULUS_BINARY` names may be any build. Otherwise it has the profile of this test.
    if std::env::var_os("ANNULUS_BINARY").is_none() {
        let profile = binary().parent().expect("a program is in a directory");
        assert_eq!(!is_optimised, profile.ends_with("debug") || profile.ends_with("ci"));
    }
    assert_eq!(node.said().contains("built without optimisation"), !is_optimised, "{}", node.said());
}

/// The messages up to the one with `READY=1`.
fn messages_until_ready(manager: &UnixDatagram) -> Vec<String> {
    manager.set_read_timeout(Some(support::TIMEOUT)).expect("a positive timeout");
    let mut messages: Vec<String> = Vec::new();
    while !messages.last().is_some_and(|message| message.contains("READY=1")) {
        let mut bytes = [0; 4096];
        match manager.recv(&mut bytes) {
            Ok(length) => messages.push(String::from_utf8_lossy(&bytes[..length]).into_owned()),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::Interrupted, "after {messages:?}"),
        }
    }
    messages
}

#[test]
fn the_service_manager_hears_of_loading_and_then_of_readiness() {
    // The path of a socket must be short.
    let sockets = tempfile::tempdir_in("/tmp").unwrap();
    let path = format!("{}/notify", sockets.path().display());
    let directory = Directory::new("notify");
    let options = Options::new(directory.path()).cores(1).durability("memory");

    let mut unheard = options.clone().environment("NOTIFY_SOCKET", &path).start();
    unheard.stop();
    assert_eq!(unheard.said().matches("cannot be notified").count(), 1);

    for (name, address) in
        [(path.clone(), SocketAddr::from_pathname(&path)), (format!("@{path}"), SocketAddr::from_abstract_name(&path))]
    {
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        let mut node = options.clone().environment("NOTIFY_SOCKET", &name).spawn();
        let messages = messages_until_ready(&manager);
        assert_eq!(messages[0], "STATUS=loading: 0 % done");
        assert_eq!(messages.last().unwrap(), "READY=1\nSTATUS=serving");
        node.client().words("SET a 1").expect_ok();
        node.stop();
    }
}

#[test]
fn a_founder_counts_as_started_before_the_other_founders() {
    let directory = Directory::new("notify-founder");
    let name = format!("annulus-test-founder-{}", std::process::id());
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    let secret = directory.path().join("secret");
    crate::relayed_cluster::write_secret(&secret, "0123456789abcdef0123456789abcdef");
    // A seed's peer port is 10000 above the port that names it. Nothing listens on this one.
    let peer_port = free_ports();
    let seed_port = peer_port + 1 - 10_000;
    let flags = format!(
        "--cluster test --found 2 --peer-listen 127.0.0.1:{peer_port} --seeds 127.0.0.1:{seed_port} --secret-file"
    );
    let options = Options::new(&directory.path().join("data")).cores(1).durability("memory");
    let options = flags.split(' ').fold(options, Options::argument).argument(secret.to_str().unwrap());
    let _node = options.environment("NOTIFY_SOCKET", &format!("@{name}")).spawn();
    let messages = messages_until_ready(&manager);
    assert!(messages.last().unwrap().starts_with("READY=1\nSTATUS=waiting: "), "{messages:?}");
}
