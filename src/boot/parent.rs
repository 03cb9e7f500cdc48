//! Stops a node when its parent process exits, even by `kill -9`, which allows no cleanup.
//!
//! The parent holds the other end of the node's standard input and writes nothing. When the parent has gone, the kernel
//! closes it.

use std::io::{self, Read};

/// Set for a node whose standard input is such a pipe.
pub const VARIABLE: &str = "ANNULUS_ENDS_WITH_STDIN";

/// Calls `end` once when the parent has gone, if the node was started so. Errors: no thread can be started.
pub(super) fn watch(end: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if std::env::var_os(VARIABLE).is_none() {
        return Ok(());
    }
    let wait = move || {
        let mut bytes = [0; 64];
        let mut input = io::stdin().lock();
        while !matches!(input.read(&mut bytes), Ok(0) | Err(_)) {}
        tracing::info!("the process that started this node has gone");
        end();
    };
    std::thread::Builder::new().name("parent".into()).spawn(wait).map(drop)
}
