//! Finds the source of a bucket's credentials in the environment, by the variables and in the order of Amazon's SDKs.
//!
//! Invariant: no variable leads to EC2's metadata service, and no error quotes a variable's value.

use std::env::VarError;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use hyper::Uri;

/// The addresses at which ECS and EKS serve a container's credentials.
const ECS_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2));
const EKS_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)), IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23))];
const NO_SOURCE: &str = "a bucket needs credentials: set backup-credentials-file or backup-instance-role, or one of the \
                         variables AWS_ACCESS_KEY_ID, AWS_WEB_IDENTITY_TOKEN_FILE, \
                         AWS_CONTAINER_CREDENTIALS_RELATIVE_URI and AWS_CONTAINER_CREDENTIALS_FULL_URI";

/// The keys that sign requests.
#[derive(PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) key_id: String,
    pub(crate) secret_key: String,
    pub(crate) token: Option<String>,
}

/// A token that the Security Token Service (STS) exchanges for the temporary keys of a role.
#[derive(PartialEq, Eq)]
pub(crate) struct WebIdentity {
    pub(crate) token_file: String,
    pub(crate) role_arn: String,
    pub(crate) session_name: String,
    /// `None` for Amazon's service in the bucket's region.
    pub(crate) sts_endpoint: Option<String>,
}

/// An HTTP service that gives temporary keys to a container.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ContainerEndpoint {
    pub(crate) url: Uri,
    pub(crate) authorization: Authorization,
}

/// The source of the header `Authorization` for a container's endpoint.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Authorization {
    None,
    Token(String),
    File(PathBuf),
}

#[derive(PartialEq, Eq)]
pub(crate) enum CredentialSource {
    Keys(Credentials),
    WebIdentity(WebIdentity),
    Container(ContainerEndpoint),
    /// Only the setting `backup-instance-role` chooses it.
    InstanceRole,
}

/// Reads variables. An empty one counts as not set.
struct Variables<'a>(&'a dyn Fn(&str) -> Result<String, VarError>);

impl Variables<'_> {
    fn get(&self, name: &str) -> Result<Option<String>, String> {
        match (self.0)(name) {
            Ok(value) if value.trim().is_empty() => Ok(None),
            Ok(value) => Ok(Some(value.trim().to_owned())),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(format!("{name} is not UTF-8")),
        }
    }

    /// Reads a value that goes into an HTTP header.
    fn get_ascii(&self, name: &str) -> Result<Option<String>, String> {
        match self.get(name)? {
            Some(value) if !value.chars().all(|c| c.is_ascii_graphic() || c == ' ') => {
                Err(format!("{name} has a character that is not printable ASCII, such as a curly quote"))
            }
            value => Ok(value),
        }
    }

    fn keys(&self) -> Result<Option<Credentials>, String> {
        match (self.get_ascii("AWS_ACCESS_KEY_ID")?, self.get_ascii("AWS_SECRET_ACCESS_KEY")?) {
            (Some(key_id), Some(secret_key)) => {
                Ok(Some(Credentials { key_id, secret_key, token: self.get_ascii("AWS_SESSION_TOKEN")? }))
            }
            (Some(_), None) => Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is missing".to_owned()),
            (None, Some(_)) => Err("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is missing".to_owned()),
            (None, None) => Ok(None),
        }
    }

    fn web_identity(&self) -> Result<Option<WebIdentity>, String> {
        // Other tools use AWS_ROLE_ARN alone, so only the token chooses this source.
        let Some(token_file) = self.get("AWS_WEB_IDENTITY_TOKEN_FILE")? else { return Ok(None) };
        let role_arn =
            self.get("AWS_ROLE_ARN")?.ok_or("AWS_WEB_IDENTITY_TOKEN_FILE is set, but AWS_ROLE_ARN is missing")?;
        let session_name = self.get("AWS_ROLE_SESSION_NAME")?.unwrap_or_else(|| "annulus".to_owned());
        let sts_endpoint = self.get("AWS_ENDPOINT_URL_STS")?;
        let is_https = |text: &str| parse_url(text).is_some_and(|url| url.scheme_str() == Some("https"));
        if !sts_endpoint.as_deref().is_none_or(is_https) {
            return Err("AWS_ENDPOINT_URL_STS has the form https://HOST:PORT, without a password".to_owned());
        }
        Ok(Some(WebIdentity { token_file, role_arn, session_name, sts_endpoint }))
    }

    fn container_url(&self) -> Result<Option<Uri>, String> {
        if let Some(path) = self.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")? {
            // Without the slash, the text could change the host.
            return match parse_url(&format!("http://{ECS_ADDRESS}{path}")) {
                Some(url) if path.starts_with('/') => Ok(Some(url)),
                _ => Err("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is a path that begins with a slash".to_owned()),
            };
        }
        let Some(text) = self.get("AWS_CONTAINER_CREDENTIALS_FULL_URI")? else { return Ok(None) };
        match parse_url(&text) {
            Some(url) if may_serve_container(&url) => Ok(Some(url)),
            _ => Err("AWS_CONTAINER_CREDENTIALS_FULL_URI is a URL without a password; it needs https://, unless its \
                      host is loopback or the address of ECS or EKS"
                .to_owned()),
        }
    }

    fn container(&self) -> Result<Option<ContainerEndpoint>, String> {
        let Some(url) = self.container_url()? else { return Ok(None) };
        let authorization = if let Some(path) = self.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")? {
            Authorization::File(path.into())
        } else if let Some(token) = self.get_ascii("AWS_CONTAINER_AUTHORIZATION_TOKEN")? {
            Authorization::Token(token)
        } else {
            Authorization::None
        };
        Ok(Some(ContainerEndpoint { url, authorization }))
    }

    /// A source that is set only in part is an error, because the next one may have other rights.
    fn source(&self) -> Result<CredentialSource, String> {
        if let Some(keys) = self.keys()? {
            return Ok(CredentialSource::Keys(keys));
        }
        if let Some(identity) = self.web_identity()? {
            return Ok(CredentialSource::WebIdentity(identity));
        }
        match self.container()? {
            Some(endpoint) => Ok(CredentialSource::Container(endpoint)),
            None => Err(NO_SOURCE.to_owned()),
        }
    }
}

