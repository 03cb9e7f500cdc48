//! The files of a data directory or a snapshot that hold no records.
//!
//! Invariant: no description contains a password's hash or the key of the hashes.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Setting, UnverifiedMembership};
use annulus_cluster::control_plane::users::UserTable;
use annulus_cluster::rebalance::replica_states::{ReplicaStates, State};
use annulus_engine::snapshot::{MANIFEST_FORMAT, Manifest, ManifestError, manifest_name};
use annulus_engine::{PAXOS_WATERMARK_FILE, WATERMARK_FILE, check_watermark};
use annulus_node_meta::small_file::{FrameError, Kind};
use annulus_node_meta::{self as node_meta, NodeMeta, inventory};
use annulus_object::Clock;

use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::listing::{Listing, names};
use crate::text;

/// The lines that describe a file's content; `None` if it does not parse.
type Describe = fn(&[u8], Option<&NodeMeta>) -> Option<Vec<String>>;

const SMALL_FILES: [(Kind, &str, Describe); 5] = [
    (Kind::MEMBERS, "members and settings of the cluster", members),
    (Kind::REPLICA_STATES, "replica states", replica_states),
    (Kind::USERS, "users and function libraries", users),
    (Kind::WATERMARKS, "watermarks that reveal a rollback", |_, _| Some(Vec::new())),
    (Kind::BACKUP_DIRECTORY, "place of the backups", |path, _| Some(vec![text::escape(path)])),
];
/// The limit for a file whose format sets none.
const FILE_BYTES_MAX: u64 = 256 << 20;
const LOCK_FILE: &str = "lock";

pub(crate) struct NodeFile {
    pub path: PathBuf,
    pub bytes: u64,
    pub purpose: &'static str,
    pub contents: Vec<String>,
}

/// Describes and checks the files.
pub(crate) fn read(listing: &Listing, findings: &mut Findings) -> Result<Vec<NodeFile>, Failure> {
    let mut files = Vec::new();
    if !listing.is_directory() {
        return Ok(files);
    }
    for directory in std::iter::once(&listing.root).chain(listing.core_directories.values()) {
        for name in names(directory)?.iter().filter(|name| !name.ends_with(".log") && !name.ends_with(".part")) {
            match describe(listing, directory.join(name), name, findings) {
                // A live node has renamed it.
                Err(Failure::Vanished(_)) => {}
                file => files.extend(file?),
            }
        }
    }
    match &listing.meta {
        Some(meta) => {
            note_missing_small_files(&listing.root, meta, findings);
            note_missing_manifests(listing, meta, findings);
        }
        None => note_missing_meta(&listing.root, findings),
    }
    Ok(files)
}

/// A snapshot and a node's directory need `node.meta`; a copy of some data files does not.
fn note_missing_meta(root: &Path, findings: &mut Findings) {
    let path = root.join(node_meta::FILE_NAME);
    if !path.exists() && (has_served(root) || root.join(manifest_name(0)).exists()) {
        findings.damage(Site::file(&path), "it is missing; no node can start or be restored from this directory");
    }
}

fn note_missing_small_files(root: &Path, meta: &NodeMeta, findings: &mut Findings) {
    let users = root.join(Kind::USERS.name());
    if meta.cluster.has_users && !users.exists() {
        findings.damage(Site::file(&users), "it is missing, although the node had users");
    }
    if !meta.cluster.has_others {
        return;
    }
    // A node that has run as a member has all three, and stores its members before its replica states. But a snapshot,
    // a restored or salvaged copy, and a node that has just begun to join may lack them.
    let [members, states, watermarks] =
        [Kind::MEMBERS, Kind::REPLICA_STATES, Kind::WATERMARKS].map(|kind| root.join(kind.name()));
    for (path, was_stored, what) in [
        (
            &members,
            watermarks.exists() || states.exists(),
            "it is missing; the node must ask its seeds for the members",
        ),
        (&states, watermarks.exists(), "it is missing; the node must bootstrap its replicas"),
    ] {
        match (path.exists(), was_stored) {
            (true, _) => {}
            (false, true) => findings.damage(Site::file(path), what),
            (false, false) => findings.notice(Site::file(path), what),
        }
    }
}

fn note_missing_manifests(listing: &Listing, meta: &NodeMeta, findings: &mut Findings) {
    let root = &listing.root;
    let manifests = (0..meta.cores).map(|core| root.join(manifest_name(core)));
    // Only a snapshot has the log of a running node without a lock file. A restore leaves one, and `salvage` no log.
    let was_running = meta.cluster.generation > 0 && !meta.clean && !listing.core_directories.is_empty();
    let is_snapshot = manifests.clone().any(|path| path.exists()) || (was_running && !root.join(LOCK_FILE).exists());
    if is_snapshot && !has_served(root) {
        for path in manifests.filter(|path| !path.exists()) {
            findings.damage(Site::file(&path), "it is missing; the snapshot cannot be restored");
        }
    }
}

