//! Cluster administration: status, the ring, and draining and removing nodes.

use types::{NodeId, VnodeId};
use wire::request::NodeChange;
use wire::response::{
    ClusterStatus, NodeChanged, NodeState, RaftGroupStatus, RaftMemberState, Resharding, RingPage, RingStep,
};

use super::remote_positions::{OUTSIDER, cluster_with_outsider};
use super::*;

fn status(after: Option<NodeId>, max: u32) -> Request {
    Request::Wire(wire::Request::ClusterStatus { after, max })
}

fn ring(from_token: u32, max: u32) -> Request {
    Request::Wire(wire::Request::DescribeRing { from_token, max })
}

pub(super) fn change_node(node: usize, change: NodeChange, dry_run: bool) -> Request {
    Request::Wire(wire::Request::ChangeNode { node: id(node), change, dry_run })
}

pub(super) fn reshard(to: u32, dry_run: bool) -> Request {
    Request::Wire(wire::Request::Reshard { to, dry_run })
}

fn as_status(reply: Reply) -> ClusterStatus {
    let Reply::Ok(Payload::ClusterStatus(status)) = reply else { panic!("{reply:?}") };
    *status
}

fn as_ring(reply: Reply) -> RingPage {
    let Reply::Ok(Payload::Ring(page)) = reply else { panic!("{reply:?}") };
    page
}

pub(super) fn as_changed(reply: Reply) -> NodeChanged {
    let Reply::Ok(Payload::NodeChanged(changed)) = reply else { panic!("{reply:?}") };
    changed
}

pub(super) fn as_resharding(reply: Reply) -> Resharding {
    let Reply::Ok(Payload::Resharding(resharding)) = reply else { panic!("{reply:?}") };
    resharding
}

fn refusal(changed: &NodeChanged) -> Option<Reason> {
    changed.refusal.as_ref().map(|token| Reason::from_token(token).unwrap())
}

impl Cluster {
    fn status_at(&mut self, node: usize) -> ClusterStatus {
        as_status(self.call(node, status(None, 0)))
    }

    /// Polls through `via` until `node` has left all Raft groups.
    fn wait_until_drained(&mut self, via: usize, node: usize) -> NodeChanged {
        for _ in 0..600 {
            let changed = as_changed(self.call(via, change_node(node, NodeChange::Drain, true)));
            if changed.vnode_count == 0 && !changed.in_cluster_group {
                return changed;
            }
            self.advance(Duration::from_millis(100));
        }
        panic!("the node never drained");
    }
}

