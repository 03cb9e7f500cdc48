//! The disk formats: records, log frames, log segment headers, and the sealed runs of partition files.

pub mod frame;
pub mod record;
pub mod sealed_run;
pub mod segment;
