//! Chooses the test of each connection's network path, and when to test the established ones again.
//!
//! A fault of one node's network affects all its links, but shows first on the busiest. Unless the others are
//! tested at once, the node stays half connected: it keeps its ranges, and some nodes cannot reach them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use peer::{Error, PathTest, PeerIdentity};
use tokio::sync::watch;
use types::collections::SortedMap;
use types::{Incarnation, Instant, NodeId};

use super::{CloseCause, Shared};

/// How long a count of retransmissions is reused. Much less than the time that TCP waits before one.
const COUNT_AGE_MAX: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Paths {
    /// The process of each registered node whose connection has broken before.
    broken: Mutex<SortedMap<NodeId, Incarnation>>,
    /// A connection has broken since a path was last refused.
    has_new_break: AtomicBool,
    /// The last result of [`retransmissions`](Self::retransmissions), and its time.
    last_count: Mutex<Option<(Instant, Option<u64>)>>,
    /// Each value asks all connections for a test.
    pub(super) retests: watch::Sender<PathTest>,
}

impl Paths {
    pub(super) fn new() -> Self {
        Self {
            broken: Mutex::default(),
            has_new_break: AtomicBool::new(false),
            last_count: Mutex::default(),
            retests: watch::Sender::new(PathTest::SIZE),
        }
    }

    /// How often TCP has waited for a lost packet in this network namespace. `None` except on Linux.
    pub(super) fn retransmissions(&self, now: Instant) -> Option<u64> {
        let mut last = self.last_count.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, count)) = last.filter(|(at, _)| now.since(*at) < COUNT_AGE_MAX) {
            return count;
        }
        let count = parse_retransmissions(&std::fs::read_to_string("/proc/net/netstat").unwrap_or_default());
        *last = Some((now, count));
        count
    }

    /// Handles a new connection that failed its test. A saturated link can look lossy, so the attempts over
    /// one bad link must not test the others again and again. A bad relayed path points to one of the ends.
    pub(super) fn on_refused(&self, is_relayed: bool) {
        if self.has_new_break.swap(false, Ordering::Relaxed) || is_relayed {
            self.retests.send_replace(PathTest::HEAVY_LOSS);
        }
    }
}

impl Shared {
    pub(super) fn path_test(&self, peer: &PeerIdentity, is_relayed: bool) -> PathTest {
        let others = self.members().into_iter().filter(|node| *node != peer.node);
        let others: Vec<bool> = others.map(|node| self.table.is_connected(node)).collect();
        let broken = self.paths.broken.lock().unwrap_or_else(PoisonError::into_inner);
        PathTest::for_connection(broken.get(&peer.node) == Some(&peer.incarnation), is_relayed, &others)
    }

    /// Handles the end of a connection that was in use.
    pub(super) fn on_path_closed(&self, node: NodeId, incarnation: Incarnation, cause: &CloseCause) {
        if matches!(
            cause,
            CloseCause::Transport(_) | CloseCause::Protocol(Error::IdleTimeout | Error::BadPath)
        ) {
            let members = self.members();
            let mut broken = self.paths.broken.lock().unwrap_or_else(PoisonError::into_inner);
            broken.insert(node, incarnation);
            broken.retain(|node, _| members.contains(node));
            self.paths.has_new_break.store(true, Ordering::Relaxed);
            self.paths.retests.send_replace(PathTest::SIZE);
        }
    }

    fn members(&self) -> Vec<NodeId> {
        self.targets.borrow().iter().filter_map(|target| target.node).collect()
    }
}

/// The retransmissions after a timeout, and the loss probes that have repaired a loss. Other loss probes do not count:
/// a busy receiver delays its acknowledgements, which causes thousands.
fn parse_retransmissions(netstat: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter(|line| line.starts_with("TcpExt:"));
    let names = lines.next()?.split(' ');
    let values = lines.next()?.split(' ');
    let counters =
        names.zip(values).filter(|(name, _)| ["TCPTimeouts", "TCPLossProbeRecovery"].contains(name));
    counters.filter_map(|(_, value)| value.parse().ok()).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_retransmissions_of_lost_packets_count() {
        let netstat =
            "TcpExt: TCPTimeouts TCPLossProbes TCPLossProbeRecovery\nTcpExt: 40 3764 2\nIpExt: A\nIpExt: 1\n";
        assert_eq!([netstat, ""].map(parse_retransmissions), [Some(42), None]);
    }
}
