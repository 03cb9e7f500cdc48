//! `annulus admin backup list|verify --backup PLACE`: reads a store without a node.

use annulus_net::resp::Protocol;

use super::value::Value;
use super::{AdminError, judge};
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
    /// Returns the text to print, and whether it reports no damage.
    pub fn run(&self) -> Result<(String, bool), AdminError> {
        let (answer, mut reply) = (if self.verifies { verify } else { list }, Vec::new());
        answer(&self.target, Protocol::Resp3, &mut reply).map_err(|error| AdminError::Refused(error.to_string()))?;
        Ok(judge(&Value::read(&reply), self.json))
    }
}
