//! Replica status queries that need no I/O.

use types::WallTime;

use super::meta_retry::MetaState;
use super::{Replica, Task};
use crate::format::meta::Meta;
use crate::store::{Extent, FailReason, Gauges, State, Status};

impl Replica {
    pub(in crate::store) fn status(&self) -> Status {
        let creating = matches!(self.task.as_deref(), Some(Task::Create(_)));
        match self.meta_state {
            MetaState::Pending(_) => Status::MetaPending,
            MetaState::Unreadable => Status::Unreadable,
            MetaState::Loaded if creating => Status::Creating,
            MetaState::Loaded if self.meta.deleting => Status::Deleting,
            MetaState::Loaded => Status::Present(self.extent()),
        }
    }

    /// The replica's extent. For an unsealed replica that has not been opened, this is the last checkpoint.
    pub(in crate::store) fn extent(&self) -> Extent {
        let (end, bytes) = match &self.log {
            Some(log) if self.meta.sealed_at.is_none() => (log.synced.end, log.synced.position),
            Some(_) | None => {
                let checkpoint = self.last_checkpoint();
                (checkpoint.end, checkpoint.position)
            }
        };
        let last_append =
            self.log.as_ref().map(|log| log.last_time).filter(|time| *time > WallTime::default());
        let last_append = last_append.max(self.meta.sealed_at);
        let Meta { base, epoch, rebuilding, .. } = self.meta;
        Extent { base, end, bytes, epoch, last_append, rebuilding, state: self.state() }
    }

    pub(in crate::store) fn knows_end(&self) -> bool {
        let device_failed = self.meta.quarantined.is_some_and(|reason| reason != FailReason::Other);
        self.meta.sealed_at.is_some() || !(self.meta.end_unknown || self.meta.rebuilding || device_failed)
    }

    pub(in crate::store) fn torn_end(&self) -> Option<u64> {
        // A batch has the same position in every replica, so catching up restores the tail.
        (!self.is_sealed() && self.extent().bytes < self.meta.torn_end).then_some(self.meta.torn_end)
    }

    fn state(&self) -> State {
        let stopped = self.log.as_ref().and_then(|log| log.stopped);
        match (self.meta.quarantined, self.meta.sealed_at, stopped) {
            (Some(reason), _, _) => State::Quarantined(reason),
            (None, Some(_), _) => State::Sealed,
            (None, None, Some(reason)) => State::Stopped(reason),
            (None, None, None) => State::Active,
        }
    }

    pub(in crate::store) fn add_to_gauges(&self, gauges: &mut Gauges) {
        gauges.queued += self.queue.len();
        gauges.reads += self.reads as usize;
        if let Some(log) = &self.log {
            gauges.pending_appends += log.pending_appends.len();
            gauges.buffered_bytes += log.appended.position.saturating_sub(log.written.position);
        }
    }
}
