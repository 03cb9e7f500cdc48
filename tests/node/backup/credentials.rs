//! A bucket's credentials from the environment. One mock on loopback is the bucket, STS and a container's endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};

use annulus_net::tls::{CertificateChain, ClientAuthentication, ServerSettings};
use support::directory::Directory;
use support::node::{Node, Options, binary};
use tokio_rustls::rustls::{ServerConnection, StreamOwned};

use super::mock::{self, Response};
use super::{ask, fails, succeeds, with_flags};
use crate::tls::{authority, issue};

#[derive(Default)]
struct Cloud {
    objects: BTreeMap<String, Vec<u8>>,
    /// The token that STS and the container's endpoint demand.
    token: Option<&'static str>,
    /// The number of temporary keys that they have given out.
    issued: usize,
    /// The bucket takes these first temporary keys for expired.
    expired: usize,
    /// The number of objects at which all keys that were given out expire.
    expires_at_objects: Option<usize>,
    /// The ids of the keys that have signed requests.
    signers: BTreeSet<String>,
}

impl Cloud {
    fn reply(&mut self, head: &str, body: Vec<u8>) -> Response {
        if head.starts_with("POST /sts") {
            return self.assume_role(head);
        }
        if head.starts_with("GET /container") {
            return self.container_keys(head);
        }
        let signer = head.split_once("Credential=").and_then(|(_, rest)| rest.split('/').next()).unwrap_or_default();
        self.signers.insert(signer.to_owned());
        if self.expires_at_objects.take_if(|count| self.objects.len() >= *count).is_some() {
            self.expired = self.issued;
        }
        if signer != "file" && !head.contains("x-amz-security-token: hidden-session\r\n") {
            return mock::error(403, "AccessDenied");
        }
        match signer.strip_prefix("temporary").and_then(|number| number.parse::<usize>().ok()) {
            Some(number) if number <= self.expired => mock::error(400, "ExpiredToken"),
            _ => mock::bucket_reply(&mut self.objects, head, body),
        }
    }

    fn assume_role(&mut self, head: &str) -> Response {
        let wanted = format!("WebIdentityToken={} ", self.token.unwrap_or_default());
        if !head.contains("RoleArn=backups&") || !head.contains(&wanted) {
            // A service may repeat the request in its refusal.
            let error = format!("<Error><Code>InvalidIdentityToken</Code><Message>{head}</Message></Error>");
            return (400, format!("<ErrorResponse>{error}</ErrorResponse>").into());
        }
        self.issued += 1;
        let text = format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>temporary{}</AccessKeyId><SecretAccessKey>hidden-key</SecretAccessKey>\
             <SessionToken>hidden-session</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>",
            self.issued
        );
        (200, text.into())
    }

    fn container_keys(&mut self, head: &str) -> Response {
        if head.lines().find_map(|line| line.strip_prefix("authorization: ")) != self.token {
            return (404, head.into());
        }
        self.issued += 1;
        let keys = serde_json::json!({
            "AccessKeyId": format!("temporary{}", self.issued), "SecretAccessKey": "hidden-key",
            "Token": "hidden-session", "Expiration": "2100-01-01T00:00:00Z",
        });
        (200, keys.to_string().into())
    }
}

struct Scene {
    directory: Directory,
    cloud: Arc<Mutex<Cloud>>,
    /// The same mock with and without TLS.
    secure_url: String,
    plain_url: String,
}

impl Scene {
    fn start(name: &str, token: Option<&'static str>) -> Self {
        let directory = Directory::new(name);
        let authority = authority();
        std::fs::write(directory.path().join("ca.crt"), authority.certificate()).expect("it can be written");
        let pair = issue(&authority, "127.0.0.1");
        let chain = CertificateChain::parse(&pair.certificate, &pair.key).expect("it was just issued");
        let tls = ServerSettings::new(&chain, &ClientAuthentication::None, false).expect("the chain is valid");
        let cloud = Arc::new(Mutex::new(Cloud { token, ..Cloud::default() }));
        let shared = Arc::clone(&cloud);
        let reply = move |head: &str, body: Vec<u8>| shared.lock().expect("no thread panics").reply(head, body);
        let [secure, plain] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
        let secure_url = format!("https://{}", secure.local_addr().expect("it is bound"));
        let plain_url = format!("http://{}", plain.local_addr().expect("it is bound"));
        let encrypt =
            move |socket| StreamOwned::new(ServerConnection::new(tls.rustls_config()).expect("it is valid"), socket);
        mock::listen(secure, encrypt, reply.clone());
        mock::listen(plain, |socket| socket, reply);
        Self { directory, cloud, secure_url, plain_url }
    }

