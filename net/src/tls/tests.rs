//! Certificates as people have them, handshakes with clients, and the keys of links.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::channel;
use std::time::{Duration, SystemTime};

use super::*;

fn fixture(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../tests/fixtures/tls/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn keys_of_every_format_and_chains_in_any_order_are_read() {
    let (leaf, middle, root) = (fixture("rsa.crt"), fixture("intermediate.crt"), fixture("root.crt"));
    let expected = CertificateChain::parse(&format!("{leaf}{middle}{root}"), &fixture("rsa.pkcs8")).unwrap();
    assert_eq!(expected.key.cert.len(), 3);
    assert!(expected.names("localhost") && expected.names("127.0.0.1") && !expected.names("example.org"));
    let key = fixture("rsa.pkcs1");
    let with_text = format!("subject=CN = root\n{root}\nBag Attributes\n{key}\u{feff}{leaf}\n# the issuer\n{middle}");
    let joined = [&leaf, &middle, &root, &key].map(|text| text.trim_end()).concat();
    for text in [
        joined,
        format!("{root}{middle}{leaf}{key}"),
        with_text.replace('\n', "\r\n"),
        with_text.replace('\n', " \n    "),
    ] {
        assert_eq!(CertificateChain::parse(&text, &text).unwrap().key.cert, expected.key.cert);
    }
    assert!(CertificateChain::parse(&fixture("ec.crt"), &fixture("ec.sec1")).is_ok());
}

#[test]
fn a_certificate_may_be_for_clients_only() {
    let chains =
        ["rsa.crt", "client-only.crt"].map(|name| CertificateChain::parse(&fixture(name), &fixture("rsa.pkcs8")));
    assert_eq!(chains.map(|chain| chain.unwrap().is_for_servers()), [true, false]);
}

#[test]
fn unusable_files_are_refused_with_the_cause() {
    let (certificate, key) = (fixture("rsa.crt"), fixture("rsa.pkcs8"));
    for (certificate, key, error) in [
        (&key[..], &key[..], CertificateError::NoCertificate),
        (&certificate[..300], &key, CertificateError::DamagedCertificates),
        (&certificate, &certificate, CertificateError::NoKey),
        (&certificate, &key[..300], CertificateError::NoKey),
        (&certificate, &fixture("ec.sec1"), CertificateError::OtherKey),
        (&certificate, &fixture("encrypted.pkcs8"), CertificateError::EncryptedKey),
        (&certificate, &fixture("encrypted.pkcs1"), CertificateError::EncryptedKey),
        (&certificate, &fixture("short.pkcs8"), CertificateError::UnsupportedKey),
    ] {
        assert_eq!(CertificateChain::parse(certificate, key).unwrap_err(), error);
    }
}

#[test]
fn the_expiry_is_read_in_both_encodings() {
    let authority = SelfSignedAuthority::generate().unwrap();
    for seconds in [1_700_000_000, 4_000_000_000] {
        let pair = authority.issue_until(&["a"], SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        assert_eq!(CertificateChain::parse(&pair.certificate, &pair.key).unwrap().not_after_s, seconds.cast_signed());
    }
}

fn chain(authority: &SelfSignedAuthority, name: &str) -> CertificateChain {
    let pair = authority.issue(&[name]).unwrap();
    CertificateChain::parse(&pair.certificate, &pair.key).unwrap()
}

/// Lets `client` connect to a pool, and returns the server's result.
fn negotiate(settings: ServerSettings, client: impl FnOnce(TcpStream)) -> Result<Negotiated, HandshakeFailure> {
    let (pool, listener) = (HandshakePool::start(1).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (socket, (report, result)) = (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), channel());
    pool.begin(listener.accept().unwrap().0.into(), settings, move |result| report.send(result).unwrap());
    client(socket.try_clone().unwrap());
    result.recv_timeout(Duration::from_secs(60)).unwrap()
}

#[test]
fn a_plain_client_is_served_only_where_that_is_allowed() {
    let own = chain(&SelfSignedAuthority::generate().unwrap(), "node");
    let settings = |allows_plain| ServerSettings::new(&own, &ClientAuthentication::None, allows_plain).unwrap();
    let plain = negotiate(settings(true), |mut socket| socket.write_all(b"PING\r\n").unwrap()).unwrap();
    assert!(plain.session.is_none() && plain.early_input == b"PING\r\n");
    let refused = negotiate(settings(false), |mut socket| {
        let mut reply = String::new();
        socket.write_all(b"PING\r\n").and_then(|()| socket.read_to_string(&mut reply)).unwrap();
        assert_eq!(reply, "-ERR this port needs TLS\r\n");
    });
    assert!(matches!(refused, Err(HandshakeFailure::Plain)));
}

#[test]
fn a_client_certificate_must_be_of_a_trusted_authority() {
    let (authority, other) = (SelfSignedAuthority::generate().unwrap(), SelfSignedAuthority::generate().unwrap());
    let (trusted, own) = (Authorities::parse(&authority.certificate()).unwrap(), chain(&authority, "node"));
    let (good, bad) = (chain(&authority, "alice"), chain(&other, "alice"));
    let (optional, required) =
        (ClientAuthentication::Optional(trusted.clone()), ClientAuthentication::Required(trusted.clone()));
    for (asked, given, expected) in [
        (&required, Some(&good), Some(Some("alice"))),
        (&required, None, None),
        (&optional, None, Some(None)),
        (&optional, Some(&bad), None),
        (&ClientAuthentication::None, Some(&good), Some(None)),
    ] {
        let connect = |socket| drop(Connector::new(&trusted, given).connect(socket, "node"));
        let result = negotiate(ServerSettings::new(&own, asked, false).unwrap(), connect);
        let name = result.ok().map(|client| client.session.unwrap().peer_name());
        assert_eq!(name.as_ref().map(Option::as_deref), expected);
    }
}

fn link(of_dialler: &LinkKeys, of_acceptor: &LinkKeys) -> Option<(Session, Session)> {
    let (mut one, mut other) = UnixStream::pair().unwrap();
    std::thread::scope(|scope| {
        let accepted = scope.spawn(move || of_acceptor.accept(&mut other));
        let dialled = of_dialler.dial(&mut one);
        dialled.ok().zip(accepted.join().unwrap().ok()).map(|(dialled, accepted)| (dialled.0, accepted.0))
    })
}

#[test]
fn a_link_needs_both_keys_in_their_roles_and_takes_no_changed_record() {
    let keys = |dialler, acceptor| LinkKeys { dialler: [dialler; 32], acceptor: [acceptor; 32] };
    for wrong in [keys(9, 2), keys(1, 9), keys(2, 1)] {
        assert!(link(&keys(1, 2), &wrong).is_none());
    }
    let (mut dialler, mut acceptor) = link(&keys(1, 2), &keys(1, 2)).unwrap();
    let (message, mut records, mut plain) = (b"a value ".repeat(5000), Vec::new(), Vec::new());
    dialler.seal(&message, &mut records).unwrap();
    assert!(!records.windows(7).any(|bytes| bytes == b"a value"));
    records.chunks(777).for_each(|part| assert!(!acceptor.open(part, &mut plain).unwrap()));
    assert_eq!(plain, message);
    records.clear();
    dialler.seal(b"more", &mut records).unwrap();
    records[7] ^= 1;
    assert!(acceptor.open(&records, &mut plain).is_err() && plain == message);
}
