//! Encrypted links between real nodes: what the path sees and can change, the upgrade, and a new secret.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use support::figures::status;
use support::node::Options;
use support::resp::{Client, Reply};
use support::wait_until;

use crate::relayed_cluster::{Cluster, write_secret};

const VALUE: &str = "a-value-that-nobody-on-the-path-may-read";

/// A proxy before the peer ports, which records their TCP traffic. Its threads end with the process.
#[derive(Default)]
struct Wiretap {
    seen: Mutex<Vec<u8>>,
    /// A bit of the next long segment is flipped.
    flips: AtomicBool,
}

impl Wiretap {
    fn forward(self: &Arc<Self>, front: SocketAddr, real: SocketAddr) {
        let (listener, socket) =
            (TcpListener::bind(front).expect("it is free"), UdpSocket::bind(front).expect("it is free"));
        std::thread::spawn(move || {
            let mut datagram = [0; 8192];
            while let Ok(bytes) = socket.recv(&mut datagram) {
                let _ = socket.send_to(&datagram[..bytes], real);
            }
        });
        let tap = Arc::clone(self);
        std::thread::spawn(move || {
            for (dialler, acceptor) in
                listener.incoming().filter_map(|dialler| dialler.ok().zip(TcpStream::connect(real).ok()))
            {
                let (dialler, acceptor) = (Arc::new(dialler), Arc::new(acceptor));
                for (from, to) in [(Arc::clone(&dialler), Arc::clone(&acceptor)), (acceptor, dialler)] {
                    let tap = Arc::clone(&tap);
                    std::thread::spawn(move || tap.copy(&from, &to));
                }
            }
        });
    }

    fn copy(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = [0; 16 << 10];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            self.seen.lock().expect("no thread panics").extend(&buffer[..bytes]);
            buffer[bytes / 2] ^= u8::from(bytes > 3000 && self.flips.swap(false, Ordering::Relaxed));
            let _ = to.write_all(&buffer[..bytes]);
        }
        let _ = to.shutdown(Shutdown::Both);
    }

    fn has_seen_value(&self) -> bool {
        self.seen.lock().expect("no thread panics").windows(VALUE.len()).any(|bytes| bytes == VALUE.as_bytes())
    }
}

fn with(options: Options, flag: &str, value: &str) -> Options {
    let is_given = options.arguments.iter().any(|argument| argument == flag);
    if is_given { options.without(flag) } else { options }.argument(flag).argument(value)
}

fn write_to_both(client: &mut Client) {
    client.words("DYN.CONSISTENCY W 2").expect_ok();
    wait_until("a write to both", || client.words(&format!("SET k {}", VALUE.repeat(100))).error().is_none());
}

#[test]
#[ignore = "slow"]
fn the_path_reads_no_value_and_a_flipped_bit_ends_only_the_link() {
    let cluster = Cluster::start("wiretap", 1);
    for (first, encryption) in [(0, "off"), (2, "auto")] {
        let (tap, mut places) =
            (Arc::<Wiretap>::default(), [first, first + 1].map(|number| cluster.place_apart(number)));
        for place in &mut places {
            place.peers.front.set_port(place.peers.real.port() - 1);
            tap.forward(place.peers.front, place.peers.real);
        }
        let mut nodes = [0, 1].map(|number| {
            let options = with(cluster.options_at(&places[number], "tapped", cluster.secret()), "--found", "2");
            with(with(options, "--seeds", &places[1 - number].as_seed()), "--peer-encryption", encryption).spawn()
        });
        nodes.iter_mut().for_each(|node| drop(node.wait_ready()));
        write_to_both(&mut nodes[0].client());
        assert_eq!(tap.has_seen_value(), encryption == "off");
        tap.flips.store(true, Ordering::Relaxed);
        write_to_both(&mut nodes[0].client());
        assert!(!tap.flips.load(Ordering::Relaxed));
        assert_eq!(nodes[1].client().words("GET k"), Reply::Bulk(VALUE.repeat(100).into()));
        assert_eq!(nodes.iter().any(|node| node.said().contains("TLS has ended a connection")), encryption == "auto");
    }
}

fn wait_for(cluster: &Cluster, field: &str, is_right: impl Fn(i64) -> bool) {
    for number in 0..3 {
        wait_until(field, || is_right(status(&mut cluster.client(number))[field].integer()));
    }
}

#[test]
#[ignore = "slow"]
fn turning_encryption_on_and_reloading_the_secret_lose_no_write() {
    let mut cluster = Cluster::start_with("encrypt", 3, |options, _| with(options, "--peer-encryption", "off"));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let load = cluster.torture("--seconds 240 --clients 6 --keys 4 --rate 300 --settle 60 --patience 20000");
    cluster.expect_load();
    wait_for(&cluster, "plain_links", |links| links > 0);
    cluster.stop(0);
    cluster.restart_with(0, |options| with(options, "--peer-encryption", "required"));
    wait_until("a plain link to be refused", || cluster.node(0).said().contains("encryption is required"));
    for number in 0..3 {
        cluster.stop(number);
        cluster.restart(number);
        cluster.wait_members(&[0, 1, 2], 3, 3);
    }
    wait_for(&cluster, "plain_links", |links| links == 0);

    let (old, new) = (std::fs::read_to_string(cluster.secret()).expect("it is there"), "another secret of these nodes");
    write_secret(cluster.secret(), new);
    assert!(
        cluster.client(0).words("DYN.ADMIN RELOAD").error().is_some_and(|error| error.contains("above the old one"))
    );
    for (secrets, count) in [(format!("{new}\n{old}"), 2), (new.to_owned(), 1)] {
        write_secret(cluster.secret(), &secrets);
        (0..3).for_each(|number| assert_eq!(cluster.client(number).words("DYN.ADMIN RELOAD").error(), None));
        wait_for(&cluster, "secrets", |secrets| secrets == count);
        wait_for(&cluster, "links_to_renew", |links| links > 0);
        wait_for(&cluster, "links_to_renew", |links| links == 0);
    }
    // This node has only ever read the new secret.
    cluster.stop(2);
    cluster.restart(2);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    assert!(load.end().acknowledged() > 0);
}

#[test]
#[ignore = "slow"]
fn the_log_and_the_status_name_a_member_with_a_stale_secret() {
    let mut cluster = Cluster::start("stale-secret", 2);
    cluster.stop(1);
    write_secret(cluster.secret(), "the secret before the last change");
    cluster.restart(1);
    let name = format!("{} has another secret", cluster.places[1].port);
    wait_until("the status", || crate::backup::succeeds(cluster.places[0].port, "admin status").contains(&name));
    wait_until("the log", || cluster.node(0).said().contains("has another secret"));
}
