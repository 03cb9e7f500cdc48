//! Tests of the data directory: its lock, its file system, whether it can be written, direct I/O, its format, its
//! files, space.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access, statfs, statvfs};

use super::data_lock::{DataLock, LockError};
use super::{Finding, Ports};
use crate::boot::membership::has_no_peers;
use crate::config::{Config, Durability};
use crate::node::files::members_file::{self, MembersError};
use crate::node::files::users_file;
use crate::node_meta::{self, MetaError, NodeMeta, inventory};

/// Unit of direct I/O.
pub(super) const BLOCK_BYTES: usize = 4096;

const GIB: u64 = 1 << 30;

#[repr(C, align(4096))]
pub(super) struct Block(pub(super) [u8; BLOCK_BYTES]);

/// Size of a file system, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Space {
    pub(super) total: u64,
    /// Available to this user.
    pub(super) available: u64,
}

pub(super) fn findings(config: &Config, ports: Ports) -> Vec<Finding> {
    let mut findings = Vec::new();
    if ports == Ports::Probe {
        findings.push(lock(DataLock::probe(&config.data)));
    }
    // A missing directory will be created in its nearest existing ancestor.
    let Some(directory) = nearest_directory(&config.data) else {
        let text = format!("no part of {} is a directory", config.data.display());
        findings.push(Finding::fail("data directory", text, "choose another with --data"));
        return findings;
    };
    findings.push(writable(config, &directory));
    findings.extend(transient(config, &directory));
    let meta = node_meta::read(&config.data);
    let is_new = matches!(meta, Ok(None));
    if let Ok(Some(meta)) = &meta {
        findings.push(files(&config.data, meta));
        findings.extend(damaged_keyspaces(config, meta));
        // `annulus serve` checks these itself.
        if ports == Ports::Probe {
            findings.extend(lost_users(config, meta));
            let misfit = crate::boot::identity::fit(&mut meta.clone(), config).err();
            findings
                .extend(misfit.map(|why| Finding::fail("identity", why.to_string(), "give the node's own settings")));
        }
    }
    findings.push(format(meta));
    let space = statvfs(&directory).map(|answer| Space {
        total: answer.f_blocks.saturating_mul(answer.f_frsize),
        available: answer.f_bavail.saturating_mul(answer.f_frsize),
    });
    findings.push(match space {
        Ok(space) => disk_space(space, needed_bytes(config, is_new)),
        Err(errno) => Finding::warn("disk space", format!("unknown: {errno}"), "see `df` for the data directory"),
    });
    findings
}

fn lock(result: Result<(), LockError>) -> Finding {
    let name = "lock";
    match result {
        Ok(()) => Finding::ok(name, "no other process uses the data directory"),
        Err(error @ LockError::Held { .. }) => {
            Finding::fail(name, error.to_string(), "stop that process, or choose another directory with --data")
        }
        Err(error) => Finding::fail(name, error.to_string(), "give this user the rights to the data directory"),
    }
}

/// Writes and reads back one block the way the log does, in a file that is removed again.
fn writable(config: &Config, directory: &Path) -> Finding {
    let name = "data directory";
    let path = directory.join(format!(".annulus-check-{}", std::process::id()));
    let (plain, direct) = (try_block(&path, 0), try_block(&path, libc::O_DIRECT | libc::O_DSYNC));
    // Always remove the file. An error means that it was never created.
    let _ = fs::remove_file(&path);
    let shown = directory.display();
    match (plain, direct) {
        (Ok(()), Ok(())) => Finding::ok(name, format!("{shown} can be written with direct I/O")),
        (Err(error), _) => {
            let remedy = match error.kind() {
                io::ErrorKind::PermissionDenied => "give this user write access to it, or choose another with --data",
                io::ErrorKind::ReadOnlyFilesystem => "remount the file system writeable, or choose another with --data",
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                    "free space or raise the quota, or choose another with --data"
                }
                _ => "see the kernel log, or choose another directory with --data",
            };
            Finding::fail(name, format!("{shown} cannot be written: {error}"), remedy)
        }
        (Ok(()), Err(error)) => {
            let text = format!("the file system of {shown} cannot do direct I/O (O_DIRECT): {error}");
            let remedy = "use a directory on ext4 or XFS with --data";
            match config.durability {
                Durability::Memory => Finding::warn(name, text, format!("{remedy} before choosing another durability")),
                Durability::Sync | Durability::Interval => Finding::fail(name, text, remedy),
            }
        }
    }
}

