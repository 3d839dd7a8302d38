//! The unreadable records that an operator can give up.

use crate::codec::Codec;

/// What to give up of a topic, so that nothing waits for it any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum AcceptedLoss {
    /// Withdraws what was accepted before. What has been removed since then stays removed.
    Nothing = 0,
    /// The missing or corrupt objects that were uploaded up to this backup round.
    Objects { round: u64 } = 1,
    /// The lost batches of one segment, which compaction may then remove. `explain` shows its token.
    Batches { token: u32 } = 2,
}