/// A snapshot on which a node has run is a data directory, and its manifests are out of date.
fn has_served(root: &Path) -> bool {
    root.join(inventory::FILE_NAME).exists()
}

/// `None` for a directory.
fn describe(
    listing: &Listing,
    path: PathBuf,
    name: &str,
    findings: &mut Findings,
) -> Result<Option<NodeFile>, Failure> {
    let metadata = path.metadata().map_err(|error| Failure::io("open", &path, error))?;
    if !metadata.is_file() {
        return Ok(None);
    }
    let meta = listing.meta.as_ref();
    let (purpose, contents) = match name {
        _ if let Some((kind, purpose, describe)) = SMALL_FILES.iter().find(|(kind, ..)| kind.name() == name) => {
            (*purpose, small_file(&path, kind)?.and_then(|content| describe(&content, meta)))
        }
        _ if name.starts_with("core-") && name.ends_with(".manifest") => {
            ("one core's files in a snapshot", manifest(&listing.root, &path, findings)?)
        }
        inventory::FILE_NAME => {
            let count = inventory::count_files(&read_up_to(&path, FILE_BYTES_MAX)?);
            ("list of the data files", count.map(|count| vec![format!("files: {count}")]))
        }
        WATERMARK_FILE => {
            let clock = check_watermark(&read_up_to(&path, FILE_BYTES_MAX)?);
            ("watermark of delivered hints", clock.map(watermark))
        }
        PAXOS_WATERMARK_FILE => {
            // It is written once and whole, so it has a clock.
            let clock = check_watermark(&read_up_to(&path, FILE_BYTES_MAX)?).filter(|clock| *clock > Clock::ZERO);
            ("watermark of the hints that a restore skips", clock.map(watermark))
        }
        // The listing has reported its damage.
        node_meta::FILE_NAME => ("identity of the node", Some(meta.map(identity).into_iter().collect())),
        _ => (purpose_of(name), Some(Vec::new())),
    };
    if contents.is_none() {
        findings.damage(Site::file(&path), format!("the file ({purpose}) has a wrong checksum, or does not parse"));
    }
    Ok(Some(NodeFile { path, bytes: metadata.len(), purpose, contents: contents.unwrap_or_default() }))
}

fn purpose_of(name: &str) -> &'static str {
    match name {
        "cut" => "the cut that all members' snapshots share",
        LOCK_FILE => "lock against a second process",
        "found-damage" => "list of the damage that keeps the node from starting",
        "accepted-damage" => "list of the damage that the node starts with",
        _ if name.ends_with(".new") || name.ends_with(".founding") => "unfinished replacement of a file",
        _ if name.ends_with(".damaged") => "damaged file that the node has set aside",
        _ => "unknown",
    }
}

fn read_up_to(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(bytes_max).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| Failure::io("read", path, error))
}

fn small_file(path: &Path, kind: &Kind) -> Result<Option<Vec<u8>>, Failure> {
    match kind.decode(read_up_to(path, kind.bytes_max())?) {
        Err(FrameError::Newer { found, known }) => {
            Err(Failure::Newer { path: path.to_owned(), found, supported: known })
        }
        content => Ok(content.ok()),
    }
}

/// Also checks that the snapshot has the files.
fn manifest(root: &Path, path: &Path, findings: &mut Findings) -> Result<Option<Vec<String>>, Failure> {
    let manifest = match Manifest::parse(&read_up_to(path, FILE_BYTES_MAX)?) {
        Ok(manifest) => manifest,
        Err(ManifestError::Newer { found }) => {
            return Err(Failure::Newer { path: path.to_owned(), found, supported: MANIFEST_FORMAT });
        }
        Err(_) => return Ok(None),
    };
    if has_served(root) {
        return Ok(Some(vec!["out of date: a node has run here since".to_owned()]));
    }
    let files = manifest.files.iter().map(|file| (&file.path, file.bytes));
    for (name, wanted) in files.chain(manifest.segments.iter().map(|segment| (&segment.path, segment.bytes))) {
        let path = root.join(name);
        let what = match path.metadata() {
            Ok(found) if found.len() >= wanted => continue,
            Ok(found) => format!("{} of its {wanted} bytes are there", found.len()),
            Err(error) if error.kind() == ErrorKind::NotFound => "it is missing".to_owned(),
            Err(error) => return Err(Failure::io("open", &path, error)),
        };
        findings.damage(Site::file(&path), format!("{what}; the snapshot cannot be restored"));
    }
    Ok(Some(vec![format!("{} partition files, {} segments", manifest.files.len(), manifest.segments.len())]))
}

