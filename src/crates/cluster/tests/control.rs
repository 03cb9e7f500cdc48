//! Control planes of several nodes in virtual time: golden scripts, membership scenarios with the deliberate bugs that
//! they catch, and fuzzing.

#![allow(clippy::unwrap_used, reason = "a test ends where it does not hold")]

mod absent;
mod bugs;
#[path = "support/control_planes.rs"]
mod control_planes;
mod founding;
mod noise;
mod scripts;
mod stories;
mod world;
