//! The voters of every Raft group are spread, so that any one zone can be lost.

use std::sync::Arc;

use types::VnodeId;
use wire::request::NodeChange;

use super::operator::change_node;
use super::repair::gossip_status;
use super::*;
use crate::metadata::brokers;

/// Node `n` is in the zone that the `n`th letter names. Nothing sets `spread_by`.
struct Zoned {
    cluster: Cluster,
    layout: &'static str,
}

impl Zoned {
    /// Each node joins once the Raft groups have taken what they want of the earlier ones.
    fn new(layout: &'static str, configure: fn(&mut Config)) -> Self {
        let configure_node = |node: usize, config: &mut Config| {
            config.identity.attributes = [(Arc::from("zone"), Arc::from(&layout[node..=node]))].into();
            config.set_balance_delay(Duration::ZERO);
            if let BootstrapMode::Create { vnodes } = &mut config.bootstrap {
                *vnodes = 2;
            }
            configure(config);
        };
        let mut cluster = Cluster::new_with(|config| configure_node(0, config));
        for node in 1..layout.len() {
            cluster.join_with(|config| configure_node(node, config));
            cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
            cluster.advance(Duration::from_secs(2));
        }
        Self { cluster, layout }
    }

    /// Waits until the members of each group are in these zones, the cluster Raft group's first.
    fn wait_for(&mut self, expected: [&str; 3]) {
        for _ in 0..60 {
            if self.zones_of_members() == expected {
                return;
            }
            self.cluster.advance(Duration::from_secs(1));
        }
        assert_eq!(self.zones_of_members(), expected);
    }

    fn zones_of_members(&self) -> [String; 3] {
        self.members().map(|members| {
            let letters = members.iter().map(|node| char::from(self.layout.as_bytes()[*node]));
            let mut letters: Vec<char> = letters.collect();
            letters.sort_unstable();
            letters.into_iter().collect()
        })
    }

    fn members(&self) -> [Vec<usize>; 3] {
        [CLUSTER, VnodeId(0), VnodeId(1)].map(|group| {
            let leader = self.cluster.leader(group);
            let group = leader.and_then(|leader| self.cluster.nodes[leader].node.ctx.raft.group(group));
            let is_member =
                |node: &usize| group.is_some_and(|group| group.members().of_node(id(*node)).is_some());
            (0..self.layout.len()).filter(is_member).collect()
        })
    }

    fn assert_settled(&mut self) {
        self.cluster.advance(Duration::from_secs(3));
        let before = self.members();
        for _ in 0..25 {
            self.cluster.advance(Duration::from_secs(1));
            assert_eq!(self.members(), before);
        }
    }

    fn unspread_groups(&self) -> usize {
        self.cluster.nodes.iter().map(|node| node.node.gauges().cluster.unspread).sum()
    }
}

#[test]
fn zone_that_started_first_gives_up_its_majority() {
    let mut zoned = Zoned::new("aaabbcc", |_| {});
    assert!(zoned.unspread_groups() > 0);
    zoned.wait_for(["aabbc", "abc", "abc"]);
    zoned.assert_settled();
    assert_eq!(zoned.unspread_groups(), 0);
    (0..3).for_each(|node| zoned.cluster.isolate(node));
    zoned.cluster.advance(Duration::from_secs(10));
    assert_eq!(zoned.cluster.call(5, create("t")), Reply::DONE);
    assert_eq!(zoned.cluster.call(5, produce("t", &["x"])), produced(1));
}

#[test]
fn three_voters_serve_where_five_cannot_be_spread() {
    let mut zoned = Zoned::new("aaaaabc", |_| {});
    zoned.wait_for(["abc", "abc", "abc"]);
    zoned.assert_settled();
}

#[test]
fn number_of_voters_that_an_operator_has_set_stays() {
    let mut zoned = Zoned::new("aaaaabc", |config| config.set("vnode.replication.factor", 5));
    zoned.wait_for(["abc", "aaabc", "aaabc"]);
    assert_eq!(zoned.unspread_groups(), 2);
}

#[test]
fn replaced_zone_gets_its_votes_back_once_it_stays_up() {
    let mut zoned = Zoned::new("abca", |config| config.replace_after = Duration::from_secs(5));
    zoned.wait_for(["abc", "abc", "abc"]);
    zoned.cluster.isolate(2);
    gossip_status(&mut zoned.cluster, 2, membership::Status::Down);
    zoned.wait_for(["aab", "aab", "aab"]);
    gossip_status(&mut zoned.cluster, 2, membership::Status::Alive);
    for _ in 0..3 {
        zoned.cluster.reconnect(2);
        zoned.cluster.advance(Duration::from_secs(7));
        assert_eq!(zoned.zones_of_members(), ["aab", "aab", "aab"], "a node that flaps gets no vote");
        zoned.cluster.isolate(2);
        zoned.cluster.advance(Duration::from_secs(1));
    }
    zoned.cluster.reconnect(2);
    zoned.wait_for(["abc", "abc", "abc"]);
}

