//! Retries whose original is in a sealed segment that a failure has left with too few replicas.

use membership::Status;
use peer::Message;
use peer::message::replica::{ReplicaRequest, Request as ToReplica};
use types::SegmentId;
use types::settings::{FOLLOWER_THROTTLED_RATE, FOLLOWER_THROTTLED_REPLICAS, MIN_INSYNC_REPLICAS, REPLICAS};
use wire::request::ConfigScope;

use super::explain::{as_explanation, explain_range, text};
use super::kafka_produce::{numbered, offset};
use super::races::make_leader;
use super::repair::{gossip_status, node_index};
use super::*;
use crate::tests::policies::{alter, create_with};
use crate::tests::settings::set;

const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// A cluster with one spare node, whose topic `t` needs all its replicas.
struct Scenario {
    cluster: Cluster,
    segment: SegmentId,
    /// Primary first.
    holders: Vec<usize>,
    spare: usize,
}

impl Scenario {
    /// Stores one batch of an idempotent producer. Ordinary repairs are held up by every limit that there is.
    fn new(nodes: usize, setting: &'static str, value: &'static str) -> Self {
        let mut cluster = Cluster::with_nodes(nodes);
        cluster.use_topics(&["t"]);
        assert_eq!(cluster.call(0, create_with("t", 1, setting, value)), Reply::DONE);
        assert_eq!(cluster.call(0, alter("t", FOLLOWER_THROTTLED_REPLICAS, "*")), Reply::DONE);
        assert_eq!(cluster.call(0, set(ConfigScope::Cluster, FOLLOWER_THROTTLED_RATE, "1")), Reply::DONE);
        assert_eq!(offset(cluster.call(0, numbered(0, &["a"]))), Ok(0));
        for node in &mut cluster.nodes {
            node.node.maintenance.repair_mut().pause_reads(node.now, Duration::from_secs(3600));
        }
        let (segment, row) = cluster.segments(0, "t").remove(0);
        let holders: Vec<usize> = row.replicas.into_iter().map(node_index).collect();
        let spare = (0..nodes).find(|node| !holders.contains(node)).unwrap();
        Self { cluster, segment, holders, spare }
    }

    fn all() -> [Self; 2] {
        [Self::new(3, REPLICAS, "2"), Self::new(4, MIN_INSYNC_REPLICAS, "3")]
    }

    fn kill(&mut self, holder: usize) {
        self.cluster.isolate(self.holders[holder]);
        self.cluster.advance(Duration::from_secs(3));
    }

    fn retry(&mut self) -> Option<u64> {
        self.cluster.advance(RETRY_BACKOFF);
        offset(self.cluster.call(self.spare, numbered(0, &["a"]))).ok()
    }

    /// Checks that the retry succeeds within about `time`, and only from enough replicas.
    #[track_caller]
    fn expect_success_within(&mut self, time: Duration) {
        let attempts = time.as_millis() / RETRY_BACKOFF.as_millis();
        assert_eq!((0..attempts).find_map(|_| self.retry()), Some(0), "{:?}", self.holders);
        assert_eq!(self.cluster.extent(self.spare, self.segment).map(|extent| extent.end.0), Some(1));
        assert_eq!(self.cluster.read_all(self.spare, "t"), ["a"]);
    }

    fn explained_cause(&mut self) -> String {
        text(&as_explanation(self.cluster.call(self.spare, explain_range(0))).cause).to_owned()
    }
}

#[test]
fn retry_waits_for_neither_the_repair_delay_nor_a_rate_limit() {
    for holder in [0, 1] {
        for mut scenario in Scenario::all() {
            scenario.kill(holder);
            scenario.expect_success_within(Duration::from_secs(5));
        }
    }
}

#[test]
fn retry_does_not_wait_for_the_probe_of_a_paused_node() {
    let mut scenario = Scenario::new(3, REPLICAS, "2");
    let [primary, paused] = scenario.holders[..] else { panic!() };
    scenario.cluster.hold(move |_, to, message| to == paused && matches!(message, Message::Replica(_)));
    make_leader(&mut scenario.cluster, FIRST_VNODE, primary);
    gossip_status(&mut scenario.cluster, paused, Status::Suspect);
    let failover = crate::runtime::InternalEvent::FailoverNeeded(scenario.segment, crate::SealCause::Failure);
    scenario.cluster.nodes[primary].node.ctx.emit(failover);
    scenario.cluster.wait_until("the seal", |cluster| !cluster.segments(primary, "t")[0].1.is_active());
    scenario.expect_success_within(Duration::from_secs(3));
    // The abandoned probes end now.
    scenario.cluster.release();
    scenario.cluster.advance(Duration::from_secs(1));
}

#[test]
fn explain_names_the_wait() {
    for mut scenario in Scenario::all() {
        scenario.kill(1);
        scenario.cluster.hold(|_, _, message| {
            matches!(message, Message::Replica(ReplicaRequest { request: ToReplica::Verify, .. }))
        });
        for _ in 0..8 {
            assert_eq!(scenario.retry(), None);
        }
        assert_eq!(scenario.explained_cause(), "completing_seal");
        scenario.cluster.release();
        scenario.expect_success_within(Duration::from_secs(5));
        assert_ne!(scenario.explained_cause(), "completing_seal");
    }
}

#[test]
fn segment_that_no_retry_needs_waits_for_the_repair_delay() {
    let mut scenario = Scenario::new(3, REPLICAS, "2");
    scenario.kill(1);
    assert_eq!(offset(scenario.cluster.call(scenario.spare, numbered(1, &["b"]))), Ok(1));
    scenario.cluster.advance(Duration::from_secs(30));
    assert_eq!(scenario.cluster.extent(scenario.spare, scenario.segment), None);
}
