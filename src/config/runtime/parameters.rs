//! CONFIG GET and CONFIG SET: the parameters by their Redis names, each with its getter, and its setter or the reason
//! why it has none.
//!
//! This module is pure: [`set`] returns a new [`RuntimeConfig`] or an error text, all or nothing. The caller passes it
//! to the cores.

use annulus_object::Database;

use super::super::limits::ConfigLimits as Limits;
use super::super::source::Raw;
use super::super::{Announce, Config, Durability, MaxmemoryPolicy, Password, parse};
use super::{CommandOrder, LogLevel, OutputLimit, RuntimeConfig, SentinelMaster, TransactionMode};
use crate::config::EventClasses;

/// How a parameter can be changed.
#[derive(Clone, Copy)]
enum Change {
    /// At any time, by this function. Its error is Redis' text.
    Hot(fn(&mut RuntimeConfig, &str) -> Result<(), String>),
    /// Only to its current value. The text explains the alternative.
    Fixed(&'static str),
    /// Never while running.
    Immutable,
}

struct Parameter {
    name: &'static str,
    get: fn(&Config, &RuntimeConfig) -> String,
    change: Change,
}

const RESTART: &str = "is fixed while the node runs: change the configuration and restart";

const SAME_FILE: &str = "is fixed while the node runs: replace the file, which is then read again";

/// Every parameter, sorted by name.
const PARAMETERS: &[Parameter] = &[
    fixed("acl-pubsub-default", |_, _| "resetchannels".to_owned(), "is fixed: give a user `allchannels` instead"),
    hot(
        "acllog-max-len",
        |_, runtime| runtime.acl_log_entries_max.to_string(),
        |runtime, value| {
            read_count(value, 0, Limits::ACL_LOG_ENTRIES_MAX).map(|value| runtime.acl_log_entries_max = value)
        },
    ),
    fixed("announce", |config, _| config.announce.name().to_owned(), RESTART),
    fixed("announce-host", |config, _| config.announce_host.clone().unwrap_or_default(), RESTART),
    fixed("announce-port", |config, _| config.announce_port.map_or_else(String::new, |port| port.to_string()), RESTART),
    fixed(
        "appendfsync",
        |config, _| appendfsync(config).to_owned(),
        "follows `durability`, which is fixed while the node runs",
    ),
    fixed(
        "appendonly",
        |config, _| yes_no(config.durability != Durability::Memory),
        "follows `durability`, which is fixed while the node runs",
    ),
    fixed("backup-at", |config, _| config.backup.value("backup-at").unwrap_or_default(), RESTART),
    fixed("backup-every", |config, _| config.backup.value("backup-every").unwrap_or_default(), RESTART),
    fixed("backup-keep", |config, _| config.backup.value("backup-keep").unwrap_or_default(), RESTART),
    fixed("backup-rate", |config, _| config.backup.value("backup-rate").unwrap_or_default(), RESTART),
    fixed("backup-to", |config, _| config.backup.value("backup-to").unwrap_or_default(), RESTART),
    fixed("bind", |config, _| config.listen.ip().to_string(), RESTART),
    hot(
        "busy-reply-threshold",
        |_, runtime| runtime.script_ms_max.to_string(),
        |runtime, value| read_count(value, 1, Limits::SCRIPT_MS_MAX).map(|value| runtime.script_ms_max = value),
    ),
    fixed("cache", |config, _| config.cache_bytes.to_string(), RESTART),
    hot("client-output-buffer-limit", |_, runtime| output_limit_text(runtime), set_output_limit),
    immutable("cluster-enabled", |config, _| yes_no(config.announce != Announce::Off)),
    hot(
        "coalesce-requests",
        |_, runtime| parse::format_duration_or_zero(runtime.coalesce_requests),
        |runtime, value| {
            parse::coalesce_requests(&Raw::Text(value.to_owned())).map(|value| runtime.coalesce_requests = value)
        },
    ),
    hot("command-order", |_, runtime| runtime.command_order.name().to_owned(), set_command_order),
    immutable("databases", |_, _| Database::COUNT.to_string()),
    immutable("dir", |config, _| config.data.display().to_string()),
    fixed("durability", |config, _| config.durability.name().to_owned(), RESTART),
    fixed("hot-log-bytes", |config, _| config.hot_log_bytes.unwrap_or(0).to_string(), RESTART),
    fixed("interval", |config, _| parse::format_duration(config.interval), RESTART),
    immutable("io-threads", |config, _| config.core_count().to_string()),
    hot(
        "latency-tracking",
        |_, runtime| yes_no(runtime.latency_tracking),
        |runtime, value| read_yes_no(value).map(|value| runtime.latency_tracking = value),
    ),
    hot("loglevel", |_, runtime| runtime.log_level.redis_name().to_owned(), set_log_level),
    hot("maxclients", |_, runtime| runtime.maxclients.to_string(), set_maxclients),
    fixed(
        "maxmemory",
        |config, _| config.memory_limit_bytes.to_string(),
        "follows `memory-limit`, which is fixed while the node runs",
    ),
    fixed(
        "maxmemory-policy",
        |config, _| config.maxmemory_policy.effective().name().to_owned(),
        "is fixed while the node runs, and the same on every node: see `annulus help cache`",
    ),
    hot(
        EventClasses::SETTING,
        |_, runtime| runtime.event_classes.to_string(),
        |runtime, value| EventClasses::parse(value).map(|value| runtime.event_classes = value),
    ),
    hot(
        "page-size",
        |_, runtime| runtime.page_bytes.to_string(),
        |runtime, value| {
            read_memory(value, Limits::PAGE_BYTES_MIN, Limits::PAGE_BYTES_MAX).map(|value| runtime.page_bytes = value)
        },
    ),
    immutable("partitions", |config, _| config.partitions.to_string()),
    fixed("peer-encryption", |config, _| security(config, "peer-encryption"), RESTART),
    immutable("port", |config, _| config.listen.port().to_string()),
    hot(
        "proto-max-bulk-len",
        |_, runtime| runtime.bulk_bytes_max.to_string(),
        |runtime, value| {
            read_memory(value, Limits::BULK_BYTES_MIN, Limits::BULK_BYTES_MAX)
                .map(|value| runtime.bulk_bytes_max = value)
        },
    ),
    hot(
        "redo-log-size",
        |_, runtime| runtime.redo_log_bytes.to_string(),
        |runtime, value| read_memory(value, 0, Limits::REDO_LOG_BYTES_MAX).map(|value| runtime.redo_log_bytes = value),
    ),
    hot(
        "relaxed-commands",
        |_, runtime| yes_no(runtime.relaxed_commands),
        |runtime, value| read_yes_no(value).map(|value| runtime.relaxed_commands = value),
    ),
    hot("requirepass", |_, runtime| password_text(runtime), set_password),
    fixed("save", |_, _| String::new(), "there are no snapshots by time: the log itself is the data"),
    hot("sentinel-master", |_, runtime| runtime.sentinel_master.name().to_owned(), set_sentinel_master),
    hot(
        "shed-after",
        |_, runtime| parse::format_duration_or_zero(runtime.shed_after),
        |runtime, value| parse::shed_after(&Raw::Text(value.to_owned())).map(|value| runtime.shed_after = value),
    ),
    hot(
        "slowlog-log-slower-than",
        |_, runtime| runtime.slowlog_slower_than_us.to_string(),
        |runtime, value| read_integer(value, -1, i64::MAX).map(|value| runtime.slowlog_slower_than_us = value),
    ),
    hot(
        "slowlog-max-len",
        |_, runtime| runtime.slowlog_entries_max.to_string(),
        |runtime, value| {
            read_count(value, 0, Limits::SLOWLOG_ENTRIES_MAX).map(|value| runtime.slowlog_entries_max = value)
        },
    ),
    fixed("snapshot-root", |config, _| security(config, "snapshot-root"), RESTART),
    hot(
        "stream-node-max-entries",
        |_, runtime| runtime.stream_block_entries.to_string(),
        |runtime, value| read_count(value, 1, u32::MAX).map(|value| runtime.stream_block_entries = value),
    ),
    hot(
        "tcp-keepalive",
        |_, runtime| runtime.tcp_keepalive_s.to_string(),
        |runtime, value| read_count(value, 0, Limits::SECONDS_MAX).map(|value| runtime.tcp_keepalive_s = value),
    ),
    hot(
        "time-slice",
        |_, runtime| parse::format_duration_or_zero(runtime.time_slice),
        |runtime, value| parse::time_slice(&Raw::Text(value.to_owned())).map(|value| runtime.time_slice = value),
    ),
    hot(
        "timeout",
        |_, runtime| runtime.timeout_s.to_string(),
        |runtime, value| read_count(value, 0, Limits::SECONDS_MAX).map(|value| runtime.timeout_s = value),
    ),
    fixed("tls", |config, _| security(config, "tls"), RESTART),
    fixed("tls-auth-clients", |config, _| security(config, "tls-auth-clients"), RESTART),
    fixed("tls-ca-cert-file", |config, _| security(config, "tls-ca-cert-file"), SAME_FILE),
    fixed("tls-cert-file", |config, _| security(config, "tls-cert-file"), SAME_FILE),
    fixed("tls-key-file", |config, _| security(config, "tls-key-file"), SAME_FILE),
    hot(
        "tracking-table-max-keys",
        |_, runtime| runtime.tracked_keys_max.to_string(),
        |runtime, value| read_count(value, 0, u32::MAX).map(|value| runtime.tracked_keys_max = value),
    ),
    hot("transactions", |_, runtime| runtime.transactions.name().to_owned(), set_transactions),
];

type Get = fn(&Config, &RuntimeConfig) -> String;

const fn hot(name: &'static str, get: Get, set: fn(&mut RuntimeConfig, &str) -> Result<(), String>) -> Parameter {
    Parameter { name, get, change: Change::Hot(set) }
}

const fn fixed(name: &'static str, get: Get, why: &'static str) -> Parameter {
    Parameter { name, get, change: Change::Fixed(why) }
}

const fn immutable(name: &'static str, get: Get) -> Parameter {
    Parameter { name, get, change: Change::Immutable }
}

/// The parameters whose lower-case names `matches`, as (name, value), sorted by name. CONFIG GET passes a function that
/// tries every pattern it was given.
pub fn get(
    config: &Config,
    runtime: &RuntimeConfig,
    matches: impl Fn(&'static str) -> bool,
) -> Vec<(&'static str, String)> {
    let chosen = PARAMETERS.iter().filter(|parameter| matches(parameter.name));
    chosen.map(|parameter| (parameter.name, (parameter.get)(config, runtime))).collect()
}

/// True when CONFIG SET of `name` can take effect while the node runs.
pub fn is_hot(name: &str) -> bool {
    find(name).is_some_and(|parameter| matches!(parameter.change, Change::Hot(_)))
}

/// Sets all `pairs`, or none. Returns the new values, or the whole error reply without its leading dash.
pub fn set(config: &Config, runtime: &RuntimeConfig, pairs: &[(&[u8], &[u8])]) -> Result<RuntimeConfig, String> {
    let mut changed = runtime.clone();
    let mut seen: Vec<&'static str> = Vec::with_capacity(pairs.len().min(PARAMETERS.len()));
    for (name, value) in pairs {
        let shown = String::from_utf8_lossy(name);
        let Some(parameter) = find(&shown) else {
            return Err(format!("ERR Unknown option or number of arguments for CONFIG SET - '{}'", clip(&shown)));
        };
        let failed =
            |why: &str| format!("ERR CONFIG SET failed (possibly related to argument '{}') - {why}", parameter.name);
        if seen.contains(&parameter.name) {
            return Err(failed("duplicate parameter"));
        }
        seen.push(parameter.name);
        let value = std::str::from_utf8(value).map_err(|_| failed("argument is not valid UTF-8"))?;
        match parameter.change {
            Change::Hot(set) => set(&mut changed, value).map_err(|why| failed(&why))?,
            Change::Fixed(_) if (parameter.get)(config, runtime).eq_ignore_ascii_case(value) => {}
            Change::Fixed(_) if parameter.name == "maxmemory-policy" && is_same_policy(config, value) => {}
            Change::Fixed(why) => return Err(failed(why)),
            Change::Immutable => return Err(failed("can't set immutable config")),
        }
    }
    let relation = |(key, why): (&'static str, String)| {
        format!("ERR CONFIG SET failed (possibly related to argument '{key}') - {why}")
    };
    changed.validate().map_err(relation)?;
    if changed.requirepass.is_none() && !config.allows_nopass() {
        let why = "other machines can reach this node: it keeps a password unless started with --insecure";
        return Err(relation(("requirepass", why.to_owned())));
    }
    Ok(changed)
}

/// Whether `value` is another name of the node's eviction policy.
fn is_same_policy(config: &Config, value: &str) -> bool {
    let policy = MaxmemoryPolicy::parse(&Raw::Text(value.to_owned()), config.durability);
    let same = policy.ok().filter(|policy| policy.effective() == config.maxmemory_policy.effective());
    same.inspect(|policy| policy.warn_if_replaced()).is_some()
}

fn find(name: &str) -> Option<&'static Parameter> {
    PARAMETERS.iter().find(|parameter| parameter.name.eq_ignore_ascii_case(name))
}

/// Keeps an error reply short whatever a client sends.
fn clip(text: &str) -> String {
    text.chars().take(128).collect()
}

fn security(config: &Config, key: &str) -> String {
    config.security.value(key).unwrap_or_default()
}

fn appendfsync(config: &Config) -> &'static str {
    match config.durability {
        Durability::Sync => "always",
        Durability::Interval => "everysec",
        Durability::Memory => "no",
    }
}

fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

fn read_yes_no(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("argument must be 'yes' or 'no'".to_owned()),
    }
}

fn read_integer(value: &str, low: i64, high: i64) -> Result<i64, String> {
    let integer: i64 = value.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
    if (low..=high).contains(&integer) {
        return Ok(integer);
    }
    Err(format!("argument must be between {low} and {high} inclusive"))
}

fn read_count(value: &str, low: u32, high: u32) -> Result<u32, String> {
    let integer = read_integer(value, low.into(), high.into())?;
    Ok(u32::try_from(integer).expect("within 32-bit bounds"))
}

fn read_memory(value: &str, low: u64, high: u64) -> Result<u64, String> {
    let bytes = parse::bytes_text(value).ok_or_else(|| "argument must be a memory value".to_owned())?;
    match (low..=high).contains(&bytes) {
        true => Ok(bytes),
        false => Err(format!("argument must be between {low} and {high} inclusive")),
    }
}

fn set_maxclients(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    let wanted = read_count(value, 1, Limits::MAXCLIENTS_MAX)?;
    let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    let possible = descriptors
        .saturating_sub(Limits::DESCRIPTORS_RESERVED)
        .min(crate::config::descriptors::possible_clients().into());
    // A value up to the current one was accepted before, whatever the descriptor limit.
    if wanted > runtime.maxclients && u64::from(wanted) > possible {
        return Err(format!(
            "The operating system is not able to handle the specified number of clients, try with {possible}"
        ));
    }
    runtime.maxclients = wanted;
    Ok(())
}