#[test]
fn single_node_reports_itself_and_cannot_be_removed() {
    let mut broker = TestBroker::with(|config| {
        config.identity.name = "n0".into();
        config.identity.attributes = [("rack".into(), "r1".into())].into();
        config.bootstrap = BootstrapMode::Create { vnodes: 4 };
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let report = as_status(broker.call(status(None, 0)));
    assert_eq!((report.responder, report.leader, report.lease), (id(0), Some(id(0)), None));
    assert_eq!(
        (report.group.members.len(), report.vnodes, report.leaderless, report.node_count),
        (1, 4, 0, 1)
    );
    let node = &report.nodes[0];
    assert_eq!((node.node, &node.name[..], node.state), (id(0), &b"n0"[..], NodeState::Active));
    assert_eq!((node.connected, node.vnodes, report.more), (true, 4, false));
    assert_eq!(node.attributes, ["rack", "=zone"].map(|key| (Bytes::from(key), Bytes::from("r1"))));

    let vnodes = as_ring(broker.call(ring(0, 0))).vnodes;
    let hash_slots: u64 = vnodes.iter().map(|vnode| vnode.hash_slots).sum();
    assert_eq!((vnodes.len(), hash_slots), (4, types::ring::HASH_SLOTS));
    assert_eq!(vnodes.iter().map(|vnode| vnode.topics).sum::<u32>(), 1);
    assert!(vnodes.iter().all(|vnode| vnode.members == [id(0)] && vnode.leader == Some(id(0))));

    for (node_change, dry_run) in
        [(NodeChange::Drain, true), (NodeChange::Remove, true), (NodeChange::ForceRemove, true)]
    {
        let changed = as_changed(broker.call(change_node(0, node_change, dry_run)));
        assert_eq!((refusal(&changed), changed.vnode_count), (Some(Reason::LastNode), 4), "{node_change:?}");
        assert_eq!(
            broker.call(change_node(0, node_change, false)),
            failed(Reason::LastNode),
            "{node_change:?}"
        );
    }
    assert_eq!(broker.call(change_node(7, NodeChange::Drain, false)), failed(Reason::NoSuchNode));
}

#[test]
fn cluster_requests_require_admin() {
    let mut broker = TestBroker::new();
    for request in [status(None, 0), ring(0, 0), change_node(0, NodeChange::Drain, true), reshard(2, true)] {
        let user = Permissions { produce: true, consume: true, ..NO_PERMISSIONS };
        assert_eq!(broker.call_as(user, request), failed(Reason::PermissionDenied));
    }
}

#[test]
fn large_replies_are_paginated() {
    let mut broker = TestBroker::with(|config| {
        config.bootstrap = BootstrapMode::Create { vnodes: 9 };
        config.frame_bytes_max = types::limits::FRAME_BYTES_MIN;
    });
    let mut seen = Vec::new();
    let mut from = 0;
    loop {
        let page = as_ring(broker.call(ring(from, 4)));
        assert!(page.vnodes.len() <= 4 && !page.vnodes.is_empty());
        seen.extend(page.vnodes.iter().map(|vnode| vnode.vnode));
        from = page.vnodes.last().unwrap().token + 1;
        if !page.more {
            break;
        }
    }
    assert_eq!(seen, (0..9).map(VnodeId).collect::<Vec<_>>());
    assert!(as_status(broker.call(status(Some(id(0)), 0))).nodes.is_empty(), "there is none after it");
    // The plan does not fit a frame, so the reply has the full count and only some of the steps.
    let resharding = as_resharding(broker.call(reshard(200, true)));
    assert_eq!((resharding.from, resharding.to, resharding.step_count), (9, 200, 191));
    assert!(resharding.steps.len() < 191 && !resharding.steps.is_empty());
}

#[test]
fn node_entry_larger_than_a_frame_is_unsupported() {
    let mut broker = TestBroker::with(|config| {
        config.frame_bytes_max = types::limits::FRAME_BYTES_MIN;
        let attribute = |at: u32| (format!("key-{at}").into(), "v".repeat(200).into());
        config.identity.attributes = (0..8).map(attribute).collect();
    });
    assert_eq!(broker.call(status(None, 0)), failed(Reason::Unsupported));
}

#[test]
fn reshard_dry_run_changes_nothing() {
    let mut broker = TestBroker::new();
    let grown = as_resharding(broker.call(reshard(3, true)));
    let split =
        |vnode, source, token| RingStep::Split { vnode: VnodeId(vnode), source: VnodeId(source), token };
    assert_eq!((grown.from, grown.to, grown.step_count), (1, 3, 2));
    assert_eq!(grown.steps[0], split(1, 0, 1 << 31));
    assert_eq!(as_resharding(broker.call(reshard(1, true))).steps, []);
    assert_eq!(as_ring(broker.call(ring(0, 0))).vnodes.len(), 1);
    let too_many = u32::try_from(types::limits::VNODES_MAX + 1).unwrap();
    for bad in [too_many, u32::MAX] {
        assert_eq!(broker.call(reshard(bad, true)), failed(Reason::InvalidVnodeCount));
        assert_eq!(broker.call(reshard(bad, false)), failed(Reason::InvalidVnodeCount));
    }
}

/// The reporting node, and each member's `(node, is voter, status)` in node order.
fn member_statuses(state: &RaftGroupStatus) -> (Option<NodeId>, Vec<(NodeId, bool, RaftMemberState)>) {
    let mut members: Vec<_> =
        state.members.iter().map(|member| (member.node, member.voter, member.state)).collect();
    members.sort_unstable();
    (state.reported_by, members)
}

#[test]
fn any_node_reports_an_unreachable_raft_member() {
    let mut cluster = Cluster::with_nodes(4);
    cluster.advance(Duration::from_secs(2));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let query = |cluster: &mut Cluster, via: usize| {
        let group = as_ring(cluster.call(via, ring(0, 0))).vnodes[0].group.clone();
        member_statuses(&group)
    };
    let (reported_by, members) = query(&mut cluster, leader);
    assert_eq!(reported_by, Some(id(leader)));
    let is_healthy = |(_, voter, member_status): &(NodeId, bool, RaftMemberState)| {
        *voter && *member_status == RaftMemberState::InSync
    };
    assert!(members.len() == 3 && members.iter().all(is_healthy), "{members:?}");
    // The reply is the same on a non-member, which has to query the leader.
    for via in 0..4 {
        assert_eq!(query(&mut cluster, via), (reported_by, members.clone()), "{via}");
    }

    let isolated = members.iter().map(|(node, ..)| *node).find(|node| *node != id(leader)).unwrap();
    let isolated = (0..4).find(|node| id(*node) == isolated).unwrap();
    cluster.isolate(isolated);
    cluster.advance(Duration::from_secs(3));
    let leader = id(cluster.leader(FIRST_VNODE).unwrap());
    for via in (0..4).filter(|node| *node != isolated) {
        let (reported_by, members) = query(&mut cluster, via);
        assert_eq!(reported_by, Some(leader), "{via}");
        let unreachable =
            members.iter().filter(|(.., member_status)| *member_status == RaftMemberState::Unreachable);
        assert_eq!(unreachable.map(|(node, ..)| *node).collect::<Vec<_>>(), [id(isolated)], "{via}");
        let state = as_status(cluster.call(via, status(None, 0))).group;
        assert!(state.reported_by.is_some_and(|node| node != id(isolated)), "{state:?}");
    }
    // An isolated node reports the status as unknown instead of using stale data.
    let (reported_by, members) = query(&mut cluster, isolated);
    assert!(
        reported_by.is_none()
            && members.iter().all(|(.., member_status)| *member_status == RaftMemberState::Unknown)
    );
}

#[test]
fn learner_is_reported_until_promoted() {
    let mut cluster = Cluster::with_nodes(2);
    let late = cluster.join();
    let is_learner = |cluster: &Cluster| {
        let leader = cluster.leader(FIRST_VNODE).map(|leader| &cluster.nodes[leader].node.ctx.raft);
        let group = leader.and_then(|raft| raft.group(FIRST_VNODE));
        group.is_some_and(|group| {
            group
                .members()
                .iter()
                .any(|(member, role)| member.node == id(late) && role == raft::MemberRole::Learner)
        })
    };
    cluster.wait_until("the new node is a learner", is_learner);
    let is_voter = |cluster: &mut Cluster, via| {
        let group = as_ring(cluster.call(via, ring(0, 0))).vnodes[0].group.clone();
        group.members.into_iter().find(|member| member.node == id(late)).map(|member| member.voter)
    };
    for via in [0, 1] {
        assert_eq!(is_voter(&mut cluster, via), Some(false), "{via}");
    }
    let gauges = |cluster: &Cluster| {
        let stats_of = |node: &TestBroker| node.node.gauges().cluster;
        let all: Vec<_> = cluster.nodes.iter().map(stats_of).collect();
        (
            all.iter().map(|stats| stats.learners).sum::<usize>(),
            all.iter().map(|stats| stats.unreachable).sum::<usize>(),
        )
    };
    assert!(gauges(&cluster).0 > 0);
    cluster.wait_until("the learner is promoted", |cluster| {
        cluster.voters(FIRST_VNODE) == 3 && cluster.voters(CLUSTER) == 3
    });
    cluster.advance(Duration::from_secs(1));
    assert_eq!((is_voter(&mut cluster, 0), gauges(&cluster)), (Some(true), (0, 0)));
    cluster.isolate(late);
    cluster.advance(Duration::from_secs(3));
    assert!(gauges(&cluster).1 > 0, "the leader counts the member as unreachable");
}

#[test]
fn member_with_a_failed_log_is_reported_as_stopped() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let faulty = (leader + 1) % 3;
    cluster.nodes[faulty].raft.fail_writes = Some(ErrorKind::Full);
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.wait_until("the Raft replica stops", |cluster| {
        cluster.nodes[faulty]
            .node
            .ctx
            .raft
            .group(FIRST_VNODE)
            .is_some_and(|group| group.role() == raft::Role::Stopped)
    });
    for via in [leader, (leader + 2) % 3, faulty] {
        let group = as_ring(cluster.call(via, ring(0, 0))).vnodes[0].group.clone();
        let member = group.members.iter().find(|member| member.node == id(faulty)).unwrap();
        assert_eq!((group.reported_by, member.state), (Some(id(leader)), RaftMemberState::Stopped), "{via}");
    }
    assert!(cluster.nodes[faulty].node.gauges().cluster.failed > 0);
    let subject = wire::request::Subject::Node { node: id(faulty) };
    let explained = cluster.call(leader, wire::Request::Explain(subject));
    let Reply::Ok(Payload::Explanation(report)) = explained else { panic!("{explained:?}") };
    assert_eq!((&report.cause[..], report.reported_by), (&b"raft_log_failed"[..], id(faulty)), "{report:?}");
}

#[test]
fn status_query_completes_when_peers_disconnect() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let via = (leader + 1) % 3;
    let pending = cluster.nodes[via].send(ring(0, 0));
    assert_eq!(cluster.nodes[via].reply(pending), None, "the node queries its peers first");
    cluster.isolate(via);
    cluster.deliver_all();
    let group = as_ring(cluster.nodes[via].reply(pending).unwrap()).vnodes[0].group.clone();
    assert_eq!((group.reported_by, group.members.len()), (None, 3));
}

