//! Detects a data directory that has failed, is gone or hangs.
//!
//! Once a second, a probe checks that the directory is still at its path, and writes and fsyncs one byte of
//! the lock file. It finds a fault on an idle node too, and does not mistake one bad file for a dead volume.
//! A probe can block forever, so a second thread judges the results.
//!
//! A full volume is healthy: it still serves reads, and the deletions that free space.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use broker::VolumeSpace;
use storage::disk::ErrorKind;

use super::RealDisk;
use super::failure::{self, Failure};
use super::headroom::reserved_bytes;
use super::links::Inode;
use super::root::LOCK_NAME;
use super::volume::Shared;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const TEST_WRITE: &[u8] = b"\n";
/// Consecutive failed probes after which the volume has failed.
const FAILED_AFTER: u32 = 2;
/// Intervals in which neither the probe nor any fsync completes, after which the volume hangs. Counting
/// intervals instead of elapsed time keeps a paused process from blaming its disk.
const HUNG_AFTER: u32 = 10;
/// Probes whose duration is kept: about a minute.
const FSYNC_TIMES_MAX: usize = 60;

/// The health of one data directory. Clones share their state, and reading it does no I/O.
#[derive(Clone, Debug)]
pub struct VolumeHealth {
    dir: PathBuf,
    problem: Arc<RwLock<Option<Problem>>>,
    space: Arc<RwLock<Option<VolumeSpace>>>,
    fsync_times: Arc<RwLock<Vec<Duration>>>,
    /// When the running test write began, and how long the previous one took, even if it failed.
    test_write: Arc<RwLock<(Option<Instant>, Duration)>>,
}

/// Why a data directory is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Writes fail with I/O errors, or the volume has become read-only.
    Failed,
    /// The directory, its lock or a Raft log file was removed, renamed or replaced.
    Gone,
    /// Writes do not return.
    Hung,
}

impl Cause {
    pub(crate) const ALL: [Self; 3] = [Self::Failed, Self::Gone, Self::Hung];

    /// The cause's name in logs and metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Gone => "gone",
            Self::Hung => "hung",
        }
    }
}

#[derive(Clone, Debug)]
struct Problem {
    cause: Cause,
    detail: String,
}

impl VolumeHealth {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            problem: Arc::default(),
            space: Arc::default(),
            fsync_times: Arc::default(),
            test_write: Arc::default(),
        }
    }

    /// The health of a directory that could not be opened, which never changes.
    pub(crate) fn unusable(dir: PathBuf, cause: Cause, detail: String) -> Self {
        let health = Self::new(dir);
        health.set(Some(&Problem { cause, detail }));
        health
    }

    /// How long the latest test write took, or the running one has taken if that is longer.
    pub(crate) fn fsync_time(&self) -> Duration {
        let (running, latest) = *self.test_write.read().unwrap_or_else(PoisonError::into_inner);
        running.map_or(latest, |since| since.elapsed().max(latest))
    }

    /// How long the latest successful test writes took.
    pub(crate) fn fsync_times(&self) -> Vec<Duration> {
        self.fsync_times.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The file system's size at the last probe, or `None` if it is unknown.
    pub(crate) fn space(&self) -> Option<VolumeSpace> {
        *self.space.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names the directory and what is wrong with it, or returns `None` while it is healthy.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let Problem { cause, detail } = self.get()?;
        Some(format!("data directory {} is unusable ({}): {detail}", self.dir.display(), cause.label()))
    }

    pub(crate) fn cause(&self) -> Option<Cause> {
        self.get().map(|problem| problem.cause)
    }

    /// Fails while the directory is gone.
    pub(super) fn check_present(&self) -> Result<(), Failure> {
        let gone = self.get().filter(|problem| problem.cause == Cause::Gone);
        gone.map_or(Ok(()), |gone| Err(Failure::new(ErrorKind::NotFound, gone.detail)))
    }

    fn get(&self) -> Option<Problem> {
        // The value is only ever replaced as a whole, so lock poisoning is harmless.
        self.problem.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Publishes and logs `problem` if its cause differs from the current one.
    fn set(&self, problem: Option<&Problem>) {
        if self.cause() == problem.map(|problem| problem.cause) {
            return;
        }
        *self.problem.write().unwrap_or_else(PoisonError::into_inner) = problem.cloned();
        let directory = self.dir.display();
        if let Some(Problem { cause, detail }) = problem {
            tracing::error!(%directory, cause = cause.label(), detail, "data directory is unusable");
        } else {
            tracing::info!(%directory, "data directory has recovered");
        }
    }
}

impl RealDisk {
    /// The health of this disk's directory. It reports no problem unless the disk is monitored.
    #[must_use]
    pub fn health(&self) -> VolumeHealth {
        self.shared.health.clone()
    }

    /// Probes the directory until the disk is dropped.
    pub(crate) fn monitor(&mut self) -> io::Result<()> {
        let (stop, stopped) = sync_channel(0);
        self.stop_probe = Some(stop);
        let (sender, results) = sync_channel(1);
        let shared = self.shared.clone();
        let lock = Inode::of(&shared.root().lock.metadata()?);
        let headroom_bytes = self.headroom_bytes;
        // The node serves before the first probe.
        measure_space(&shared, headroom_bytes);
        self.spawn("volume-probe".to_owned(), move || {
            while stopped.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                shared.read_buffers.release_if_idle();
                // The receiver is gone only if its thread could not start, which ends the process.
                drop(sender.send(probe(&shared, lock, headroom_bytes)));
            }
        })?;
        let shared = self.shared.clone();
        self.spawn("volume-health".to_owned(), move || watch(&shared, &results))
    }

    /// Makes this disk's writes fail while the directory of `other` is gone. Call it at most once.
    pub(crate) fn depend_on(&self, other: &Self) {
        self.shared.dependency.set(other.health()).expect("a disk depends on at most one other");
    }
}

