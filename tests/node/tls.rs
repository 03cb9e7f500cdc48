//! TLS for clients, on real nodes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use annulus_net::tls::{Authorities, CertificateChain, Connector, PemPair, SelfSignedAuthority, Stream};
use support::directory::Directory;
use support::local_cluster::LocalCluster;
use support::node::{Options, binary, free_ports, free_ports_for};
use support::resp::{Reply, encode};
use support::{TIMEOUT, wait_until};

use crate::relayed_cluster::write_secret;

pub(crate) fn authority() -> SelfSignedAuthority {
    SelfSignedAuthority::generate().expect("there are random bytes")
}

pub(crate) fn issue(authority: &SelfSignedAuthority, name: &str) -> PemPair {
    authority.issue(&[name]).expect("there are random bytes")
}

fn install(directory: &Path, pair: &PemPair) {
    write_secret(&directory.join("node.key"), &pair.key);
    write_secret(&directory.join("node.crt"), &pair.certificate);
}

fn with_flags(options: Options, directory: &Path, flags: &str) -> Options {
    let flags = format!("--tls-cert-file @/node.crt --tls-key-file @/node.key {flags}");
    flags
        .split_whitespace()
        .fold(options, |options, flag| options.argument(&flag.replace('@', &directory.display().to_string())))
}

pub(crate) fn options(directory: &Directory, authority: &SelfSignedAuthority, flags: &str) -> Options {
    install(directory.path(), &issue(authority, "127.0.0.1"));
    write_secret(&directory.path().join("ca.crt"), &authority.certificate());
    with_flags(
        Options::new(&directory.path().join("data")).cores(2.min(support::processors())),
        directory.path(),
        flags,
    )
}

pub(crate) fn connect(port: u16, authority: &SelfSignedAuthority, own: Option<&PemPair>) -> std::io::Result<Stream> {
    let socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let own = own.map(|own| CertificateChain::parse(&own.certificate, &own.key).expect("it is valid"));
    Connector::new(&Authorities::parse(&authority.certificate()).expect("it is valid"), own.as_ref())
        .connect(socket, "127.0.0.1")
}

fn expect(stream: &mut Stream, commands: &[u8], replies: &[u8]) {
    let mut received = vec![0; replies.len()];
    stream.write_all(commands).and_then(|()| stream.read_exact(&mut received)).expect("the node answers");
    assert!(received == replies, "{}", received[..received.len().min(200)].escape_ascii());
}

fn admin(port: u16, directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(binary());
    command.args(["admin", "--endpoint", &format!("127.0.0.1:{port}")]).args(arguments.split_whitespace());
    command.current_dir(directory).env_remove("ANNULUS_PASSWORD").output().expect("it starts")
}

#[test]
fn long_and_pipelined_commands_pass_on_every_port_and_plain_ones_do_not() {
    let (directory, authority) = (Directory::new("tls"), authority());
    let mut node = options(&directory, &authority, "").start();
    let (value, mut commands) = (vec![b'v'; 3 << 20], Vec::new());
    encode(&mut commands, &[b"SET", b"k", &value]);
    commands.extend(b"GET k\r\nPING\r\n".repeat(3));
    let reply = [format!("${}\r\n", value.len()).as_bytes(), &value, b"\r\n+PONG\r\n"].concat();
    let mut streams =
        [node.port, node.port, node.core_port(0)].map(|port| connect(port, &authority, None).expect("it connects"));
    streams.iter_mut().for_each(|stream| expect(stream, &commands, &[&b"+OK\r\n"[..], &reply.repeat(3)].concat()));
    assert_eq!(node.client().words("PING").error(), Some("ERR this port needs TLS"));
    assert!(String::from_utf8_lossy(&admin(node.port, directory.path(), "status").stderr).contains("give --tls"));

    let [changed, other, _] = &mut streams;
    changed.socket().write_all(&[[23, 3, 3, 0, 32].as_slice(), &[7; 32]].concat()).expect("it is open");
    assert!(changed.read(&mut [0]).is_err_and(|error| error.to_string().contains("BadRecordMac")));
    expect(other, b"PING\r\n", b"+PONG\r\n");
    assert!(admin(node.port, directory.path(), "--cacert ca.crt status").status.success());
    node.stop();
}

