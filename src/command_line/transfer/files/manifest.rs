//! The manifest of an append-only directory, as `aof.c` of Redis 7 defines it.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b      b: base, i: increment, h: history
//! ```

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use annulus_net::limits::Limits;
use annulus_net::resp::{Parsed, Parser};

use super::open_file::{Format, OpenFile};
use super::{TransferError, failed, warn};
use crate::commands::data::parse_integer;
use crate::commands::elements::is;

/// The manifest that a path names: itself, the one in this directory, or the one in a subdirectory.
pub(super) fn find(path: &Path) -> Result<Option<PathBuf>, TransferError> {
    if !path.is_dir() {
        return Ok(is_manifest(path).then(|| path.to_owned()));
    }
    let mut found = manifests_in(path);
    if found.is_empty() {
        let children = children(path).map_err(|error| failed(path, error))?;
        found.extend(children.iter().flat_map(|child| manifests_in(child)));
        // Either may be stale, depending on the server's `appendonly`.
        if let Some((rdb, aof)) = children.iter().find(|child| has_extension(child, "rdb")).zip(found.first()) {
            return Err(failed(path, format!("it holds both {rdb:?} and {aof:?}: name the one that is current")));
        }
    }
    match &found[..] {
        [] => Err(failed(path, "it is no regular file, and holds no readable AOF manifest: name an RDB or AOF file")),
        [_] => Ok(found.pop()),
        _ => Err(failed(path, format!("it holds several AOF manifests: name one of {found:?}"))),
    }
}

/// The files to replay, in order.
pub(super) fn read(manifest: &Path) -> Result<Vec<PathBuf>, TransferError> {
    let mut text = Vec::new();
    OpenFile::open(manifest)?.contents().read_to_end(&mut text).map_err(|error| failed(manifest, error))?;
    let (mut base, mut increments, mut last_sequence) = (None, Vec::new(), 0);
    for (line, number) in text.split_inclusive(|byte| *byte == b'\n').zip(1_u64..) {
        match parse_line(line) {
            _ if line.starts_with(b"#") || line.trim_ascii().is_empty() => {}
            Some((b'h', ..)) => {}
            Some((b'b', _, name)) if base.is_none() => base = Some(name),
            Some((b'i', sequence, name)) if sequence > last_sequence => {
                last_sequence = sequence;
                increments.push(name);
            }
            _ => return Err(failed(manifest, format!("line {number} of the manifest is damaged"))),
        }
    }
    // A server creates an increment just before it lists it, but writes to it only afterwards.
    let is_unlisted = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?.strip_prefix(manifest.file_stem()?.to_str()?)?;
        let sequence: i64 = name.strip_prefix('.')?.strip_suffix(".incr.aof")?.parse().ok()?;
        Some(sequence > last_sequence && path.metadata().ok()?.len() > 0)
    };
    if let Some(later) =
        children(&manifest.with_file_name(".")).iter().flatten().find(|it| is_unlisted(it) == Some(true))
    {
        return Err(failed(manifest, format!("it does not list {later:?}, which has later writes: copy both again")));
    }
    let files: Vec<_> = base.into_iter().chain(increments).map(|name| manifest.with_file_name(name)).collect();
    if files.is_empty() { Err(failed(manifest, "the manifest lists no file")) } else { Ok(files) }
}

/// Refuses a file that is known to be only a part of an AOF, and warns of one that may be.
pub(super) fn check_single_file(path: &Path, format: Format) -> Result<(), TransferError> {
    let real_path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let directory = real_path.parent().unwrap_or(&real_path);
    let mut is_aof = format != Format::Rdb;
    for files in manifests_in(directory).iter().filter_map(|manifest| read(manifest).ok()) {
        is_aof |= files.contains(&real_path);
        let adds_nothing = |file: &PathBuf| *file == real_path || file.metadata().is_ok_and(|file| file.len() == 0);
        if is_aof && !files.iter().all(adds_nothing) {
            return Err(failed(
                path,
                format!("it is only a part of an AOF: import the directory {}", directory.display()),
            ));
        }
    }
    if is_aof {
        warn(path, "if this file comes from an append-only directory, it may lack writes: import the whole directory");
    }
    Ok(())
}

/// The type, sequence number and name of a file. A line is quoted like an inline command.
fn parse_line(line: &[u8]) -> Option<(u8, i64, PathBuf)> {
    let mut parser = Parser::new(Limits::default());
    let Parsed::Command { .. } = parser.parse(line, true).ok()? else { return None };
    let words: Vec<&[u8]> = parser.arguments(line).iter().collect();
    let (pairs, []) = words.as_chunks::<2>() else { return None };
    let field = |name: &str| pairs.iter().find(|pair| is(pair[0], name)).map(|pair| pair[1]);
    let name = field("file").filter(|name| !name.contains(&b'/'))?;
    Some((*field("type")?.first()?, parse_integer(field("seq")?)?, OsStr::from_bytes(name).into()))
}

fn is_manifest(path: &Path) -> bool {
    has_extension(path, "manifest")
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|extension| extension == wanted)
}

fn manifests_in(directory: &Path) -> Vec<PathBuf> {
    // A server writes its next manifest under a temporary name.
    let is_temporary = |path: &Path| path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"temp-"));
    children(directory).into_iter().flatten().filter(|path| is_manifest(path) && !is_temporary(path)).collect()
}

fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    directory.read_dir()?.map(|entry| Ok(entry?.path())).collect()
}
