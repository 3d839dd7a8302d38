//! Regressions that need a fault or a delayed message at one particular moment. Each test asserts that it
//! reached that moment.

use consensus::RaftEnvelope;
use membership::Status;
use peer::Message;
use peer::message::group::{GroupKey, MemberStatus};
use storage::store::{FailReason, State};
use types::cursor::Cursor;
use types::{GroupName, SegmentId, TopicId, VnodeId};

use super::members::{as_member, cluster_with_four_ranges, coordinator, fetch_page, produce_numbered};
use super::regressions::{SECOND, TOPICS, drain};
use super::repair::gossip_status;
use super::*;
use crate::metadata::{Catalog, nodes};

fn meta(cluster: &Cluster, node: usize) -> &Catalog {
    &cluster.nodes[node].node.ctx.meta
}

fn topic_id(cluster: &Cluster, topic: &str) -> TopicId {
    meta(cluster, 0).topic_by_name(&TopicName::new(topic.as_bytes()).unwrap()).unwrap().0
}

/// One of `TOPICS` that has left the first vnode.
pub(super) fn moved_topic(cluster: &Cluster) -> &'static str {
    let has_moved = |topic: &&str| meta(cluster, 0).owner_of(topic_id(cluster, topic)) != Some(FIRST_VNODE);
    TOPICS.into_iter().find(has_moved).expect("a topic has moved")
}

pub(super) fn carries_entries(message: &Message) -> bool {
    matches!(message, Message::Raft(_) | Message::RaftBulk(_) | Message::ObserveReply(_))
}

/// Delivers the held Raft envelopes that `select` accepts, and drops the others.
fn deliver_only(cluster: &mut Cluster, select: fn(RaftEnvelope) -> bool) {
    for (from, action) in std::mem::take(&mut cluster.held) {
        let Action::Send { to, message: Message::Raft(mut envelopes) } = action else {
            cluster.held.push((from, action));
            continue;
        };
        envelopes.retain(|envelope| select(RaftEnvelope::decode(envelope.message.clone()).unwrap()));
        let event = PeerEvent::Message(Message::Raft(envelopes));
        cluster.in_flight.push_back((repair::node_index(to), id(from), event));
    }
    cluster.deliver_all();
}

pub(super) fn make_leader(cluster: &mut Cluster, group: VnodeId, node: usize) {
    let leader = cluster.leader(group).unwrap();
    let ctx = &mut cluster.nodes[leader].node.ctx;
    ctx.raft.transfer_leadership(&mut ctx.rt, group, Some(id(node)));
    cluster.nodes[leader].step(Event::Timer);
    cluster.deliver_all();
    assert_eq!(cluster.leader(group), Some(node));
}

/// `TOPICS` on one vnode, and a node that is a member of no Raft group. No log is compacted.
pub(super) fn with_observer() -> (Cluster, usize) {
    let mut cluster = Cluster::with_nodes(3);
    for node in 0..3 {
        cluster.nodes[node].config.snapshot_entries = 1_000_000;
        cluster.restart(node);
        cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
    }
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    let observer = cluster.join();
    cluster.wait_until("the observer is ready", |cluster| cluster.nodes[observer].ready);
    (cluster, observer)
}

/// Three replicas of a sealed segment that does not fit into a volume's reserve.
fn with_sealed_segment() -> (Cluster, SegmentId) {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &[&"a".repeat(300_000)])), produced(1));
    assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_)));
    cluster.wait_until("the segment is sealed", |cluster| cluster.is_fully_replicated(0, "t", 3));
    let segment = cluster.segments(0, "t")[0].0;
    (cluster, segment)
}

#[test]
fn raft_group_does_not_shrink_onto_a_member_that_receives_only_heartbeats() {
    let mut cluster = Cluster::with_nodes(3);
    let leaving = cluster.leader(CLUSTER).unwrap();
    let leader = (leaving + 1) % 3;
    let deaf = (leaving + 2) % 3;
    cluster.hold(move |_, to, message| to == deaf && carries_entries(message));
    make_leader(&mut cluster, CLUSTER, leader);
    drain(&mut cluster, leader, leaving);
    let mut active_ticks = 0;
    for _ in 0..50 {
        cluster.advance(SECOND / 10);
        deliver_only(&mut cluster, |envelope| match envelope {
            RaftEnvelope::Message(message) => matches!(message.body, raft::Body::Heartbeat { .. }),
            _ => true,
        });
        let peers = cluster.nodes[leader].node.ctx.raft.group(CLUSTER).unwrap().peers();
        active_ticks += peers.filter(|peer| peer.is_active && peer.matched.0 == 0).count();
    }
    assert!(active_ticks > 20, "{active_ticks}");
    assert_eq!(cluster.voters(CLUSTER), 3);
    cluster.hold = None;
    cluster.wait_until("the drained node has left", |cluster| cluster.voters(CLUSTER) == 2);
}

