//! A known failing seed for each deliberate bug (mutation), so that every change can be checked without a new search.
//!
//! Each line of `known_seeds.txt`, beside the crate's manifest, has a bug and its seed; `--hunt --remember` writes the
//! file. A change to the protocol or the simulator changes what a seed does, so new seeds must then be found.
//!
//! Invariant: a seed counts only if the same run passes without the bug.

use std::fmt::Write as _;
use std::path::PathBuf;

use annulus_cluster::base::mutation::Mutation;

use super::{Hunted, by_name, hunt, is_clean, options_for};
use crate::Options;

const KNOWN: &str = include_str!("../../known_seeds.txt");

/// Why a bug has no working seed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The file has no line for it.
    #[error("no seed is known for {0}")]
    NoSeed(&'static str),
    /// The seed does not catch it any more.
    #[error("seed {1} does not catch {0} any more")]
    NotCaught(&'static str, u64),
    /// The seed fails without the bug.
    #[error("seed {1} breaks a promise without {0} too")]
    NotByTheBug(&'static str, u64),
}

/// The seed of a bug.
#[must_use]
pub fn seed_of(mutation: Mutation) -> Option<u64> {
    let lines = KNOWN.lines().filter_map(|line| line.split_once(' '));
    let mut found = lines.filter(|(name, _)| by_name(name) == Some(mutation));
    found.next().and_then(|(_, seed)| seed.parse().ok())
}

/// Runs a bug with its seed.
pub fn replay(mutation: Mutation, options: &Options) -> Result<Hunted, Unknown> {
    let name = mutation.name();
    let seed = seed_of(mutation).ok_or(Unknown::NoSeed(name))?;
    let hunted = hunt(mutation, seed, 1, options);
    let options = Options { mutation: Some(mutation), ..options_for(mutation, options) };
    match hunted.caught {
        Some(_) => Ok(hunted),
        None if is_clean(seed, &options) => Err(Unknown::NotCaught(name, seed)),
        None => Err(Unknown::NotByTheBug(name, seed)),
    }
}

/// Overwrites the file with the seeds from a search for all bugs. Needs the source tree.
pub fn remember(hunted: &[Hunted]) -> std::io::Result<PathBuf> {
    let mut text = String::new();
    for (mutation, seed) in hunted.iter().filter_map(|it| Some((it.mutation, it.caught.as_ref()?.0))) {
        writeln!(text, "{} {seed}", mutation.name()).expect("a string takes everything");
    }
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("known_seeds.txt");
    std::fs::write(&path, text)?;
    Ok(path)
}
