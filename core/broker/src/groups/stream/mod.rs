//! Push streams, which send records as they arrive under credit-based flow control.
//!
//! A stream owns the `CursorRead` of its next push. `acks` stores the positions that the client acknowledges.
//!
//! Invariants:
//! - Unacknowledged records never exceed the window.
//! - One push per stream is being written at a time, so a stalled client costs at most one push of memory.
//! - Credit is returned only after the positions sent with it are committed.

mod acks;
mod notices;
mod rewind;
mod supervision;
mod tombstones;

use std::collections::VecDeque;

use bytes::Bytes;
use metadata::vnode::Absent;
use peer::message::group::{GroupKey, Profile};
use types::collections::{SortedMap, SortedSet};
use types::cursor::{CursorMember, SpanPosition};
use types::{Generation, GroupName, Instant, MemberName, ResetEpoch, TopicId, TopicName, limits};
use wire::Reason;
use wire::response::Notices;

use self::notices::Notifier;
use self::rewind::Rewind;
use super::Deps;
use super::admission::check_group_names;
use super::commit::Committer;
use super::consumer_slots::ConsumerSlots;
use super::coordinator::{first_key, is_fenced};
use super::kafka::Guarded;
use super::members::{MemberAssignment, Members, has_positions};
use super::position_queries::Resume;
use super::remote_members::Waiter;
use crate::api::action::Action;
use crate::api::event::{ConnectionId, RequestId, requests_of};
use crate::api::reply::Reply;
use crate::api::request::Subscribe;
use crate::api::session::Session;
use crate::auth;
use crate::budget::Charge;
use crate::context::Context;
use crate::metadata::absent_reason;
use crate::native::cursor_read::CursorRead;
use crate::native::positions;
use crate::native::skipped_records::{count_skips_at_start, earliest_positions};
use crate::probe::probe;
use crate::read::Caller;
use crate::runtime::tags::read::{GroupsRead, ReadOutcome, ReadTag};

/// One open stream.
#[derive(Debug)]
struct Stream {
    session: Session,
    topic: Bytes,
    group: GroupName,
    member: Option<MemberName>,
    client: Profile,
    /// Whether ending the stream makes its member leave.
    has_joined: bool,
    window: u32,
    max: u32,
    /// Maximum size of a push body.
    frame_bytes: usize,
    /// Records pushed but not yet acknowledged.
    in_flight: u32,
    /// `None` until the topic exists and the stream has started.
    progress: Option<StreamProgress>,
    /// The topic on which the group's positions were fetched for this stream.
    fetched: Option<TopicId>,
    /// The topic on which the group was found to have no Kafka members.
    admitted: Option<TopicId>,
    state: StreamState,
    /// Present in the state `Reading`, once the stream has started.
    read: Option<Box<CursorRead>>,
    /// The position that filled the last push.
    filled_by: Option<SpanPosition>,
    /// Whether it waits for new records, or for its topic to be created.
    is_waiting: bool,
    /// When `state` last changed.
    since: Instant,
    /// Time of the last push.
    pushed_at: Option<Instant>,
    /// The assignment changed during a read, so the read must be repeated.
    reassigned: bool,
    ack_state: AckState,
    rewind: Rewind,
    /// Present if the client takes notices.
    notifier: Option<Notifier>,
    stops_at_loss: bool,
    _slot: Charge,
}

/// Whether a group member has committed everything that was pushed to it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AckState {
    /// Nothing has been pushed, all of it is known to be committed, or the stream is not a group member.
    Idle,
    /// Waiting for the client to acknowledge this cursor, issued in this generation.
    Awaiting(Bytes, Generation),
    /// Everything was acknowledged in this generation, but the coordinator may have ignored the cursor.
    Acked(Generation),
}

/// A stream's read positions.
#[derive(Debug)]
struct StreamProgress {
    key: GroupKey,
    positions: Vec<SpanPosition>,
    /// The member name and generation to embed in the stream's cursors.
    member: Option<CursorMember>,
    reset_epoch: ResetEpoch,
    /// Whether the last periodic check found that the group was reset after that epoch.
    is_outdated: bool,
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
    fn is_denied(&self, ctx: &Context) -> bool {
        !auth::can_consume(ctx, &self.session, &self.topic, Some(self.group.as_bytes()))
    }

