//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

/// Reads Annulus data directories, backups and single files, live or copied, and never writes to them
#[derive(Debug, Parser)]
#[command(
    name = "annulus-inspect",
    version,
    after_help = "Exit codes: 0 all is well; 1 it could not be done, or `get` found no value; 2 damage or differences were found.\n\
                  Keys are printed, and given, with \\xNN for what is not printable and \\\\ for a backslash."
)]
pub(crate) struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List partitions, hints and the log, or the runs of a backup
    Ls {
        /// A data directory, a directory of partition files or of backups, or a file
        path: PathBuf,
        /// As one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Describe the files that hold no records: members, replica states, users, manifests
    Files {
        /// A data directory or a snapshot
        path: PathBuf,
        /// As one JSON object
        #[arg(long)]
        json: bool,
    },
    /// List the largest keys, and the space by type and by prefix
    Space(SpaceArguments),
    /// Print records
    Dump(DumpArguments),
    /// Print a key's current record: where it lies, who wrote it and when, and its value
    Get {
        /// A data directory, a directory of partition files or of backups, or a file
        path: PathBuf,
        /// The key
        key: String,
        /// Its database
        #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..16))]
        database: u8,
        /// This run of a backup instead of the newest
        #[arg(long)]
        run: Option<String>,
        /// Only the value's bytes
        #[arg(long)]
        raw: bool,
        /// As one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Check every checksum and every rule of the formats
    Verify {
        /// Data directories, directories of partition files or of backups, or files
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// As one JSON object a path, one a line
        #[arg(long)]
        json: bool,
    },
    /// Print the root of every partition's hash tree
    Merkle {
        /// A data directory, a directory of partition files, or a file
        path: PathBuf,
        /// The leaves of this partition
        #[arg(long, value_name = "PARTITION")]
        leaves: Option<u16>,
        /// As one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Compare what counts on two sides: data directories, or copies of one partition
    Diff {
        /// One side
        a: PathBuf,
        /// The other
        b: PathBuf,
        /// Print at most so many keys
        #[arg(long, default_value_t = 100)]
        max: usize,
        /// Compare the contents of versions that have the same dot, too
        #[arg(long)]
        values: bool,
        /// As one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Copy what is sound into new files
    Salvage {
        /// A data directory, a directory of partition files, or a file
        source: PathBuf,
        /// A directory that does not exist yet
        destination: PathBuf,
    },
    /// Print histograms of sizes and ages
    Stats {
        /// A data directory, a directory of partition files, or a file
        path: PathBuf,
        /// As one JSON object
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DumpArguments {
    /// A data directory, a directory of partition files or of backups, or a file
    pub path: PathBuf,
    #[command(flatten)]
    pub filter: FilterArguments,
    /// Those that do not count any more, too
    #[arg(long)]
    pub all: bool,
    /// Whole values, and all elements of large collections
    #[arg(long)]
    pub elements: bool,
    /// The hints for other nodes instead of this node's keys
    #[arg(long, conflicts_with_all = ["elements", "from", "to"])]
    pub hints: bool,
    /// This run of a backup instead of the newest
    #[arg(long)]
    pub run: Option<String>,
    /// One JSON object a line, with whole values
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SpaceArguments {
    /// A data directory, a directory of partition files or of backups, or a file
    pub path: PathBuf,
    /// List so many keys and prefixes
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub top: u16,
    /// The byte that ends a prefix
    #[arg(long, default_value = ":")]
    pub delimiter: String,
    /// A prefix includes up to so many delimiters; 0 sums by database
    #[arg(long, default_value_t = 1)]
    pub depth: u8,
    /// This run of a backup instead of the newest
    #[arg(long)]
    pub run: Option<String>,
    /// As one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Which records to print.
#[derive(Debug, Default, Args)]
pub(crate) struct FilterArguments {
    /// Only this key
    #[arg(long, conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Only keys that begin so
    #[arg(long)]
    pub prefix: Option<String>,
    /// Only this partition
    #[arg(long)]
    pub partition: Option<u16>,
    /// Only hashes from this one on: up to 32 hexadecimal digits, the first ones suffice
    #[arg(long, value_name = "HASH")]
    pub from: Option<String>,
    /// Only hashes up to this one, and those that begin with it
    #[arg(long, value_name = "HASH")]
    pub to: Option<String>,
}
