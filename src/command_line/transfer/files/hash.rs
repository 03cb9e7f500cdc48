//! Replays the commands on hashes. A server logs a field's expiry in Unix milliseconds, and HDEL when it has passed.

use super::database::{Data, Database, edit, pairs, unsigned};
use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::commands::elements::is;

#[derive(Clone, Default)]
pub(super) struct Field {
    pub(super) value: Vec<u8>,
    pub(super) expires_ms: Option<u64>,
}

/// `rest` is the arguments after the key, which the caller deletes if it is left empty.
pub(super) fn write(database: &mut Database, name: &str, key: &[u8], rest: Args<'_>) -> Option<()> {
    let fields = edit!(database, key, Hash);
    match (name, rest) {
        ("HSETNX", [field, _]) if fields.contains_key(*field) => {}
        ("HSET" | "HMSET" | "HSETNX", _) => {
            for [field, value] in pairs(rest)? {
                fields.insert(field.to_vec(), Field { value: value.to_vec(), expires_ms: None });
            }
        }
        ("HDEL", names) | ("HGETDEL", [_, _, names @ ..]) => names.iter().for_each(|field| _ = fields.remove(*field)),
        ("HINCRBY", [field, step]) => {
            let old = fields.get(*field).map_or(Some(0), |old| parse_integer(&old.value))?;
            fields.entry(field.to_vec()).or_default().value = old.checked_add(parse_integer(step)?)?.to_string().into();
        }
        ("HSETEX", _) => {
            let (mut options, entries) = split_fields(rest, 2)?;
            options.retain(|option| !["FNX", "FXX", "NX", "XX"].iter().any(|name| is(option, name)));
            for [name, value] in pairs(entries)? {
                let field = fields.entry(name.to_vec()).or_default();
                field.value = value.to_vec();
                field.expires_ms = match options[..] {
                    [] => None,
                    [option] if is(option, "KEEPTTL") => field.expires_ms,
                    [option, at_ms] if is(option, "PXAT") => Some(unsigned(at_ms)? as u64),
                    _ => return None,
                };
            }
        }
        ("HPEXPIREAT" | "HPERSIST", _) => {
            let (options, names) = split_fields(rest, 1)?;
            for name in names {
                if let Some(field) = fields.get_mut(*name) {
                    field.expires_ms = new_expiry(field.expires_ms, &options)?;
                }
            }
        }
        _ => return None,
    }
    Some(())
}

/// The words around `FIELDS count ...`, and those that it counts.
fn split_fields<'a>(words: Args<'a>, words_per_field: usize) -> Option<(Vec<&'a [u8]>, Args<'a>)> {
    let (before, after) = words.split_at(words.iter().position(|word| is(word, "FIELDS"))?);
    let (fields, after) = after.get(2..)?.split_at_checked(unsigned(after[1])?.checked_mul(words_per_field)?)?;
    Some(([before, after].concat(), fields))
}

/// `options` is a time and its conditions, or empty for HPERSIST.
fn new_expiry(old: Option<u64>, options: Args<'_>) -> Option<Option<u64>> {
    let [new, conditions @ ..] = options else { return Some(None) };
    let new = unsigned(new)? as u64;
    for condition in conditions {
        let holds = match &condition.to_ascii_uppercase()[..] {
            b"NX" => old.is_none(),
            b"XX" => old.is_some(),
            b"GT" => old.is_some_and(|old| new > old),
            b"LT" => old.is_none_or(|old| new < old),
            _ => return None,
        };
        if !holds {
            return Some(old);
        }
    }
    Some(Some(new))
}
