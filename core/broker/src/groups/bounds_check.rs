//! Refuses to store a position beyond the committed end of its range, where its group would skip new records.
//!
//! The node that the client is connected to checks. It has usually served the records, so its cached high
//! watermarks cover the positions and the request does not wait. Otherwise it asks the primaries.
//! A commit also waits here for the decision of `kafka::guard`.
//!
//! Invariants:
//! - A position is refused only by metadata and a high watermark that are newer than its request. If they
//!   cannot be had, the error is retriable.
//! - A connection's commits for one group stay in order.

use std::time::Duration;

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::cursor::SpanPosition;
use types::{Instant, RangeId, TopicId, limits};

use super::commit::Error;
use super::offset_reset::GroupOperation;
use super::{DeferredRequest, Deps, Groups};
use crate::api::event::{ConnectionId, RequestId, requests_of};
use crate::context::Context;
use crate::metadata::MetadataError;
use crate::native::positions;
use crate::runtime::tags::groups::GroupsTimer;
use crate::runtime::tags::read::{GroupsRead, ReadTag, Refresh};

/// Outlasts a failover, whose seal tells the end.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct BoundsChecks {
    waiting: SortedMap<RequestId, Check>,
    /// The checks that may be able to go on.
    pub(super) due: SortedSet<RequestId>,
}

/// The request that waits for a check.
#[derive(Debug)]
pub(super) enum Held {
    Commit {
        cursor: Bytes,
        /// `None` until the guard has decided.
        guard: Option<Result<(), Error>>,
    },
    Reset(GroupOperation),
}

#[derive(Debug)]
struct Check {
    key: GroupKey,
    held: Held,
    unproven: Vec<SpanPosition>,
    /// The ranges whose high watermarks a reset has yet to ask for. Its reply has the lag before and after.
    unmeasured: Vec<RangeId>,
    ticket: u64,
    deadline: Instant,
    queries_in_flight: usize,
    is_backing_off: bool,
    has_barrier: bool,
    is_metadata_fresh: bool,
}

impl BoundsChecks {
    /// Holds a request until the `unproven` positions are known to be within their ranges.
    pub(super) fn hold(
        &mut self,
        deps: &mut Deps<'_>,
        (id, key): (RequestId, &GroupKey),
        unproven: Vec<SpanPosition>,
        held: Held,
    ) -> Result<(), Error> {
        if self.waiting.len() >= limits::GROUP_RPCS_MAX {
            return Err(Error::Overloaded);
        }
        let meta = &deps.ctx.meta;
        let mut unmeasured = Vec::new();
        if matches!(held, Held::Reset(_))
            && let Ok(topic) = meta.resolve(key.topic)
        {
            let ranges = topic.ranges().map(|(id, _)| id);
            unmeasured.extend(ranges.filter(|id| meta.has_remote_primary(*id)));
        }
        let check = Check {
            unmeasured,
            key: key.clone(),
            held,
            unproven,
            ticket: deps.reader.next_ticket(),
            deadline: deps.ctx.rt.now.plus(TIMEOUT),
            queries_in_flight: 0,
            is_backing_off: false,
            has_barrier: false,
            is_metadata_fresh: false,
        };
        self.waiting.insert(id, check);
        self.due.extend(self.first_in_line(id, key));
        Ok(())
    }

    /// The oldest request for the group that waits on the same connection as `id`. Only that one is worked on.
    pub(super) fn first_in_line(&self, id: RequestId, key: &GroupKey) -> Option<RequestId> {
        self.waiting.range(requests_of(id.connection)).find(|(_, check)| check.key == *key).map(|(id, _)| *id)
    }

    /// Ends the checks of a connection, and returns their requests.
    pub(super) fn forget(&mut self, ctx: &mut Context, connection: ConnectionId) -> Vec<RequestId> {
        let ids: Vec<RequestId> = self.waiting.range(requests_of(connection)).map(|(id, _)| *id).collect();
        for id in &ids {
            self.waiting.remove(id);
            self.due.remove(id);
            ctx.rt.timers.cancel(GroupsTimer::BoundsCheck(*id));
        }
        ids
    }

    pub(super) fn on_end_refreshed(&mut self, id: RequestId, refresh: Refresh, now: Instant) {
        let Some(check) = self.waiting.get_mut(&id) else { return };
        check.queries_in_flight -= 1;
        check.is_backing_off |= refresh != Refresh::Answered;
        // No failover can tell that end, so waiting would only hold up the connection's other requests.
        if refresh == Refresh::Unreadable {
            check.deadline = now;
        }
        self.due.extend((check.queries_in_flight == 0).then_some(id));
    }

    pub(super) fn on_barrier(&mut self, id: RequestId, is_fresh: bool) {
        let Some(check) = self.waiting.get_mut(&id) else { return };
        (check.has_barrier, check.is_metadata_fresh) = (false, is_fresh);
        self.due.extend(is_fresh.then_some(id));
    }

