//! Turns a request to change function libraries into edits of the table. It runs outside the cores, on the newest table.
//!
//! Invariant: a request with one bad library changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_cluster::control_plane::users::{LIBRARY_BYTES_MAX, UserEdit, UserName, UserTable};
use annulus_net::resp::writer;
use annulus_script::FunctionLibrary;

use crate::limits::{FUNCTIONS_MAX, LIBRARIES_BYTES_MAX, LIBRARIES_MAX};
use crate::node::shared::admin_request::Fulfilled;
use crate::node::shared::functions::{FunctionCatalog, LibraryAction, LibraryChange, RestorePolicy};

pub(super) const TOO_LARGE: &str = "all function libraries together have at most 8 MiB";

/// The edits that a request makes, and its reply. The error is the reply without its code.
///
/// An edit that changes nothing is made too, because the earlier one may not have reached a majority.
pub(crate) fn edits(change: &LibraryChange, table: &UserTable) -> Result<(Vec<UserEdit>, Fulfilled), String> {
    let (added, policy) = match &change.action {
        LibraryAction::Load(library, policy) => (std::slice::from_ref(library), *policy),
        LibraryAction::Restore(libraries, policy) => (&libraries[..], *policy),
        LibraryAction::Delete(name) => {
            if !table.libraries().any(|(other, code)| other == name && (code.is_some() || change.is_idempotent)) {
                return Err("Library not found".to_owned());
            }
            return Ok((vec![UserEdit { name: Arc::clone(name), rules: None }], Fulfilled::Made));
        }
    };
    let is_load = matches!(change.action, LibraryAction::Load(..));
    let (mut kept, mut edits) = match policy {
        RestorePolicy::Flush => {
            (BTreeMap::new(), table.libraries().map(|(name, _)| (Arc::clone(name), None)).collect())
        }
        _ => (FunctionCatalog::default().updated(table).libraries, BTreeMap::new()),
    };
    for library in added {
        let name = library.name();
        let exists = kept.remove(name.as_bytes()).is_some_and(|old| old != *library || !change.is_idempotent);
        let earlier = edits.insert(UserName::from(name.as_bytes()), Some(Arc::clone(library.encoded())));
        if exists && policy == RestorePolicy::Append || earlier.flatten().is_some() {
            let quote = if is_load { "'" } else { "" };
            return Err(format!("Library {quote}{name}{quote} already exists"));
        }
    }
    check_function_names(kept.values(), added)?;
    check_limits(kept.values().chain(added))?;
    let mut reply = Vec::new();
    match is_load {
        true => writer::bulk(&mut reply, added[0].name().as_bytes()),
        false => writer::simple(&mut reply, "OK"),
    }
    Ok((edits.into_iter().map(|(name, rules)| UserEdit { name, rules }).collect(), Fulfilled::Reply(reply)))
}

/// The added libraries may share a function, because a dump can have that after concurrent loads.
fn check_function_names<'a>(
    kept: impl Iterator<Item = &'a Arc<FunctionLibrary>>,
    added: &[Arc<FunctionLibrary>],
) -> Result<(), String> {
    let kept = kept.flat_map(|library| library.functions());
    let names: BTreeSet<_> = kept.map(|(function, _)| function.name().to_ascii_lowercase()).collect();
    for (function, _) in added.iter().flat_map(|library| library.functions()) {
        if names.contains(&function.name().to_ascii_lowercase()) {
            return Err(format!("Function {} already exists", function.name()));
        }
    }
    Ok(())
}

/// The error is the reply without its code.
pub(super) fn check_limits<'a>(libraries: impl Iterator<Item = &'a Arc<FunctionLibrary>>) -> Result<(), String> {
    let (mut functions, mut bytes) = (0, 0);
    for (index, library) in libraries.enumerate() {
        functions += library.functions().len();
        bytes += library.encoded().len();
        if index == LIBRARIES_MAX || functions > FUNCTIONS_MAX {
            return Err(format!("a cluster has at most {LIBRARIES_MAX} libraries and {FUNCTIONS_MAX} functions"));
        }
        if library.encoded().len() > LIBRARY_BYTES_MAX {
            return Err("a library has at most 512 KiB of source, names and descriptions".to_owned());
        }
    }
    if bytes > LIBRARIES_BYTES_MAX { Err(TOO_LARGE.to_owned()) } else { Ok(()) }
}
