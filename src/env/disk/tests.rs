//! Files that vanish, cancelled operations, and a snapshot's file system that hangs. A named pipe without a reader
//! stands for that: opening the pipe blocks.

use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::*;

fn run(test: impl Future<Output = ()>) {
    let watchdog = crate::env::watchdog::Watchdog::start(1).unwrap();
    watchdog.gate(0).run(&glommio::LocalExecutor::default(), async |_gate| test.await);
}

#[test]
fn only_an_operation_that_may_have_been_cancelled_is_repeated() {
    run(async {
        let failed = Err(DiskError::Io { errno: libc::EIO, what: "read" });
        for (errno, expected) in [(libc::ETIMEDOUT, Ok(3)), (libc::EINTR, Ok(3)), (libc::EIO, failed)] {
            let error = || io::Error::from_raw_os_error(errno);
            let attempts = std::cell::Cell::new(0);
            let read = async || match attempts.replace(attempts.get() + 1) {
                0 | 1 => Err(error().into()),
                2 => Err(io::Error::new(error().kind(), "without a number").into()),
                failures => Ok(failures),
            };
            assert_eq!(retry("read", read).await, expected);
        }
    });
}

#[test]
fn a_call_that_hangs_fails_alone() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    mknodat(CWD, path("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    run(async {
        let disk = RingDisk::new(directory.path(), None);
        let hasty = RingDisk { snapshots: SnapshotDisk::new(Duration::from_millis(20)), ..disk.clone() };
        let error = hasty.open(&path("pipe"), OpenMode::Prepare).await.err();
        assert_eq!(error, Some(DiskError::Io { errno: libc::ETIMEDOUT, what: "open" }));

        // While that call hangs, the data directory and another snapshot are served.
        assert_eq!(disk.list("").await.unwrap(), ["pipe"]);
        let file = disk.open(&path("copy"), OpenMode::Prepare).await.unwrap();
        let mut buffer = AlignedBuffer::default();
        buffer.resize_zeroed(4096);
        file.write_at(0, buffer, 0).await.unwrap();
        file.truncate(7).await.unwrap();
        file.sync().await.unwrap();
        assert_eq!(file.size().await, Ok(7));

        disk.stop_snapshots();
        let error = disk.open(&path("pipe"), OpenMode::Prepare).await.err();
        assert_eq!(error, Some(DiskError::Io { errno: libc::ECANCELED, what: "open" }));
    });
    // A reader lets the threads end.
    std::fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path("pipe")).unwrap();
}

#[test]
fn a_file_that_is_removed_while_it_is_opened_aborts_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    run(async {
        let disk = RingDisk::new(directory.path(), None);
        for mode in [OpenMode::Read, OpenMode::Prepare, OpenMode::Log] {
            // Each round removes the file at a later one of the points at which the call waits.
            for removed_at in 0.. {
                std::fs::write(&path, [7; 4096]).unwrap();
                let (mut opening, mut polls) = (std::pin::pin!(disk.open("file", mode)), 0);
                let opened = std::future::poll_fn(|context| {
                    if polls == removed_at {
                        std::fs::remove_file(&path).unwrap();
                    }
                    polls += 1;
                    opening.as_mut().poll(context)
                });
                match opened.await {
                    Ok(file) => assert!(file.read_at(0, 4096).await.is_ok()),
                    Err(error) => assert_eq!(error, DiskError::NotFound),
                }
                if polls <= removed_at {
                    assert!(removed_at > 1, "the call has waited");
                    break;
                }
            }
        }
    });
}
