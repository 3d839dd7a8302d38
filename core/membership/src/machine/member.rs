//! Per-member state kept outside the engine.

use types::Instant;

use crate::engine::Identity;
use crate::event::Status;

/// An entry of the member table.
#[derive(Clone, Debug)]
pub(super) struct MemberEntry {
    pub(super) identity: Identity,
    /// Suspicions refuted within this incarnation. This is what foca and the SWIM paper call the incarnation
    /// number.
    pub(super) refutations: u16,
    pub(super) status: Status,
    /// When `identity` last changed.
    pub(super) since: Instant,
    /// When a suspect is declared dead, or a dead member is forgotten.
    pub(super) deadline: Option<Instant>,
    /// When to contact a suspect next.
    pub(super) next_probe_at: Option<Instant>,
    /// Whether the node was removed from the cluster.
    pub(super) is_removed: bool,
    pub(super) window: ReplayWindow,
}

impl MemberEntry {
    pub(super) fn new(identity: Identity, now: Instant) -> Self {
        Self {
            identity,
            refutations: 0,
            status: Status::Alive,
            since: now,
            deadline: None,
            next_probe_at: None,
            is_removed: false,
            window: ReplayWindow::default(),
        }
    }
}

/// A sliding window over one sender's sequence numbers, for replay protection.
///
/// A packet more than 1024 numbers old is rejected, as if it had been lost.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplayWindow {
    /// The sender's latest incarnation.
    incarnation: u64,
    /// The highest sequence number seen plus one, or 0 if there is none.
    next: u64,
    seen: [u64; 16],
}

impl ReplayWindow {
    const BITS: u64 = 64 * 16;

    /// Records a packet and returns whether it is new.
    pub(super) fn accept(&mut self, incarnation: u64, sequence: u64) -> bool {
        if incarnation < self.incarnation {
            return false;
        }
        // Sequence numbers continue across the incarnations of one process and restart with a new process. A
        // higher incarnation with a lower number therefore means a restart.
        if incarnation > self.incarnation && sequence < self.next {
            *self = Self::default();
        }
        self.incarnation = incarnation;
        if sequence >= self.next {
            let from = self.next.max(sequence.saturating_sub(Self::BITS - 1));
            for number in from..=sequence {
                self.set(number, false);
            }
            self.next = sequence.saturating_add(1);
        } else if self.next - sequence > Self::BITS || self.is_set(sequence) {
            return false;
        }
        self.set(sequence, true);
        true
    }

    fn set(&mut self, number: u64, value: bool) {
        let (word, bit) = Self::bit_position(number);
        if value {
            self.seen[word] |= bit;
        } else {
            self.seen[word] &= !bit;
        }
    }

    fn is_set(&self, number: u64) -> bool {
        let (word, bit) = Self::bit_position(number);
        self.seen[word] & bit != 0
    }

    fn bit_position(number: u64) -> (usize, u64) {
        let at = number % Self::BITS;
        (usize::try_from(at / 64).expect("the word index is below 16"), 1 << (at % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sequence_is_accepted_once_in_any_order() {
        let mut window = ReplayWindow::default();
        for sequence in [5, 3, 900, 4, 899, 2000] {
            assert!(window.accept(1, sequence), "{sequence}");
            assert!(!window.accept(1, sequence), "{sequence}");
        }
        assert!(!window.accept(1, 3), "older than the window");
        assert!(window.accept(1, 1500) && !window.accept(1, 1500));
        assert!(window.accept(1, 1 << 40) && !window.accept(1, 2000));
    }

    #[test]
    fn restart_resets_the_window_and_older_incarnations_are_rejected() {
        let mut window = ReplayWindow::default();
        assert!(window.accept(1, 100) && window.accept(2, 101), "renewed");
        assert!(window.accept(9, 0) && window.accept(9, 101), "restarted");
        assert!(!window.accept(2, 102) && !window.accept(9, 0));
    }
}
