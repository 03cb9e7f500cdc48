//! The cluster of a soak: `annulus dev` with TLS, users, keyspaces and backups, operated by the manual's commands.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use support::figures::{fields, status};
use support::loop_device::LoopDevice;
use support::process::{Process, Signal};
use support::resp::{Client, Reply};

use super::Setup;
use crate::clients::server::free_ports_of_cluster;
use crate::shell::{self, at};

pub(super) const NODES: usize = 5;
/// The last release takes no more cores than the machine has CPUs.
const CORES: &str = "1,2,1,2,2";
/// This node's disk is a small one of its own, which can be filled.
pub(super) const SMALL_NODE: usize = 2;
const SMALL_DISK_BYTES: u64 = 1536 << 20;
const MEMORY_LIMIT_MIB: u64 = 256;
/// The password of all users.
pub(super) const PASSWORD: &str = "soak";
const USERS: [&str; 3] = [
    "operator ~* &* +@all",
    "app ~torture:* ~item:* ~session:* ~player:* &* +@all -@admin +config|get",
    "jobs ~bull:* &bull:* +@all -@admin",
];
const KEYSPACES: [&str; 2] = ["session: preset timestamp ttl 30s", "item: index ordered"];
/// The time for a bootstrap, a handoff or a repair.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Cluster {
    /// Dropped first, so that the disk is not in use when it is unmounted.
    supervisor: Process,
    small_disk: Option<LoopDevice>,
    server: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) ports: Vec<u16>,
}

impl Cluster {
    /// Starts five nodes, on the last release if the soak has it, and locks the cluster.
    pub(super) fn found(setup: &Setup) -> Result<Self, String> {
        let (directory, backups) = (setup.directory.join("cluster"), setup.directory.join("backups"));
        let disk = LoopDevice::mount(&setup.directory, SMALL_DISK_BYTES)
            .map_err(|why| format!("the soak needs root and a loop device, for its full disk: {why}"))?;
        let data = |node| directory.join(format!("node-{node}"));
        let own_directories = (0..NODES).filter(|node| *node != SMALL_NODE).map(data);
        for path in own_directories.chain([disk.path().join("data"), backups.clone()]) {
            std::fs::create_dir_all(&path).map_err(at(&path))?;
        }
        symlink(disk.path().join("data"), data(SMALL_NODE)).map_err(at(&directory))?;
        link_program(&directory, setup.released_server.as_ref().unwrap_or(&setup.server))?;
        let flags = format!("--cores {CORES} -- --backup-every 1min --backup-to");
        let mut cluster = Self::start(setup, directory, NODES, flags.split(' ').map(Path::new).chain([&*backups]))?;
        cluster.small_disk = Some(disk);
        let mut client = cluster.connect(0)?;
        let users = USERS.map(|rules| format!("ACL SETUSER {rules} on >{PASSWORD}"));
        let keyspaces = KEYSPACES.map(|policy| format!("DYN.ADMIN KEYSPACE SET {policy}"));
        let lock = [format!("AUTH operator {PASSWORD}"), "ACL SETUSER default off".into()];
        users.iter().chain(&keyspaces).chain(&lock).try_for_each(|line| ask(&mut client, line).map(drop))?;
        Ok(cluster)
    }

    /// Starts three new nodes, and imports the newest backup of `source`.
    pub(super) fn restore(setup: &Setup, source: &Self) -> Result<Self, String> {
        let directory = setup.directory.join("restored");
        std::fs::create_dir(&directory).map_err(at(&directory))?;
        link_program(&directory, &setup.server)?;
        let cluster = Self::start(setup, directory, 3, [Path::new("--")])?;
        let mut import = Command::new(&cluster.server);
        import.args(["import", "--endpoint", &cluster.endpoint(0), "--cacert"]).arg(cluster.authority());
        shell::output(import.arg("--backup").arg(source.directory.with_file_name("backups")))?;
        Ok(cluster)
    }

