//! Tracks peer liveness by combining connection state with the failure detector.
//!
//! Callers decide how to react to a dead node and how long to wait for it.
//!
//! | Failure detector | Connected | Not connected |
//! |---|---|---|
//! | alive | alive | alive |
//! | suspect | suspect | suspect |
//! | down | suspect | dead |
//! | no report | alive | suspect, or unknown if never seen; then dead |
//!
//! - A connected peer can be suspect, because a connection is slow to notice a dead peer. It is never dead.
//! - A peer that has withdrawn or fallen silent (`health`) counts as disconnected and dead.
//! - Suspect and unknown peers are not treated as dead.
//! - The failure detector knows only the peers that have answered this process, and so never reports one that died
//!   earlier. [`Liveness::judge_unheard`] declares those dead.
//! - Reports about an older incarnation do not apply to the current one.

use std::time::Duration;

use membership::Status;
use peer::Message;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, Instant, NodeId, TopicId, limits};

use crate::api::event::PeerEvent;

/// Longer than it takes to reconnect over a working network.
const CUT_OFF_AFTER: Duration = Duration::from_secs(4);
/// A live peer reconnects within 100 ms to a node whose other connections work.
const ABSENT_AFTER: Duration = Duration::from_secs(1);
/// How long a node must have been healthy before a vote moves to it, so that one that flaps attracts none.
pub(crate) const STEADY_AFTER: Duration = Duration::from_secs(10);
/// Longer than a running node needs to connect or to answer the failure detector.
const UNHEARD_DEAD_AFTER: Duration = Duration::from_secs(10);
/// A peer that has not audited its replicas by then may be serving without one of the vnodes.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(30);

/// A peer's health as seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// Seen and not suspected.
    Alive,
    /// Seen, but unresponsive to at least one node.
    Suspect,
    /// Disconnected, and declared down by the failure detector or unheard for too long.
    Dead,
    /// Not seen since this process started, and not awaited for long enough to be dead.
    Unknown,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerState {
    is_up: bool,
    /// Whether the peer has said so on this connection, which no other process of that node can have used.
    is_audited: bool,
    disconnected_at: Option<Instant>,
    /// When the peer last connected, unless that was its first connection.
    returned_at: Option<Instant>,
    /// When the peer last connected, or the failure detector last changed its opinion.
    changed_at: Instant,
    /// When the peer withdrew or fell silent. It may still answer the failure detector.
    excluded_at: Option<Instant>,
    /// The failure detector's latest report and when it arrived.
    report: Option<(Incarnation, Status, Instant)>,
    unheard: Option<Unheard>,
}

/// A registered peer without a connection, and without a report about its current incarnation.
#[derive(Clone, Copy, Debug)]
enum Unheard {
    /// Since when this node could have heard from it.
    Awaited(Instant),
    DeadSince(Instant),
}

/// Liveness of all peers, bounded by the maximum cluster size.
#[derive(Debug)]
pub(crate) struct Liveness {
    local: NodeId,
    peers: SortedMap<NodeId, PeerState>,
    /// The cluster's registered nodes, with the incarnation that each last announced.
    registered: SortedMap<NodeId, Incarnation>,
    /// The nodes in service, this one included, that are stopping or whose disks are much slower than those of the
    /// others, and since when.
    slow: SortedMap<NodeId, Instant>,
    /// Fsyncs are slow on this node and on most others, so moving work would not help.
    pub(crate) are_most_disks_slow: bool,
    /// The fsync times that the nodes in service have measured, this one included. Short ones are left out.
    pub(crate) long_fsyncs: SortedMap<NodeId, Duration>,
    /// This process has compared its replicas with the metadata, and the vnodes have recorded what it lacks.
    pub(crate) has_audited_replicas: bool,
    /// The topics to which this node has appended as a primary since the last tick of `health`.
    pub(crate) written_topics: SortedSet<TopicId>,
}

