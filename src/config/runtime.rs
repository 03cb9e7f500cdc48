//! The settings that may change while the node runs. Every core holds its own copy.
//!
//! A change here has no effect by itself: the CONFIG SET handler passes the new copy to the cores. [`parameters`] lists
//! the Redis names, which of them can be set, and why others cannot.

pub mod parameters;
#[cfg(test)]
mod tests;

use std::time::Duration;

use super::EventClasses;
use super::Password;
use super::limits::ConfigLimits as Limits;
use super::parse;
use super::source::{ConfigError, Raw, Sources};

/// Values that may change while the node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeConfig {
    /// The password for AUTH; `None` = no password.
    pub requirepass: Option<Password>,
    /// Maximum number of connected clients, for the whole node.
    pub maxclients: u32,
    /// Seconds after which an idle client is disconnected; 0 = never.
    pub timeout_s: u32,
    /// Seconds between keep-alive probes; 0 = none.
    pub tcp_keepalive_s: u32,
    /// Longest bulk string that is accepted, in bytes.
    pub bulk_bytes_max: u64,
    /// The size of new pages of large collections.
    pub page_bytes: u64,
    /// The target size of a large collection's redo log; 0 = only as many as its root holds.
    pub(crate) redo_log_bytes: u64,
    /// When a client that does not read is disconnected.
    pub output_limit: OutputLimit,
    /// The output limit of a subscriber, if it is lower; `hard_bytes` of 0 = the same as other clients.
    pub subscriber_limit: OutputLimit,
    /// Read-modify-write commands are served even without a majority, as a separate read and write.
    pub relaxed_commands: bool,
    /// The order of a connection's commands, unless the connection asks for another.
    pub(crate) command_order: CommandOrder,
    /// Which commands on several keys are atomic.
    pub(crate) transactions: TransactionMode,
    /// A copy of the cluster's `notify-keyspace-events`.
    pub(crate) event_classes: EventClasses,
    /// The nodes that SENTINEL prefers as a client's master.
    pub(crate) sentinel_master: SentinelMaster,
    /// Under overload, commands that have waited this long are refused; zero = never.
    pub(crate) shed_after: Duration,
    /// How long a busy core may let a request wait for others; zero = not at all.
    pub(crate) coalesce_requests: Duration,
    /// How long an event-loop iteration runs the commands of one source.
    pub(crate) time_slice: Duration,
    /// The keys that the node tracks for its clients; 0 = as many as fit the memory.
    pub(crate) tracked_keys_max: u32,
    /// The timeout of a script, in milliseconds.
    pub script_ms_max: u32,
    /// `stream-node-max-entries`.
    pub(crate) stream_block_entries: u32,
    /// Commands that took at least this many microseconds are kept in the slow log; below 0 = none.
    pub slowlog_slower_than_us: i64,
    /// Entries of the slow log.
    pub slowlog_entries_max: u32,
    /// `acllog-max-len`.
    pub(crate) acl_log_entries_max: u32,
    /// Latency of every command is measured.
    pub latency_tracking: bool,
    /// The lowest severity that is logged.
    pub log_level: LogLevel,
}

/// When a client that does not read its replies is disconnected: at once above `hard_bytes` waiting for it, or after
/// `soft_seconds` above `soft_bytes` (0 = no soft limit).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputLimit {
    /// Disconnected at once above it.
    pub hard_bytes: u64,
    /// Disconnected when above it for `soft_seconds`; 0 = never.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_seconds: u32,
}

/// The order in which the pipelined commands of one connection take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandOrder {
    /// Commands on one key keep their order. Commands on different keys run concurrently, with few exceptions.
    Key,
    /// Each command waits until all earlier ones have taken effect.
    Strict,
}

impl CommandOrder {
    pub(crate) const ALL: [Self; 2] = [Self::Key, Self::Strict];

    /// As written in the configuration and in commands.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Strict => "strict",
        }
    }

    /// The order of that name, in any case.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|order| order.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// Which commands on several keys are atomic. Those that cannot run key by key always are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionMode {
    /// MULTI, MSETNX and combining commands.
    Auto,
    /// All, also MSET, MGET and DEL.
    Strict,
    /// No others.
    PerKey,
}

impl TransactionMode {
    pub(crate) const ALL: [Self; 3] = [Self::Auto, Self::Strict, Self::PerKey];

    /// As written in the configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Strict => "strict",
            Self::PerKey => "per-key",
        }
    }
}

/// The nodes that SENTINEL prefers as a client's master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SentinelMaster {
    /// Clients spread over all nodes.
    Any,
    /// Clients spread over the zone of the node that they ask.
    Zone,
    /// The node that is asked, because the client may reach no other.
    Own,
}

impl SentinelMaster {
    pub(crate) const ALL: [Self; 3] = [Self::Any, Self::Zone, Self::Own];

