//! Handles fetch requests: resolves the start position, long-polls and replies.
//!
//! `reader` collects the records, and `groups` assigns ranges to consumer group members.

use std::time::Duration;

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::{GroupName, Instant, MemberName, RangeId, TopicId, TopicName, limits};
use wire::Reason;
use wire::response::Notices;

use crate::api::action::{Fetched, Reply};
use crate::api::event::{ConnectionId, Fetch, FetchFormat, RequestId};
use crate::auth::Session;
use crate::groups::{self, JoinResult};
use crate::metadata::stale_wait::DeferredRequest;
use crate::node::Node;
use crate::read::long_poll::Pollable;
use crate::read::positions;
use crate::read::reader::{MemberFetch, ReadLimits, ReadPurpose, Reader};
use crate::read::scan::Scan;

/// Why a fetch was refused or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The session may not consume.
    #[error("not allowed to consume")]
    Denied,
    /// The cursor was not issued for this topic.
    #[error("the cursor does not belong to this topic")]
    InvalidCursor,
    /// Reading failed for every range that had records available.
    #[error("nothing could be read")]
    Storage,
    /// Nothing could be read because the node is overloaded.
    #[error("too many pending requests")]
    Overloaded,
    /// Nothing could be read because no replica is reachable.
    #[error("no replica is reachable")]
    Unavailable,
    /// The next records are lost, and readers may not skip them.
    #[error("the next records are lost")]
    DataLoss,
}

impl Error {
    /// The error code sent to the client.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::Denied => Reason::PermissionDenied,
            Self::InvalidCursor => Reason::InvalidCursor,
            Self::Storage => Reason::Storage,
            Self::Overloaded => Reason::Overloaded,
            Self::Unavailable => Reason::Unavailable,
            Self::DataLoss => Reason::DataLoss,
        }
    }
}

/// A long poll or stream that is waiting for records.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly every entry is the large variant")]
pub(crate) enum PendingFetch {
    /// A fetch waiting until the deadline for its topic to be created. It restarts from scratch when woken.
    NoTopic(Fetch, Instant),
    /// A stream waiting for its topic to be created.
    StreamNoTopic,
    /// A reader that has reached the end of all its ranges.
    AtEnd(Reader),
}

impl Pollable for PendingFetch {
    fn positions(&self) -> Option<&[SpanPosition]> {
        match self {
            Self::AtEnd(reader) => Some(reader.positions()),
            Self::NoTopic(..) | Self::StreamNoTopic => None,
        }
    }
}

/// Where a fetch starts.
enum FetchStart {
    NoTopic,
    /// The cursor names a topic or range that is not in the local metadata.
    UnknownCursor,
    /// The group coordinator has not sent the member's assignment yet.
    AwaitingAssignment(groups::GroupKey, MemberName),
    Ready {
        topic: (Bytes, TopicId),
        group: Option<GroupName>,
        positions: Vec<SpanPosition>,
        member: Option<Box<MemberFetch>>,
    },
}

impl Node {
    /// Handles a fetch request. The reply follows when records are available or the wait time expires.
    pub(crate) fn fetch(&mut self, id: RequestId, session: &Session, request: Fetch) {
        let name = request.topic.clone().unwrap_or_default();
        if !self.can_consume(session, &name, request.group.as_deref()) {
            return self.ctx.reply(id, Reply::Failed(Error::Denied.reason()));
        }
        if let Some(group) = &request.group
            && let Err(reason) = self.check_group_names(&name, group, request.member.as_deref())
        {
            return self.ctx.reply(id, Reply::Failed(reason));
        }
        if !self.reads.consumers.admit_member(session, &request, self.ctx.now) {
            return self.ctx.reply(id, Reply::Failed(Error::Overloaded.reason()));
        }
        self.reads.budget.register(id.connection, &session.user);
        self.reads.fetches.insert(id, session, &request);
        let wait = Duration::from_millis(u64::from(request.wait_ms.min(limits::FETCH_WAIT_MS_MAX)));
        let deadline = self.ctx.now.plus(wait);
        self.start_fetch(id, request, deadline, false);
    }

