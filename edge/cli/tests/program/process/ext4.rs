//! An ext4 file system on a loop device, which a test can freeze or cut off from its device.

use std::path::PathBuf;
use std::process::Command;

use super::Fixture;

/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`. Perl makes the call, because Rust needs `unsafe`.
const SHUT_DOWN: &str =
    r#"perl -e 'open(F, "<", "volume") && ioctl(F, 0x8004587d, $flags = pack("L", 2)) or die $!'"#;
/// The long commit interval keeps ext4 from persisting anything that was not fsynced.
const MOUNT: &str = "mount -o loop,commit=600 image volume";

/// A volume with both data directories of one broker. Dropping it unmounts it and frees the loop device.
pub(crate) struct Ext4 {
    dir: PathBuf,
}

/// Thaws the volume when dropped. Drop it before the broker, which cannot exit during a blocked write.
pub(crate) struct Frozen<'a>(&'a Ext4);

impl Ext4 {
    pub(crate) fn new(fixture: &Fixture) -> Self {
        Self::with_size(fixture, 512 << 20)
    }

    pub(crate) fn with_size(fixture: &Fixture, bytes: u64) -> Self {
        let volume = Self { dir: fixture.dir.path().to_owned() };
        volume.run(&format!("truncate -s {bytes} image; mkfs.ext4 -q -b 4096 image; mkdir volume"));
        volume.run(MOUNT);
        volume.run("mkdir volume/log volume/raft; ln -s volume/log volume/raft .; sync -f volume");
        volume
    }

    /// Puts only the log directory on the volume.
    pub(crate) fn for_log(fixture: &Fixture) -> Self {
        let volume = Self::new(fixture);
        volume.run("rm raft");
        volume
    }

    /// Makes everything written so far durable.
    pub(crate) fn sync(&self) {
        self.run("sync -f volume");
    }

    /// Discards everything that has not reached the device. All further I/O fails with `EIO`.
    pub(crate) fn shut_down(&self) {
        self.run(SHUT_DOWN);
    }

    /// Mounts the volume again, as after a reboot. The broker must have exited.
    pub(crate) fn remount(&self) {
        // A concurrent test's `ip netns exec` clones all mounts, which keeps the dead file system alive.
        // Mounting the same image would return that file system, so mount a copy.
        self.run("umount volume; cp --sparse=always image copy; mv copy image");
        self.run(MOUNT);
    }

    /// Blocks all writes.
    pub(crate) fn freeze(&self) -> Frozen<'_> {
        self.run("fsfreeze --freeze volume");
        Frozen(self)
    }

    fn run(&self, script: &str) {
        let output = self.shell(script).unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn shell(&self, script: &str) -> std::io::Result<std::process::Output> {
        Command::new("sh").args(["-ec", script]).current_dir(&self.dir).output()
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        drop(self.0.shell("fsfreeze --unfreeze volume"));
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        drop(self.shell("umount -l volume"));
    }
}