#[test]
fn every_node_reports_all_nodes() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.wait_until("the lease is held", |cluster| {
        cluster.nodes.iter().all(|node| node.node.ctx.meta.cluster().lease().holder.is_some())
    });
    for via in 0..3 {
        let report = cluster.status_at(via);
        assert_eq!((report.responder, report.node_count, report.nodes.len()), (id(via), 3, 3));
        let leader = cluster.leader(CLUSTER).unwrap();
        assert_eq!((report.leader, report.lease), (Some(id(leader)), Some(id(leader))));
        assert!(report.group.members.iter().all(|member| member.voter) && report.group.members.len() == 3);
        assert!(report.nodes.iter().all(|node| node.connected && node.vnodes == 1));
    }
    let page = as_status(cluster.call(1, status(Some(id(0)), 1)));
    assert_eq!((page.nodes[0].node, page.more), (id(1), true));
    cluster.isolate(2);
    cluster.deliver_all();
    let report = cluster.status_at(0);
    let connected: Vec<bool> = report.nodes.iter().map(|node| node.connected).collect();
    assert_eq!(connected, [true, true, false]);
}

#[test]
fn a_node_is_drained_and_removed() {
    let mut cluster = Cluster::with_nodes(4);
    cluster.wait_until("the vnode has three voters", |cluster| cluster.voters(FIRST_VNODE) == 3);
    let leaving = cluster.leader(FIRST_VNODE).unwrap();
    let via = (leaving + 1) % 4;
    // A dry run reports the node's vnodes and changes nothing.
    let dry_run = as_changed(cluster.call(via, change_node(leaving, NodeChange::Drain, true)));
    assert_eq!((refusal(&dry_run), dry_run.vnodes), (None, vec![FIRST_VNODE]));
    let find_leaving =
        |report: &ClusterStatus| report.nodes.iter().find(|node| node.node == id(leaving)).cloned();
    assert_eq!(find_leaving(&cluster.status_at(via)).unwrap().state, NodeState::Active);
    assert_eq!(
        cluster.call(via, change_node(leaving, NodeChange::Remove, false)),
        failed(Reason::NodeNotDrained)
    );

    as_changed(cluster.call(via, change_node(leaving, NodeChange::Drain, false)));
    assert_eq!(find_leaving(&cluster.status_at(via)).unwrap().state, NodeState::Draining);
    let dry_run = as_changed(cluster.call(via, change_node(leaving, NodeChange::Remove, true)));
    assert_eq!(refusal(&dry_run), Some(Reason::NodeNotDrained), "the drain has not finished");
    assert_eq!(cluster.wait_until_drained(via, leaving).segments, 0);

    let dry_run = as_changed(cluster.call(via, change_node(leaving, NodeChange::Remove, true)));
    assert_eq!(refusal(&dry_run), None);
    as_changed(cluster.call(via, change_node(leaving, NodeChange::Remove, false)));
    let report = cluster.status_at(via);
    assert_eq!((report.node_count, find_leaving(&report)), (3, None));
    assert_eq!(
        cluster.call(via, change_node(leaving, NodeChange::Undrain, false)),
        failed(Reason::NoSuchNode),
        "a removed node id cannot return"
    );
    assert_eq!(cluster.call(via, create("t")), Reply::DONE);
}

