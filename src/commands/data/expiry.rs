//! Key expiry: the EXPIRE and TTL families, and the parsing of expiry arguments.
//!
//! Instants are Unix milliseconds; 0 means never. An expired key counts as absent everywhere.

use crate::commands::call::{Call, Stop};
use crate::commands::data::parse_integer;
use crate::commands::table::Access::{Expiry, Read};
use crate::commands::table::access::{ACCESS, RO, RW, UPDATE};
use crate::commands::table::{Row, rows};
use crate::commands::{Args, keys};

pub(super) const CHANGES_BY_ITSELF: &[&str] = &["nondeterministic_output"];

pub(crate) static ROWS: &[Row] = rows! { Generic:
    "expire" -3 (1 1 1) [WRITE FAST] "1.0.0"
        => data(expire, Expiry, "key seconds [NX | XX | GT | LT]",
            "O(1)",
            "Sets the expiry of a key in seconds from now.")
        .access(RW | UPDATE);
    "pexpire" -3 (1 1 1) [WRITE FAST] "2.6.0"
        => data(pexpire, Expiry, "key milliseconds [NX | XX | GT | LT]", "O(1)",
            "Sets the expiry of a key in milliseconds from now.")
        .access(RW | UPDATE);
    "expireat" -3 (1 1 1) [WRITE FAST] "1.2.0"
        => data(expireat, Expiry, "key unix-time-seconds [NX | XX | GT | LT]", "O(1)",
            "Sets the expiry of a key as Unix time in seconds.")
        .access(RW | UPDATE);
    "pexpireat" -3 (1 1 1) [WRITE FAST] "2.6.0"
        => data(pexpireat, Expiry, "key unix-time-milliseconds [NX | XX | GT | LT]", "O(1)",
            "Sets the expiry of a key as Unix time in milliseconds.")
        .access(RW | UPDATE);
    "ttl" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => data(ttl, Read, "key", "O(1)", "Returns the seconds until a key expires.")
        .access(RO | ACCESS).tips(CHANGES_BY_ITSELF);
    "pttl" 2 (1 1 1) [READONLY FAST] "2.6.0"
        => data(pttl, Read, "key", "O(1)", "Returns the milliseconds until a key expires.")
        .access(RO | ACCESS).tips(CHANGES_BY_ITSELF);
    "expiretime" 2 (1 1 1) [READONLY FAST] "7.0.0"
        => data(expiretime, Read, "key", "O(1)", "Returns the Unix time in seconds at which a key expires.")
        .access(RO | ACCESS);
    "pexpiretime" 2 (1 1 1) [READONLY FAST] "7.0.0"
        => data(pexpiretime, Read, "key", "O(1)", "Returns the Unix time in milliseconds at which a key expires.")
        .access(RO | ACCESS);
    "persist" 2 (1 1 1) [WRITE FAST] "2.2.0"
        => data(persist, Expiry, "key", "O(1)", "Removes the expiry of a key.")
        .access(RW | UPDATE);
};

/// The unit of an expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// The origin of an expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum From {
    /// The wall clock of the current event-loop iteration.
    Now,
    /// The Unix epoch.
    Epoch,
}

/// The largest instant that is stored.
const INSTANT_MAX: i64 = i64::MAX;

/// The instant that a number means, in Unix milliseconds, perhaps in the past; `None` when it overflows.
pub fn instant(number: i64, unit: Unit, from: From, now_ms: u64) -> Option<i64> {
    let milliseconds = match unit {
        Unit::Seconds => number.checked_mul(1000)?,
        Unit::Milliseconds => number,
    };
    match from {
        From::Now => milliseconds.checked_add(i64::try_from(now_ms).unwrap_or(INSTANT_MAX)),
        From::Epoch => Some(milliseconds),
    }
}

/// Parses the expiry of SET and similar commands. It must be positive and must not overflow. The error is the reply.
pub fn parse_expiry(argument: &[u8], unit: Unit, from: From, now_ms: u64, command: &str) -> Result<u64, String> {
    let Some(number) = parse_integer(argument) else {
        return Err("ERR value is not an integer or out of range".to_owned());
    };
    let instant = if number > 0 { instant(number, unit, from, now_ms) } else { None };
    match instant.and_then(|instant| u64::try_from(instant).ok()) {
        Some(instant) => Ok(instant),
        None => Err(format!("ERR invalid expire time in '{command}' command")),
    }
}

/// The conditions of EXPIRE.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    /// NX: only a key without expiry.
    without: bool,
    /// XX: only a key with one.
    with: bool,
    /// GT: only to a later instant; a key without expiry has the latest.
    later: bool,
    /// LT: only to an earlier instant.
    earlier: bool,
}

impl Conditions {
    /// Parses the options after the number. The error is the reply.
    pub(super) fn parse(options: Args<'_>) -> Result<Self, String> {
        let mut conditions = Self::default();
        for option in options {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => conditions.without = true,
                b"XX" => conditions.with = true,
                b"GT" => conditions.later = true,
                b"LT" => conditions.earlier = true,
                _ => return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(option))),
            }
        }
        if conditions.without && (conditions.with || conditions.later || conditions.earlier) {
            return Err("ERR NX and XX, GT or LT options at the same time are not compatible".to_owned());
        }
        if conditions.later && conditions.earlier {
            return Err("ERR GT and LT options at the same time are not compatible".to_owned());
        }
        Ok(conditions)
    }

    /// Whether a key that expires at `current` (0 = never) may be given `wanted`.
    pub(super) fn allow(self, current: u64, wanted: i64) -> bool {
        let current = (current != 0).then(|| i64::try_from(current).unwrap_or(INSTANT_MAX));
        if (self.without && current.is_some()) || (self.with && current.is_none()) {
            return false;
        }
        if self.later && current.is_none_or(|current| wanted <= current) {
            return false;
        }
        !(self.earlier && current.is_some_and(|current| wanted >= current))
    }
}