    /// Starts or restarts a fetch. `is_fresh` means that a read barrier has completed since the request
    /// arrived.
    pub(crate) fn start_fetch(&mut self, id: RequestId, request: Fetch, deadline: Instant, is_fresh: bool) {
        if self.reads.fetches.is_revoked(id) {
            return self.ctx.reply(id, Reply::Failed(Error::Denied.reason()));
        }
        let from_committed = request.group.is_some() && request.member.is_none() && request.cursor.is_none();
        if from_committed && !is_fresh && self.metadata_may_be_stale() {
            // The fetch must see positions that the group committed through other nodes.
            return self.defer_until_fresh(id, DeferredRequest::GroupFetch(request, deadline));
        }
        match self.resolve_fetch_start(id.connection, &request) {
            Ok(FetchStart::UnknownCursor) if !is_fresh && self.metadata_may_be_stale() => {
                self.defer_until_fresh(id, DeferredRequest::Fetch(request, deadline));
            }
            Ok(FetchStart::UnknownCursor) => self.ctx.reply(id, Reply::Failed(Error::InvalidCursor.reason())),
            Err(error) => self.ctx.reply(id, Reply::Failed(error.reason())),
            Ok(FetchStart::AwaitingAssignment(key, member)) => {
                self.defer_fetch_until_assigned(id, (&key, &member), detach(&request), deadline);
            }
            Ok(FetchStart::NoTopic) => self.wait_for_topic(id, request, deadline, is_fresh),
            Ok(FetchStart::Ready { topic, group, positions, member }) => {
                let count = match request.max {
                    0 => limits::FETCH_RECORDS_DEFAULT,
                    max if request.scan.is_some() => max.min(Scan::RECORDS_MAX),
                    max => max.min(limits::FETCH_RECORDS_MAX),
                };
                let frame_bytes = request.scan.map_or(self.ctx.config.frame_bytes_max, |_| Scan::BYTES_MAX);
                let read_limits = ReadLimits { count, frame_bytes };
                // Rotate the starting range so that a busy range cannot starve the others.
                self.read_rotation = self.read_rotation.wrapping_add(1);
                let wait = request.wait_ms.min(limits::FETCH_WAIT_MS_MAX);
                let since = Instant(deadline.0.saturating_sub(u64::from(wait) * 1000));
                let purpose = ReadPurpose::Fetch { deadline, since, member };
                let mut reader =
                    Reader::new(topic, positions, self.read_rotation, read_limits, purpose).for_group(group);
                let can_wait = deadline > self.ctx.now;
                // A member that does not commit the gap would get it again at once.
                reader.reports_gaps = takes_notices(&request) && request.member.is_none();
                reader.scan = request.scan.unwrap_or_default();
                reader.ticket = self.watermarks.next_ticket();
                let reader = if can_wait { reader } else { reader.without_waiting() };
                self.continue_read(id, reader);
            }
        }
    }

    /// Precedence: the member's assignment, the cursor, the group's committed positions, the start of the
    /// topic.
    fn resolve_fetch_start(
        &mut self,
        connection: ConnectionId,
        request: &Fetch,
    ) -> Result<FetchStart, Error> {
        let member = request.member.as_ref().filter(|_| request.group.is_some());
        let token = request.cursor.as_ref().filter(|_| member.is_none());
        let cursor =
            token.map(|token| Cursor::decode(token).map_err(|_| Error::InvalidCursor)).transpose()?;
        let Some((name, topic)) = request.topic.as_ref().and_then(|name| self.topic_entry(name)) else {
            return Ok(FetchStart::NoTopic);
        };
        let group = request.group.as_ref().and_then(|group| GroupName::new(group).ok());
        let member = member.and_then(|member| MemberName::new(member).ok()).zip(group.clone());
        if let Some((member, group)) = member {
            let key = groups::GroupKey { topic, group };
            self.groups.local.attach(&key, &member, connection);
            return self.resolve_member_start(name, key, member, request);
        }
        if let Some(group) = group.clone() {
            self.groups.local.attach_unnamed(groups::GroupKey { topic, group }, connection);
        }
        let saved = match (cursor, &group) {
            (Some(cursor), _) if cursor.is_for_missing_topic() => Vec::new(),
            (Some(cursor), _) => {
                let is_known = match &cursor.positions[..] {
                    // A search by key has one position, for the key's hash slot.
                    one @ [_] if request.scan.is_some() => self.knows_positions(topic, one),
                    all => self.could_issue_positions(topic, all),
                };
                if cursor.topic != topic || !is_known {
                    return Ok(FetchStart::UnknownCursor);
                }
                cursor.positions
            }
            (None, Some(group)) => self.ctx.committed_positions(group, topic),
            (None, None) => Vec::new(),
        };
        let full_span = self.ctx.meta.state_for(topic).full_span_of(topic);
        let span = request.scan.and_then(|scan| scan.span).or(full_span);
        let positions =
            positions::resolve(&saved, &self.default_positions(topic, request, &saved), span.as_slice());
        Ok(FetchStart::Ready { topic: (name, topic), group, positions, member: None })
    }

