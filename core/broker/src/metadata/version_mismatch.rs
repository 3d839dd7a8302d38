//! Suspends the node when the metadata upgrades to a version that this build does not support.
//!
//! The node can no longer apply the Raft log, so it must not act on its metadata. It logs the event once,
//! fails all waiting requests, and stops serving, sealing, deleting replicas and taking snapshots.
//!
//! The process keeps running and acknowledged data is preserved, so a newer build can take over the same
//! directories. It withdraws like a node with a failed disk, so that the others take over its work.

use metadata::machine::Version;
use types::{Instant, VnodeId};
use wire::Reason;

use super::state_machine::RestoreError;
use super::{Metadata, MetadataEvent};
use crate::api::action::{Action, LogEvent, Reply, StopReason};
use crate::api::event::Volume;
use crate::node::Node;

impl Node {
    pub(crate) fn on_unsupported_version(&mut self, group: VnodeId, version: Version) {
        let group = crate::metadata::group_name(group);
        let (version, build) = (version.0, self.ctx.config.build.version().0);
        self.suspend();
        self.ctx.log(LogEvent::UnsupportedVersion { group, version, build });
        self.ctx.out.push(Action::Suspended);
        self.end_all_streams(Reason::Unavailable);
        for (id, fetch) in self.long_polls.take_due(Instant(u64::MAX)) {
            self.on_long_poll_ended(&fetch);
            self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
        }
        for id in self.ranges.keys().copied().collect::<Vec<_>>() {
            self.fail_waiting(id, crate::write::produce::Error::Unavailable);
        }
    }
}

impl Metadata {
    /// The unsupported machine version that some Raft group has moved to, if any.
    pub(crate) fn left_behind(&self) -> Option<Version> {
        self.left_behind
    }

    pub(super) fn report_unsupported_version(&mut self, group: VnodeId, version: Option<Version>) {
        if self.left_behind.is_none() {
            self.left_behind = version;
            self.events.extend(version.map(|version| MetadataEvent::UnsupportedVersion { group, version }));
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
        self.events.push(MetadataEvent::Stop(reason));
    }
}
