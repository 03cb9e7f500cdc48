//! `annulus export FILE`: writes the keys of one moment as an RDB file (`cut`). Where that is impossible, it reads each key
//! when its turn comes (`walk`).
//!
//! Invariant: the file gets its name only when it is whole and durable, and has no key twice, which Redis would refuse.

mod cut;
mod walk;

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use annulus_rdb::{Family, Value, Writer};
use serde_json::json;

use super::connection::Connection;
use super::progress::Progress;
use super::{CommonFlags, DATABASES, TransferError, libraries, obstacles};
use crate::backup::run::LOST_CUT_PAUSES;
use cut::Outcome;

/// The flags of `annulus export`.
#[derive(Debug, clap::Args)]
pub struct Export {
    /// The RDB file; an existing one is replaced when the new one is whole
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Do with one replica of each key, as after the loss of the others; acknowledged writes and damaged keys may
    /// then be missing
    #[arg(long)]
    allow_stale: bool,
    /// Read each key when its turn comes instead of all keys as of one moment; the file can then have part of a transaction
    #[arg(long)]
    key_by_key: bool,
    /// The server that is to load the file; it matters only for field expiries and function libraries
    #[arg(long = "for", value_name = "SERVER", value_enum, default_value = "redis")]
    server: Server,
    #[command(flatten)]
    common: CommonFlags,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Server {
    Redis,
    Valkey,
}

impl Server {
    fn family(self) -> Family {
        match self {
            Self::Redis => Family::Redis,
            Self::Valkey => Family::Valkey,
        }
    }
}

/// The file of an export in progress.
struct Output<'a> {
    export: &'a Export,
    writer: Writer<BufWriter<&'a File>>,
    progress: Progress,
    began: Instant,
    counts: Counts,
}

#[derive(Default)]
struct Counts {
    keys: u64,
    /// The strings of which the file lacks older siblings.
    with_siblings: u64,
    rdb_version: u16,
    libraries: usize,
    /// The reasons for which the chosen server will refuse the file.
    obstacles: Vec<String>,
    /// All keys are of one moment.
    is_consistent: bool,
}

impl Export {
    /// Runs the export, and returns its report.
    pub fn run(&self) -> Result<String, TransferError> {
        let began = Instant::now();
        if self.common.database.is_some_and(|choice| choice.from >= DATABASES) {
            return Err(TransferError::Failed("--db: a node has the databases 0 to 15".to_owned()));
        }
        if self.file.metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(self.failed(&io::Error::other("it exists, and is no regular file")));
        }
        let mut partial = self.file.clone().into_os_string();
        partial.push(format!(".{}.partial", std::process::id()));
        let mut connection = Connection::open(&self.common.resolved()?)?;
        connection.require_all_slots()?;
        if self.allow_stale {
            connection.set_read_quorum(1, 0)?;
            eprintln!("annulus: with --allow-stale the file may lack acknowledged writes, and damaged keys");
        } else {
            connection.read_from_majority()?;
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
        let counts = self.write(&mut connection, &file.map_err(|error| self.failed(&error))?, partial.as_ref());
        let Counts { keys, with_siblings, rdb_version, libraries, obstacles, is_consistent } =
            counts.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        let seconds = began.elapsed().as_secs_f64();
        let siblings = match with_siblings {
            0 => String::new(),
            _ => format!("; {with_siblings} of them have siblings, and the file has only the value that GET shows"),
        };
        let servers = match rdb_version {
            ..=10 => "",
            11 => "; it needs Redis 7.2 or Valkey",
            12 => "; its field expiries need Redis 7.4, or an export with `--for valkey`",
            _ => "; its field expiries need Valkey 9",
        };
        Ok(match self.common.json {
            true => json!({
                "keys": keys, "keys_with_siblings": with_siblings, "seconds": seconds, "rdb_version": rdb_version,
                "libraries": libraries, "obstacles": obstacles, "consistent": is_consistent,
            })
            .to_string(),
            false => format!(
                "exported {keys} keys to {} in {seconds:.1} s{siblings}{servers}{}{}",
                self.file.display(),
                libraries::report(libraries),
                obstacles::report(&obstacles, self.server.family())
            ),
        })
    }