#[test]
fn member_removed_in_its_absence_deletes_its_raft_replica() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    let absent = (leader + 1) % 3;
    cluster.isolate(absent);
    drain(&mut cluster, leader, absent);
    cluster.wait_until("it is removed", |cluster| cluster.voters(CLUSTER) == 2);
    cluster.advance(10 * SECOND);
    assert!(cluster.nodes[absent].node.ctx.raft.hosts_group(CLUSTER));
    cluster.reconnect(absent);
    cluster.wait_until("its replica is deleted", |cluster| {
        !cluster.nodes[absent].node.ctx.raft.hosts_group(CLUSTER)
    });
}

#[test]
fn new_vnode_gets_three_members_while_one_node_is_unreachable() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    cluster.isolate((leader + 1) % 3);
    gossip_status(&mut cluster, (leader + 1) % 3, Status::Suspect);
    cluster.advance(2 * SECOND);
    assert_eq!(operator::as_resharding(cluster.call(leader, operator::reshard(2, false))).refusal, None);
    cluster.wait_until("the vnode has a leader", |cluster| cluster.voters(VnodeId(1)) > 0);
    let ctx = &cluster.nodes[leader].node.ctx;
    assert_eq!(nodes::node_view(&ctx.rt, &ctx.meta).eligible.len(), 2);
    assert_eq!(cluster.voters(VnodeId(1)), 3);
}

#[test]
fn barrier_on_a_topics_former_vnode_does_not_invalidate_a_cursor() {
    let (mut cluster, stale) = with_observer();
    cluster.observes_only_first_vnode = Some(stale);
    cluster.isolate(stale);
    cluster.reshard(2);
    let topic = moved_topic(&cluster);
    let split = wire::Request::SplitRange { topic: name(topic), range: 0 };
    assert!(matches!(cluster.call(0, split), Reply::Ok(_)));
    assert_eq!(cluster.call(0, produce(topic, &["a"])), produced(1));
    let resume = Fetch { cursor: Some(fetch_page(&mut cluster, 0, &fetch(topic)).cursor), ..fetch(topic) };
    cluster.reconnect(stale);
    cluster.wait_until("the node knows only that the topic has left", |cluster| {
        meta(cluster, stale).owner_of(topic_id(cluster, topic)).is_none()
    });
    assert_eq!(cluster.call(stale, Request::Fetch(resume.clone())), failed(Reason::Unavailable));
    cluster.observes_only_first_vnode = None;
    cluster.isolate(stale);
    cluster.reconnect(stale);
    assert!(fetch_page(&mut cluster, stale, &resume).values.is_empty());
}

/// Two vnodes, and an observer whose state of the first is from before the reshard.
fn with_stale_source() -> (Cluster, usize) {
    let (mut cluster, observer) = with_observer();
    // The setting is cluster-wide, so it outlasts a restart only if every node has been started with it.
    for node in 0..=observer {
        cluster.keep_complete_views(node);
        cluster.restart(node);
        cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
    }
    cluster.unobservable = Some(FIRST_VNODE);
    cluster.advance(6 * SECOND);
    cluster.reshard(2);
    (cluster, observer)
}

#[test]
fn cursor_survives_a_deletion_that_is_seen_before_the_topics_departure() {
    let (mut cluster, observer) = with_stale_source();
    let topic = moved_topic(&cluster);
    let deleted = topic_id(&cluster, topic);
    let cursor = fetch_page(&mut cluster, 0, &fetch(topic)).cursor;
    cluster.succeed(0, wire::Request::DeleteTopic { topic: name(topic) });
    cluster.wait_until("it has seen the deletion", |cluster| {
        meta(cluster, observer).state_for(deleted).is_trashed(deleted)
    });
    assert!(meta(&cluster, observer).vnode_state(FIRST_VNODE).resolve(deleted).is_ok());
    assert!(!cluster.has_topic(observer, topic));
    let resume = Fetch { cursor: Some(cursor.clone()), ..fetch(topic) };
    assert_eq!(fetch_page(&mut cluster, observer, &resume).cursor, cursor);
}

