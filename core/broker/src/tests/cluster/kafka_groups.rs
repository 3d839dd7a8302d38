//! The coordinator of Kafka groups through failovers, resharding and splits.

use types::GroupName;

use super::*;
use crate::api::kafka::groups::{
    self, Client, Committer, GroupError, GroupOp, GroupReply, GroupRequest, Identity, Join, SyncGroup,
};
use crate::api::kafka::{Exchange, Listener};
use crate::kafka_groups::coordinator_vnode;

pub(super) fn group_name(group: &str) -> GroupName {
    GroupName::new(group.as_bytes()).unwrap()
}

pub(super) fn request(group: &str, op: GroupOp) -> Request {
    groups::Request::Group(GroupRequest { group: group.to_owned().into(), op }).into()
}

pub(super) fn ask(cluster: &mut Cluster, node: usize, request: Request) -> GroupReply {
    groups::Request::reply(cluster.call(node, request)).unwrap()
}

pub(super) fn coordinator(cluster: &Cluster, group: &str) -> usize {
    cluster.leader(coordinator_vnode(&cluster.nodes[0].node.ctx.meta, &group_name(group))).unwrap()
}

/// The client behind the requests of these tests.
pub(super) fn admin_client() -> Client {
    Client {
        user: user_with(Permissions { admin: true, ..Permissions::default() }).into(),
        ..Client::default()
    }
}

pub(super) fn join(member: Identity) -> GroupOp {
    GroupOp::Join(Join {
        member,
        client: admin_client(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![("range".into(), Bytes::new())],
        topics: vec![TopicName::new(b"t").unwrap()],
        reason: None,
        can_retry_with_id: false,
        can_skip_assignment: false,
    })
}

/// Makes a group stable in generation 1, with one member that has all partitions of `t`.
pub(super) fn start_group(cluster: &mut Cluster, group: &str) -> Identity {
    let node = coordinator(cluster, group);
    cluster.nodes[node].node.ctx.rt.config.set_period("group.initial.rebalance.delay.ms", Duration::ZERO);
    let reply = ask(cluster, node, request(group, join(Identity::default())));
    let GroupReply::Joined(joined) = reply else { panic!("{reply:?}") };
    let member = Identity { id: joined.member, instance: None };
    let topic = cluster.nodes[node].node.ctx.meta.topic_by_name(&TopicName::new(b"t").unwrap());
    let partitions = (0..).take(topic.map_or(1, |(_, it)| it.partition_count())).collect();
    let assignments = vec![(member.id.clone(), ::kafka::consumer::assignment(&[("t", partitions)]))];
    let sync = SyncGroup { member: member.clone(), generation: 1, assignments, ..SyncGroup::default() };
    assert!(matches!(ask(cluster, node, request(group, GroupOp::Sync(sync))), GroupReply::Synced { .. }));
    member
}

fn heartbeat(cluster: &mut Cluster, node: usize, group: &str, member: &Identity) -> GroupReply {
    ask(cluster, node, request(group, GroupOp::Heartbeat { member: member.clone(), generation: 1 }))
}

#[test]
fn failover_causes_no_rebalance_and_a_deposed_coordinator_announces_nothing() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.join();
    for node in 0..3 {
        cluster.nodes[node].config.kafka.address = Some(format!("n{node}:9092").into());
        cluster.restart(node);
        cluster.wait_until("all are ready", |cluster| cluster.nodes.iter().all(|it| it.ready));
    }
    cluster.advance(Duration::from_secs(3));
    let member = start_group(&mut cluster, "g");
    let old = coordinator(&cluster, "g");
    let epoch =
        |cluster: &Cluster, node: usize| cluster.nodes[node].node.kafka_groups.epoch(&group_name("g"));
    let first_epoch = epoch(&cluster, old);
    cluster.isolate(old);
    let not_coordinator = GroupReply::Failed(GroupError::NotCoordinator);
    assert_eq!(ask(&mut cluster, old, request("g", join(member.clone()))), not_coordinator);
    assert_eq!(cluster.nodes[old].node.gauges().kafka_groups.bytes, 0);

    cluster
        .wait_until("another node has loaded the group", |it| (0..3).any(|at| epoch(it, at) > first_epoch));
    let new = coordinator(&cluster, "g");
    let applied = cluster.nodes[new].node.ctx.meta.vnode_state(FIRST_VNODE).applied();
    assert_eq!(heartbeat(&mut cluster, new, "g", &member), GroupReply::Done);
    assert_eq!(cluster.nodes[new].node.ctx.meta.vnode_state(FIRST_VNODE).applied(), applied);
    for other in (0..4).filter(|node| ![old, new].contains(node)) {
        assert_eq!(heartbeat(&mut cluster, other, "g", &member), not_coordinator);
        let find = groups::Request::FindCoordinator { group: "g".into(), listener: Listener::Main };
        let found = ask(&mut cluster, other, find.into());
        assert!(matches!(&found, GroupReply::Coordinator(it) if it.host == format!("n{new}")), "{found:?}");
    }
    cluster
        .wait_until("the silent member expires", |it| it.nodes[new].node.gauges().kafka_groups.members == 0);
}

