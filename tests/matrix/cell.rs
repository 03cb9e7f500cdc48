//! The dimensions of the matrix. A cell has one value of each.

use std::fmt::{self, Debug};

use crate::cases::{CASES, Case};
use crate::sizes::{Settings, Size};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topology {
    OneCore,
    /// The first key is on another core than the client, and further keys alternate.
    TwoCores,
    /// One node writes the fixture, a second with two cores runs the command, and the third reads the state.
    ThreeNodes,
}

impl Topology {
    pub(crate) const ALL: [Self; 3] = [Self::OneCore, Self::TwoCores, Self::ThreeNodes];
}

/// How the command is sent. Except `Alone` it is sent twice, so that it meets its own uncommitted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Alone,
    Pipeline,
    Multi,
    Script,
}

impl Mode {
    pub(crate) const ALL: [Self; 4] = [Self::Alone, Self::Pipeline, Self::Multi, Self::Script];
}

/// The state of the nodes when the command arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Warm,
    /// All nodes have restarted, so records and pages are only on disk.
    Cold,
    /// Every core is above its `memory-limit`.
    Full,
}

impl Condition {
    pub(crate) const ALL: [Self; 3] = [Self::Warm, Self::Cold, Self::Full];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Resp2 = 2,
    Resp3 = 3,
}

impl Protocol {
    pub(crate) const ALL: [Self; 2] = [Self::Resp2, Self::Resp3];
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Cell {
    pub(crate) case: &'static Case,
    pub(crate) settings: Settings,
    pub(crate) size: Size,
    pub(crate) topology: Topology,
    pub(crate) mode: Mode,
    pub(crate) condition: Condition,
    pub(crate) protocol: Protocol,
}

impl Cell {
    /// The inverse of `Display`.
    pub(crate) fn parse(text: &str) -> Self {
        let parts: Vec<&str> = text.split(", ").collect();
        let [case, settings, size, topology, mode, condition, protocol] = parts[..] else {
            panic!("a cell has seven parts: {text}");
        };
        Self {
            case: CASES.iter().find(|known| known.text == case).unwrap_or_else(|| panic!("no case {case}")),
            settings: named(settings, &Settings::ALL),
            size: named(size, &Size::all()),
            topology: named(topology, &Topology::ALL),
            mode: named(mode, &Mode::ALL),
            condition: named(condition, &Condition::ALL),
            protocol: named(protocol, &Protocol::ALL),
        }
    }
}

fn named<T: Copy + Debug>(name: &str, values: &[T]) -> T {
    *values.iter().find(|value| format!("{value:?}") == name).unwrap_or_else(|| panic!("{name} is none of {values:?}"))
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { case, settings, size, topology, mode, condition, protocol } = self;
        write!(f, "{}, {settings:?}, {size:?}, {topology:?}, {mode:?}, {condition:?}, {protocol:?}", case.text)
    }
}