fn measure_space(shared: &Shared, headroom_bytes: u64) {
    let space = rustix::fs::fstatvfs(&shared.root().lock).ok().map(|volume| VolumeSpace {
        // As in `df`, reserved blocks count as neither used nor free.
        total_bytes: (volume.f_blocks.saturating_sub(volume.f_bfree) + volume.f_bavail)
            .saturating_mul(volume.f_frsize),
        free_bytes: volume.f_bavail.saturating_mul(volume.f_frsize),
        headroom_bytes: reserved_bytes(&volume, headroom_bytes),
    });
    *shared.health.space.write().unwrap_or_else(PoisonError::into_inner) = space;
}

fn probe(shared: &Shared, lock: Inode, headroom_bytes: u64) -> Result<(), Failure> {
    let root = shared.root();
    lock.check_at(&root.path.join(LOCK_NAME))?;
    shared.links.check_raft_log()?;
    measure_space(shared, headroom_bytes);
    let started_at = Instant::now();
    let test_write = || shared.health.test_write.write().unwrap_or_else(PoisonError::into_inner);
    test_write().0 = Some(started_at);
    let written = root.lock.write_all_at(TEST_WRITE, 0).and_then(|()| root.lock.sync_data());
    *test_write() = (None, started_at.elapsed());
    written.map_err(|error| failure::from_io("test write", &error))?;
    shared.counters.record_probe(TEST_WRITE.len() as u64);
    let mut times = shared.health.fsync_times.write().unwrap_or_else(PoisonError::into_inner);
    times.insert(0, started_at.elapsed());
    times.truncate(FSYNC_TIMES_MAX);
    Ok(())
}

fn watch(shared: &Shared, results: &Receiver<Result<(), Failure>>) {
    let mut detector = Detector::default();
    loop {
        match results.recv_timeout(PROBE_INTERVAL) {
            Ok(result) => detector.on_probe(result),
            Err(RecvTimeoutError::Timeout) => detector.on_timeout(shared.counters.snapshot().syncs),
            Err(RecvTimeoutError::Disconnected) => return,
        }
        shared.health.set(detector.problem.as_ref());
    }
}

/// Turns probe results into a verdict.
#[derive(Debug, Default)]
struct Detector {
    problem: Option<Problem>,
    failures: u32,
    stalled_intervals: u32,
    syncs: u64,
}

impl Detector {
    fn on_probe(&mut self, result: Result<(), Failure>) {
        self.stalled_intervals = 0;
        match result {
            Ok(()) | Err(Failure { kind: ErrorKind::Full, .. }) => (self.problem, self.failures) = (None, 0),
            Err(Failure { kind: ErrorKind::NotFound, detail }) => {
                self.problem = Some(Problem { cause: Cause::Gone, detail });
            }
            Err(Failure { detail, .. }) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures >= FAILED_AFTER {
                    self.problem = Some(Problem { cause: Cause::Failed, detail });
                }
            }
        }
    }

    /// Handles an interval without a probe result. `syncs` counts the fsyncs that disk jobs have completed.
    fn on_timeout(&mut self, syncs: u64) {
        let has_progressed = std::mem::replace(&mut self.syncs, syncs) != syncs;
        self.stalled_intervals = if has_progressed { 0 } else { self.stalled_intervals.saturating_add(1) };
        if self.stalled_intervals >= HUNG_AFTER && self.problem.is_none() {
            let detail = format!("no write has completed for {} s", (PROBE_INTERVAL * HUNG_AFTER).as_secs());
            self.problem = Some(Problem { cause: Cause::Hung, detail });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(detector: &Detector) -> Option<Cause> {
        detector.problem.as_ref().map(|problem| problem.cause)
    }

    #[test]
    fn only_repeated_errors_fail_a_volume_and_a_full_one_is_healthy() {
        let mut detector = Detector::default();
        for (error, expected) in [
            (Some(ErrorKind::Io), None),
            (None, None),
            (Some(ErrorKind::Io), None),
            (Some(ErrorKind::ReadOnly), Some(Cause::Failed)),
            (Some(ErrorKind::Full), None),
            (Some(ErrorKind::Full), None),
            (Some(ErrorKind::NotFound), Some(Cause::Gone)),
            (None, None),
        ] {
            detector.on_probe(error.map_or(Ok(()), |kind| Err(Failure::new(kind, "probe"))));
            assert_eq!(cause(&detector), expected, "{error:?}");
        }
    }

    #[test]
    fn slow_probe_is_a_hang_only_if_no_fsync_completes() {
        let mut detector = Detector::default();
        (1..=100).for_each(|syncs| detector.on_timeout(syncs));
        (1..HUNG_AFTER).for_each(|_| detector.on_timeout(100));
        assert_eq!(cause(&detector), None);
        detector.on_timeout(100);
        assert_eq!(cause(&detector), Some(Cause::Hung));
        detector.on_probe(Ok(()));
        assert_eq!(cause(&detector), None);
    }
}