#[test]
fn topic_whose_deletion_is_seen_before_its_departure_is_forgotten() {
    let (mut cluster, observer) = with_stale_source();
    let topic = moved_topic(&cluster);
    let deleted = topic_id(&cluster, topic);
    cluster.disable_trash();
    assert_eq!(cluster.call(0, wire::Request::DeleteTopic { topic: name(topic) }), Reply::DONE);
    // The restarted node learns the destination's final state first, and then replays the source's log.
    cluster.restart(observer);
    cluster.wait_until("it has seen the deletion", |cluster| meta(cluster, observer).has_tombstone(deleted));
    assert_eq!(meta(&cluster, observer).vnode_state(FIRST_VNODE).topic_count(), 0);
    cluster.unobservable = None;
    cluster.wait_until("it has caught up", |cluster| meta(cluster, observer).is_fully_loaded());
    assert!(TOPICS.iter().all(|other| cluster.has_topic(observer, other) == (*other != topic)));
}

#[test]
fn generation_is_not_reused_when_a_topic_returns_to_its_vnode() {
    let mut cluster = Cluster::with_nodes(1);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    cluster.reshard(2);
    let topic = moved_topic(&cluster);
    let [before, _, after] = [1, 2, 1].map(|vnodes| {
        cluster.reshard(vnodes);
        cluster.advance(2 * SECOND);
        let owner = meta(&cluster, 0).owner_of(topic_id(&cluster, topic));
        assert_eq!(owner == Some(FIRST_VNODE), vnodes == 1);
        let page = fetch_page(&mut cluster, 0, &Fetch { topic: name(topic), ..as_member("a") });
        if vnodes == 2 {
            // The group ends while the topic is away.
            let leave = wire::Request::LeaveGroup { topic: name(topic), group: name("g"), member: name("a") };
            assert_eq!(cluster.call(0, leave), Reply::DONE);
        }
        Cursor::decode(&page.cursor).unwrap().member.unwrap().generation
    });
    assert!(after > before, "{after:?} follows {before:?}");
}

#[test]
fn assignment_waits_for_a_range_that_the_members_node_has_not_seen() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let stale = (leader + 1) % 3;
    produce_numbered(&mut cluster, leader, 0..60);
    cluster.hold(move |_, to, message| to == stale && carries_entries(message));
    assert!(matches!(cluster.call(leader, split(3)), Reply::Ok(_)));
    let request = cluster.nodes[stale].send(Request::Fetch(as_member("a")));
    // Longer than a node waits to reach the coordinator's log index.
    cluster.advance(3 * SECOND);
    assert!(cluster.rpc_log.iter().any(|message| matches!(message, Message::MemberHeartbeatReply(statuses)
        if matches!(&statuses[..], [MemberStatus::Assignment { ranges, .. }] if ranges.len() == 5))));
    let topic = topic_id(&cluster, "t");
    assert_eq!(meta(&cluster, stale).state_for(topic).leaf_ranges_of(topic).count(), 4);
    cluster.release();
    cluster.advance(SECOND);
    let reply = cluster.nodes[stale].reply(request);
    assert!(matches!(reply, Some(Reply::Fetched(Fetched { count: 60, .. }))), "{reply:?}");
}

#[test]
fn coordinator_deposed_during_its_initial_delay_drops_no_fetch_and_no_range() {
    for has_assignment in [false, true] {
        let mut cluster = cluster_with_four_ranges(InMemory);
        let leader = coordinator(&cluster);
        let interim = (leader + 1) % 3;
        produce_numbered(&mut cluster, leader, 0..60);
        if has_assignment {
            members::join(&mut cluster, &[(interim, "a")]);
        }
        make_leader(&mut cluster, FIRST_VNODE, interim);
        let mut requests = vec![cluster.nodes[interim].send(Request::Fetch(as_member("a")))];
        let key = GroupKey { topic: topic_id(&cluster, "t"), group: GroupName::new(b"g").unwrap() };
        let Node { ctx, groups, .. } = &cluster.nodes[interim].node;
        assert!(groups.coordinator().rebalance_delay_remaining(ctx.rt.now, &key).is_some());
        cluster.hold(|_, _, message| matches!(message, Message::MemberHeartbeatReply(_)));
        make_leader(&mut cluster, FIRST_VNODE, leader);
        cluster.advance(SECOND);
        requests.push(cluster.nodes[interim].send(Request::Fetch(as_member("a"))));
        cluster.wait_until("the node asks the new coordinator", |cluster| !cluster.held.is_empty());
        cluster.release();
        cluster.advance(2 * SECOND);
        for request in requests {
            let reply = cluster.nodes[interim].reply(request);
            assert!(matches!(reply, Some(Reply::Fetched(Fetched { count: 60, .. }))), "{reply:?}");
        }
    }
}