    /// Begins the file anew, with the function libraries.
    fn begin<'a>(&'a self, connection: &mut Connection, mut file: &'a File) -> Result<Output<'a>, TransferError> {
        let databases = self.common.database_pairs();
        let total = databases.iter().map(|pair| connection.count_keys(pair.from)).sum::<Result<u64, _>>()?;
        file.set_len(0).and_then(|()| file.rewind()).map_err(|error| self.failed(&error))?;
        let writer = Writer::for_family(BufWriter::with_capacity(1 << 20, file), self.server.family());
        let mut output = Output {
            export: self,
            writer: writer.map_err(|error| self.failed(&error))?,
            progress: Progress::new("exporting", total),
            began: Instant::now(),
            counts: Counts::default(),
        };
        if self.common.selects_libraries() {
            output.copy_libraries(connection)?;
        }
        Ok(output)
    }

    /// Writes all keys, as of one cut if the flags and the cluster allow that.
    fn copy_keys<'a>(&'a self, connection: &mut Connection, file: &'a File) -> Result<Output<'a>, TransferError> {
        let mut output = self.begin(connection, file)?;
        let mut pauses = LOST_CUT_PAUSES.into_iter();
        let cause = loop {
            if self.allow_stale {
                break "--allow-stale reads one replica".to_owned();
            } else if self.key_by_key {
                break "--key-by-key takes no cut".to_owned();
            }
            let why = match cut::copy_all(connection, &mut output)? {
                Outcome::Complete => {
                    output.counts.is_consistent = true;
                    return Ok(output);
                }
                Outcome::Unavailable(why) => break why,
                Outcome::Lost(why) => why,
            };
            let Some(pause) = pauses.next() else {
                return Err(TransferError::Failed(format!(
                    "the keys cannot be read as of one moment: {why}; try again, or accept keys of different moments \
                     with --key-by-key"
                )));
            };
            eprintln!("annulus: the export has lost its cut, and begins again: {why}");
            std::thread::sleep(pause);
            drop(output);
            output = self.begin(connection, file)?;
        };
        eprintln!("annulus: the file is not consistent, so it can have part of a transaction: {cause}");
        walk::copy_all(connection, &mut output).map(|()| output)
    }

    fn write(&self, connection: &mut Connection, file: &File, partial: &Path) -> Result<Counts, TransferError> {
        let mut output = self.copy_keys(connection, file)?;
        output.counts.rdb_version = output.writer.version();
        let commit = || {
            output.writer.finish()?.flush()?;
            file.sync_all()?;
            fs::rename(partial, &self.file)?;
            let directory = self.file.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(directory.unwrap_or(".".as_ref()))?.sync_all()
        };
        commit().map_err(|error| self.failed(&error))?;
        Ok(output.counts)
    }

    fn failed(&self, error: &io::Error) -> TransferError {
        TransferError::Failed(format!("{}: {error}", self.file.display()))
    }
}

impl Output<'_> {
    fn copy_libraries(&mut self, connection: &mut Connection) -> Result<(), TransferError> {
        let libraries = connection.libraries()?;
        self.counts.obstacles = obstacles::of_libraries(&libraries, self.export.server.family());
        for source in libraries.values() {
            self.writer.write_library(source).map_err(|error| self.export.failed(&error))?;
            self.counts.libraries += 1;
        }
        Ok(())
    }

    fn write_key(&mut self, to: u64, key: &[u8], expiry_ms: Option<i64>, value: &Value) -> Result<(), TransferError> {
        self.writer.write_entry(to, key, expiry_ms, value).map_err(|error| self.export.failed(&error))?;
        self.counts.keys += 1;
        self.progress.update(self.counts.keys, self.counts.keys);
        self.export.common.pace(self.began, self.counts.keys);
        Ok(())
    }
}
