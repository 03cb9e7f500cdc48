//! RESP2 and RESP3, the Redis wire protocol: parsing requests ([`Parser`]), encoding replies ([`writer`]), and parsing
//! other cores' replies ([`reader`]). This module does not interpret commands.
//!
//! Invariant: nothing here panics or allocates without bound, whatever bytes arrive.
//!
//! ```text
//! request   *<arguments>\r\n  then per argument  $<bytes>\r\n<bytes>\r\n      or one line: an inline command
//! reply     <type byte><line>\r\n   with a body for $ ! =, elements for * ~ > (n), % | (2n)
//! ```

mod arguments;
mod error;
mod foreign;
mod inline;
mod number;
mod parser;
mod passing;
pub mod reader;
pub mod writer;

#[cfg(test)]
mod tests;

pub use arguments::{Arguments, Iter, OwnedArguments};
pub use error::ProtocolError;
pub use foreign::Foreign;
pub use inline::split_words;
pub use parser::{Parsed, Parser};
pub use passing::{Passed, Passing};

/// The reply format of a connection; requests look the same in both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// The default for a new connection.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}
