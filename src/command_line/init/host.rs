//! A machine of a cluster, as `annulus init` is given it.

use std::net::IpAddr;

use crate::config::ConfigLimits;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host {
    /// A name in lower case, or an address without brackets.
    pub(super) name: String,
    pub(super) port: u16,
}

impl Host {
    /// Reads `HOST` or `HOST:PORT`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let is_address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !is_address(text) => (name, port.parse().unwrap_or(0)),
            _ => (text, ConfigLimits::LISTEN.port()),
        };
        if port == 0 || port.checked_add(ConfigLimits::PEER_PORT_OFFSET).is_none() {
            return Err("the port is a number from 1 to 55535".to_owned());
        }
        if let Ok(address) = name.trim_matches(['[', ']']).parse::<IpAddr>() {
            if address.is_unspecified() {
                return Err("give the address at which the other machines reach this one".to_owned());
            }
            return Ok(Self { name: address.to_string(), port });
        }
        let is_label = |label: &str| {
            let is_plain = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            is_plain && (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
        };
        let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        if name.len() > 240 || is_numeric || !name.split('.').all(is_label) {
            return Err("it is neither a host name nor an IP address; separate hosts with spaces".to_owned());
        }
        Ok(Self { name: name.to_ascii_lowercase(), port })
    }

    /// `HOST:PORT`.
    pub(super) fn endpoint(&self) -> String {
        let Self { name, port } = self;
        if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") }
    }

    /// The name of the directory with its files.
    pub(super) fn directory(&self) -> String {
        let name = self.name.replace(':', "_");
        if self.port == ConfigLimits::LISTEN.port() { name } else { format!("{name}_{}", self.port) }
    }

    /// The settings that give a node this address. A machine often resolves its own name to loopback, so a node with a name
    /// listens on all addresses.
    pub(super) fn settings(&self) -> String {
        if self.name.parse::<IpAddr>().is_ok() {
            format!("listen = \"{}\"\n", self.endpoint())
        } else {
            format!("listen = \"0.0.0.0:{}\"\nannounce-host = \"{}\"\n", self.port, self.name)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_an_endpoint_and_a_directory() {
        for (text, endpoint, directory) in [
            ("10.0.0.1", "10.0.0.1:7379", "10.0.0.1"),
            ("DB1.example.com:7000", "db1.example.com:7000", "db1.example.com_7000"),
            ("fd00::1", "[fd00::1]:7379", "fd00__1"),
            ("[fd00::1]:7000", "[fd00::1]:7000", "fd00__1_7000"),
        ] {
            let host = Host::parse(text).unwrap();
            assert_eq!((host.endpoint().as_str(), host.directory().as_str()), (endpoint, directory));
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for text in ["", "..", "../etc", "db1,db2", "db1:0", "db1:60000", "db1:", "0.0.0.0", "10.0.0", "db\u{a0}1"] {
            assert!(Host::parse(text).is_err(), "{text}");
        }
    }
}
