//! Parses values from text: sizes, durations, addresses, names. Pure except for resolving host names and relative
//! paths.
//!
//! Errors are sentences about the value; the caller adds the key and its origin.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::limits::ConfigLimits;
use super::runtime::{CommandOrder, LogLevel, OutputLimit, SentinelMaster, TransactionMode};
use super::source::Raw;
use super::{Announce, Durability, WhenCutOff};

/// Parses a leading number with at most nine decimals. Returns its digits, their divisor, and the rest in lower case.
fn decimal(text: &str) -> Option<(u128, u128, String)> {
    let text = text.trim();
    let end = text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
    let (whole, decimals) = text[..end].split_once('.').unwrap_or((&text[..end], ""));
    if whole.is_empty() || decimals.len() > 9 || text[..end].ends_with('.') {
        return None;
    }
    let number = format!("{whole}{decimals}").parse().ok()?;
    Some((number, 10_u128.pow(u32::try_from(decimals.len()).ok()?), text[end..].trim().to_lowercase()))
}

/// A size: a plain number of bytes, or with a suffix `k`, `kb`, `ki`, `kib`, `m` … `t` (all powers of 1024).
pub(super) fn bytes(raw: &Raw) -> Result<u64, String> {
    let text = raw.text()?;
    let of_units = || {
        let (number, scale, unit) = decimal(&text)?;
        u64::try_from(number.checked_mul(unit_bytes(&unit)?.into())? / scale).ok()
    };
    of_units().ok_or_else(|| format!("`{text}` is not a size; write for example 64mb, 1.5gb or 1048576"))
}

/// The number of bytes that `text` names, `None` when it names none or overflows. No decimals: Redis takes none in
/// CONFIG SET.
pub(super) fn bytes_text(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let number: u64 = text[..digits].parse().ok()?;
    number.checked_mul(unit_bytes(&text[digits..].trim_start().to_ascii_lowercase())?)
}

fn unit_bytes(unit: &str) -> Option<u64> {
    Some(match unit {
        "" | "b" => 1,
        "k" | "kb" | "ki" | "kib" => 1 << 10,
        "m" | "mb" | "mi" | "mib" => 1 << 20,
        "g" | "gb" | "gi" | "gib" => 1 << 30,
        "t" | "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    })
}

/// A size in the largest unit that gives it exactly; [`bytes_text`] reads it back.
pub(super) fn format_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let exact = units.iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    exact.map_or_else(|| format!("{bytes}B"), |(shift, suffix)| format!("{}{suffix}", bytes >> shift))
}

/// A duration with its unit: `250us`, `100ms`, `0.5s`, `5min`, `1h`, `1d`.
pub(super) fn duration(raw: &Raw) -> Result<Duration, String> {
    let text = raw.text()?;
    let of_units = || {
        let (number, scale, unit) = decimal(&text)?;
        let nanos: u128 = match unit.as_str() {
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" | "sec" | "second" | "seconds" => 1_000_000_000,
            "m" | "min" | "minute" | "minutes" => 60_000_000_000,
            "h" | "hour" | "hours" => 3_600_000_000_000,
            "d" | "day" | "days" => 86_400_000_000_000,
            _ => return None,
        };
        u64::try_from(number.checked_mul(nanos)? / scale).ok().map(Duration::from_nanos)
    };
    of_units().ok_or_else(|| {
        format!("`{text}` is not a duration; write a number and us, ms, s, min, h or d, for example 100ms")
    })
}

/// Like [`duration`], for a command's argument.
pub(crate) fn duration_of_text(text: &str) -> Result<Duration, String> {
    duration(&Raw::Text(text.to_owned()))
}

/// A duration in the form that [`duration`] reads.
pub(crate) fn format_duration(duration: Duration) -> String {
    let micros = duration.as_micros();
    match micros {
        _ if micros.is_multiple_of(1_000_000) => format!("{}s", micros / 1_000_000),
        _ if micros.is_multiple_of(1000) => format!("{}ms", micros / 1000),
        _ => format!("{micros}us"),
    }
}

/// Like [`format_duration`], in days, hours or minutes where it has a whole number of them.
pub(crate) fn format_long_duration(duration: Duration) -> String {
    let (micros, units) = (duration.as_micros(), [(86_400_000_000, "d"), (3_600_000_000, "h"), (60_000_000, "min")]);
    match units.into_iter().find(|(unit_us, _)| micros.is_multiple_of(*unit_us)) {
        Some((unit_us, unit)) => format!("{}{unit}", micros / unit_us),
        None => format_duration(duration),
    }
}

/// A duration, or 0 for never.
fn duration_or_zero(raw: &Raw) -> Result<Duration, String> {
    if raw.text()?.trim() == "0" { Ok(Duration::ZERO) } else { duration(raw) }
}

pub(super) fn coalesce_requests(raw: &Raw) -> Result<Duration, String> {
    let (delay, most) = (duration_or_zero(raw)?, ConfigLimits::COALESCE_MAX);
    if delay <= most {
        Ok(delay)
    } else {
        Err(format!("{delay:?} is more than {most:?}; write for example 100us, or 0"))
    }
}

pub(super) fn time_slice(raw: &Raw) -> Result<Duration, String> {
    let slice = duration_or_zero(raw)?;
    let least = ConfigLimits::TIME_SLICE_MIN;
    let most = ConfigLimits::TIME_SLICE_MAX;
    if (least..=most).contains(&slice) {
        Ok(slice)
    } else {
        Err(format!("{slice:?} is outside {least:?} to {most:?}; write for example 2ms"))
    }
}

pub(super) fn shed_after(raw: &Raw) -> Result<Duration, String> {
    let limit = duration_or_zero(raw)?;
    let (least, most) = (ConfigLimits::SHED_AFTER_MIN, ConfigLimits::SHED_AFTER_MAX);
    match limit.is_zero() || (least..=most).contains(&limit) {
        true => Ok(limit),
        false => Err(format!("{limit:?} is outside {least:?} to {most:?}; 0 turns shedding off")),
    }
}

/// A duration in the form that [`duration_or_zero`] reads.
pub(super) fn format_duration_or_zero(limit: Duration) -> String {
    if limit.is_zero() { "0".to_owned() } else { format_duration(limit) }
}

/// A whole number from 0 to 4294967295.
pub(super) fn count(raw: &Raw) -> Result<u32, String> {
    let text = raw.text()?;
    text.parse().map_err(|_| format!("`{text}` is not a whole number from 0 to {}", u32::MAX))
}

/// A port that can be connected to.
pub(super) fn port(raw: &Raw) -> Result<u16, String> {
    let text = raw.text()?;
    let port = text.trim().parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| format!("`{text}` is no port: a number from 1 to 65535"))
}

