//! The queue of in-flight storage writes, and the messages that must wait for each.

use std::collections::VecDeque;

use crate::event::{Action, Entry, HardState, Persist, PersistId, Snapshot};

#[derive(Debug)]
pub(super) struct PersistQueue {
    next_id: u64,
    pending: VecDeque<PendingPersist>,
    /// The latest durable hard state.
    durable: HardState,
}

#[derive(Debug)]
pub(super) struct PendingPersist {
    pub(super) id: PersistId,
    hard_state: HardState,
    /// The number of the raft-rs `Ready` for this write, or of a later one that needs no write. 0 if there is
    /// none.
    pub(super) ready_number: u64,
    pub(super) is_snapshot: bool,
    /// Messages to send once the write is durable.
    pub(super) sends: Vec<Action>,
}

impl PersistQueue {
    pub(super) fn new(durable: HardState) -> Self {
        Self { next_id: 0, pending: VecDeque::new(), durable }
    }

    pub(super) fn durable(&self) -> HardState {
        self.durable
    }

    /// The hard state once all in-flight writes are durable.
    pub(super) fn submitted(&self) -> HardState {
        self.pending.back().map_or(self.durable, |last| last.hard_state)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Submits a change to storage.
    pub(super) fn submit(
        &mut self,
        hard_state: HardState,
        snapshot: Option<Snapshot>,
        entries: Vec<Entry>,
        ready_number: u64,
        out: &mut Vec<Action>,
    ) {
        let id = PersistId(self.next_id);
        self.next_id += 1;
        let is_snapshot = snapshot.is_some();
        self.pending.push_back(PendingPersist {
            id,
            hard_state,
            ready_number,
            is_snapshot,
            sends: Vec::new(),
        });
        out.push(Action::Persist(Persist { id, hard_state, snapshot, entries }));
    }

    /// Attaches a `Ready` that needs no write to the last in-flight one. Returns `true` if there is none, so
    /// that the `Ready` is already complete.
    pub(super) fn attach_ready(&mut self, ready_number: u64) -> bool {
        match self.pending.back_mut() {
            None => true,
            Some(last) => {
                last.ready_number = ready_number;
                false
            }
        }
    }

    /// Sends a message once all in-flight writes are durable.
    pub(super) fn send_after(&mut self, send: Action, out: &mut Vec<Action>) {
        match self.pending.back_mut() {
            None => out.push(send),
            Some(last) => last.sends.push(send),
        }
    }

    /// Marks the oldest write as durable and returns it.
    pub(super) fn complete(&mut self, id: PersistId) -> PendingPersist {
        let persist = self.pending.pop_front().expect("only submitted writes complete");
        assert_eq!(id, persist.id, "writes complete in submission order");
        self.durable = persist.hard_state;
        persist
    }

    /// Discards all in-flight writes and their messages when the member stops.
    pub(super) fn clear(&mut self) {
        self.pending.clear();
    }
}
