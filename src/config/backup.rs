//! The settings for backups. `annulus import --backup` names a target in the same way.
//!
//! Invariant: a target in S3 has a source of credentials, so no default leads to a metadata service.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::aws::CredentialSource;
use super::parse;
use super::source::{ConfigError, Sources};

const EVERY: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
const KEEP: Duration = Duration::from_secs(7 * 86_400);
const RATE_BYTES: u64 = 32 << 20;
const REGION: &str = "us-east-1";
/// A run that takes longer fails. Retention relies on that, so `backup-keep` is at least as long.
pub(crate) const RUN_TIME_MAX: Duration = Duration::from_secs(86_400);
/// Retention reads the manifest of each kept run.
const RUNS_MAX: u64 = 100_000;

/// The place of the backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    Directory(PathBuf),
    Bucket { bucket: String, prefix: String, access: S3Access },
}

/// How an S3-compatible store is reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct S3Access {
    /// The URL of an S3-compatible store [default: Amazon S3]
    #[arg(long = "backup-endpoint", id = "backup_endpoint", value_name = "URL", requires = "backup")]
    pub(crate) endpoint: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long = "backup-region", value_name = "NAME", requires = "backup")]
    pub(crate) region: Option<String>,
    /// A file with aws_access_key_id and aws_secret_access_key, as in ~/.aws/credentials [default: the AWS_ variables]
    #[arg(long = "backup-credentials-file", value_name = "FILE", requires = "backup")]
    pub(crate) credentials_file: Option<PathBuf>,
    /// Take the credentials from this machine's EC2 instance role
    #[arg(long = "backup-instance-role", requires = "backup")]
    pub(crate) instance_role: bool,
    /// Trust the authorities in this PEM file for the store's certificate, instead of the system's
    #[arg(long = "backup-ca-file", value_name = "FILE", requires = "backup")]
    pub(crate) ca_file: Option<PathBuf>,
}

impl S3Access {
    pub(crate) fn is_plain(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"))
    }

    pub(crate) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or(REGION)
    }
}

impl Target {
    /// Parses a directory or `s3://BUCKET/PATH`. No error repeats a URL, which may have a password.
    pub(crate) fn parse(text: &str, access: S3Access) -> Result<Self, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            if access != S3Access::default() {
                return Err("a directory needs no endpoint, region or credentials: remove them, or write s3://".into());
            }
            return parse::absolute(text).map(Self::Directory);
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if !scheme.eq_ignore_ascii_case("s3") || bucket.is_empty() || !bucket.chars().all(is_name) {
            return Err("write a directory, or s3://BUCKET/PATH; a store's URL goes into backup-endpoint".into());
        }
        let prefix = prefix.trim_matches('/');
        if !prefix.is_empty()
            && !prefix.split('/').all(|part| part.chars().all(is_name) && !matches!(part, "" | "." | ".."))
        {
            return Err("the path in the bucket may have letters, digits, `.`, `_` and `-` between its slashes".into());
        }
        let is_url = |url: &str| {
            let rest = url.strip_prefix("https://").or(url.strip_prefix("http://")).map(|it| it.trim_end_matches('/'));
            rest.is_some_and(|host| !host.is_empty() && host.chars().all(|c| is_name(c) || ":[]/".contains(c)))
        };
        if !access.endpoint.as_deref().is_none_or(is_url) {
            return Err("backup-endpoint has the form https://HOST:PORT or http://HOST:PORT, without a password".into());
        }
        if access.region().is_empty() || !access.region().chars().all(is_name) {
            return Err("backup-region is a name such as eu-west-1".into());
        }
        if access.ca_file.is_some() && access.is_plain() {
            return Err("backup-ca-file needs a backup-endpoint that begins with https://".into());
        }
        if access.credentials_file.is_some() && access.instance_role {
            return Err("a bucket takes either backup-credentials-file or backup-instance-role, not both".into());
        }
        if access.credentials_file.is_none() && !access.instance_role {
            CredentialSource::of_environment()?;
        }
        Ok(Self::Bucket { bucket: bucket.to_owned(), prefix: prefix.to_owned(), access })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(formatter),
            Self::Bucket { bucket, prefix, .. } if prefix.is_empty() => write!(formatter, "s3://{bucket}"),
            Self::Bucket { bucket, prefix, .. } => write!(formatter, "s3://{bucket}/{prefix}"),
        }
    }
}

/// The settings of this module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupConfig {
    pub(crate) target: Option<Target>,
    /// `None` if only operators start runs.
    pub(crate) every: Option<Duration>,
    /// The time of a run after midnight, in UTC.
    pub(crate) at: Duration,
    pub(crate) keep: Duration,
    /// The bytes that a run reads in a second.
    pub(crate) rate_bytes: u64,
}