    fn cloud(&self) -> MutexGuard<'_, Cloud> {
        self.cloud.lock().expect("no thread panics")
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).expect("it can be written");
        path
    }

    fn place(&self) -> String {
        let path = self.directory.path().display();
        format!("s3://bucket --backup-endpoint {} --backup-ca-file {path}/ca.crt", self.secure_url)
    }

    fn node(&self, flags: &str, variables: &[(&str, &str)]) -> Node {
        let mut options = Options::new(&self.directory.path().join("node"));
        for (name, value) in variables {
            options = options.environment(name, value);
        }
        let flags = format!("--backup-every never --backup-to {} {flags}", self.place());
        let node = with_flags(options, self.directory.path(), &flags).start();
        ask(&mut node.client(), "MSET a 1 b 2 c 3");
        node
    }

    /// Reads the backup without a node, and with no other variables than these.
    fn verify(&self, variables: &[(&str, &str)]) {
        let mut command = Command::new(binary());
        command.args(["admin", "backup", "verify", "--backup"]).args(self.place().split(' '));
        let output = command.env_clear().envs(variables.iter().copied()).output().expect("it starts");
        assert!(output.status.success(), "{output:?}");
    }

    /// The node has a wrong token in the file `token`.
    fn check_temporary_keys(&self, node: &Node, refusal: &str, right_token: &str) {
        let error = fails(node.port, "admin backup now");
        assert!(error.contains(refusal), "{error}");
        let said = [error, succeeds(node.port, "admin status"), node.said()].concat();
        assert!(!said.contains("hidden"), "{said}");
        assert!(self.cloud().signers.is_empty());

        self.write("token", right_token);
        self.cloud().expires_at_objects = Some(2);
        succeeds(node.port, "admin backup now");
        let cloud = self.cloud();
        assert!(cloud.expired > 0 && cloud.issued > cloud.expired, "the keys are renewed during the run");
        assert!(cloud.issued < 10, "the keys are kept between requests, but {} were issued", cloud.issued);
    }
}

const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "environment"),
    ("AWS_SECRET_ACCESS_KEY", "hidden-key"),
    ("AWS_SESSION_TOKEN", "hidden-session"),
];

#[test]
fn keys_come_from_the_environment_unless_a_file_is_given() {
    let scene = Scene::start("credentials-keys", None);
    let mut node = scene.node("", &KEYS);
    succeeds(node.port, "admin backup now");
    scene.verify(&KEYS);
    node.stop();
    assert_eq!(Vec::from_iter(std::mem::take(&mut scene.cloud().signers)), ["environment"]);

    let file = scene.write("keys", "aws_access_key_id = file\naws_secret_access_key = hidden-key\n");
    let node = scene.node(&format!("--backup-credentials-file {}", file.display()), &KEYS);
    succeeds(node.port, "admin backup now");
    assert_eq!(Vec::from_iter(&scene.cloud().signers), ["file"]);
}

#[test]
fn a_web_identity_gets_keys_from_sts_and_no_error_quotes_its_token() {
    let scene = Scene::start("credentials-identity", Some("hidden-right"));
    let token_file = scene.write("token", "hidden-wrong").display().to_string();
    let sts = format!("{}/sts", scene.secure_url);
    let variables =
        [("AWS_ENDPOINT_URL_STS", &sts[..]), ("AWS_WEB_IDENTITY_TOKEN_FILE", &token_file), ("AWS_ROLE_ARN", "backups")];
    let node = scene.node("", &variables);
    scene.check_temporary_keys(
        &node,
        "the token service answers with the status 400 and InvalidIdentityToken",
        "hidden-right",
    );
    scene.verify(&variables);
}

#[test]
fn a_container_gets_keys_with_a_token_file_with_a_token_and_without_one() {
    let scene = Scene::start("credentials-container", Some("hidden-right"));
    let token_file = scene.write("token", "hidden-wrong").display().to_string();
    let url = format!("{}/container", scene.plain_url);
    let endpoint = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url[..]);
    let node = scene.node("", &[endpoint, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token_file)]);
    scene.check_temporary_keys(&node, "the container's endpoint: it answers with the status 404", "hidden-right\n");
    scene.verify(&[endpoint, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "hidden-right")]);
    scene.cloud().token = None;
    scene.verify(&[endpoint]);
}