/// Accepts a URL with a host, and without a user or a password.
fn parse_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let has_login = url.authority()?.as_str().contains('@');
    if has_login { None } else { Some(url) }
}

/// Keys may travel unencrypted only within the machine.
fn may_serve_container(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || address == ECS_ADDRESS || EKS_ADDRESSES.contains(&address),
        Err(_) => host == "localhost",
    };
    match url.scheme_str() {
        Some("https") => true,
        Some("http") => is_local,
        _ => false,
    }
}

impl CredentialSource {
    /// Reads only variables: it opens no file and no connection.
    pub(crate) fn of_environment() -> Result<Self, String> {
        Variables(&|name| std::env::var(name)).source()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word of the text is a variable without its prefix `AWS_`.
    fn source_of(text: &str) -> Result<CredentialSource, String> {
        let read = |name: &str| {
            let value = text.split(' ').find_map(|word| word.strip_prefix(&format!("{}=", &name["AWS_".len()..])));
            value.map(str::to_owned).ok_or(VarError::NotPresent)
        };
        Variables(&read).source()
    }

    fn container_url(text: &str) -> String {
        let Ok(CredentialSource::Container(endpoint)) = source_of(text) else { panic!("{text}") };
        endpoint.url.to_string()
    }

    #[test]
    fn keys_come_before_web_identity_and_that_before_the_container() {
        let full = "CONTAINER_CREDENTIALS_FULL_URI=http://[::1]:8/keys ROLE_ARN=role ACCESS_KEY_ID=";
        assert_eq!(container_url(full), "http://[::1]:8/keys");
        let relative = format!("CONTAINER_CREDENTIALS_RELATIVE_URI=/v2/keys {full}");
        assert_eq!(container_url(&relative), "http://169.254.170.2/v2/keys");
        let identity = format!("WEB_IDENTITY_TOKEN_FILE=token {relative}");
        assert!(matches!(source_of(&identity), Ok(CredentialSource::WebIdentity(_))));
        let keys = format!("ACCESS_KEY_ID=id SECRET_ACCESS_KEY=secret {identity}");
        assert!(matches!(source_of(&keys), Ok(CredentialSource::Keys(_))));
    }

    #[test]
    fn an_error_names_the_variable_and_not_its_value() {
        for (text, why) in [
            ("", "a bucket needs credentials"),
            ("CONTAINER_AUTHORIZATION_TOKEN=hidden", "a bucket needs credentials"),
            ("ACCESS_KEY_ID=hidden", "AWS_SECRET_ACCESS_KEY is missing"),
            ("SECRET_ACCESS_KEY=hidden", "AWS_ACCESS_KEY_ID is missing"),
            ("ACCESS_KEY_ID=id SECRET_ACCESS_KEY=“hidden”", "AWS_SECRET_ACCESS_KEY has a character"),
            ("WEB_IDENTITY_TOKEN_FILE=hidden", "AWS_ROLE_ARN is missing"),
            ("WEB_IDENTITY_TOKEN_FILE=t ROLE_ARN=r ENDPOINT_URL_STS=http://hidden", "AWS_ENDPOINT_URL_STS has"),
            ("CONTAINER_CREDENTIALS_RELATIVE_URI=.hidden/keys", "begins with a slash"),
            ("CONTAINER_CREDENTIALS_FULL_URI=http://192.0.2.1/hidden", "it needs https://"),
            ("CONTAINER_CREDENTIALS_FULL_URI=http://user:hidden@127.0.0.1/", "without a password"),
            ("CONTAINER_CREDENTIALS_FULL_URI=hidden", "is a URL"),
        ] {
            let error = source_of(text).err().unwrap_or_default();
            assert!(error.contains(why) && !error.contains("hidden"), "{text}: {error}");
        }
    }
}
