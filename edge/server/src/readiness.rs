//! Decides whether the node is ready for clients, and names the cause if it is not.
//!
//! The check reads only published state, so it answers while the core or a disk is stuck. It keeps no
//! verdict: the node is ready again as soon as the cause is gone. Feature flags play no part, and vnodes
//! only if none is usable or a new node is catching up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use broker::{Node, Registration, Volume};
use bytes::Bytes;

use crate::disk::health::VolumeHealth;

/// How long a node stays ready without reaching a quorum of the cluster Raft group.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node stays ready without a report from the core. An idle core reports several times a second.
const CORE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the core may be stuck before the liveness probe asks for a restart.
const CORE_RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `accept` may keep failing.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The listener retries many times a second, so this long without a failure means that it has recovered.
const ACCEPT_QUIET: Duration = Duration::from_secs(2);

/// The state of the client listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Starting,
    Serving,
    /// The metadata needs a newer build.
    Suspended,
    ShuttingDown,
}

/// What the core last published about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoreReport {
    pub(crate) at: Instant,
    /// When the node last reached a quorum, or else when the core started.
    pub(crate) quorum_at: Instant,
    pub(crate) registration: Registration,
    pub(crate) raft_log_failed: bool,
    pub(crate) has_no_usable_vnode: bool,
    /// Whether other nodes are registered, which clients could use instead.
    pub(crate) has_peers: bool,
    pub(crate) kafka_problem: Option<&'static str>,
}

/// Why a probe fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// A stable identifier for scripts.
    pub cause: &'static str,
    pub detail: String,
}

fn problem(cause: &'static str, detail: impl Into<String>) -> Option<Problem> {
    Some(Problem { cause, detail: detail.into() })
}

#[derive(Clone, Copy, Debug, Default)]
struct Published {
    phase: Phase,
    core: Option<CoreReport>,
    /// The first and the latest of a series of failed accepts.
    accept_failures: Option<(Instant, Instant)>,
}

/// The core's verdict on its storage.
#[derive(Debug, Default)]
struct StorageReport {
    /// Set while the node is withdrawn or a disk job is stuck.
    fault: Option<String>,
    is_withdrawn: bool,
}

/// The state behind `/ready` and `/health`. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Readiness {
    published: Arc<Mutex<Published>>,
    other_brokers: Arc<Mutex<Vec<Bytes>>>,
    has_share_groups: Arc<AtomicBool>,
    /// What a new node is waiting for.
    catching_up: Arc<Mutex<Option<String>>>,
    volumes: Arc<[VolumeHealth]>,
    storage: Arc<Mutex<StorageReport>>,
}

impl Readiness {
    pub(crate) fn new(volumes: &[VolumeHealth]) -> Self {
        Self { volumes: volumes.into(), ..Self::default() }
    }

    /// Returns why the node is not ready. Of several problems, it names the one that can cause the others.
    pub fn problem(&self, now: Instant) -> Option<Problem> {
        let Published { phase, core, .. } = *self.lock();
        let fault = || {
            self.disk_problem()
                .or_else(|| core?.stall(now, CORE_TIMEOUT))
                .or_else(|| core?.cluster_problem(now))
        };
        let is_member = core.is_some_and(|core| core.registration == Registration::Member);
        match phase {
            Phase::ShuttingDown => {
                problem("shutting_down", "the node is handing over its work, and will exit")
            }
            Phase::Suspended => problem("version_mismatch", "the metadata needs a newer release"),
            Phase::Starting if core.is_none() => {
                fault().or_else(|| problem("starting", "the node has not found or formed its cluster yet"))
            }
            Phase::Starting => fault().or_else(|| {
                problem("starting", "the client listener opens once the data and metadata are recovered")
            }),
            Phase::Serving if is_member => fault()
                .or_else(|| self.listener_problem(now))
                .or_else(|| core?.vnode_problem())
                .or_else(|| {
                    problem(
                        "catching_up",
                        self.catching_up.lock().unwrap_or_else(PoisonError::into_inner).clone()?,
                    )
                }),
            Phase::Serving => {
                fault().or_else(|| problem("not_member", "the node is still joining the cluster"))
            }
        }
    }

    fn listener_problem(&self, now: Instant) -> Option<Problem> {
        let (first, last) = self.lock().accept_failures.filter(|(_, last)| now < *last + ACCEPT_QUIET)?;
        let seconds = overdue_seconds(first, last, ACCEPT_TIMEOUT)?;
        problem("listener_failed", format!("accept has kept failing on the client port for {seconds} s"))
    }

    /// Returns whether this failure begins a series. A success does not end one: at the limit on open files,
    /// every closed connection lets one more in.
    pub(crate) fn record_accept_failure(&self, now: Instant) -> bool {
        let failures = &mut self.lock().accept_failures;
        let series = failures.filter(|(_, last)| now < *last + ACCEPT_QUIET);
        *failures = Some((series.map_or(now, |(first, _)| first), now));
        series.is_none()
    }

    pub(crate) fn publish_catching_up(&self, waiting_for: Option<String>) {
        *self.catching_up.lock().unwrap_or_else(PoisonError::into_inner) = waiting_for;
    }

    /// Reports a data directory that has failed or hangs.
    fn disk_problem(&self) -> Option<Problem> {
        let tested = self.volumes.iter().find_map(VolumeHealth::problem);
        if let Some(detail) = tested.or_else(|| self.storage().fault.clone()) {
            return problem("disk_failed", detail);
        }
        // A single node with a full Raft volume still serves reads, and clients have no alternative.
        self.lock().core.filter(|core| core.raft_log_failed && core.has_peers)?;
        problem("disk_failed", "the Raft log stopped after a failed write")
    }

