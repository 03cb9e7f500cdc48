//! The flags with which `admin`, `import` and `export` reach a node. They override the environment, and that a file.

use std::path::PathBuf;

use super::{Credentials, PASSWORD_VARIABLE};
use crate::command_line::url::Url;
use crate::config::ConfigLimits;
use crate::config::client::ClientConfig;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ClientFlags {
    /// The base port of any node, also as a redis:// or rediss:// URL [default: 127.0.0.1:7379]
    #[arg(long, value_name = "HOST:PORT")]
    endpoint: Option<String>,
    /// File whose first line is the password [default: the environment variable ANNULUS_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) credentials: Credentials,
    /// TOML file with these flags as keys, or a node's configuration. Each flag is also a variable, such as ANNULUS_ENDPOINT
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Replaces an endpoint that is a URL by the settings that it stands for.
fn expand_url(config: &mut ClientConfig) -> Result<(), String> {
    let Some(text) = config.endpoint.take_if(|text| text.contains("://")) else { return Ok(()) };
    let url = Url::parse(&text, ConfigLimits::LISTEN.port()).map_err(|why| format!("--endpoint: {why}"))?;
    if url.database.is_some_and(|number| number != 0) {
        return Err("--endpoint names a whole node: remove the database from its URL".to_owned());
    }
    config.endpoint = Some(url.endpoint);
    config.tls |= url.has_tls;
    config.user = url.user.or(config.user.take());
    if url.password.is_some() {
        config.password = url.password;
        config.password_file = None;
    }
    Ok(())
}

impl ClientFlags {
    pub(crate) fn endpoint(&self) -> String {
        self.endpoint.clone().unwrap_or_else(|| ConfigLimits::LISTEN.to_string())
    }

    pub(crate) fn names_node(&self) -> bool {
        self.endpoint.is_some()
    }

    /// Takes the flags that are not given from the environment and the file.
    pub(crate) fn resolve(mut self) -> Result<Self, String> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let file = self.config.take().or_else(|| variable("ANNULUS_CONFIG").map(PathBuf::from));
        let config = file.as_deref().map(ClientConfig::read).transpose().map_err(|error| error.to_string())?;
        let (mut config, credentials) = (config.unwrap_or_default(), &mut self.credentials);
        expand_url(&mut config)?;
        if variable(PASSWORD_VARIABLE).is_some() {
            config.password_file = None;
            config.password = None;
            config.default_password = None;
        }
        config.apply_environment(variable)?;
        config.endpoint = self.endpoint.or(config.endpoint);
        expand_url(&mut config)?;
        self.endpoint = config.endpoint;
        let has_port = |text: &String| {
            text.rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && !host.contains('@') && port.parse::<u16>().is_ok())
        };
        if !self.endpoint.as_ref().is_none_or(has_port) {
            return Err("--endpoint has the form HOST:PORT, also in ANNULUS_ENDPOINT and in a file".to_owned());
        }
        self.password_file = self.password_file.or(config.password_file);
        credentials.user = credentials.user.take().or(config.user);
        let is_default = credentials.user().is_none_or(|user| user == "default");
        credentials.password = config.password.or(config.default_password.filter(|_| is_default));
        credentials.tls |= config.tls;
        credentials.cacert = credentials.cacert.take().or(config.cacert);
        credentials.cert = credentials.cert.take().or(config.cert);
        credentials.key = credentials.key.take().or(config.key);
        if credentials.cert.is_some() != credentials.key.is_some() {
            return Err("a client certificate needs both `cert` and `key`".to_owned());
        }
        Ok(self)
    }
}