    /// Ends the stream's wait, if any, and returns the read that was waiting.
    fn stop_waiting(&mut self, deps: &mut Deps<'_>, id: RequestId) -> Option<Box<CursorRead>> {
        if !std::mem::take(&mut self.is_waiting) {
            return None;
        }
        deps.reader.cancel(deps.ctx, tag(id));
        self.read.take()
    }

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

#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// Keyed by the request that opened the stream, and therefore sorted by connection.
    streams: SortedMap<RequestId, Stream>,
    /// Index of started streams by consumer group, so that a rebalance need not scan all streams.
    by_group: SortedSet<(GroupKey, RequestId)>,
    /// The streams whose read can go on. They wait here until all new assignments are applied.
    pub(super) due: VecDeque<RequestId>,
}

impl Streams {
    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }

    /// Keeps a connection's streams authorized after it changed its user's password.
    pub(crate) fn renew_session(&mut self, connection: ConnectionId, session: &Session) {
        for id in self.of_connection(connection).collect::<Vec<_>>() {
            self.streams.entry(id).and_modify(|stream| stream.session.revision = session.revision);
        }
    }

    /// The streams of one consumer group.
    pub(crate) fn of_group(&self, key: &GroupKey) -> impl Iterator<Item = StreamInfo> {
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
    fn iter_from(&self, key: GroupKey) -> impl Iterator<Item = &(GroupKey, RequestId)> {
        self.by_group.range((key, RequestId { connection: ConnectionId(0), number: 0 })..)
    }

    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        self.iter_from(first_key(topic)).next().is_some_and(|(key, _)| key.topic == topic)
    }

    fn ids_of(&self, key: &GroupKey) -> impl Iterator<Item = RequestId> {
        self.iter_from(key.clone()).take_while(move |(other, _)| other == key).map(|(_, id)| *id)
    }

    fn of_connection(&self, connection: ConnectionId) -> impl Iterator<Item = RequestId> {
        self.streams.range(requests_of(connection)).map(|(id, _)| *id)
    }

    /// Opens a stream and starts pushing. Returns its topic instead if a read barrier must come first.
    pub(super) fn subscribe(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        session: &Session,
        request: Subscribe,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, Reason> {
        let stream = open_stream(deps.ctx, &mut members.slots, session, request, bytes_max)?;
        deps.ctx.reply(id, Reply::Subscribed);
        // A member needs no read barrier, because its assignment says how fresh the metadata must be.
        let barrier = stream.member.is_none().then(|| stream.topic.clone());
        self.streams.insert(id, stream);
        if barrier.is_none() {
            self.start_stream(deps, members, id);
        }
        Ok(barrier)
    }

    /// Resolves a stream's start positions, if its topic exists, and starts reading.
    pub(super) fn start_stream(&mut self, deps: &mut Deps<'_>, members: &mut Members, id: RequestId) {
        self.settle_local_rivalry(deps, members, id);
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.progress.is_none()) else {
            return;
        };
        stream.stop_waiting(deps, id);
        let Some(topic) = deps.ctx.meta.topic(&stream.topic) else {
            stream.is_waiting = deps.reader.can_wait();
            return match stream.is_waiting {
                true => deps.reader.wait(deps.ctx, stream.topic.clone(), None, None, tag(id)),
                false => self.end_stream(deps, members, id, Reason::Overloaded),
            };
        };
        let key = GroupKey { topic, group: stream.group.clone() };
        if stream.admitted != Some(topic) && deps.ctx.meta.serves_kafka() {
            return members.guard.check(deps.ctx, &key, Guarded::Stream(id, topic));
        }
        if !deps.ctx.meta.holds_positions(topic) && stream.fetched != Some(topic) {
            return members.proxy.positions.wait(deps.ctx, &key, id, Resume::Stream);
        }
        if deps.ctx.positions.is_share_group(&deps.ctx.meta, &key) {
            return self.end_stream(deps, members, id, Reason::WrongGroupKind);
        }
        if stream.notifier.is_some() && !has_positions(deps.ctx, &key) {
            count_skips_at_start(&mut members.fetches.skips, deps.ctx, topic, Some(key.group.clone()));
        }
        if let Some(member) = &stream.member {
            members.local.attach(&key, member, id.connection);
            members.introduce(&key, member, &stream.client);
            stream.has_joined = true;
            match members.join_or_refresh_member(deps.ctx, &key, member) {
                Err(reason) => return self.end_stream(deps, members, id, reason),
                Ok(false) => {
                    return members.proxy.await_assignment(deps.ctx, id, (&key, member), Waiter::Stream);
                }
                Ok(true) => members.begin_member_wait(&key, member, deps.ctx.rt.now),
            }
        }
        self.by_group.insert((key.clone(), id));
        let share =
            stream.member.as_ref().map(|member| members.member_assignment(&deps.ctx.meta, &key, member));
        match assign(deps, stream, key, share.as_ref(), &[], false) {
            Ok(()) => self.continue_stream(deps, members, id),
            Err(reason) => self.end_stream(deps, members, id, reason),
        }
    }

    pub(super) fn on_admitted(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        topic: TopicId,
    ) {
        self.streams.entry(id).and_modify(|stream| stream.admitted = Some(topic));
        self.start_stream(deps, members, id);
    }

    pub(super) fn on_positions_fetched(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        topic: Option<TopicId>,
    ) {
        self.streams.entry(id).and_modify(|stream| stream.fetched = topic);
        self.start_stream(deps, members, id);
    }

    /// Reads as many records as the credit allows. No read or push may be in progress.
    fn continue_stream(&mut self, deps: &mut Deps<'_>, members: &mut Members, id: RequestId) {
        let stream = self.streams.get_mut(&id).expect("the caller has found the stream");
        let count = stream.max.min(stream.window.saturating_sub(stream.in_flight));
        if let (Some(notifier), Some(progress)) = (&mut stream.notifier, &stream.progress) {
            notifier.note_missed_tombstones(deps.ctx, progress.key.topic, &progress.positions);
        }
        let notices = stream.notifier.as_mut().and_then(Notifier::take_unsent);
        if count == 0 && notices.is_none() {
            return stream.set_state(StreamState::Starved, deps.ctx.rt.now);
        }
        stream.set_state(StreamState::Reading, deps.ctx.rt.now);
        stream.reassigned = false;
        let StreamProgress { key, positions, member, reset_epoch, .. } =
            stream.progress.as_ref().expect("it has started");
        let topic = (stream.topic.clone(), key.topic);
        let group = Some(key.group.clone());
        let caller = Caller::new(tag(id), stream.session.client(), stream.frame_bytes);
        let mut read =
            CursorRead::new(topic, group, positions.clone(), deps.ctx.rt.random() as usize, count, caller);
        read.continue_after(stream.filled_by);
        (read.member, read.reset_epoch) = (member.clone(), *reset_epoch);
        read.stops_at_loss = stream.stops_at_loss;
        if let Some(notifier) = &stream.notifier {
            read.enable_notices(notifier.ticket);
        }
        if notices.is_some() {
            return self.push(deps, members, id, read, notices);
        }
        assert!(stream.read.replace(Box::new(read)).is_none(), "a stream has one read at a time");
        self.due.push_back(id);
    }

    /// Continues a stream whose tag has come back from the reader.
    pub(super) fn on_read(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        outcome: ReadOutcome,
    ) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        match outcome {
            ReadOutcome::Readable | ReadOutcome::Admitted => self.due.push_back(id),
            // A rebalance has ended the wait while its outcome was queued.
            ReadOutcome::Woken(_) if !stream.is_waiting => {}
            ReadOutcome::Woken(wake) => {
                let Some(read) = stream.stop_waiting(deps, id) else {
                    return self.start_stream(deps, members, id);
                };
                stream.read.insert(read).rescan(deps.reader.woken_keys(wake));
                self.due.push_back(id);
            }
            ReadOutcome::CutOff => self.end_stream(deps, members, id, Reason::Unavailable),
            _ => unreachable!("a stream does not wait for {outcome:?}"),
        }
    }

    /// Collects records for a due stream and pushes them, or waits if there are none.
    pub(super) fn read(&mut self, deps: &mut Deps<'_>, members: &mut Members, id: RequestId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let Some(read) =
            stream.read.take_if(|read| read.collect(deps, &mut members.fetches.skips).is_ready())
        else {
            return;
        };
        probe!("groups: a stream drops its records after a rebalance", stream.reassigned && !read.is_empty());
        let absent = deps.ctx.meta.resolve(read.topic).err();
        let reason = match read.failed() {
            _ if !read.is_empty() && stream.is_denied(deps.ctx) => Reason::PermissionDenied,
            _ if deps.ctx.have_permissions_expired() => Reason::Unavailable,
            // The assignment changed during the read, so these records may now belong to another member.
            _ if stream.reassigned => return self.continue_stream(deps, members, id),
            _ if read.has_news() => return self.push(deps, members, id, *read, None),
            // The event that ends the stream may still be queued.
            _ if absent == Some(Absent::Gone) => Reason::NoSuchTopic,
            _ if absent == Some(Absent::NotLoaded) => Reason::Unavailable,
            None if stream
                .notifier
                .as_ref()
                .is_some_and(|notifier| notifier.owes_end(deps.writer, &read)) =>
            {
                let notices = Notices { at_end: true, ..Notices::default() };
                return self.push(deps, members, id, *read, Some(notices));
            }
            // Keep waiting if a replica is merely unreachable.
            None | Some(Reason::Unavailable) if deps.reader.can_wait() => {
                stream.is_waiting = true;
                return stream.read.insert(read).wait(deps, None);
            }
            None | Some(Reason::Unavailable) => Reason::Overloaded,
            Some(reason @ (Reason::DataLoss | Reason::PositionBeyondEnd)) => reason,
            Some(reason @ (Reason::ObjectStoreUnavailable | Reason::ObjectUnreadable)) => reason,
            Some(_) => Reason::Storage,
        };
        self.end_stream(deps, members, id, reason);
    }

    /// Reads the next records once the previous push has been written to the socket.
    pub(super) fn on_push_written(&mut self, deps: &mut Deps<'_>, members: &mut Members, id: RequestId) {
        if self.streams.get(&id).is_some_and(|stream| stream.state == StreamState::Pushing) {
            self.continue_stream(deps, members, id);
        }
    }

    /// Closes a stream at the client's request. The end-of-stream message precedes the reply.
    pub(super) fn close_stream(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        number: u64,
    ) -> Result<(), Reason> {
        let stream = RequestId { number, ..id };
        if !self.streams.contains_key(&stream) {
            return Err(Reason::NoSuchStream);
        }
        self.end_stream(deps, members, stream, Reason::StreamClosed);
        deps.ctx.reply(id, Reply::DONE);
        Ok(())
    }

    /// Applies a rebalance to a group's streams. Retained ranges keep their positions, and new ones start at
    /// the committed positions.
    pub(super) fn reassign_streams(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        commits: &mut Committer,
        key: &GroupKey,
    ) {
        for id in self.ids_of(key).collect::<Vec<_>>() {
            let stream = self.streams.get_mut(&id).expect("the index lists open streams");
            let Some(StreamProgress { positions, member: Some(old), reset_epoch, .. }) = &mut stream.progress
            else {
                continue;
            };
            let share = members.member_assignment(&deps.ctx.meta, key, &old.member);
            // A new coordinator does not have its predecessor's fences.
            let is_outdated = *reset_epoch < deps.ctx.meta.oldest_valid_epoch(key);
            let is_reset = is_outdated
                || is_fenced(old.generation, share.standing.reset_after)
                || super::skip::must_restart(deps.ctx, key, positions, reset_epoch);
            if is_reset {
                probe!("groups: a stream restarts after a reset");
                members.local.attach(key, &old.member, id.connection);
            }
            // Keep the progress of a waiting read, which may have skipped records.
            let positions = std::mem::take(positions);
            let parked = stream.stop_waiting(deps, id);
            let kept = parked.as_deref().map_or(&positions[..], CursorRead::positions);
            let kept = if is_reset { &[] } else { kept };
            match (assign(deps, stream, key.clone(), Some(&share), kept, is_reset), stream.state) {
                (Err(reason), _) => self.end_stream(deps, members, id, reason),
                (_, StreamState::Pushing) => {}
                (_, StreamState::Reading) if parked.is_none() => stream.reassigned = true,
                _ => self.continue_stream(deps, members, id),
            }
            self.recommit_stream(deps, members, commits, id);
        }
    }

    /// Ends the streams of a deleted topic.
    pub(super) fn end_streams_of(&mut self, deps: &mut Deps<'_>, members: &mut Members, topic: TopicId) {
        let of_topic = self.iter_from(first_key(topic)).take_while(|(key, _)| key.topic == topic);
        let ids: SortedSet<RequestId> = of_topic.map(|(_, id)| *id).collect();
        for id in ids {
            self.end_stream(deps, members, id, Reason::NoSuchTopic);
        }
    }

    pub(super) fn end_denied_streams(&mut self, deps: &mut Deps<'_>, members: &mut Members) {
        self.end_where(deps, members, Reason::PermissionDenied, Stream::is_denied);
    }

    pub(super) fn end_all_streams(&mut self, deps: &mut Deps<'_>, members: &mut Members) {
        self.end_where(deps, members, Reason::Unavailable, |_, _| true);
    }

    pub(super) fn end_stream(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        reason: Reason,
    ) {
        // The stream may have been closed while waiting for its assignment.
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.note_end(deps.ctx, reason);
            self.drop_stream(deps, members, id);
            deps.ctx.rt.out.push(Action::StreamEnded { stream: id, reason });
        }
    }

    /// Drops a closed connection's streams. Their members leave unless they have other streams or long polls.
    pub(super) fn drop_streams_of(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        connection: ConnectionId,
    ) {
        for id in self.of_connection(connection).collect::<Vec<_>>() {
            self.drop_stream(deps, members, id);
        }
    }

    fn drop_stream(&mut self, deps: &mut Deps<'_>, members: &mut Members, id: RequestId) {
        deps.reader.cancel(deps.ctx, tag(id));
        let stream = self.streams.remove(&id).expect("the caller has found the stream");
        if let Some(progress) = &stream.progress {
            self.by_group.remove(&(progress.key.clone(), id));
        }
        let Stream { progress, topic, member: Some(member), group, has_joined, .. } = stream else { return };
        // A member that is still waiting for its assignment has already joined.
        let Some(topic) =
            progress.as_ref().map(|progress| progress.key.topic).or_else(|| deps.ctx.meta.topic(&topic))
        else {
            return;
        };
        let key = GroupKey { topic, group };
        if progress.is_some() {
            members.end_member_wait(deps.ctx, &key, &member);
        }
        // When this node restarts, the member keeps its ranges while it reconnects to another one.
        if has_joined && !deps.ctx.rt.is_shutting_down() {
            members.leave_unless_waiting(deps.ctx, &key, &member);
        }
    }

    /// Ends the streams that can no longer commit, because their epoch is too old and no new assignment has
    /// restarted them since the previous check.
    pub(super) fn end_outdated_streams(&mut self, deps: &mut Deps<'_>, members: &mut Members) {
        self.end_where(deps, members, Reason::NotOwner, |stream, _| {
            stream.progress.as_ref().is_some_and(|progress| progress.is_outdated)
        });
        for progress in self.streams.values_mut().filter_map(|stream| stream.progress.as_mut()) {
            progress.is_outdated = progress.reset_epoch < deps.ctx.meta.oldest_valid_epoch(&progress.key);
        }
    }

    fn end_where(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        reason: Reason,
        must_end: impl Fn(&Stream, &Context) -> bool,
    ) {
        let ids = self.streams.iter().filter(|(_, stream)| must_end(stream, deps.ctx)).map(|(id, _)| *id);
        for id in ids.collect::<Vec<_>>() {
            self.end_stream(deps, members, id, reason);
        }
    }

    /// Pushes what `read` has found, or else `notices` with its cursor.
    fn push(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        read: CursorRead,
        notices: Option<Notices>,
    ) {
        let filled_by = read.filled_by();
        let Some((mut fetched, positions)) = read.into_fetched() else {
            return self.end_stream(deps, members, id, Reason::InternalError);
        };
        let stream = self.streams.get_mut(&id).expect("the caller has found the stream");
        stream.set_state(StreamState::Pushing, deps.ctx.rt.now);
        let progress = stream.progress.as_mut().expect("it has started");
        progress.positions = positions;
        if let Some(notices) = notices {
            fetched.notices = notices;
        } else {
            stream.in_flight = stream.in_flight.saturating_add(fetched.count);
            stream.pushed_at = Some(deps.ctx.rt.now);
            stream.filled_by = filled_by;
            if let Some(member) = &progress.member {
                stream.ack_state = AckState::Awaiting(fetched.cursor.clone(), member.generation);
                members.record_member_delivery(deps.ctx, &progress.key, &member.member, &progress.positions);
            }
        }
        if let Some(notifier) = &mut stream.notifier {
            notifier.knows_end = fetched.notices.at_end;
        }
        deps.ctx.rt.out.push(Action::Push { stream: id, fetched });
    }
}

