//! etcd: its command line, its leader, and a `Put` as gRPC over HTTP/2.
//!
//! Only what one request at a time needs is implemented. The headers of replies are skipped, because a gRPC call
//! returns a message exactly when it has succeeded.

use super::connection::{self, Outcome, Protocol};
use crate::bench::node::ANSWER;
use std::io::{Read, Write};

pub(super) const PROGRAM: &str = "etcd";

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// The types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// The flags of frames.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// The server may send this many bytes, which is more than all replies of a run.
const WINDOW_BYTES: u32 = 1 << 30;

/// In HPACK, these bits mark a header that is in a table, and a header that is to be added to the dynamic table.
const INDEXED: u8 = 0x80;
const ADDED: u8 = 0x40;
/// The entries of HPACK's static table.
const AUTHORITY: u8 = 1;
const METHOD_POST: u8 = 3;
const PATH: u8 = 4;
const SCHEME_HTTP: u8 = 6;
const CONTENT_TYPE: u8 = 31;
/// The four headers that the first request adds, in the order in which it adds them.
const ADDED_HEADERS: [u8; 4] = [65, 64, 63, 62];

/// The Protocol Buffers tags of `PutRequest`.
const KEY_TAG: u8 = 0x0a;
const VALUE_TAG: u8 = 0x12;

/// The arguments of the node on `port`. Its peers connect to the next port.
pub(super) fn arguments(data: &str, port: u16, ports: &[u16]) -> Vec<String> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let members: Vec<String> = ports.iter().map(|port| format!("n{port}={}", url(port + 1))).collect();
    vec![
        format!("--name=n{port}"),
        format!("--data-dir={data}"),
        format!("--listen-client-urls={}", url(port)),
        format!("--advertise-client-urls={}", url(port)),
        format!("--listen-peer-urls={}", url(port + 1)),
        format!("--initial-advertise-peer-urls={}", url(port + 1)),
        format!("--initial-cluster={}", members.join(",")),
        "--log-level=error".into(),
    ]
}

/// The port of the leader. It is an error while any node knows of none.
pub(super) fn leader(ports: &[u16]) -> Result<u16, String> {
    let mut leader = None;
    for &port in ports {
        let page = metrics(port).map_err(connection::at(port))?;
        if !page.contains("\netcd_server_has_leader 1") {
            return Err(format!("port {port}: the node has no leader"));
        }
        if page.contains("\netcd_server_is_leader 1") {
            leader = Some(port);
        }
    }
    leader.ok_or_else(|| "no node is the leader".into())
}

fn metrics(port: u16) -> std::io::Result<String> {
    let mut stream = connection::connect(port, ANSWER)?;
    // With HTTP/1.0 the page comes in one piece, and ends with the connection.
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    Ok(page)
}

/// The state of one HTTP/2 connection.
#[derive(Default)]
pub(super) struct Put {
    /// The stream of the latest request, or 0 before the first. A client's streams have odd numbers.
    stream: u32,
    has_message: bool,
}

impl Protocol for Put {
    fn encode(&mut self, key: &str, value: &str, output: &mut Vec<u8>) {
        let mut headers = vec![INDEXED | METHOD_POST, INDEXED | SCHEME_HTTP];
        if self.stream == 0 {
            self.stream = 1;
            output.extend_from_slice(PREFACE);
            push_frame(output, SETTINGS, 0, 0, &[]);
            push_frame(output, WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());
            // Like a client library, we spell the headers out once, and then refer to them.
            for (name, value) in
                [(PATH, "/etcdserverpb.KV/Put"), (AUTHORITY, "etcd"), (CONTENT_TYPE, "application/grpc")]
            {
                headers.push(ADDED | name);
                push_short(&mut headers, value);
            }
            headers.push(ADDED);
            push_short(&mut headers, "te");
            push_short(&mut headers, "trailers");
        } else {
            self.stream += 2;
            headers.extend(ADDED_HEADERS.map(|entry| INDEXED | entry));
        }
        self.has_message = false;
        push_frame(output, HEADERS, END_HEADERS, self.stream, &headers);
        push_frame(output, DATA, END_STREAM, self.stream, &put_message(key, value));
    }

    fn decode(&mut self, input: &mut Vec<u8>, output: &mut Vec<u8>) -> Result<Option<Outcome>, String> {
        let mut outcome = None;
        while let Some(Frame { kind, flags, stream, payload }) = take_frame(input) {
            let is_ours = stream == self.stream;
            match kind {
                SETTINGS if flags & ACK == 0 => push_frame(output, SETTINGS, ACK, 0, &[]),
                PING if flags & ACK == 0 => push_frame(output, PING, ACK, 0, &payload),
                GOAWAY => return Err("etcd has ended the connection".into()),
                DATA if is_ours => self.has_message = true,
                HEADERS if is_ours && flags & END_STREAM != 0 => {
                    outcome = Some(if self.has_message {
                        Outcome::Acknowledged
                    } else {
                        Outcome::Refused("the call ended without a result".into())
                    });
                }
                RST_STREAM if is_ours && outcome.is_none() => return Err("etcd has reset the stream".into()),
                _ => {}
            }
        }
        Ok(outcome)
    }
}

