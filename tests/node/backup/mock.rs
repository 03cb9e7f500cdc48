//! The parts of a mock of S3: a small HTTP server, and a bucket that checks no signature.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

/// A status and a body.
pub(super) type Response = (u16, Vec<u8>);

pub(super) fn error(status: u16, code: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into())
}

/// Serves a request to the bucket `bucket`.
pub(super) fn bucket_reply(objects: &mut BTreeMap<String, Vec<u8>>, head: &str, body: Vec<u8>) -> Response {
    let [method, path, ..] = head.split(' ').collect::<Vec<_>>()[..] else { return error(400, "Malformed") };
    let name = path.trim_start_matches("/bucket/").to_owned();
    match (method, path.split_once("prefix=")) {
        ("PUT", _) => {
            objects.insert(name, body);
            (200, Vec::new())
        }
        ("DELETE", _) => objects.remove(&name).map_or(error(404, "NoSuchKey"), |_| (204, Vec::new())),
        (_, Some((_, prefix))) => {
            let below = objects.iter().filter(|(name, _)| name[..4] == prefix[..4]);
            let time = "<LastModified>2027-01-01T00:00:00Z</LastModified>";
            let rows = below
                .map(|(name, it)| format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", it.len()));
            (200, format!("<ListBucketResult>{}</ListBucketResult>", rows.collect::<String>()).into())
        }
        _ => objects.get(&name).map_or(error(404, "NoSuchKey"), |content| (200, content.clone())),
    }
}

fn serve(stream: impl Read + Write, reply: impl Fn(&str, Vec<u8>) -> Response) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head)? > 0 {
        if head.ends_with("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut body)?;
            let (status, body) = reply(&std::mem::take(&mut head), body);
            let head = format!("HTTP/1.1 {status} -\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.get_mut().write_all(&[head.into(), body].concat())?;
        }
    }
    Ok(())
}

/// Answers requests until the process ends. `wrap` may add TLS, and `reply` gets each request's head and body.
pub(super) fn listen<S: Read + Write + Send + 'static>(
    listener: TcpListener,
    wrap: impl Fn(TcpStream) -> S + Send + 'static,
    reply: impl Fn(&str, Vec<u8>) -> Response + Clone + Send + 'static,
) {
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let stream = wrap(socket);
            let reply = reply.clone();
            std::thread::spawn(move || serve(stream, reply));
        }
    });
}