fn time_of_day(text: &str) -> Result<Duration, String> {
    let fields = text.split_once(':').filter(|(_, minutes)| minutes.len() == 2);
    match fields.map(|(hours, minutes)| (hours.parse::<u64>(), minutes.parse::<u64>())) {
        Some((Ok(hours @ ..24), Ok(minutes @ ..60))) => Ok(Duration::from_secs(3600 * hours + 60 * minutes)),
        _ => Err(format!("`{text}` is no time of day: write it in UTC, as \"02:30\"")),
    }
}

impl BackupConfig {
    /// A number that grows whenever a run is due; `None` without a schedule.
    pub(crate) fn period(&self, unix_ms: u64) -> Option<u128> {
        Some(u128::from(unix_ms).saturating_sub(self.at.as_millis()) / self.every?.as_millis())
    }

    pub(super) fn build(sources: &Sources) -> Result<Self, ConfigError> {
        let access = S3Access {
            endpoint: sources.get("backup-endpoint", |raw| raw.text())?,
            region: sources.get("backup-region", |raw| raw.text())?,
            credentials_file: sources.get("backup-credentials-file", parse::path)?,
            instance_role: sources.get("backup-instance-role", parse::boolean)?.unwrap_or(false),
            ca_file: sources.get("backup-ca-file", parse::path)?,
        };
        let at = sources.get("backup-at", |raw| time_of_day(&raw.text()?))?;
        let every = sources.get("backup-every", |raw| match raw.text()?.eq_ignore_ascii_case("never") {
            true => Ok(None),
            false => parse::duration(raw).map(Some).map_err(|why| format!("{why}; or write never")),
        })?;
        let (keep, rate_bytes) =
            (sources.get("backup-keep", parse::duration)?, sources.get("backup-rate", parse::bytes)?);
        let has_others =
            access != S3Access::default() || every.is_some() || at.or(keep).is_some() || rate_bytes.is_some();
        let config = Self {
            target: sources.get("backup-to", |raw| Target::parse(&raw.text()?, access.clone()))?,
            every: every.unwrap_or(Some(if at.is_some() { DAY } else { EVERY })),
            at: at.unwrap_or_default(),
            keep: keep.unwrap_or(KEEP),
            rate_bytes: rate_bytes.unwrap_or(RATE_BYTES),
        };
        let fits_day = |every: Duration| every.max(DAY).as_millis().is_multiple_of(every.min(DAY).as_millis());
        let (key, text) = match config.every.map(|every| every.as_secs()) {
            _ if has_others && config.target.is_none() => ("backup-to", "the other backup settings need it"),
            Some(0) => ("backup-every", "it is at least 1s, or never"),
            _ if at.is_some() && !config.every.is_some_and(fits_day) => {
                ("backup-at", "it needs a backup-every that divides a day, or is whole days")
            }
            _ if config.keep < RUN_TIME_MAX => ("backup-keep", "it is at least 1d"),
            Some(every_s) if config.keep.as_secs() / every_s > RUNS_MAX => {
                ("backup-every", "at most 100,000 runs are kept: raise it, or lower backup-keep")
            }
            _ if config.rate_bytes < 64 << 10 => ("backup-rate", "it is at least 64KiB"),
            _ => return Ok(config),
        };
        Err(sources.error(key, text))
    }

    /// A key's value as it would be written in the file; `None` if it is not set.
    pub(crate) fn value(&self, key: &str) -> Option<String> {
        let access = match &self.target {
            Some(Target::Bucket { access, .. }) => access,
            _ => &S3Access::default(),
        };
        match key {
            "backup-to" => self.target.as_ref().map(Target::to_string),
            "backup-every" => Some(self.every.map_or_else(|| "never".to_owned(), parse::format_long_duration)),
            "backup-at" => Some(format!("{:02}:{:02}", self.at.as_secs() / 3600, self.at.as_secs() / 60 % 60)),
            "backup-ca-file" => access.ca_file.as_ref().map(|path| path.display().to_string()),
            "backup-keep" => Some(parse::format_long_duration(self.keep)),
            "backup-rate" => Some(parse::format_bytes(self.rate_bytes)),
            "backup-endpoint" => access.endpoint.clone(),
            "backup-region" => Some(access.region().to_owned()),
            "backup-credentials-file" => access.credentials_file.as_ref().map(|path| path.display().to_string()),
            "backup-instance-role" => Some(access.instance_role.to_string()),
            other => unreachable!("every key of the table has a value: {other}"),
        }
    }
}
