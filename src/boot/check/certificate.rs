//! Checks the files of TLS for clients.

use std::os::unix::fs::PermissionsExt;

use super::Finding;
use crate::config::Config;
use crate::node::files::certificates::{PemFiles, unix_s};

const NAME: &str = "certificate";
const DAY_S: i64 = 24 * 3600;
/// A certificate that expires within so many days gets a warning.
const WARNING_DAYS: i64 = 14;

/// The findings for a node with TLS. A certificate that clients would refuse is only a warning, because the node's
/// replicas serve its peers all the same.
pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let Some(tls) = &config.security.tls else { return Vec::new() };
    let chain = match PemFiles::read(tls).and_then(|files| files.parse(tls)) {
        Ok((chain, _)) => chain,
        Err(text) => return vec![Finding::fail(NAME, text, "see `annulus help security`")],
    };
    let (path, now_s) = (tls.cert_file.display(), unix_s());
    let days = (chain.not_after_s - now_s) / DAY_S;
    let mut findings = vec![match days {
        _ if chain.not_after_s < now_s => {
            Finding::warn(NAME, format!("{path} has expired {} days ago", -days), "renew it: clients refuse it")
        }
        _ if chain.not_before_s > now_s => {
            Finding::warn(NAME, format!("{path} is not valid yet"), "check this machine's clock")
        }
        ..WARNING_DAYS => Finding::warn(NAME, format!("{path} expires in {days} days"), "renew it"),
        _ => Finding::ok(NAME, format!("{path} is valid for {days} more days")),
    }];
    if let Some(host) = config.announced_host().filter(|host| !chain.names(host)) {
        let text = format!("{path} does not name {host}, to which cluster clients are sent");
        findings.push(Finding::warn(
            NAME,
            text,
            "add it to the subjectAltName, or set announce-host to a name that is there",
        ));
    }
    if std::fs::metadata(&tls.key_file).is_ok_and(|key| key.permissions().mode() & 0o007 != 0) {
        let key = tls.key_file.display();
        findings.push(Finding::warn(NAME, format!("every user can read {key}"), format!("`chmod 600 {key}`")));
    }
    findings
}