#[test]
fn groups_move_with_a_reshard_and_their_topics_stay_hidden() {
    let mut cluster = Cluster::with_nodes(3);
    let groups = ["a", "b", "c", "d", "e", "f"].map(|group| (group, start_group(&mut cluster, group)));
    for vnodes in [3, 1] {
        cluster.reshard(vnodes);
        for (group, member) in &groups {
            let node = coordinator(&cluster, group);
            assert_eq!(heartbeat(&mut cluster, node, group, member), GroupReply::Done);
        }
        let gauges = Vec::from_iter(cluster.nodes.iter().map(|it| it.node.gauges()));
        assert_eq!(gauges.iter().map(|it| it.kafka_groups.members).sum::<usize>(), groups.len());
        assert!(gauges.iter().all(|it| it.topics == 0));
        let used = cluster.nodes[0].node.ctx.meta.vnodes().filter(|it| it.coordinators().next().is_some());
        assert_eq!(used.count() > 1, vnodes > 1);
    }
}

#[test]
fn coordinator_outside_the_topics_vnode_rebalances_after_a_split() {
    let mut cluster = Cluster::with_nodes(5);
    cluster.reshard(6);
    cluster.advance(Duration::from_secs(5));
    let vnode = cluster.nodes[0].node.ctx.meta.vnode_for_name(&TopicName::new(b"t").unwrap());
    let is_outside =
        |group: &String| cluster.nodes[coordinator(&cluster, group)].node.ctx.meta.is_partial(vnode);
    let group = (0..100).map(|number| format!("g{number}")).find(is_outside).unwrap();
    let node = coordinator(&cluster, &group);
    let insider = cluster.leader(vnode).unwrap();
    assert_eq!(cluster.call(insider, create("t")), Reply::DONE);
    let member = start_group(&mut cluster, &group);
    cluster.call(insider, split(0));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(
        heartbeat(&mut cluster, node, &group, &member),
        GroupReply::Failed(GroupError::RebalanceInProgress)
    );
}

#[test]
fn next_generation_waits_for_an_accepted_commit_without_expiring() {
    let mut cluster = Cluster::with_nodes(1);
    let member = start_group(&mut cluster, "g");
    let broker = &mut cluster.nodes[0];
    let session = broker.session(&user_with(Permissions { admin: true, ..Permissions::default() }));
    let by = Committer {
        member: member.id.clone(),
        instance: None,
        generation: 1,
        knows_member_epochs: false,
        leader_epoch: None,
        topic_id: None,
        transaction: None,
    };
    let ticket = broker
        .node
        .kafka_groups
        .begin_commit(&mut broker.node.ctx, &session, &group_name("g"), &by, &TopicName::new(b"t").unwrap())
        .unwrap();
    let id = broker.send(request("g", join(member)));
    broker.run_to_idle();
    broker.advance(Duration::from_secs(100));
    assert_eq!((broker.reply(id), broker.node.gauges().kafka_groups.members), (None, 1));
    broker.node.kafka_groups.end_commit(&mut broker.node.ctx, &ticket);
    let actions = std::mem::take(&mut broker.node.ctx.rt.out);
    broker.perform(actions);
    assert!(matches!(broker.reply(id).and_then(groups::Request::reply), Some(GroupReply::Joined(_))));
}

#[test]
fn denial_is_retriable_unless_a_barrier_confirms_it() {
    let mut cluster = Cluster::with_nodes(3);
    start_group(&mut cluster, "g");
    let node = coordinator(&cluster, "g");
    let producer = Permissions { produce: true, ..Permissions::default() };
    for error in [GroupError::Denied, GroupError::Unavailable] {
        let reply = cluster.call_as(node, producer, request("g", join(Identity::default())));
        assert_eq!(reply, GroupReply::Failed(error).into());
        cluster.isolate(node);
    }
}
