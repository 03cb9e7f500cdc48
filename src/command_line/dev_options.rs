//! The command line of `annulus dev`.
//!
//! Invariant: flags that start a cluster and commands to a running one never mix.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::command_line::dev::Request;
use crate::command_line::dev::certificates::Certificates;
use crate::command_line::dev::command::{Command, Direction};
use crate::command_line::dev::plan::Options;
use crate::command_line::dev::zones::Zones;

/// The default directory of a local cluster.
const DIRECTORY: &str = "./annulus-dev";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct DevFlags {
    #[command(subcommand)]
    told: Option<Told>,
    /// How many nodes; node i listens on 127.0.0.1, base port plus 100·i
    #[arg(long, value_name = "N", default_value_t = 3)]
    nodes: u16,
    /// Where data, logs and the secret are kept; a cluster that was there before goes on
    #[arg(long, value_name = "DIR", default_value = DIRECTORY)]
    dir: PathBuf,
    /// Port of node 0's clients
    #[arg(long, value_name = "P", default_value_t = 7379)]
    base_port: u16,
    /// Cores of each node; or one number for each node, as in 16,8,3
    #[arg(long, value_name = "N", default_value = "1", value_delimiter = ',', action = clap::ArgAction::Set)]
    cores: Vec<u16>,
    /// How many zones; node i is in zone i mod N
    #[arg(long, value_name = "N")]
    zones: Option<u16>,
    /// The round trip between zones; or one for each pair, with commas, in the order 0-1, 0-2, 1-2
    #[arg(long, value_name = "MS", value_delimiter = ',', requires = "zones", conflicts_with = "direct")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=1_000))]
    rtt: Vec<u64>,
    /// Nodes talk without relays between them: faster, and nothing can be cut
    #[arg(long)]
    direct: bool,
    /// Clients connect with TLS; the certificates are made in the directory, and ca.crt is their authority
    #[arg(long)]
    tls: bool,
    /// Flags of `annulus serve` for every node, behind --
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum Told {
    /// End a node with SIGKILL; heal starts it again
    Kill(Which),
    /// Stop a node with SIGSTOP; heal lets it go on
    Pause(Which),
    /// Cut the links of a node to all others
    Cut {
        #[command(flatten)]
        which: Which,
        /// Which way nothing passes
        #[arg(long, value_enum, default_value = "both")]
        way: Direction,
    },
    /// Cut the links between two groups of nodes; healing a node restores its links
    Split {
        /// The nodes of one side, as in 0,1
        #[arg(value_name = "NODES", required = true, num_args = 1, action = clap::ArgAction::Set, value_delimiter = ',')]
        one: Vec<usize>,
        /// The nodes of the other side
        #[arg(value_name = "NODES", required = true, num_args = 1, action = clap::ArgAction::Set, value_delimiter = ',')]
        other: Vec<usize>,
        /// Where the cluster was started
        #[arg(long, value_name = "DIR", default_value = DIRECTORY)]
        dir: PathBuf,
    },
    /// Delay whatever a node sends to others or gets from them
    Slow {
        #[command(flatten)]
        which: Which,
        /// By how much
        #[arg(long, value_name = "MS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(..=60_000))]
        ms: u64,
    },
    /// Undo whatever was done to a node
    Heal(Which),
}

#[derive(Debug, Args)]
struct Which {
    /// The node, from 0
    #[arg(value_name = "N", required_unless_present = "zone")]
    node: Option<usize>,
    /// All nodes of this zone, from 0; cut and slow spare the links within the zone
    #[arg(long, value_name = "Z", conflicts_with = "node")]
    zone: Option<usize>,
    /// Where the cluster was started
    #[arg(long, value_name = "DIR", default_value = DIRECTORY)]
    dir: PathBuf,
}

impl DevFlags {
    /// The request that these flags express.
    pub(super) fn request(self) -> Request {
        let Self { told, nodes, dir, base_port, cores, zones, rtt, direct, tls, flags } = self;
        let mut options = Options { nodes, directory: dir, base_port, cores: cores[0], is_direct: direct, flags };
        if tls {
            options.flags.extend(Certificates::of(&options).flags());
        }
        let round_trips = rtt.into_iter().map(Duration::from_millis).collect();
        match (told, zones.map(|count| Zones::new(count.into(), round_trips))) {
            (None, zones) if cores.len() > 1 => Request::RunUnequal { options, zones, cores },
            (None, None) => Request::Run(options),
            (None, Some(zones)) => Request::RunInZones(options, zones),
            (Some(Told::Kill(which)), _) => which.tell(Command::Kill),
            (Some(Told::Pause(which)), _) => which.tell(Command::Pause),
            (Some(Told::Heal(which)), _) => which.tell(Command::Heal),
            (Some(Told::Split { one, other, dir }), _) => Request::Split { directory: dir, sides: [one, other] },
            (Some(Told::Cut { which, way }), _) => which.tell(|number| Command::Cut(number, way)),
            (Some(Told::Slow { which, ms }), _) => {
                which.tell(|number| Command::Slow(number, Duration::from_millis(ms)))
            }
        }
    }
}

impl Which {
    fn tell(self, command: impl FnOnce(usize) -> Command) -> Request {
        match self.zone {
            Some(zone) => Request::TellZone { directory: self.dir, command: command(zone) },
            None => {
                Request::Tell { directory: self.dir, command: command(self.node.expect("clap requires N or --zone")) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Invocation, parse_from};
    use super::*;
    use std::ffi::OsString;

    fn request(line: &str) -> Result<Request, String> {
        let no_machine = || Err("nothing of the machine is asked".to_owned());
        match parse_from(line.split_whitespace().map(OsString::from), no_machine) {
            Ok(Invocation::Dev(request)) => Ok(request),
            Ok(other) => panic!("{other:?}"),
            Err(refusal) => Err(refusal.text),
        }
    }

    #[test]
    fn a_cluster_is_run_or_told() {
        let Ok(Request::Run(options)) = request("annulus dev") else { panic!("run") };
        assert_eq!((options.nodes, options.base_port, options.cores, options.is_direct), (3, 7379, 1, false));
        let line = "annulus dev --nodes 5 --dir /d --base-port 9000 --cores 2 --direct -- --durability memory";
        let Ok(Request::Run(options)) = request(line) else { panic!("run") };
        assert_eq!((options.nodes, options.flags), (5, vec!["--durability".to_owned(), "memory".to_owned()]));
        let told = |line: &str| match request(line) {
            Ok(Request::Tell { directory, command }) => format!("{} {command}", directory.display()),
            other => panic!("{line}: {other:?}"),
        };
        assert_eq!(told("annulus dev kill 2"), "./annulus-dev kill 2");
        assert_eq!(told("annulus dev pause 0 --dir /d"), "/d pause 0");
        assert_eq!(told("annulus dev cut 1 --way out"), "./annulus-dev cut 1 out");
        assert_eq!(told("annulus dev slow 1 --ms 20"), "./annulus-dev slow 1 20");
        assert_eq!(told("annulus dev heal 1"), "./annulus-dev heal 1");
        let split = Request::Split { directory: DIRECTORY.into(), sides: [vec![0, 1], vec![2, 3, 4]] };
        assert_eq!(request("annulus dev split 0,1 2,3,4"), Ok(split));
        for line in [
            "annulus dev split 0,1",
            "annulus dev kill",
            "annulus dev kill x",
            "annulus dev --nodes 3 kill 1",
            "annulus dev burn 1",
        ] {
            assert!(request(line).is_err(), "{line}");
        }
    }

    #[test]
    fn each_node_may_have_its_own_cores() {
        let of_nodes = |list: &str| {
            let Ok(Request::RunUnequal { options, cores, .. }) = request(&format!("annulus dev --cores {list}")) else {
                panic!("run")
            };
            options.of_nodes(&cores).map_err(|error| error.to_string())
        };
        assert!(of_nodes("16,8,3").unwrap().iter().map(|node| node.cores).eq([16, 8, 3]));
        assert!(of_nodes("16,8").unwrap_err().starts_with("--cores: 2 values"));
        assert!(of_nodes("16,0,3").unwrap_err().starts_with("--cores: 0 is outside"));
        assert!(of_nodes("16,8,3 -- --cores 2").unwrap_err().contains("the same"));
    }

    #[test]
    fn zones_are_run_or_told() {
        let Ok(Request::RunInZones(_, zones)) = request("annulus dev --zones 3 --rtt 20,80,150") else { panic!("run") };
        assert_eq!(zones, Zones::new(3, [20, 80, 150].map(Duration::from_millis).to_vec()));
        let kill = Request::TellZone { directory: DIRECTORY.into(), command: Command::Kill(2) };
        assert_eq!(request("annulus dev kill --zone 2"), Ok(kill));
        for line in ["--rtt 80", "--zones 3 --rtt 80 --direct", "--zones 3 --rtt 1001", "kill 1 --zone 1"] {
            assert!(request(&format!("annulus dev {line}")).is_err(), "{line}");
        }
    }
}
