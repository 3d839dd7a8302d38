//! Consumer lag: how many records a group has not read, how old they are, and when retention will delete
//! them.
//!
//! `measurement` measures one group, and `sweep` periodically measures the groups coordinated by this node
//! for metrics. This module only reports: it never changes a position or deletes data.
//!
//! - A measurement first gets current high watermarks from remote primaries. It then reads each range's first
//!   unread record for its append time, and counts unread records wherever the group has read only some of
//!   the keys.
//! - Concurrent measurements are limited, and each has a read budget and a timeout. Anything left unmeasured
//!   is reported as an upper bound.
//! - Only a bounded number of groups is reported by name.

mod backlog;
mod commit_rate;
mod count;
mod measurement;
mod retention_headroom;
mod sweep;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use types::cursor::SpanPosition;
use types::{Instant, Offset, RangeId, TopicId, WallTime, limits};
use wire::response::GroupLag;

use crate::api::action::Reply;
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::auth::Session;
use crate::groups::GroupKey;
use crate::node::Node;

pub(crate) use retention_headroom::RetentionLimits;
pub use sweep::{GroupLags, LaggingGroup};

/// Pseudo-connection used in the request ids of measurements that wait for a high watermark.
pub(crate) const LAG_CONNECTION: ConnectionId = ConnectionId(u64::MAX - 1);

#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    measurements: BTreeMap<u64, measurement::Measurement>,
    next_id: u64,
    /// Cached append times of groups' first unread records.
    append_times: BTreeMap<(RangeId, Offset), WallTime>,
    commit_rates: commit_rate::CommitRates,
    sweep: sweep::Sweep,
    published: Arc<GroupLags>,
}

/// Where the result of a measurement goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LagRequester {
    /// A client requesting a page of ranges, starting at `from_range`.
    Client { id: RequestId, from_range: u64, max: u32 },
    /// A local `explain group` request.
    Explain(RequestId),
    /// An `explain group` request forwarded by a peer.
    ExplainForPeer(types::NodeId, CallId),
    /// The periodic sweep for metrics.
    Sweep,
}

impl LagTracker {
    fn cache_append_time(&mut self, range: RangeId, offset: Offset, time: WallTime) {
        if self.append_times.len() >= limits::LAG_TIMESTAMPS_MAX {
            self.append_times.clear();
        }
        self.append_times.insert((range, offset), time);
    }

    #[cfg(test)]
    pub(crate) fn cached_append_times(&self) -> usize {
        self.append_times.len()
    }

    pub(crate) fn remove_topic(&mut self, topic: TopicId) {
        self.append_times.retain(|(range, _), _| range.topic != topic);
        self.commit_rates.retain(|key| key.topic != topic);
    }
}

impl Node {
    /// Handles a client's lag query.
    pub(crate) fn group_lag(
        &mut self,
        id: RequestId,
        session: &Session,
        (topic, group): (Option<&Bytes>, Option<&Bytes>),
        (from_range, max): (u64, u32),
    ) {
        let key = self.describable_group(session, topic, group);
        match key {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(key) => self.query_group_lag(id, key, from_range, max),
        }
    }

    /// The number of records at or after `positions` according to local state, and whether it is exact rather
    /// than an upper bound.
    pub(crate) fn lag(&self, topic: TopicId, positions: &[SpanPosition]) -> (u64, bool) {
        let backlog = self.backlog_of(topic, positions);
        let records = backlog.iter().map(backlog::RangeBacklog::upper_bound).sum();
        (records, backlog.iter().all(backlog::RangeBacklog::is_exact))
    }

    /// A group's lag from local state alone, without reads or RPCs.
    pub(crate) fn estimated_group_lag(&self, key: &GroupKey) -> GroupLag {
        let (records, exact) = self.lag(key.topic, &self.ctx.committed_positions(&key.group, key.topic));
        GroupLag { records, exact, commit_rate: self.commit_rate_of(key), ..GroupLag::default() }
    }

    /// The commit rate of a locally coordinated group, in thousandths of a record per second.
    pub(crate) fn commit_rate_of(&self, key: &GroupKey) -> Option<u64> {
        let progress = self.committed_record_count(key);
        self.lags.commit_rates.rate(key, self.ctx.now, progress)
    }

    fn committed_record_count(&self, key: &GroupKey) -> u64 {
        let vnode = self.ctx.meta.state_for(key.topic);
        backlog::progress(vnode, key.topic, &self.ctx.committed_positions(&key.group, key.topic))
    }

    fn backlog_of(&self, topic: TopicId, positions: &[SpanPosition]) -> Vec<backlog::RangeBacklog> {
        backlog::backlog(self.ctx.meta.state_for(topic), topic, positions, |id| {
            let end = self.readable_end(id);
            let first = self.ctx.meta.state_for(topic).segments_of(id).next();
            first.map_or(end, |(_, segment)| segment.start.min(end))..end
        })
    }

    /// The most lagging groups coordinated by this node, as of the last sweep.
    #[must_use]
    pub fn group_lags(&self) -> Arc<GroupLags> {
        Arc::clone(&self.lags.published)
    }

    /// Times out slow measurements and advances the sweep.
    pub(crate) fn tick_lag(&mut self) {
        self.expire_lag_measurements();
        self.tick_lag_sweep();
    }

    pub(crate) fn next_lag_deadline(&self) -> Option<Instant> {
        let measurements = self.lags.measurements.values().map(measurement::Measurement::deadline).min();
        measurements.into_iter().chain(self.next_lag_sweep()).min()
    }
}
