//! The cluster's shared secret: one, or two during a rotation.
//!
//! The secret is never used directly. BLAKE3 derives a separate key for each purpose, so that no use reveals anything
//! about another. A node with two secrets signs and proves with both, and accepts both.
//!
//! Rotation: write the new secret above the old one on every node and reload each, then remove the old one the
//! same way. The cluster stays connected throughout, because any two nodes always share a secret.
//!
//! Invariant: no debug form and no error shows a secret, or anything derived from one.

mod lines;

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use annulus_cluster::control_plane::datagram;

use crate::config::text_file::{self, NoText};

pub(crate) use lines::Ambiguity;

/// Minimum length of a secret.
const SECRET_BYTES_MIN: usize = 16;
/// Maximum size of the secret file.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// Permission bits of group and others.
const OTHERS: u32 = 0o077;

const GOSSIP: &str = "annulus 2026 cluster secret: tag of datagrams";
const HANDSHAKE: &str = "annulus 2026 cluster secret: proof in handshakes";
const CLUSTER_ID: &str = "annulus 2026 founding: cluster id";
const HASH_KEY: &str = "annulus 2026 founding: hash key";
const NAME: &str = "annulus 2026 cluster name";

/// Why the secret file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// It cannot be read.
    #[error(
        "secret-file: {path} cannot be read: {error}. It holds the cluster's secret, the same on every node",
        path = path.display()
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The file is not text.
    #[error("secret-file: {path}: {error}", path = path.display())]
    NoText {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: NoText,
    },
    /// The file is too large.
    #[error("secret-file: {path} has more than {FILE_BYTES_MAX} bytes; it holds one secret, or two", path = .0.display())]
    Large(PathBuf),
    /// The file must have one or two lines besides comments.
    #[error(
        "secret-file: {path} has {lines} lines besides comments; it holds one secret, or two while the first replaces the \
         second. A secret that begins like a comment needs a backslash before it",
        path = path.display()
    )]
    Lines {
        /// The file.
        path: PathBuf,
        /// Lines that are neither empty nor comments.
        lines: usize,
    },
    /// A secret is short enough to be guessed.
    #[error(
        "secret-file: line {line} of {path} has {bytes} bytes, a secret has at least {SECRET_BYTES_MIN}: `openssl rand -hex 32` \
         makes one",
        path = path.display()
    )]
    Short {
        /// The file.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
        /// The secret's length.
        bytes: usize,
    },
}

/// The keys derived from the cluster's one or two secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecrets {
    gossip: Vec<[u8; 16]>,
    handshake: Vec<[u8; 32]>,
    founding: Founding,
    is_readable_by_others: bool,
    ambiguity: Option<Ambiguity>,
}

/// Initial values of a cluster that several nodes found together, derived from its name and first secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Founding {
    /// The cluster's id.
    pub cluster_id: [u8; 16],
    /// Key of the keyed hash over keys.
    pub hash_key: [u8; 16],
}

impl ClusterSecrets {
    /// Reads the file of the cluster with that name.
    pub fn read(path: &Path, cluster: &str) -> Result<Self, SecretError> {
        let unreadable = |error| SecretError::Unreadable { path: path.to_owned(), error };
        let file = File::open(path).map_err(unreadable)?;
        let mode = file.metadata().map_err(unreadable)?.permissions().mode();
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if u64::try_from(bytes.len()).is_ok_and(|length| length > FILE_BYTES_MAX) {
            return Err(SecretError::Large(path.to_owned()));
        }
        let text = text_file::decode(&bytes).map_err(|error| SecretError::NoText { path: path.to_owned(), error })?;
        let is_marked = bytes.starts_with(text_file::MARK.as_bytes());
        let secrets = Self::parse(path, &text, is_marked, cluster)?;
        Ok(Self { is_readable_by_others: mode & OTHERS != 0, ..secrets })
    }

    /// `is_marked`: the file began with a byte-order mark. Older builds treat the mark and an escaping backslash as part
    /// of the secret, so this node accepts a single secret in their reading too.
    fn parse(path: &Path, text: &str, is_marked: bool, cluster: &str) -> Result<Self, SecretError> {
        let (lines, ambiguity) = lines::secret_lines(text);
        if lines.is_empty() || lines.len() > 2 {
            return Err(SecretError::Lines { path: path.to_owned(), lines: lines.len() });
        }
        if let Some(line) = lines.iter().find(|line| line.text.len() < SECRET_BYTES_MIN) {
            return Err(SecretError::Short { path: path.to_owned(), line: line.number, bytes: line.text.len() });
        }
        let mut secrets: Vec<&[u8]> = lines.iter().map(|line| line.secret().as_bytes()).collect();
        let mark = if is_marked && lines[0].number == 1 { text_file::MARK } else { "" };
        let verbatim = format!("{mark}{}", lines[0].text);
        if secrets.len() == 1 && secrets[0] != verbatim.as_bytes() {
            secrets.push(verbatim.as_bytes());
        }
        Ok(Self { ambiguity, ..Self::new(&secrets, cluster) })
    }

