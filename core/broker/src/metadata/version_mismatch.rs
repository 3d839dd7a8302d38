//! Handles a cluster whose machine version is outside the range that this build serves.
//!
//! Above that range, the node can no longer apply the Raft log, so it must not act on its metadata. It logs
//! the event once, fails all waiting requests, and stops serving, sealing, deleting replicas and taking
//! snapshots. The process keeps running, so that it can withdraw like a node with a failed disk. A newer
//! build can take over the same directories.
//!
//! Below that range, the node stops before it proposes or serves anything. Every log starts at the first
//! version, so only metadata that has passed the startup barrier shows the cluster's version.

use std::time::Duration;

use types::{Instant, VnodeId};

use super::bootstrap::is_founder;
use super::catalog::Catalog;
use super::raft_groups::Env;
use super::state_machine::RestoreError;
use crate::api::action::StopReason;
use crate::api::event::Volume;
use crate::runtime::{Lifecycle, Runtime};

/// How long a node that refuses the cluster stays in its Raft group. If all nodes were upgraded at once, the
/// others need its quorum to pass their barriers and report the same error.
const REFUSAL_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct VersionCheck {
    /// When the node learned that the cluster is below the lowest version.
    unfinalized_since: Option<Instant>,
}

impl VersionCheck {
    /// Returns whether startup may continue, and stops the node if the cluster was never finalized. The
    /// cluster metadata must have passed the barrier.
    pub(super) fn check_version_min(&mut self, env: &mut Env<'_>) -> bool {
        let version = env.meta.cluster().version();
        let needed = env.rt.config.build.version_min;
        if version >= needed {
            return true;
        }
        // The founder raises a new cluster's version before it creates the ring. The others wait for either.
        if env.meta.cluster().topology().is_none() {
            return is_founder(&env.rt.config);
        }
        let since = *self.unfinalized_since.get_or_insert(env.rt.now);
        if env.raft.connected_peers().is_empty() || env.rt.now.since(since) >= REFUSAL_DELAY {
            env.rt.report_metadata(Lifecycle::Stop(StopReason::NotFinalized {
                version: version.0,
                needed: needed.0,
            }));
        }
        false
    }
}

pub(super) fn on_restore_failed(rt: &mut Runtime, meta: &mut Catalog, group: VnodeId, error: RestoreError) {
    let reason = match error {
        RestoreError::NewerVersion(version) => {
            return meta.report_unsupported_version(rt, group, Some(version));
        }
        RestoreError::NewerFormat(detail) => StopReason::NewerFormat { volume: Volume::Raft, detail },
        RestoreError::Damaged(detail) => StopReason::Damaged { detail },
    };
    rt.report_metadata(Lifecycle::Stop(reason));
}
