//! The last of a volume is not for records.
//!
//! Logs of copies find it full a little early. What is left is for all that gets a node out of it again: the Raft log,
//! where it shares the volume, and with it commits, deletions and retention; fences and seals; the next start.

use std::cell::Cell;

use storage::disk::ErrorKind;
use storage::segment::layout;

use super::failure::Failure;
use super::file::OpenFile;

/// No more than this part of a volume is kept free.
const SHARE: u64 = 8;
/// Bytes written between two looks at the volume, at the most: others write to it too.
const UNSEEN_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// What is kept free on one volume; by default nothing.
#[derive(Debug, Default)]
pub(super) struct Headroom {
    bytes: u64,
    /// What may be written before the next look.
    unseen: Cell<u64>,
}

impl Headroom {
    pub(super) fn new(bytes: u64) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Whether `[at, at + len)` of a file may be written. Fails as on a full volume, with nothing written.
    pub(super) fn admit(&self, file: &OpenFile, at: u64, len: u64) -> Result<(), Failure> {
        if self.bytes == 0 || !layout::is_log(file.path.name.as_str()) {
            return Ok(());
        }
        if len > self.unseen.get() {
            // A volume that does not tell has the last word itself.
            let Ok(volume) = rustix::fs::fstatvfs(&file.fd) else { return Ok(()) };
            let kept = self.bytes.min(volume.f_blocks.saturating_mul(volume.f_frsize) / SHARE);
            let usable = volume.f_bavail.saturating_mul(volume.f_frsize).saturating_sub(kept);
            if kept > 0 && len > usable && at.saturating_add(len) > file.length()? {
                let detail =
                    format!("{} at {at}: the last {kept} bytes of the volume are kept free", file.path);
                return Err(Failure::new(ErrorKind::Full, detail));
            }
            self.unseen.set(usable.min(UNSEEN_BYTES_MAX));
        }
        self.unseen.set(self.unseen.get().saturating_sub(len));
        Ok(())
    }
}
