//! The address of a running source, and the flags for its password and TLS.
//!
//! Invariant: no error repeats an address that was not understood, because it may have a password in it.

use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use crate::client::Pipeline;
use crate::command_line::admin::{self, AdminError, Credentials};
use crate::command_line::transfer::connection::Login;

pub(super) const PASSWORD_VARIABLE: &str = "ANNULUS_SOURCE_PASSWORD";
const DEFAULT_PORT: u16 = 6379;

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
}

#[derive(Clone)]
pub(in super::super) struct Address {
    /// `HOST:PORT` of the server that the user has named.
    pub(in super::super) endpoint: String,
    pub(in super::super) login: Login,
}

#[derive(Debug, PartialEq, Eq)]
struct Url<'a> {
    has_tls: bool,
    user: Option<&'a str>,
    endpoint: String,
}

impl SourceFlags {
    /// The running server that the arguments name; `None` if they name none.
    pub(in super::super) fn address_among(&self, sources: &[PathBuf]) -> Result<Option<Address>, AdminError> {
        let usage = |text: &str| AdminError::Usage(text.to_owned());
        let text = sources.iter().map(|source| source.to_string_lossy()).find(|source| source.contains("://"));
        let url = text.as_deref().map(Url::parse).transpose().map_err(|why| usage(&why))?;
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
            Some(url) => Ok(Some(Address { login: self.login(&url)?, endpoint: url.endpoint })),
        }
    }

    fn login(&self, url: &Url<'_>) -> Result<Login, AdminError> {
        let password = match &self.source_password_file {
            Some(path) => Some(admin::read_password(path)?),
            None => std::env::var_os(PASSWORD_VARIABLE).map(OsStringExt::into_vec),
        };
        let greeting = match (url.user, password) {
            (Some(user), password) => Pipeline::of(&[b"AUTH", user.as_bytes(), &password.unwrap_or_default()]),
            (None, Some(password)) => Pipeline::of(&[b"AUTH", &password]),
            (None, None) => Pipeline::of(&[b"PING"]),
        };
        let tls = Credentials::of_tls(self.source_cacert.clone(), self.source_cert.clone(), self.source_key.clone());
        let connector = if url.has_tls { tls.connector() } else { Ok(None) };
        Ok(Login {
            connector: connector.map_err(|why| AdminError::Usage(why.replacen("--", "--source-", 1)))?,
            greeting,
        })
    }
}

impl<'a> Url<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let malformed = || {
            "a running source has the form redis://[USER@]HOST[:PORT] or rediss://…, and --db selects a database"
                .to_owned()
        };
        let (scheme, rest) =
            text.split_once("://").filter(|(scheme, _)| ["redis", "rediss"].contains(scheme)).ok_or_else(malformed)?;
        let (user, server) = rest.rsplit_once('@').map_or((None, rest), |(user, server)| (Some(user), server));
        if user.is_some_and(|user| user.contains(':')) {
            return Err(format!(
                "the source's address has a password, which other users see in the list of processes: give it with \
                 --source-password-file or in {PASSWORD_VARIABLE}"
            ));
        }
        let server = server.strip_suffix('/').unwrap_or(server);
        let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().map_err(|_| malformed())?),
            None => (server, DEFAULT_PORT),
        };
        let is_name = |name: &str| name.chars().all(|letter| letter.is_alphanumeric() || "-._".contains(letter));
        let is_ipv6 = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .is_some_and(|host| host.parse::<std::net::Ipv6Addr>().is_ok());
        if host.is_empty() || !(is_name(host) || is_ipv6) || user == Some("") {
            return Err(malformed());
        }
        Ok(Self { has_tls: scheme == "rediss", user, endpoint: format!("{host}:{port}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_understood_or_refused_without_its_text() {
        let url = |has_tls, user, endpoint: &str| Ok(Url { has_tls, user, endpoint: endpoint.to_owned() });
        assert_eq!(Url::parse("redis://old"), url(false, None, "old:6379"));
        assert_eq!(Url::parse("rediss://ann@old:1/"), url(true, Some("ann"), "old:1"));
        assert_eq!(Url::parse("redis://[::1]"), url(false, None, "[::1]:6379"));
        for rest in [":secret@h", "u:se@cret@h", "h?password=secret", "h:1/secret", "u:secret", "u:secret:1", "", "h/0"]
        {
            assert!(!Url::parse(&format!("redis://{rest}")).unwrap_err().contains("secret"), "{rest}");
        }
        assert!(Url::parse("http://h").is_err());
    }
}
