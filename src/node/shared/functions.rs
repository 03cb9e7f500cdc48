//! The function libraries as the cores see them, and requests to change them.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_cluster::control_plane::users::{UserName, UserTable};
use annulus_script::{FunctionLibrary, Script};
use smallvec::SmallVec;

/// The memory of a function beside its name and description, rounded up.
const FUNCTION_BYTES: usize = 256;

/// A client's request. Its libraries have run on the client's core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LibraryChange {
    pub(crate) action: LibraryAction,
    /// It succeeds also if it has been made already. A cluster client sends it to every primary.
    pub(crate) is_idempotent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LibraryAction {
    Load(Arc<FunctionLibrary>, RestorePolicy),
    Restore(Vec<Arc<FunctionLibrary>>, RestorePolicy),
    Delete(UserName),
}

/// What happens to the existing libraries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestorePolicy {
    Append,
    Replace,
    Flush,
}

/// The libraries of one version of the table.
#[derive(Debug, Default)]
pub(crate) struct FunctionCatalog {
    pub(crate) libraries: BTreeMap<UserName, Arc<FunctionLibrary>>,
    /// By name in lower case. If concurrent loads have given two libraries the same function, the first one has it.
    functions: BTreeMap<Vec<u8>, Arc<Script>>,
    pub(crate) memory_bytes: usize,
}

impl FunctionCatalog {
    /// The catalog of another table. Unchanged libraries are shared, with the footprints of their functions.
    pub(crate) fn updated(&self, table: &UserTable) -> Self {
        let mut catalog = Self::default();
        for (name, encoded) in table.libraries().filter_map(|(name, encoded)| Some((name, encoded?))) {
            let is_same = |old: &Arc<[u8]>| Arc::ptr_eq(old, encoded) || old == encoded;
            let known = self.libraries.get(name).filter(|library| is_same(library.encoded())).cloned();
            let Some(library) = known.or_else(|| FunctionLibrary::decode(encoded).map(Arc::new)) else {
                tracing::error!(library = %name.escape_ascii(), "a function library cannot be read: load it again");
                continue;
            };
            for (function, script) in library.functions() {
                let name = function.name().as_bytes().to_ascii_lowercase();
                catalog.memory_bytes += FUNCTION_BYTES + 2 * name.len() + function.description().map_or(0, <[u8]>::len);
                catalog.functions.entry(name).or_insert_with(|| Arc::clone(script));
            }
            catalog.memory_bytes += encoded.len();
            catalog.libraries.insert(Arc::clone(name), library);
        }
        catalog
    }

    pub(crate) fn function(&self, name: &[u8]) -> Option<&Arc<Script>> {
        let name: SmallVec<[u8; 64]> = name.iter().map(u8::to_ascii_lowercase).collect();
        self.functions.get(&name[..])
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// The reply to FUNCTION DUMP.
    pub(crate) fn dump(&self) -> Vec<u8> {
        annulus_rdb::dump_libraries(self.libraries.values().map(|library| library.source()))
    }
}