    /// Derives the keys of the named cluster. Panics unless there are one or two secrets.
    pub fn new(secrets: &[&[u8]], cluster: &str) -> Self {
        assert!((1..=2).contains(&secrets.len()), "a cluster has one secret, or two");
        // The length prefix separates name and secret.
        let named = |secret: &[u8]| {
            let length = u8::try_from(cluster.len()).expect("a cluster's name is short");
            [&[length][..], cluster.as_bytes(), secret].concat()
        };
        let first = named(secrets[0]);
        Self {
            gossip: secrets.iter().map(|secret| half(blake3::derive_key(GOSSIP, &named(secret)))).collect(),
            handshake: secrets.iter().map(|secret| blake3::derive_key(HANDSHAKE, secret)).collect(),
            founding: Founding {
                cluster_id: half(blake3::derive_key(CLUSTER_ID, &first)),
                hash_key: half(blake3::derive_key(HASH_KEY, &first)),
            },
            is_readable_by_others: false,
            ambiguity: None,
        }
    }

    /// Whether other users of the machine can read the file.
    pub fn is_readable_by_others(&self) -> bool {
        self.is_readable_by_others
    }

    /// A line of the file that may be meant as a secret or as a comment.
    pub(crate) fn ambiguity(&self) -> Option<Ambiguity> {
        self.ambiguity
    }

    /// Keys that authenticate gossip datagrams. They depend on the cluster's name.
    pub fn gossip(&self) -> datagram::Secrets {
        datagram::Secrets::new(&self.gossip)
    }

    /// Keys for peer handshakes. Each is used to prove, and each is accepted.
    pub fn handshake(&self) -> &[[u8; 32]] {
        &self.handshake
    }

    /// For nodes that found the cluster together.
    pub fn founding(&self) -> Founding {
        self.founding
    }
}

impl fmt::Debug for ClusterSecrets {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.handshake.len() == 1 { "one secret" } else { "two secrets" })
    }
}

impl fmt::Debug for Founding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "founding of cluster {:032x}", u128::from_be_bytes(self.cluster_id))
    }
}

/// A hash of the cluster's name, to recognise nodes and data directories of other clusters. Never all zero.
pub fn name_hash(cluster: &str) -> [u8; 8] {
    let hash = blake3::derive_key(NAME, cluster.as_bytes());
    let mut short = [0; 8];
    short.copy_from_slice(&hash[..8]);
    // Zero stands for no cluster.
    short[0] = short[0].max(1);
    short
}