/// A `PutRequest` behind gRPC's prefix, which has a byte for "not compressed" and the length.
fn put_message(key: &str, value: &str) -> Vec<u8> {
    let mut request = vec![KEY_TAG];
    push_short(&mut request, key);
    request.push(VALUE_TAG);
    push_short(&mut request, value);
    let length = u32::try_from(request.len()).expect("two short strings");
    [&[0], &length.to_be_bytes()[..], &request].concat()
}

/// Appends a string behind its length. Below 127 bytes, HPACK and Protocol Buffers both use one byte for that.
fn push_short(output: &mut Vec<u8>, text: &str) {
    assert!(text.len() < 127, "{text} is too long");
    output.push(text.len() as u8);
    output.extend_from_slice(text.as_bytes());
}

#[derive(Debug, PartialEq, Eq)]
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

fn push_frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("our frames are short");
    output.extend_from_slice(&length.to_be_bytes()[1..]);
    output.extend_from_slice(&[kind, flags]);
    output.extend_from_slice(&stream.to_be_bytes());
    output.extend_from_slice(payload);
}

/// Removes the first frame from `input`, if it is complete.
fn take_frame(input: &mut Vec<u8>) -> Option<Frame> {
    let [high, middle, low, kind, flags, stream @ ..] = *input.first_chunk::<FRAME_HEADER_BYTES>()?;
    let end = FRAME_HEADER_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
    let payload = input.get(FRAME_HEADER_BYTES..end)?.to_vec();
    input.drain(..end);
    Some(Frame { kind, flags, stream: u32::from_be_bytes(stream), payload })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(put: &mut Put) -> Vec<u8> {
        let mut output = Vec::new();
        put.encode("k", "vv", &mut output);
        output
    }

    fn frames(list: &[(u8, u8, u32, &[u8])]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for &(kind, flags, stream, payload) in list {
            push_frame(&mut bytes, kind, flags, stream, payload);
        }
        bytes
    }

    #[test]
    fn the_first_request_opens_the_connection_and_later_ones_refer_to_its_headers() {
        let mut put = Put::default();
        let mut first = request(&mut put).strip_prefix(PREFACE).unwrap().to_vec();
        let first: Vec<Frame> = std::iter::from_fn(|| take_frame(&mut first)).collect();
        let kinds: Vec<(u8, u32)> = first.iter().map(|frame| (frame.kind, frame.stream)).collect();
        assert_eq!(kinds, [(SETTINGS, 0), (WINDOW_UPDATE, 0), (HEADERS, 1), (DATA, 1)]);
        let spelled = b"\x83\x86\x44\x14/etcdserverpb.KV/Put\x41\x04etcd\x5f\x10application/grpc\x40\x02te\x08trailers";
        assert_eq!(first[2].payload, spelled);

        let headers = b"\0\0\x06\x01\x04\0\0\0\x03\x83\x86\xc1\xc0\xbf\xbe";
        let data = b"\0\0\x0c\0\x01\0\0\0\x03\0\0\0\0\x07\x0a\x01k\x12\x02vv";
        assert_eq!(request(&mut put), [&headers[..], data].concat());
    }

    #[test]
    fn a_call_succeeds_when_its_trailers_follow_a_message() {
        let mut put = Put::default();
        request(&mut put);
        let trailers = END_HEADERS | END_STREAM;
        let mut input = frames(&[(HEADERS, END_HEADERS, 1, b"h"), (DATA, 0, 1, b"m"), (HEADERS, trailers, 1, b"t")]);
        let last = input.pop().unwrap();
        assert_eq!(put.decode(&mut input, &mut Vec::new()), Ok(None));
        input.push(last);
        assert_eq!(put.decode(&mut input, &mut Vec::new()), Ok(Some(Outcome::Acknowledged)));

        request(&mut put);
        let mut input = frames(&[(DATA, 0, 1, b"of another stream"), (HEADERS, trailers, 3, b"t")]);
        assert!(matches!(put.decode(&mut input, &mut Vec::new()), Ok(Some(Outcome::Refused(_)))));
        assert!(put.decode(&mut frames(&[(RST_STREAM, 0, 3, &[0; 4])]), &mut Vec::new()).is_err());
        assert!(put.decode(&mut frames(&[(GOAWAY, 0, 0, &[0; 8])]), &mut Vec::new()).is_err());
    }

    #[test]
    fn settings_and_pings_are_acknowledged_once() {
        let mut input = frames(&[(SETTINGS, 0, 0, &[0; 6]), (SETTINGS, ACK, 0, &[]), (PING, 0, 0, b"12345678")]);
        let mut output = Vec::new();
        assert_eq!(Put::default().decode(&mut input, &mut output), Ok(None));
        assert_eq!(output, frames(&[(SETTINGS, ACK, 0, &[]), (PING, ACK, 0, b"12345678")]));
    }
}
