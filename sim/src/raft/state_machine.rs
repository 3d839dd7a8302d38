//! The state machine that simulated Raft groups replicate.

use bytes::{BufMut, Bytes, BytesMut};

use super::checker::CommandId;

/// A count and an order-sensitive hash of the applied commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateMachine {
    /// Commands applied.
    pub(crate) count: u64,
    digest: u64,
}

impl StateMachine {
    pub(crate) fn apply(&mut self, command: CommandId) {
        self.count += 1;
        let mixed = (self.digest ^ command.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.digest = mixed.rotate_left(23);
    }

    /// Adds variable padding, so that snapshots need different numbers of chunks.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.count);
        bytes.put_u64(self.digest);
        bytes.put_bytes(0, (self.digest % 700) as usize);
        bytes.to_vec()
    }

    pub(crate) fn decode(state: &Bytes) -> Self {
        let word =
            |at: usize| state.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
        Self { count: word(0).unwrap_or_default(), digest: word(8).unwrap_or_default() }
    }
}
