//! Starts a member of a cluster whose log volume has failed or hangs, so that it keeps its Raft votes.
//!
//! The node gets no further than its recovery, so it opens no client port, and it withdraws from its peers. It touches
//! the log directory only to test it, and restarts once that succeeds. A directory that is missing, empty or forbidden
//! is more likely a mistake than a fault, and the ordinary startup refuses it.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use broker::{Build, Volume};
use rustix::io::Errno;

use super::{
    DataDirs, FatalError, cluster_id_file, has_raft_log, incarnation, marker, restart_on_free_space,
};
use crate::config::Config;
use crate::disk::health::{Cause, VolumeHealth};
use crate::disk::root::LOCK_NAME;
use crate::driver::{Disks, LogDisk, Queues};

/// As long as a running node waits for a write.
const HUNG_AFTER: Duration = Duration::from_secs(10);
const RETEST_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the Raft directory alone. Returns `None` unless it is a cluster member's, and the log volume is unusable.
pub(super) fn open(config: &Config, build: Build, queues: &Queues) -> Result<Option<DataDirs>, FatalError> {
    let log_dir = &config.storage.log_dir;
    let raft_dir = &config.storage.raft_dir;
    // The ordinary startup reports what is wrong with the Raft directory.
    let identity = cluster_id_file::read(raft_dir).ok().flatten();
    let Some(identity) = identity.filter(|identity| identity.initialized && config.cluster.peering_enabled)
    else {
        return Ok(None);
    };
    let Some((cause, detail)) = find_fault(log_dir)? else { return Ok(None) };
    let (Some(format), Some(node)) = (marker::check(raft_dir, build)?, marker::owner(raft_dir)?) else {
        return Ok(None);
    };
    if !has_raft_log(raft_dir)? {
        return Ok(None);
    }
    let to_fatal = |error: io::Error| FatalError::General(error.to_string());
    let mut raft = queues.open_disk(Volume::Raft, raft_dir, &super::raft_disk_options()).map_err(to_fatal)?;
    crate::offline::check_finished(raft_dir).map_err(|error| FatalError::UnsafeData(error.to_string()))?;
    let incarnations = incarnation::reserve(raft_dir, raft_dir)?;
    raft.monitor().map_err(to_fatal)?;
    let log = LogDisk::Unusable(VolumeHealth::unusable(log_dir.clone(), cause, detail));
    tracing::warn!("starting only to vote; the node will restart when its log directory is usable");
    restart_when_usable(log_dir)?;
    Ok(Some(DataDirs {
        disks: Disks { log, raft },
        state_dir: raft_dir.clone(),
        node,
        build,
        markers: marker::Markers { dirs: vec![raft_dir.clone()], node, build },
        format,
        incarnations,
        cluster_identity: Some(identity),
    }))
}

/// Tests the directory on another thread, because that can block forever.
fn find_fault(log_dir: &Path) -> Result<Option<(Cause, String)>, FatalError> {
    let (sender, result) = sync_channel(1);
    let dir = log_dir.to_owned();
    // After a timeout, nobody receives the result.
    spawn(move || drop(sender.send(test_write(&dir))))?;
    Ok(match result.recv_timeout(HUNG_AFTER) {
        Ok(Err(error)) if is_device_fault(&error) => Some((Cause::Failed, format!("test write: {error}"))),
        Err(RecvTimeoutError::Timeout) => {
            Some((Cause::Hung, format!("a test write took over {} s", HUNG_AFTER.as_secs())))
        }
        Ok(_) | Err(RecvTimeoutError::Disconnected) => None,
    })
}

fn restart_when_usable(log_dir: &Path) -> Result<(), FatalError> {
    let dir = log_dir.to_owned();
    spawn(move || {
        // The node can start on a full volume.
        while test_write(&dir).is_err_and(|error| error.kind() != ErrorKind::StorageFull) {
            std::thread::sleep(RETEST_INTERVAL);
        }
        tracing::info!("log directory is usable again; restarting");
        restart_on_free_space::restart();
    })
}

/// Writes the byte that the probe of a running node writes, and creates nothing.
fn test_write(log_dir: &Path) -> io::Result<()> {
    let lock = File::options().write(true).open(log_dir.join(LOCK_NAME))?;
    lock.write_all_at(b"\n", 0)?;
    lock.sync_data()
}

fn is_device_fault(error: &io::Error) -> bool {
    let faults =
        [Errno::IO, Errno::ROFS, Errno::NXIO, Errno::NODEV, Errno::STALE, Errno::NOTCONN, Errno::UCLEAN];
    Errno::from_io_error(error).is_some_and(|errno| faults.contains(&errno))
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), FatalError> {
    let thread = std::thread::Builder::new().name("log-volume-test".to_owned()).spawn(work);
    thread.map(drop).map_err(|error| FatalError::General(format!("cannot start a thread: {error}")))
}
