//! Reads the files of an AOF. Each has optional RDB data, then commands in RESP and annotations that begin with `#`.

use std::io::{self, BufRead, Read};

use annulus_rdb::Reader;

use super::database::{LIMITS, unsigned};
use super::open_file::OpenFile;
use super::replay::Replay;
use super::{Filter, Progress, TransferError, failed, warn};
use crate::command_line::transfer::shown;
use crate::commands::elements::is;

const LINE_BYTES_MAX: u64 = 1024;
const PROGRESS_STEP_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("the file ends within a command or transaction")]
    Cut,
    #[error("the file is damaged: {0}; copy it again, or check it with redis-check-aof")]
    Damaged(&'static str),
    #[error("the command {0} cannot be replayed: load the AOF into a server, and import that server or its RDB file")]
    Command(String),
    #[error("the file cannot be read: {0}")]
    Io(#[from] io::Error),
}

pub(super) fn load(files: &[OpenFile], filter: Filter<'_>) -> Result<Replay, TransferError> {
    let mut progress = Progress::new("replaying", files.iter().map(|file| file.bytes).sum());
    let (mut replay, mut bytes_done) = (Replay::new(filter.value_bytes_max), 0);
    for (index, file) in files.iter().enumerate() {
        let mut shown_offset = 0;
        let mut show = |offset: u64, replay: &Replay| {
            if offset >= shown_offset + PROGRESS_STEP_BYTES {
                shown_offset = offset;
                progress.update(bytes_done + file.bytes_done(offset), replay.key_count());
            }
        };
        if file.bytes == 0 && file.path.extension().is_some_and(|extension| extension == "rdb") {
            return Err(failed(&file.path, "the base of the AOF is empty: copy it again"));
        }
        let mut reader = AofReader { input: file.contents(), offset: 0, start: 0 };
        reader.load_preamble(&mut replay, &mut show).map_err(|error| failed(&file.path, error))?;
        replay.begin_file();
        match reader.replay_commands(&mut replay, &mut show) {
            Ok(()) => {}
            Err(fault @ Fault::Cut) if index + 1 == files.len() => {
                drop(progress);
                let dropped = reader.offset - reader.start;
                warn(&file.path, &format!("at byte {}: {fault}; its last {dropped} bytes are dropped", reader.start));
                break;
            }
            Err(fault) => return Err(failed(&file.path, format!("at byte {}: {fault}", reader.start))),
        }
        bytes_done += file.bytes;
    }
    Ok(replay)
}

struct AofReader<R> {
    input: R,
    offset: u64,
    /// The offset of the current command, or of its transaction.
    start: u64,
}

impl<R: BufRead> AofReader<R> {
    fn load_preamble(&mut self, replay: &mut Replay, mut show: impl FnMut(u64, &Replay)) -> io::Result<()> {
        if matches!(self.input.fill_buf()?, [b'R' | b'V', ..]) {
            let mut reader = Reader::preamble(&mut self.input, LIMITS).map_err(io::Error::other)?;
            while let Some(entry) = reader.next_entry().map_err(io::Error::other)? {
                replay.insert(entry, reader.take_library());
                show(reader.offset(), replay);
            }
            self.offset = reader.offset();
        }
        Ok(())
    }

    fn replay_commands(&mut self, replay: &mut Replay, mut show: impl FnMut(u64, &Replay)) -> Result<(), Fault> {
        loop {
            self.start = self.offset;
            let Some(first) = self.command()? else { return Ok(()) };
            let commands = if is(&first[0], "MULTI") { self.transaction()? } else { vec![first] };
            for command in commands {
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                replay.apply(&args).ok_or_else(|| Fault::Command(shown(args[0])))?;
            }
            show(self.offset, replay);
        }
    }

    /// The commands up to EXEC.
    fn transaction(&mut self) -> Result<Vec<Vec<Vec<u8>>>, Fault> {
        let mut commands = Vec::new();
        loop {
            match self.command()?.ok_or(Fault::Cut)? {
                command if is(&command[0], "EXEC") => return Ok(commands),
                command if is(&command[0], "MULTI") => return Err(Fault::Damaged("a transaction has no EXEC")),
                command => commands.push(command),
            }
        }
    }

    /// At least one word; `None` at the end of the file.
    fn command(&mut self) -> Result<Option<Vec<Vec<u8>>>, Fault> {
        while self.input.fill_buf()?.starts_with(b"#") {
            self.line(b'#')?;
        }
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut words = Vec::new();
        for _ in 0..self.length(b'*')? {
            words.push(self.word()?);
        }
        if words.is_empty() { Err(Fault::Damaged("a command is empty")) } else { Ok(Some(words)) }
    }

    fn word(&mut self) -> Result<Vec<u8>, Fault> {
        let (length, mut word) = (self.length(b'$')?, Vec::new());
        self.offset += self.input.by_ref().take(length as u64 + 2).read_to_end(&mut word)? as u64;
        if word.len() < length + 2 {
            // A damaged length looks like a cut file, but would drop all later commands.
            let has_commands = word.windows(4).any(|bytes| matches!(bytes, [b'\r', b'\n', b'*', b'1'..=b'9']));
            return Err(if has_commands { Fault::Damaged("a length reaches past later commands") } else { Fault::Cut });
        }
        if !word.ends_with(b"\r\n") {
            return Err(Fault::Damaged("an argument has a wrong length"));
        }
        word.truncate(length);
        Ok(word)
    }

    fn length(&mut self, marker: u8) -> Result<usize, Fault> {
        unsigned(&self.line(marker)?).ok_or(Fault::Damaged("a length is not a number"))
    }

    /// The text between a marker and the end of its line.
    fn line(&mut self, marker: u8) -> Result<Vec<u8>, Fault> {
        let mut line = Vec::new();
        self.offset += self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
        match &line[..] {
            [first, ..] if *first != marker => Err(Fault::Damaged("a command is not in RESP")),
            [_, text @ .., b'\r', b'\n'] => Ok(text.to_vec()),
            _ if !line.ends_with(b"\n") && self.input.fill_buf()?.is_empty() => Err(Fault::Cut),
            _ => Err(Fault::Damaged("a line does not end in CRLF")),
        }
    }
}
