//! Counts each user's push streams and group members on this node.
//!
//! A member outlives the fetch that made it join, so one connection could otherwise create any number.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, limits};

use crate::api::request::Fetch;
use crate::api::session::Session;
use crate::budget::{Charge, Pool};
use crate::runtime::Runtime;

/// The names of a topic, a group and a member.
type MemberKey = [Box<[u8]>; 3];

#[derive(Debug)]
pub(crate) struct ConsumerSlots {
    pool: Pool,
    /// The expiry, slot and session of each member.
    members: SortedMap<MemberKey, (Instant, Charge, Session)>,
    sweep_at: Instant,
}

impl ConsumerSlots {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { pool: Pool::new(capacity), members: SortedMap::new(), sweep_at: Instant(0) }
    }

    /// Returns `None` if the user has no slot left.
    pub(crate) fn take(&mut self, user: &str, now: Instant) -> Option<Charge> {
        if self.sweep_at <= now {
            self.sweep_at = now.plus(Duration::from_millis(limits::MEMBER_TICK_MS));
            self.members.retain(|_, (expires_at, ..)| *expires_at > now);
        }
        self.pool.account(user).try_take_slot()
    }

    /// Returns `false` if the fetch names a new member and the user has no slot left.
    pub(crate) fn admit_member(&mut self, session: &Session, fetch: &Fetch, rt: &Runtime) -> bool {
        let Fetch { topic: Some(topic), group: Some(group), member: Some(member), .. } = fetch else {
            return true;
        };
        let key =
            [topic, group, member].map(|name| name[..name.len().min(limits::GROUP_NAME_BYTES_MAX)].into());
        let slot =
            self.members.remove(&key).map(|(_, slot, _)| slot).or_else(|| self.take(&session.user, rt.now));
        let Some(slot) = slot else { return false };
        // The longest that a member remains in its group after the start of its last fetch.
        let lifetime = Duration::from_millis(u64::from(limits::FETCH_WAIT_MS_MAX) + limits::MEMBER_TICK_MS)
            + rt.config.settings().group_session_timeout;
        self.members.insert(key, (rt.now.plus(lifetime), slot, session.clone()));
        true
    }

    /// The topic, group and member names of recent fetches, each with the session of the latest one.
    pub(crate) fn members(&self, now: Instant) -> impl Iterator<Item = (&[Box<[u8]>; 3], &Session)> {
        let recent = self.members.iter().filter(move |(_, (expires_at, ..))| *expires_at > now);
        recent.map(|(names, (.., session))| (names, session))
    }

    /// The session of the member's latest fetch.
    pub(crate) fn session_of(&self, names: [&[u8]; 3]) -> Option<&Session> {
        self.members.get(&names.map(Box::from)).map(|(.., session)| session)
    }

    pub(crate) fn remove_member(&mut self, names: &[Box<[u8]>; 3]) {
        self.members.remove(names);
    }
}