fn set_password(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    if value.len() > Limits::PASSWORD_BYTES_MAX {
        return Err(format!("a password has at most {} bytes", Limits::PASSWORD_BYTES_MAX));
    }
    runtime.requirepass = Some(value.to_owned()).filter(|text| !text.is_empty()).map(Password::new);
    Ok(())
}

fn password_text(runtime: &RuntimeConfig) -> String {
    runtime.requirepass.as_ref().map_or_else(String::new, |password| password.reveal().to_owned())
}

fn set_command_order(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    runtime.command_order =
        CommandOrder::named(value.as_bytes()).ok_or("argument(s) must be one of the following: key, strict")?;
    Ok(())
}

fn set_transactions(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    let named = TransactionMode::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(value));
    runtime.transactions = named.ok_or("argument(s) must be one of the following: auto, strict, per-key")?;
    Ok(())
}

fn set_sentinel_master(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    let named = SentinelMaster::ALL.into_iter().find(|choice| choice.name().eq_ignore_ascii_case(value));
    runtime.sentinel_master = named.ok_or("argument(s) must be one of the following: any, zone, self")?;
    Ok(())
}

fn set_log_level(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    let wanted = value.to_ascii_lowercase();
    let named = |level: &LogLevel| level.redis_name() == wanted;
    // `debug` is the most verbose level, as in Redis. Our own names are accepted too.
    let found = LogLevel::ALL
        .into_iter()
        .find(named)
        .or_else(|| LogLevel::ALL.into_iter().find(|level| level.name() == wanted));
    runtime.log_level = found.ok_or_else(|| {
        "argument(s) must be one of the following: debug, verbose, notice, warning, nothing".to_owned()
    })?;
    Ok(())
}

