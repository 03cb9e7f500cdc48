//! Writes a key that has several concurrent values.

use annulus_rdb::Value;

use super::TransferError;
use super::connection::{Backoff, Connection};
use super::loader::{self, Record};
use crate::client::{Pipeline, Reply};

/// An expiry that never comes, for a value to which its keyspace would give one: the start of the year 9000.
pub(super) const NEVER_MS: i64 = 221_845_392_000_000;

/// Replaces a key by concurrent strings: each is written with the same context. After a failure, a new context covers
/// those that were written.
pub(super) fn write_siblings(target: &mut Connection, siblings: &[Record]) -> Result<(), TransferError> {
    let (Record { database, key, .. }, mut backoff) = (&siblings[0], Backoff::new());
    loop {
        let context = match target.ask(*database, &[b"DYN.GET", key])? {
            Reply::Error(text) if text.starts_with("WRONGTYPE") => {
                // After a DEL, a failure would leave no key at all.
                let mut first = Pipeline::default();
                loader::push_write(&siblings[0], &mut first);
                loader::write_batch(target, *database, &first)?;
                continue;
            }
            Reply::Array(items) => items.into_iter().next().and_then(Reply::into_bytes).unwrap_or_default(),
            other => return Err(TransferError::of_key(key, other.describe())),
        };
        let mut puts = Pipeline::default();
        for Record { value, expires_ms, .. } in siblings.iter().rev() {
            let Value::String(string) = value else { return Err(TransferError::of_key(key, "a sibling is no string")) };
            let expiry = expires_ms.map(|at_ms| at_ms.to_string());
            let expiry = expiry.iter().flat_map(|at_ms| [b"PXAT", at_ms.as_bytes()]);
            puts.push(
                &[&b"DYN.PUT"[..], key, string, b"CONTEXT", &context].into_iter().chain(expiry).collect::<Vec<_>>(),
            );
        }
        match target
            .send_once(*database, &puts)
            .map(|replies| replies.into_iter().find(|it| matches!(it, Reply::Error(_))))
        {
            Ok(None) => return Ok(()),
            Ok(Some(reply)) => {
                backoff.wait(reply.transient_error().ok_or_else(|| TransferError::of_key(key, reply.describe()))?)?
            }
            Err(error) if error.is_denial() => return Err(error.into()),
            Err(error) => backoff.wait(&error.to_string())?,
        }
    }
}
