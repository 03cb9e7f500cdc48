//! The guest's kernel and initramfs: BusyBox, the server, this program, their libraries, and the disk's modules.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::shell::{self, at};

const KERNEL_PACKAGES: &str = r"^linux-image-6\.1\.0-[0-9]+-cloud-amd64$";
const MODULES: [&str; 5] = ["virtio_pci", "virtio_blk", "crc32c_generic", "ext4", "xfs"];

pub(super) struct Image {
    pub(super) release: String,
    pub(super) kernel: PathBuf,
    pub(super) initramfs: PathBuf,
}

impl Image {
    /// Builds the image in `place`. The kernel's package is only unpacked there, never installed.
    pub(super) fn build(place: &Path, package: Option<&Path>, server: &Path) -> Result<Self, String> {
        let (unpacked, root) = (place.join("unpacked"), place.join("root"));
        for directory in [&unpacked, &root] {
            let _ = fs::remove_dir_all(directory);
            fs::create_dir_all(directory).map_err(at(directory))?;
        }
        let package = match package {
            Some(package) => package.canonicalize().map_err(at(package))?,
            None => download(place)?,
        };
        shell::output(shell::command("dpkg-deb", &["--extract"]).arg(&package).arg(&unpacked))?;
        let release = find(&unpacked.join("boot"), "vmlinuz-").ok_or(format!("{} has no kernel", package.display()))?;
        add_modules(&root, &unpacked, &release)?;
        let this = std::env::current_exe().map_err(|error| format!("the path of this program: {error}"))?;
        for (program, name) in [(Path::new("/bin/busybox"), "busybox"), (server, "annulus"), (&this, "xtask")] {
            add_program(&root, &program.canonicalize().map_err(at(program))?, name)?;
        }
        let init = root.join("init");
        fs::write(&init, include_str!("init.sh")).map_err(at(&init))?;
        fs::set_permissions(&init, fs::Permissions::from_mode(0o755)).map_err(at(&init))?;
        shell::output(
            shell::command("sh", &["-c", "find . | busybox cpio -o -H newc >../initramfs"]).current_dir(&root),
        )?;
        Ok(Self {
            kernel: unpacked.join(format!("boot/vmlinuz-{release}")),
            release,
            initramfs: place.join("initramfs"),
        })
    }
}

/// The newest package of Linux 6.1. apt skips the download if `place` has it.
fn download(place: &Path) -> Result<PathBuf, String> {
    let listing = shell::output(&mut shell::command("apt-cache", &["search", "--names-only", KERNEL_PACKAGES]))?;
    let names = listing.lines().filter_map(|line| line.split(' ').next());
    let newest = names.max_by_key(|name| (name.len(), *name));
    let name = newest.ok_or("apt knows no Linux 6.1: run `apt-get update` on Debian 12, or give --kernel")?;
    shell::output(shell::command("apt-get", &["download", name]).current_dir(place))?;
    let rest = find(place, name).ok_or(format!("apt has not downloaded {name}"))?;
    Ok(place.join(format!("{name}{rest}")))
}

/// The rest of a file name with this prefix.
fn find(directory: &Path, prefix: &str) -> Option<String> {
    let mut entries = fs::read_dir(directory).ok()?.flatten();
    entries.find_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(prefix)?.to_owned()))
}

/// Copies the modules, under names that sort in the order of their dependencies.
fn add_modules(root: &Path, unpacked: &Path, release: &str) -> Result<(), String> {
    shell::output(shell::command("depmod", &[release, "--basedir"]).arg(unpacked))?;
    let mut modprobe = shell::command("modprobe", &["--all", "--show-depends", "--set-version", release, "--dirname"]);
    let listing = shell::output(modprobe.arg(unpacked).args(MODULES))?;
    let mut copied = BTreeSet::new();
    // A module below `arch` is an optional accelerator, which does not load on every CPU.
    for module in listing.lines().filter_map(|line| line.trim().strip_prefix("insmod ")) {
        if !module.contains("/kernel/arch/") && copied.insert(module) {
            copy(Path::new(module), &root.join(format!("modules/{:02}.ko", copied.len())))?;
        }
    }
    Ok(())
}

fn add_program(root: &Path, program: &Path, name: &str) -> Result<(), String> {
    // ldd fails for a static program.
    let libraries = shell::output(shell::command("ldd", &[]).arg(program)).unwrap_or_default();
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
        copy(Path::new(library), &root.join(&library[1..]))?;
    }
    copy(program, &root.join("bin").join(name))
}

fn copy(from: &Path, to: &Path) -> Result<(), String> {
    fs::create_dir_all(to.parent().expect("it is below the root")).map_err(at(to))?;
    fs::copy(from, to).map(drop).map_err(at(from))
}