#[test]
fn node_is_not_drained_while_its_replacement_cannot_vote() {
    for has_all_topics in [false, true] {
        let mut cluster = Cluster::with_nodes(4);
        let hosts = |node: &TestBroker, group| node.node.ctx.raft.group(group).is_some();
        let replacement = cluster.nodes.iter().position(|node| !hosts(node, FIRST_VNODE)).unwrap();
        let leaving = (replacement + 1) % 4;
        if has_all_topics {
            cluster.keep_complete_views(replacement);
        }
        cluster.hold(move |_, to, message| match message {
            _ if to != replacement => false,
            peer::Message::Raft(batch) => batch.iter().any(|message| message.vnode == FIRST_VNODE),
            peer::Message::RaftBulk(message) => message.vnode == FIRST_VNODE,
            _ => false,
        });
        as_changed(cluster.call(leaving, change_node(leaving, NodeChange::Drain, false)));
        cluster.wait_until("only the vnode's Raft group has the node", |cluster| {
            let is_placed =
                |node: &TestBroker| node.node.ctx.meta.placement(FIRST_VNODE).contains(&id(leaving));
            !cluster.nodes.iter().any(is_placed) && !hosts(&cluster.nodes[leaving], CLUSTER)
        });
        for via in 0..4 {
            let drain = as_changed(cluster.call(via, change_node(leaving, NodeChange::Drain, true)));
            assert_eq!(drain.vnodes, [FIRST_VNODE], "via {via}");
            assert_eq!(cluster.node_fact(via, leaving, "vnodes").as_deref(), Some("1"));
            let removal = cluster.call(via, change_node(leaving, NodeChange::Remove, false));
            assert_eq!(removal, failed(Reason::NodeNotDrained), "via {via}");
        }
        cluster.release();
        cluster.wait_until_drained(replacement, leaving);
        as_changed(cluster.call(replacement, change_node(leaving, NodeChange::Remove, false)));
    }
}