fn try_block(path: &Path, flags: i32) -> io::Result<()> {
    let mut block = Box::new(Block([0x5a; BLOCK_BYTES]));
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).custom_flags(flags).mode(0o600);
    let file = options.open(path)?;
    let written = file.write_at(&block.0, 0)?;
    if written != BLOCK_BYTES {
        return Err(io::ErrorKind::StorageFull.into());
    }
    block.0.fill(0);
    let read = file.read_at(&mut block.0, 0)?;
    match read == BLOCK_BYTES && block.0 == [0x5a; BLOCK_BYTES] {
        true => Ok(()),
        false => Err(io::Error::other("data read back differs from the data written")),
    }
}

/// Warns of a file system whose files do not outlive the machine's or the container's run.
fn transient(config: &Config, directory: &Path) -> Option<Finding> {
    let kind = u32::try_from(statfs(directory).ok()?.f_type).ok()?;
    let (is, ends) = match kind {
        0x0102_1994 => ("a memory file system (tmpfs)", "when the machine restarts"),
        0x8584_58f6 => ("a memory file system (ramfs)", "when the machine restarts"),
        0x794c_7630 => ("a container's own file system (overlayfs)", "with the container"),
        _ => return None,
    };
    let text = format!("{} is on {is}: everything in it is lost {ends}", directory.display());
    let is_kept = config.durability != Durability::Memory;
    is_kept.then(|| Finding::warn("file system", text, "use a directory on a disk, or on a volume, with --data"))
}

/// Whether an entry of the data directory belongs to the node. The root of a file system also has the system's
/// `lost+found`.
pub(super) fn is_of_node(name: &OsStr) -> bool {
    const BEGINNINGS: [&str; 6] = ["node.meta", "members", "inventory", "lock", "partitions", "log-"];
    name.to_str().is_some_and(|name| BEGINNINGS.iter().any(|beginning| name.starts_with(beginning)))
}

/// A file or directory of the node that this user may not read and write.
fn forbidden(directory: &Path) -> io::Result<Option<PathBuf>> {
    let mut directories = vec![directory.to_owned()];
    while let Some(inside) = directories.pop() {
        if access(&inside, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).is_err() {
            return Ok(Some(inside));
        }
        for entry in fs::read_dir(&inside)? {
            let entry = entry?;
            if inside == directory && !is_of_node(&entry.file_name()) {
                continue;
            }
            if entry.file_type()?.is_dir() {
                directories.push(entry.path());
            } else if access(entry.path(), Access::READ_OK | Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS) {
                return Ok(Some(entry.path()));
            }
        }
    }
    Ok(None)
}

/// Reports a file of users that is damaged or missing.
fn lost_users(config: &Config, meta: &NodeMeta) -> Option<Finding> {
    let text = match users_file::read(&config.data) {
        Ok(None) if meta.cluster.has_users => format!("the file `users` is missing from {}", config.data.display()),
        Ok(_) => return None,
        Err(error) => error.to_string(),
    };
    Some(if meta.cluster.has_others || config.security.rescue {
        Finding::warn("users", text, "the node starts, and takes the users from the other members, if there are any")
    } else {
        Finding::fail("users", text, "copy it from a snapshot, or start with --rescue and define the users again")
    })
}

/// Reports a standalone node's damaged file `members`. No seed can replace it.
fn damaged_keyspaces(config: &Config, meta: &NodeMeta) -> Option<Finding> {
    let error = members_file::read(&config.data).err().filter(|_| has_no_peers(meta))?;
    let remedy = format!(
        "it has this node's keyspaces: copy it from a snapshot; or remove it, run `annulus admin forget-missing --data {}`, \
         and set the keyspaces again",
        config.data.display()
    );
    matches!(error, MembersError::Damaged(_) | MembersError::NoMap { .. })
        .then(|| Finding::fail("keyspaces", error.to_string(), remedy))
}

