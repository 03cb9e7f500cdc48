//! The members of a cluster, and where clients reach them.

use super::{AdminError, Client, Value};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) node: String,
    /// `HOST:PORT` of its clients, if the node that was asked knows that.
    pub(super) address: Option<String>,
    pub(super) is_removed: bool,
}

pub(super) fn list(client: &mut Client) -> Result<Vec<Member>, AdminError> {
    let Value::List(rows) = client.ask(&[b"DYN.ADMIN", b"MEMBERS"])? else { return Ok(Vec::new()) };
    Ok(rows.iter().map(member_of).collect())
}

fn member_of(row: &Value) -> Member {
    let text = |name| row.field(name).map(Value::shown).unwrap_or_default();
    let address = text("clients").rsplit_once(':').and_then(|(host, port)| {
        // A node that listens on all addresses announces no host to clients.
        let hosts = [format!("{host}:"), text("peers"), text("address")];
        let host = hosts.iter().filter_map(|it| it.rsplit_once(':')).map(|(host, _)| host).find(|host| *host != "*")?;
        Some(format!("{host}:{port}"))
    });
    Member { node: text("node"), address, is_removed: text("role") == "removed" }
}