fn tag(stream: RequestId) -> ReadTag {
    ReadTag::Groups(GroupsRead::Stream(stream))
}

fn open_stream(
    ctx: &mut Context,
    slots: &mut ConsumerSlots,
    session: &Session,
    Subscribe { consumer, window, max, notices, stops_at_loss, process }: Subscribe,
    bytes_max: usize,
) -> Result<Stream, Reason> {
    let name = consumer.topic.clone().unwrap_or_default();
    let group = check_group_names(
        ctx,
        &name,
        consumer.group.as_deref().ok_or(Reason::InvalidGroup)?,
        consumer.member.as_deref(),
    )?;
    let member = consumer.member.as_ref().map(|member| MemberName::new(member));
    let member = member.transpose().map_err(|_| Reason::InvalidGroup)?;
    let slot = slots.take(&session.user, ctx.rt.now).ok_or(Reason::Overloaded)?;
    if TopicName::new(&name).is_ok_and(|name| ctx.raft.is_cut_off_from(ctx.meta.vnode_for_name(&name))) {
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
        client: super::profile::new(session, process.filter(|_| member.is_some()), ctx.rt.now),
        has_joined: false,
        member,
        window: effective(window, limits::STREAM_WINDOW_DEFAULT, limits::STREAM_WINDOW_MAX),
        max: effective(max, limits::FETCH_RECORDS_DEFAULT, limits::FETCH_RECORDS_MAX),
        frame_bytes: bytes_max.min(ctx.rt.config.frame_bytes_max),
        in_flight: 0,
        progress: None,
        fetched: None,
        admitted: None,
        filled_by: None,
        state: StreamState::Reading,
        read: None,
        is_waiting: false,
        since: ctx.rt.now,
        pushed_at: None,
        reassigned: false,
        ack_state: AckState::Idle,
        rewind: Rewind::default(),
        notifier: notices.then(|| Notifier::new(ctx.rt.now)),
        stops_at_loss,
        _slot: slot,
    })
}