fn half(key: [u8; 32]) -> [u8; 16] {
    let mut short = [0; 16];
    short.copy_from_slice(&key[..16]);
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "0123456789abcdef";
    const SECOND: &str = "fedcba9876543210";

    fn parse(text: &str, cluster: &str) -> Result<ClusterSecrets, SecretError> {
        ClusterSecrets::parse(Path::new("f"), text, false, cluster)
    }

    #[test]
    fn every_purpose_has_its_own_key() {
        let secrets = parse(&format!("\n  {FIRST} \n{SECOND}\n"), "c").unwrap();
        assert_eq!((secrets.handshake().len(), secrets.gossip.len()), (2, 2));
        let Founding { cluster_id, hash_key } = secrets.founding();
        let shorts = [cluster_id, hash_key, secrets.gossip[0], secrets.gossip[1], half(secrets.handshake()[0])];
        for (at, short) in shorts.iter().enumerate() {
            assert!(!shorts[at + 1..].contains(short), "{at}");
        }
    }

    #[test]
    fn name_and_secret_decide_what_is_founded() {
        let founding = |text: &str, cluster: &str| parse(text, cluster).unwrap().founding();
        assert!(founding(FIRST, "c") == founding(&format!("{FIRST}\n{SECOND}"), "c"), "the first one counts");
        assert!(founding(FIRST, "c") != founding(SECOND, "c"));
        assert!(founding(FIRST, "c") != founding(FIRST, "d"));
        let moved = parse(&format!("d{FIRST}"), "c").unwrap();
        assert!(moved.gossip != parse(FIRST, "cd").unwrap().gossip, "name and secret do not run into each other");
        assert!(name_hash("c") != name_hash("d") && name_hash("") != [0; 8]);
    }

    #[test]
    fn a_replacement_is_accepted_by_both() {
        let (old, both) = (parse(FIRST, "c").unwrap(), parse(&format!("{SECOND}\n{FIRST}"), "c").unwrap());
        assert_eq!((old.gossip[0], old.handshake()[0]), (both.gossip[1], both.handshake()[1]));
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_secret_and_older_nodes_still_understand() {
        let marked = format!("{}{FIRST}", text_file::MARK);
        let older = parse(&marked, "c").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &marked).unwrap();
        let now = ClusterSecrets::read(file.path(), "c").unwrap();
        assert!(now.founding() == parse(FIRST, "c").unwrap().founding());
        assert_eq!(now.gossip, [parse(FIRST, "c").unwrap().gossip[0], older.gossip[0]]);
    }

    fn assert_secrets(text: &str, expected: &[&str], ambiguity: Option<Ambiguity>) {
        let expected: Vec<&[u8]> = expected.iter().map(|secret| secret.as_bytes()).collect();
        let expected = ClusterSecrets { ambiguity, ..ClusterSecrets::new(&expected, "c") };
        assert_eq!(parse(text, "c").unwrap(), expected, "{text}");
    }

    #[test]
    fn a_comment_is_no_secret() {
        let markers = ["# ", " #", ";", "; ", "//", "-- ", "/* ", "<!-- ", "\u{feff}# "];
        let rules = ["#".to_owned(), "#".repeat(40), ";".repeat(40), "=".repeat(40)];
        for comment in markers.map(|marker| format!("{marker}Ansible managed")).into_iter().chain(rules) {
            assert_secrets(&format!("{comment}\n{FIRST}\n"), &[FIRST], None);
            assert_secrets(&format!("{FIRST}\r\n{comment}\r\n{SECOND}\r\n{comment}"), &[FIRST, SECOND], None);
            assert!(matches!(parse(&format!("{comment}\n{comment}"), "c"), Err(SecretError::Lines { lines: 0, .. })));
        }
        assert_secrets(&format!("{FIRST}\n#{SECOND}"), &[FIRST], Some(Ambiguity::TakenAsComment(2)));
        let (prose, base64) = ("Managed by Ansible", format!("//{SECOND}"));
        assert_secrets(&format!("{FIRST}\n{prose}"), &[FIRST, prose], Some(Ambiguity::ProseBesideSecret(2)));
        assert_secrets(&format!("{FIRST}\n{base64}"), &[FIRST, &base64], None);
    }

    #[test]
    fn a_secret_that_begins_like_a_comment_works_and_can_be_rotated() {
        let (secret, phrase) = (format!("#{FIRST}"), "# correct horse battery");
        assert_secrets(&secret, &[&secret], Some(Ambiguity::TakenAsSecret(1)));
        assert_secrets(phrase, &[phrase], Some(Ambiguity::GuessedSecret(1)));
        assert_secrets(&format!("# Ansible managed\n{secret}"), &[&secret], Some(Ambiguity::GuessedSecret(2)));
        let escaped = format!("\\{secret}");
        assert_secrets(&escaped, &[&secret, &escaped], None);
        assert_secrets(&format!("{SECOND}\n{escaped}"), &[SECOND, &secret], None);
        let refusal = parse(&format!("#Managed-by-Ansible\n{secret}"), "c").unwrap_err().to_string();
        assert!(refusal.contains("backslash"), "{refusal}");
    }

    #[test]
    fn what_is_no_secret_is_named() {
        let refused = |text: &str| parse(text, "c").unwrap_err().to_string();
        assert!(refused("").contains("f has 0 lines"), "{}", refused(""));
        assert!(refused(&format!("{FIRST}\n{FIRST}\n{FIRST}")).contains("has 3 lines"));
        let short = refused(&format!("{FIRST}\n\n short "));
        assert!(short.contains("line 3 of f has 5 bytes") && !short.contains("short "), "{short}");
        let gone = ClusterSecrets::read(Path::new("/nonexistent/secret"), "c").unwrap_err().to_string();
        assert!(gone.contains("/nonexistent/secret cannot be read"), "{gone}");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), [0xff; 20]).unwrap();
        assert!(matches!(
            ClusterSecrets::read(file.path(), "c"),
            Err(SecretError::NoText { .. } | SecretError::Large(_))
        ));
        std::fs::write(file.path(), FIRST).unwrap();
        for (mode, is_open) in [(0o600, false), (0o640, true), (0o604, true), (0o400, false)] {
            std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(ClusterSecrets::read(file.path(), "c").unwrap().is_readable_by_others(), is_open, "{mode:o}");
        }
    }

    #[test]
    fn nothing_shows_a_secret() {
        let secrets = parse(FIRST, "c").unwrap();
        assert_eq!(format!("{secrets:?}"), "one secret");
        assert!(!format!("{:?}", secrets.founding()).contains("hash"));
    }
}
