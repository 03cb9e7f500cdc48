//! The newest lines of the process's log, for DYN.ADMIN EVENTS. Without a logger, as in the simulator, there are none.
//!
//! Invariant: each level has its own bounded queue, so routine lines never displace an error.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Debug, Write as _};
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const LINES_PER_LEVEL: usize = 32;
const LINE_CHARS_MAX: usize = 400;
/// At the level `info`, these log a line for each section of the settings and for each link.
const VERBOSE_TARGETS: [&str; 2] = ["annulus::config", "annulus::peers"];
/// With `redis.log`, a script could displace the node's own lines.
const SCRIPT_TARGET: &str = "annulus_script::library";

pub(crate) static RECENT_LOG: RecentLog = RecentLog::new();

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LogLine {
    pub(crate) unix_us: u64,
    pub(crate) level: String,
    pub(crate) text: String,
}

pub(crate) struct RecentLog {
    by_level: Mutex<BTreeMap<Level, VecDeque<LogLine>>>,
}

impl RecentLog {
    const fn new() -> Self {
        Self { by_level: Mutex::new(BTreeMap::new()) }
    }

    /// Errors first, and within a level the oldest first. No holder of the lock blocks, so a core may call this.
    pub(crate) fn lines(&self) -> Vec<LogLine> {
        self.by_level.lock().expect("a panic ends the process").values().flatten().cloned().collect()
    }
}

impl<S: Subscriber> Layer<S> for &'static RecentLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        let is_verbose = VERBOSE_TARGETS.iter().any(|prefix| target.starts_with(prefix));
        let most_detailed = if is_verbose { Level::WARN } else { Level::INFO };
        if level > most_detailed || target.starts_with(SCRIPT_TARGET) {
            return;
        }
        let unix_us = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
        let line = LogLine { unix_us, level: level.as_str().to_ascii_lowercase(), text: text_of(event) };
        let mut by_level = self.by_level.lock().expect("a panic ends the process");
        let lines = by_level.entry(level).or_default();
        if lines.len() == LINES_PER_LEVEL {
            lines.pop_front();
        }
        lines.push_back(line);
    }
}

/// The message, and then the fields.
fn text_of(event: &Event<'_>) -> String {
    let (mut message, mut fields) = (String::new(), String::new());
    event.record(&mut |field: &Field, value: &dyn Debug| {
        // A value that fails to format itself is cut short.
        let _ = match field.name() {
            "message" => write!(message, "{value:?}"),
            name => write!(fields, " {name}={value:?}"),
        };
    });
    message.chars().chain(fields.chars()).take(LINE_CHARS_MAX).collect()
}
