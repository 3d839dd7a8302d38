//! Suspends the node when the metadata upgrades to a version that this build does not support.
//!
//! The node can no longer apply the Raft log, so it must not act on its metadata. It logs the event once,
//! fails all waiting requests, and stops serving, sealing, deleting replicas and taking snapshots.
//!
//! The process keeps running and acknowledged data is preserved, so a newer build can take over the same
//! directories. If the mismatch is found during startup, the node refuses to start.

use metadata::machine::Version;
use types::{Instant, VnodeId};
use wire::Reason;

use crate::api::action::{Action, LogEvent, Reply, StopReason};
use crate::api::event::Volume;
use crate::node::Node;

impl Node {
    pub(crate) fn on_unsupported_version(&mut self, group: VnodeId, version: Version) {
        let group = crate::metadata::group_name(group);
        let (version, build) = (version.0, Version::BUILD.0);
        if !self.is_serving() {
            let detail = format!("{group} runs at version {version}, this build supports {build}");
            return self.stop(StopReason::NewerFormat { volume: Volume::Raft, detail });
        }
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
