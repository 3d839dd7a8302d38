//! The metadata follows the cluster: the number of vnodes, their members and their leaders.

use ::metadata::cluster::{Command as ClusterCommand, RollbackCause, VnodeCount};
use ::metadata::machine::Version;
use ::placement::vnodes::{self, Placements};
use types::keyspace::KeyHash;
use types::settings::{BALANCE_DELAY_MS, REPLICAS, VNODE_REPLICAS};
use types::{TopicName, VnodeId};
use wire::request::{AUTOMATIC_VNODES, ConfigScope, NodeChange, SettingChanges};

use super::operator::{as_changed, as_resharding, change_node, reshard};
use super::*;
use crate::control::vnode_status::{VnodeBalance, Wait};
use crate::tests::policies::create_with;

const DELAY: Duration = Duration::from_secs(4);

struct Balanced {
    cluster: Cluster,
    configure: fn(&mut Config),
}

impl Balanced {
    fn new(node_count: usize, vnodes: u32, configure: fn(&mut Config)) -> Self {
        let cluster = Cluster::new_with(|config| {
            config.bootstrap = BootstrapMode::Create { vnodes };
            Self::apply(config, configure);
        });
        let mut balanced = Self { cluster, configure };
        balanced.grow_to(node_count);
        balanced
    }

    fn apply(config: &mut Config, configure: fn(&mut Config)) {
        config.set_balance_delay(DELAY);
        config.automatic_vnodes_max = vnodes::AUTOMATIC_MAX;
        configure(config);
    }

    fn grow_to(&mut self, node_count: usize) {
        let configure = self.configure;
        while self.cluster.nodes.len() < node_count {
            self.cluster.join_with(|config| Self::apply(config, configure));
        }
        self.cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    }

    fn leader(&self) -> usize {
        self.cluster.leader(CLUSTER).unwrap()
    }

    fn placements(&self) -> Placements {
        placements(&self.cluster)
    }

    fn sizes(&self) -> Vec<usize> {
        self.placements().values().map(Vec::len).collect()
    }

    fn memberships(&self) -> Vec<usize> {
        let counts = vnodes::memberships(&self.placements());
        (0..self.cluster.nodes.len()).map(|node| counts.get(&id(node)).copied().unwrap_or(0)).collect()
    }

    fn wait_for_rest(&mut self) {
        self.cluster.wait_until("nothing is left to do", |cluster| {
            let is_in_place = |(vnode, members): (&VnodeId, &Vec<NodeId>)| {
                cluster.voters(*vnode) == members.len() && cluster.leader(*vnode).map(id) == Some(members[0])
            };
            let is_idle = |it: VnodeBalance| it.moves_left + it.splits_left == 0 && it.moving.is_empty();
            status(cluster).is_some_and(is_idle) && placements(cluster).iter().all(is_in_place)
        });
    }

    fn call(&mut self, request: impl Into<Request>) -> Reply {
        let leader = self.leader();
        self.cluster.call(leader, request)
    }

    fn set(&mut self, setting: &'static str, value: &'static str) -> Reply {
        let changes = SettingChanges(vec![(setting.into(), Some(value.into()))]);
        self.call(wire::Request::Configure { scope: ConfigScope::Cluster, settings: changes, dry_run: false })
    }

    /// Cuts off the leader of the cluster Raft group until there is another.
    fn replace_leader(&mut self) {
        let old = self.leader();
        self.cluster.isolate(old);
        self.cluster.wait_until("another node leads", |cluster| {
            cluster.leader(CLUSTER).is_some_and(|new| new != old)
        });
        self.cluster.reconnect(old);
    }
}

fn placements(cluster: &Cluster) -> Placements {
    let leader = &cluster.nodes[cluster.leader(CLUSTER).unwrap()].node;
    leader.ctx.meta.cluster().topology().unwrap().placements.clone()
}

fn status(cluster: &Cluster) -> Option<VnodeBalance> {
    cluster.nodes.iter().find_map(|node| node.node.control.vnode_balance(&node.node.ctx))
}

/// All that `explain balance` says.
fn explanation(cluster: &Cluster) -> String {
    format!("{:?}", cluster.nodes.iter().find_map(|node| node.node.explain_balance()))
}