#[test]
fn every_node_knows_whether_another_is_in_the_cluster_raft_group() {
    let mut cluster = Cluster::with_nodes(4);
    let is_member = [0, 1, 2, 3].map(|node| cluster.nodes[node].node.ctx.raft.group(CLUSTER).is_some());
    assert!(is_member.contains(&false));
    for via in 0..4 {
        let ask = |node| as_changed(cluster.call(via, change_node(node, NodeChange::Drain, true)));
        assert_eq!([0, 1, 2, 3].map(ask).map(|usage| usage.in_cluster_group), is_member, "via {via}");
    }
}

#[test]
fn non_member_removes_a_node_only_after_the_cluster_leader_has_reported() {
    let mut cluster = Cluster::with_nodes(4);
    let via = (0..4).find(|node| cluster.nodes[*node].node.ctx.raft.group(CLUSTER).is_none()).unwrap();
    as_changed(cluster.call(via, change_node(via, NodeChange::Drain, false)));
    cluster.wait_until_drained(via, via);
    let query = crate::control::StatusQuery::Groups(vec![CLUSTER]).to_message();
    cluster.hold(move |_, _, message| *message == query);
    let request = cluster.nodes[via].send(change_node(via, NodeChange::Remove, false));
    cluster.wait_until("the node asks for the members", |cluster| !cluster.held.is_empty());
    cluster.isolate(via);
    cluster.deliver_all();
    assert_eq!(cluster.nodes[via].reply(request), Some(failed(Reason::Unavailable)));
    cluster.release();
    cluster.reconnect(via);
    cluster.advance(Duration::from_secs(1));
    assert_eq!(refusal(&as_changed(cluster.call(via, change_node(via, NodeChange::Remove, true)))), None);
}

