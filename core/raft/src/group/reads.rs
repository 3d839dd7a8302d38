//! Linearizable reads with Raft's ReadIndex protocol.
//!
//! A read is served once a quorum has confirmed the leadership after the read arrived, and everything
//! committed at that point is applied. One heartbeat round confirms all waiting reads, and later reads join
//! the next round. Correctness does not depend on clocks.

use std::collections::VecDeque;

use types::{RaftIndex, limits};

use super::Group;
use crate::engine::StateRole;
use crate::event::{Action, ReadId, Refusal};

/// Pending reads, by stage.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Number of the latest round since this member started.
    rounds: u64,
    /// Reads waiting for the next round.
    waiting: Vec<ReadId>,
    /// Reads in the current round.
    in_flight: Vec<ReadId>,
    /// Confirmed reads, waiting for their index to be applied. Indexes do not decrease.
    confirmed: VecDeque<(RaftIndex, Vec<ReadId>)>,
    count: usize,
}

impl Reads {
    /// A quorum has confirmed a round.
    pub(super) fn on_confirmed(&mut self, context: &[u8], index: RaftIndex) {
        if context == self.rounds.to_be_bytes() && !self.in_flight.is_empty() {
            self.confirmed.push_back((index, std::mem::take(&mut self.in_flight)));
        }
    }

    /// Releases the confirmed reads whose index is at most `applied`.
    pub(super) fn release(&mut self, applied: RaftIndex, out: &mut Vec<Action>) {
        while self.confirmed.front().is_some_and(|(index, _)| *index <= applied) {
            let (_, ids) = self.confirmed.pop_front().expect("checked above");
            self.count -= ids.len();
            out.extend(ids.into_iter().map(|id| Action::ReadReady { id }));
        }
    }

    /// Refuses all pending reads.
    pub(super) fn refuse(&mut self, reason: Refusal, out: &mut Vec<Action>) {
        let confirmed = std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, ids)| ids);
        let ids = confirmed.chain(self.in_flight.drain(..)).chain(self.waiting.drain(..));
        out.extend(ids.map(|id| Action::ReadRefused { id, reason }));
        self.count = 0;
    }
}

impl Group {
    pub(super) fn read(&mut self, id: ReadId, out: &mut Vec<Action>) {
        let refusal = match self.refusal() {
            None if self.reads.count >= limits::RAFT_READS_MAX => Some(Refusal::Busy),
            refusal => refusal,
        };
        if let Some(reason) = refusal {
            return out.push(Action::ReadRefused { id, reason });
        }
        self.reads.count += 1;
        self.reads.waiting.push(id);
        self.drive(out);
    }

    /// Starts a round if reads are waiting and none is in flight. Returns whether it did.
    ///
    /// Reads wait until the leader has committed an entry in its term, because only then does it know the
    /// commit index.
    pub(super) fn start_read_round(&mut self) -> bool {
        let can_serve =
            self.engine.raft.state == StateRole::Leader && self.engine.raft.commit_to_current_term();
        let reads = &mut self.reads;
        if !can_serve || reads.waiting.is_empty() || !reads.in_flight.is_empty() {
            return false;
        }
        reads.rounds += 1;
        std::mem::swap(&mut reads.waiting, &mut reads.in_flight);
        let context = reads.rounds.to_be_bytes();
        self.engine.read_index(context.to_vec());
        true
    }
}
