//! Chooses the test of each connection's network path, and when to test the established ones again.
//!
//! A fault of one node's network affects all its links, but shows first on the busiest. Unless the others are
//! tested at once, the node stays half connected: it keeps its ranges, and some nodes cannot reach them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use peer::{Error, PathTest, PeerIdentity};
use tokio::sync::watch;
use types::collections::SortedMap;
use types::{Incarnation, NodeId};

use super::{CloseCause, Shared};

#[derive(Debug)]
pub(super) struct Paths {
    /// The process of each registered node whose connection has broken before.
    broken: Mutex<SortedMap<NodeId, Incarnation>>,
    /// A connection has broken since a path was last refused.
    has_new_break: AtomicBool,
    /// Each value asks all connections for a test.
    pub(super) retests: watch::Sender<PathTest>,
}

impl Paths {
    pub(super) fn new() -> Self {
        Self {
            broken: Mutex::default(),
            has_new_break: AtomicBool::new(false),
            retests: watch::Sender::new(PathTest::SIZE),
        }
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
