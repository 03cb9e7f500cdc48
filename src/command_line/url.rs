//! The URL of a server, as Redis' client libraries write it.
//!
//! Invariant: no error repeats a URL, because it may have a password in it.

use percent_encoding::percent_decode_str;

use crate::config::Password;

const FORM: &str = "a URL has the form redis://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE], or rediss://… for TLS";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) has_tls: bool,
    pub(super) user: Option<String>,
    pub(super) password: Option<Password>,
    /// `HOST:PORT`.
    pub(super) endpoint: String,
    pub(super) database: Option<u64>,
}

/// `None` for an empty text.
fn decode(text: &str) -> Result<Option<String>, &'static str> {
    Ok(Some(percent_decode_str(text).decode_utf8().or(Err(FORM))?.into_owned()).filter(|text| !text.is_empty()))
}

fn endpoint_of(server: &str, default_port: u16) -> Option<String> {
    let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (server, default_port),
    };
    let is_valid = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|letter| letter.is_alphanumeric() || "-._".contains(letter)),
    };
    is_valid.then(|| format!("{host}:{port}"))
}

impl Url {
    pub(super) fn parse(text: &str, default_port: u16) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(FORM)?;
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(FORM),
        };
        // People paste passwords without escaping them, so the last `@` counts.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, mut password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (server, mut database) = rest.split_once('/').unwrap_or((rest, ""));
        if user.contains(['?', '/']) || login.contains("password=") {
            return Err(FORM);
        }
        for option in query.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("db", number)) => database = number,
                Some(("password", text)) => password = text,
                _ => return Err("a URL takes only the options db and password: remove those of your client library"),
            }
        }
        Ok(Self {
            has_tls,
            user: decode(user)?,
            password: decode(password)?.map(Password::new),
            endpoint: endpoint_of(server, default_port).ok_or(FORM)?,
            database: decode(database.trim_end_matches('/'))?.map(|it| it.parse().or(Err(FORM))).transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_understood_or_refused() {
        for (text, parts) in [
            ("redis://old", "false - - old:6379 None"),
            ("REDISS://ann%40shop@old:1/", "true ann@shop - old:1 None"),
            ("valkey://[::1]/3", "false - - [::1]:6379 Some(3)"),
            ("valkeys://:p%2Fw@h", "true - p/w h:6379 None"),
            ("redis://u:a@b/c?#@h:2/0", "false u a@b/c?# h:2 Some(0)"),
            ("redis://h?db=2&password=pw", "false - pw h:6379 Some(2)"),
        ] {
            let Url { has_tls, user, password, endpoint, database } = Url::parse(text, 6379).unwrap();
            let (user, password) = (user.as_deref().unwrap_or("-"), password.as_ref().map_or("-", Password::reveal));
            assert_eq!(format!("{has_tls} {user} {password} {endpoint} {database:?}"), parts);
        }
        for rest in ["h:1/secret", "u:secret", "u:secret:1", "", "h?ssl=true", "h:1?password=se@cret"] {
            assert!(Url::parse(&format!("redis://{rest}"), 1).is_err(), "{rest}");
        }
        assert!(Url::parse("http://h", 1).is_err());
    }
}
