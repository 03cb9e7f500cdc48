//! Short written histories with known verdicts, and generated histories from a reference server.

mod generated;
mod reference;
mod siblings;
mod written;
