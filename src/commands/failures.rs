//! Error replies for failures of the replication protocol. Each states what happened and what to do.
//!
//! Clients retry automatically when a reply begins with `TRYAGAIN`, `CLUSTERDOWN`, `LOADING` or `NOREPLICAS`, and some
//! resend the whole pipeline, whose other commands would then run twice. So only a node that runs no commands at all
//! uses these words. For a single key the node has already retried until the timeout (`put` and `get` in the cluster's
//! `coordinator`).

use annulus_cluster::data_plane::effect::Failure;
use annulus_net::resp::writer;

use super::data::{DISK_FULL, OUT_OF_MEMORY};

/// Appends the error reply for a failure.
#[cold]
pub fn write(out: &mut Vec<u8>, failure: Failure) {
    writer::error(out, text(failure));
}

/// The error reply for a failure.
#[cold]
pub(crate) fn reply(failure: Failure) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out, failure);
    out
}

fn text(failure: Failure) -> &'static str {
    match failure {
        Failure::NoReplicas => {
            "NOQUORUM too few nodes answer for this command; nothing was changed: check which nodes are down, or lower the quorum with \
             DYN.CONSISTENCY"
        }
        Failure::InDoubt => {
            "INDOUBT too few nodes have confirmed the write in time; it was not acknowledged and may or may not survive: \
             read before retrying"
        }
        Failure::ReadTimeout => {
            "NOQUORUM too few nodes answered the read in time; nothing was changed: check which nodes are down, or lower the quorum with \
             DYN.CONSISTENCY"
        }
        Failure::TooManySiblings => {
            "TOOMANYSIBLINGS the key has as many siblings as it may have; nothing was written: read it with DYN.GET and \
             write with the context that comes with it, or DEL it"
        }
        Failure::TooLarge => {
            "ERR the value is too long to be stored, or it and the siblings that would stay beside it are; nothing was \
             written: with the context of DYN.GET a write replaces the siblings"
        }
        Failure::OutOfMemory => OUT_OF_MEMORY,
        Failure::DiskFull => DISK_FULL,
        Failure::Busy => "BUSY too many requests in flight; nothing was changed: send it again later",
        Failure::NotCoordinating => {
            "NOQUORUM this node coordinates no writes now: it waits for a new incarnation, or its disk takes no writes; \
             nothing was changed: write through another node"
        }
    }
}

/// Whether an error reply guarantees that nothing was changed.
pub fn says_nothing_done(error: &[u8]) -> bool {
    const WORDS: [&[u8]; 6] =
        [b"-NOQUORUM ", b"-BUSY ", b"-TRYAGAIN ", b"-CLUSTERDOWN ", b"-LOADING ", b"-NOREPLICAS "];
    WORDS.iter().any(|word| error.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_says_what_happened_and_what_to_do() {
        let cases = [
            (Failure::NoReplicas, "-NOQUORUM "),
            (Failure::InDoubt, "-INDOUBT "),
            (Failure::ReadTimeout, "-NOQUORUM "),
            (Failure::TooManySiblings, "-TOOMANYSIBLINGS "),
            (Failure::TooLarge, "-ERR the value is too long "),
            (Failure::Busy, "-BUSY "),
            (Failure::NotCoordinating, "-NOQUORUM "),
        ];
        for (failure, code) in cases {
            let mut out = Vec::new();
            write(&mut out, failure);
            let reply = String::from_utf8(out).unwrap();
            assert!(reply.starts_with(code) && reply.contains(": ") && reply.ends_with("\r\n"), "{reply}");
            // Only a write that may have happened may not be sent again without a look.
            assert_eq!(reply.contains("read before retrying"), failure == Failure::InDoubt, "{reply}");
            let is_refusal = !matches!(failure, Failure::InDoubt | Failure::TooManySiblings | Failure::TooLarge);
            assert_eq!(says_nothing_done(reply.as_bytes()), is_refusal, "{reply}");
            assert_eq!(reply.lines().count(), 1);
        }
    }
}
