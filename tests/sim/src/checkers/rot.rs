//! I8: corrupt bytes are neither returned nor replicated. Every object from a store or in a message must decode, which
//! is checked here, and hold the values that were written, which [`super::invention`] checks.

use annulus_object::Object;

use super::{Promise, Violation};
use crate::model::KeyIndex;

/// Decodes an object that a store returned or a client received.
pub fn decode(bytes: &[u8], key: Option<KeyIndex>, who: &str) -> Result<Object, Violation> {
    if bytes.is_empty() {
        return Ok(Object::default());
    }
    let broken = |error| Violation::new(Promise::Rot, key, format!("{who} bytes that are no object: {error}"));
    Object::decode(bytes).map_err(broken)
}
