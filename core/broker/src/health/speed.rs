//! Decides whether this node's disks are so much slower than those of its peers that it should not lead.
//!
//! A slow node stays a voter and a follower, so the verdict never costs a replica or a quorum. It rests on the
//! driver's test writes, which wait in no queue of the broker and continue after the work has moved away.
//!
//! At most one peer may be similarly slow, because load slows all replicas of a segment, and would follow the work.

use std::time::Duration;

use peer::message::DiskSpeed;

use super::TICK;

/// Faster fsyncs are not worth a handover.
pub(super) const SLOW_MS: u32 = 200;
/// A peer is much faster if its fsyncs take at most this fraction of the time.
const FACTOR: u32 = 4;
/// Load slows down all replicas of a segment, and would follow the work to other nodes.
const SLOW_NODES_MAX: usize = 2;
const TICKS_PER_SECOND: u32 = (1000 / TICK.as_millis()) as u32;
/// Longer than the peers take to report that they have slowed down too.
const SLOW_TICKS: u32 = 5 * TICKS_PER_SECOND;
/// How long the node must be fast before it leads again. Each relapse doubles that.
const RECOVERY_TICKS: u32 = 10 * TICKS_PER_SECOND;
/// Limits the doubling. A node that stays fast for twice as long starts afresh.
const RECOVERY_TICKS_MAX: u32 = 32 * RECOVERY_TICKS;

#[derive(Debug, Default)]
pub(super) struct Speed {
    /// The duration of each volume's test write, once the driver has reported it.
    fsync_ms: Option<[u32; 2]>,
    /// The slower volume and its time, in the latest tick in which that was slow.
    worst: (usize, u32),
    /// Evidence, in ticks, that fsyncs are slow, and that they are slower than elsewhere.
    slow_ticks: u32,
    outlier_ticks: u32,
    /// Ticks since the disk last counted as an outlier.
    normal_ticks: u32,
    recovery_ticks: u32,
    is_slow: bool,
    is_shared: bool,
}

impl Speed {
    pub(super) fn on_timed(&mut self, times: [Duration; 2]) {
        self.fsync_ms = Some(times.map(|time| u32::try_from(time.as_millis()).unwrap_or(u32::MAX)));
    }

    pub(super) fn report(&self) -> Option<DiskSpeed> {
        self.fsync_ms.map(|[log, raft]| DiskSpeed { fsync_ms: log.max(raft), is_slow: self.is_slow })
    }

    /// Compares this node with the reports of the `peers` that are in service.
    pub(super) fn tick(&mut self, peers: &[Option<DiskSpeed>]) {
        let Some([log, raft]) = self.fsync_ms else { return };
        let own = log.max(raft);
        let is_long = own >= if self.is_slow { SLOW_MS / 2 } else { SLOW_MS };
        let is_fast = |peer: &&DiskSpeed| peer.fsync_ms <= own / FACTOR;
        let fast = peers.iter().flatten().filter(is_fast).count();
        let slow = 1 + peers.iter().flatten().count() - fast;
        // A peer without a report may be as slow, and would then hand the work straight back.
        let is_outlier = is_long && slow <= SLOW_NODES_MAX && fast > slow && !peers.contains(&None);
        self.is_shared = is_long && slow > fast.max(1);
        if is_long {
            self.worst = (usize::from(raft > log), own);
        }
        for (ticks, holds) in [(&mut self.slow_ticks, is_long), (&mut self.outlier_ticks, is_outlier)] {
            *ticks = if holds { SLOW_TICKS.min(*ticks + 1) } else { ticks.saturating_sub(2) };
        }
        // One slow test write does not restart the recovery.
        let counts = is_outlier && self.outlier_ticks >= SLOW_TICKS / 2;
        self.normal_ticks = if counts { 0 } else { self.normal_ticks.saturating_add(1) };
        if self.is_slow {
            self.is_slow = self.normal_ticks < self.recovery_ticks;
        } else if self.outlier_ticks == SLOW_TICKS {
            self.is_slow = true;
            self.recovery_ticks = (2 * self.recovery_ticks).clamp(RECOVERY_TICKS, RECOVERY_TICKS_MAX);
        } else if self.normal_ticks >= 2 * RECOVERY_TICKS_MAX {
            self.recovery_ticks = 0;
        }
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Whether the latest fsync time can change a peer's verdict on itself.
    pub(super) fn matters_to_peers(&self) -> bool {
        self.report().is_some_and(|report| report.fsync_ms > SLOW_MS / FACTOR)
    }

    /// Whether fsyncs are slow on this node and on most others.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// The slower volume's index and its fsync time in milliseconds, if that has been slow for a while.
    pub(super) fn lasting(&self) -> Option<(usize, u32)> {
        (self.is_slow || self.slow_ticks == SLOW_TICKS).then_some(self.worst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until the verdict changes, within ten minutes.
    fn changes_after(speed: &mut Speed, own: impl Fn(u32) -> u64, peers: &[Option<u32>]) -> Option<u32> {
        let report = |fsync_ms| DiskSpeed { fsync_ms, is_slow: false };
        let peers = Vec::from_iter(peers.iter().map(|ms| ms.map(report)));
        let before = speed.is_slow();
        (1..600 * TICKS_PER_SECOND).map(|tick| tick / TICKS_PER_SECOND).find(|second| {
            speed.on_timed([Duration::ZERO, Duration::from_millis(own(*second))]);
            speed.tick(&peers);
            speed.is_slow() != before
        })
    }

    #[test]
    fn only_a_lasting_outlier_is_slow() {
        let fast = Some(2);
        let slow = Some(600);
        let after = |own, peers: &[_]| changes_after(&mut Speed::default(), |_| own, peers);
        assert_eq!(after(1000, &[fast, fast]), Some(5));
        assert_eq!(after(1000, &[slow, fast, fast, fast]), Some(5));
        assert_eq!(after(9000, &[slow, slow]), Some(5));
        assert_eq!(after(150, &[fast, fast]), None);
        let busy_replicas = [slow, slow, fast, fast, fast, fast];
        for peers in [&[][..], &[fast], &[slow, slow], &[slow, fast], &[fast, fast, None], &busy_replicas] {
            assert_eq!(after(1000, peers), None, "{peers:?}");
        }
        let bursts = |second| if second % 8 < 4 { 3000 } else { 1 };
        assert_eq!(changes_after(&mut Speed::default(), bursts, &[fast, fast]), None);
    }

    #[test]
    fn each_relapse_doubles_the_recovery() {
        let mut speed = Speed::default();
        let peers = [Some(2); 2];
        for seconds in [10, 20, 40, 80, 160, 320, 320] {
            assert_eq!(changes_after(&mut speed, |_| 200, &peers), Some(5));
            assert_eq!(changes_after(&mut speed, |_| 150, &peers), None);
            assert_eq!(changes_after(&mut speed, |_| 1, &peers), Some(seconds));
        }
    }
}
