//! The settings of the web console, and the connections that they admit.
//!
//! Invariant: by default, a port that was opened to a network for metrics shows no data without TLS and a password.

use super::security::ClientCertificates;
use super::source::{ConfigError, Raw, Sources};
use super::{Config, is_loopback, parse};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsoleMode {
    On,
    Off,
    /// Beyond loopback as on it.
    Insecure,
}

#[derive(Debug, Clone)]
pub(crate) struct ConsoleConfig {
    pub(crate) mode: ConsoleMode,
    /// Further names under which browsers reach the node.
    pub(crate) hosts: Vec<String>,
}

impl ConsoleMode {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Insecure => "insecure",
        }
    }
}

impl ConsoleConfig {
    pub(super) fn build(sources: &Sources) -> Result<Self, ConfigError> {
        let modes = [ConsoleMode::On, ConsoleMode::Off, ConsoleMode::Insecure];
        let mode = sources.get("console", |raw| parse::one_of(raw, &modes, ConsoleMode::name))?;
        Ok(Self {
            mode: mode.unwrap_or(ConsoleMode::On),
            hosts: sources.get("console-hosts", hosts)?.unwrap_or_default(),
        })
    }
}

fn hosts(raw: &Raw) -> Result<Vec<String>, String> {
    let host = |name: &str| match name.contains(':') {
        true => Err(format!("`{name}` is not a host name: leave out the scheme and the port")),
        false => parse::host(&Raw::Text(name.trim().to_owned())),
    };
    raw.text()?.split_terminator(',').map(host).collect()
}

impl Config {
    /// Whether the console needs TLS and a password. The port's address decides, and not the client's: a sidecar
    /// proxy makes every client look local.
    pub(crate) fn is_console_guarded(&self) -> bool {
        self.console.mode != ConsoleMode::Insecure && self.http.is_some_and(|address| !is_loopback(address.ip()))
    }

    /// Why a connection may not use the console.
    pub(crate) fn console_refusal(&self, is_encrypted: bool) -> Option<&'static str> {
        match &self.security.tls {
            _ if self.console.mode == ConsoleMode::Off => Some("the console is disabled: the setting `console` is off"),
            _ if is_encrypted => None,
            Some(tls) if tls.client_certificates == ClientCertificates::Yes => {
                Some("this node requires client certificates: open the console with https://")
            }
            _ if !self.is_console_guarded() => None,
            Some(_) => Some("beyond loopback the console needs TLS: open it with https://"),
            None => Some(
                "the console is disabled: beyond loopback it needs a password and TLS (`tls-cert-file`), or `console` \
                 set to insecure",
            ),
        }
    }
}
