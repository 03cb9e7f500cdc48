//! `annulus dev`: a local cluster whose nodes are ended by the process that started them.

use super::TIMEOUT;
use super::node::binary;
use super::process::{Process, Signal, or_panic};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A running local cluster. Dropping it stops the cluster.
pub struct LocalCluster {
    process: Process,
    directory: PathBuf,
    /// its `ready` line
    pub ready: String,
    /// the address of its console, with the token
    pub console: String,
}

impl LocalCluster {
    /// Starts nodes, the first at this port and each next one 100 higher; they serve when this returns.
    pub fn start(directory: &Path, port: u16, nodes: usize) -> Self {
        Self::start_with(directory, port, nodes, "")
    }

    /// The same with further arguments of `annulus dev`.
    pub fn start_with(directory: &Path, port: u16, nodes: usize, arguments: &str) -> Self {
        let mut command = Command::new(binary());
        command.args(["dev", "--base-port", &port.to_string(), "--nodes", &nodes.to_string(), "--dir"]).arg(directory);
        command.args(arguments.split_whitespace());
        let mut process = or_panic(Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()), "annulus dev"));
        process.signal_on_drop(Signal::INT);
        let console = or_panic(process.wait_line("console ", TIMEOUT)).replacen("console ", "", 1);
        let ready = or_panic(process.wait_line("ready ", TIMEOUT));
        Self { process, directory: directory.into(), ready, console }
    }

    /// What it has printed so far.
    pub fn said(&self) -> String {
        self.process.output()
    }

    /// Runs a command of `annulus dev` on it, such as `kill 2`.
    pub fn tell(&self, command: &str) {
        let mut dev = Command::new(binary());
        let output = dev.arg("dev").args(command.split_whitespace()).arg("--dir").arg(&self.directory).output();
        let output = output.expect("the binary can be started");
        assert!(output.status.success(), "{command}: {output:?}");
    }

    /// Sends SIGINT, like Ctrl-C. The process must exit successfully.
    pub fn interrupt(&mut self) {
        or_panic(self.process.signal(Signal::INT));
        let status = or_panic(self.process.wait(TIMEOUT));
        assert!(status.success(), "{status}");
    }

    /// `kill -9`, which gives it no chance to stop its nodes.
    pub fn kill(&mut self) {
        self.process.kill();
    }
}