#[test]
fn a_connection_that_fails_or_is_killed_within_a_long_reply_ends_alone() {
    let (directory, authority) = (Directory::new("tls-long"), authority());
    let mut node = options(&directory, &authority, "--tls allowed").start();
    let mut operator = node.client();
    assert_eq!(operator.words("SETRANGE k 8000000 v"), Reply::Integer(8_000_001));
    for round in 0..20 {
        let mut stream = connect(node.port, &authority, None).expect("it connects");
        expect(&mut stream, b"GET k\r\nGET k\r\n", b"$8000001\r\n");
        match round % 2 {
            0 => stream.socket().write_all(&[[23, 3, 3, 0, 32].as_slice(), &[7; 32]].concat()).expect("it is open"),
            _ => assert!(operator.words("CLIENT KILL TYPE normal").error().is_none()),
        }
        let ended = std::io::copy(&mut stream.socket(), &mut std::io::sink());
        assert!(!ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock), "round {round}");
    }
    assert_eq!(operator.words("STRLEN k"), Reply::Integer(8_000_001));
    node.stop();
}

#[test]
fn plain_clients_are_served_and_counted_while_tls_is_only_allowed() {
    let (directory, authority) = (Directory::new("tls-allowed"), authority());
    let node = options(&directory, &authority, "--tls allowed").start();
    let (mut plain, mut stream) = (node.client(), connect(node.port, &authority, None).expect("it connects"));
    plain.words("SET k 1").expect_ok();
    expect(&mut stream, b"GET k\r\n", b"$1\r\n1\r\n");
    wait_until("one plain client", || support::figures::status(&mut plain)["plain_clients"] == Reply::Integer(1));
    assert!(plain.words("CLUSTER SHARDS").to_string().contains("tls-port"));
}

