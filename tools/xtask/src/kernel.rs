//! `cargo xtask kernel`: durable nodes on the oldest supported kernel, Debian 12's Linux 6.1, under QEMU.
//!
//! The guest has no network device. It runs this same program (`guest`), which reports on the serial console.
//!
//! ```text
//! boot 1: start nodes, write to a node and a cluster ──▶ SIGKILL of QEMU ──▶ boot 2: read each acknowledged write
//! ```
//!
//! The kill loses the guest's page cache and requests in flight. It spares the disk's cache, which is the host's.

pub(crate) mod guest;
mod image;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use support::process::Process;

use self::image::Image;
use crate::shell;

const QEMU: &str = "qemu-system-x86_64";
const PACKAGES: &str = "qemu-system-x86 busybox-static e2fsprogs xfsprogs kmod";
const DISK_BYTES: u64 = 8 << 30;
const BOOT_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The file systems of the guest's disk
    #[arg(value_parser = ["ext4", "xfs"], default_values = ["ext4", "xfs"])]
    file_systems: Vec<String>,
    /// Starts of a node on each file system, with each number of cores
    #[arg(long, value_name = "N", default_value_t = 10)]
    starts: u32,
    /// This Debian package of a kernel; otherwise apt downloads Linux 6.1, which needs the sources of Debian 12
    #[arg(long, value_name = "FILE")]
    kernel: Option<PathBuf>,
    /// This server instead of a release build
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Fails unless every start succeeds and every acknowledged write survives.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    if ![QEMU, "busybox", "mkfs.ext4", "mkfs.xfs", "depmod"].into_iter().all(shell::exists) {
        shell::apt(PACKAGES)?;
    }
    if arguments.binary.is_none() {
        shell::run(&mut shell::cargo(&["build", "--release", "--locked"]))?;
    }
    let target = shell::root().join(shell::target());
    let server = arguments.binary.clone().unwrap_or_else(|| target.join("release/annulus"));
    let image = Image::build(&target.join("kernel"), arguments.kernel.as_deref(), &server)?;
    for file_system in &arguments.file_systems {
        println!("==> Linux {} with {file_system}", image.release);
        let disk = target.join(format!("kernel/{file_system}.img"));
        File::create(&disk).and_then(|file| file.set_len(DISK_BYTES)).map_err(shell::at(&disk))?;
        shell::output(shell::command(&format!("mkfs.{file_system}"), &["-q"]).arg(&disk))?;
        let console = boot(&image, &disk, &format!("write {}", arguments.starts))?;
        let [node, cluster] = guest::TARGETS.map(|target| target.acknowledged(&console));
        boot(&image, &disk, &format!("verify {node} {cluster}"))?;
        std::fs::remove_file(&disk).map_err(shell::at(&disk))?;
    }
    Ok(())
}

/// Runs a step of the guest, and kills the guest as soon as it reports success. Returns its console.
fn boot(image: &Image, disk: &Path, step: &str) -> Result<String, String> {
    let has_kvm = File::options().write(true).open("/dev/kvm").is_ok();
    let mut qemu = shell::command(QEMU, &["-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio"]);
    // With a thread for each CPU, QEMU 7.2 can miss that the kernel has patched its code, and the guest locks up.
    qemu.args(["-no-reboot", "-m", "3G", "-smp", "2", "-accel", if has_kvm { "kvm" } else { "tcg,thread=single" }]);
    // The default model lacks AES-NI, which the links between nodes need for their speed, and entropy.
    qemu.args(["-cpu", "Westmere,+rdrand"]);
    qemu.arg("-kernel").arg(&image.kernel).arg("-initrd").arg(&image.initramfs);
    qemu.args(["-append", &format!("console=ttyS0 quiet panic=-1 mitigations=off -- {step}")]);
    qemu.args(["-drive", &format!("if=virtio,format=raw,file={}", disk.to_string_lossy().replace(',', ",,"))]);
    let show = |line: &str| {
        if !line.starts_with(guest::ACKNOWLEDGED) {
            println!("{line}");
        }
    };
    let mut process = Process::spawn_with(qemu.stdout(Stdio::piped()).stderr(Stdio::piped()), "the guest", show)?;
    process.wait_line(guest::DONE, BOOT_TIMEOUT)?;
    process.kill();
    process.wait(support::TIMEOUT)?;
    Ok(process.output())
}