#[test]
fn drain_can_be_undone() {
    let mut cluster = Cluster::with_nodes(2);
    as_changed(cluster.call(0, change_node(1, NodeChange::Drain, false)));
    assert_eq!(cluster.call(0, change_node(0, NodeChange::Drain, false)), failed(Reason::LastNode));
    as_changed(cluster.call(1, change_node(1, NodeChange::Undrain, false)));
    let states: Vec<NodeState> = cluster.status_at(1).nodes.iter().map(|node| node.state).collect();
    assert_eq!(states, [NodeState::Active, NodeState::Active]);
}

#[test]
fn node_with_replicas_is_removed_only_by_force() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(2, create("t")), Reply::DONE);
    assert_eq!(cluster.call(2, produce("t", &["a"])), produced(1));
    as_changed(cluster.call(0, change_node(2, NodeChange::Shrink, false)));
    let drained = cluster.wait_until_drained(0, 2);
    assert_eq!(drained.segments, 1, "records do not move yet");
    let removed = cluster.call(0, change_node(2, NodeChange::Remove, false));
    assert_eq!(removed, failed(Reason::NodeNotDrained));
    let forced = as_changed(cluster.call(0, change_node(2, NodeChange::ForceRemove, false)));
    assert_eq!((forced.refusal, forced.segments), (None, 1));
    assert_eq!(cluster.status_at(0).node_count, 2);
}

#[test]
fn range_resumes_after_its_only_replica_is_force_removed() {
    use crate::tests::kafka_fetch;
    let mut cluster = Cluster::with_nodes(3);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("replication.factor", 1));
    assert_eq!(cluster.call(2, create("t")), Reply::DONE);
    assert_eq!(cluster.call(2, produce("t", &["a"])), produced(1));
    let replica_node = (0..3)
        .find(|node| cluster.nodes[*node].node.ctx.replicas.store().replicas().next().is_some())
        .unwrap();
    let other = (replica_node + 1) % 3;
    cluster.isolate(replica_node);
    cluster.advance(Duration::from_secs(30));
    assert_eq!(cluster.call(other, produce("t", &["b"])), failed(Reason::Unavailable), "it may come back");
    as_changed(cluster.call(other, change_node(replica_node, NodeChange::ForceRemove, false)));
    cluster.advance(Duration::from_secs(30));
    assert_eq!(cluster.call(other, produce("t", &["c"])), produced(1));
    let Reply::Fetched(fetched) = cluster.call(other, Request::Fetch(fetch("t"))) else { panic!("no page") };
    assert_eq!(fetched.lost, wire::response::Page::LOST_UNKNOWN);
    assert_eq!(Page::decode(fetched).values, ["c"]);

    let lag = wire::Request::GroupLag { topic: name("t"), group: name("g"), from_range: 0, max: 0 };
    let Reply::Ok(Payload::GroupLag(lag)) = cluster.call(other, lag) else { panic!("no lag") };
    assert_eq!(lag.records, 1, "reserved offsets are not records");
    let cannot_report = Request::Fetch(crate::Fetch { stops_at_loss: true, ..fetch("t") });
    let Reply::Fetched(fetched) = cluster.call(other, cannot_report) else { panic!("no page") };
    assert_eq!(Page::decode(fetched).values, ["c"], "the removal has accepted its gap");
    assert_eq!(kafka_fetch::open_gaps(cluster.call(other, wire::Request::ListGaps { topic: name("t") })), []);
    let from_start = kafka_fetch::kafka_fetch(&[kafka_fetch::at(&cluster.nodes[other], 0)], 0);
    assert!(matches!(kafka_fetch::results(cluster.call(other, from_start))[..], [Ok((1, ..))]));
}