/// Checks that all of the node's files exist and are accessible.
fn files(directory: &Path, meta: &NodeMeta) -> Finding {
    let name = "files";
    if let Ok(Some(path)) = forbidden(directory) {
        let text = format!("{} may not be read and written by this user", path.display());
        let remedy = format!("`chown -R` {} to this user, or run as its owner", directory.display());
        return Finding::fail(name, text, remedy);
    }
    let lack = match inventory::lack(directory, meta) {
        Ok(lack) if lack.is_nothing() => return Finding::ok(name, "no file is missing"),
        Ok(lack) => lack.text(),
        Err(error) => {
            let text = format!("{} cannot be read: {error}", directory.display());
            return Finding::fail(name, text, "give this user the rights to it and to everything in it");
        }
    };
    let text = format!("part of {} is missing: {lack}", directory.display());
    if meta.cluster.has_others {
        return Finding::warn(name, text, "the node starts, and bootstraps from the other replicas");
    }
    let remedy = format!(
        "a volume that is not mounted, or a copy that broke off? Bring the files back; or give up their data for good: `annulus \
         admin forget-missing --data {}`",
        directory.display()
    );
    Finding::fail(name, text, remedy)
}

fn format(meta: Result<Option<NodeMeta>, MetaError>) -> Finding {
    let name = "format";
    match meta {
        Ok(Some(meta)) => {
            let ended = if meta.clean { "cleanly" } else { "uncleanly" };
            let text = format!("node {:012x} with {} partitions, closed {ended}", meta.node_id, meta.partitions);
            Finding::ok(name, text)
        }
        Ok(None) => Finding::ok(name, "a new node"),
        Err(error @ MetaError::NewerFormat { .. }) => {
            Finding::fail(name, error.to_string(), "install that version, or choose another directory with --data")
        }
        Err(error) => {
            Finding::fail(name, error.to_string(), "restore node.meta from a backup, or choose another with --data")
        }
    }
}

/// The space that a new node needs: one segment of each core's log, and as much again for its first writes.
fn needed_bytes(config: &Config, is_new: bool) -> u64 {
    let is_logged = config.durability != Durability::Memory;
    if is_new && is_logged { config.hot_log_bytes_per_core(0) / 4 * config.cores.len() as u64 } else { 0 }
}

/// A disk watermark applies only if both the percentage and the free bytes cross it: a large disk that is 93 % full
/// still has room.
pub(super) fn disk_space(space: Space, needed: u64) -> Finding {
    let name = "disk space";
    let used = space.total.saturating_sub(space.available);
    let percent = used.saturating_mul(100).checked_div(space.total).unwrap_or(0);
    let free = format!("{} MiB free, {percent} % used", space.available >> 20);
    let remedy = "free space, or choose a directory on a larger disk with --data";
    let beyond = |mark_percent: u64, mark_free: u64| percent >= mark_percent && space.available < mark_free;
    if space.available < needed {
        return Finding::fail(name, format!("{free}: a new node needs {} MiB to begin with", needed >> 20), remedy);
    }
    match () {
        () if beyond(96, 2 * GIB) => {
            Finding::warn(name, format!("{free}: nearly full, the node will be read-only"), remedy)
        }
        () if beyond(92, 5 * GIB) => {
            Finding::warn(name, format!("{free}: nearly full, new writes will be refused"), remedy)
        }
        () if beyond(85, 10 * GIB) => Finding::warn(name, format!("{free}: becoming full"), remedy),
        () => Finding::ok(name, free),
    }
}

pub(super) fn nearest_directory(path: &Path) -> Option<PathBuf> {
    for candidate in path.ancestors() {
        match fs::metadata(candidate) {
            Ok(metadata) => return metadata.is_dir().then(|| candidate.to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // Unreadable parents show when writing to them fails.
            Err(_) => return Some(candidate.to_owned()),
        }
    }
    None
}
