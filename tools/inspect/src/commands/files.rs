//! `files`: the files that hold no records, and their contents.

use std::io::Write;
use std::path::Path;

use serde_json::{Value, json};

use super::{Verdict, tell};
use crate::failure::Failure;
use crate::finding::Findings;
use crate::listing::Listing;
use crate::{node_files, text};

pub(crate) fn run(path: &Path, json: bool, out: &mut dyn Write) -> Result<Verdict, Failure> {
    if path.is_file() {
        return Err(Failure::Usage(format!("{} is a file; name the directory that it is in", path.display())));
    }
    let mut findings = Findings::default();
    let files = node_files::read(&Listing::read(path, &mut findings)?, &mut findings)?;
    if json {
        let files = files.iter().map(|file| {
            let path = file.path.display().to_string();
            json!({ "path": path, "bytes": file.bytes, "purpose": file.purpose, "contents": file.contents })
        });
        writeln!(out, "{}", json!({ "files": files.collect::<Value>(), "findings": findings.to_json() }))?;
    } else {
        for file in files {
            let path = text::printable(&file.path.to_string_lossy());
            writeln!(out, "{path}, {}: {}", text::bytes(file.bytes), file.purpose)?;
            file.contents.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
        }
    }
    Ok(tell(&findings))
}
