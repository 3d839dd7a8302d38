//! Load reports, which a range's primary sends to the leader of the range's vnode.
//!
//! A missing report means that the load is unknown, not that it is zero.

use types::codec::Codec;
use types::{Position, RangeId, limits};

/// The write load on one range.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Load {
    pub range: RangeId,
    /// Records per second.
    pub records: u64,
    /// Record bytes per second.
    pub bytes: u64,
    /// Records without a key, per thousand sampled.
    pub keyless: u16,
    /// Positions of the sampled keys, sorted and with duplicates kept.
    #[codec(len = ..=limits::LOAD_KEYS_MAX)]
    pub keys: Vec<Position>,
}

impl Load {
    fn is_valid(&self) -> bool {
        self.keyless <= 1000 && self.keys.is_sorted()
    }
}
