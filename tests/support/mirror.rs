//! A real `redis-server` beside our node, so that tests compare against Redis itself rather than recorded replies.

use super::directory::Directory;
use super::node::free_ports;
use super::process::{Process, or_panic};
use super::resp::Client;
use super::{conda_program, wait_until};
use std::process::{Command, Stdio};

/// A `redis-server` without persistence, ended when dropped.
pub struct Mirror {
    _process: Process,
    /// where it listens
    pub port: u16,
}

impl Mirror {
    /// Starts the pinned version. Reports the test as skipped, and returns `None`, if that cannot be had.
    pub fn start(directory: &Directory) -> Option<Mirror> {
        Self::start_program("redis-server", directory)
    }

    /// The same for `redis-server` or `valkey-server`.
    pub fn start_program(name: &str, directory: &Directory) -> Option<Mirror> {
        let program = conda_program(name, name)?;
        let port = free_ports();
        let mut command = Command::new(program);
        command
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"])
            .arg("--dir")
            .arg(directory.path())
            .stdout(Stdio::null());
        let mirror = Mirror { _process: or_panic(Process::spawn(&mut command, name)), port };
        wait_until("redis-server to serve", || {
            Client::try_connect(port).is_ok_and(|mut client| client.try_command(&[b"PING"]).is_ok())
        });
        Some(mirror)
    }
}
