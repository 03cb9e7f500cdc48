//! A real S3 server on loopback: SeaweedFS.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::node::free_ports;
use crate::process::{Process, or_panic};
use crate::{conda_program, wait_until};

const IDENTITIES: &str =
    r#"{"identities":[{"name":"test","credentials":[{"accessKey":"id","secretKey":"secret"}],"actions":["Admin"]}]}"#;

/// A server with the empty bucket `bucket`. Dropping it ends it.
pub struct S3Server {
    /// Its endpoint.
    pub url: String,
    /// A file with its keys.
    pub credentials: PathBuf,
    _process: Process,
}

/// Whether an HTTP request without a body succeeds, or an earlier attempt has created its directory (409).
fn succeeds(port: u16, request: &str) -> bool {
    let exchange = || {
        let (mut stream, mut reply) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        write!(stream, "{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n")?;
        // The server may leave the connection open for two minutes after its reply.
        BufReader::new(stream).read_line(&mut reply).map(|_| reply)
    };
    exchange().is_ok_and(|reply| reply.starts_with("HTTP/1.0 2") || reply.starts_with("HTTP/1.0 409"))
}

impl S3Server {
    /// Starts it below a directory; `None` if the test is to be skipped.
    pub fn start(directory: &Path) -> Option<Self> {
        let (program, home) = (conda_program("seaweedfs", "weed")?, directory.join("s3"));
        let credentials = directory.join("credentials");
        std::fs::create_dir(&home).expect("the directory can be made");
        std::fs::write(home.join("identities.json"), IDENTITIES).expect("it can be written");
        std::fs::write(&credentials, "aws_access_key_id = id\naws_secret_access_key = secret\n")
            .expect("it can be written");
        let mut command = Command::new(program);
        command.args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.peers=none",
            "-filer",
            "-s3",
        ]);
        command.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=16"]);
        command.args(["-volume.minFreeSpace=0", "-s3.port.iceberg=0", "-s3.config=identities.json"]);
        let base = free_ports();
        for (port, service) in (base..).step_by(2).zip(["s3", "filer", "master", "volume"]) {
            command.args([format!("-{service}.port={port}"), format!("-{service}.port.grpc={}", port + 1)]);
        }
        let log = std::fs::File::create(home.join("log")).expect("it can be written");
        let _process = or_panic(Process::spawn(command.current_dir(&home).stderr(log), "the S3 server"));
        let server = Self { url: format!("http://127.0.0.1:{base}"), credentials, _process };
        wait_until("the S3 server", || succeeds(base, "GET /status") && succeeds(base + 2, "POST /buckets/bucket/"));
        Some(server)
    }
}
