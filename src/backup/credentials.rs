//! Chooses the source of an S3-compatible store's keys, and reads them from a file like `~/.aws/credentials`.
//!
//! Invariant: no error quotes the file.

pub(super) mod temporary;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use crate::config::aws::{CredentialSource, Credentials};
use crate::config::backup::S3Access;
use crate::config::text_file;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The settings come before the environment.
pub(super) fn source_of(access: &S3Access) -> Result<CredentialSource, String> {
    if let Some(path) = &access.credentials_file {
        Credentials::read(path).map(CredentialSource::Keys)
    } else if access.instance_role {
        Ok(CredentialSource::InstanceRole)
    } else {
        CredentialSource::of_environment()
    }
}

impl Credentials {
    fn read(path: &Path) -> Result<Self, String> {
        let read = || {
            let mut bytes = Vec::new();
            let file = std::fs::File::open(path).map_err(|error| error.to_string())?;
            file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
            Self::parse(&text_file::decode(&bytes).map_err(|error| error.to_string())?)
        };
        read().map_err(|why| format!("backup-credentials-file {}: {why}", path.display()))
    }

    /// Takes the only profile, or else `[default]`. The lines may also be a shell's variables.
    fn parse(text: &str) -> Result<Self, String> {
        let (mut profiles, mut profile) = (BTreeMap::<&str, BTreeMap<String, String>>::new(), "default");
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                profile = name.trim();
            } else if !line.is_empty() && !line.starts_with(['#', ';']) {
                let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
                let (name, value) = pair.ok_or(format!("line {number} lacks the form `aws_access_key_id = …`"))?;
                let value = value.split_whitespace().next().unwrap_or_default().trim_matches(['"', '\'']);
                if !value.chars().all(|c| c.is_ascii_graphic()) {
                    return Err(format!("line {number} has a character that is not ASCII, such as a curly quote"));
                }
                profiles.entry(profile).or_default().insert(name.trim().to_ascii_lowercase(), value.to_owned());
            }
        }
        let only = (profiles.len() <= 1).then(|| profiles.pop_first().unwrap_or_default().1);
        let mut fields =
            only.or_else(|| profiles.remove("default")).ok_or("it has several profiles, and no [default]")?;
        let mut take = |name: &str| fields.remove(name).filter(|it| !it.is_empty()).ok_or(format!("it has no {name}"));
        let (key_id, secret_key) = (take("aws_access_key_id")?, take("aws_secret_access_key")?);
        Ok(Self { key_id, secret_key, token: take("aws_session_token").ok() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_as_people_have_them_work_or_are_refused_without_their_secrets() {
        let wanted = Credentials { key_id: "id".into(), secret_key: "se/cr+et=".into(), token: None };
        for text in [
            "aws_access_key_id=id\naws_secret_access_key=se/cr+et=",
            "# mine\r\n[backup]\r\naws_access_key_id = id  # old\r\naws_secret_access_key = se/cr+et= \r\nregion = x\r\n",
            "[a]\naws_access_key_id = no\n[default]\naws_access_key_id = id\naws_secret_access_key = se/cr+et=\n",
            "export AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY='se/cr+et='\n",
        ] {
            assert!(Credentials::parse(text).is_ok_and(|parsed| parsed == wanted), "{text}");
        }
        for (text, why) in [
            ("", "it has no aws_access_key_id"),
            ("aws_access_key_id = id", "it has no aws_secret_access_key"),
            ("Access key ID,Secret access key\nid,secret", "line 1 lacks the form `aws_access_key_id = …`"),
            ("[a]\nx=1\n[b]\nx=2", "it has several profiles, and no [default]"),
            ("aws_access_key_id = “id”", "line 1 has a character that is not ASCII, such as a curly quote"),
        ] {
            assert_eq!(Credentials::parse(text).err().as_deref(), Some(why));
        }
    }
}
