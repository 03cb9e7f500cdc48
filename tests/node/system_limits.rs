//! Kernel resource limits and a blocked log neither crash a node nor lock its clients out.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use support::directory::Directory;
use support::node::{Options, free_ports};
use support::process::Process;
use support::resp::Client;
use support::{TIMEOUT, wait_until};

#[test]
fn clients_connect_at_both_ends_of_each_range() {
    let directory = Directory::new("ranges");
    let node = Options::new(directory.path()).cores(1).durability("memory").start();
    let mut client = node.client();
    for setting in ["tcp-keepalive 1", "tcp-keepalive 32768", "tcp-keepalive 31536000", "timeout 31536000"] {
        client.words(&format!("CONFIG SET {setting}")).expect_ok();
        node.client().words("SET a 1").expect_ok();
    }
}

#[test]
fn a_write_beyond_the_file_size_limit_fails_only_the_snapshot() {
    let directory = Directory::new("file-size");
    let mut node = Options::new(&directory.path().join("data")).cores(1).start();
    let mut client = node.client();
    client.words("SET a 1").expect_ok();
    let (pid, before) = (Pid::from_raw(node.id().cast_signed()), getrlimit(Resource::Fsize));
    prlimit(pid, Resource::Fsize, Rlimit { current: Some(4096), ..before }).expect("the limit is lowered");
    let reply = client.words(&format!("DYN.ADMIN SNAPSHOT {}/kept", directory.path().display()));
    assert!(reply.to_string().contains("File too large"), "{reply}");
    prlimit(pid, Resource::Fsize, before).expect("the limit is raised");
    client.words("SET a 2").expect_ok();
    node.expect_alive();
}

#[test]
fn clients_get_only_the_descriptors_that_the_node_does_not_need() {
    const LIMIT: usize = 2500;
    let directory = Directory::new("descriptors");
    let port = free_ports();
    let serve = Options::new(directory.path()).cores(1).command(port);
    let mut command = Command::new("prlimit");
    command.arg(format!("--nofile={LIMIT}")).arg(serve.get_program()).args(serve.get_args());
    let mut node = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()), "the node")
        .expect("prlimit is installed");
    node.wait_line("ready ", TIMEOUT).expect("the node starts");
    let mut client = Client::connect(port);
    let reply = client.words("CONFIG GET maxclients");
    let clients: usize = String::from_utf8_lossy(reply.items()[1].bytes()).parse().expect("a number");
    assert!((1..LIMIT - 2 * 1024).contains(&clients), "{clients}");
    assert!(client.words("CONFIG SET maxclients 2000").error().is_some());
    let mut others: Vec<Client> = (1..clients).map(|_| Client::connect(port)).collect();
    others.iter_mut().for_each(|other| other.words("SET a 1").expect_ok());
    assert_eq!(Client::connect(port).read_reply().expect("a reply").error(), Some("ERR max number of clients reached"));
    client.words("SET a 2").expect_ok();
}

/// A process whose output the test does not read.
struct Unread(Child);

impl Drop for Unread {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_node_with_a_blocked_log_serves_and_stops() {
    let (_reader, mut log) = UnixStream::pair().expect("a pair of sockets");
    log.set_nonblocking(true).expect("it is a socket");
    while log.write(&[b'.'; 1024]).is_ok() {}
    log.set_nonblocking(false).expect("it is a socket");
    let directory = Directory::new("blocked-log");
    let port = free_ports();
    let mut command = Options::new(directory.path()).cores(1).command(port);
    let mut node = Unread(command.stderr(OwnedFd::from(log)).spawn().expect("it starts"));
    wait_until("the node to take a write", || {
        let reply = Client::try_connect(port).and_then(|mut client| client.try_command(&[b"SET", b"a", b"1"]));
        reply.is_ok_and(|reply| reply.error().is_none())
    });
    kill_process(Pid::from_child(&node.0), Signal::TERM).expect("it runs");
    wait_until("the node to exit", || node.0.try_wait().expect("it is our child").is_some());
    assert!(node.0.wait().expect("it has ended").success());
}
