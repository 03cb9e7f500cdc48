//! Finds the function libraries for which Redis or Valkey would refuse a whole exported file.

use std::collections::BTreeMap;

use annulus_rdb::Family;
use annulus_script::Interpreter;

use super::libraries::Libraries;
use crate::commands::data::functions::LibraryLoader;

/// The names that a library's body finds in a node and in Valkey, but not in Redis.
const VALKEY_NAMES: [&str; 3] = ["server", "SERVER_NAME", "VALKEY_VERSION"];

/// Misspells Valkey's names wherever they occur. The library's own variables and texts all change alike, so it then fails
/// to load only if its body uses one of those names.
fn without_valkey_names(source: &[u8]) -> Vec<u8> {
    let mut changed = source.to_vec();
    for name in VALKEY_NAMES {
        for (at, window) in source.windows(name.len()).enumerate() {
            if window == name.as_bytes() {
                changed[at + 1] = b'_';
            }
        }
    }
    changed
}

/// Returns a sentence for each obstacle.
pub(super) fn of_libraries(libraries: &Libraries, family: Family) -> Vec<String> {
    let mut interpreter = Interpreter::default();
    let mut obstacles = Vec::new();
    // Concurrent loads can give two libraries the same function.
    let mut owners = BTreeMap::new();
    for (name, source) in libraries {
        let name = name.escape_ascii().to_string();
        let library = match LibraryLoader::begin().load(&mut interpreter, source) {
            Ok(library) => library,
            Err(error) => {
                obstacles.push(format!("the library {name} does not load: {error}"));
                continue;
            }
        };
        if family == Family::Redis
            && LibraryLoader::begin().load(&mut interpreter, &without_valkey_names(source)).is_err()
        {
            obstacles.push(format!(
                "the library {name} uses `server`, `SERVER_NAME` or `VALKEY_VERSION`, which only Valkey has; write `redis` \
                 instead, or export `--for valkey`"
            ));
        }
        for (function, _) in library.functions() {
            if let Some(other) = owners.insert(function.name().to_ascii_lowercase(), name.clone()) {
                obstacles.push(format!("the libraries {other} and {name} both have the function {}", function.name()));
            }
        }
    }
    obstacles
}

/// A report's lines about obstacles, each after a line break.
pub(super) fn report(obstacles: &[String], family: Family) -> String {
    if obstacles.is_empty() {
        return String::new();
    }
    let server = if family == Family::Redis { "Redis" } else { "Valkey" };
    format!(
        "\nwarning: {server} will refuse the whole file; `--match '?*'` exports the keys without libraries:\n  {}",
        obstacles.join("\n  ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn obstacles(bodies: &[&str], family: Family) -> Vec<String> {
        let library =
            |(name, body)| (format!("l{name}").into_bytes(), format!("#!lua name=l{name}\n{body}").into_bytes());
        of_libraries(&bodies.iter().enumerate().map(library).collect(), family)
    }

    #[test]
    fn only_a_body_that_needs_valkeys_names_stops_redis() {
        for (body, count) in [
            ("server.register_function('f', function() end)", 1),
            ("local name = redis.SERVER_NAME redis.register_function('f', function() end)", 1),
            ("local number = redis['VALKEY_VERSION_NUM'] redis.register_function('f', function() end)", 1),
            ("local server = redis server.register_function('observer', function() end) -- server", 0),
            ("redis.register_function('server', function() return server.call('PING') end)", 0),
        ] {
            assert_eq!(obstacles(&[body], Family::Redis).len(), count, "{body}");
            assert_eq!(obstacles(&[body], Family::Valkey), [""; 0], "{body}");
        }
    }

    #[test]
    fn a_function_in_two_libraries_stops_both_servers() {
        let bodies = ["redis.register_function('f', function() end)", "redis.register_function('F', function() end)"];
        for family in [Family::Redis, Family::Valkey] {
            assert_eq!(obstacles(&bodies, family), ["the libraries l0 and l1 both have the function F"]);
        }
    }
}
