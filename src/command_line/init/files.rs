//! The files that `annulus init` is about to write. It reads those that exist, and never overwrites one.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::config::text_file;

pub(super) struct Files {
    directory: PathBuf,
    /// The name and the text of each new file, in the order of writing.
    new: Vec<(String, String)>,
}

impl Files {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), new: Vec::new() }
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// The names of the directories that have a node's configuration.
    pub(super) fn node_directories(&self) -> Vec<String> {
        // A directory that cannot be listed is new, or fails when its files are read.
        let entries = std::fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let nodes = entries.filter(|entry| entry.path().join("annulus.toml").exists());
        nodes.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    /// The text of a file, if it exists or is about to.
    pub(super) fn read(&self, name: &str) -> Result<Option<String>, String> {
        if let Some((_, text)) = self.new.iter().find(|(new, _)| new == name) {
            return Ok(Some(text.clone()));
        }
        let failed = |why: &dyn std::fmt::Display| format!("{}: {why}", self.path(name));
        match std::fs::read(self.directory.join(name)) {
            Ok(bytes) => text_file::decode(&bytes).map(Some).map_err(|why| failed(&why)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&error)),
        }
    }

    /// The text of a file. `make` gives that of a missing one.
    pub(super) fn ensure(
        &mut self,
        name: &str,
        make: impl FnOnce() -> Result<String, String>,
    ) -> Result<String, String> {
        if let Some(text) = self.read(name)? {
            return Ok(text);
        }
        let text = make()?;
        self.add(name, text.clone());
        Ok(text)
    }

    pub(super) fn add(&mut self, name: &str, text: String) {
        self.new.push((name.to_owned(), text));
    }

    /// Writes the new files, for their owner alone. Returns their paths.
    pub(super) fn write(&self) -> Result<Vec<String>, String> {
        let write = |(name, text): &(String, String)| {
            let path = self.path(name);
            create(&self.directory.join(name), text).map_err(|error| format!("{path}: {error}")).map(|()| path)
        };
        self.new.iter().map(write).collect()
    }
}

fn create(path: &Path, text: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().expect("the file is in a directory"))?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    if written.is_err() {
        // The next run would take a part of the file for the whole.
        std::fs::remove_file(path)?;
    }
    written
}
