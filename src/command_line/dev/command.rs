//! The fault commands that a running local cluster accepts, one line each.
//!
//! Invariant: a printed command parses back to the same command.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::plan::NODES_MAX;

/// Which directions are cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Direction {
    /// Nothing gets in or out
    Both,
    /// Nothing gets out
    Out,
    /// Nothing gets in
    In,
}

/// One command; nodes count from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// SIGKILL; the node stays down until it is healed.
    Kill(usize),
    /// SIGSTOP.
    Pause(usize),
    /// A network partition: its links to all other nodes pass nothing.
    Cut(usize, Direction),
    /// Its links add this latency.
    Slow(usize, Duration),
    /// Undoes all of these.
    Heal(usize),
    /// The link between two nodes passes nothing, until either is healed.
    Separate(usize, usize),
}

/// Whether a command's number is that of a node or of a zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Node,
    /// All nodes of the zone. Its network faults spare the links within the zone.
    Zone,
}

/// A command and its scope: `kill 2`, or `zone kill 2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Order {
    pub scope: Scope,
    pub command: Command,
}

/// The maximum added latency.
const SLOW_MS_MAX: u64 = 60_000;

impl Command {
    /// The node that it is about.
    pub fn node(self) -> usize {
        match self {
            Self::Kill(node) | Self::Pause(node) | Self::Cut(node, _) | Self::Slow(node, _) | Self::Heal(node) => node,
            Self::Separate(one, other) => one.max(other),
        }
    }
}

/// The commands that cut every link between two groups of nodes.
pub(super) fn split([one, other]: &[Vec<usize>; 2]) -> Result<Vec<Command>, String> {
    if [one, other].iter().any(|side| side.is_empty() || side.len() > NODES_MAX.into()) {
        return Err(format!("each side has 1 to {NODES_MAX} nodes"));
    }
    if let Some(node) = one.iter().find(|node| other.contains(node)) {
        return Err(format!("node {node} is on both sides"));
    }
    let mut links: Vec<_> =
        one.iter().flat_map(|one| other.iter().map(|other| Command::Separate(*one, *other))).collect();
    // A node that does not exist is refused before any link is cut.
    links.sort_by_key(|link| std::cmp::Reverse(link.node()));
    Ok(links)
}

impl fmt::Display for Direction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Both => "both",
            Self::Out => "out",
            Self::In => "in",
        })
    }
}

impl fmt::Display for Command {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(node) => write!(out, "kill {node}"),
            Self::Pause(node) => write!(out, "pause {node}"),
            Self::Cut(node, direction) => write!(out, "cut {node} {direction}"),
            Self::Slow(node, delay) => write!(out, "slow {node} {}", delay.as_millis()),
            Self::Heal(node) => write!(out, "heal {node}"),
            Self::Separate(one, other) => write!(out, "split {one} {other}"),
        }
    }
}

impl FromStr for Command {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let node = |text: &str| text.parse().map_err(|_| format!("`{text}` is no number of a node"));
        match words[..] {
            ["kill", number] => Ok(Self::Kill(node(number)?)),
            ["pause", number] => Ok(Self::Pause(node(number)?)),
            ["heal", number] => Ok(Self::Heal(node(number)?)),
            ["split", one, other] => Ok(Self::Separate(node(one)?, node(other)?)),
            ["cut", number, way] => {
                let direction =
                    clap::ValueEnum::from_str(way, false).map_err(|_| format!("`{way}` is not both, out or in"))?;
                Ok(Self::Cut(node(number)?, direction))
            }
            ["slow", number, ms] => match ms.parse() {
                Ok(ms) if ms <= SLOW_MS_MAX => Ok(Self::Slow(node(number)?, Duration::from_millis(ms))),
                _ => Err(format!("`{ms}` is no number of milliseconds up to {SLOW_MS_MAX}")),
            },
            _ => Err(format!("`{line}` is not kill N, pause N, cut N both|out|in, slow N MS or heal N")),
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", if self.scope == Scope::Zone { "zone " } else { "" }, self.command)
    }
}

impl FromStr for Order {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let (scope, command) = line.strip_prefix("zone ").map_or((Scope::Node, line), |rest| (Scope::Zone, rest));
        Ok(Self { scope, command: command.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_read_as_they_are_written() {
        let second = Duration::from_secs(1);
        let mut all = vec![
            Command::Kill(0),
            Command::Pause(1),
            Command::Slow(2, second),
            Command::Heal(12),
            Command::Separate(0, 2),
        ];
        all.extend([Direction::Both, Direction::Out, Direction::In].map(|direction| Command::Cut(3, direction)));
        for command in all {
            assert_eq!(command.to_string().parse(), Ok(command));
            for order in [Scope::Node, Scope::Zone].map(|scope| Order { scope, command }) {
                assert_eq!(order.to_string().parse(), Ok(order));
            }
        }
        for line in ["", "kill", "kill x", "kill 1 2", "cut 1 up", "cut 1", "slow 1 -5", "slow 1 99999999", "burn 1"] {
            assert!(line.parse::<Command>().is_err(), "{line}");
        }
    }
}