/// A whole number with sign.
pub(super) fn integer(raw: &Raw) -> Result<i64, String> {
    let text = raw.text()?;
    text.parse().map_err(|_| format!("`{text}` is not a whole number"))
}

/// A boolean: true, false, yes, no, on or off.
pub(super) fn boolean(raw: &Raw) -> Result<bool, String> {
    if let Raw::Boolean(value) = raw {
        return Ok(*value);
    }
    let text = raw.text()?;
    match text.trim().to_lowercase().as_str() {
        "yes" | "true" | "on" => Ok(true),
        "no" | "false" | "off" => Ok(false),
        _ => Err(format!("`{text}` is not true or false")),
    }
}

pub(super) const UNRESOLVED: &str = "does not resolve";

/// HOST:PORT, where the host is an address or a name that resolves. The first address that is local to this machine
/// wins.
pub(super) fn address(raw: &Raw) -> Result<SocketAddr, String> {
    let text = raw.text()?;
    let refusal = |why: &str| format!("`{text}` is not HOST:PORT, for example 127.0.0.1:7379 or [::1]:7379{why}");
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(refusal(""));
    };
    let port: u16 = port.parse().map_err(|_| refusal(": the port is a number from 1 to 65535"))?;
    if port == 0 {
        return Err(refusal(": port 0 would leave the ports of the cores undetermined"));
    }
    if host.is_empty() {
        return Err(refusal(": the host is missing; 0.0.0.0 means every address"));
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(address);
    }
    let is_name =
        host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) && host.contains(char::is_alphabetic);
    let addresses = text.to_socket_addrs().map_err(|error| match is_name {
        true => format!("the name `{host}` {UNRESOLVED}: {error}"),
        false => refusal(&format!(": {error}")),
    })?;
    let preferred = addresses
        .min_by_key(|address| UdpSocket::bind((address.ip(), 0)).is_err())
        .ok_or_else(|| refusal(": the name has no address"))?;
    assert_eq!(preferred.port(), port);
    Ok(preferred)
}

/// HOST:PORT, or `off`.
pub(super) fn address_or_off(raw: &Raw) -> Result<Option<SocketAddr>, String> {
    match raw {
        Raw::Text(text) if text == "off" => Ok(None),
        _ => address(raw).map(Some).map_err(|text| format!("{text}, or off")),
    }
}