fn expire(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Seconds, From::Now)
}

fn pexpire(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Milliseconds, From::Now)
}

fn expireat(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Seconds, From::Epoch)
}

fn pexpireat(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Milliseconds, From::Epoch)
}

fn set_expiry(call: &mut Call<'_>, unit: Unit, from: From) -> Result<(), Stop> {
    let conditions = Conditions::parse(&call.args[3..])?;
    let wanted = instant(call.integer(2)?, unit, from, call.scope.now_ms)
        .ok_or_else(|| format!("ERR invalid expire time in '{}' command", call.row.name))?;
    // Every instant in the past deletes the key, but 0 would mean never.
    let expires_at_ms = u64::try_from(wanted).unwrap_or(0).max(1);
    if expires_at_ms <= call.scope.now_ms && conditions == Conditions::default() {
        return keys::del(call);
    }
    let is_allowed = call.key.key_expiry()?.is_some_and(|old_ms| conditions.allow(old_ms, wanted));
    if is_allowed {
        call.key.set_key_expiry(expires_at_ms)?;
    }
    call.reply.integer(is_allowed)
}

fn ttl(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Seconds, From::Now)
}

fn pttl(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Milliseconds, From::Now)
}

fn expiretime(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Seconds, From::Epoch)
}

fn pexpiretime(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Milliseconds, From::Epoch)
}

/// Replies with −2 for a missing key, and −1 for a key without expiry.
fn get_expiry(call: &mut Call<'_>, unit: Unit, from: From) -> Result<(), Stop> {
    let Some(expires_at_ms) = call.key.key_expiry()? else { return call.reply.integer(-2) };
    let milliseconds = match (expires_at_ms, from) {
        (0, _) => return call.reply.integer(-1),
        (at, From::Epoch) => at,
        (at, From::Now) => at.saturating_sub(call.scope.now_ms),
    };
    call.reply.integer(match unit {
        Unit::Milliseconds => milliseconds,
        // To the nearest second, as in Redis.
        Unit::Seconds => milliseconds.saturating_add(500) / 1000,
    })
}

fn persist(call: &mut Call<'_>) -> Result<(), Stop> {
    let has_expiry = call.key.key_expiry()?.is_some_and(|old_ms| old_ms != 0);
    if has_expiry {
        call.key.set_key_expiry(0)?;
    }
    call.reply.integer(has_expiry)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    #[test]
    fn instants() {
        let cases = [
            (10, Unit::Seconds, From::Now, Some(1_700_000_010_000)),
            (10, Unit::Milliseconds, From::Now, Some(1_700_000_000_010)),
            (-1, Unit::Seconds, From::Now, Some(1_699_999_999_000)),
            (1_800_000_000, Unit::Seconds, From::Epoch, Some(1_800_000_000_000)),
            (5, Unit::Milliseconds, From::Epoch, Some(5)),
            (i64::MAX / 1000 + 1, Unit::Seconds, From::Epoch, None),
            (i64::MIN / 1000 - 1, Unit::Seconds, From::Epoch, None),
            (i64::MAX, Unit::Milliseconds, From::Now, None),
            (i64::MAX, Unit::Milliseconds, From::Epoch, Some(i64::MAX)),
        ];
        for (number, unit, from, expected) in cases {
            assert_eq!(instant(number, unit, from, NOW), expected, "{number} {unit:?} {from:?}");
        }
    }

    #[test]
    fn expiries_of_set() {
        let parse = |text: &[u8]| parse_expiry(text, Unit::Seconds, From::Now, NOW, "set");
        assert_eq!(parse(b"10"), Ok(1_700_000_010_000));
        for bad in [&b"0"[..], b"-5", b"9223372036854775807"] {
            assert_eq!(parse(bad), Err("ERR invalid expire time in 'set' command".to_owned()));
        }
        assert_eq!(parse(b"ten"), Err("ERR value is not an integer or out of range".to_owned()));
    }

    #[test]
    fn conditions_are_read_and_contradict() {
        assert_eq!(Conditions::parse(&[]), Ok(Conditions::default()));
        let both = Conditions::parse(&[b"xx", b"gt"]).unwrap();
        assert!(both.with && both.later && !both.without && !both.earlier);
        assert_eq!(Conditions::parse(&[b"AB"]), Err("ERR Unsupported option AB".to_owned()));
        for options in [[&b"NX"[..], b"XX"], [b"NX", b"GT"], [b"LT", b"NX"]] {
            assert!(Conditions::parse(&options).unwrap_err().starts_with("ERR NX and XX, GT or LT"));
        }
        assert!(Conditions::parse(&[b"GT", b"LT"]).unwrap_err().starts_with("ERR GT and LT"));
    }

    #[test]
    fn conditions_decide() {
        // (options, current, wanted 100 is allowed)
        let cases: [(&[&[u8]], u64, bool); 13] = [
            (&[], 0, true),
            (&[], 50, true),
            (&[b"NX"], 0, true),
            (&[b"NX"], 50, false),
            (&[b"XX"], 0, false),
            (&[b"XX"], 50, true),
            (&[b"GT"], 0, false),
            (&[b"GT"], 50, true),
            (&[b"GT"], 100, false),
            (&[b"LT"], 0, true),
            (&[b"LT"], 150, true),
            (&[b"LT"], 100, false),
            (&[b"XX", b"LT"], 0, false),
        ];
        for (options, current, expected) in cases {
            assert_eq!(Conditions::parse(options).unwrap().allow(current, 100), expected, "{options:?} {current}");
        }
    }
}
