//! The rules of the HTTP port, on real nodes: login, tokens, hosts, TLS and limits.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};
use support::directory::Directory;
use support::node::{Node, Options, free_ports};
use support::{TIMEOUT, wait_until};

use crate::tls;

const STATUS: &str = r#"{"command":["DYN.ADMIN","STATUS"]}"#;

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: String,
    pub(crate) json: Value,
}

impl Answer {
    pub(crate) fn expect_error(&self, status: u16, words: &str) {
        assert!(self.status == status && self.json["error"].as_str().is_some_and(|it| it.contains(words)), "{self:?}");
    }
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stream
}

/// `None` if the connection is closed.
fn exchange(stream: &mut (impl Read + Write), request: &str) -> Option<Answer> {
    stream.write_all(request.as_bytes()).ok()?;
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).ok()?;
        head.push(byte[0].into());
    }
    let mut body = vec![0; head.lines().find_map(|line| line.strip_prefix("Content-Length: "))?.parse().ok()?];
    stream.read_exact(&mut body).ok()?;
    Some(Answer { status: head[9..12].parse().ok()?, head, json: serde_json::from_slice(&body).unwrap_or_default() })
}

fn send(port: u16, request: &str) -> Answer {
    exchange(&mut connect(port), request).expect("an answer")
}

