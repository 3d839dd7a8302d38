//! Takes back the records that a member has read ahead, so that it hands over at its last processed record.
//!
//! A member that loses ranges drops all that its application has not received, and names the position after the
//! last record that it has. The stream goes on from there in the ranges that remain, and the others are released
//! once that cursor is committed.
//!
//! Invariant: the reply precedes every record that is read after the rewind, so the client knows which to drop.

use bytes::Bytes;
use types::cursor::SpanPosition;
use wire::Reason;

use super::{AckState, Stream, StreamProgress, StreamState, Streams, assign};
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::groups::Deps;
use crate::groups::coordinator::is_fenced;
use crate::groups::members::{Members, positions_of};
use crate::metadata::absent_reason;
use crate::native::positions;

#[derive(Debug, Default)]
pub(super) struct Rewind {
    /// The cursor of the last successful acknowledgement that had one.
    committed: Option<Bytes>,
    /// The cursor of the last rewind, until it is committed.
    awaited: Option<Bytes>,
}

impl Stream {
    pub(super) fn note_commit(&mut self, members: &mut Members, cursor: Option<&Bytes>) {
        let Some(cursor) = cursor else { return };
        self.rewind.committed = Some(cursor.clone());
        if self.rewind.awaited.take_if(|awaited| awaited == cursor).is_some()
            && let Some((progress, member)) = self.progress.as_ref().zip(self.member.as_ref())
        {
            members.local.finish_rewind(&progress.key, member);
        }
    }
}

impl Streams {
    pub(crate) fn rewind(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        request: RequestId,
        number: u64,
        token: Option<Bytes>,
    ) -> Result<(), Reason> {
        let id = RequestId { number, ..request };
        let stream = self.streams.get_mut(&id).ok_or(Reason::NoSuchStream)?;
        let Some(StreamProgress { key, member: Some(member), reset_epoch, .. }) = &stream.progress else {
            return Err(Reason::UnexpectedFrame);
        };
        let key = key.clone();
        let member = member.member.clone();
        let meta = &deps.ctx.meta;
        let keyspace = meta.resolve(key.topic).map_err(absent_reason)?.full_span();
        let share = members.member_assignment(meta, &key, &member);
        let mut returned = None;
        if let Some(token) = token {
            let cursor = meta.decode_cursor(&token).map_err(|_| Reason::InvalidCursor)?;
            let generation = cursor.member.ok_or(Reason::InvalidCursor)?.generation;
            if cursor.topic != key.topic || !meta.could_issue_positions(key.topic, &cursor.positions) {
                // The node's own cursors pass, unless their ranges have been removed since.
                return Err(Reason::NotOwner);
            }
            // The client has yet to learn of a reset that came after this cursor.
            let is_void =
                cursor.reset_epoch < *reset_epoch || is_fenced(generation, share.standing.reset_after);
            returned = (!is_void).then_some((token, generation, cursor.positions));
        }
        let kept = returned.as_ref().map_or(&[][..], |(.., positions)| positions);
        let kept = later_of(kept, positions_of(deps.ctx, &key));
        stream.ack_state = match returned {
            None => AckState::Idle,
            Some((token, generation, _)) if stream.rewind.committed.as_ref() == Some(&token) => {
                AckState::Acked(generation)
            }
            Some((token, generation, _)) => AckState::Awaiting(token, generation),
        };
        members.local.record_rewind(&key, &member, keyspace);
        stream.rewind.awaited = None;
        match &stream.ack_state {
            AckState::Awaiting(token, _) => stream.rewind.awaited = Some(token.clone()),
            AckState::Idle | AckState::Acked(_) => members.local.finish_rewind(&key, &member),
        }
        stream.notifier.iter_mut().for_each(|it| (it.knows_end, it.has_rewound) = (false, true));
        deps.ctx.reply(request, Reply::DONE);
        let was_waiting = stream.stop_waiting(deps, id).is_some();
        match (assign(deps, stream, key, Some(&share), &kept, false), stream.state) {
            (Err(reason), _) => self.end_stream(deps, members, id, reason),
            (Ok(()), StreamState::Pushing) => {}
            (Ok(()), StreamState::Reading) if !was_waiting => stream.reassigned = true,
            (Ok(()), _) => self.continue_stream(deps, members, id),
        }
        Ok(())
    }
}

/// `returned`, except where the group has committed more: the member may have lost those keys and regained them.
fn later_of(returned: &[SpanPosition], committed: &[SpanPosition]) -> Vec<SpanPosition> {
    let mut later = Vec::with_capacity(returned.len());
    for own in returned {
        later.extend(positions::resolve(committed, &[], &[own.span]).into_iter().map(|done| {
            let is_ahead = (done.range, done.next) > (own.range, own.next);
            if is_ahead { done } else { SpanPosition { span: done.span, ..*own } }
        }));
    }
    later
}
