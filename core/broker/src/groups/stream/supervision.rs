//! Ends the streams of members that are silent, blocked, evicted or replaced, and logs them.
//!
//! Only the client knows whether its application finishes records, so it reports that with each heartbeat.

use bytes::Bytes;
use peer::message::group::{Dismissal, GroupKey};
use wire::Reason;

use super::{Stream, Streams};
use crate::api::action::LogEvent;
use crate::api::event::RequestId;
use crate::context::Context;
use crate::groups::Deps;
use crate::groups::members::Members;
use crate::groups::profile::{self, Dismissed};

impl Stream {
    fn log(&self, ctx: &mut Context, reason: Option<Reason>) {
        let Some(member) = &self.member else { return };
        ctx.log(LogEvent::MemberInTrouble {
            topic: String::from_utf8_lossy(&self.topic).into_owned(),
            group: Bytes::copy_from_slice(self.group.as_bytes()),
            member: Bytes::copy_from_slice(member.as_bytes()),
            user: self.client.user.to_string(),
            address: self.client.address.to_string(),
            held_ms: self.client.held_ms,
            reason,
        });
    }

    pub(super) fn note_end(&mut self, ctx: &mut Context, reason: Reason) {
        let is_dismissed =
            matches!(reason, Reason::MemberEvicted | Reason::MemberFenced | Reason::MemberNameTaken);
        // Leaving would remove the process that has the name now.
        self.has_joined &= !is_dismissed;
        if is_dismissed || reason == Reason::ProcessingTimeout {
            self.log(ctx, Some(reason));
        }
    }

    fn is_of(&self, topic: &[u8], Dismissed { key, member, process, .. }: &Dismissed) -> bool {
        self.client.process == *process
            && self.member.as_ref() == Some(member)
            && self.group == key.group
            && self.topic == topic
    }
}

impl Streams {
    /// Takes a member's report of how long it has held records without finishing one.
    pub(crate) fn note_progress(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        held_ms: u32,
    ) -> Result<(), Reason> {
        let stream = self.streams.get_mut(&id);
        let Some(stream) = stream.filter(|it| it.client.process.is_some() && it.client.held_ms != held_ms)
        else {
            return Ok(());
        };
        let was_blocked = profile::is_blocked(&stream.client);
        stream.client.held_ms = held_ms;
        if let Some((progress, member)) = stream.progress.as_ref().zip(stream.member.as_ref())
            && let Some(known) = members.local.profile_mut(&progress.key, member)
        {
            known.held_ms = held_ms;
        }
        if held_ms >= stream.client.processing_timeout_ms {
            self.end_stream(deps, members, id, Reason::ProcessingTimeout);
            return Err(Reason::ProcessingTimeout);
        }
        if !was_blocked && profile::is_blocked(&stream.client) {
            stream.log(deps.ctx, None);
        }
        Ok(())
    }

    /// Ends the streams of members that have gone silent, or that hold up a hand-over.
    pub(crate) fn end_silent_streams(&mut self, deps: &mut Deps<'_>, members: &mut Members) {
        let mut ended = Vec::new();
        for (id, stream) in self.streams.iter().filter(|(_, stream)| stream.member.is_some()) {
            let Some(notifier) = &stream.notifier else { continue };
            if deps.ctx.rt.now.since(notifier.heard_at) > deps.ctx.rt.config.settings().group_session_timeout
            {
                stream.log(deps.ctx, Some(Reason::Timeout));
                ended.push((*id, Reason::NotOwner));
            } else if notifier.is_overdue(deps.ctx, profile::extra_time(&stream.client)) {
                let is_blocked = profile::is_blocked(&stream.client);
                ended.push((*id, if is_blocked { Reason::ProcessingTimeout } else { Reason::NotOwner }));
            }
        }
        ended.into_iter().for_each(|(id, reason)| self.end_stream(deps, members, id, reason));
    }

    /// Ends the streams of a dismissed client on the topic called `topic`.
    pub(crate) fn dismiss(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        topic: &[u8],
        who: &Dismissed,
    ) {
        // A client that does not name its process would not know the other reasons.
        let reason = who.process.map_or(Reason::NotOwner, |_| profile::reason(who.cause));
        self.end_where(deps, members, reason, |stream, _| stream.is_of(topic, who));
    }

    /// If another process on this node has the member name of a stream that is starting, ends the streams of
    /// one of the two. The coordinator learns of only one process per name and node.
    pub(super) fn settle_local_rivalry(&mut self, deps: &mut Deps<'_>, members: &mut Members, id: RequestId) {
        let Some(stream) = self.streams.get(&id).filter(|stream| stream.progress.is_none()) else { return };
        let Some((topic, member)) = deps.ctx.meta.topic(&stream.topic).zip(stream.member.clone()) else {
            return;
        };
        let key = GroupKey { topic, group: stream.group.clone() };
        let name = stream.topic.clone();
        let Some(known) = members.local.profile(&key, &member) else { return };
        let rival = Dismissed { key, member, process: known.process, cause: Dismissal::Fenced };
        match profile::replaces(&stream.client, known) {
            Ok(true) => self.dismiss(deps, members, &name, &rival),
            Err(cause) if self.streams.values().any(|other| other.is_of(&name, &rival)) => {
                self.end_stream(deps, members, id, profile::reason(cause));
            }
            Ok(false) | Err(_) => {}
        }
    }
}
