//! The deliberate bugs in this crate's code. A test switches one on to show that it would notice the mistake.
//!
//! A new bug is a constant here, an entry in [`DELIBERATE_BUGS`], and a call of [`Bug::is_on`] at the place that goes
//! wrong.

use annulus_object::mutation::Bug;

/// The bugs that this crate declares. The variants of `Mutation` are not among them.
pub const DELIBERATE_BUGS: &[Bug] = &[];