    /// As written in the configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::Zone => "zone",
            Self::Own => "self",
        }
    }
}

/// The least severity that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// Events that need an operator.
    Error,
    /// Also events that may need an operator.
    Warn,
    /// Also the node's normal activity.
    Info,
    /// Also the reasons for it.
    Debug,
    /// Also every step.
    Trace,
}

impl Default for RuntimeConfig {
    fn default() -> Self {
        Self {
            requirepass: None,
            maxclients: Limits::MAXCLIENTS,
            timeout_s: 0,
            tcp_keepalive_s: Limits::TCP_KEEPALIVE_S,
            bulk_bytes_max: Limits::BULK_BYTES,
            page_bytes: Limits::PAGE_BYTES,
            redo_log_bytes: Limits::REDO_LOG_BYTES_MAX,
            output_limit: OutputLimit {
                hard_bytes: Limits::OUTPUT_HARD_BYTES,
                soft_bytes: Limits::OUTPUT_SOFT_BYTES,
                soft_seconds: Limits::OUTPUT_SOFT_SECONDS,
            },
            subscriber_limit: OutputLimit {
                hard_bytes: Limits::SUBSCRIBER_HARD_BYTES,
                soft_bytes: Limits::SUBSCRIBER_SOFT_BYTES,
                soft_seconds: Limits::SUBSCRIBER_SOFT_SECONDS,
            },
            relaxed_commands: false,
            command_order: CommandOrder::Key,
            transactions: TransactionMode::Auto,
            event_classes: EventClasses::NONE,
            sentinel_master: SentinelMaster::Any,
            shed_after: Duration::ZERO,
            coalesce_requests: Duration::from_micros(100),
            time_slice: Duration::from_millis(2),
            tracked_keys_max: 1_000_000,
            script_ms_max: Limits::SCRIPT_MS,
            stream_block_entries: Limits::STREAM_BLOCK_ENTRIES,
            slowlog_slower_than_us: Limits::SLOWLOG_US,
            slowlog_entries_max: Limits::SLOWLOG_ENTRIES,
            acl_log_entries_max: Limits::ACL_LOG_ENTRIES,
            latency_tracking: true,
            log_level: LogLevel::Info,
        }
    }
}

impl RuntimeConfig {
    pub(super) fn build(sources: &Sources) -> Result<Self, ConfigError> {
        let default = Self::default();
        let requirepass = sources.get("requirepass", |raw| match raw {
            Raw::Text(text) if text.len() > Limits::PASSWORD_BYTES_MAX => {
                Err(format!("longer than {} bytes", Limits::PASSWORD_BYTES_MAX))
            }
            Raw::Text(text) => Ok(Some(text.clone()).filter(|text| !text.is_empty()).map(Password::new)),
            _ => Err("the password must be a string in quotes".to_owned()),
        })?;
        Ok(Self {
            requirepass: requirepass.flatten(),
            maxclients: sources.get("maxclients", parse::count)?.unwrap_or(default.maxclients),
            timeout_s: sources.get("timeout", parse::count)?.unwrap_or(default.timeout_s),
            tcp_keepalive_s: sources.get("tcp-keepalive", parse::count)?.unwrap_or(default.tcp_keepalive_s),
            bulk_bytes_max: sources.get("proto-max-bulk-len", parse::bytes)?.unwrap_or(default.bulk_bytes_max),
            page_bytes: sources.get("page-size", parse::bytes)?.unwrap_or(default.page_bytes),
            redo_log_bytes: sources.get("redo-log-size", parse::bytes)?.unwrap_or(default.redo_log_bytes),
            output_limit: sources
                .get("client-output-buffer-limit", parse::output_limit)?
                .unwrap_or(default.output_limit),
            subscriber_limit: sources
                .get("subscriber-output-buffer-limit", parse::output_limit)?
                .unwrap_or(default.subscriber_limit),
            relaxed_commands: sources.get("relaxed-commands", parse::boolean)?.unwrap_or(default.relaxed_commands),
            command_order: sources.get("command-order", parse::command_order)?.unwrap_or(default.command_order),
            transactions: sources.get("transactions", parse::transactions)?.unwrap_or(default.transactions),
            event_classes: default.event_classes,
            sentinel_master: sources.get("sentinel-master", parse::sentinel_master)?.unwrap_or(default.sentinel_master),
            shed_after: sources.get("shed-after", parse::shed_after)?.unwrap_or(default.shed_after),
            coalesce_requests: sources
                .get("coalesce-requests", parse::coalesce_requests)?
                .unwrap_or(default.coalesce_requests),
            time_slice: sources.get("time-slice", parse::time_slice)?.unwrap_or(default.time_slice),
            tracked_keys_max: sources.get("tracking-table-max-keys", parse::count)?.unwrap_or(default.tracked_keys_max),
            script_ms_max: sources.get("busy-reply-threshold", parse::count)?.unwrap_or(default.script_ms_max),
            stream_block_entries: sources
                .get("stream-node-max-entries", parse::count)?
                .unwrap_or(default.stream_block_entries),
            slowlog_slower_than_us: sources
                .get("slowlog-log-slower-than", parse::integer)?
                .unwrap_or(default.slowlog_slower_than_us),
            slowlog_entries_max: sources.get("slowlog-max-len", parse::count)?.unwrap_or(default.slowlog_entries_max),
            acl_log_entries_max: sources.get("acllog-max-len", parse::count)?.unwrap_or(default.acl_log_entries_max),
            latency_tracking: sources.get("latency-tracking", parse::boolean)?.unwrap_or(default.latency_tracking),
            log_level: sources.get("log-level", parse::log_level)?.unwrap_or(default.log_level),
        })
    }

