//! Shows sizes, times and members as people read them. A field's name tells its unit. JSON keeps the exact values.

use std::time::{Duration, UNIX_EPOCH};

use super::Value;
use super::members::Member;

/// The fields that name members by their ids.
const MEMBER_FIELDS: [&str; 7] = ["node", "nodes", "target", "hint_for", "first_owner", "from", "to"];
/// The last second that RFC 3339 can show.
const LAST_UNIX_MS: u64 = 253_402_300_799_000;

/// A field's name without a unit of time, because its values show their own.
pub(super) fn heading(field: &str) -> String {
    let shortened = ["_unix_ms", "_us", "_ms", "_s", "_seconds"].into_iter().find_map(|unit| field.strip_suffix(unit));
    match field {
        "unix_ms" => "time".to_owned(),
        "seconds" => field.to_owned(),
        _ => shortened.unwrap_or(field).replace("seconds", "time"),
    }
}

/// The text of a field's value.
pub(super) fn cell(field: &str, value: &Value) -> String {
    let Value::Integer(signed) = value else { return value.shown() };
    let number = signed.unsigned_abs();
    let has = |word| field.split('_').any(|part| part == word);
    let text = if field.ends_with("unix_ms") {
        time(number)
    } else if field == "bytes_per_second" {
        bytes(number) + "/s"
    } else if has("bytes") {
        bytes(number)
    } else if field.ends_with("_us") {
        duration(number)
    } else if field.ends_with("_ms") && number < 60_000 {
        duration(number * 1000)
    } else if field.ends_with("_ms") {
        seconds(number / 1000)
    } else if field.ends_with("_s") || has("seconds") {
        seconds(number)
    } else {
        number.to_string()
    };
    if *signed < 0 { format!("-{text}") } else { text }
}

fn time(unix_ms: u64) -> String {
    match unix_ms {
        0 => "-".to_owned(),
        1..=LAST_UNIX_MS => humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms)).to_string(),
        _ => unix_ms.to_string(),
    }
}

/// The two largest units of a duration.
fn seconds(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}min{}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{}min", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

pub(super) fn count(number: u64) -> String {
    scaled(number, 1000, &["", "k", "M", "G"])
}

pub(super) fn duration(microseconds: u64) -> String {
    scaled(microseconds, 1000, &["µs", "ms", "s"])
}

pub(super) fn bytes(number: u64) -> String {
    scaled(number, 1024, &["B", "KiB", "MiB", "GiB", "TiB"])
}

fn scaled(number: u64, step: u64, units: &[&str]) -> String {
    let power = number.checked_ilog(step).unwrap_or(0).min(units.len() as u32 - 1);
    let value = number as f64 / step.pow(power) as f64;
    format!("{value:.*}{}", usize::from(power > 0 && value < 100.0), units[power as usize])
}

/// Whether a map has a field that names a member, and none with that member's address.
fn lacks_address(fields: &[(String, Value)]) -> bool {
    fields.iter().all(|(name, _)| name != "address")
        && fields.iter().any(|(name, value)| MEMBER_FIELDS.contains(&name.as_str()) && matches!(value, Value::Text(_)))
}

/// Whether [`show_addresses`] has work to do.
pub(super) fn names_members(reply: &Value) -> bool {
    match reply {
        Value::List(items) => items.iter().any(names_members),
        Value::Map(fields) => lacks_address(fields) || fields.iter().any(|(_, value)| names_members(value)),
        _ => false,
    }
}

/// Replaces the ids of members by their addresses. The `reply` of a trace is a user's data.
pub(super) fn show_addresses(reply: &mut Value, members: &[Member]) {
    match reply {
        Value::List(items) => items.iter_mut().for_each(|item| show_addresses(item, members)),
        Value::Map(fields) => {
            let lacks_address = lacks_address(fields);
            for (name, value) in fields.iter_mut().filter(|(name, _)| name != "reply") {
                match value {
                    Value::Text(text) if lacks_address && MEMBER_FIELDS.contains(&name.as_str()) => {
                        for Member { node, address, .. } in members {
                            *text = text.replace(node, address.as_deref().unwrap_or(node));
                        }
                    }
                    nested => show_addresses(nested, members),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_has_the_unit_of_its_name() {
        for (field, number, text) in [
            ("keys", 1_234_567, "1234567"),
            ("per_second", 90, "90"),
            ("live_bytes", 1_572_864, "1.5MiB"),
            ("bytes_to_move", 12, "12B"),
            ("p99_us", 1500, "1.5ms"),
            ("clock_skew_ms", -250, "-250ms"),
            ("uptime_seconds", 90_061, "1d1h"),
            ("backup_age_s", 61, "1min1s"),
            ("oldest_unix_ms", 1_704_067_215_000, "2024-01-01T00:00:15.000Z"),
            ("expires_unix_ms", 0, "-"),
            ("expires_unix_ms", i64::MAX, "9223372036854775807"),
        ] {
            assert_eq!(cell(field, &Value::Integer(number)), text, "{field}");
        }
    }

    #[test]
    fn a_heading_has_no_unit_of_time() {
        let fields = ["p99_us", "oldest_unix_ms", "unix_ms", "uptime_seconds", "seconds_left", "per_second", "keys"];
        assert_eq!(fields.map(heading), ["p99", "oldest", "time", "uptime", "time_left", "per_second", "keys"]);
    }

    #[test]
    fn a_member_without_its_address_gets_it() {
        let member = Member { node: "00ab".to_owned(), address: Some("db1:7379".to_owned()), is_removed: false };
        let rows = "*2 %2 +target +00ab +key +00ab %2 +node +00ab +address +x ".replace(' ', "\r\n");
        let mut reply = Value::read(rows.as_bytes());
        assert!(names_members(&reply));
        show_addresses(&mut reply, &[member]);
        assert_eq!(reply.to_json(), r#"[{"target":"db1:7379","key":"00ab"},{"node":"00ab","address":"x"}]"#);
    }
}
