//! A topic's own limits in a cluster: previews, and changes that race a sweep.

use metadata::vnode::ExpiryBasis;
use types::settings::{RETENTION_MS, RETENTION_TOPIC_BYTES};
use wire::request::ConfigScope;

use super::*;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::maintenance::MaintenanceTimer;
use crate::tests::policies::{alter, bind, create_with, define, max_age};
use crate::tests::settings::{of_policy, set};

fn five_nodes(configure: impl FnOnce(&mut Config)) -> Cluster {
    let mut cluster = Cluster::new_with(configure);
    for _ in 1..5 {
        cluster.join();
    }
    cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.segment_bytes = 1);
    cluster.reshard(3);
    cluster.advance(Duration::from_secs(5));
    cluster
}

#[track_caller]
fn run<const N: usize>(cluster: &mut Cluster, node: usize, requests: [Request; N]) {
    assert_eq!(requests.map(|request| cluster.call(node, request)), [Reply::DONE; N]);
}

#[test]
fn deletion_decided_before_an_acknowledged_change_is_refused() {
    let cluster = &mut five_nodes(|_| {});
    run(cluster, 0, [create("t"), define("p", max_age(1 << 30))]);
    assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1));
    cluster.advance(Duration::from_secs(1));
    let segment = cluster.segments(0, "t")[0].0;
    let topic = segment.range.topic;
    let leader = cluster.leader(cluster.nodes[0].node.ctx.meta.owner_of(topic).unwrap()).unwrap();
    let outsider = (0..5).find(|node| {
        cluster.nodes[*node]
            .node
            .ctx
            .raft
            .group(cluster.nodes[leader].node.ctx.meta.owner_of(topic).unwrap())
            .is_none()
    });
    for (change, is_kept) in [
        (set(ConfigScope::Cluster, RETENTION_MS, "9000000"), true),
        (alter("t", RETENTION_MS, "-1"), true),
        (bind("t", Some("p")), true),
        (define("p", max_age(1 << 40)), true),
        (set(of_policy("p"), RETENTION_MS, "-1"), true),
        (wire::Request::DeletePolicy { name: name("p"), force: true }.into(), true),
        (create_with("other", 1, RETENTION_MS, "1"), false),
    ] {
        let state = cluster.nodes[leader].node.ctx.meta.state_for(topic);
        let basis = ExpiryBasis {
            limits: state.stored(topic).unwrap().limits_digest(),
            policy_epoch: state.policy_epoch(),
        };
        run(cluster, outsider.unwrap(), [change.clone()]);
        cluster.nodes[leader]
            .node
            .ctx
            .propose_as_leader(&Command::ExpireSegment { segment, basis }, Proposal::Ignore);
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.nodes[leader].node.ctx.meta.contains_segment(segment), is_kept, "{change:?}");
    }
}

#[test]
fn sweep_deletes_nothing_behind_a_lengthening_that_it_has_not_applied() {
    let cluster = &mut five_nodes(|_| {});
    run(cluster, 0, [create_with("t", 1, RETENTION_TOPIC_BYTES, "1")]);
    (0..2).for_each(|_| assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1)));
    cluster.advance(Duration::from_secs(1));
    let segment = cluster.segments(0, "t")[0].0;
    let topic = segment.range.topic;
    let leader = cluster.leader(cluster.nodes[0].node.ctx.meta.owner_of(topic).unwrap()).unwrap();
    let broker = &mut cluster.nodes[leader];
    // The sweep measures one segment per step, so it outlasts its read barrier.
    broker.node.ctx.rt.config.scan_batch_max = 1;
    broker.node.ctx.rt.timers.set(MaintenanceTimer::RetentionSweep, broker.now);
    broker.step(Event::Timer);
    cluster.deliver_all();
    let broker = &mut cluster.nodes[leader];
    let changes = [(RETENTION_TOPIC_BYTES.to_owned(), None)].into();
    broker.node.ctx.propose(&Command::Configure { topic, changes, basis: None }, Proposal::Ignore);
    broker.advance(Duration::from_millis(20));
    assert!(broker.node.maintenance.retention().expiring().any(|id| id == segment));
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.nodes[leader].node.ctx.meta.contains_segment(segment));
}