    fn resolve_member_start(
        &mut self,
        name: Bytes,
        key: groups::GroupKey,
        member: MemberName,
        request: &Fetch,
    ) -> Result<FetchStart, Error> {
        let topic = key.topic;
        let assignment = match self
            .join_or_refresh_member(&key, &member)
            .map_err(|groups::TooManyMembers| Error::Overloaded)?
        {
            JoinResult::Assigned(assignment) => assignment,
            JoinResult::Pending => return Ok(FetchStart::AwaitingAssignment(key, member)),
        };
        let saved = self.ctx.committed_positions(&key.group, topic);
        let positions =
            positions::resolve(&saved, &self.default_positions(topic, request, &saved), &assignment.spans);
        let group = Some(key.group.clone());
        let member = MemberFetch { key, cursor: assignment.cursor, request: detach(request) };
        Ok(FetchStart::Ready { topic: (name, topic), group, positions, member: Some(Box::new(member)) })
    }

    /// Where a fetch starts for the keys that `saved` does not cover.
    fn default_positions(
        &mut self,
        topic: TopicId,
        request: &Fetch,
        saved: &[SpanPosition],
    ) -> Vec<SpanPosition> {
        if saved.is_empty() && takes_notices(request) {
            self.count_skips_at_start(
                topic,
                request.group.as_ref().and_then(|group| GroupName::new(group).ok()),
            );
        }
        let covered: u64 = saved.iter().map(|position| position.span.size()).sum();
        let is_partial =
            self.ctx.meta.state_for(topic).full_span_of(topic).is_some_and(|all| covered < all.size());
        if is_partial && takes_notices(request) { self.earliest_positions(topic) } else { Vec::new() }
    }

    fn wait_for_topic(&mut self, id: RequestId, request: Fetch, deadline: Instant, is_fresh: bool) {
        if expects_topic(&request) || deadline <= self.ctx.now || !self.long_polls.has_capacity() {
            return self.reply_no_topic(id, request, is_fresh);
        }
        let request = detach(&request);
        let topic = request.topic.clone().unwrap_or_default();
        self.long_polls.insert(id, topic, deadline, PendingFetch::NoTopic(request, deadline));
    }

    /// Replies with no records and echoes the client's cursor.
    fn reply_no_topic(&mut self, id: RequestId, request: Fetch, is_fresh: bool) {
        if !is_fresh && self.metadata_may_be_stale() {
            // The topic may exist and have committed positions, in which case this cursor would rewind the
            // consumer.
            return self.defer_until_fresh(id, DeferredRequest::Fetch(request, self.ctx.now));
        }
        if expects_topic(&request) {
            return self.ctx.reply(id, Reply::Failed(Reason::NoSuchTopic));
        }
        let cursor = request.cursor.unwrap_or_else(|| Cursor::for_missing_topic().encode());
        let topic = request.topic.unwrap_or_default();
        let memory = crate::budget::Charge::default();
        let fetched = Fetched {
            topic,
            count: 0,
            slices: Vec::new(),
            cursor,
            lost: 0,
            notices: Notices::default(),
            memory,
        };
        self.ctx.reply(id, Reply::Fetched(fetched));
    }

