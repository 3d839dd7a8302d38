//! Push streams, which send records as they arrive under credit-based flow control.
//!
//! `reader` collects the records, and `commit` stores the positions that the client acknowledges.
//!
//! Invariants:
//! - Unacknowledged records never exceed the window.
//! - One push per stream is being written at a time, so a stalled client costs at most one push of memory.
//! - Credit is returned only after the positions sent with it are committed.

mod notices;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use types::cursor::{Cursor, CursorMember, SpanPosition};
use types::{Generation, GroupName, Instant, MemberName, TopicId, TopicName, limits};
use wire::Reason;
use wire::response::Notices;

use self::notices::Notifier;
use crate::api::action::{Action, Reply};
use crate::api::event::{ConnectionId, RequestId, StreamAck, Subscribe};
use crate::auth::Session;
use crate::groups::commit::{self, Proposed};
use crate::groups::{self, JoinResult};
use crate::metadata::stale_wait::DeferredRequest;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::read::fetch::{self, PendingFetch};
use crate::read::positions;
use crate::read::reader::{ReadLimits, ReadPurpose, Reader};

/// The long-poll deadline of a stream, which waits for as long as it is open.
const NEVER: Instant = Instant(u64::MAX);

/// One open stream.
#[derive(Debug)]
struct Stream {
    session: Session,
    topic: Bytes,
    group: GroupName,
    member: Option<MemberName>,
    window: u32,
    max: u32,
    /// Maximum size of a push body.
    frame_bytes: usize,
    /// Records pushed but not yet acknowledged.
    in_flight: u32,
    /// `None` until the topic exists and the stream has started.
    progress: Option<StreamProgress>,
    state: StreamState,
    /// When `state` last changed.
    since: Instant,
    /// Time of the last push.
    pushed_at: Option<Instant>,
    /// The assignment changed during a read, so the read must be repeated.
    reassigned: bool,
    ack_state: AckState,
    /// Present if the client takes notices.
    notifier: Option<Notifier>,
    _slot: crate::budget::Charge,
}

/// Whether a group member has committed everything that was pushed to it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AckState {
    /// Nothing has been pushed, or the stream is not a group member.
    Idle,
    /// Waiting for the client to acknowledge this cursor, issued in this generation.
    Awaiting(Bytes, Generation),
    /// Everything was acknowledged in this generation.
    Acked(Generation),
}

/// A stream's read positions.
#[derive(Debug)]
struct StreamProgress {
    topic: TopicId,
    positions: Vec<SpanPosition>,
    /// The member name and generation to embed in the stream's cursors.
    member: Option<CursorMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamState {
    /// Collecting records, or waiting for them.
    Reading,
    /// The last push is being written to the socket.
    Pushing,
    /// Out of credit.
    Starved,
}

impl Stream {
    fn set_state(&mut self, state: StreamState, now: Instant) {
        if self.state != state {
            (self.state, self.since) = (state, now);
        }
    }
}

/// A stream's status, for diagnostics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamInfo {
    pub(crate) member: Option<MemberName>,
    /// Number of unacknowledged records, and the window size.
    pub(crate) credit: (u32, u32),
    /// A human-readable description of the state.
    pub(crate) state: &'static str,
    /// Whether the stream is out of credit.
    pub(crate) is_starved: bool,
    /// When the state last changed.
    pub(crate) since: Instant,
    /// Time of the last push.
    pub(crate) pushed_at: Option<Instant>,
}

/// An acknowledgement whose positions are being committed.
#[derive(Debug)]
struct PendingAck {
    stream: RequestId,
    cursor: Option<Bytes>,
    count: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// Keyed by the request that opened the stream, and therefore sorted by connection.
    streams: BTreeMap<RequestId, Stream>,
    /// Index of started streams by consumer group, so that a rebalance need not scan all streams.
    by_group: BTreeSet<(groups::GroupKey, RequestId)>,
    acks: BTreeMap<RequestId, PendingAck>,
    /// Streams whose positions are being recommitted, with the generation used.
    recommits: BTreeMap<RequestId, Generation>,
}