/// The content of a small file, if that is sound. `verify` reports why it is not.
fn content_of(listing: &Listing, kind: &Kind) -> Option<Vec<u8>> {
    small_file(&listing.root.join(kind.name()), kind).ok()?
}

/// Where clients reach a member, if the directory tells that.
pub(crate) fn address_of(listing: &Listing, node: u64) -> Option<String> {
    let map = UnverifiedMembership::new(&content_of(listing, &Kind::MEMBERS)?).check().ok()?;
    let announced = map.get(NodeId::checked(node)?)?.announced()?;
    let host = if announced.clients.host.is_empty() { &announced.peers.host } else { &announced.clients.host };
    Some(format!("{}:{}", text::escape(host.as_bytes()), announced.clients.port))
}

/// The partitions of which the node is no replica. None if the directory does not tell that.
pub(crate) fn foreign_partitions(listing: &Listing) -> BTreeSet<u16> {
    let content = content_of(listing, &Kind::REPLICA_STATES);
    let Some((states, partitions)) = content.zip(listing.meta.as_ref()).and_then(|(it, meta)| decode_states(&it, meta))
    else {
        return BTreeSet::new();
    };
    (0..partitions).filter(|partition| states.own_state(*partition) == State::None).collect()
}

/// The replica states, and the number of partitions.
fn decode_states(content: &[u8], meta: &NodeMeta) -> Option<(ReplicaStates, u16)> {
    let partitions = u16::try_from(meta.partitions).ok()?;
    let states = ReplicaStates::decode(NodeId::checked(meta.node_id)?, partitions, meta.cluster.copies, content);
    Some((states.ok()?, partitions))
}

/// The node's identity in one line.
pub(crate) fn identity(meta: &NodeMeta) -> String {
    format!(
        "node {:012x}.{}, cluster {:032x}, {} partitions, {} cores in layout {}, {}",
        meta.node_id,
        meta.incarnation,
        u128::from_be_bytes(meta.cluster_id),
        meta.partitions,
        meta.cores,
        meta.layout,
        if meta.clean { "ended cleanly" } else { "running, or did not end cleanly" }
    )
}

fn watermark(clock: Clock) -> Vec<String> {
    Vec::from_iter((clock > Clock::ZERO).then(|| format!("up to {}", text::time(clock.unix_ms()))))
}

fn members(content: &[u8], _: Option<&NodeMeta>) -> Option<Vec<String>> {
    let map = UnverifiedMembership::new(content).check().ok()?;
    let mut lines = Vec::new();
    for (node, entry) in map.iter() {
        let announced =
            entry.announced().map(|it| format!(", {} port {}, {} cores", it.clients.host, it.clients.port, it.cores));
        lines.push(format!("node {:012x}: {}{}", node.raw(), entry.role(), announced.unwrap_or_default()));
    }
    lines.extend(map.settings().copies().map(|copies| format!("replication factor {copies}")));
    lines.extend(map.settings().value(Setting::FinalizedVersion).map(|it| format!("finalized at protocol {it}")));
    if map.settings().ring_cores() > 1 {
        lines.push(format!("ring balanced for {} cores", map.settings().ring_cores()));
    }
    for keyspace in map.settings().keyspaces().list() {
        let name = keyspace.name.database().name(keyspace.name.prefix());
        lines.push(format!("keyspace {}", text::key(&name, usize::MAX)));
    }
    Some(lines)
}

fn replica_states(content: &[u8], meta: Option<&NodeMeta>) -> Option<Vec<String>> {
    let Some(meta) = meta else { return Some(Vec::new()) };
    let (states, partitions) = decode_states(content, meta)?;
    let count = |state| (0..partitions).filter(|partition| states.own_state(*partition) == state).count();
    Some(vec![format!("this node has {} complete and {} partial replicas", count(State::Whole), count(State::Part))])
}

fn users(content: &[u8], _: Option<&NodeMeta>) -> Option<Vec<String>> {
    let (is_complete, table) = content.split_first()?;
    let table = UserTable::decode(table)?;
    let mut lines: Vec<_> = table.iter().map(|(name, _)| format!("user {}", text::escape(name))).collect();
    let libraries = table.libraries().filter(|(_, code)| code.is_some());
    lines.extend(libraries.map(|(name, _)| format!("library {}", text::escape(name))));
    lines.extend((*is_complete != 1).then(|| "incomplete: the node waits for the members' table".to_owned()));
    Some(lines)
}
