//! The settings with which the command line reaches a node, from the environment or from a file.

use std::ffi::OsString;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};

use super::source::{self, ConfigError, Origin, Raw, Sources};
use super::{ConfigLimits, Password, RuntimeConfig, parse};

/// The keys of a client's file. Each is also a flag, and in upper case after `ANNULUS_` an environment variable.
const KEYS: [&str; 7] = ["endpoint", "user", "password-file", "tls", "cacert", "cert", "key"];

#[derive(Debug, Default)]
pub(crate) struct ClientConfig {
    pub(crate) endpoint: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
    /// The password in the endpoint's URL.
    pub(crate) password: Option<Password>,
    /// The `requirepass` of a node's file.
    pub(crate) default_password: Option<Password>,
    pub(crate) tls: bool,
    pub(crate) cacert: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl ClientConfig {
    /// Reads a client's file, or a node's.
    pub(crate) fn read(path: &Path) -> Result<Self, ConfigError> {
        let (name, text) = (path.display().to_string(), source::read_text(path)?);
        let table = DeTable::parse(&text).map(|table| table.into_inner()).unwrap_or_default();
        // A node has the key `tls` too, but with a word.
        let is_of_client = |key: &str, value: &DeValue<'_>| {
            KEYS.contains(&key) && (key != "tls" || matches!(value, DeValue::Boolean(_)))
        };
        if !table.iter().any(|(key, value)| is_of_client(key.get_ref(), value.get_ref())) {
            return Self::of_node(&Sources::parse(&name, &text)?);
        }
        let mut config = Self::default();
        for (key, value) in &table {
            let origin = Origin::File(name.as_str().into(), source::line_of(&text, key.span().start));
            Raw::from_toml(value.get_ref())
                .and_then(|raw| config.set(key.get_ref(), &raw, path.parent().unwrap_or(path)))
                .map_err(|why| ConfigError::new(key.get_ref(), origin, why))?;
        }
        Ok(config)
    }

    fn of_node(sources: &Sources) -> Result<Self, ConfigError> {
        let text = |key| sources.get(key, Raw::text);
        let tls = text("tls-cert-file")?.is_some() && text("tls")?.is_none_or(|mode| mode != "off");
        let listen = sources.get("listen", parse::address)?.unwrap_or(ConfigLimits::LISTEN);
        let (port, is_unspecified) = (listen.port(), listen.ip().is_unspecified());
        // The certificate names the announced host.
        let endpoint = match text("announce-host")?.filter(|_| tls) {
            Some(host) if host.contains(':') => format!("[{host}]:{port}"),
            Some(host) => format!("{host}:{port}"),
            None if is_unspecified && listen.is_ipv4() => SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string(),
            None if is_unspecified => SocketAddr::from((Ipv6Addr::LOCALHOST, port)).to_string(),
            None => text("listen")?.unwrap_or_else(|| listen.to_string()),
        };
        let default_password = RuntimeConfig::build(sources)?.requirepass;
        Ok(Self { endpoint: Some(endpoint), default_password, tls, ..Self::default() })
    }

    /// Lets environment variables override the settings.
    pub(crate) fn apply_environment(&mut self, variable: impl Fn(&str) -> Option<OsString>) -> Result<(), String> {
        for key in KEYS {
            let name = format!("ANNULUS_{}", key.to_ascii_uppercase().replace('-', "_"));
            if let Some(value) = variable(&name) {
                let raw = value.into_string().map(Raw::Text).map_err(|_| "it is not UTF-8".to_owned());
                raw.and_then(|raw| self.set(key, &raw, Path::new(""))).map_err(|why| format!("{name}: {why}"))?;
            }
        }
        Ok(())
    }

    /// A relative path begins at `directory`.
    fn set(&mut self, key: &str, raw: &Raw, directory: &Path) -> Result<(), String> {
        let path = || raw.text().map(|text| Some(directory.join(text)));
        match key {
            "endpoint" => self.endpoint = Some(raw.text()?),
            "user" => self.user = Some(raw.text()?),
            "password-file" => self.password_file = path()?,
            "tls" => {
                self.tls = match raw.text().as_deref() {
                    Ok(digit @ ("0" | "1")) => digit == "1",
                    _ => parse::boolean(raw)?,
                };
            }
            "cacert" => self.cacert = path()?,
            "cert" => self.cert = path()?,
            "key" => self.key = path()?,
            _ => return Err(format!("a client's file has only the keys {}", KEYS.join(", "))),
        }
        Ok(())
    }
}