    /// Whether the node has withdrawn from its peers, so that its clients must move to one of them.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.storage().is_withdrawn
    }

    /// Why the Kafka ports are closed.
    pub(crate) fn kafka_problem(&self) -> Option<&'static str> {
        self.lock().core.map_or(Some("this node is starting"), |core| core.kafka_problem)
    }

    pub(crate) fn publish_storage(&self, node: &Node) {
        let is_withdrawn = node.is_withdrawn();
        let is_unusable =
            is_withdrawn || node.is_volume_hung(Volume::Log) || node.is_volume_hung(Volume::Raft);
        let fault = node.storage_fault().filter(|_| is_unusable).map(str::to_owned);
        *self.storage() = StorageReport { fault, is_withdrawn };
    }

    fn storage(&self) -> MutexGuard<'_, StorageReport> {
        self.storage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a problem that only a restart can fix.
    pub fn liveness_problem(&self, now: Instant) -> Option<Problem> {
        self.lock().core?.stall(now, CORE_RESTART_TIMEOUT)
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.lock().phase = phase;
    }

    pub(crate) fn publish(&self, report: CoreReport) {
        self.lock().core = Some(report);
    }

    /// The brokers that clients can move to if this node stops serving them.
    pub(crate) fn other_brokers(&self) -> Vec<Bytes> {
        self.other_brokers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn publish_other_brokers(&self, addresses: Vec<Bytes>) {
        *self.other_brokers.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    /// Whether the upgrade that brings share groups is finalized.
    pub(crate) fn has_share_groups(&self) -> bool {
        self.has_share_groups.load(Ordering::Relaxed)
    }

    pub(crate) fn publish_share_groups(&self, is_finalized: bool) {
        self.has_share_groups.store(is_finalized, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Published> {
        self.published.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CoreReport {
    fn stall(self, now: Instant, timeout: Duration) -> Option<Problem> {
        let seconds = overdue_seconds(self.at, now, timeout)?;
        problem("core_stuck", format!("the core thread has made no progress for {seconds} s"))
    }

    fn vnode_problem(self) -> Option<Problem> {
        let detail = "this node reaches a quorum of no vnode; run `malachi explain node`";
        problem("no_vnode", self.has_no_usable_vnode.then_some(detail)?)
    }

    fn cluster_problem(self, now: Instant) -> Option<Problem> {
        match self.registration {
            Registration::Removed => problem(
                "not_member",
                "this node was removed from the cluster; it can rejoin only with empty data directories",
            ),
            Registration::NameTaken { by } => problem(
                "not_member",
                format!(
                    "node {by} has this node's name; if its disk is gone, run `malachi cluster remove {by} \
                     --force`"
                ),
            ),
            Registration::BrokerIdTaken { by } => problem(
                "not_member",
                format!("node {by} has this node's broker id; remove it, or change MALACHI_KAFKA_BROKER_ID"),
            ),
            Registration::BrokerIdChanged { registered } => problem(
                "not_member",
                format!(
                    "this node joined as broker {registered}; set MALACHI_KAFKA_BROKER_ID to that, or unset it"
                ),
            ),
            Registration::Member | Registration::Pending => {
                let seconds = overdue_seconds(self.quorum_at, now, QUORUM_TIMEOUT)?;
                let next = "restore its nodes, or see `malachi cluster recover`";
                problem(
                    "no_quorum",
                    format!("no quorum of the cluster Raft group reached for {seconds} s; {next}"),
                )
            }
        }
    }
}

fn overdue_seconds(since: Instant, now: Instant, timeout: Duration) -> Option<u64> {
    let elapsed = now.saturating_duration_since(since);
    (elapsed >= timeout).then_some(elapsed.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_named_and_clears() {
        let ready = Readiness::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let cause = |seconds| ready.problem(after(seconds)).map(|problem| problem.cause);
        let healthy = CoreReport {
            at: start,
            quorum_at: start,
            registration: Registration::Member,
            raft_log_failed: false,
            has_no_usable_vnode: false,
            has_peers: true,
            kafka_problem: None,
        };
        ready.publish(healthy);
        assert_eq!(cause(0), Some("starting"));
        ready.set_phase(Phase::Serving);
        assert_eq!([9, 10].map(cause), [None, Some("core_stuck")]);
        assert_eq!([59, 60].map(|seconds| ready.liveness_problem(after(seconds)).is_some()), [false, true]);
        ready.publish(CoreReport { at: after(9), ..healthy });
        assert_eq!([9, 10].map(cause), [None, Some("no_quorum")]);
        for (report, expected) in [
            (CoreReport { raft_log_failed: true, ..healthy }, Some("disk_failed")),
            (CoreReport { raft_log_failed: true, has_peers: false, ..healthy }, None),
            (CoreReport { registration: Registration::Pending, ..healthy }, Some("not_member")),
            (CoreReport { registration: Registration::Removed, ..healthy }, Some("not_member")),
            (CoreReport { has_no_usable_vnode: true, ..healthy }, Some("no_vnode")),
            (healthy, None),
        ] {
            ready.publish(report);
            assert_eq!(cause(0), expected);
        }
        for second in 0..=5 {
            assert_eq!(cause(second), None);
            assert_eq!(ready.record_accept_failure(after(second)), second == 0);
        }
        assert_eq!([5, 7].map(cause), [Some("listener_failed"), None]);
        ready.publish_catching_up(Some("a voter".to_owned()));
        assert_eq!(cause(7), Some("catching_up"));
        ready.set_phase(Phase::ShuttingDown);
        assert_eq!(cause(0), Some("shutting_down"));
    }
}
