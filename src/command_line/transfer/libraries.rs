//! The function libraries of an import or export. A pass collects them in its summary, for FUNCTION RESTORE.

use std::collections::{BTreeMap, BTreeSet};

use annulus_rdb::{Unsupported, dump_libraries};
use annulus_script::{FunctionLibrary, Interpreter};

use super::TransferError;
use super::connection::Connection;
use super::summary::Summary;
use crate::client::Reply;
use crate::commands::data::functions::LibraryLoader;

/// The most that a payload of FUNCTION DUMP is decoded to.
pub(super) const DECODED_BYTES_MAX: usize = 1 << 30;

/// Sources by the names of their libraries.
pub(super) type Libraries = BTreeMap<Vec<u8>, Vec<u8>>;

/// The name of a library; empty if its first line is not valid.
pub(super) fn name_in(source: &[u8]) -> Vec<u8> {
    FunctionLibrary::name_in(source).unwrap_or_default().into_bytes()
}

/// The names of a library's functions, in lower case; none if it does not load.
fn function_names(source: &[u8]) -> BTreeSet<String> {
    let Ok(library) = LibraryLoader::begin().load(&mut Interpreter::default(), source) else { return BTreeSet::new() };
    library.functions().map(|(function, _)| function.name().to_ascii_lowercase()).collect()
}

/// A report's line about libraries, after a line break.
pub(super) fn report(count: usize) -> String {
    if count == 0 { String::new() } else { format!("\nfunction libraries: {count}") }
}

impl Connection {
    /// The server's libraries. It has none if it does not know FUNCTION, or does not show them to this user.
    pub(super) fn libraries(&mut self) -> Result<Libraries, TransferError> {
        let reply = self.ask(0, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        if reply.describe().starts_with("NOPERM") {
            eprintln!("annulus: the server may have functions, which are left out: {}", reply.describe());
        }
        let Reply::Array(listed) = reply else { return Ok(Libraries::new()) };
        let parse = |library: &Reply| match (library.field("library_name"), library.field("library_code")) {
            (Some(Reply::Bytes(name)), Some(Reply::Bytes(source))) => Ok((name.clone(), source.clone())),
            _ => Err(TransferError::Failed("the reply to FUNCTION LIST has an unexpected form".to_owned())),
        };
        listed.iter().map(parse).collect()
    }

    /// Stores all of these libraries, or returns the server's refusal.
    fn restore_libraries<'s>(
        &mut self,
        sources: impl Iterator<Item = &'s Vec<u8>>,
    ) -> Result<Option<String>, TransferError> {
        let payload = dump_libraries(sources.map(Vec::as_slice));
        let reply = self.ask(0, &[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"])?;
        Ok(matches!(reply, Reply::Error(_)).then(|| reply.describe().to_owned()))
    }
}

impl Summary {
    /// Adds a library of the source. One that a node would refuse counts as unsupported.
    pub(super) fn add_library(&mut self, source: &[u8]) {
        match LibraryLoader::begin().load(&mut Interpreter::default(), source) {
            Ok(_) => drop(self.libraries.insert(name_in(source), source.to_vec())),
            Err(_) => self.unsupported.add(&Unsupported::Function.to_string(), &name_in(source)),
        }
    }

    /// Fails if a library would replace other code in the target than this import has `written`.
    pub(super) fn require_new_libraries(
        &self,
        target: &mut Connection,
        written: &Libraries,
        remedy: &str,
    ) -> Result<(), TransferError> {
        if self.libraries.is_empty() {
            return Ok(());
        }
        for (name, theirs) in target.libraries()? {
            if self.libraries.get(&name).is_some_and(|ours| *ours != theirs) && written.get(&name) != Some(&theirs) {
                let text = format!("the target has another function library {}; {remedy}", name.escape_ascii());
                return Err(TransferError::Failed(text));
            }
        }
        Ok(())
    }

    /// Stores the libraries. With `may_skip`, those that the target refuses count as unsupported.
    pub(super) fn write_libraries(&mut self, target: &mut Connection, may_skip: bool) -> Result<(), TransferError> {
        // Only one command for all can move a function between two libraries. It may be too long or too slow.
        if self.libraries.len() > 1 && target.restore_libraries(self.libraries.values())?.is_none() {
            return Ok(());
        }
        for (name, source) in std::mem::take(&mut self.libraries) {
            let mut refusal = target.restore_libraries(std::iter::once(&source))?;
            if refusal.as_ref().is_some_and(|why| why.ends_with("already exists")) {
                // A node takes libraries that share a function only in one command.
                let own = function_names(&source);
                let sharing = self.libraries.values().filter(|other| !function_names(other).is_disjoint(&own));
                refusal = target.restore_libraries(sharing.chain([&source]))?;
            }
            let Some(why) = refusal else {
                self.libraries.insert(name, source);
                continue;
            };
            let text = format!("the target refuses the function library {}: {why}", name.escape_ascii());
            if !may_skip {
                return Err(TransferError::Failed(format!("{text}; --skip-unsupported leaves it out")));
            }
            eprintln!("annulus: {text}");
            self.unsupported.add(&Unsupported::Function.to_string(), &name);
        }
        Ok(())
    }

    /// Counts the libraries that the target lacks, or has with other code, as differences.
    pub(super) fn compare_libraries(&mut self, target: &mut Connection) -> Result<(), TransferError> {
        if self.libraries.is_empty() {
            return Ok(());
        }
        let theirs = target.libraries()?;
        for (name, _) in self.libraries.iter().filter(|(name, ours)| theirs.get(*name) != Some(*ours)) {
            self.differences.add("function libraries that are missing or differ", name);
        }
        Ok(())
    }
}
