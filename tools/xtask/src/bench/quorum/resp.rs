//! The writes of Annulus and Valkey, in the Redis protocol.

use super::connection::{Outcome, Protocol};
use support::resp::encode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resp {
    Set,
    /// `SET … GET`, which Annulus runs as a Paxos round.
    SetGet,
    /// `SET` and then `WAIT 1`, in one packet. A replica with `appendfsync always` syncs before it acknowledges.
    /// `WAITAOF` would be unfair, because the replica reports that sync only with the next write, or after a second.
    SetWait,
}

impl Protocol for Resp {
    fn encode(&mut self, key: &str, value: &str, output: &mut Vec<u8>) {
        let key = key.as_bytes();
        let value = value.as_bytes();
        match self {
            Resp::Set => encode(output, &[b"SET", key, value]),
            Resp::SetGet => encode(output, &[b"SET", key, value, b"GET"]),
            Resp::SetWait => {
                encode(output, &[b"SET", key, value]);
                encode(output, &[b"WAIT", b"1", b"0"]);
            }
        }
    }

    fn decode(&mut self, input: &mut Vec<u8>, _: &mut Vec<u8>) -> Result<Option<Outcome>, String> {
        let Some((first, mut rest)) = split_reply(input)? else { return Ok(None) };
        let mut is_acknowledged = if *self == Resp::SetGet { first.starts_with('$') } else { first == "+OK" };
        if *self == Resp::SetWait {
            let Some((replicas, after)) = split_reply(rest)? else { return Ok(None) };
            is_acknowledged &= replicas.starts_with(':') && replicas != ":0";
            rest = after;
        }
        let length = input.len() - rest.len();
        let outcome = if is_acknowledged {
            Outcome::Acknowledged
        } else {
            Outcome::Refused(String::from_utf8_lossy(&input[..length]).trim_end().replace("\r\n", " "))
        };
        input.drain(..length);
        Ok(Some(outcome))
    }
}

/// The first line of the first reply, and the bytes after that reply. Returns `None` while it is incomplete.
fn split_reply(input: &[u8]) -> Result<Option<(&str, &[u8])>, String> {
    let Some(end) = input.iter().position(|&byte| byte == b'\n') else { return Ok(None) };
    let line = std::str::from_utf8(&input[..end]).map_err(|_| "a reply is not text")?.trim_end();
    let body_bytes = match line.strip_prefix('$') {
        None | Some("-1") => 0,
        Some(length) => length.parse::<usize>().map_err(|_| format!("a reply begins with {line}"))? + "\r\n".len(),
    };
    Ok(input.get(end + 1 + body_bytes..).map(|rest| (line, rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a reply byte by byte. Only its last byte may complete it.
    fn outcome(mut protocol: Resp, reply: &str) -> Outcome {
        let mut input = Vec::new();
        let mut outcome = None;
        for byte in reply.bytes() {
            assert_eq!(outcome, None, "{reply}");
            input.push(byte);
            outcome = protocol.decode(&mut input, &mut Vec::new()).unwrap();
        }
        assert!(input.is_empty());
        outcome.unwrap()
    }

    #[test]
    fn requests_are_arrays_of_bulk_strings() {
        let request = |mut protocol: Resp| {
            let mut output = Vec::new();
            protocol.encode("k", "v", &mut output);
            String::from_utf8(output).unwrap().replace("\r\n", " ")
        };
        assert_eq!(request(Resp::Set), "*3 $3 SET $1 k $1 v ");
        assert_eq!(request(Resp::SetGet), "*4 $3 SET $1 k $1 v $3 GET ");
        assert_eq!(request(Resp::SetWait), "*3 $3 SET $1 k $1 v *3 $4 WAIT $1 1 $1 0 ");
    }

    #[test]
    fn a_write_is_acknowledged_by_its_whole_reply() {
        assert_eq!(outcome(Resp::Set, "+OK\r\n"), Outcome::Acknowledged);
        assert_eq!(outcome(Resp::SetGet, "$-1\r\n"), Outcome::Acknowledged);
        assert_eq!(outcome(Resp::SetGet, "$3\r\n-\r\n\r\n"), Outcome::Acknowledged);
        assert_eq!(outcome(Resp::SetWait, "+OK\r\n:2\r\n"), Outcome::Acknowledged);
    }

    #[test]
    fn an_error_or_a_write_without_a_replica_is_refused() {
        assert_eq!(outcome(Resp::Set, "-CLUSTERDOWN\r\n"), Outcome::Refused("-CLUSTERDOWN".into()));
        assert_eq!(outcome(Resp::SetGet, "-NOQUORUM\r\n"), Outcome::Refused("-NOQUORUM".into()));
        assert_eq!(outcome(Resp::SetWait, "+OK\r\n:0\r\n"), Outcome::Refused("+OK :0".into()));
        assert_eq!(outcome(Resp::SetWait, "-READONLY\r\n:1\r\n"), Outcome::Refused("-READONLY :1".into()));
        assert!(Resp::SetGet.decode(&mut b"$x\r\n".to_vec(), &mut Vec::new()).is_err());
    }
}