fn keep_ring(config: &mut Config) {
    config.automatic_vnodes_max = 1;
}

#[test]
fn three_nodes_that_grow_to_nine_share_the_coordinators() {
    let mut balanced = Balanced::new(3, 3, |_| {});
    assert_eq!(balanced.call(create("t")), Reply::DONE);
    assert_eq!(balanced.call(produce("t", &["x"])), produced(1));
    balanced.wait_for_rest();
    balanced.grow_to(9);
    let waits = status(&balanced.cluster).unwrap().waits.unwrap();
    assert!(waits.describe(&balanced.cluster.nodes[0].node.ctx.meta).contains("balance delay"), "{waits:?}");
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [5; 9]);
    assert_eq!(balanced.memberships(), [5; 9]);
    let cluster = &mut balanced.cluster;
    let ring = &cluster.nodes[0].node.ctx.meta.cluster().topology().unwrap().ring;
    let mut coordinated = [0; 9];
    for topic in (0..64).map(TopicName::coordinator) {
        let vnode = ring.route(KeyHash::Xxh32.of(topic.as_str().as_bytes())).unwrap();
        coordinated[cluster.leader(vnode).unwrap()] += 1;
    }
    assert!(coordinated.iter().all(|count| (1..=17).contains(count)), "{coordinated:?}");
    assert_eq!(cluster.read_all(8, "t"), ["x"]);
}

#[test]
fn new_cluster_is_even_at_once_even_without_balancing() {
    let mut balanced = Balanced::new(4, 4, |config| {
        config.initial_nodes = Some(4);
        config.set("vnode.max.skew", 1);
        config.set_balance_delay(Duration::ZERO);
    });
    balanced.cluster.advance(Duration::from_secs(3));
    assert_eq!(balanced.memberships(), [3; 4]);
}

#[test]
fn five_nodes_survive_any_two_failures_and_drain_to_three_members() {
    let mut balanced = Balanced::new(5, 5, |config| {
        config.initial_nodes = Some(5);
        config.replace_after = Duration::from_secs(5);
    });
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [5; 5]);
    assert_eq!(balanced.cluster.voters(CLUSTER), 5);
    for down in [0, 3] {
        balanced.cluster.isolate(down);
        super::repair::gossip_status(&mut balanced.cluster, down, membership::Status::Down);
    }
    balanced.cluster.advance(Duration::from_secs(15));
    for group in (0..5).map(VnodeId).chain([CLUSTER]) {
        assert!(balanced.cluster.leader(group).is_some_and(|leader| leader != 0 && leader != 3), "{group}");
    }
    assert_eq!(balanced.sizes(), [5; 5], "a node that is down lowers nothing");
    for down in [0, 3] {
        super::repair::gossip_status(&mut balanced.cluster, down, membership::Status::Alive);
        balanced.cluster.reconnect(down);
    }
    balanced.wait_for_rest();
    assert_eq!(as_changed(balanced.call(change_node(4, NodeChange::Drain, false))).refusal, None);
    balanced.cluster.advance(DELAY);
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [3; 5]);
    let mut memberships = balanced.memberships();
    memberships.sort_unstable();
    assert_eq!(memberships, [0, 3, 4, 4, 4]);
}

#[test]
fn topics_with_factor_five_take_writes_without_any_two_of_five_nodes() {
    let mut balanced = Balanced::new(5, 5, |config| config.initial_nodes = Some(5));
    balanced.wait_for_rest();
    let cluster = &mut balanced.cluster;
    let mut topics = SortedMap::new();
    for topic in (0..50).map(|number| &*format!("t{number}").leak()) {
        let name = TopicName::new(topic.as_bytes()).unwrap();
        topics.insert(cluster.nodes[0].node.ctx.meta.vnode_for_name(&name), topic);
    }
    assert_eq!(topics.len(), 5, "each vnode has a topic");
    for &topic in topics.values() {
        assert_eq!(cluster.call(0, create_with(topic, 1, REPLICAS, "5")), Reply::DONE);
    }
    for down in (0..5).flat_map(|one| (0..one).map(move |other| [one, other])) {
        let survivor = (0..5).find(|node| !down.contains(node)).unwrap();
        for node in down {
            cluster.isolate(node);
        }
        cluster.advance(Duration::from_secs(3));
        for &topic in topics.values() {
            assert_eq!(cluster.call(survivor, produce(topic, &["x"])), produced(1), "without {down:?}");
        }
        for node in down {
            cluster.reconnect(node);
        }
        // A segment that opened during the outage has three replicas, and tolerates only one failure.
        cluster.wait_until("every segment has five replicas", |cluster| {
            let mut segments = topics.values().flat_map(|topic| cluster.segments(survivor, topic));
            segments.all(|(_, row)| row.replicas.len() == 5)
        });
    }
}

