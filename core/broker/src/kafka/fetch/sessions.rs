//! The node's table of fetch sessions (KIP-227): who may use each, and which must make room.
//!
//! Only connections look inside a session. They hold it weakly, so removing it from this table ends it. Its client
//! then sends a full fetch, and loses nothing.
//!
//! - Only the user who opened a session can use or close it, and only with the same credentials.
//! - A connection has one session. That outlives the connection, because the protocol does not tie the two.
//! - A new session never displaces one that is in use. Two clients would otherwise take turns at evicting each other.

use std::sync::Arc;
use std::time::Duration;

use types::Instant;
use types::collections::{SortedMap, SortedSet};
use types::settings::FETCH_SESSIONS;

use crate::api::event::ConnectionId;
use crate::api::kafka::fetch::{SessionReply, SessionRequest, SessionState, SessionStats};
use crate::api::session::Session;
use crate::budget::{Pool, has_slot};
use crate::context::Context;
use crate::metadata::Catalog;

/// After this time without a fetch, a session counts as unused.
const UNUSED_AFTER: Duration = Duration::from_secs(120);
/// A busy session changes its place in the eviction order only this often.
const TOUCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Sessions {
    entries: SortedMap<i32, Entry>,
    by_connection: SortedMap<ConnectionId, i32>,
    eviction_order: SortedSet<Rank>,
    /// The number of sessions of each user who has any.
    counts: SortedMap<Arc<str>, usize>,
    memory: Pool,
    evicted: u64,
    declined: u64,
}

#[derive(Debug)]
struct Entry {
    user: Arc<str>,
    revision: u64,
    state: SessionState,
    connection: Option<ConnectionId>,
    used_at: Instant,
}

/// Sessions without a connection go first, and then the least recently used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_connected: bool,
    used_at: Instant,
    id: i32,
}

impl Sessions {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            entries: SortedMap::new(),
            by_connection: SortedMap::new(),
            eviction_order: SortedSet::new(),
            counts: SortedMap::new(),
            memory: Pool::new(bytes_max),
            evicted: 0,
            declined: 0,
        }
    }

    pub(super) fn on_request(
        &mut self,
        ctx: &mut Context,
        connection: ConnectionId,
        login: &Session,
        request: SessionRequest,
    ) -> SessionReply {
        match request {
            SessionRequest::Open { state, bytes } => {
                self.remove_of(connection);
                let entry = Entry {
                    user: login.user.clone(),
                    revision: login.revision,
                    state,
                    connection: Some(connection),
                    used_at: ctx.rt.now,
                };
                self.open(ctx, entry, bytes)
            }
            SessionRequest::Resume(id) => {
                let Some(entry) = self.remove_own(id, login) else { return SessionReply::Absent };
                self.remove_of(connection);
                let state = entry.state.clone();
                self.insert(id, Entry { connection: Some(connection), used_at: ctx.rt.now, ..entry });
                SessionReply::Resumed(state)
            }
            SessionRequest::Close(id) => {
                self.remove_own(id, login);
                SessionReply::Absent
            }
            SessionRequest::Account => SessionReply::Account(self.memory.account(&login.user).take(0)),
        }
    }

    fn open(&mut self, ctx: &mut Context, entry: Entry, bytes: usize) -> SessionReply {
        let account = self.memory.account(&entry.user);
        let slots = slots(&ctx.meta);
        let could_fit = bytes <= account.capacity() / 2;
        while bytes > account.room() || !has_slot(slots, self.entries.len(), || self.count_of(&entry.user)) {
            match self.eviction_order.first().copied() {
                Some(first) if could_fit && (!first.is_connected || first.is_unused(ctx.rt.now)) => {
                    self.evict(first.id);
                }
                _ => {
                    self.declined += 1;
                    return SessionReply::Absent;
                }
            }
        }
        // A counter would repeat its ids after a restart, while clients still have them.
        let id = loop {
            let id = ctx.rt.random() as i32 & i32::MAX;
            if id != 0 && !self.entries.contains_key(&id) {
                break id;
            }
        };
        self.insert(id, entry);
        SessionReply::Opened { id, memory: account.take(bytes) }
    }

    /// Notes a use of the connection's session. Also drops abandoned sessions, and those over a lowered limit.
    pub(super) fn on_fetch(&mut self, ctx: &Context, connection: ConnectionId) {
        let now = ctx.rt.now;
        if let Some(id) = self.by_connection.get(&connection).copied()
            && now.since(self.entries[&id].used_at) >= TOUCH_INTERVAL
            && let Some(entry) = self.remove(id)
        {
            self.insert(id, Entry { used_at: now, ..entry });
        }
        while let Some(first) = self.eviction_order.first().copied() {
            let is_abandoned = !first.is_connected && first.is_unused(now);
            if !is_abandoned && self.entries.len() <= slots(&ctx.meta) {
                break;
            }
            self.evict(first.id);
        }
    }

    pub(super) fn on_disconnected(&mut self, connection: ConnectionId) {
        if let Some(id) = self.by_connection.get(&connection).copied()
            && let Some(entry) = self.remove(id)
        {
            self.insert(id, Entry { connection: None, ..entry });
        }
    }

    pub(super) fn stats(&self) -> SessionStats {
        SessionStats {
            count: self.entries.len(),
            memory: self.memory.usage(),
            evicted: self.evicted,
            declined: self.declined,
        }
    }

    fn count_of(&self, user: &str) -> usize {
        self.counts.get(user).copied().unwrap_or(0)
    }

    fn evict(&mut self, id: i32) {
        self.remove(id);
        self.evicted += 1;
    }

    fn remove_of(&mut self, connection: ConnectionId) {
        if let Some(id) = self.by_connection.get(&connection).copied() {
            self.remove(id);
        }
    }

    fn remove_own(&mut self, id: i32, login: &Session) -> Option<Entry> {
        let entry = self.entries.get(&id)?;
        let is_own = entry.user == login.user && entry.revision == login.revision;
        if is_own { self.remove(id) } else { None }
    }

    fn insert(&mut self, id: i32, entry: Entry) {
        if let Some(connection) = entry.connection {
            let other = self.by_connection.insert(connection, id);
            assert!(other.is_none(), "a connection has one session");
        }
        self.eviction_order.insert(entry.rank(id));
        *self.counts.entry(entry.user.clone()).or_default() += 1;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: i32) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        if let Some(connection) = entry.connection {
            self.by_connection.remove(&connection);
        }
        self.eviction_order.remove(&entry.rank(id));
        let count = self.counts.get_mut(&entry.user).expect("every session is counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&entry.user);
        }
        Some(entry)
    }
}

impl Entry {
    fn rank(&self, id: i32) -> Rank {
        Rank { is_connected: self.connection.is_some(), used_at: self.used_at, id }
    }
}

impl Rank {
    fn is_unused(self, now: Instant) -> bool {
        now.since(self.used_at) >= UNUSED_AFTER
    }
}

fn slots(meta: &Catalog) -> usize {
    meta.defaults().number(FETCH_SESSIONS).unwrap_or(0) as usize
}
