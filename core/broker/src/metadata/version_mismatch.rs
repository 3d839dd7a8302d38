//! Handles a cluster whose machine version is outside the range that this build serves.
//!
//! Above that range, the node can no longer apply the Raft log, so it must not act on its metadata. It logs
//! the event once, fails all waiting requests, and stops serving, sealing, deleting replicas and taking
//! snapshots. The process keeps running, so that it can withdraw like a node with a failed disk. A newer
//! build can take over the same directories.
//!
//! Below that range, the node stops before it proposes or serves anything. Every log starts at version 1, so
//! only metadata that has passed the startup barrier shows the cluster's version.

use std::time::Duration;

use metadata::machine::Version;
use types::VnodeId;

use super::Metadata;
use super::state_machine::RestoreError;
use crate::api::action::StopReason;
use crate::api::event::Volume;
use crate::runtime::Lifecycle;

/// How long a node that refuses the cluster stays in its Raft group. If all nodes were upgraded at once, the
/// others need its quorum to pass their barriers and report the same error.
const REFUSAL_DELAY: Duration = Duration::from_secs(3);

impl Metadata {
    /// Whether the local state is below the lowest version, and the node has not accepted the cluster yet.
    pub(crate) fn may_refuse_cluster(&self) -> bool {
        !self.is_cluster_recovered() && self.cluster().version() < self.version_min
    }

    /// Returns whether startup may continue, and stops the node if the cluster was never finalized. The
    /// cluster metadata must have passed the barrier.
    pub(super) fn check_version_min(&mut self) -> bool {
        let (version, needed) = (self.cluster().version(), self.version_min);
        if version >= needed {
            return true;
        }
        // The founder raises a new cluster's version before it creates the ring. The others wait for either.
        if self.cluster().topology().is_none() {
            return self.bootstraps;
        }
        let since = *self.unfinalized_since.get_or_insert(self.now);
        if self.connected.is_empty() || self.now.since(since) >= REFUSAL_DELAY {
            self.report(Lifecycle::Stop(StopReason::NotFinalized { version: version.0, needed: needed.0 }));
        }
        false
    }

    /// The unsupported machine version that some Raft group has moved to, if any.
    pub(crate) fn left_behind(&self) -> Option<Version> {
        self.left_behind
    }

    pub(super) fn report_unsupported_version(&mut self, group: VnodeId, version: Option<Version>) {
        if let (None, Some(version)) = (self.left_behind, version) {
            self.left_behind = Some(version);
            self.report(Lifecycle::UnsupportedVersion { group, version });
        }
    }

    pub(super) fn on_restore_failed(&mut self, group: VnodeId, error: RestoreError) {
        let reason = match error {
            RestoreError::NewerVersion(version) => {
                return self.report_unsupported_version(group, Some(version));
            }
            RestoreError::NewerFormat(detail) => StopReason::NewerFormat { volume: Volume::Raft, detail },
            RestoreError::Damaged(detail) => StopReason::Damaged { detail },
        };
        self.report(Lifecycle::Stop(reason));
    }
}
