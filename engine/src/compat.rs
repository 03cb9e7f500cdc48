//! Released public paths that have moved. The crate root exports them under their old names.

pub use crate::format::{frame, record, sealed_run, segment};