#[test]
fn a_new_certificate_is_taken_and_a_bad_one_is_not() {
    let (directory, [old, new]) = (Directory::new("tls-reload"), [authority(), authority()]);
    let node = options(&directory, &old, "").start();
    let mut early = connect(node.port, &old, None).expect("it connects");
    let (pair, other) = (issue(&new, "127.0.0.1"), issue(&new, "127.0.0.1"));
    install(directory.path(), &PemPair { certificate: pair.certificate.clone(), key: other.key });
    let refused = admin(node.port, directory.path(), "--cacert ca.crt reload");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the key does not fit the certificate"), "{refused:?}");
    wait_until("the error to be logged", || node.said().contains("the old TLS certificate stays in use"));
    install(directory.path(), &pair);
    wait_until("the new certificate", || connect(node.port, &new, None).is_ok());
    expect(&mut early, b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn a_client_certificate_logs_its_user_in() {
    let (directory, authority) = (Directory::new("tls-clients"), authority());
    let node =
        options(&directory, &authority, "--tls-auth-clients yes --tls-ca-cert-file @/ca.crt --tls-auth-clients-user")
            .start();
    let client = |name| connect(node.port, &authority, Some(&issue(&authority, name))).expect("it connects");
    for withdrawal in ["SETUSER gone off", "DELUSER gone"] {
        let mut operator = client("nobody");
        expect(&mut operator, b"ACL SETUSER gone on\r\n", b"+OK\r\n");
        expect(&mut client("gone"), b"RESET\r\nGET k\r\n", b"+RESET\r\n-NOPERM");
        expect(
            &mut operator,
            format!("ACL {withdrawal}\r\n").as_bytes(),
            if withdrawal.ends_with("off") { b"+OK" } else { b":1" },
        );
        expect(&mut client("gone"), b"GET k\r\n", b"-NOAUTH");
        expect(&mut client("gone"), b"RESET\r\nGET k\r\n", b"+RESET\r\n-NOAUTH");
        expect(&mut client("gone"), b"AUTH default any\r\n", b"-WRONGPASS");
    }
    expect(&mut client("nobody"), b"ACL SETUSER app on +acl|whoami\r\nACL SETUSER default off\r\n", b"+OK\r\n+OK\r\n");
    expect(&mut client("app"), b"ACL WHOAMI\r\n", b"$3\r\napp\r\n");
    expect(&mut client("nobody"), b"ACL WHOAMI\r\n", b"-NOAUTH");
    assert!(connect(node.port, &authority, None).and_then(|mut stream| stream.read(&mut [0])).is_err());
}

#[test]
fn admin_takes_its_settings_from_flags_the_environment_and_a_file_in_that_order() {
    let (directory, authority) = (Directory::new("tls-settings"), authority());
    let (node, path) = (options(&directory, &authority, "--tls allowed").start(), directory.path());
    let (mut client, endpoint) = (node.client(), format!("127.0.0.1:{}", node.port));
    client.words("ACL SETUSER operator on >one +@admin").expect_ok();
    client.words("CONFIG SET requirepass two").expect_ok();
    let of_client =
        format!("endpoint = '{endpoint}'\nuser = 'operator'\npassword-file = 'password'\ncacert = 'ca.crt'");
    let of_node = format!("listen = '0.0.0.0:{}'\nrequirepass = 'two'", node.port);
    for (name, text) in
        [("client", &of_client[..]), ("node", &of_node), ("password", "one"), ("bad", "user = 'a'\nx = 1")]
    {
        write_secret(&path.join(name), text);
    }
    for (variables, flags, code) in [
        ("", "--config %/client", 0),
        ("CONFIG=%/node", "", 0),
        ("CONFIG=%/client USER=default PASSWORD=two", "", 0),
        ("CONFIG=%/client USER=default", "", 1),
        ("CONFIG=%/client USER=default", "--user operator", 0),
        ("CONFIG=%/node TLS=1", "", 1),
        (&format!("ENDPOINT=rediss://operator:one@{endpoint}/0 CACERT=%/ca.crt"), "", 0),
        ("CONFIG=%/bad", "", 2),
    ] {
        let [variables, flags] = [variables, flags].map(|text| text.replace('%', &path.to_string_lossy()));
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let mut command = Command::new(binary());
        command.env_clear().envs(pairs.map(|(name, value)| (format!("ANNULUS_{name}"), value)));
        let output = command.args(["admin", "status"]).args(flags.split_whitespace()).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{variables} {flags}: {output:?}");
    }
}

#[test]
fn unusable_files_and_settings_are_named() {
    let (directory, authority) = (Directory::new("tls-refused"), authority());
    for (flags, text) in
        [("--tls-auth-clients yes", "tls-ca-cert-file"), ("--tls-ca-cert-file @/ca.crt", "tls-auth-clients")]
    {
        let (status, said) = options(&directory, &authority, flags).start_refused();
        assert!(status.code() == Some(2) && said.contains(text), "{said}");
    }
    let check = || {
        let output = Command::new(binary())
            .args(["check", "--tls-cert-file", "node.crt", "--tls-key-file", "node.key", "--announce-host", "db1"])
            .args(["--listen", &format!("127.0.0.1:{}", free_ports()), "--http", "off"])
            .current_dir(directory.path())
            .output();
        String::from_utf8_lossy(&output.expect("it starts").stdout).into_owned()
    };
    let valid = options(&directory, &authority, "");
    let expired = authority.issue_until(&["db2"], SystemTime::now() - Duration::from_secs(3 * 24 * 3600 + 60));
    install(directory.path(), &expired.expect("there are random bytes"));
    assert!(check().contains("has expired 3 days ago") && check().contains("does not name db1"), "{}", check());
    write_secret(&directory.path().join("node.key"), include_str!("../fixtures/tls/encrypted.pkcs8"));
    assert!(check().contains("the key is encrypted"), "{}", check());
    assert_eq!(valid.start_refused().0.code(), Some(2));
}

#[test]
fn a_local_cluster_makes_its_certificates_and_the_load_generator_uses_them() {
    let (directory, port) = (Directory::new("tls-dev"), free_ports_for(1));
    let mut cluster = LocalCluster::start_with(directory.path(), port, 1, "--tls");
    assert!(cluster.ready.contains("--tls --cacert"), "{}", cluster.ready);
    std::fs::write(directory.path().join("users.acl"), "user load on >secret ~* +@all\n").expect("it can be written");
    assert!(admin(port, directory.path(), "--cacert ca.crt users import users.acl").status.success());
    let output = Command::new(support::tool::binary("annulus-load", "ANNULUS_LOAD"))
        .args(["run", "--endpoint", &format!("127.0.0.1:{port}"), "--cacert", "ca.crt", "--user", "load", "--cluster"])
        .args(["--keys", "100", "--duration", "200ms", "--warm-up", "0s", "--connections", "4", "--verify", "--closed"])
        .env("ANNULUS_PASSWORD", "secret")
        .current_dir(directory.path())
        .output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");

    std::fs::write(directory.path().join("users.acl"), "user default off\n").expect("it can be written");
    assert!(admin(port, directory.path(), "--cacert ca.crt users import users.acl").status.success());
    cluster.interrupt();
    let mut locked = LocalCluster::start_with(directory.path(), port, 1, "--tls");
    assert!(locked.ready.starts_with("ready nodes=1 |"), "{}", locked.ready);
    locked.interrupt();
}
