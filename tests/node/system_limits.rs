//! Kernel resource limits neither crash a node nor lock its clients out.

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use support::directory::Directory;
use support::node::Options;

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
