//! A real full disk: a small ext4 image on a loop device. Writes are refused with a specific error, reads and deletes
//! continue, and acknowledged writes survive a restart.
//!
//! Needs root and a free loop device; without them the test says so loudly and does nothing, except in CI
//! (`ANNULUS_CI` set), where that is a failure.

use std::path::Path;
use support::directory::Directory;
use support::loop_device::LoopDevice;
use support::machine;
use support::node::Options;
use support::resp::Client;

const IMAGE_BYTES: u64 = 320 << 20;

fn options(data: &Path) -> Options {
    Options::new(data).cores(1).argument("--hot-log-bytes").argument("32MiB")
}

fn value(number: usize) -> Vec<u8> {
    format!("{number}-").repeat(20_000).into_bytes()
}

/// Writes until the node refuses; gives how many writes it acknowledged, and the refusal.
fn fill(client: &mut Client) -> (usize, String) {
    for number in 0..100_000 {
        let reply = client.command(&[b"SET", format!("key-{number}").as_bytes(), &value(number)]);
        if let Some(error) = reply.error() {
            return (number, error.to_owned());
        }
        reply.expect_ok();
    }
    panic!("{IMAGE_BYTES} bytes never filled up");
}

fn expect_all(client: &mut Client, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let reply = client.command(&[b"GET", format!("key-{number}").as_bytes()]);
        assert!(!reply.is_null(), "key-{number} was acknowledged and is gone");
        assert!(reply.bytes() == value(number), "key-{number} holds other bytes");
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_writes_and_loses_nothing() {
    let _alone = machine::alone();
    let directory = Directory::new("disk-full");
    let mounted = match LoopDevice::mount(directory.path(), IMAGE_BYTES) {
        Ok(mounted) => mounted,
        Err(why) => return support::skip(&format!("no loop-mounted file system here: {why}")),
    };
    let data = mounted.path().join("data");
    let mut node = options(&data).start();
    let mut client = node.client();
    let (written, refusal) = fill(&mut client);
    eprintln!("refused after {written} writes: {refusal}");
    assert!(written > 50, "refused after {written} writes: {refusal}");
    assert!(refusal.starts_with("MISCONF "), "a full disk is MISCONF, got: {refusal}");
    expect_all(&mut client, 0..written);
    assert_eq!(client.words("DEL key-0").integer(), 1, "deletes have a reserve");
    assert!(client.words("GET key-0").is_null());
    node.expect_alive();
    node.kill();
    let mut node = options(&data).start();
    let mut client = node.client();
    assert!(client.words("GET key-0").is_null(), "the delete was acknowledged");
    expect_all(&mut client, 1..written);
    // Together: each waits for the disk, and this one is a file of another.
    for first in (1..written).step_by(50) {
        let keys: Vec<String> = (first..written.min(first + 50)).map(|number| format!("key-{number}")).collect();
        let deleted = client.words(&format!("DEL {}", keys.join(" "))).integer();
        assert_eq!(usize::try_from(deleted), Ok(keys.len()), "from key-{first} on");
    }
    support::wait_until("deleted space to be used again", || {
        client.command(&[b"SET", b"again", &value(7)]).error().is_none()
    });
    assert!(client.words("GET again").bytes() == value(7));
    node.stop();
}
