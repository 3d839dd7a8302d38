//! What a node reports of share groups.

/// Numbers of offsets, in the share groups of the vnodes that one node leads. All but `locked` count from its startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareStats {
    pub locked: u64,
    /// Granted to fetches, including redeliveries.
    pub acquired: u64,
    pub redelivered: u64,
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    pub renewed: u64,
    /// Their locks have timed out, or their holders' nodes went down.
    pub timed_out: u64,
    /// Their dead letters are durable. One that is repeated counts again.
    pub dead_lettered: u64,
    /// Those of `dead_lettered` whose letters should copy their records, but lack parts of them.
    pub incomplete_letters: u64,
    /// Rejected or out of deliveries, and given up without a dead letter.
    pub discarded: u64,
}
