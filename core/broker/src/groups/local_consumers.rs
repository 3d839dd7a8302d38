//! What only a consumer's own node knows: its connection, its client, and the records that it was sent.

use std::time::Duration;

use peer::message::group::{GroupKey, Profile};
use types::collections::{SortedMap, SortedSet};
use types::cursor::SpanPosition;
use types::{KeySpan, MemberName, RangeSeq};

use super::coordinator::Env;
use super::members::spans_of;
use crate::api::event::ConnectionId;
use crate::context::Context;
use crate::native::positions;
use crate::probe::probe;
use crate::runtime::tags::groups::GroupsTimer;

/// How long a member keeps its ranges after it lost its connection, so that it can reconnect to any node.
pub(super) const RECONNECT_GRACE: Duration = Duration::from_secs(2);

type MemberKey = (GroupKey, MemberName);

#[derive(Debug, Default)]
pub(crate) struct LocalConsumers {
    members: SortedMap<MemberKey, LocalMember>,
    by_connection: SortedMap<ConnectionId, SortedSet<MemberKey>>,
    /// The group that each connection last used without a member name.
    unnamed: SortedMap<ConnectionId, GroupKey>,
    /// The connections that have fetched, with or without a group.
    pub(super) fetchers: SortedSet<ConnectionId>,
}

#[derive(Debug)]
struct LocalMember {
    connection: ConnectionId,
    /// The end of the records that the member may be processing.
    delivered: Vec<SpanPosition>,
    /// The same for the records that were sent before a rewind, of which it has dropped some.
    before_rewind: Vec<SpanPosition>,
    profile: Profile,
}

impl LocalConsumers {
    pub(super) fn env<'a>(&'a self, ctx: &'a Context) -> Env<'a> {
        let Context { rt, meta, positions, .. } = ctx;
        Env { now: rt.now, config: &rt.config, meta, positions, local: self }
    }

    /// Records that a member starts again from the committed positions, so it is done with earlier records.
    pub(crate) fn attach(&mut self, key: &GroupKey, member: &MemberName, connection: ConnectionId) {
        let id = (key.clone(), member.clone());
        let profile = self.profile(key, member).cloned().unwrap_or_default();
        self.remove(&id);
        self.by_connection.entry(connection).or_default().insert(id.clone());
        let (delivered, before_rewind) = Default::default();
        self.members.insert(id, LocalMember { connection, delivered, before_rewind, profile });
    }

    pub(super) fn profile(&self, key: &GroupKey, member: &MemberName) -> Option<&Profile> {
        self.members.get(&(key.clone(), member.clone())).map(|local| &local.profile)
    }

    pub(super) fn profile_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Profile> {
        self.members.get_mut(&(key.clone(), member.clone())).map(|local| &mut local.profile)
    }

    /// Records that the member has dropped the records that its application has not received.
    pub(super) fn record_rewind(&mut self, key: &GroupKey, member: &MemberName, keyspace: KeySpan) {
        if let Some(local) = self.members.get_mut(&(key.clone(), member.clone())) {
            let delivered = std::mem::take(&mut local.delivered);
            let is_sent = |at: &&SpanPosition| (at.range.0, at.next.0) > (0, 0);
            let sent: Vec<_> = delivered.iter().filter(is_sent).copied().collect();
            local.before_rewind = positions::resolve(&sent, &local.before_rewind, &[keyspace]);
        }
    }

    /// Records that the member has committed all that it kept at its last rewind.
    pub(super) fn finish_rewind(&mut self, key: &GroupKey, member: &MemberName) {
        if let Some(local) = self.members.get_mut(&(key.clone(), member.clone())) {
            local.before_rewind.clear();
        }
    }

    pub(super) fn remove(&mut self, id: &MemberKey) {
        if let Some(old) = self.members.remove(id)
            && let Some(ids) = self.by_connection.get_mut(&old.connection)
        {
            ids.remove(id);
        }
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &MemberKey> {
        self.members.keys()
    }

    pub(super) fn record_delivery(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        ends: &[SpanPosition],
        keyspace: KeySpan,
    ) {
        if let Some(local) = self.members.get_mut(&(key.clone(), member.clone())) {
            local.delivered = positions::resolve(ends, &local.delivered, &[keyspace]);
        }
    }

    pub(crate) fn attach_unnamed(&mut self, key: GroupKey, connection: ConnectionId) {
        self.unnamed.insert(connection, key);
    }

    pub(super) fn has_unnamed(&self, key: &GroupKey, except: Option<ConnectionId>) -> bool {
        self.unnamed.iter().any(|(connection, used)| used == key && Some(*connection) != except)
    }

    pub(super) fn start_grace_period(&mut self, ctx: &mut Context, connection: ConnectionId) {
        self.unnamed.remove(&connection);
        self.fetchers.remove(&connection);
        if self.by_connection.contains_key(&connection) {
            ctx.rt.after(RECONNECT_GRACE, GroupsTimer::Departure(connection));
        }
    }

    /// Removes and returns the members of a closed connection that have not reconnected to this node.
    pub(super) fn take_departed(&mut self, connection: ConnectionId) -> SortedSet<MemberKey> {
        let departed = self.by_connection.remove(&connection).unwrap_or_default();
        departed.iter().for_each(|id| self.remove(id));
        departed
    }
}

impl Env<'_> {
    /// Whether everything that the member received from outside `kept` is committed.
    pub(super) fn has_released(&self, key: &GroupKey, member: &MemberName, kept: &[RangeSeq]) -> bool {
        let Some(local) = self.local.members.get(&(key.clone(), member.clone())) else { return true };
        let kept = spans_of(self.meta, key.topic, kept);
        let committed = self.positions.committed(self.meta, key).unwrap_or_default();
        let has_released = [&local.delivered, &local.before_rewind].into_iter().all(|ends| {
            let exempt = positions::resolve(ends, &[], &kept);
            ends.iter().all(|&(mut sent)| {
                // The first growth has left range 0 only the start of its span.
                self.meta.narrow(key.topic, std::slice::from_mut(&mut sent));
                if !self.meta.knows_positions(key.topic, &[sent]) {
                    return true;
                }
                // Child ranges have higher numbers than their parents.
                let has_reached = |done: &SpanPosition| (done.range, done.next) >= (sent.range, sent.next);
                positions::resolve(&exempt, committed, &[sent.span]).iter().all(has_reached)
            })
        });
        probe!("groups: a hand-over waits for a commit", !has_released);
        has_released
    }
}
