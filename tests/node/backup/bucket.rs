//! A bucket with Object Lock behind a private certificate authority, whose keys expire during a run.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::PathBuf;

use annulus_net::tls::{CertificateChain, ClientAuthentication, ServerSettings};
use support::directory::Directory;
use tokio_rustls::rustls::{ServerConnection, StreamOwned};

use super::{ask, fails, start, succeeds};
use crate::tls::{authority, issue};

struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    credentials: PathBuf,
    /// The requests with the expired key so far.
    refusals: usize,
}

impl Bucket {
    fn write_credentials(&self, id: &str) {
        let text = format!("aws_access_key_id = {id}\naws_secret_access_key = made-up\n");
        std::fs::write(&self.credentials, text).expect("it can be written");
    }

    fn reply(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let error = |status, code| (status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into());
        let [method, path, ..] = head.split(' ').collect::<Vec<_>>()[..] else { return error(400, "Malformed") };
        let name = path.trim_start_matches("/bucket/").to_owned();
        match (method, path.split_once("prefix=")) {
            _ if head.contains("Credential=first/") && self.objects.len() >= 2 => {
                self.refusals += 1;
                if self.refusals == 6 {
                    self.write_credentials("second");
                }
                error(400, "ExpiredToken")
            }
            ("PUT", _) if !head.contains("x-amz-checksum-") => error(400, "MissingContentMD5"),
            ("PUT", _) => {
                self.objects.insert(name, body);
                (200, Vec::new())
            }
            ("DELETE", _) => self.objects.remove(&name).map_or(error(404, "NoSuchKey"), |_| (204, Vec::new())),
            (_, Some((_, prefix))) => {
                let below = self.objects.iter().filter(|(name, _)| name[..4] == prefix[..4]);
                let time = "<LastModified>2027-01-01T00:00:00Z</LastModified>";
                let rows = below
                    .map(|(name, it)| format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", it.len()));
                (200, format!("<ListBucketResult>{}</ListBucketResult>", rows.collect::<String>()).into())
            }
            _ => self.objects.get(&name).map_or(error(404, "NoSuchKey"), |content| (200, content.clone())),
        }
    }
}

fn serve(stream: impl Read + Write, bucket: &std::sync::Mutex<Bucket>) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head)? > 0 {
        if head.ends_with("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut body)?;
            let (status, body) = bucket.lock().expect("no thread panics").reply(&std::mem::take(&mut head), body);
            let head = format!("HTTP/1.1 {status} -\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.get_mut().write_all(&[head.into(), body].concat())?;
        }
    }
    Ok(())
}

#[test]
fn a_run_adds_checksums_trusts_a_private_authority_and_waits_for_new_keys() {
    let (directory, authority) = (Directory::new("backup-bucket"), authority());
    let (pair, path) = (issue(&authority, "127.0.0.1"), directory.path());
    let chain = CertificateChain::parse(&pair.certificate, &pair.key).unwrap();
    let tls = ServerSettings::new(&chain, &ClientAuthentication::None, false).unwrap();
    let bucket = Bucket { objects: BTreeMap::new(), credentials: path.join("keys"), refusals: 0 };
    bucket.write_credentials("first");
    std::fs::write(path.join("ca.crt"), authority.certificate()).unwrap();
    let (listener, bucket) = (TcpListener::bind("127.0.0.1:0").unwrap(), &*Box::leak(Box::new(bucket.into())));
    let (address, path) = (listener.local_addr().unwrap(), path.display());
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let stream = StreamOwned::new(ServerConnection::new(tls.rustls_config()).unwrap(), socket);
            std::thread::spawn(move || serve(stream, bucket));
        }
    });
    let place = format!("s3://bucket --backup-endpoint https://{address} --backup-credentials-file {path}/keys");
    let trusted = format!("{place} --backup-ca-file {path}/ca.crt");
    let node = start(&directory, "node", &format!("--backup-every never --backup-to {trusted}"));
    ask(&mut node.client(), "MSET a 1 b 2 c 3");
    succeeds(node.port, "admin backup now");
    assert!(bucket.lock().unwrap().refusals >= 6);
    succeeds(node.port, &format!("import --verify-only --backup {trusted}"));
    assert!(fails(node.port, &format!("import --backup {place}")).contains("backup-ca-file names"));
}
