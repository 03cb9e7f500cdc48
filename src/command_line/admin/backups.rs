//! `annulus admin backup list|verify --backup PLACE`: reads a store without a node.

use annulus_net::resp::Protocol;

use super::table;
use super::value::Value;
use crate::backup::admin::{list, verify};
use crate::config::backup::Target;

/// A request for a store of backups.
#[derive(Debug)]
pub struct BackupRequest {
    pub(crate) target: Target,
    pub(crate) verifies: bool,
    pub(crate) json: bool,
}

impl BackupRequest {
    /// Returns the text to print, as for a node's reply.
    pub fn run(&self) -> Result<String, String> {
        let (answer, mut reply) = (if self.verifies { verify } else { list }, Vec::new());
        answer(&self.target, Protocol::Resp3, &mut reply).map_err(|error| error.to_string())?;
        let reply = Value::read(&reply);
        Ok(if self.json { reply.to_json() } else { table::render(&reply) })
    }
}