    /// Replies or starts a long poll after the reader hit the end of the data, a limit or an error.
    pub(crate) fn finish_read(&mut self, id: RequestId, reader: Reader) {
        let deadline = match &reader.purpose {
            ReadPurpose::Fetch { deadline, .. } => *deadline,
            ReadPurpose::Stream { .. } => return self.finish_stream_read(id, reader),
        };
        if !reader.has_news() {
            if !self.is_serving() {
                // A suspended node cannot tell whether there is more data.
                return self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
            }
            let failed = reader.failed();
            // An unreachable replica may come back before the deadline.
            let can_wait = failed == Some(Error::Unavailable) && deadline > self.ctx.now;
            if reader.final_deadline.is_some() || (failed.is_some() && !can_wait) {
                return self.finish_empty_fetch(id, reader);
            }
            let exists = self.ctx.meta.state_for(reader.id()).topic(reader.id()).is_some();
            if deadline > self.ctx.now
                && exists
                && !reader.hit_filter_limit()
                && self.long_polls.has_capacity()
            {
                return self.start_long_poll(id, deadline, reader);
            }
            return self.finish_empty_fetch(id, reader);
        }
        if let ReadPurpose::Fetch { member: Some(member), .. } = &reader.purpose
            && self.has_member(&member.key, &member.cursor.member)
            && self.assignment_changed(member)
        {
            // These records may belong to another member by now.
            return self.start_fetch(id, member.request.clone(), deadline, false);
        }
        self.reply_to_fetch(id, reader);
    }

    pub(super) fn start_long_poll(&mut self, id: RequestId, deadline: Instant, reader: Reader) {
        if self.reads.fetches.is_revoked(id) {
            return self.ctx.reply(id, Reply::Failed(Error::Denied.reason()));
        }
        if let ReadPurpose::Fetch { member: Some(member), since, .. } = &reader.purpose {
            if !self.has_member(&member.key, &member.cursor.member) {
                // The member left during the read. A long poll would make it rejoin.
                return self.reply_to_fetch(id, reader);
            }
            if self.assignment_changed(member) {
                // The group rebalanced during the read, so this fetch missed the wake-up.
                let request = member.request.clone();
                return self.start_fetch(id, request, deadline, false);
            }
            self.begin_member_wait(&member.key, &member.cursor.member, *since);
        }
        self.long_polls.insert(id, reader.topic(), deadline, PendingFetch::AtEnd(reader));
    }

    /// Whether the member's assignment has changed since its fetch started.
    pub(super) fn assignment_changed(&self, member: &MemberFetch) -> bool {
        let assignment = self.member_assignment(&member.key, &member.cursor.member);
        assignment.cursor.generation != member.cursor.generation
    }

    pub(super) fn reply_to_fetch(&mut self, id: RequestId, reader: Reader) {
        if self.reads.fetches.is_revoked(id) {
            return self.ctx.reply(id, Reply::Failed(Error::Denied.reason()));
        }
        if let Some(error) = reader.failed().filter(|_| reader.is_empty()) {
            return self.ctx.reply(id, Reply::Failed(error.reason()));
        }
        if let ReadPurpose::Fetch { member: Some(member), .. } = &reader.purpose
            && !reader.is_empty()
        {
            self.record_member_delivery(&member.key, &member.cursor.member, reader.positions());
        }
        let reply = match reader.into_fetched() {
            Some((fetched, _)) => Reply::Fetched(fetched),
            None => Reply::Failed(Reason::InternalError),
        };
        self.ctx.reply(id, reply);
    }

    /// Restarts a member's session timeout when its long poll ends.
    pub(crate) fn on_long_poll_ended(&mut self, pending: &PendingFetch) {
        if let PendingFetch::AtEnd(reader) = pending
            && let ReadPurpose::Fetch { member: Some(member), .. } = &reader.purpose
        {
            self.end_member_wait(&member.key, &member.cursor.member);
        }
    }

    /// Wakes the readers waiting on `range`, or on any range of the topic if it is `None`.
    pub(crate) fn wake_readers(&mut self, topic: &[u8], range: Option<RangeId>) {
        if let Some(range) = range {
            self.publish_watermark(range);
        }
        let span = range.and_then(|id| self.ctx.meta.state_for(id.topic).range(id)).map(|range| range.span);
        let woken = match span {
            Some(span) => self.long_polls.take_span(topic, span),
            None => self.long_polls.take_topic(topic),
        };
        for (id, pending) in woken {
            self.resume_long_poll(id, pending, range);
        }
    }

    /// Wakes a consumer group's long polls after a rebalance.
    pub(crate) fn wake_group(&mut self, topic: &[u8], key: &groups::GroupKey) {
        let is_member = |pending: &PendingFetch| match pending {
            PendingFetch::AtEnd(reader) => match &reader.purpose {
                ReadPurpose::Fetch { member: Some(fetch), .. } => fetch.key == *key,
                ReadPurpose::Fetch { member: None, .. } | ReadPurpose::Stream { .. } => false,
            },
            PendingFetch::NoTopic(..) | PendingFetch::StreamNoTopic => false,
        };
        for (id, pending) in self.long_polls.take_topic_where(topic, is_member) {
            self.resume_long_poll(id, pending, None);
        }
    }