#[test]
fn readers_pass_a_sealed_segment_only_after_its_node_is_force_removed() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("replication.factor", 1));
    assert_eq!(cluster.call(2, create("t")), Reply::DONE);
    assert_eq!(cluster.call(2, produce("t", &["a", "b"])), produced(2));
    let holder = super::repair::node_index(cluster.segments(2, "t")[0].1.replicas[0]);
    let other = (holder + 1) % 3;
    cluster.restart(holder);
    cluster.wait_until("the segment is sealed", |cluster| !cluster.segments(other, "t")[0].1.is_active());
    cluster.isolate(holder);
    cluster.advance(Duration::from_secs(30));
    assert_eq!(cluster.call(other, produce("t", &["c"])), produced(1));
    let explain = |cluster: &mut Cluster| {
        let subject = wire::request::Subject::Range { topic: name("t"), range: 0 };
        format!("{:?}", cluster.call(other, wire::Request::Explain(subject)))
    };
    assert_eq!(cluster.call(other, Request::Fetch(fetch("t"))), failed(Reason::Unavailable));
    assert!(explain(&mut cluster).contains("no_replica"));

    as_changed(cluster.call(other, change_node(holder, NodeChange::ForceRemove, false)));
    cluster.advance(Duration::from_secs(1));
    let Reply::Fetched(fetched) = cluster.call(other, Request::Fetch(fetch("t"))) else { panic!("no page") };
    assert_eq!(fetched.lost, 2);
    assert_eq!(Page::decode(fetched).values, ["c"]);
    let text = explain(&mut cluster);
    assert!(text.contains("2 record(s) in segment 0") && !text.contains("no_replica"), "{text}");
}

#[test]
fn reshard_requires_the_lease() {
    let mut cluster = Cluster::with_nodes(3);
    let other = (cluster.leader(CLUSTER).unwrap() + 1) % 3;
    assert_eq!(cluster.call(other, reshard(2, false)), failed(Reason::NotLeaseHolder));
    let dry_run = as_resharding(cluster.call(other, reshard(2, true)));
    assert_eq!((dry_run.refusal.as_deref(), dry_run.step_count), (Some(&b"not_lease_holder"[..]), 1));
}

#[test]
fn concurrent_node_changes_both_apply() {
    let mut cluster = Cluster::with_nodes(4);
    // Both changes are based on the same node list, so the second must be recomputed.
    let requests = [(0, 2), (1, 3)]
        .map(|(at, node)| (at, cluster.nodes[at].send(change_node(node, NodeChange::Drain, false))));
    cluster.advance(Duration::from_secs(1));
    for (at, request) in requests {
        as_changed(cluster.nodes[at].reply(request).unwrap());
    }
    let states: Vec<NodeState> = cluster.status_at(0).nodes.iter().map(|node| node.state).collect();
    assert_eq!(states, [NodeState::Active, NodeState::Active, NodeState::Draining, NodeState::Draining]);
}

#[test]
fn registration_conflicts_are_logged_once() {
    use crate::api::action::{LogEvent, RegistrationConflict};
    let unlisted_events = |cluster: &Cluster, node: usize| {
        let mut events = Vec::new();
        for log_event in &cluster.nodes[node].log_events {
            if let LogEvent::RegistrationConflict(reason) = log_event {
                events.push(reason.clone());
            }
        }
        events
    };
    let mut cluster = Cluster::with_nodes(3);
    // Join with a name that is already registered.
    let at = cluster.nodes.len();
    cluster.nodes.push(TestBroker::started(cluster.nodes[0].backend(), |config| {
        set_identity(config, at);
        config.identity.name = "n1".into();
        config.bootstrap = BootstrapMode::Join;
    }));
    (0..at).for_each(|other| cluster.connect(other, at));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(unlisted_events(&cluster, at), [RegistrationConflict::NameTaken { by: id(1) }]);
    // Its peers also report it as unregistered.
    assert_eq!(cluster.status_at(0).unlisted, [id(at)]);
    cluster.isolate(at);
    cluster.deliver_all();
    assert!(cluster.status_at(0).unlisted.is_empty());
    cluster.reconnect(at);
    cluster.deliver_all();
    cluster.nodes[2].config.identity.name = "other".into();
    cluster.restart(2);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(unlisted_events(&cluster, 2), [RegistrationConflict::Renamed { registered: "n2".to_owned() }]);
    assert!(matches!(
        cluster.call(0, change_node(1, NodeChange::ForceRemove, false)),
        Reply::Ok(Payload::NodeChanged(_))
    ));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(unlisted_events(&cluster, 1), [RegistrationConflict::Removed]);
    assert!(unlisted_events(&cluster, 0).is_empty());
}