#[test]
fn coordinator_paused_past_the_end_of_its_initial_delay_resumes() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let next = (leader + 1) % 3;
    produce_numbered(&mut cluster, leader, 0..60);
    make_leader(&mut cluster, FIRST_VNODE, next);
    // The member's first heartbeat is due at once, so after the pause it precedes the delay's own timer.
    let request = cluster.nodes[next].send_without_flush(Request::Fetch(as_member("a")));
    let key = GroupKey { topic: topic_id(&cluster, "t"), group: GroupName::new(b"g").unwrap() };
    let node = &mut cluster.nodes[next];
    let delay = node.node.groups.coordinator().rebalance_delay_remaining(node.node.ctx.rt.now, &key).unwrap();
    node.now = node.now.plus(delay + SECOND / 10);
    node.step(Event::Timer);
    cluster.advance(2 * SECOND);
    let reply = cluster.nodes[next].reply(request);
    assert!(matches!(reply, Some(Reply::Fetched(Fetched { count: 60, .. }))), "{reply:?}");
}

#[test]
fn fetch_awaiting_the_high_watermark_is_answered_when_its_topic_is_deleted() {
    let (mut cluster, at_end) = false_end::read_to_the_end(InMemory, 3);
    let primary = forwarding::primary(&mut cluster, "t");
    let reader = (primary + 1) % 3;
    cluster.hold(|_, _, message| matches!(message, Message::WatermarkReply(_)));
    let request = cluster.nodes[reader].send(Request::Fetch(at_end));
    cluster.deliver_all();
    assert_eq!(cluster.nodes[reader].reply(request), None);
    assert_eq!(cluster.call(primary, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    cluster.wait_until("the reader's node has seen it", |cluster| !cluster.has_topic(reader, "t"));
    cluster.release();
    cluster.advance(SECOND);
    assert!(cluster.nodes[reader].reply(request).is_some());
}

#[test]
fn replica_stopped_by_a_full_volume_helps_to_seal_a_lost_primarys_segment() {
    let (mut cluster, _) = false_end::read_to_the_end(OnDisk, 3);
    let primary = forwarding::primary(&mut cluster, "t");
    let full = (primary + 1) % 3;
    let segment = cluster.segments(0, "t")[0].0;
    // The primary must not learn of the failure, or it would seal the segment itself.
    cluster.hold(move |from, to, _| (from, to) == (full, primary));
    cluster.nodes[full].log.at_reserve = true;
    assert_eq!(cluster.call(primary, produce("t", &[&"a".repeat(300_000)])), produced(1));
    assert_eq!(cluster.extent(full, segment).unwrap().state, State::Stopped(FailReason::Enospc));
    assert!(cluster.segments(primary, "t")[0].1.is_active());
    cluster.isolate(primary);
    cluster.nodes[full].log.at_reserve = false;
    cluster.wait_until("it is sealed", |cluster| cluster.is_complete(full, &cluster.segments(full, "t")[0]));
    assert_eq!(cluster.read_all(full, "t").len(), 2);
}

#[test]
fn replica_quarantined_by_a_full_volume_does_not_block_a_drain() {
    let (mut cluster, segment) = with_sealed_segment();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let full = (leader + 1) % 3;
    let leaving = (leader + 2) % 3;
    cluster.nodes[full].quarantine(segment, FailReason::Enospc);
    drain(&mut cluster, leader, leaving);
    assert_eq!(cluster.extent(full, segment).unwrap().state, State::Quarantined(FailReason::Enospc));
    cluster.wait_until("two complete replicas remain", |cluster| cluster.is_fully_replicated(leader, "t", 2));
    assert!(!cluster.segments(leader, "t")[0].1.replicas.contains(&id(leaving)));
}

#[test]
fn rebuild_stopped_by_a_full_volume_finishes_when_space_returns() {
    let (mut cluster, segment) = with_sealed_segment();
    cluster.nodes[1].quarantine(segment, FailReason::Other);
    cluster.nodes[1].log.at_reserve = true;
    cluster.wait_until("the rebuild has stopped", |cluster| {
        let extent = cluster.extent(1, segment);
        extent.is_some_and(|extent| extent.rebuilding && extent.state == State::Stopped(FailReason::Enospc))
    });
    cluster.nodes[1].log.at_reserve = false;
    cluster.wait_until("the replica is rebuilt", |cluster| cluster.is_fully_replicated(0, "t", 3));
}

#[test]
fn replica_that_lacks_only_its_seal_is_kept_beside_a_broken_one() {
    drain_beside_a_quarantined_replica(true);
}

#[test]
fn replica_quarantined_during_a_repair_does_not_count_as_complete() {
    drain_beside_a_quarantined_replica(false);
}

#[test]
fn replica_quarantined_after_its_verification_does_not_count_as_complete() {
    let (mut cluster, _) = false_end::read_to_the_end(OnDisk, 3);
    assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_)));
    cluster.advance(15 * SECOND);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let segment = cluster.segments(0, "t")[0].0;
    let slow = (leader + 1) % 3;
    let leaving = (leader + 2) % 3;
    cluster.hold(move |_, to, message| {
        let Message::Replica(call) = message else { return false };
        to == slow && call.request == peer::message::replica::Request::Verify
    });
    drain(&mut cluster, leader, leaving);
    cluster.wait_until("the remaining replicas are being verified", |cluster| !cluster.held.is_empty());
    cluster.advance(2 * SECOND);
    cluster.nodes[leader].quarantine(segment, FailReason::Eio);
    cluster.nodes[leader].log.fail_writes = Some(ErrorKind::Io);
    cluster.release();
    cluster.advance(SECOND);
    assert!(cluster.segments(leader, "t")[0].1.replicas.contains(&id(leaving)));
}