#[test]
fn every_node_previews_a_policy_with_the_committed_positions() {
    use wire::request::{PreviewRetention, RetentionChange};
    let cluster = &mut five_nodes(|_| {});
    run(cluster, 0, [create("t"), create("empty"), define("p", max_age(1 << 30))]);
    run(cluster, 0, [bind("t", Some("p")), bind("empty", Some("p"))]);
    (0..3).for_each(|_| assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1)));
    cluster.advance(Duration::from_secs(1));
    let Reply::Fetched(page) = cluster.call(0, Request::Fetch(Fetch { max: 1, ..fetch("t") })) else {
        panic!()
    };
    run(cluster, 0, [commit("t", "g", &page.cursor)]);
    let json = Bytes::from(r#"{"retention.read_max_age_ms":0,"retention.unread_max_age_ms":9000000}"#);
    for node in 0..5 {
        let mut ask = |request: wire::Request| match cluster.call(node, request) {
            Reply::Ok(Payload::Policies(json)) => serde_json::from_slice::<serde_json::Value>(&json).unwrap(),
            reply => panic!("{reply:?}"),
        };
        let lowered = ask(wire::Request::PreviewPolicy { name: name("p"), json: json.clone() });
        assert_eq!(lowered["topics"], serde_json::json!(["t"]));
        let preview = PreviewRetention {
            topic: name("t"),
            change: RetentionChange::Define(json.clone()),
            active: Vec::new(),
        };
        assert_eq!(ask(wire::Request::PreviewRetention(preview))["records"], 1);
    }
}

#[test]
fn sweep_that_cannot_confirm_the_defaults_expires_only_by_own_limits() {
    for (scope, is_kept) in [(ConfigScope::Cluster, true), (ConfigScope::Topic(name("t")), false)] {
        let cluster = &mut five_nodes(|_| {});
        run(cluster, 0, [create("t"), set(scope, RETENTION_MS, "20000")]);
        assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1));
        cluster.advance(Duration::from_secs(1));
        let segment = cluster.segments(0, "t")[0].0;
        let leader = cut_off_vnode(cluster, segment.range.topic);
        cluster.advance(Duration::from_secs(130));
        assert_eq!(cluster.nodes[leader].node.ctx.meta.contains_segment(segment), is_kept);
    }
}

#[test]
fn trash_does_not_expire_while_its_period_cannot_be_confirmed() {
    let cluster = &mut five_nodes(|_| {});
    run(cluster, 0, [create("t"), set(ConfigScope::Cluster, "trash.retention.ms", "20000")]);
    let topic = cluster.nodes[0].root_range().topic;
    run(cluster, 0, [wire::Request::DeleteTopic { topic: name("t") }.into()]);
    let leader = cut_off_vnode(cluster, topic);
    cluster.advance(Duration::from_secs(60));
    assert!(cluster.nodes[leader].node.ctx.meta.stored(topic).is_some());
}

#[test]
fn follower_that_knows_the_leader_but_has_not_caught_up_expires_nothing() {
    let mut cluster = Cluster::with_nodes(3);
    let follower = (cluster.leader(CLUSTER).unwrap() + 1) % 3;
    let period = Duration::from_secs(1);
    let since = cluster.nodes[follower].node.ctx.rt.wall;
    cluster.advance(Duration::from_secs(5));
    let ctx = &mut cluster.nodes[follower].node.ctx;
    assert!(ctx.has_period_passed(since, period));
    // No entry arrives in this time.
    ctx.rt.now = ctx.rt.now.plus(Duration::from_secs(20));
    assert!(ctx.raft.has_cluster_leader());
    assert!(!ctx.has_period_passed(since, period));
}