    pub(super) fn on_guard(&mut self, id: RequestId, result: Result<(), Error>) {
        let Some(Check { key, held: Held::Commit { guard, .. }, .. }) = self.waiting.get_mut(&id) else {
            return;
        };
        *guard = Some(result);
        let key = key.clone();
        if self.first_in_line(id, &key) == Some(id) {
            self.due.insert(id);
        }
    }

    pub(super) fn on_timer(&mut self, id: RequestId) {
        self.waiting.entry(id).and_modify(|check| check.is_backing_off = false);
        self.due.insert(id);
    }
}

impl Check {
    /// Asks each primary once. One that does not answer only leaves the lag too low.
    fn awaits_watermarks(&mut self, deps: &mut Deps<'_>, id: RequestId) -> bool {
        if matches!(self.held, Held::Commit { .. }) || self.deadline <= deps.ctx.rt.now {
            return false;
        }
        while self.queries_in_flight < limits::LAG_WATERMARK_RPCS_MAX
            && let Some(range) = self.unmeasured.pop()
        {
            let is_sent = deps.reader.refresh_end(deps.ctx, range, ReadTag::Groups(GroupsRead::Commit(id)));
            self.queries_in_flight += usize::from(is_sent);
        }
        self.queries_in_flight > 0
    }
}

/// The positions of a commit that need a check.
///
/// Those that the group has stored already do not. A cursor repeats them for the ranges that its fetch did not
/// reach, and one unavailable range must not block the commits of the others.
pub(super) fn unproven_positions(deps: &Deps<'_>, key: &GroupKey, all: &[SpanPosition]) -> Vec<SpanPosition> {
    let stored = super::members::positions_of(deps.ctx, key);
    let is_unproven = |at: &&SpanPosition| {
        is_past_end(deps, key.topic, at, 0) != Some(false)
            && positions::resolve(stored, &[], &[at.span]) != [**at]
    };
    all.iter().filter(is_unproven).copied().collect()
}

pub(super) fn is_past_end(deps: &Deps<'_>, topic: TopicId, at: &SpanPosition, ticket: u64) -> Option<bool> {
    deps.reader.is_past_end(deps.ctx, deps.writer, (RangeId { topic, seq: at.range }, at.next), ticket)
}

impl Groups {
    /// Takes the next step of a check, and resumes or fails its request once there is a result.
    pub(super) fn continue_bounds_check(&mut self, deps: &mut Deps<'_>, id: RequestId) {
        let mut check = self.commits.bounds.waiting.remove(&id).expect("a check's timer ends with it");
        let Some(result) = self.step_bounds_check(deps, id, &mut check) else {
            self.commits.bounds.waiting.insert(id, check);
            return deps.ctx.rt.after(RETRY_BACKOFF, GroupsTimer::BoundsCheck(id));
        };
        deps.ctx.rt.timers.cancel(GroupsTimer::BoundsCheck(id));
        let Check { key, held, .. } = check;
        let bounds = &mut self.commits.bounds;
        bounds.due.extend(bounds.first_in_line(id, &key));
        match (held, result) {
            (Held::Commit { cursor, .. }, Ok(())) => {
                self.commits.resume(deps, &mut self.members, id, key, &cursor)
            }
            (Held::Commit { .. }, Err(error)) => self.commits.finish_commit(deps.ctx, id, Err(error)),
            (Held::Reset(operation), Ok(())) => self.continue_reset(deps, id, key, operation),
            (Held::Reset(_), Err(error)) => deps.ctx.reply(id, Err(error.reason())),
        }
    }

    fn step_bounds_check(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        check: &mut Check,
    ) -> Option<Result<(), Error>> {
        let topic = check.key.topic;
        let Some(name) = deps.ctx.meta.topic_name(topic) else {
            return Some(Err(Error::Meta(MetadataError::NoSuchTopic)));
        };
        if let Held::Commit { guard: pending_or_refused @ (None | Some(Err(_))), .. } = check.held {
            return pending_or_refused;
        }
        let is_past_end = |at: &SpanPosition| is_past_end(deps, topic, at, check.ticket);
        check.unproven.retain(|at| is_past_end(at) != Some(false));
        let seems_past_end = check.unproven.iter().any(|at| is_past_end(at) == Some(true));
        if check.unproven.is_empty() {
            return (!check.awaits_watermarks(deps, id)).then_some(Ok(()));
        } else if seems_past_end && check.is_metadata_fresh {
            return Some(Err(Error::InvalidCursor));
        } else if check.deadline <= deps.ctx.rt.now {
            return Some(Err(Error::Meta(MetadataError::Unavailable)));
        }
        if seems_past_end {
            // The range may have continued in a segment that this node has not learned of.
            check.has_barrier = check.has_barrier
                || self.defer(deps.ctx, id, Some(&name), DeferredRequest::BoundsCheck).is_ok();
        } else if check.queries_in_flight == 0 && !check.is_backing_off {
            let tag = ReadTag::Groups(GroupsRead::Commit(id));
            for at in check.unproven.iter().take(limits::LAG_WATERMARK_RPCS_MAX) {
                let is_sent = deps.reader.refresh_end(deps.ctx, RangeId { topic, seq: at.range }, tag);
                check.queries_in_flight += usize::from(is_sent);
            }
        }
        None
    }
}