#[test]
fn replacement_node_reports_no_conflict_from_metadata_that_may_be_stale() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.hold(|from, _, message| from == 3 && matches!(message, peer::Message::ReadIndex { .. }));
    cluster.nodes.push(TestBroker::started(cluster.nodes[0].backend(), |config| {
        set_identity(config, 3);
        config.identity.name = "n1".into();
        config.bootstrap = BootstrapMode::Join;
    }));
    cluster.reconnect(3);
    cluster.wait_until("it sees its predecessor", |it| {
        it.nodes[3].node.ctx.meta.cluster().node(id(1)).is_some()
    });
    cluster.advance(Duration::from_secs(1));
    as_changed(cluster.call(0, change_node(1, NodeChange::ForceRemove, false)));
    cluster.release();
    cluster.wait_until("it joins", |it| it.nodes[3].node.registration() == crate::Registration::Member);
    let mut events = cluster.nodes[3].log_events.iter();
    assert!(!events.any(|it| matches!(it, crate::LogEvent::RegistrationConflict(_))));
}

#[test]
fn non_member_reports_the_current_leader_of_a_vnode() {
    let mut cluster = cluster_with_outsider();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    // The disconnect erases the leader hint.
    cluster.disconnect(OUTSIDER, leader);
    cluster.connect(OUTSIDER, leader);
    cluster.deliver_all();
    assert_eq!(as_ring(cluster.call(OUTSIDER, ring(0, 0))).vnodes[0].leader, Some(id(leader)));
    cluster.nodes[OUTSIDER].node.ctx.raft.note_leader(FIRST_VNODE, id((leader + 1) % 3));
    assert_eq!(as_ring(cluster.call(OUTSIDER, ring(0, 0))).vnodes[0].leader, Some(id(leader)));
}

#[test]
fn non_member_reports_the_term_of_the_cluster_raft_group() {
    let mut cluster = cluster_with_outsider();
    assert!(!cluster.nodes[OUTSIDER].node.has_group(CLUSTER));
    let leader = cluster.leader(CLUSTER).unwrap();
    let term = cluster.nodes[leader].node.raft_replica(CLUSTER).unwrap().term();
    cluster.nodes[OUTSIDER].node.ctx.raft.note_leader(CLUSTER, id((leader + 1) % 3));
    let status = cluster.status_at(OUTSIDER);
    assert_eq!((status.term, status.leader), (term.0, Some(id(leader))));
}

#[test]
fn duplicate_broker_id_cannot_join_and_a_member_serves_under_its_first() {
    use crate::Registration;
    let mut cluster = Cluster::with_nodes(3);
    cluster.nodes.push(TestBroker::started(cluster.nodes[0].backend(), |config| {
        set_identity(config, 3);
        config.kafka.broker_id = Some(1);
        config.bootstrap = BootstrapMode::Join;
    }));
    for other in 0..3 {
        cluster.connect(other, 3);
    }
    let taken = Registration::BrokerIdTaken { by: id(0) };
    cluster.wait_until("it is refused", |cluster| cluster.nodes[3].node.registration() == taken);
    for (wanted, expected) in [
        (Some(0), Registration::Member),
        (Some(7), Registration::BrokerIdChanged { registered: 0 }),
        (None, Registration::Member),
    ] {
        cluster.nodes[3].config.kafka.broker_id = wanted;
        cluster.restart(3);
        cluster.wait_until("it knows its state", |cluster| cluster.nodes[3].node.registration() == expected);
        let node = &cluster.nodes[3].node;
        assert_eq!(node.ctx.meta.cluster().broker_id(id(3)), Some(0));
        assert_eq!(node.kafka_problem(Duration::ZERO), None);
    }
}