/// A host name or address that clients can be given.
pub(super) fn host(raw: &Raw) -> Result<String, String> {
    let text = raw.text()?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':');
    if text.is_empty() || text.len() > 253 || !text.bytes().all(plain) {
        return Err(format!("`{text}` is not a host name or address"));
    }
    if text.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_unspecified()) {
        return Err(format!("`{text}` is a wildcard: clients could not connect to it"));
    }
    Ok(text)
}

/// A host whose port another setting gives. Only an IPv6 address has colons.
pub(super) fn host_without_port(raw: &Raw) -> Result<String, String> {
    let host = host(raw)?;
    if host.contains(':') && host.parse::<std::net::Ipv6Addr>().is_err() {
        return Err(format!(
            "`{host}` has a port: give that with `announce-port`, or with `peer-announce` for other nodes"
        ));
    }
    Ok(host)
}

/// A path, made absolute.
pub(super) fn path(raw: &Raw) -> Result<PathBuf, String> {
    absolute(&raw.text()?)
}

/// Makes a path absolute without touching the file system. `~` is expanded here, because the shell does not expand it
/// in a file or in quotes.
pub(super) fn absolute(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() || text.contains('\0') {
        return Err("the path is empty or holds a zero byte".to_owned());
    }
    if let Some(rest) = text.strip_prefix('~') {
        let home = std::env::home_dir().filter(|home| home.is_absolute());
        return match (rest.strip_prefix('/'), home) {
            (Some(below), Some(home)) => Ok(home.join(below.trim_start_matches('/'))),
            (None, Some(home)) if rest.is_empty() => Ok(home),
            (None, _) if !rest.is_empty() => Err(format!("`{text}`: write the other user's directory in full")),
            _ => Err(format!("`{text}`: HOME is not set; write the directory in full")),
        };
    }
    std::path::absolute(Path::new(text)).map_err(|error| format!("`{text}` cannot be made absolute: {error}"))
}

/// sync, interval or memory.
pub(super) fn durability(raw: &Raw) -> Result<Durability, String> {
    one_of(raw, &[Durability::Sync, Durability::Interval, Durability::Memory], Durability::name)
}

/// core, node or off.
pub(super) fn announce(raw: &Raw) -> Result<Announce, String> {
    one_of(raw, &[Announce::Core, Announce::Node, Announce::Off], Announce::name)
}

/// refuse or serve.
pub(super) fn when_cut_off(raw: &Raw) -> Result<WhenCutOff, String> {
    one_of(raw, &[WhenCutOff::Refuse, WhenCutOff::Serve], WhenCutOff::name)
}

/// key or strict.
pub(super) fn command_order(raw: &Raw) -> Result<CommandOrder, String> {
    one_of(raw, &CommandOrder::ALL, CommandOrder::name)
}

/// auto, strict or per-key.
pub(super) fn transactions(raw: &Raw) -> Result<TransactionMode, String> {
    one_of(raw, &TransactionMode::ALL, TransactionMode::name)
}

/// any, zone or self.
pub(super) fn sentinel_master(raw: &Raw) -> Result<SentinelMaster, String> {
    one_of(raw, &SentinelMaster::ALL, SentinelMaster::name)
}

/// error, warn, info, debug or trace.
pub(super) fn log_level(raw: &Raw) -> Result<LogLevel, String> {
    if raw.text()?.trim().eq_ignore_ascii_case("warning") {
        return Ok(LogLevel::Warn);
    }
    one_of(raw, &LogLevel::ALL, LogLevel::name)
}

/// `HARD`, or `HARD SOFT SECONDS`: sizes and a number of seconds.
pub(super) fn output_limit(raw: &Raw) -> Result<OutputLimit, String> {
    let text = raw.text()?;
    OutputLimit::parse(&text).ok_or_else(|| format!("`{text}` is not HARD SOFT SECONDS, for example 256mb 64mb 60"))
}

pub(super) fn one_of<T: Copy>(raw: &Raw, values: &[T], name: impl Fn(T) -> &'static str) -> Result<T, String> {
    let text = raw.text()?;
    let wanted = text.trim().to_lowercase();
    let found = values.iter().copied().find(|value| name(*value) == wanted);
    let names: Vec<&str> = values.iter().map(|value| name(*value)).collect();
    found.ok_or_else(|| format!("`{text}` is not one of {}", names.join(", ")))
}
