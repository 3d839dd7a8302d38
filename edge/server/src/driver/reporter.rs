//! Publishes the core's state for the readiness check.
//!
//! A member of the cluster Raft group learns of a quorum from its leader's heartbeats. Other nodes get no
//! heartbeats, so the reporter asks the leader for a read index, which only a quorum can confirm.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use broker::{Event, JoinCheck, Node, PeerEvent, Registration, RpcId};
use peer::Message;
use peer::message::ReadIndexReply;
use types::NodeId;
use types::collections::SortedSet;

use super::leadership::LeadershipLog;
use crate::boot::joining;
use crate::cluster::PeerRouter;
use crate::readiness::{CoreReport, Readiness};

const REPORT_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Peers asked per round while the leader is unknown, besides those that earlier replies named.
const SEARCH_PEERS_MAX: usize = 16;
/// The first RPC id of probes. The core counts its own from 1, and never gets this far.
const PROBE_RPC_BASE: u64 = 1 << 63;

pub(super) struct Reporter {
    readiness: Readiness,
    report_at: Instant,
    quorum_at: Instant,
    probed_at: Instant,
    next_rpc: u64,
    /// The nodes named as leader since the last round of probes.
    leaders: SortedSet<NodeId>,
    /// Where the search for a leader continues in the list of peers.
    search_from: usize,
    leadership: LeadershipLog,
    joining: Option<Joining>,
}

/// The state of a new node that has not caught up yet.
struct Joining {
    check: JoinCheck,
    due: Instant,
    marker: PathBuf,
}

impl Reporter {
    pub(super) fn new(readiness: Readiness, raft_dir: Option<&Path>) -> Self {
        let now = Instant::now();
        Self {
            readiness,
            report_at: now,
            quorum_at: now,
            probed_at: now,
            next_rpc: PROBE_RPC_BASE,
            leaders: SortedSet::new(),
            search_from: 0,
            leadership: LeadershipLog::default(),
            joining: raft_dir.and_then(joining::find).map(|marker| Joining {
                check: JoinCheck::default(),
                due: now,
                marker,
            }),
        }
    }

    /// Publishes a report and sends probes, if they are due. Call after every event batch.
    pub(super) fn tick(&mut self, node: &Node, router: &mut PeerRouter) {
        let now = Instant::now();
        if now < self.report_at {
            return;
        }
        if node.has_cluster_leader() {
            self.quorum_at = now;
        } else if now >= self.probed_at + PROBE_INTERVAL {
            self.probe(node, router, now);
        }
        let registration = node.registration();
        let raft_log_failed = node.has_raft_log_failed();
        // A joining node reports after every batch, so that it becomes ready without delay.
        if registration != Registration::Pending {
            self.report_at = now + REPORT_INTERVAL;
        }
        self.readiness.publish_other_brokers(node.other_brokers());
        self.readiness.publish_share_groups(node.has_share_groups());
        self.readiness.publish_storage(node);
        self.leadership.tick(node, now);
        self.check_join(node, router, now);
        self.readiness.publish(CoreReport {
            at: now,
            quorum_at: self.quorum_at,
            registration,
            raft_log_failed,
            has_no_usable_vnode: node.has_no_usable_vnode(),
            has_peers: node.registered_peers().next().is_some(),
            kafka_problem: node.kafka_problem(now.saturating_duration_since(self.quorum_at)),
        });
    }

    fn check_join(&mut self, node: &Node, router: &mut PeerRouter, now: Instant) {
        let Some(state) = self.joining.as_mut().filter(|state| state.due <= now) else { return };
        state.due = now + JoinCheck::INTERVAL;
        let mut queries = Vec::new();
        let waiting_for = node.poll_join(&mut state.check, &mut queries);
        for (target, query) in queries {
            router.request(target, RpcId(self.next_rpc), query, PROBE_TIMEOUT, None);
            self.next_rpc += 1;
        }
        if let Some(state) = self.joining.take_if(|_| waiting_for.is_none()) {
            joining::remove(state.marker);
        }
        self.readiness.publish_catching_up(waiting_for);
    }

    fn probe(&mut self, node: &Node, router: &mut PeerRouter, now: Instant) {
        let mut targets = std::mem::take(&mut self.leaders);
        if targets.is_empty() || self.quorum_at < self.probed_at {
            let peers = node.cluster_leader_candidates();
            self.search_from %= peers.len().max(1);
            targets.extend(peers.first());
            targets.extend(peers.iter().cycle().skip(self.search_from).take(SEARCH_PEERS_MAX));
            self.search_from += SEARCH_PEERS_MAX;
        }
        self.probed_at = now;
        for target in targets {
            router.request(target, RpcId(self.next_rpc), Node::QUORUM_PROBE, PROBE_TIMEOUT, None);
            self.next_rpc += 1;
        }
    }

    /// Handles the outcome of a probe. Returns `false` if `event` is meant for the core instead.
    pub(super) fn intercept(&mut self, event: &Event) -> bool {
        match event {
            Event::Peer(from, PeerEvent::Response { rpc, message }) if rpc.0 >= PROBE_RPC_BASE => {
                if let Message::ReadIndexReply(ReadIndexReply::Ready(_)) = message {
                    self.quorum_at = Instant::now();
                    self.leaders.insert(*from);
                } else if let Message::ReadIndexReply(ReadIndexReply::NotLeader { hint }) = message {
                    self.leaders.extend(*hint);
                } else if let Some(state) = &mut self.joining {
                    state.check.on_reply(message);
                }
                true
            }
            Event::Peer(_, PeerEvent::RpcFailed { rpc }) => rpc.0 >= PROBE_RPC_BASE,
            _ => false,
        }
    }
}