#[test]
fn three_members_stay_if_an_operator_has_set_that() {
    let mut balanced = Balanced::new(5, 1, |config| {
        keep_ring(config);
        config.set(VNODE_REPLICAS, 3);
    });
    balanced.cluster.advance(2 * DELAY);
    assert_eq!(balanced.sizes(), [3]);

    let mut balanced = Balanced::new(5, 1, keep_ring);
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [5]);
    assert_eq!(balanced.set(VNODE_REPLICAS, "3"), Reply::DONE);
    balanced.cluster.advance(DELAY);
    assert_eq!(balanced.sizes(), [3]);
}

#[test]
fn node_that_flaps_gets_nothing_and_stops_nothing() {
    let mut balanced = Balanced::new(3, 4, keep_ring);
    balanced.wait_for_rest();
    assert_eq!(balanced.set(VNODE_REPLICAS, "3"), Reply::DONE);
    balanced.grow_to(5);
    for _ in 0..8 {
        balanced.cluster.isolate(4);
        balanced.cluster.advance(Duration::from_secs(1));
        balanced.cluster.reconnect(4);
        balanced.cluster.advance(DELAY / 2);
    }
    assert_eq!(balanced.memberships(), [3, 3, 3, 3, 0]);
    let is_move = |event: &&LogEvent| matches!(event, LogEvent::VnodeMoved { reason: "members", .. });
    assert_eq!(balanced.cluster.nodes.iter().flat_map(|node| &node.log_events).filter(is_move).count(), 3);
}

#[test]
fn leader_returns_only_after_the_delay() {
    let mut balanced = Balanced::new(3, 3, |_| {});
    balanced.cluster.advance(2 * DELAY);
    balanced.wait_for_rest();
    let node = (balanced.leader() + 1) % 3;
    let leads = |cluster: &Cluster| (0..3).any(|vnode| cluster.leader(VnodeId(vnode)) == Some(node));
    balanced.cluster.isolate(node);
    balanced.cluster.advance(Duration::from_secs(8));
    balanced.cluster.reconnect(node);
    balanced.cluster.advance(DELAY - Duration::from_secs(1));
    assert!(!leads(&balanced.cluster));
    balanced.cluster.wait_until("the leader is back", leads);
}

#[test]
fn leader_that_has_restarted_also_hands_back_only_after_the_delay() {
    let mut balanced = Balanced::new(3, 3, |_| {});
    balanced.cluster.advance(2 * DELAY);
    balanced.wait_for_rest();
    let cluster = &mut balanced.cluster;
    let vnode = VnodeId(1);
    let preferred = cluster.leader(vnode).unwrap();
    cluster.isolate(preferred);
    for other in (0..3).filter(|node| *node != preferred) {
        cluster.restart(other);
    }
    cluster.isolate(preferred);
    cluster.wait_until("another node leads", |it| it.leader(vnode).is_some_and(|node| node != preferred));
    cluster.reconnect(preferred);
    cluster.advance(DELAY - Duration::from_secs(1));
    assert_ne!(cluster.leader(vnode), Some(preferred));
    cluster.wait_until("the leader is back", |it| it.leader(vnode) == Some(preferred));
}