    /// Completes the long polls of a member that is about to leave.
    pub(crate) fn complete_member_polls(
        &mut self,
        topic: &[u8],
        key: &groups::GroupKey,
        member: &MemberName,
    ) {
        let belongs_to_member = |pending: &PendingFetch| match pending {
            PendingFetch::AtEnd(reader) => match &reader.purpose {
                ReadPurpose::Fetch { member: Some(fetch), .. } => {
                    fetch.key == *key && fetch.cursor.member == *member
                }
                ReadPurpose::Fetch { member: None, .. } | ReadPurpose::Stream { .. } => false,
            },
            PendingFetch::NoTopic(..) | PendingFetch::StreamNoTopic => false,
        };
        for (id, pending) in self.long_polls.take_topic_where(topic, belongs_to_member) {
            self.on_long_poll_ended(&pending);
            if let PendingFetch::AtEnd(reader) = pending {
                self.reply_to_fetch(id, reader);
            }
        }
    }

    fn resume_long_poll(&mut self, id: RequestId, pending: PendingFetch, range: Option<RangeId>) {
        self.on_long_poll_ended(&pending);
        match pending {
            PendingFetch::NoTopic(request, deadline) => self.start_fetch(id, request, deadline, false),
            PendingFetch::StreamNoTopic => self.start_stream(id),
            PendingFetch::AtEnd(mut reader) => {
                if let ReadPurpose::Fetch { deadline, member: Some(member), .. } = &reader.purpose
                    && self.assignment_changed(member)
                {
                    if takes_notices(&member.request) && self.ctx.meta.has_tombstone(reader.id()) {
                        return self.ctx.reply(id, Reply::Failed(Reason::NoSuchTopic));
                    }
                    let (request, deadline) = (member.request.clone(), *deadline);
                    return self.start_fetch(id, request, deadline, false);
                }
                let span =
                    range.and_then(|id| self.ctx.meta.state_for(id.topic).range(id)).map(|range| range.span);
                if !self.mutate_ignore_wake(reader.positions(), range) {
                    reader.rescan(span);
                }
                self.continue_read(id, reader);
            }
        }
    }

    /// Completes the long polls whose deadline has passed, or whose node is cut off.
    pub(crate) fn expire_long_polls(&mut self) {
        for (id, pending) in self.long_polls.take_due(self.ctx.now) {
            self.complete_long_poll(id, pending);
        }
        self.check_idle_readers();
    }

    fn complete_long_poll(&mut self, id: RequestId, pending: PendingFetch) {
        self.on_long_poll_ended(&pending);
        match pending {
            PendingFetch::NoTopic(request, _) => self.reply_no_topic(id, request, false),
            // Streams have no deadline.
            PendingFetch::StreamNoTopic => {}
            PendingFetch::AtEnd(reader) => self.finish_empty_fetch(id, reader),
        }
    }
}

/// Whether a consumer's fetch has a response that can report expired records.
fn takes_notices(request: &Fetch) -> bool {
    request.format == FetchFormat::Compressed && request.scan.is_none()
}

/// Whether a missing topic is an error, because the cursor shows that it was deleted. The older operations
/// answer with an empty page instead.
fn expects_topic(request: &Fetch) -> bool {
    request.format == FetchFormat::Compressed
        && request
            .cursor
            .as_ref()
            .is_some_and(|token| Cursor::decode(token).is_ok_and(|cursor| !cursor.is_for_missing_topic()))
}

/// Deep-copies a request so that it does not pin the receive buffer while it waits. Invalid names become
/// `None`.
fn detach(request: &Fetch) -> Fetch {
    let copy = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| Bytes::copy_from_slice(bytes));
    let copy_name =
        |name: &Option<Bytes>| copy(name).filter(|name| name.len() <= limits::GROUP_NAME_BYTES_MAX);
    let topic = request.topic.as_ref().filter(|name| TopicName::new(name).is_ok()).cloned();
    Fetch {
        topic: copy(&topic),
        cursor: copy(&request.cursor),
        group: copy_name(&request.group),
        member: copy_name(&request.member),
        ..*request
    }
}