impl Streams {
    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }

    /// Keeps a connection's streams authorized after it changed its user's password.
    pub(crate) fn renew_session(&mut self, connection: ConnectionId, session: &Session) {
        for id in self.of_connection(connection).collect::<Vec<_>>() {
            self.streams.entry(id).and_modify(|stream| stream.session = session.clone());
        }
    }

    /// The streams of one consumer group.
    pub(crate) fn of_group(&self, key: &groups::GroupKey) -> impl Iterator<Item = StreamInfo> {
        self.ids_of(key).filter_map(|id| self.streams.get(&id)).map(|stream| StreamInfo {
            member: stream.member.clone(),
            credit: (stream.in_flight, stream.window),
            state: match stream.state {
                StreamState::Reading => "reading or waiting for records",
                StreamState::Pushing => "sending a push to the client",
                StreamState::Starved => "out of credit",
            },
            is_starved: stream.state == StreamState::Starved,
            since: stream.since,
            pushed_at: stream.pushed_at,
        })
    }

    /// Iterates over the group index from `key`, inclusive.
    fn iter_from(&self, key: groups::GroupKey) -> impl Iterator<Item = &(groups::GroupKey, RequestId)> {
        self.by_group.range((key, RequestId { connection: ConnectionId(0), number: 0 })..)
    }

    fn ids_of(&self, key: &groups::GroupKey) -> impl Iterator<Item = RequestId> {
        self.iter_from(key.clone()).take_while(move |(other, _)| other == key).map(|(_, id)| *id)
    }

    fn of_connection(&self, connection: ConnectionId) -> impl Iterator<Item = RequestId> {
        let first = RequestId { connection, number: 0 };
        let last = RequestId { connection, number: u64::MAX };
        self.streams.range(first..=last).map(|(id, _)| *id)
    }
}

