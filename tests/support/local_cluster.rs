//! `annulus dev`: a local cluster whose nodes are ended by the process that started them.

use super::node::binary;
use super::{TIMEOUT, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;

/// A running local cluster. Dropping it stops the cluster.
pub struct LocalCluster {
    child: Child,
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
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("the binary can be started");
        let stdout = child.stdout.take().expect("stdout is piped");
        let mut cluster = Self { child, directory: directory.into(), ready: String::new(), console: String::new() };
        let (sender, ready) = channel();
        std::thread::spawn(move || {
            // Read to the end, or the process could not print any more.
            let lines = BufReader::new(stdout).lines().map_while(Result::ok);
            lines
                .filter(|line| line.starts_with("console ") || line.starts_with("ready "))
                .for_each(|line| drop(sender.send(line)));
        });
        let next = || ready.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("the nodes do not serve: {error}"));
        cluster.console = next().replacen("console ", "", 1);
        cluster.ready = next();
        cluster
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
        self.signal_interrupt().expect("our own child");
        let mut status = None;
        wait_until("annulus dev to end", || {
            status = self.child.try_wait().expect("our own child");
            status.is_some()
        });
        assert!(status.is_some_and(|status| status.success()), "{status:?}");
    }

    /// `kill -9`, which gives it no chance to stop its nodes.
    pub fn kill(&mut self) {
        self.child.kill().expect("our own child");
        self.child.wait().expect("our own child");
    }

    fn signal_interrupt(&self) -> rustix::io::Result<()> {
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(id, Signal::INT)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // SIGINT rather than SIGKILL, so that it can stop its nodes.
            let _ = self.signal_interrupt();
            let _ = self.child.wait();
        }
    }
}