fn drain_beside_a_quarantined_replica(restart_repair: bool) {
    let (mut cluster, _) = false_end::read_to_the_end(OnDisk, 3);
    cluster.advance(15 * SECOND);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let primary = forwarding::primary(&mut cluster, "t");
    let leaving = (0..3).find(|node| ![leader, primary].contains(node)).unwrap();
    let broken = 3 - leader - leaving;
    let segment = cluster.segments(0, "t")[0].0;
    cluster.hold(move |_, to, message| {
        let Message::Replica(call) = message else { return false };
        to == leaving && matches!(call.request, peer::message::replica::Request::Seal { .. })
    });
    assert!(matches!(cluster.call(leader, split(0)), Reply::Ok(_)));
    cluster.wait_until("it is sealed", |cluster| !cluster.segments(leader, "t")[0].1.is_active());
    cluster.nodes[broken].quarantine(segment, FailReason::Eio);
    cluster.nodes[broken].log.fail_writes = Some(ErrorKind::Io);
    let fail_seal = |cluster: &mut Cluster| {
        for (from, action) in std::mem::take(&mut cluster.held) {
            let Action::SendRequest { to, rpc, .. } = action else { unreachable!() };
            cluster.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
        }
        cluster.wait_until("the next repair tries to seal it", |cluster| !cluster.held.is_empty());
    };
    if restart_repair {
        fail_seal(&mut cluster);
    }
    drain(&mut cluster, leader, leaving);
    (0..3).for_each(|_| fail_seal(&mut cluster));
    let sealed = cluster.segments(leader, "t").remove(0);
    assert!(!cluster.is_complete(broken, &sealed) && !cluster.is_complete(leaving, &sealed));
    assert!(sealed.1.replicas.contains(&id(leaving)));
}

#[test]
fn stale_state_of_a_removed_vnode_does_not_abort_a_start() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.reshard(2);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    cluster.advance(15 * SECOND);
    let topic = moved_topic(&cluster);
    let removed = VnodeId(1);
    let range = types::RangeId { topic: topic_id(&cluster, topic), seq: types::RangeSeq(0) };
    let primary = repair::node_index(preferred_primary(&cluster.nodes[0].node.ctx, range));
    let stale = (0..3).find(|node| *node != primary && Some(*node) != cluster.leader(removed)).unwrap();
    cluster.hold(move |_, to, message| to == stale && carries_entries(message));
    assert_eq!(cluster.call(primary, produce(topic, &["a"])), produced(1));
    let segment = cluster.segments(primary, topic)[0].0;
    assert!(cluster.extent(stale, segment).is_some() && cluster.segments(stale, topic).is_empty());
    cluster.isolate(stale);
    cluster.release();
    cluster.observes_only_first_vnode = Some(stale);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.call(primary, wire::Request::DeleteTopic { topic: name(topic) }), Reply::DONE);
    cluster.reshard(1);
    cluster.observes_only_first_vnode = None;
    assert!(
        meta(&cluster, primary).is_removed(removed)
            && cluster.nodes[stale].node.ctx.raft.hosts_group(removed)
    );
    cluster.restart(stale);
    cluster.wait_until("it has started", |cluster| cluster.nodes[stale].ready);
    cluster.wait_until("it has forgotten the topic", |cluster| !cluster.has_topic(stale, topic));
    assert!(cluster.nodes[stale].stop.is_none());
}

