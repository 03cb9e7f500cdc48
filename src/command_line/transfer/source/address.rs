//! The address of a running source, and the flags for its password and TLS.

use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use crate::client::Pipeline;
use crate::command_line::admin::{self, AdminError, Credentials};
use crate::command_line::transfer::connection::Login;
use crate::command_line::url::Url;

pub(super) const PASSWORD_VARIABLE: &str = "ANNULUS_SOURCE_PASSWORD";
const DEFAULT_PORT: u16 = 6379;
/// Since Redis 7.2, it keeps a connection's reads out of the eviction order.
pub(super) const NO_TOUCH: [&[u8]; 3] = [b"CLIENT", b"NO-TOUCH", b"ON"];

#[derive(Debug, clap::Args)]
pub(in super::super) struct SourceFlags {
    /// File whose first line is the source's password [default: the environment variable ANNULUS_SOURCE_PASSWORD]
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// With rediss://, trust the authorities in this PEM file instead of the system's
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<PathBuf>,
    /// With rediss://, present this client certificate
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// The key of that client certificate
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// Accept any certificate that --source-cacert has signed, as redis-cli does, whatever its names and its X.509 version
    #[arg(long, requires = "source_cacert")]
    source_legacy_tls: bool,
}

#[derive(Clone)]
pub(in super::super) struct Address {
    /// `HOST:PORT` of the server that the user has named.
    pub(in super::super) endpoint: String,
    pub(in super::super) login: Login,
    /// The database that its URL selects.
    pub(in super::super) database: Option<u64>,
}

/// `None` for a file. `HOST:PORT` is a server, unless a file has that name.
fn url_of(source: &Path) -> Option<Result<Url, &'static str>> {
    let text = source.to_string_lossy();
    if text.contains("://") {
        return Some(Url::parse(&text, DEFAULT_PORT));
    }
    Url::parse(&format!("redis://{text}"), DEFAULT_PORT)
        .ok()
        .filter(|url| url.endpoint == text && !source.exists())
        .map(Ok)
}

impl SourceFlags {
    /// The running server that the arguments name; `None` if they name none.
    pub(in super::super) fn address_among(&self, sources: &[PathBuf]) -> Result<Option<Address>, AdminError> {
        let usage = |text: &str| AdminError::Usage(text.to_owned());
        let url = sources.iter().find_map(|source| url_of(source)).transpose().map_err(usage)?;
        if (self.source_cacert.is_some() || self.source_cert.is_some()) && !url.as_ref().is_some_and(|url| url.has_tls)
        {
            return Err(usage("--source-cacert and --source-cert need a source that begins with rediss://"));
        }
        match url {
            None if self.source_password_file.is_some() => Err(usage("--source-password-file needs a running source")),
            None => Ok(None),
            Some(_) if sources.len() > 1 => {
                Err(usage("a running source stands alone: of a Redis Cluster, name one node"))
            }
            Some(url) => Ok(Some(Address { login: self.login(&url)?, endpoint: url.endpoint, database: url.database })),
        }
    }

    fn login(&self, url: &Url) -> Result<Login, AdminError> {
        let password = match (&self.source_password_file, &url.password) {
            (Some(path), _) => Some(admin::read_password(path)?),
            (None, Some(password)) => {
                eprintln!("annulus: the list of processes shows the URL's password; {PASSWORD_VARIABLE} avoids that");
                Some(password.reveal().into())
            }
            (None, None) => std::env::var_os(PASSWORD_VARIABLE).map(OsStringExt::into_vec),
        };
        let mut greeting = match (&url.user, password) {
            (Some(user), password) => Pipeline::of(&[b"AUTH", user.as_bytes(), &password.unwrap_or_default()]),
            (None, Some(password)) => Pipeline::of(&[b"AUTH", &password]),
            (None, None) => Pipeline::of(&[b"PING"]),
        };
        greeting.push(&NO_TOUCH);
        let tls = Credentials::of_tls(self.source_cacert.clone(), self.source_cert.clone(), self.source_key.clone());
        let connector = match url.has_tls {
            true if self.source_legacy_tls => tls.legacy_connector().map(Some),
            true => tls.connector(),
            false => Ok(None),
        };
        Ok(Login {
            connector: connector.map_err(|why| AdminError::Usage(why.replacen("--", "--source-", 1)))?,
            greeting,
        })
    }
}
