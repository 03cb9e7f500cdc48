//! Parses the command line into settings.
//!
//! Invariant: an invalid option is rejected here, by name, before anything is sent.

mod unused;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

pub(crate) use self::unused::sends_values;
use crate::content::{KEY_DIGITS, VALUE_HEADER_BYTES};
use crate::files;
use crate::filler::Texture;
use crate::schedule::Arrivals;
use crate::settings::{Mode, Settings};
use crate::tally::{COARSE_DIGITS, DIGITS};
use crate::template::presets::Preset;
use crate::template::{KeyPattern, Request, Template};
use crate::torture::options::Options;
use crate::workload::{Named, Sizes, Spread, Workload, Write};

/// Limits on connections, requests in flight per connection, and threads.
const CONNECTIONS_MAX: u32 = 20_000;
const PIPELINE_MAX: u32 = 100_000;
const THREADS_MAX: u32 = 256;
/// Replicas that a write may wait for.
const WAIT_MAX: u32 = 100;
/// Limits on the templates of a run, and on the ratio of each.
const TEMPLATES_MAX: usize = 100;
const RATIO_MAX: u32 = 1_000_000;
/// Defaults, unless a preset has its own.
const KEYS: u64 = 100_000;
const KEY_PREFIX: &str = "key:";
const GETS_PERCENT: u32 = 50;
const VALUE_SIZES: Sizes = Sizes { least: 100, most: 100 };
/// Keys have twelve digits.
const KEYS_MAX: u64 = 100_000_000_000;
/// Insert-only runs use keys above all others: this many keys per seed, for this many seeds.
const INSERTED_KEYS: u64 = 500_000_000;
const INSERTING_SEEDS: u64 = 1_000;
/// Counters have the keys above those.
const FIRST_COUNTER: u64 = 8 * KEYS_MAX;
/// Bytes of a key or a value.
const KEY_BYTES_MAX: usize = 60_000;
const VALUE_BYTES_MAX: usize = 32 << 20;
/// Above this ratio, the overhead of a compressor decides the size.
const COMPRESSION_RATIO_MAX: f64 = 100.0;
/// Default limit on requests in flight per connection in an open loop.
const OPEN_PIPELINE: u32 = 1024;
/// Default and maximum measured duration.
const DURATION: Duration = Duration::from_secs(8);
const DURATION_MAX: Duration = Duration::from_secs(100 * 3600);
/// A run with a count and no duration is given up after this many timeouts without a reply, but not before this time.
const SILENT_TIMEOUTS: u32 = 6;
const SILENCE_MIN: Duration = Duration::from_secs(1);
/// Default starting rate of a search, in requests per second.
const FIRST_RATE: f64 = 1000.0;

/// Load generator over the Redis protocol
#[derive(Debug, Parser)]
#[command(name = "annulus-load", version)]
pub(crate) struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub chore: Chore,
    /// TLS and the login.
    #[command(flatten)]
    pub credentials: crate::credentials::Credentials,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Chore {
    /// Make load and report what came of it
    Run(Box<RunArguments>),
    /// Write while nodes of a cluster are hurt, and check that nothing which was acknowledged is lost
    Torture(Box<Options>),
    /// Add up the interval logs of several generators, by the wall clock
    Merge(crate::merge::Options),
    /// Print the ratios of two reports, B over A
    Compare {
        /// The base
        a: PathBuf,
        /// What is compared with it
        b: PathBuf,
    },
}