impl Node {
    /// Opens a stream and starts pushing.
    pub(crate) fn subscribe(
        &mut self,
        id: RequestId,
        session: &Session,
        request: Subscribe,
        bytes_max: usize,
    ) {
        match self.open_stream(session, request, bytes_max) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(stream) => {
                self.ctx.reply(id, Reply::Subscribed);
                self.reads.budget.register(id.connection, &session.user);
                // A member needs no read barrier, because its assignment says how fresh the metadata must be.
                let needs_barrier =
                    (stream.member.is_none() && self.metadata_may_be_stale()).then(|| stream.topic.clone());
                self.streams.streams.insert(id, stream);
                match needs_barrier {
                    Some(topic) => self.defer_until_fresh(id, DeferredRequest::Stream(Some(topic))),
                    None => self.start_stream(id),
                }
            }
        }
    }

    fn open_stream(
        &mut self,
        session: &Session,
        Subscribe { consumer, window, max, notices }: Subscribe,
        bytes_max: usize,
    ) -> Result<Stream, Reason> {
        let name = consumer.topic.clone().unwrap_or_default();
        if !self.can_consume(session, &name, consumer.group.as_deref()) {
            return Err(Reason::PermissionDenied);
        }
        let group = consumer.group.as_ref().ok_or(Reason::InvalidGroup)?;
        let group = self.check_group_names(&name, group, consumer.member.as_deref())?;
        let member = consumer.member.as_ref().map(|member| MemberName::new(member));
        let member = member.transpose().map_err(|_| Reason::InvalidGroup)?;
        let slot = self.reads.consumers.take(&session.user, self.ctx.now).ok_or(Reason::Overloaded)?;
        if self.is_cut_off_from_topic(&name) {
            return Err(Reason::Unavailable);
        }
        let topic = Bytes::copy_from_slice(valid_name_or_empty(&name));
        let effective = |requested: u32, default: u32, limit: u32| match requested {
            0 => default,
            requested => requested.min(limit),
        };
        Ok(Stream {
            session: session.clone(),
            topic,
            group,
            member,
            window: effective(window, limits::STREAM_WINDOW_DEFAULT, limits::STREAM_WINDOW_MAX),
            max: effective(max, limits::FETCH_RECORDS_DEFAULT, limits::FETCH_RECORDS_MAX),
            frame_bytes: bytes_max.min(self.ctx.config.frame_bytes_max),
            in_flight: 0,
            progress: None,
            state: StreamState::Reading,
            since: self.ctx.now,
            pushed_at: None,
            reassigned: false,
            ack_state: AckState::Idle,
            notifier: notices.then(|| Notifier::new(self.ctx.now)),
            _slot: slot,
        })
    }

    /// Resolves a stream's start positions, if its topic exists, and starts reading.
    pub(crate) fn start_stream(&mut self, id: RequestId) {
        let stream = self.streams.streams.get(&id).filter(|stream| stream.progress.is_none());
        let Some(stream) = stream else { return };
        let (name, member) = (stream.topic.clone(), stream.member.clone());
        drop(self.long_polls.take(id));
        if let Some(topic) = self.topic(&name) {
            let Some(stream) = self.streams.streams.get(&id) else { return };
            let key = groups::GroupKey { topic, group: stream.group.clone() };
            if stream.notifier.is_some() && !self.has_positions(&key) {
                self.count_skips_at_start(topic, Some(key.group.clone()));
            }
            if let Some(member) = &member {
                self.groups.local.attach(&key, member, id.connection);
                match self.join_or_refresh_member(&key, member) {
                    Err(groups::TooManyMembers) => return self.end_stream(id, Reason::Overloaded),
                    Ok(JoinResult::Pending) => return self.defer_stream_until_assigned(id, &key, member),
                    Ok(JoinResult::Assigned(_)) => self.begin_member_wait(&key, member, self.ctx.now),
                }
            }
            let progress = self.stream_progress(id, &key, member.as_ref(), &[]);
            if let Some(stream) = self.streams.streams.get_mut(&id) {
                stream.progress = Some(progress);
                self.streams.by_group.insert((key.clone(), id));
            }
            self.note_assignment(id, &key, false);
        }
        self.continue_stream(id);
    }

    /// Computes positions for the stream's current assignment, preferring `positions` over the committed
    /// ones.
    fn stream_progress(
        &self,
        id: RequestId,
        key: &groups::GroupKey,
        member: Option<&MemberName>,
        positions: &[SpanPosition],
    ) -> StreamProgress {
        let (member, spans) = match member {
            Some(member) => {
                let assignment = self.member_assignment(key, member);
                (Some(assignment.cursor), assignment.spans)
            }
            None => (None, self.ctx.meta.state_for(key.topic).full_span_of(key.topic).into_iter().collect()),
        };
        let mut start = self.ctx.committed_positions(&key.group, key.topic);
        if self.streams.streams.get(&id).is_some_and(|stream| stream.notifier.is_some()) {
            start = positions::resolve(&start, &self.earliest_positions(key.topic), &spans);
        }
        let positions = positions::resolve(positions, &start, &spans);
        StreamProgress { topic: key.topic, positions, member }
    }

    /// Reads as many records as the credit allows. No read or push may be in progress.
    fn continue_stream(&mut self, id: RequestId) {
        let ignore_credit = self.ctx.config.has_mutant(Mutant::IgnoreCredit);
        let now = self.ctx.now;
        let Some(stream) = self.streams.streams.get_mut(&id) else { return };
        let Some(progress) = &stream.progress else {
            stream.set_state(StreamState::Reading, now);
            return self.wait_for_stream_data(id, PendingFetch::StreamNoTopic);
        };
        let credit = stream.window.saturating_sub(stream.in_flight);
        let count = if ignore_credit { stream.max } else { stream.max.min(credit) };
        let notices = stream.notifier.as_mut().and_then(Notifier::take_unsent);
        if count == 0 && notices.is_none() {
            stream.set_state(StreamState::Starved, now);
            return;
        }
        let (topic, positions) = ((stream.topic.clone(), progress.topic), progress.positions.clone());
        let group = Some(stream.group.clone());
        let purpose = ReadPurpose::Stream { member: progress.member.clone() };
        stream.set_state(StreamState::Reading, now);
        stream.reassigned = false;
        self.read_rotation = self.read_rotation.wrapping_add(1);
        let read_limits = ReadLimits { count, frame_bytes: stream.frame_bytes };
        let mut reader =
            Reader::new(topic, positions, self.read_rotation, read_limits, purpose).for_group(group);
        if let Some(notifier) = &stream.notifier {
            (reader.reports_gaps, reader.ticket) = (true, notifier.ticket);
        }
        match notices {
            Some(notices) => self.push_notices(id, reader, notices),
            None => self.continue_read(id, reader),
        }
    }

    /// Pushes the collected records, or waits if there are none.
    pub(crate) fn finish_stream_read(&mut self, id: RequestId, reader: Reader) {
        let now = self.ctx.now;
        if !reader.is_empty()
            && self.streams.streams.get(&id).is_some_and(|stream| self.is_stream_denied(stream))
        {
            return self.end_stream(id, Reason::PermissionDenied);
        }
        let Some(stream) = self.streams.streams.get_mut(&id) else { return };
        if std::mem::take(&mut stream.reassigned) {
            // The assignment changed during the read, so these records may now belong to another member.
            return self.continue_stream(id);
        }
        if reader.has_news() {
            let Some((fetched, positions)) = reader.into_fetched() else {
                return self.end_stream(id, Reason::InternalError);
            };
            stream.in_flight = stream.in_flight.saturating_add(fetched.count);
            stream.set_state(StreamState::Pushing, now);
            stream.pushed_at = Some(now);
            if let Some(notifier) = &mut stream.notifier {
                notifier.knows_end = false;
            }
            let mut recipient = None;
            if let Some(progress) = &mut stream.progress {
                progress.positions.clone_from(&positions);
                if let Some(member) = &progress.member {
                    stream.ack_state = AckState::Awaiting(fetched.cursor.clone(), member.generation);
                }
                let key = groups::GroupKey { topic: progress.topic, group: stream.group.clone() };
                recipient = stream.member.clone().map(|member| (key, member));
            }
            if let Some((key, member)) = recipient {
                self.record_member_delivery(&key, &member, &positions);
            }
            self.ctx.out.push(Action::Push { stream: id, fetched });
            if self.ctx.config.has_mutant(Mutant::PushAhead) {
                self.on_push_written(id);
            }
            return;
        }
        if reader.failed() == Some(fetch::Error::DataLoss) {
            return self.end_stream(id, Reason::DataLoss);
        }
        // Keep waiting if a replica is merely unreachable.
        if reader.failed().is_some_and(|error| error != fetch::Error::Unavailable) {
            return self.end_stream(id, Reason::Storage);
        }
        if self.has_unreported_end(id, &reader) {
            return self.push_notices(id, reader, Notices { at_end: true, ..Notices::default() });
        }
        self.wait_for_stream_data(id, PendingFetch::AtEnd(reader));
    }

    fn wait_for_stream_data(&mut self, id: RequestId, pending: PendingFetch) {
        let Some(stream) = self.streams.streams.get(&id) else { return };
        let topic = stream.topic.clone();
        if self.long_polls.has_capacity() {
            self.long_polls.insert(id, topic, NEVER, pending);
        } else {
            self.end_stream(id, Reason::Overloaded);
        }
    }

    /// Reads the next records once the previous push has been written to the socket.
    pub(crate) fn on_push_written(&mut self, id: RequestId) {
        if self.streams.streams.get(&id).is_some_and(|stream| stream.state == StreamState::Pushing) {
            self.continue_stream(id);
        }
    }

    /// Acknowledges on a connection's only stream. The request must name that stream's topic, group and
    /// member.
    pub(crate) fn ack_sole_stream(&mut self, id: RequestId, request: &StreamAck) {
        let Some(stream_id) = self.streams.of_connection(id.connection).next() else {
            return self.ctx.reply(id, Reply::Failed(Reason::UnknownApiKey));
        };
        let (stream, StreamAck { consumer, cursor, count }) = (&self.streams.streams[&stream_id], request);
        let same = valid_name_or_empty(consumer.topic.as_deref().unwrap_or_default()) == &stream.topic[..]
            && consumer.group.as_deref() == Some(stream.group.as_bytes())
            && consumer.member.as_deref() == stream.member.as_ref().map(MemberName::as_bytes);
        if !same {
            return self.ctx.reply(id, Reply::Failed(Reason::UnexpectedFrame));
        }
        self.ack_stream(id, stream_id.number, cursor.as_ref(), *count);
    }

    /// Stores the positions of an acknowledgement, then returns its credit.
    pub(crate) fn ack_stream(&mut self, id: RequestId, number: u64, cursor: Option<&Bytes>, count: u32) {
        let stream = RequestId { number, ..id };
        if let Some(Stream { notifier: Some(notifier), .. }) = self.streams.streams.get_mut(&stream) {
            notifier.heard_at = self.ctx.now;
        }
        match self.commit_ack(id, stream, cursor) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(Proposed::Yes) => {
                self.streams.acks.insert(id, PendingAck { stream, cursor: cursor.cloned(), count });
            }
            Ok(Proposed::Nothing) => self.return_credit(id, stream, cursor, count),
        }
    }

    /// Closes a stream at the client's request. The end-of-stream message precedes the reply.
    pub(crate) fn close_stream(&mut self, id: RequestId, number: u64) {
        let stream = RequestId { number, ..id };
        if !self.streams.streams.contains_key(&stream) {
            return self.ctx.reply(id, Reply::Failed(Reason::NoSuchStream));
        }
        self.end_stream(stream, Reason::StreamClosed);
        self.ctx.reply(id, Reply::Done);
    }

    fn commit_ack(
        &mut self,
        id: RequestId,
        stream_id: RequestId,
        cursor: Option<&Bytes>,
    ) -> Result<Proposed, Reason> {
        let stream = self.streams.streams.get(&stream_id).ok_or(Reason::NoSuchStream)?;
        if self.is_stream_denied(stream) {
            let session_ended = Reason::PermissionDenied;
            self.end_stream(stream_id, session_ended);
            return Err(session_ended);
        }
        let Some(progress) = &stream.progress else { return Ok(Proposed::Nothing) };
        let key = groups::GroupKey { topic: progress.topic, group: stream.group.clone() };
        let (session, member) = (stream.session.clone(), stream.member.clone());
        if cursor.is_some() {
            self.admit_group(&session, &key).map_err(commit::Error::reason)?;
        }
        if let Some(member) = member {
            // This counts as a heartbeat. An evicted member rejoins with a new assignment.
            self.join_or_refresh_member(&key, &member)
                .map_err(|groups::TooManyMembers| Reason::Overloaded)?;
        }
        self.propose_positions(id, key, cursor).map_err(commit::Error::reason)
    }

    /// Handles a completed commit. Returns `false` if it did not belong to a stream.
    pub(crate) fn on_stream_commit(&mut self, id: RequestId, result: Result<(), commit::Error>) -> bool {
        if let Some(generation) = self.streams.recommits.remove(&id) {
            // A failed recommit is retried with the member's next heartbeat.
            if result.is_ok() {
                self.on_stream_recommitted(id, generation);
            }
            return true;
        }
        let Some(PendingAck { stream, cursor, count }) = self.streams.acks.remove(&id) else { return false };
        match result {
            Ok(()) => self.return_credit(id, stream, cursor.as_ref(), count),
            Err(error) => self.ctx.reply(id, Reply::Failed(error.reason())),
        }
        true
    }

    fn return_credit(&mut self, id: RequestId, stream_id: RequestId, cursor: Option<&Bytes>, count: u32) {
        self.ctx.reply(id, Reply::Acked);
        let Some(stream) = self.streams.streams.get_mut(&stream_id) else { return };
        if stream.notifier.is_some() {
            // Surplus credit lets a client start with a small window, before it knows the record size.
            let surplus = count.saturating_sub(stream.in_flight);
            stream.window = stream.window.saturating_add(surplus).min(limits::STREAM_WINDOW_MAX);
        }
        stream.in_flight = stream.in_flight.saturating_sub(count);
        if let AckState::Awaiting(last, generation) = &stream.ack_state
            && cursor == Some(last)
        {
            stream.ack_state = AckState::Acked(*generation);
        }
        if stream.state == StreamState::Starved {
            self.continue_stream(stream_id);
        }
        self.recommit_stream(stream_id);
    }

    /// Recommits positions that a member acknowledged in an earlier generation.
    ///
    /// A new coordinator ignores cursors from its predecessor, but the stream keeps its positions. Without a
    /// recommit or new records, the group would lag forever.
    fn recommit_stream(&mut self, id: RequestId) {
        let Some(stream) = self.streams.streams.get(&id) else { return };
        let Some(StreamProgress { topic, positions, member: Some(member) }) = &stream.progress else {
            return;
        };
        let is_due = matches!(stream.ack_state, AckState::Acked(acked) if acked != member.generation);
        if !is_due || !self.metadata_may_be_stale() || self.streams.recommits.contains_key(&id) {
            return;
        }
        let (key, generation) =
            (groups::GroupKey { topic: *topic, group: stream.group.clone() }, member.generation);
        let spans: Vec<_> = positions.iter().map(|position| position.span).collect();
        if positions::resolve(&[], &self.ctx.committed_positions(&key.group, *topic), &spans) == *positions
            || positions.len() > limits::CURSOR_POSITIONS_MAX
        {
            return self.on_stream_recommitted(id, generation);
        }
        let cursor =
            Cursor { topic: *topic, member: Some(member.clone()), positions: positions.clone() }.encode();
        if let Ok(Proposed::Yes) = self.propose_positions(id, key, Some(&cursor)) {
            self.streams.recommits.insert(id, generation);
        }
    }

    fn on_stream_recommitted(&mut self, id: RequestId, generation: Generation) {
        if let Some(Stream { ack_state: AckState::Acked(acked), .. }) = self.streams.streams.get_mut(&id) {
            *acked = generation;
            self.recommit_stream(id);
        }
    }

    /// Applies a rebalance to a group's streams. Retained ranges keep their positions, and new ones start at
    /// the committed positions.
    pub(crate) fn reassign_streams(&mut self, key: &groups::GroupKey) {
        let is_member =
            |id: &RequestId| self.streams.streams.get(id).is_some_and(|stream| stream.member.is_some());
        let ids: Vec<RequestId> = self.streams.ids_of(key).filter(is_member).collect();
        for id in ids {
            let pending = self.long_polls.take(id);
            let Some(stream) = self.streams.streams.get(&id) else { continue };
            let Some(progress) = &stream.progress else { continue };
            // Keep the progress of a waiting reader, which may have skipped records.
            let current = match &pending {
                Some(PendingFetch::AtEnd(reader)) => reader.positions(),
                Some(PendingFetch::NoTopic(..) | PendingFetch::StreamNoTopic) | None => &progress.positions,
            };
            let fenced = progress.member.as_ref().filter(|old| {
                let new = self.member_assignment(key, &old.member);
                groups::is_fenced(old.generation, new.standing.reset_after)
            });
            let is_reset = fenced.is_some();
            if let Some(old) = fenced {
                self.groups.local.attach(key, &old.member, id.connection);
            }
            let progress =
                self.stream_progress(id, key, stream.member.as_ref(), if is_reset { &[] } else { current });
            self.note_assignment(id, key, is_reset);
            let Some(stream) = self.streams.streams.get_mut(&id) else { continue };
            stream.progress = Some(progress);
            match stream.state {
                StreamState::Reading if pending.is_some() => self.continue_stream(id),
                StreamState::Reading => stream.reassigned = true,
                StreamState::Starved => self.continue_stream(id),
                StreamState::Pushing => {}
            }
            self.recommit_stream(id);
        }
    }

    /// Ends the streams of a deleted topic.
    pub(crate) fn end_streams_of(&mut self, topic: TopicId) {
        let of_topic =
            self.streams.iter_from(groups::first_key(topic)).take_while(|(key, _)| key.topic == topic);
        let ids: BTreeSet<RequestId> = of_topic.map(|(_, id)| *id).collect();
        for id in ids {
            self.end_stream(id, Reason::NoSuchTopic);
        }
    }

    fn is_stream_denied(&self, stream: &Stream) -> bool {
        !self.can_consume(&stream.session, &stream.topic, Some(stream.group.as_bytes()))
    }

    pub(crate) fn end_denied_streams(&mut self) {
        let denied = self.streams.streams.iter().filter(|(_, stream)| self.is_stream_denied(stream));
        for id in denied.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_stream(id, Reason::PermissionDenied);
        }
    }

    pub(crate) fn end_all_streams(&mut self, reason: Reason) {
        for id in self.streams.streams.keys().copied().collect::<Vec<_>>() {
            self.end_stream(id, reason);
        }
    }

    pub(crate) fn end_stream(&mut self, id: RequestId, reason: Reason) {
        // The stream may have been closed while waiting for its assignment.
        if self.streams.streams.contains_key(&id) {
            self.drop_stream(id);
            self.ctx.out.push(Action::StreamEnded { stream: id, reason });
        }
    }

    /// Drops a closed connection's streams. Their members leave unless they have other streams or long polls.
    pub(crate) fn drop_streams_of(&mut self, connection: ConnectionId) {
        let leak = self.ctx.config.has_mutant(Mutant::KeepStreams);
        for id in self.streams.of_connection(connection).filter(|_| !leak).collect::<Vec<_>>() {
            self.drop_stream(id);
        }
    }

    fn drop_stream(&mut self, id: RequestId) {
        self.reads.cancel_queued(id);
        drop(self.long_polls.take(id));
        let Some(stream) = self.streams.streams.remove(&id) else { return };
        if let Some(progress) = &stream.progress {
            self.streams
                .by_group
                .remove(&(groups::GroupKey { topic: progress.topic, group: stream.group.clone() }, id));
        }
        let Stream { progress, topic, member: Some(member), group, .. } = stream else { return };
        // A member that is still waiting for its assignment has already joined.
        let Some(topic) = progress.as_ref().map(|progress| progress.topic).or_else(|| self.topic(&topic))
        else {
            return;
        };
        let key = groups::GroupKey { topic, group };
        if progress.is_some() {
            self.end_member_wait(&key, &member);
        }
        // When this node restarts, the member keeps its ranges while it reconnects to another one.
        if !self.is_shutting_down() {
            self.leave_unless_waiting(&key, &member);
        }
    }
}

/// Maps invalid topic names to the empty name, which no topic can have.
fn valid_name_or_empty(name: &[u8]) -> &[u8] {
    if TopicName::new(name).is_ok() { name } else { b"" }
}
