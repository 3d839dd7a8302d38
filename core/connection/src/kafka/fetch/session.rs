//! Keeps a client's partitions from one fetch to the next: in a fetch session (KIP-227), or else for its next full
//! fetch. The user pays for both from the same pool.
//!
//! The node's table owns the sessions. A fetch takes its session out, and puts it back with the next epoch. So a
//! client that has missed a response cannot continue the session, and starts over with a full fetch.

#![allow(clippy::disallowed_types, reason = "the mutex only hands a session from one connection to the next")]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use interface::api::kafka::fetch::{Reply, Request, SessionReply, SessionRequest, SessionState};
use interface::budget::{Account, Charge};
use kafka::ErrorCode;
use kafka::messages::FetchRequest;

use super::partitions::Partitions;
use super::{Call, TOPIC_ID_VERSION};

pub(super) const NO_SESSION: i32 = 0;
/// The epochs of a full fetch that asks for a session, and of one that does not.
pub(super) const OPENING_EPOCH: i32 = 0;
pub(super) const SESSIONLESS_EPOCH: i32 = -1;
/// This much counts as part of the connection.
const UNCHARGED_BYTES_MAX: usize = 4 * 1024;

/// What one connection keeps.
#[derive(Default)]
pub(super) struct Cache {
    /// The session that it last used, which it need not ask the node for.
    session_id: i32,
    slot: Weak<Slot>,
    /// The partitions of its last fetch outside a session.
    sessionless: Partitions,
    sessionless_memory: Charge,
}

/// Empty during a fetch, and for good if that fetch is abandoned.
#[derive(Default)]
struct Slot(Mutex<Option<Session>>);

struct Session {
    partitions: Partitions,
    next_epoch: i32,
    uses_topic_ids: bool,
    memory: Charge,
}

/// A session that is out of its slot.
pub(super) struct ActiveSession {
    pub(super) id: i32,
    slot: Arc<Slot>,
    session: Session,
}

impl Cache {
    /// Opens a session, and moves `partitions` into it. Returns `None` if the node has no room.
    pub(super) async fn open(&mut self, cx: &Call, partitions: &mut Partitions) -> Option<ActiveSession> {
        let slot = Arc::new(Slot::default());
        let request = SessionRequest::Open { state: SessionState(slot.clone()), bytes: partitions.bytes() };
        self.sessionless_memory.resize(0);
        let SessionReply::Opened { id, memory } = ask(cx, request).await else { return None };
        self.session_id = id;
        self.slot = Arc::downgrade(&slot);
        let session = Session {
            partitions: std::mem::take(partitions),
            next_epoch: OPENING_EPOCH,
            uses_topic_ids: cx.version >= TOPIC_ID_VERSION,
            memory,
        };
        Some(ActiveSession { id, slot, session })
    }

    /// Takes the session that an incremental fetch continues. An error leaves the session as it was.
    pub(super) async fn resume(
        &mut self,
        cx: &Call,
        request: &FetchRequest,
    ) -> Result<ActiveSession, ErrorCode> {
        let id = request.session_id;
        let slot = self.find(cx, id).await.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        let session = slot.take(request.session_epoch, cx.version >= TOPIC_ID_VERSION)?;
        Ok(ActiveSession { id, slot, session })
    }

    async fn find(&mut self, cx: &Call, id: i32) -> Option<Arc<Slot>> {
        if id != self.session_id {
            let SessionReply::Resumed(state) = ask(cx, SessionRequest::Resume(id)).await else { return None };
            let slot = state.0.downcast::<Slot>().ok()?;
            self.session_id = id;
            self.slot = Arc::downgrade(&slot);
        }
        self.slot.upgrade()
    }

    pub(super) fn take_sessionless(&mut self) -> Partitions {
        std::mem::take(&mut self.sessionless)
    }

    /// Without room for `partitions`, the next fetch reads all of its own.
    pub(super) async fn keep_sessionless(&mut self, cx: &Call, partitions: Partitions) {
        let bytes = partitions.bytes().saturating_sub(UNCHARGED_BYTES_MAX);
        let needs_account = bytes > 0 && self.sessionless_memory.account().is_none();
        if needs_account && let SessionReply::Account(memory) = ask(cx, SessionRequest::Account).await {
            self.sessionless_memory = memory;
        }
        if try_resize(&mut self.sessionless_memory, bytes) {
            self.sessionless = partitions;
        } else {
            self.sessionless_memory.resize(0);
        }
    }
}

impl ActiveSession {
    pub(super) fn partitions(&mut self) -> &mut Partitions {
        &mut self.session.partitions
    }

    /// Returns whether the user has room for the partitions that the session has now.
    pub(super) fn try_charge(&mut self) -> bool {
        try_resize(&mut self.session.memory, self.session.partitions.bytes())
    }

    /// Call once the response is encoded.
    pub(super) fn put_back(self) {
        let Self { slot, mut session, .. } = self;
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        *slot.lock() = Some(session);
    }
}

impl Slot {
    fn take(&self, epoch: i32, uses_topic_ids: bool) -> Result<Session, ErrorCode> {
        let mut content = self.lock();
        if let Some(session) = content.as_ref() {
            if session.next_epoch != epoch {
                return Err(ErrorCode::InvalidFetchSessionEpoch);
            }
            if session.uses_topic_ids != uses_topic_ids {
                return Err(ErrorCode::FetchSessionTopicIdError);
            }
        }
        content.take().ok_or(ErrorCode::InvalidFetchSessionEpoch)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Does nothing unless the session is the user's.
pub(super) async fn close(cx: &Call, id: i32) {
    if id != NO_SESSION {
        ask(cx, SessionRequest::Close(id)).await;
    }
}

/// A client can always do without a session, so a failure needs no error of its own.
async fn ask(cx: &Call, request: SessionRequest) -> SessionReply {
    match cx.send(Request::Session(request)).await {
        Ok(Reply::Session(reply)) => reply,
        _ => SessionReply::Absent,
    }
}

pub(in crate::kafka) fn try_resize(memory: &mut Charge, bytes: usize) -> bool {
    let fits = bytes <= memory.amount() + memory.account().map_or(0, Account::room);
    if fits {
        memory.resize(bytes);
    }
    fits
}