    /// Checks the ranges. An error names the configuration key and the problem.
    pub(super) fn validate(&self) -> Result<(), (&'static str, String)> {
        let within = |key: &'static str, value: u64, low: u64, high: u64| match (low..=high).contains(&value) {
            true => Ok(()),
            false => Err((key, format!("{value} is outside {low} to {high}"))),
        };
        within("maxclients", self.maxclients.into(), 1, Limits::MAXCLIENTS_MAX.into())?;
        within("timeout", self.timeout_s.into(), 0, Limits::SECONDS_MAX.into())?;
        within("tcp-keepalive", self.tcp_keepalive_s.into(), 0, Limits::SECONDS_MAX.into())?;
        within("proto-max-bulk-len", self.bulk_bytes_max, Limits::BULK_BYTES_MIN, Limits::BULK_BYTES_MAX)?;
        within("page-size", self.page_bytes, Limits::PAGE_BYTES_MIN, Limits::PAGE_BYTES_MAX)?;
        within("redo-log-size", self.redo_log_bytes, 0, Limits::REDO_LOG_BYTES_MAX)?;
        within("stream-node-max-entries", self.stream_block_entries.into(), 1, u32::MAX.into())?;
        within("busy-reply-threshold", self.script_ms_max.into(), 1, Limits::SCRIPT_MS_MAX.into())?;
        within("slowlog-max-len", self.slowlog_entries_max.into(), 0, Limits::SLOWLOG_ENTRIES_MAX.into())?;
        within("acllog-max-len", self.acl_log_entries_max.into(), 0, Limits::ACL_LOG_ENTRIES_MAX.into())?;
        if self.slowlog_slower_than_us < -1 {
            return Err(("slowlog-log-slower-than", "microseconds, or -1 for none".to_owned()));
        }
        let output = self.output_limit;
        // A client that asked for one value must be able to get it.
        let least = 2 * self.bulk_bytes_max;
        within("client-output-buffer-limit", output.hard_bytes, least, Limits::OUTPUT_BYTES_MAX)?;
        within("client-output-buffer-limit", output.soft_bytes, 0, output.hard_bytes)?;
        let subscriber = self.subscriber_limit;
        within("subscriber-output-buffer-limit", subscriber.hard_bytes, 0, Limits::OUTPUT_BYTES_MAX)?;
        let soft_most = if subscriber.hard_bytes == 0 { Limits::OUTPUT_BYTES_MAX } else { subscriber.hard_bytes };
        within("subscriber-output-buffer-limit", subscriber.soft_bytes, 0, soft_most)
    }

    /// The output buffer limit of a client.
    pub fn output_limit_of(&self, is_subscriber: bool) -> OutputLimit {
        let is_lower = (1..self.output_limit.hard_bytes).contains(&self.subscriber_limit.hard_bytes);
        if is_subscriber && is_lower { self.subscriber_limit } else { self.output_limit }
    }
}

impl OutputLimit {
    /// Parses `HARD` or `HARD SOFT SECONDS`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let hard_bytes = parse::bytes_text(words.first()?)?;
        match words[1..] {
            [] => Some(Self { hard_bytes, soft_bytes: 0, soft_seconds: 0 }),
            [soft, seconds] => {
                Some(Self { hard_bytes, soft_bytes: parse::bytes_text(soft)?, soft_seconds: seconds.parse().ok()? })
            }
            _ => None,
        }
    }
}

impl LogLevel {
    /// All of them, the most severe first.
    pub const ALL: [Self; 5] = [Self::Error, Self::Warn, Self::Info, Self::Debug, Self::Trace];

    /// As written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }

    /// As Redis calls it.
    pub fn redis_name(self) -> &'static str {
        match self {
            Self::Error => "nothing",
            Self::Warn => "warning",
            Self::Info => "notice",
            Self::Debug => "verbose",
            Self::Trace => "debug",
        }
    }
}