/// Options of a run.
#[derive(Debug, Clone, Args)]
pub(crate) struct RunArguments {
    /// Where the server listens; the connections are spread over several addresses
    #[arg(long, value_name = "HOST:PORT,...", default_value = "127.0.0.1:7379")]
    pub endpoint: String,
    /// Send every key to the node that owns it, as CLUSTER SLOTS says
    #[arg(long)]
    pub cluster: bool,
    /// Open loop: requests a second, over all threads
    #[arg(long, value_name = "R", conflicts_with = "closed")]
    rate: Option<f64>,
    /// How open-loop requests are spread over time [default: poisson]
    #[arg(long, value_enum)]
    arrivals: Option<Arrivals>,
    /// Closed loop: the next request leaves when a reply has come
    #[arg(long)]
    closed: bool,
    /// Connections, over all threads and nodes
    #[arg(long, value_name = "C", default_value_t = 50)]
    connections: u32,
    /// Requests under way on one connection: 1 in a closed loop, 1024 at most in an open one, unless told
    #[arg(long, value_name = "P")]
    pipeline: Option<u32>,
    /// Threads
    #[arg(long, value_name = "T", default_value_t = 1)]
    threads: u32,
    /// The mix of operations
    #[arg(long, value_enum, value_name = "W", default_value = "mixed")]
    workload: Named,
    /// Send this instead of a workload, such as 'HSET __key__ f __data__'; may be repeated
    ///
    /// Placeholders: __key__, __same_key__, __number__, __prefix__, __data__ and __rand_MIN_MAX__. Semicolons separate
    /// the commands of one request.
    #[arg(long, value_name = "TEMPLATE", conflicts_with = "workload")]
    command: Vec<Template>,
    /// The weight of a --command; give one for each, or none [default: 1]
    #[arg(long, value_name = "N")]
    command_ratio: Vec<u32>,
    /// How a --command chooses its first key; give one for each, or none [default: R]
    #[arg(long, value_enum, value_name = "PATTERN")]
    command_key_pattern: Vec<KeyPattern>,
    /// Send this for every key before a run of templates; implies --preload
    #[arg(long, value_name = "TEMPLATE")]
    preload_command: Option<Template>,
    /// What every key begins with [default: key:, or the workload's own]
    #[arg(long, value_name = "TEXT")]
    key_prefix: Option<String>,
    /// The command that writes [default: set]
    #[arg(long, value_enum, conflicts_with = "verify")]
    write: Option<Write>,
    /// Reads of the mixed workload, percent [default: 50]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(..=100))]
    gets: Option<u32>,
    /// Which keys are chosen; the workload's own unless told
    #[arg(long, value_enum)]
    distribution: Option<Spread>,
    /// Keys to begin with [default: 100000, or 100 queues or streams]
    #[arg(long, value_name = "N")]
    keys: Option<u64>,
    /// Bytes of a key: a number, or least-most [default: the prefix and 12 digits]
    #[arg(long, value_name = "N|A-B")]
    key_bytes: Option<Sizes>,
    /// Bytes of a value: a number, or least-most [default: 100]
    #[arg(long, value_name = "N|A-B")]
    value_bytes: Option<Sizes>,
    /// Write binary values that compress to about 1/R of their size; 1 is incompressible [default: random letters]
    #[arg(long, value_name = "R")]
    compression_ratio: Option<f64>,
    /// Write every key before the run
    #[arg(long)]
    preload: bool,
    /// Send WAIT N behind every SET, in one piece with it; the write is done when that many replicas have it
    #[arg(long, value_name = "N", default_value_t = 0)]
    wait: u32,
    /// Load before what is counted
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = time)]
    warm_up: Duration,
    /// Load that is counted; 8 s unless told, or without end when --count is
    #[arg(long, value_name = "TIME", value_parser = time)]
    duration: Option<Duration>,
    /// End after so many requests, or after --duration if that comes first
    ///
    /// Without --duration the run fails after six times --timeout without any reply.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// How long the last replies are waited for; also the timeout of each WAIT
    // The alias is the released name.
    #[arg(long, visible_alias = "patience", value_name = "TIME", default_value = "5s", value_parser = time)]
    timeout: Duration,
    /// Of everything random
    #[arg(long, value_name = "S", default_value_t = 1)]
    seed: u64,
    /// Search the highest rate, from --rate on, whose p99.9 is at most this
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "closed")]
    pub slo: Option<Duration>,
    /// Check every value that is read, and at the end that no acknowledged write is lost; implies --preload
    #[arg(long)]
    verify: bool,
    /// Exit with status 4 if more than this share of the requests fails or gets no reply, or if a closed loop has no
    /// success for more than this share of its time
    #[arg(long, value_name = "PERCENT", conflicts_with = "slo")]
    pub max_errors: Option<f64>,
    /// Write the report as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write the report as one self-contained page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write each second's histograms as an HdrHistogram interval log, tagged by operation
    ///
    /// The run then waits up to a second, so that its intervals are whole seconds of the wall clock.
    #[arg(long, value_name = "FILE", conflicts_with = "slo")]
    pub hdr_log: Option<PathBuf>,
    /// Do not measure this machine's own stalls, for which a thread wakes every millisecond
    #[arg(long)]
    no_hiccups: bool,
    /// No line every second
    #[arg(long)]
    pub quiet: bool,
}

