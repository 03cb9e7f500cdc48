//! Keeps one output from overwriting another, or an input.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Whether both paths name one regular file, which need not exist yet. A device such as /dev/stdout can take several
/// outputs, and so does not count.
pub(crate) fn is_same(a: &Path, b: &Path) -> bool {
    match (a.metadata(), b.metadata()) {
        (Ok(a), Ok(b)) => a.is_file() && (a.dev(), a.ino()) == (b.dev(), b.ino()),
        _ => resolve(a) == resolve(b),
    }
}

/// Resolves the directory of a file that may not exist.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    match (path.parent().map(Path::canonicalize), path.file_name()) {
        (Some(Ok(directory)), Some(name)) => directory.join(name),
        _ => path,
    }
}