#[test]
fn members_wait_for_a_request_if_auto_rebalance_is_off() {
    let mut balanced = Balanced::new(3, 4, |config| config.auto_rebalance = Some(false));
    balanced.wait_for_rest();
    balanced.grow_to(4);
    balanced.cluster.advance(3 * DELAY);
    assert_eq!(balanced.memberships(), [4, 4, 4, 0]);
    assert_eq!(status(&balanced.cluster).unwrap().waits, Some(Wait::TurnedOff));
    balanced.call(wire::Request::Rebalance { dry_run: false });
    balanced.wait_for_rest();
    assert_eq!(balanced.memberships(), [3; 4]);
}

#[test]
fn live_delay_turns_balancing_on() {
    let mut balanced = Balanced::new(3, 1, |config| config.set_balance_delay(Duration::ZERO));
    balanced.cluster.advance(Duration::from_secs(15));
    assert_eq!(balanced.sizes(), [3]);
    assert_eq!(balanced.set(BALANCE_DELAY_MS, "1000"), Reply::DONE);
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [3; 3]);
}

#[test]
fn cluster_that_is_not_finalized_behaves_like_release_0_5() {
    let mut balanced = Balanced::new(5, 1, |config| config.machine_version_pin = Some(Version::SHARE_GROUPS));
    balanced.cluster.advance(3 * DELAY);
    assert_eq!(balanced.sizes(), [3]);
    assert_eq!(balanced.set(BALANCE_DELAY_MS, "1000"), Reply::Failed(Reason::UpgradePending));
    assert_eq!(balanced.call(reshard(AUTOMATIC_VNODES, false)), Reply::Failed(Reason::UpgradePending));
    balanced.cluster.reshard(2);
    assert_eq!(balanced.cluster.nodes[0].node.ctx.meta.cluster().vnode_count(), VnodeCount::Automatic);
}

#[test]
fn reshard_fixes_the_count_under_any_leader_until_it_is_automatic_again() {
    let mut balanced = Balanced::new(3, 1, |_| {});
    balanced.wait_for_rest();
    balanced.cluster.reshard(2);
    balanced.replace_leader();
    balanced.cluster.advance(Duration::from_secs(30));
    assert_eq!(balanced.sizes(), [3; 2]);
    assert!(status(&balanced.cluster).unwrap().is_count_fixed);
    assert!(explanation(&balanced.cluster).contains("fixed by an operator until"));
    assert_eq!(as_resharding(balanced.call(reshard(AUTOMATIC_VNODES, false))).to, 3);
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [3; 3]);
}

#[test]
fn split_is_explained_as_a_move_and_not_as_a_silent_vnode() {
    let mut balanced = Balanced::new(3, 2, |_| {});
    // The new vnode, which has the next id, elects no leader.
    balanced.cluster.hold(|_, _, message| {
        matches!(message, peer::Message::Raft(batch) if batch.iter().any(|it| it.vnode == VnodeId(2)))
    });
    balanced
        .cluster
        .wait_until("the split begins", |it| status(it).is_some_and(|it| it.resharding.is_some()));
    balanced.cluster.advance(DELAY / 2);
    let text = explanation(&balanced.cluster);
    assert!(text.contains("the metadata of vnode") && text.contains("split(s) are left"), "{text}");
    assert!(!text.contains(" 0 change") && !text.contains(" 0 split"), "{text}");
    assert!(!text.contains("no leader has answered"), "{text}");
}

#[test]
fn split_waits_for_an_hour_after_a_rollback() {
    let mut balanced = Balanced::new(3, 2, |_| {});
    let cause = RollbackCause::TopicTooLarge;
    let leader = balanced.leader();
    let ctx = &mut balanced.cluster.nodes[leader].node.ctx;
    let rolled_back = VnodeCount::RolledBack { at: ctx.rt.wall, cause };
    ctx.propose_bytes(CLUSTER, None, &ClusterCommand::SetVnodeCount(rolled_back).encode());
    balanced.cluster.advance(3 * DELAY);
    assert_eq!(balanced.sizes(), [3; 2]);
    assert!(matches!(status(&balanced.cluster).unwrap().waits, Some(Wait::RolledBack { .. })));
    let expected = "was rolled back (topic_too_large), and the next waits for 60 more minute(s)";
    assert!(explanation(&balanced.cluster).contains(expected), "{}", explanation(&balanced.cluster));
    for node in &mut balanced.cluster.nodes {
        node.wall = WallTime(node.wall.0 + 3_600_000);
    }
    balanced.wait_for_rest();
    assert_eq!(balanced.sizes(), [3; 3]);
}