#[test]
fn change_of_limits_is_unconfirmed_while_a_vnode_is_out_of_reach() {
    let cluster = &mut five_nodes(|_| {});
    run(cluster, 0, [create("t"), define("p", max_age(1 << 30))]);
    let topic = cluster.nodes[0].root_range().topic;
    let vnode = cluster.nodes[0].node.ctx.meta.owner_of(topic).unwrap();
    let outsider = (0..5).find(|node| cluster.nodes[*node].node.ctx.raft.group(vnode).is_none()).unwrap();
    cut_off_vnode(cluster, topic);
    cluster.advance(Duration::from_secs(30));
    assert!(cluster.nodes[outsider].node.ctx.raft.lacks_quorum(vnode));
    for change in [
        set(ConfigScope::Cluster, RETENTION_MS, "-1"),
        set(of_policy("p"), RETENTION_MS, "-1"),
        define("p", max_age(1 << 40)),
        wire::Request::DeletePolicy { name: name("p"), force: true }.into(),
    ] {
        assert_eq!(cluster.call(outsider, change), failed(Reason::Unconfirmed));
    }
    assert_eq!(cluster.nodes[outsider].node.ctx.meta.defaults().live.get(RETENTION_MS), Some("-1"));
    run(cluster, outsider, [set(ConfigScope::Cluster, "segment.balance", "false")]);
}

/// Separates a quorum of the topic's vnode from the other nodes, and returns its leader.
fn cut_off_vnode(cluster: &mut Cluster, topic: types::TopicId) -> usize {
    let vnode = cluster.nodes.iter().find_map(|broker| broker.node.ctx.meta.owner_of(topic)).unwrap();
    let leader = cluster.leader(vnode).unwrap();
    let is_follower =
        |node: &usize| *node != leader && cluster.nodes[*node].node.ctx.raft.group(vnode).is_some();
    let follower = (0..5).find(is_follower).unwrap();
    // The others are a majority of the cluster, and could lengthen its limit unseen.
    for other in (0..5).filter(|node| ![leader, follower].contains(node)) {
        cluster.disconnect(leader, other);
        cluster.disconnect(follower, other);
    }
    leader
}

#[test]
fn node_outside_the_vnode_restores_a_topic_in_pages() {
    use wire::backup::Request::{Publish, StageProducers};
    let cluster = &mut five_nodes(|_| {});
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.orphans = crate::OrphanPolicy::Known;
    }
    run(cluster, 0, [create("t")]);
    let original = cluster.nodes[0].root_range().topic;
    let meta = &cluster.nodes[0].node.ctx.meta;
    let copy = types::TopicName::new(b"copy").unwrap();
    let vnode = meta.vnode_for_name(&copy);
    let mut export = meta.state_for(original).export(original).unwrap();
    export.rename(copy);
    let outsider = (0..5).find(|node| cluster.nodes[*node].node.ctx.raft.group(vnode).is_none()).unwrap();
    let topic_id = types::TopicId(7);
    let page = types::Codec::to_bytes(&::metadata::vnode::ProducerPage::default());
    let export = export.encode_restored(topic_id, None, &types::collections::SortedMap::new());
    let stage = wire::Request::Backup(StageProducers { topic: "copy".into(), topic_id, index: 0, page });
    // The node first has to learn that no vnode has the id.
    if cluster.call(outsider, stage.clone()) == failed(Reason::Unavailable) {
        cluster.advance(Duration::from_secs(1));
    }
    assert_eq!(cluster.call(outsider, stage), Reply::DONE);
    let publish = wire::Request::Backup(Publish { topic: "copy".into(), export, pages: 1 });
    assert_eq!(cluster.call(outsider, publish), Reply::DONE);
    assert!(cluster.nodes[outsider].node.ctx.meta.stored(topic_id).is_some());
}