fn get(port: u16, path: &str, host: &str) -> Answer {
    send(port, &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n"))
}

fn call(name: &str, token: &str, body: &str) -> String {
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {}", body.len());
    format!("POST /api/{name} HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

pub(crate) fn post(port: u16, name: &str, token: &str, body: &str) -> Answer {
    send(port, &call(name, token, body))
}

fn log_in(port: u16, form: Value) -> String {
    let answer = post(port, "login", "", &form.to_string());
    answer.json["token"].as_str().unwrap_or_else(|| panic!("{answer:?}")).to_owned()
}

/// Returns the node and its HTTP port.
fn start(options: Options, flags: &str) -> (Node, u16) {
    let port = free_ports();
    (format!("--http 127.0.0.1:{port} {flags}").split_whitespace().fold(options, Options::argument).start(), port)
}

#[test]
fn a_token_has_the_rights_of_its_user_and_ends_when_the_user_changes() {
    let directory = Directory::new("http-login");
    let (node, port) = start(Options::new(directory.path()), "");
    let (mut client, open) = (node.client(), log_in(port, json!({})));
    let status = |token: &str| post(port, "command", token, STATUS);
    assert_eq!(status(&open).json["reply"]["node"]["phase"], "ready");
    client.words("ACL SETUSER ann on >secret +dyn.admin|ring").expect_ok();
    for form in [r#"{"user":"ann"}"#, r#"{"user":"ann","password":"wrong"}"#, r#"{"user":"bob"}"#] {
        post(port, "login", "", form).expect_error(401, "WRONGPASS");
    }
    assert!(client.words("ACL LOG").to_string().contains("addr=127.0.0.1:"));
    let ann = log_in(port, json!({ "user": "ann", "password": "secret" }));
    assert!(!post(port, "command", &ann, r#"{"command":["dyn.admin","ring"]}"#).json["reply"].is_null());

    // A pause of this process can let the connection expire.
    let mut on_one_connection = || {
        let mut stream = connect(port);
        let mut ask = |token: &str, body: &str| exchange(&mut stream, &call("command", token, body));
        assert!(ask(&open, STATUS)?.json["reply"].is_object());
        ask(&ann, STATUS)?.expect_error(200, "NOPERM");
        ask(&open, &STATUS.replace('}', r#","database":999}"#))?.expect_error(200, "out of range");
        assert!(ask(&open, STATUS)?.json["reply"].is_object());
        Some(client.words("CLIENT LIST").to_string().contains("name=console"))
    };
    wait_until("several requests on one connection", || on_one_connection() == Some(true));

    client.words("ACL SETUSER ann >another").expect_ok();
    assert_eq!([status(&ann).status, status(&open).status], [401, 200]);
    client.words("CONFIG SET requirepass sesame").expect_ok();
    status(&open).expect_error(401, "expired");
    post(port, "login", "", "{}").expect_error(401, "NOAUTH");
    let token = log_in(port, json!({ "password": "sesame" }));
    assert_eq!(
        [status(&token).status, post(port, "logout", &token, "").status, status(&token).status],
        [200, 200, 401]
    );
}

#[test]
fn bad_input_is_refused_and_counted() {
    let directory = Directory::new("http-input");
    let (_node, port) = start(Options::new(directory.path()), "--console-hosts a.test,b.test --announce-host c.test");
    for host in ["localhost:1", "127.0.0.1", "[::1]:80", "B.test", "c.test:8\r\nOrigin: https://c.test:8"] {
        let page = get(port, "/", host);
        assert!(page.status == 200 && page.head.contains("frame-ancestors 'none'"), "{host}: {page:?}");
    }
    for host in ["", "localhost.test", "a.test\r\nOrigin: null", "a.test:1\r\nOrigin: http://a.test:2"] {
        get(port, "/", host).expect_error(403, "Host");
        assert_eq!(get(port, "/metrics", host).status, 200);
    }
    let token = log_in(port, json!({}));
    post(port, "command", "", STATUS).expect_error(401, "token");
    post(port, "dev", &token, r#"{"action":"state"}"#).expect_error(404, "no such path");
    get(port, "/api/command", "localhost").expect_error(405, "POST");
    let command = |body: &str| post(port, "command", &token, body);
    command(r#"{"command":["FLUSHALL"]}"#).expect_error(403, "only reads");
    command(r#"{"command":["DYN.TRACE","SET","k","v"]}"#).expect_error(403, "only reads");
    command("status").expect_error(400, "JSON");
    let largest = STATUS.to_owned() + &" ".repeat((256 << 10) - STATUS.len());
    assert_eq!([command(&largest).status, command(&format!("{largest} ")).status], [200, 413]);
    let chunked = "POST /api/login HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    assert_eq!(send(port, &format!("{chunked}40001\r\n{largest} \r\n0\r\n\r\n")).status, 413);
    assert_eq!(get(port, "/", &"x".repeat(8 << 10)).status, 431);
    assert_eq!(send(port, chunked).status, 408);
    wait_until("the refusals to be counted", || {
        let mut stream = connect(port);
        stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").expect("it reads");
        std::io::read_to_string(stream).expect("text").contains("annulus_console_refusals_total{core=\"0\"} 13\n")
    });
}

#[test]
fn a_disabled_console_says_so_and_health_answers() {
    let directory = Directory::new("http-off");
    let (_node, port) = start(Options::new(directory.path()), "--console off");
    get(port, "/", "localhost").expect_error(403, "`console` is off");
    post(port, "login", "", "{}").expect_error(403, "`console` is off");
    assert_eq!(get(port, "/health/live", "localhost").status, 200);
}

#[test]
fn https_shares_the_port_and_the_rules_for_client_certificates() {
    let (directory, authority) = (Directory::new("http-tls"), tls::authority());
    let (_node, port) =
        start(tls::options(&directory, &authority, "--tls-auth-clients yes --tls-ca-cert-file @/ca.crt"), "");
    let own = tls::issue(&authority, "browser");
    let https = |own, request: String| exchange(&mut tls::connect(port, &authority, own).ok()?, &request);
    let login = https(Some(&own), call("login", "", "{}")).expect("an answer");
    let token = login.json["token"].as_str().expect("a token");
    assert!(https(Some(&own), call("command", token, STATUS)).expect("an answer").json["reply"].is_object());
    assert!(https(None, call("command", token, STATUS)).is_none());
    post(port, "command", token, STATUS).expect_error(403, "https://");
    assert_eq!(get(port, "/metrics", "localhost").status, 200);
}