#[test]
fn observed_entries_that_arrive_after_the_node_became_a_member_are_not_skipped() {
    for leaves_again in [false, true] {
        let (mut cluster, node) = with_observer();
        cluster.keep_complete_views(node);
        cluster.advance(15 * SECOND);
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        cluster.hold(|_, _, message| matches!(message, Message::Observe(poll) if poll.vnode == FIRST_VNODE));
        cluster.wait_until("the node polls", |cluster| !cluster.held.is_empty());
        let (_, poll) = cluster.held.remove(0);
        let Action::SendRequest { to: source, .. } = poll else { unreachable!() };
        let replaced = (0..3).find(|other| *other != leader && id(*other) != source).unwrap();
        // The node's clock is paused, so that all of this happens between two of its ticks.
        let now = cluster.nodes[node].now;
        let run_until_member = |cluster: &mut Cluster, is_member| {
            assert!((0..3000).any(|_| {
                cluster.nodes[node].now = Instant(now.0 - 20_000);
                cluster.advance(Duration::from_millis(20));
                deliver_only(cluster, |envelope| matches!(envelope, RaftEnvelope::Forget(_)));
                let group = cluster.nodes[node].node.ctx.raft.group(FIRST_VNODE);
                group.is_some_and(|group| group.applied().0 > 0) == is_member
            }));
        };
        drain(&mut cluster, leader, replaced);
        run_until_member(&mut cluster, true);
        cluster.hold(move |_, to, message| {
            to == node && matches!(message, Message::Raft(_) | Message::ProposeReply(_))
        });
        let request = cluster.nodes[node].send(create("new"));
        cluster.deliver_all();
        cluster.route(node, poll);
        cluster.deliver_all();
        let reply = cluster.rpc_log.last();
        assert!(
            matches!(reply, Some(Message::ObserveReply(peer::message::ObserveReply::Entries(_)))),
            "{reply:?}"
        );
        assert!(cluster.has_topic(leader, "new") && !cluster.has_topic(node, "new"));
        if leaves_again {
            let undrain = operator::change_node(replaced, wire::request::NodeChange::Undrain, false);
            assert!(matches!(cluster.call(leader, undrain), Reply::Ok(_)));
            drain(&mut cluster, leader, node);
            run_until_member(&mut cluster, false);
        }
        cluster.release();
        cluster.wait_until("the node has the topic", |cluster| cluster.has_topic(node, "new"));
        assert_eq!(cluster.nodes[node].reply(request), Some(Reply::DONE));
    }
}

#[test]
fn requests_behind_a_parent_resume_on_a_node_that_missed_its_last_segment() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.advance(15 * SECOND);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let late = (leader + 1) % 3;
    cluster.isolate(late);
    gossip_status(&mut cluster, late, Status::Suspect);
    assert_eq!(cluster.call(leader, produce("t", &["parent"])), produced(1));
    cluster.nodes.iter_mut().for_each(|node| node.log.stalled = true);
    cluster.nodes[leader].send(produce("t", &["delays the seal"]));
    cluster.deliver_all();
    assert!(matches!(cluster.call(leader, split(0)), Reply::Ok(_)));
    assert!(cluster.segments(late, "t").is_empty());
    cluster.reconnect(late);
    gossip_status(&mut cluster, late, Status::Alive);
    cluster.wait_until("the node has caught up", |cluster| !cluster.segments(late, "t").is_empty());
    let request = cluster.nodes[late].send(produce("t", &["child"]));
    cluster.deliver_all();
    assert!(cluster.segments(late, "t")[0].1.is_active() && cluster.nodes[late].reply(request).is_none());
    cluster.nodes.iter_mut().for_each(|node| node.log.stalled = false);
    cluster.advance(SECOND);
    assert_eq!(cluster.nodes[late].reply(request), Some(produced(1)));
    assert_eq!(cluster.read_all(late, "t"), ["parent", "delays the seal", "child"]);
}
