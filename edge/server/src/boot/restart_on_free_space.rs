//! Restarts the node when space is freed on a full Raft volume.
//!
//! A failed Raft log accepts no writes until it is recovered, and recovery runs only at startup. The process
//! therefore re-executes itself with the same pid and arguments. Other nodes see a crash and restart, which
//! loses no data.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Free space needed for a restart: two Raft log files. On a small volume, an eighth of its size is enough.
const FREE_BYTES_MIN: u64 = 32 * 1024 * 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Call after the Raft log fails. Does nothing unless the volume is full, because a failing device needs an
/// operator.
pub(crate) fn spawn_watcher(raft_dir: PathBuf) {
    let wait = move || {
        if has_free_space(&raft_dir) != Some(false) {
            return;
        }
        tracing::warn!("raft volume is full; the node will restart when space is available");
        while has_free_space(&raft_dir) != Some(true) {
            std::thread::sleep(POLL_INTERVAL);
        }
        tracing::info!("raft volume has free space again; restarting");
        restart();
    };
    // If the thread cannot start, the node stays in its failed state, which is already logged.
    drop(std::thread::Builder::new().name("restart-watcher".to_owned()).spawn(wait));
}

/// Replaces this process by a new one. Returns only if that fails.
pub(super) fn restart() {
    crate::audit::flush();
    crate::stderr::flush();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    tracing::error!(reason = %error, "automatic restart failed; restart this node manually");
}

fn has_free_space(dir: &Path) -> Option<bool> {
    let volume = rustix::fs::statvfs(dir).ok()?;
    Some(
        volume.f_bavail.saturating_mul(volume.f_frsize) >= FREE_BYTES_MIN
            || volume.f_bavail >= volume.f_blocks / 8,
    )
}