/// Moves a stream to a member's `share`, or to the whole topic. It prefers `kept` to the committed positions.
fn assign(
    deps: &mut Deps<'_>,
    stream: &mut Stream,
    key: GroupKey,
    share: Option<&MemberAssignment>,
    kept: &[SpanPosition],
    is_reset: bool,
) -> Result<(), Reason> {
    let member = share.map(|share| share.cursor.clone());
    let continued = stream.progress.as_ref().filter(|_| !is_reset);
    let is_continued = continued.is_some();
    let reset_epoch = continued
        .map_or_else(|| deps.ctx.positions.committed_epoch(&deps.ctx.meta, &key), |old| old.reset_epoch);
    // This precedes every failure, because ending the stream needs its progress.
    let progress = StreamProgress { key, positions: Vec::new(), member, reset_epoch, is_outdated: false };
    let progress = stream.progress.insert(progress);
    let topic = deps.ctx.meta.resolve(progress.key.topic).map_err(absent_reason)?;
    let all = [topic.full_span()];
    let spans = share.map_or(all.as_slice(), |share| &share.spans);
    let committed = deps.ctx.positions.committed(&deps.ctx.meta, &progress.key);
    if committed.is_none() && !spans.is_empty() {
        return Err(Reason::Unavailable);
    }
    let mut start = committed.unwrap_or_default().to_vec();
    // Finding the earliest positions takes a walk over all expired ranges.
    if stream.notifier.is_some() && positions::is_partial(topic, &start) {
        start = positions::resolve(&start, &earliest_positions(topic), spans);
    }
    progress.positions = positions::resolve_in(topic, kept, &start, spans);
    let Some(notifier) = &mut stream.notifier else { return Ok(()) };
    notifier.ticket = deps.reader.next_ticket();
    if !is_continued {
        let committed_at = deps.ctx.positions.committed_at(&deps.ctx.meta, &progress.key);
        notifier.reading_since = committed_at.unwrap_or(deps.ctx.rt.wall);
    }
    notifier.note_assignment(deps.ctx, topic, share, is_reset)
}

/// Maps invalid topic names to the empty name, which no topic can have.
fn valid_name_or_empty(name: &[u8]) -> &[u8] {
    if TopicName::new(name).is_ok() { name } else { b"" }
}