#[test]
fn segments_from_a_time_without_a_zone_spread_when_it_returns() {
    let mut zoned = Zoned::new("abca", |_| {});
    zoned.wait_for(["abc", "abc", "abc"]);
    zoned.cluster.isolate(2);
    zoned.cluster.advance(Duration::from_secs(5));
    assert_eq!(zoned.cluster.call(1, create("t")), Reply::DONE);
    assert_eq!(zoned.cluster.call(1, produce("t", &["x"])), produced(1));
    assert_eq!(zoned.cluster.call(1, create("sealed")), Reply::DONE);
    assert_eq!(zoned.cluster.call(1, produce("sealed", &["x"])), produced(1));
    assert_eq!(zoned.cluster.call(1, wire::Request::SealTopic { topic: name("sealed") }), Reply::DONE);
    zoned.cluster.advance(Duration::from_secs(30));
    zoned.cluster.reconnect(2);
    zoned.cluster.advance(Duration::from_secs(30));
    zoned.cluster.wait_until("the sealed segment has a replica in every zone", |cluster| {
        cluster.segments(1, "sealed")[0].1.replicas.contains(&id(2))
    });
    zoned.cluster.isolate(0);
    zoned.cluster.isolate(3);
    zoned.cluster.advance(Duration::from_secs(10));
    assert_eq!(zoned.cluster.call(1, produce("t", &["y"])), produced(1));
    assert_eq!(zoned.cluster.read_all(1, "t"), ["x", "y"]);
}

#[test]
fn drain_that_leaves_no_room_for_five_voters_leaves_three() {
    let mut zoned = Zoned::new("abcaba", |_| {});
    zoned.wait_for(["aabbc", "abc", "abc"]);
    let drained = zoned.cluster.call(0, change_node(4, NodeChange::Drain, false));
    assert!(matches!(drained, Reply::Ok(Payload::NodeChanged(_))), "{drained:?}");
    zoned.wait_for(["abc", "abc", "abc"]);
}

#[test]
fn balancing_by_load_does_not_undo_the_spread() {
    let mut zoned = Zoned::new("aaabc", |config| {
        config.set("vnode.max.skew", 1);
        config.rebalance =
            Some(crate::api::config::Rebalance { interval: Duration::from_secs(1), stabilization: 1 });
    });
    zoned.wait_for(["abc", "abc", "abc"]);
    zoned.cluster.advance(Duration::from_secs(10));
    zoned.assert_settled();
    zoned.cluster.isolate(4);
    zoned.cluster.advance(Duration::from_secs(20));
    for node in &zoned.cluster.nodes[..4] {
        let meta = &node.node.ctx.meta;
        assert!((0..2).all(|vnode| meta.placement(VnodeId(vnode)).contains(&id(4))));
    }
}

#[test]
fn zone_or_else_rack_spreads_unless_the_setting_names_another() {
    let cases: [(&[&str], Option<&str>, Option<&str>); 4] = [
        (&["rack", "zone"], None, Some("zone")),
        (&["rack", "hall"], None, Some("rack")),
        (&["zone", "hall"], Some("hall"), Some("hall")),
        (&["hall"], None, None),
    ];
    for (keys, setting, expected) in cases {
        let mut cluster = Cluster::new_with(|config| {
            config.identity.attributes = keys.iter().map(|key| (Arc::from(*key), Arc::from(*key))).collect();
            config.set("placement.spread.by", setting.unwrap_or_default());
        });
        cluster.advance(Duration::from_secs(1));
        let meta = &cluster.nodes[0].node.ctx.meta;
        assert_eq!(meta.config_under(types::settings::Binding::None).spread_by.value.as_deref(), expected);
        assert_eq!(brokers::rack(meta, id(0)), expected);
        assert!(meta.settings().overridden().is_empty());
    }
}

#[test]
fn one_node_with_a_zone_does_not_end_the_spread_over_racks() {
    let label = |config: &mut Config, keys: &[&str]| {
        config.identity.attributes = keys.iter().map(|key| (Arc::from(*key), Arc::from("a"))).collect();
    };
    let mut cluster = Cluster::new_with(|config| label(config, &["rack"]));
    cluster.join_with(|config| label(config, &["rack", "zone"]));
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[1].ready);
    cluster.advance(Duration::from_secs(2));
    let meta = &cluster.nodes[0].node.ctx.meta;
    assert!(meta.cluster().node(id(1)).unwrap().attributes.contains_key("zone"));
    assert_eq!(meta.spread_by(), Some("rack"));
}

#[test]
fn first_labelled_node_of_three_does_not_start_the_spread() {
    let mut cluster = Cluster::with_nodes(2);
    for expected in [None, Some("zone")] {
        let node = cluster.nodes.len();
        cluster.join_with(|config| config.identity.attributes = [(Arc::from("zone"), Arc::from("a"))].into());
        cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
        cluster.advance(Duration::from_secs(2));
        assert_eq!(cluster.nodes[0].node.ctx.meta.spread_by(), expected);
    }
}