impl Liveness {
    pub(crate) fn new(local: NodeId) -> Self {
        Self {
            local,
            peers: SortedMap::new(),
            registered: SortedMap::new(),
            slow: SortedMap::new(),
            are_most_disks_slow: false,
            long_fsyncs: SortedMap::new(),
            has_audited_replicas: false,
            written_topics: SortedSet::new(),
        }
    }

    pub(crate) fn on_event(&mut self, node: NodeId, event: &PeerEvent, now: Instant) {
        match event {
            PeerEvent::Up => {
                if let Some(peer) = self.peer_mut(node) {
                    peer.returned_at = (peer.is_up || peer.disconnected_at.is_some()).then_some(now);
                    peer.is_up = true;
                    peer.is_audited = false;
                    peer.excluded_at = None;
                    peer.unheard = None;
                    peer.changed_at = now;
                }
            }
            PeerEvent::Down => {
                if let Some(peer) = self.peer_mut(node) {
                    peer.is_up = false;
                    peer.disconnected_at = Some(now);
                }
            }
            PeerEvent::StatusChanged { incarnation, status } => {
                if let Some(peer) = self.peer_mut(node)
                    && peer.report.is_none_or(|(earlier, ..)| earlier <= *incarnation)
                {
                    if peer.report.is_none_or(|(_, earlier, _)| earlier != *status) {
                        peer.changed_at = now;
                    }
                    peer.report = Some((*incarnation, *status, now));
                }
            }
            PeerEvent::Message(Message::ReplicasAudited) => {
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.is_audited = true;
                }
            }
            PeerEvent::Message(_)
            | PeerEvent::Request { .. }
            | PeerEvent::Response { .. }
            | PeerEvent::RpcFailed { .. } => {}
        }
    }

    pub(crate) fn set_excluded(&mut self, node: NodeId, since: Option<Instant>) {
        if let Some(peer) = self.peer_mut(node) {
            peer.excluded_at = since;
        }
    }

    /// Returns whether that is a change.
    pub(crate) fn set_slow(&mut self, node: NodeId, is_slow: bool, now: Instant) -> bool {
        let was_slow = self.is_slow(node);
        if is_slow {
            self.slow.entry(node).or_insert(now);
        } else {
            self.slow.remove(&node);
        }
        was_slow != is_slow
    }

    pub(crate) fn slow_since(&self, node: NodeId) -> Option<Instant> {
        self.slow.get(&node).copied()
    }

    /// Whether `node` should be neither a primary nor a Raft leader. It remains usable as a replica.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.slow.contains_key(&node)
    }

    pub(crate) fn slow_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.slow.keys().copied()
    }

    /// Gets or creates a peer's entry. Returns `None` if the table is full.
    fn peer_mut(&mut self, node: NodeId) -> Option<&mut PeerState> {
        let has_capacity = self.peers.len() < limits::NODES_MAX;
        if !has_capacity && !self.peers.contains_key(&node) {
            return None;
        }
        Some(self.peers.entry(node).or_default())
    }

    /// Replaces the set of registered nodes and drops the state of removed, disconnected ones.
    pub(crate) fn set_registered(&mut self, nodes: impl Iterator<Item = (NodeId, Incarnation)>) {
        let before = std::mem::replace(&mut self.registered, nodes.collect());
        let removed = before.into_keys().filter(|node| !self.registered.contains_key(node));
        for node in removed {
            if self.peers.get(&node).is_some_and(|peer| !peer.is_up) {
                self.peers.remove(&node);
            }
        }
    }

    /// Declares the registered peers dead of which nothing has been heard for [`UNHEARD_DEAD_AFTER`]. The wait starts
    /// over unless this node `is_in_touch` with the cluster, so after a power cut it begins with the quorum.
    pub(crate) fn judge_unheard(&mut self, now: Instant, is_in_touch: bool) {
        for node in Vec::from_iter(self.registered.keys().copied()) {
            let has_report =
                self.peers.get(&node).is_some_and(|peer| self.current_status(node, peer).is_some());
            if has_report || self.is_up(node) {
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.unheard = None;
                }
                continue;
            }
            let Some(peer) = self.peer_mut(node) else { continue };
            peer.unheard = match peer.unheard {
                Some(Unheard::DeadSince(_)) => continue,
                _ if !is_in_touch => None,
                None => Some(Unheard::Awaited(now)),
                Some(Unheard::Awaited(since)) if now.since(since) < UNHEARD_DEAD_AFTER => continue,
                Some(Unheard::Awaited(_)) => Some(Unheard::DeadSince(now)),
            };
        }
    }

    /// Connected peers that are not registered: new nodes, removed nodes, or nodes whose name is taken.
    pub(crate) fn unregistered(&self) -> impl Iterator<Item = NodeId> {
        let peers =
            self.peers.iter().filter(|(node, peers)| peers.is_up && !self.registered.contains_key(node));
        peers.map(|(node, _)| *node)
    }

    /// Whether `node` is connected or is this node.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.local || self.peers.get(&node).is_some_and(|peer| peer.is_up)
    }

    /// Whether `node` is up, and [has audited its replicas](Self::has_audited_replicas).
    pub(crate) fn is_audited(&self, node: NodeId) -> bool {
        if node == self.local {
            return self.has_audited_replicas;
        }
        self.peers.get(&node).is_some_and(|peer| peer.is_up && peer.is_audited)
    }

    /// Whether the peer has just returned, and may not have opened its client ports yet.
    pub(crate) fn is_recovering(&self, node: NodeId, now: Instant) -> bool {
        !self.is_audited(node) && self.returned_at(node).is_some_and(|at| now.since(at) < RECOVERY_TIME_MAX)
    }

    /// When `node` last connected again. `None` for this node, and for a peer on its first connection.
    pub(crate) fn returned_at(&self, node: NodeId) -> Option<Instant> {
        self.peers.get(&node)?.returned_at
    }

    /// Whether this node has lost the connections to all its peers a while ago. Its writes should then fail
    /// instead of waiting, so that its clients move.
    pub(crate) fn is_cut_off(&self, now: Instant) -> bool {
        let peers = || self.registered.keys().filter_map(|node| self.peers.get(node));
        let lost_at = || peers().filter_map(|peer| peer.disconnected_at).max();
        !peers().any(|peer| peer.is_up) && lost_at().is_some_and(|at| now.since(at) >= CUT_OFF_AFTER)
    }

    /// Whether `node` has been disconnected for so long that requests should not wait for it. A node that has
    /// lost all its peers may only have been paused, and waits until it [is cut off](Self::is_cut_off).
    pub(crate) fn is_absent(&self, node: NodeId, now: Instant) -> bool {
        let Some(peer) = self.peers.get(&node).filter(|peer| !peer.is_up) else { return false };
        let since = peer.disconnected_at.or_else(|| self.dead_since(node));
        since.is_some_and(|since| now.since(since) >= ABSENT_AFTER)
            && self.peers.values().any(|peer| peer.is_up)
    }

    /// Whether `node` is disconnected, and has been for less than `period`.
    pub(crate) fn went_down_within(&self, node: NodeId, now: Instant, period: Duration) -> bool {
        let peer = self.peers.get(&node).filter(|peer| !peer.is_up);
        peer.and_then(|peer| peer.disconnected_at).is_some_and(|at| now.since(at) < period)
    }

    /// Whether `node` is disconnected and its current incarnation was declared down.
    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.health(node) == Health::Dead
    }

    /// The time since which `node` has been continuously dead, or `None` if it is not dead.
    pub(crate) fn dead_since(&self, node: NodeId) -> Option<Instant> {
        let peer = self.peers.get(&node).filter(|_| self.is_dead(node))?;
        if peer.excluded_at.is_some() {
            return peer.excluded_at;
        }
        if let Some(Unheard::DeadSince(since)) = peer.unheard {
            return Some(since);
        }
        let (.., reported_at) = peer.report?;
        Some(peer.disconnected_at.map_or(reported_at, |at| at.max(reported_at)))
    }

    /// Like [`dead_since`](Self::dead_since), but also for a node that answers only the failure detector. Its
    /// small packets can pass where no connection works, directly or through a relay.
    pub(crate) fn unreachable_since(&self, node: NodeId) -> Option<Instant> {
        self.dead_since(node).or_else(|| {
            let peer = self.peers.get(&node).filter(|peer| !peer.is_up && node != self.local)?;
            let (.., reported_at) = peer.report.filter(|_| self.health(node) == Health::Alive)?;
            Some(peer.disconnected_at.unwrap_or(reported_at))
        })
    }

    /// Whether `node` can be given new work: it is connected and not suspected.
    pub(crate) fn is_usable(&self, node: NodeId) -> bool {
        self.is_up(node) && self.health(node) == Health::Alive
    }

    /// Whether `node` has been usable without a break for [`STEADY_AFTER`], and its disk is not slow.
    pub(crate) fn is_steady(&self, node: NodeId, now: Instant) -> bool {
        self.is_healthy_for(node, now, STEADY_AFTER)
    }

    /// Like [`is_steady`](Self::is_steady), for any `period`. This node's own age plays no part.
    pub(crate) fn is_healthy_for(&self, node: NodeId, now: Instant, period: Duration) -> bool {
        let has_changed = self.peers.get(&node).is_some_and(|peer| now.since(peer.changed_at) < period);
        self.is_usable(node) && !self.is_slow(node) && !has_changed
    }

    /// Whether this node has peers, and has regained every one of them within `period`, as after a partition.
    pub(crate) fn has_rejoined_within(&self, now: Instant, period: Duration) -> bool {
        let longest =
            self.peers.values().filter(|peer| peer.is_up).map(|peer| now.since(peer.changed_at)).max();
        longest.is_some_and(|time| time < period)
    }

    /// Implements the table in the module documentation.
    pub(crate) fn health(&self, node: NodeId) -> Health {
        if node == self.local {
            return Health::Alive;
        }
        let Some(peer) = self.peers.get(&node) else { return Health::Unknown };
        match self.current_status(node, peer) {
            _ if peer.excluded_at.is_some() => Health::Dead,
            Some(Status::Alive) => Health::Alive,
            Some(Status::Down) if !peer.is_up => Health::Dead,
            Some(Status::Suspect | Status::Down) => Health::Suspect,
            None if peer.is_up => Health::Alive,
            None if matches!(peer.unheard, Some(Unheard::DeadSince(_))) => Health::Dead,
            None if peer.disconnected_at.is_some() || peer.report.is_some() => Health::Suspect,
            None => Health::Unknown,
        }
    }

    /// The failure detector's report, unless it predates the node's latest announced incarnation.
    fn current_status(&self, node: NodeId, peer: &PeerState) -> Option<Status> {
        let announced = self.registered.get(&node).copied().unwrap_or_default();
        peer.report.filter(|(incarnation, ..)| *incarnation >= announced).map(|(_, status, _)| status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(7);

    fn report(incarnation: u64, status: Status) -> PeerEvent {
        PeerEvent::StatusChanged { incarnation: Incarnation(incarnation), status }
    }

    /// Applies `events` one second apart.
    fn after_events(events: &[PeerEvent]) -> Liveness {
        let mut liveness = Liveness::new(LOCAL);
        for (event, at) in events.iter().zip(1..) {
            liveness.on_event(OTHER, event, Instant(at * 1_000_000));
        }
        liveness
    }

    #[test]
    fn health_combines_connection_and_failure_detector() {
        use PeerEvent::{Down, Up};
        let alive = report(3, Status::Alive);
        let suspect = report(3, Status::Suspect);
        let down = report(3, Status::Down);
        let table: [(&[PeerEvent], Health, bool); 9] = [
            (&[], Health::Unknown, false),
            (&[Up], Health::Alive, true),
            (&[Up, suspect.clone()], Health::Suspect, false),
            (&[Up, down.clone()], Health::Suspect, false),
            (&[Up, Down], Health::Suspect, false),
            (std::slice::from_ref(&alive), Health::Alive, false),
            (std::slice::from_ref(&suspect), Health::Suspect, false),
            (&[Up, down.clone(), Down], Health::Dead, false),
            (&[down.clone(), suspect.clone()], Health::Suspect, false),
        ];
        for (events, health, is_usable) in table {
            let liveness = after_events(events);
            assert_eq!(liveness.health(OTHER), health, "{events:?}");
            assert_eq!(liveness.is_usable(OTHER), is_usable, "{events:?}");
            assert_eq!(liveness.is_dead(OTHER), health == Health::Dead, "{events:?}");
        }
        assert!(after_events(&[]).is_usable(LOCAL) && after_events(&[]).is_up(LOCAL));
    }

    #[test]
    fn node_is_dead_once_disconnected_and_reported_down() {
        let second = |at: u64| Some(Instant(at * 1_000_000));
        let down = report(1, Status::Down);
        assert_eq!(
            after_events(&[PeerEvent::Up, PeerEvent::Down, down.clone()]).dead_since(OTHER),
            second(3)
        );
        assert_eq!(
            after_events(&[PeerEvent::Up, down.clone(), PeerEvent::Down]).dead_since(OTHER),
            second(3)
        );
        assert_eq!(after_events(&[down.clone(), PeerEvent::Up]).dead_since(OTHER), None);
        assert_eq!(after_events(&[down, PeerEvent::Up, PeerEvent::Down]).dead_since(OTHER), second(3));
    }

    #[test]
    fn reports_about_older_incarnations_are_ignored() {
        let mut liveness = after_events(&[report(4, Status::Down), report(3, Status::Alive)]);
        assert!(liveness.is_dead(OTHER), "a late report about an older incarnation is ignored");
        liveness.set_registered([(OTHER, Incarnation(4))].into_iter());
        assert!(liveness.is_dead(OTHER));
        liveness.set_registered([(OTHER, Incarnation(5))].into_iter());
        assert_eq!(liveness.health(OTHER), Health::Suspect);
        liveness.on_event(OTHER, &report(6, Status::Down), Instant(9));
        assert_eq!(liveness.dead_since(OTHER), Some(Instant(9)));
    }

    #[test]
    fn unheard_node_is_dead_once_it_could_have_been_heard_for_long_enough() {
        use PeerEvent::{Down, Up};
        let second = |at: u64| Instant(at * 1_000_000);
        // Never seen, gone before its first probe, and reported only in an earlier incarnation.
        for events in [&[][..], &[Up, Down], &[report(1, Status::Alive)]] {
            let mut liveness = after_events(events);
            liveness.set_registered([(LOCAL, Incarnation(2)), (OTHER, Incarnation(2))].into_iter());
            for (at, is_in_touch) in [(5, true), (14, false), (100, false), (101, true), (110, true)] {
                liveness.judge_unheard(second(at), is_in_touch);
                assert!(!liveness.is_dead(OTHER), "{events:?} at {at} s");
            }
            for (at, is_in_touch) in [(111, true), (112, false), (130, true)] {
                liveness.judge_unheard(second(at), is_in_touch);
                assert_eq!(liveness.unreachable_since(OTHER), Some(second(111)), "{events:?} at {at} s");
            }
            liveness.on_event(OTHER, &Up, second(131));
            assert!(liveness.is_usable(OTHER) && liveness.is_usable(LOCAL));
            liveness.on_event(OTHER, &Down, second(131));
            assert_eq!(liveness.health(OTHER), Health::Suspect);
        }
    }

    #[test]
    fn removed_nodes_are_dropped_and_table_is_bounded() {
        let mut liveness = after_events(&[report(1, Status::Down)]);
        liveness.set_registered([(OTHER, Incarnation(1))].into_iter());
        liveness.set_registered(std::iter::empty());
        assert_eq!(liveness.health(OTHER), Health::Unknown);
        for node in 0..=limits::NODES_MAX as u128 {
            liveness.on_event(NodeId(100 + node), &PeerEvent::Up, Instant(1));
        }
        assert_eq!(liveness.peers.len(), limits::NODES_MAX);
    }
}
