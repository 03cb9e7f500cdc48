//! A small ext4 file system on a loop device, which a test can fill. It needs root.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted image. Dropping it unmounts the image, which must happen before its directory is removed.
pub struct LoopDevice {
    mount_point: PathBuf,
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

impl LoopDevice {
    /// Creates an image of this size and its mount point in a directory.
    pub fn mount(directory: &Path, bytes: u64) -> Result<Self, String> {
        let (image, mount_point) = (directory.join("image"), directory.join("mounted"));
        let created = std::fs::File::create(&image).and_then(|file| file.set_len(bytes));
        created.and_then(|()| std::fs::create_dir(&mount_point)).map_err(|error| error.to_string())?;
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount_point))?;
        Ok(Self { mount_point })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg(&self.mount_point)) {
            eprintln!("{error}; trying lazily");
            let _ = run(Command::new("umount").arg("-l").arg(&self.mount_point));
        }
    }
}