/// An invalid option.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("--{option}: {why}")]
pub(crate) struct BadOption {
    option: &'static str,
    why: String,
}

impl BadOption {
    /// Takes rows of an option, whether it was given in vain, and the reason.
    pub(crate) fn without_effect(rows: &[(&'static str, bool, &str)]) -> Vec<Self> {
        let unused = rows.iter().filter(|(_, is_unused, _)| *is_unused);
        unused.map(|(option, _, why)| Self { option, why: format!("has no effect, as {why}") }).collect()
    }

    /// Prints it as a warning.
    pub(crate) fn warn(&self) {
        // Stderr may be closed.
        let _ = writeln!(std::io::stderr(), "annulus-load: warning: {self}");
    }
}

fn within<T: PartialOrd + std::fmt::Display>(
    option: &'static str,
    value: T,
    least: T,
    most: T,
) -> Result<T, BadOption> {
    if value >= least && value <= most {
        return Ok(value);
    }
    Err(BadOption { option, why: format!("{value} is outside {least} to {most}") })
}

fn within_times(option: &'static str, time: Duration) -> Result<Duration, BadOption> {
    if time <= DURATION_MAX {
        return Ok(time);
    }
    Err(BadOption { option, why: format!("more than {} h", DURATION_MAX.as_secs() / 3600) })
}

impl RunArguments {
    /// Validates the options and builds the settings.
    pub(crate) fn settings(&self) -> Result<Settings, BadOption> {
        let mode = match (self.closed, self.rate, self.slo) {
            (true, ..) => Mode::Closed,
            (false, Some(rate), _) => self.open_loop(within("rate", rate, 0.1, 1e9)?),
            (false, None, Some(_)) => self.open_loop(FIRST_RATE),
            (false, None, None) => {
                let why = "how many requests a second? Or --closed to send as fast as replies come, or --slo to search";
                return Err(BadOption { option: "rate", why: why.to_owned() });
            }
        };
        let pipeline = self.pipeline.unwrap_or(if self.closed { 1 } else { OPEN_PIPELINE });
        let threads = within("threads", self.threads, 1, THREADS_MAX)?;
        let least_value = if self.verify { VALUE_HEADER_BYTES } else { 0 };
        let value_sizes = self.value_bytes.unwrap_or(VALUE_SIZES);
        within("value-bytes", value_sizes.least, least_value, VALUE_BYTES_MAX)?;
        within("value-bytes", value_sizes.most, least_value, VALUE_BYTES_MAX)?;
        let preset = Preset::of(self.workload);
        let keys = self.keys.unwrap_or(preset.map_or(KEYS, |preset| preset.keys));
        let key_prefix = self.key_prefix.as_deref().unwrap_or(preset.map_or(KEY_PREFIX, |preset| preset.prefix));
        let least_key = within("key-prefix", key_prefix.len(), 0, KEY_BYTES_MAX - KEY_DIGITS)? + KEY_DIGITS;
        let key_sizes = self.key_bytes.unwrap_or(Sizes { least: least_key, most: least_key });
        within("key-bytes", key_sizes.least, least_key, KEY_BYTES_MAX)?;
        within("key-bytes", key_sizes.most, least_key, KEY_BYTES_MAX)?;
        self.check_length()?;
        self.check_files()?;
        within("max-errors", self.max_errors.unwrap_or(0.0), 0.0, 100.0)?;
        let unless_told = if self.count.is_some() { DURATION_MAX } else { DURATION };
        let settings = Settings {
            mode,
            connections: within("connections", self.connections, threads, CONNECTIONS_MAX)?,
            pipeline: within("pipeline", pipeline, 1, PIPELINE_MAX)?,
            threads,
            workload: Workload::new(self.workload, self.gets.unwrap_or(GETS_PERCENT), self.distribution),
            write: self.write.unwrap_or(Write::Set),
            first_key: match (self.write, self.workload) {
                (Some(Write::Incr), _) => FIRST_COUNTER,
                (_, Named::Insert) => KEYS_MAX + self.seed % INSERTING_SEEDS * INSERTED_KEYS,
                _ => 0,
            },
            keys: within("keys", keys, u64::from(threads), KEYS_MAX)?,
            key_sizes,
            key_prefix: key_prefix.to_owned(),
            requests: self.requests(preset)?,
            value_sizes,
            texture: match self.compression_ratio {
                Some(ratio) => Texture::Compressible(within("compression-ratio", ratio, 1.0, COMPRESSION_RATIO_MAX)?),
                None => Texture::Letters,
            },
            preload: self.preloads(),
            wait: within("wait", self.wait, 0, WAIT_MAX)?,
            verify: self.verify,
            warm_up: within_times("warm-up", self.warm_up)?,
            duration: within_times("duration", self.duration.unwrap_or(unless_told))?,
            count: self.count,
            measures_hiccups: !self.no_hiccups,
            second_digits: if self.hdr_log.is_some() { DIGITS } else { COARSE_DIGITS },
            seed: self.seed,
            timeout: within_times("timeout", self.timeout)?,
            silence_max: (self.count.is_some() && self.duration.is_none())
                .then(|| self.timeout.saturating_mul(SILENT_TIMEOUTS).max(SILENCE_MIN)),
        };
        if self.compression_ratio.is_some() && !sends_values(&settings) {
            let why = "has no effect, as no value is written".to_owned();
            return Err(BadOption { option: "compression-ratio", why });
        }
        match self.unused(&settings).into_iter().next() {
            Some(unused) if !settings.requests.is_empty() => Err(unused),
            _ => Ok(settings),
        }
    }

    /// Refuses a run that would neither measure nor preload anything.
    fn check_length(&self) -> Result<(), BadOption> {
        for (option, is_zero) in [("count", self.count == Some(0)), ("duration", self.duration == Some(Duration::ZERO))]
        {
            if is_zero && !self.preloads() {
                return Err(BadOption { option, why: "must be more than 0, or nothing is measured".to_owned() });
            }
        }
        Ok(())
    }

    /// Refuses one file for two outputs.
    fn check_files(&self) -> Result<(), BadOption> {
        let outputs = [("json", &self.json), ("html", &self.html), ("hdr-log", &self.hdr_log)];
        for (index, (option, path)) in outputs.iter().enumerate() {
            for (earlier, other) in &outputs[..index] {
                if let (Some(path), Some(other)) = (path, other)
                    && files::is_same(path, other)
                {
                    return Err(BadOption { option, why: format!("names the same file as --{earlier}") });
                }
            }
        }
        Ok(())
    }

    fn preloads(&self) -> bool {
        self.preload || self.verify || self.preload_command.is_some()
    }

    fn open_loop(&self, rate: f64) -> Mode {
        Mode::Open { rate, arrivals: self.arrivals.unwrap_or(Arrivals::Poisson) }
    }

    /// The templates of the run and of its preload; none for a mix of GET and SET.
    fn requests(&self, preset: Option<&Preset>) -> Result<Vec<Request>, BadOption> {
        let mut requests = self.commands()?;
        requests.extend(preset.into_iter().flat_map(Preset::requests));
        for (option, is_given) in [("verify", self.verify), ("write", self.write.is_some()), ("wait", self.wait > 0)] {
            if is_given && !requests.is_empty() {
                return Err(BadOption { option, why: "works only with the workloads of GET and SET".to_owned() });
            }
        }
        if let Some(template) = self.preload_command.clone().or_else(|| preset.map(Preset::preload)) {
            if requests.is_empty() {
                let why = "needs --command, or a workload of templates".to_owned();
                return Err(BadOption { option: "preload-command", why });
            }
            requests.push(Request { name: "preload".to_owned(), ratio: 0, pattern: KeyPattern::Sequential, template });
        }
        Ok(requests)
    }

    /// The requests of `--command`.
    fn commands(&self) -> Result<Vec<Request>, BadOption> {
        let count = within("command", self.command.len(), 0, TEMPLATES_MAX)?;
        for (option, given) in
            [("command-ratio", self.command_ratio.len()), ("command-key-pattern", self.command_key_pattern.len())]
        {
            if given != 0 && given != count {
                return Err(BadOption { option, why: "give one for each --command, or none".to_owned() });
            }
        }
        let mut requests: Vec<Request> = Vec::new();
        for (index, template) in self.command.iter().enumerate() {
            let mut name = template.name();
            if requests.iter().any(|other| other.name == name) {
                name = format!("{name}#{}", index + 1);
            }
            let ratio = within("command-ratio", self.command_ratio.get(index).copied().unwrap_or(1), 1, RATIO_MAX)?;
            let pattern = self.command_key_pattern.get(index).copied().unwrap_or(KeyPattern::Random);
            requests.push(Request { name, ratio, pattern, template: template.clone() });
        }
        Ok(requests)
    }

    /// The starting rate of a search.
    pub(crate) fn first_rate(&self) -> f64 {
        self.rate.unwrap_or(FIRST_RATE)
    }

    /// The settings of one step of a search.
    pub(crate) fn at_rate(&self, settings: &Settings, rate: f64, first: bool) -> Settings {
        let mode = self.open_loop(rate);
        Settings { mode, preload: settings.verify || (settings.preload && first), ..settings.clone() }
    }

    /// The workload's name in reports.
    pub(crate) fn workload_name(&self, settings: &Settings) -> String {
        let name = |value: &dyn std::fmt::Debug| format!("{value:?}").to_lowercase();
        let mix = match self.workload {
            _ if !self.command.is_empty() => self.command.iter().map(Template::name).collect::<Vec<_>>().join(", "),
            Named::Mixed => format!("mixed, {} % reads", self.gets.unwrap_or(GETS_PERCENT)),
            Named::Set if settings.write == Write::Incr => "incr".to_owned(),
            named => name(&named),
        };
        let spread = self.distribution.map(|spread| format!(", {}", name(&spread))).unwrap_or_default();
        if settings.write == Write::Incr {
            return format!("{mix}{spread}, counters");
        }
        if !settings.requests.is_empty() && !sends_values(settings) {
            return format!("{mix}{spread}");
        }
        let Sizes { least, most } = settings.value_sizes;
        let bytes = if least == most { format!("{least}") } else { format!("{least}-{most}") };
        format!("{mix}{spread}, values of {bytes} B")
    }
}

/// A time such as `500ms` or `8s`; a plain number is seconds.
fn time(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let number: f64 = digits.parse().map_err(|_| format!("{text:?} is no time; write 500us, 20ms, 8s or 5m"))?;
    let unit = match &text[digits.len()..] {
        "us" => 1e-6,
        "ms" => 1e-3,
        "" | "s" => 1.0,
        "m" => 60.0,
        unit => return Err(format!("{unit:?} is no unit of time; write us, ms, s or m")),
    };
    Duration::try_from_secs_f64(number * unit).map_err(|_| format!("{text:?} is no length of time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &str) -> RunArguments {
        let words = ["annulus-load", "run"].into_iter().chain(options.split_whitespace());
        let Chore::Run(run) = Arguments::try_parse_from(words).unwrap().chore else { panic!("a run") };
        *run
    }

    fn settings(options: &str) -> Result<Settings, BadOption> {
        parse(options).settings()
    }

    #[test]
    fn a_mix_of_get_and_set_runs_and_names_its_unused_options() {
        for (options, expected) in [
            ("--rate 9 --arrivals constant --gets 9 --write ex --wait 1 --value-bytes 9 --distribution hot", ""),
            ("--closed --workload a --arrivals constant --gets 9", "arrivals gets"),
            ("--closed --workload get --write ex --wait 1 --value-bytes 9", "write wait value-bytes"),
            ("--closed --workload get --write ex --wait 1 --value-bytes 9 --preload", ""),
            ("--closed --workload insert --distribution hot --write incr --value-bytes 9", "value-bytes distribution"),
        ] {
            let unused = parse(options).unused(&settings(options).unwrap());
            assert_eq!(Vec::from_iter(unused.iter().map(|unused| unused.option)).join(" "), expected, "{options}");
        }
    }

    #[test]
    fn templates_take_the_options_that_they_or_their_preload_use() {
        let all = "--closed --keys 9 --key-prefix p --key-bytes 20 --value-bytes 9 --distribution hot";
        for workload in ["--workload hash", "--workload e", "--command __number__ --preload"] {
            assert_eq!(settings(&format!("{all} {workload}")).err(), None, "{workload}");
        }
    }

    #[test]
    fn options_become_settings() {
        let open = settings("--rate 5000 --duration 250ms --value-bytes 10-20").unwrap();
        assert_eq!(open.mode, Mode::Open { rate: 5000.0, arrivals: Arrivals::Poisson });
        assert_eq!((open.pipeline, open.duration), (OPEN_PIPELINE, Duration::from_millis(250)));
        let closed = settings("--closed --connections 8 --pipeline 16 --verify").unwrap();
        assert_eq!((closed.mode, closed.pipeline, closed.preload), (Mode::Closed, 16, true));
    }

    #[test]
    fn what_cannot_be_is_named() {
        for (options, option) in [
            ("", "rate"),
            ("--rate 0", "rate"),
            ("--closed --connections 0", "connections"),
            ("--closed --connections 2 --threads 3", "connections"),
            ("--closed --pipeline 0", "pipeline"),
            ("--closed --verify --value-bytes 8", "value-bytes"),
            ("--closed --key-bytes 4", "key-bytes"),
            ("--closed --keys 0", "keys"),
            ("--closed --compression-ratio 0.5", "compression-ratio"),
            ("--closed --compression-ratio NaN", "compression-ratio"),
            ("--closed --compression-ratio 2 --workload get", "compression-ratio"),
            ("--closed --count 0", "count"),
            ("--closed --max-errors 101", "max-errors"),
            ("--closed --duration 0s", "duration"),
            ("--closed --json z --html ./z", "html"),
            ("--closed --json z --hdr-log src/../z", "hdr-log"),
            ("--closed --key-prefix longer: --key-bytes 16", "key-bytes"),
            ("--closed --workload hash --verify", "verify"),
            ("--closed --command PING --wait 1", "wait"),
            ("--closed --command PING --command-ratio 0", "command-ratio"),
            ("--closed --command PING --command TIME --command-ratio 2", "command-ratio"),
            ("--closed --preload-command PING", "preload-command"),
            ("--closed --timeout 9999999m", "timeout"),
            ("--closed --patience 9999999m", "timeout"),
            ("--closed --workload hash --gets 50", "gets"),
            ("--closed --command PING --gets 50", "gets"),
            ("--closed --workload queue --arrivals constant", "arrivals"),
            ("--closed --workload leaderboard --preload --value-bytes 9", "value-bytes"),
            ("--closed --command PING --keys 9", "keys"),
            ("--closed --command PING --key-prefix p", "key-prefix"),
            ("--closed --command __prefix__ --key-bytes 20", "key-bytes"),
            ("--closed --command PING --command-key-pattern S", "command-key-pattern"),
            ("--closed --command __key__ --command-key-pattern S --distribution hot", "distribution"),
        ] {
            assert_eq!(settings(options).unwrap_err().option, option, "{options}");
        }
        assert!(time("x").is_err() && time("3 parsecs").is_err() && time("-1s").is_err());
        assert!(Arguments::try_parse_from(["annulus-load", "run", "--rate", "1", "--closed"]).is_err());
    }

    #[test]
    fn increments_are_not_named_as_values() {
        let name = |options| parse(options).workload_name(&settings(options).unwrap());
        assert_eq!(name("--closed --workload set --write incr"), "incr, counters");
        assert_eq!(name("--closed --workload a --write incr"), "a, counters");
        assert_eq!(name("--closed --workload set"), "set, values of 100 B");
    }
}
