//! Tests of real `annulus` processes, standalone and as clusters.
//!
//! All of these tests are one program, because each program links the whole server again. `tests/README.md` tells which of them
//! answers which doubt.

mod admin;
mod alerts;
mod backup;
mod bad_input;
mod clocks;
mod cluster;
mod commands;
mod compression;
mod configure;
mod consistency;
mod damaged_log;
mod databases;
mod dev;
mod disk_full;
mod durability;
mod encrypted_links;
mod engine_crash;
mod fixtures;
mod functions;
mod http;
mod keyspaces;
mod large_collections;
mod loading;
mod machine;
mod maintenance;
mod manual;
mod many_cores;
mod memory;
mod messages;
mod migration;
mod missing_files;
mod notifications;
mod overload;
mod paxos;
mod ranges;
mod readiness;
mod readme;
mod recovery;
mod refusals;
mod relayed_cluster;
mod rolling;
mod scripts;
mod scrub;
mod service_level;
mod set_up;
mod snapshot;
mod strangers;
mod streams;
mod system_limits;
mod tls;
mod upgrade;
mod users;