#[test]
fn reshard_is_acknowledged_only_once_the_count_is_stored() {
    let mut balanced = Balanced::new(3, 1, keep_ring);
    balanced.cluster.wait_until("there are three voters", |cluster| cluster.voters(CLUSTER) == 3);
    let leader = balanced.leader();
    let cluster = &mut balanced.cluster;
    for (to, count) in [(1, VnodeCount::Fixed), (AUTOMATIC_VNODES, VnodeCount::Automatic)] {
        cluster.hold(|_, _, message| super::races::carries_entries(message));
        let request = cluster.nodes[leader].send(reshard(to, false));
        cluster.advance(Duration::from_millis(200));
        assert_eq!(cluster.nodes[leader].reply(request), None);
        cluster.release();
        as_resharding(cluster.await_reply(leader, request));
        assert_eq!(cluster.nodes[leader].node.ctx.meta.cluster().vnode_count(), count);
    }
}

#[test]
fn unset_factor_is_reported_as_the_size_in_use() {
    let reported = |balanced: &Balanced| {
        let meta = &balanced.cluster.nodes[balanced.leader()].node.ctx.meta;
        let none = types::settings::Settings::default();
        let layers = meta.defaults().layers(types::settings::Binding::None, &none);
        let all = meta.report(types::settings::Scope::Cluster, layers);
        all.into_iter().find(|setting| setting.definition.name == VNODE_REPLICAS).unwrap().value
    };
    let mut balanced = Balanced::new(2, 1, keep_ring);
    assert_eq!(reported(&balanced), "3");
    balanced.grow_to(5);
    balanced.cluster.wait_until("it has five voters", |cluster| cluster.voters(FIRST_VNODE) == 5);
    assert_eq!(reported(&balanced), "5");
}

#[test]
fn group_keeps_three_voters_until_both_newcomers_have_caught_up() {
    let mut balanced = Balanced::new(3, 1, keep_ring);
    balanced.wait_for_rest();
    balanced.cluster.hold(|_, to, message| match message {
        peer::Message::Raft(all) => to == 4 && all.iter().any(|envelope| envelope.vnode == FIRST_VNODE),
        _ => false,
    });
    balanced.grow_to(5);
    let cluster = &mut balanced.cluster;
    cluster.wait_until("the vnode has five members", |cluster| placements(cluster)[&FIRST_VNODE].len() == 5);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.voters(FIRST_VNODE), 3);
    cluster.release();
    cluster.wait_until("it has five voters", |cluster| cluster.voters(FIRST_VNODE) == 5);
}

/// A removed member gets no more entries, and may learn of its removal only seconds later.
#[test]
fn member_that_is_leaving_does_not_wait_for_its_replica() {
    let mut cluster = Cluster::with_nodes(4);
    cluster.advance(Duration::from_secs(15));
    let is_member = |cluster: &Cluster, node: usize| {
        cluster.nodes[node].node.ctx.meta.placement(FIRST_VNODE).contains(&id(node))
    };
    let leaders = [FIRST_VNODE, CLUSTER].map(|group| cluster.leader(group).unwrap());
    let leaving = (0..4).find(|node| is_member(&cluster, *node) && !leaders.contains(node)).unwrap();
    as_changed(cluster.call(leaders[1], change_node(leaving, NodeChange::Drain, false)));
    cluster.wait_until("it is to leave", |cluster| !is_member(cluster, leaving));
    cluster.hold(move |_, to, message| to == leaving && matches!(message, peer::Message::Raft(_)));
    let request = cluster.nodes[leaving].send(create("t"));
    cluster.advance(Duration::from_millis(500));
    assert!(cluster.nodes[leaving].node.ctx.raft.hosts_group(FIRST_VNODE));
    assert_eq!(cluster.nodes[leaving].reply(request), Some(Reply::DONE));
}
