//! Observed-remove maps.

/// A label that a command has added or set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addition {
    /// The field or member.
    pub label: Vec<u8>,
    /// The command has only added to the field's number.
    pub is_increment: bool,
}
