//! `annulus-load` against servers that misbehave as told.

mod hiccups;
mod logs;
mod runs;
mod support;
mod tortures;
