//! The protocol in models of a few nodes. One program, so that the crate is linked once.

mod allocations;
mod control;
mod data_plane;
mod users;