    /// `flags` has the `--` that ends the flags of `annulus dev`.
    fn start<'a>(
        setup: &Setup,
        directory: PathBuf,
        nodes: usize,
        flags: impl IntoIterator<Item = &'a Path>,
    ) -> Result<Self, String> {
        let ports = free_ports_of_cluster(u16::try_from(nodes).expect("few nodes"))?;
        let mut dev = Command::new(&setup.server);
        dev.args(["dev", "--tls", "--nodes", &nodes.to_string(), "--base-port", &ports[0].to_string(), "--dir"]);
        dev.arg(&directory).args(flags).args(["--memory-limit", &format!("{MEMORY_LIMIT_MIB}mb")]);
        // All loads use TLS. The soak's own client has none.
        dev.args(["--tls", "allowed"]).stdin(Stdio::null());
        dev.env("ANNULUS_DEV_PROGRAM", directory.join("annulus"))
            .envs(setup.bug.as_ref().map(|bug| ("ANNULUS_BUG", bug)));
        let mut supervisor = Process::spawn_logged(dev, "annulus dev", &directory.join("dev.log"))?;
        supervisor.signal_on_drop(Signal::TERM);
        supervisor.wait_line("ready ", support::TIMEOUT)?;
        Ok(Self { supervisor, small_disk: None, server: setup.server.clone(), directory, ports })
    }

    pub(super) fn endpoint(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[node])
    }

    /// The file of the certificate authority.
    pub(super) fn authority(&self) -> PathBuf {
        self.directory.join("ca.crt")
    }

    pub(super) fn data(&self, node: usize) -> PathBuf {
        self.directory.join(format!("node-{node}"))
    }

    /// The mount point of [`SMALL_NODE`]'s disk.
    pub(super) fn small_disk(&self) -> &Path {
        self.small_disk.as_ref().expect("the cluster of five has it").path()
    }

    /// Runs a command of `annulus dev`, such as `kill 2`.
    pub(super) fn dev(&self, command: &str) -> Result<(), String> {
        let mut dev = Command::new(&self.server);
        shell::output(dev.arg("dev").args(command.split(' ')).arg("--dir").arg(&self.directory)).map(drop)
    }

    /// Runs `annulus admin` through a node, and returns its output.
    pub(super) fn admin(&self, node: usize, question: &str) -> Result<String, String> {
        let mut admin = Command::new(&self.server);
        admin
            .args(["admin", "--endpoint", &self.endpoint(node), "--user", "operator", "--cacert"])
            .arg(self.authority());
        shell::output(admin.args(question.split(' ')).env("ANNULUS_PASSWORD", PASSWORD))
    }

    pub(super) fn node_id(&self, node: usize) -> Result<String, String> {
        let status = status(&mut self.operator(node)?);
        Ok(String::from_utf8_lossy(status["node_id"].bytes()).into_owned())
    }

    /// Shuts a node down cleanly.
    pub(super) fn stop(&self, node: usize) -> Result<(), String> {
        let stops = || self.supervisor.output().matches(&format!("node {node} ended (exit status: 0)")).count();
        let before = stops();
        // The node closes the connection instead of a reply.
        let _ = self.operator(node)?.try_command(&[b"SHUTDOWN"]);
        wait_for(support::TIMEOUT, || (stops() > before).then_some(()).ok_or(format!("node {node} does not stop")))
    }

    /// Waits until every node says that all replicas work, no data moves, and no hint is left.
    pub(super) fn wait_healthy(&self) -> Result<(), String> {
        let check = |node| {
            let status = self.admin(node, "status --check")?;
            let targets = ask(&mut self.operator(node)?, "DYN.ADMIN HINTS")?;
            let hints: i64 = targets.items().iter().map(|target| fields(target)["hints"].integer()).sum();
            let is_healthy = status.starts_with("SAFE.") && hints == 0;
            is_healthy.then_some(()).ok_or(format!("node {node} has {hints} hints, and says {status}"))
        };
        wait_for(HEALTHY_TIMEOUT, || (0..self.ports.len()).try_for_each(check))
            .map_err(|why| self.check_no_abort().err().unwrap_or(format!("the cluster does not recover: {why}")))
    }

    /// Fails if a node has ended that was not stopped or killed.
    pub(super) fn check_no_abort(&self) -> Result<(), String> {
        let log = self.supervisor.output();
        let is_abort =
            |line: &&str| line.starts_with("node ") && line.contains(" ended (") && !line.contains("status: 0)");
        let abort: Vec<&str> = log.lines().skip_while(|line| !is_abort(line)).take(20).collect();
        if abort.is_empty() { Ok(()) } else { Err(abort.join("\n")) }
    }

    /// A connection whose reads merge all three replicas.
    pub(super) fn checker(&self) -> Result<Client, String> {
        let mut client = self.operator(0)?;
        ask(&mut client, "DYN.CONSISTENCY R 3 PR 3")?;
        Ok(client)
    }

    /// The users with their rules, and the keyspaces with their policies.
    pub(super) fn definitions(&self) -> Result<String, String> {
        let mut client = self.operator(0)?;
        let keyspaces = fields(&ask(&mut client, "DYN.ADMIN KEYSPACES")?);
        Ok(format!("{} {}", ask(&mut client, "ACL LIST")?, keyspaces["policies"]))
    }

    fn operator(&self, node: usize) -> Result<Client, String> {
        let mut client = self.connect(node)?;
        ask(&mut client, &format!("AUTH operator {PASSWORD}"))?;
        Ok(client)
    }

    fn connect(&self, node: usize) -> Result<Client, String> {
        Client::try_connect(self.ports[node]).map_err(|error| format!("node {node}: {error}"))
    }
}

/// Chooses the program that the cluster's nodes run from their next start on.
pub(super) fn link_program(directory: &Path, program: &Path) -> Result<(), String> {
    let (new, link) = (directory.join("annulus.new"), directory.join("annulus"));
    symlink(program, &new).and_then(|()| std::fs::rename(&new, &link)).map_err(at(&link))
}

/// Sends a command of plain words. An error reply is an error.
pub(super) fn ask(client: &mut Client, line: &str) -> Result<Reply, String> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let reply = client.try_command(&words).map_err(|error| format!("{line}: {error}"))?;
    reply.error().map(|error| format!("{line}: {error}")).map_or(Ok(reply), Err)
}

/// Repeats an attempt until it succeeds. After the timeout, returns its last error.
pub(super) fn wait_for<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(500)),
            result => return result,
        }
    }
}