fn output_limit_text(runtime: &RuntimeConfig) -> String {
    let text = |limit: OutputLimit| format!("{} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_seconds);
    format!("normal {} slave 0 0 0 pubsub {}", text(runtime.output_limit), text(runtime.subscriber_limit))
}

/// Parses groups of `CLASS HARD SOFT SECONDS`. Redis' replica clients do not exist here, so their limits are ignored.
fn set_output_limit(runtime: &mut RuntimeConfig, value: &str) -> Result<(), String> {
    let words: Vec<&str> = value.split_ascii_whitespace().collect();
    let (groups, rest) = words.as_chunks::<4>();
    if groups.is_empty() || !rest.is_empty() {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }
    for [class, hard, soft, seconds] in groups {
        let limit = OutputLimit::parse(&format!("{hard} {soft} {seconds}"));
        let limit = limit
            .ok_or_else(|| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned())?;
        match class.to_ascii_lowercase().as_str() {
            "normal" => runtime.output_limit = limit,
            "pubsub" => runtime.subscriber_limit = limit,
            "slave" | "replica" => {}
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        }
    }
    Ok(())
}

#[cfg(test)]
pub(super) fn names() -> Vec<&'static str> {
    PARAMETERS.iter().map(|parameter| parameter.name).collect()
}
