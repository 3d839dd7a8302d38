//! A node whose Raft log found its volume full starts anew by itself when there is room again.
//!
//! A Raft log that failed takes nothing until it is recovered, and recovery is what a start does. So the process is
//! replaced by the same program, under the same id and with the same arguments. To everybody else that is a kill and a
//! start, which lose nothing.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Room that is worth a start: two files of the log, or an eighth of a small volume.
const ROOM_BYTES: u64 = 32 * 1024 * 1024;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The log has failed. Does nothing unless its volume is full: a device that fails is for a person to look at.
pub(crate) fn when_there_is_room(raft_dir: PathBuf) {
    let wait = move || {
        if has_room(&raft_dir) != Some(false) {
            return;
        }
        tracing::warn!("the volume of the raft log is full; this node starts anew when there is room");
        while has_room(&raft_dir) != Some(true) {
            std::thread::sleep(LOOK_EVERY);
        }
        tracing::info!("there is room again, starting anew");
        let error = match std::env::current_exe() {
            Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
            Err(error) => error,
        };
        tracing::error!(reason = %error, "could not start anew; restart this node");
    };
    // Without it the node stays as it is, and has said so.
    drop(std::thread::Builder::new().name("anew".to_owned()).spawn(wait));
}

fn has_room(dir: &Path) -> Option<bool> {
    let volume = rustix::fs::statvfs(dir).ok()?;
    Some(
        volume.f_bavail.saturating_mul(volume.f_frsize) >= ROOM_BYTES
            || volume.f_bavail >= volume.f_blocks / 8,
    )
}
