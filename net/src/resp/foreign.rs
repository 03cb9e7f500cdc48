//! Detection of HTTP and TLS on the Redis port, from a browser, a health check or a TLS client.
//!
//! This blocks cross-protocol scripting: a web page can make a browser send arbitrary text to a local port, and those
//! lines would parse as inline commands. So nothing after an HTTP request line may be executed.
//!
//! Invariant: no line that Redis would execute is mistaken for another protocol.

/// The protocol that the client spoke instead of RESP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// HTTP of any version.
    Http,
    /// The start of a TLS handshake.
    Tls,
}

impl std::fmt::Display for Foreign {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Http => "HTTP",
            Self::Tls => "TLS",
        })
    }
}

/// Recognises the header of a TLS 3.x handshake record. No text command starts with these bytes.
pub(super) fn by_first_bytes(input: &[u8]) -> Option<Foreign> {
    input.starts_with(&[0x16, 0x03]).then_some(Foreign::Tls)
}

/// HTTP methods whose request lines are never valid commands: GET takes one argument, and Redis lacks the others.
const METHODS: [&[u8]; 9] = [b"GET", b"HEAD", b"PUT", b"DELETE", b"OPTIONS", b"PATCH", b"CONNECT", b"TRACE", b"PRI"];

/// Recognises HTTP by its request line, `METHOD target HTTP/version`, or, as Redis does, by `POST …` or `Host: …`.
pub(super) fn by_line(line: &[u8]) -> Option<Foreign> {
    let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let first = words.next()?;
    if first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:") {
        return Some(Foreign::Http);
    }
    // A quote may join the remaining words into one argument, which makes a valid GET.
    let has_target = words.next().is_some_and(|target| !matches!(target[0], b'"' | b'\''));
    let is_versioned =
        has_target && words.next().is_some_and(|word| word.starts_with(b"HTTP/")) && words.next().is_none();
    (is_versioned && METHODS.contains(&first)).then_some(Foreign::Http)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocols_are_known_by_their_beginning() {
        let http =
            ["GET / HTTP/1.1", "PRI * HTTP/2.0", "POST /a b", "post / HTTP/1.0", "Host: x", "hOST:", "PUT /k HTTP/1.1"];
        for line in http {
            assert_eq!(by_line(line.as_bytes()), Some(Foreign::Http), "{line}");
        }
        for line in [
            "",
            "GET HTTP/1.1",
            "GET k",
            "SET k HTTP/1.1",
            "GET a b HTTP/1.1",
            "GET \"a HTTP/1\"",
            "hosts: x",
            "PUBLISH post x",
        ] {
            assert_eq!(by_line(line.as_bytes()), None, "{line}");
        }
        assert_eq!(by_first_bytes(b"\x16\x03\x01\x02"), Some(Foreign::Tls));
        assert!(by_first_bytes(b"\x16").is_none() && by_first_bytes(b"PING").is_none());
    }
}
