//! What Kafka's clients see of automatic assignments: replicas, leaders, the ISR and elections.

use metadata::vnode::{AutoChange, Command};
use peer::message::replica::Request as ToReplica;
use types::RangeId;
use types::settings::AUTO_LEADER_REBALANCE;
use wire::request::ConfigScope;

use super::repair::node_index;
use super::*;
use crate::api::kafka::admin::{self, Reply as Answer, Request as Ask};
use crate::api::kafka::assignments::{Change, Obstacle};
use crate::api::kafka::{Exchange, Listener};
use crate::maintenance::repair::quarantine_replica;
use crate::runtime::tags::Proposal;
use crate::tests::settings::set;
use crate::tests::topic_kinds::create_fixed;

const TICK: Duration = Duration::from_millis(200);

/// What Metadata says of the first partition of `t`, in the nodes' indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seen {
    leader: Option<usize>,
    all: Vec<usize>,
    in_sync: Vec<usize>,
}

fn seen(leader: usize, all: &[usize], in_sync: &[usize]) -> Seen {
    Seen { leader: Some(leader), all: all.to_vec(), in_sync: in_sync.to_vec() }
}

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

#[track_caller]
fn ask(cluster: &mut Cluster, node: usize, request: Ask) -> Answer {
    let reply = cluster.call(node, request);
    Ask::reply(reply.clone()).unwrap_or_else(|| panic!("{reply:?}"))
}

/// These nodes have no Kafka addresses, so it makes one up for each that is up.
fn cluster_view(cluster: &mut Cluster, node: usize) -> admin::Cluster {
    let Answer::Cluster(mut view) = ask(cluster, node, Ask::Cluster(Listener::Main)) else {
        panic!("no view")
    };
    let broker = |id| (id, admin::Broker { id, host: String::new(), port: 0, rack: None });
    view.brokers =
        view.nodes.values().filter(|member| member.is_up).map(|member| broker(member.id)).collect();
    view
}

/// The answers of `node` to a request for the topic, and to one for all topics.
fn views(cluster: &mut Cluster, node: usize) -> [Seen; 2] {
    let Answer::Topic(named) = ask(cluster, node, Ask::Topic(topic())) else { panic!("no topic") };
    let Answer::AllTopics(mut listed) = ask(cluster, node, Ask::AllTopics) else { panic!("no list") };
    let view = cluster_view(cluster, node);
    let index = |broker: i32| node_index(view.node_of(broker).unwrap());
    [named.topic, listed.remove(0).topic].map(|topic| {
        let replicas = view.replicas(&topic, &topic.partitions[0]);
        Seen {
            leader: replicas.leader.map(index),
            all: replicas.all.into_iter().map(index).collect(),
            in_sync: replicas.in_sync.into_iter().map(index).collect(),
        }
    })
}

/// The views of the nodes that have a peer.
fn all_views(cluster: &mut Cluster) -> Vec<Seen> {
    cluster.deliver_all();
    let connected: SortedSet<usize> = cluster.links.iter().flat_map(|(one, other)| [*one, *other]).collect();
    connected.into_iter().flat_map(|node| views(cluster, node)).collect()
}

/// What explains a view, according to the vnode's leader.
fn facts(cluster: &Cluster) -> String {
    let leader = cluster.leader(FIRST_VNODE).unwrap_or(0);
    let lags = Vec::from_iter(cluster.nodes[leader].node.ctx.meta.vnode_state(FIRST_VNODE).lags_after(None));
    format!("node {leader} has {lags:?} and {:?}", cluster.segments(leader, "t"))
}

#[track_caller]
fn assert_all_see(cluster: &mut Cluster, expected: &Seen) {
    for view in all_views(cluster) {
        assert_eq!(view, *expected, "{}", facts(cluster));
    }
}

#[track_caller]
fn wait_until_all_see(cluster: &mut Cluster, expected: &Seen) {
    for _ in 0..150 {
        if all_views(cluster).iter().all(|view| view == expected) {
            return;
        }
        cluster.advance(TICK);
    }
    assert_all_see(cluster, expected);
}

#[track_caller]
fn assert_never_full(cluster: &mut Cluster, seconds: u32) {
    for tick in 0..5 * seconds {
        for view in all_views(cluster) {
            assert!(view.in_sync.len() < view.all.len(), "after {tick} ticks: {view:?}, {}", facts(cluster));
        }
        cluster.advance(TICK);
    }
}

fn assign(cluster: &mut Cluster, replicas: &[usize]) {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let range = cluster.nodes[leader].root_range();
    let replicas: Vec<NodeId> = replicas.iter().copied().map(id).collect();
    cluster.with_context(leader, |ctx| {
        let expected = ctx.meta.state_for(range.topic).auto_assignment(range).cloned();
        let change = AutoChange { expected, leader: replicas[0], replicas, is_urgent: true };
        let command =
            Command::AssignAutomatically { topic: range.topic, changes: [(range.seq, change)].into() };
        ctx.propose(&command, Proposal::Ignore);
    });
    cluster.nodes[leader].step(Event::Timer);
    cluster.deliver_all();
}

/// A cluster in which leaders do not move by themselves.
fn with_topic(nodes: usize, create: impl Into<Request>) -> Cluster {
    with_topic_on(InMemory, nodes, create)
}

fn with_topic_on(backend: Backend, nodes: usize, create: impl Into<Request>) -> Cluster {
    let mut cluster = Cluster::with_nodes_on(backend, nodes);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, AUTO_LEADER_REBALANCE, "false")), Reply::DONE);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create), Reply::DONE);
    cluster
}

fn assigned(nodes: usize, create: impl Into<Request>, replicas: &[usize]) -> Cluster {
    let mut cluster = with_topic(nodes, create);
    assign(&mut cluster, replicas);
    cluster
}

/// The nodes, the vnode's leader first.
fn roles<const N: usize>(cluster: &Cluster) -> [usize; N] {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    std::array::from_fn(|step| (leader + step) % N)
}

#[track_caller]
fn write(cluster: &mut Cluster, node: usize) {
    assert_eq!(cluster.call(node, produce("t", &["x"])), produced(1));
}

fn lag_count(cluster: &Cluster) -> usize {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.nodes[leader].node.ctx.meta.vnode_state(FIRST_VNODE).lags_after(None).count()
}

/// Keeps records from reaching the replicas of `node`, also if it fetches them itself. Inspections still pass.
fn hold_copies_to(cluster: &mut Cluster, node: usize) {
    cluster.hold(move |from, to, message| match message {
        peer::Message::Replica(request) => {
            (to == node || from == node) && request.request != ToReplica::Inspect
        }
        _ => false,
    });
}

/// Keeps all replica requests from `node`, so that no leader finds out what it has.
fn is_for_replica_on(node: usize, from: usize, to: usize, message: &peer::Message) -> bool {
    matches!(message, peer::Message::Replica(_)) && (to == node || from == node)
}

fn roll(cluster: &mut Cluster, primary: usize) {
    let range = cluster.nodes[primary].root_range();
    let node = &mut cluster.nodes[primary].node;
    node.writer.roll_active_segment(&mut node.ctx, range, crate::api::action::SealCause::Moved);
    cluster.with_context(primary, |_| {});
    cluster.nodes[primary].step(Event::Timer);
    cluster.deliver_all();
}

fn is_sealed(cluster: &Cluster, node: usize) -> bool {
    cluster.segments(node, "t").iter().all(|(_, row)| !row.is_active())
}

#[track_caller]
fn move_vnode_leader(cluster: &mut Cluster, to: usize) {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.with_context(leader, |ctx| ctx.raft.transfer_leadership(&mut ctx.rt, FIRST_VNODE, Some(id(to))));
    cluster.deliver_all();
    assert_eq!(cluster.leader(FIRST_VNODE), Some(to));
}

#[track_caller]
fn assert_has_all_records(cluster: &Cluster, node: usize) {
    for (segment, row) in cluster.segments(node, "t").into_iter().filter(|(_, row)| row.has_local_records()) {
        let end_on = |node: usize| cluster.extent(node, segment).map(|extent| extent.end);
        let expected = row.end().or(end_on(node_index(row.replicas[0])));
        assert!(!row.replicas.contains(&id(node)) || end_on(node) == expected, "{segment:?}");
    }
}

fn place(cluster: &mut Cluster, change: Change) -> Option<Obstacle> {
    let Answer::Obstacles(obstacles) = ask(cluster, 0, Ask::Place(topic(), [(0, change)].into())) else {
        panic!("no obstacles")
    };
    obstacles.get(&0).copied()
}

fn is_unsettled(cluster: &mut Cluster, to_change: bool) -> bool {
    ask(cluster, 0, Ask::Unsettled { to_change }) == Answer::Unsettled(["t".into()].into())
}

#[test]
fn rolls_and_planned_moves_keep_the_isr_full_and_store_no_lag() {
    let mut cluster = assigned(4, create_fixed(1), &[2, 0, 1]);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.segment_bytes = 150;
    }
    assert_all_see(&mut cluster, &seen(2, &[2, 0, 1], &[2, 0, 1]));
    for replicas in [[2, 0, 1], [3, 1, 0], [3, 2, 1]] {
        assign(&mut cluster, &replicas);
        for _ in 0..10 {
            assert_all_see(&mut cluster, &seen(replicas[0], &replicas, &replicas));
            assert!(!is_unsettled(&mut cluster, false));
            write(&mut cluster, 0);
            cluster.advance(TICK);
            assert_eq!(lag_count(&cluster), 0);
        }
    }
    assert!(cluster.segments(0, "t").len() > 5);
}

#[test]
fn roll_waits_a_moment_for_a_follower_and_so_stores_no_lag() {
    let mut cluster = with_topic(3, create_fixed(1));
    let [vnode_leader, primary, slow] = roles(&cluster);
    let replicas = [primary, slow, vnode_leader];
    assign(&mut cluster, &replicas);
    write(&mut cluster, primary);
    hold_copies_to(&mut cluster, slow);
    write(&mut cluster, primary);
    roll(&mut cluster, primary);
    cluster.advance(TICK / 2);
    cluster.release();
    cluster.deliver_all();
    assert!(is_sealed(&cluster, primary));
    assert_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
}

#[test]
fn follower_that_is_short_at_a_roll_leaves_the_isr_with_the_seal() {
    let mut cluster = with_topic(3, create_fixed(1));
    let [vnode_leader, primary, slow] = roles(&cluster);
    let replicas = [primary, slow, vnode_leader];
    assign(&mut cluster, &replicas);
    write(&mut cluster, primary);
    cluster.hold(move |from, to, message| is_for_replica_on(slow, from, to, message));
    write(&mut cluster, primary);
    roll(&mut cluster, primary);
    cluster.wait_until("the segment is sealed", |cluster| is_sealed(cluster, primary));
    assert_all_see(&mut cluster, &seen(primary, &replicas, &[primary, vnode_leader]));
    move_vnode_leader(&mut cluster, primary);
    write(&mut cluster, primary);
    roll(&mut cluster, primary);
    assert!(is_sealed(&cluster, primary), "the next roll does not wait again");
    assert_never_full(&mut cluster, 3);
    cluster.release();
    wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
    assert_has_all_records(&cluster, slow);
}

#[test]
fn node_that_returns_without_its_files_is_out_of_the_isr_however_late_its_report_is() {
    for is_vnode_member in [true, false] {
        let mut cluster = with_topic_on(OnDisk, 4, create_fixed(1));
        let hosts_vnode = |node: &usize| cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE);
        let (members, others): (Vec<usize>, Vec<usize>) =
            roles::<4>(&cluster).into_iter().partition(hosts_vnode);
        let wiped = if is_vnode_member { members[2] } else { others[0] };
        let replicas @ [primary, follower, _] = [members[0], members[1], wiped];
        assign(&mut cluster, &replicas);
        write(&mut cluster, primary);
        roll(&mut cluster, primary);
        cluster.advance(Duration::from_secs(20));
        assert_all_see(&mut cluster, &seen(primary, &replicas, &replicas));

        cluster.nodes[wiped].log.wipe();
        cluster.hold(move |from, to, message| {
            let is_proposal = matches!(message, peer::Message::Propose(it) if it.vnode == FIRST_VNODE);
            is_proposal && from == wiped || is_for_replica_on(wiped, from, to, message)
        });
        cluster.restart(wiped);
        cluster.wait_until("the node is ready", |cluster| cluster.nodes[wiped].ready);
        assert_never_full(&mut cluster, 4);
        move_vnode_leader(&mut cluster, follower);
        assert_never_full(&mut cluster, 2);
        assert_eq!(lag_count(&cluster), 0);

        cluster.hold(move |from, to, message| is_for_replica_on(wiped, from, to, message));
        let is_audited =
            |cluster: &Cluster| cluster.nodes[primary].node.ctx.rt.liveness.is_audited(id(wiped));
        let (proposals, copies) = std::mem::take(&mut cluster.held).into_iter().partition(|(_, action)| {
            matches!(action, Action::SendRequest { message: peer::Message::Propose(_), .. })
        });
        cluster.held = copies;
        for (from, action) in proposals {
            cluster.route(from, action);
        }
        cluster.wait_until("the node has reported", is_audited);
        assert_all_see(&mut cluster, &seen(primary, &replicas, &[primary, follower]));
        cluster.release();
        wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
        assert_has_all_records(&cluster, wiped);
    }
}

#[test]
fn node_that_cannot_confirm_its_rows_reports_no_full_isr() {
    let mut cluster = with_topic(3, create_fixed(1));
    let replicas @ [primary, _, stale] = roles(&cluster);
    assign(&mut cluster, &replicas);
    write(&mut cluster, primary);
    assert_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
    cluster.hold(move |from, _, message| from == stale && matches!(message, peer::Message::ReadIndex { .. }));
    let [named, _] = views(&mut cluster, stale);
    assert_eq!(named.in_sync.len(), 2);
}

#[test]
fn returned_node_keeps_the_isr_short_until_it_has_its_records() {
    for (leads_vnode, is_still_assigned) in [(true, true), (false, true), (false, false)] {
        let mut cluster = with_topic(4, create_fixed(1));
        let [vnode_leader, primary, other, spare] = roles(&cluster);
        let [away, follower] = if leads_vnode { [vnode_leader, other] } else { [other, vnode_leader] };
        assign(&mut cluster, &[primary, follower, away]);
        write(&mut cluster, primary);
        cluster.isolate(away);
        write(&mut cluster, primary);
        cluster.advance(Duration::from_secs(3));
        let replicas = [primary, follower, if is_still_assigned { away } else { spare }];
        assign(&mut cluster, &replicas);
        assert_never_full(&mut cluster, 12);
        assert_all_see(&mut cluster, &seen(primary, &replicas, &[primary, follower]));

        hold_copies_to(&mut cluster, away);
        cluster.reconnect(away);
        cluster.wait_for_permissions(away);
        assert_never_full(&mut cluster, 5);
        cluster.release();
        wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
        assert_has_all_records(&cluster, away);
        assert_eq!(lag_count(&cluster), 0);
    }
}

#[test]
fn segment_that_was_written_on_two_nodes_keeps_the_isr_short_until_it_is_on_three() {
    let mut cluster = with_topic(3, create_fixed(1));
    let replicas @ [primary, follower, away] = roles(&cluster);
    assign(&mut cluster, &replicas);
    cluster.isolate(away);
    cluster.advance(Duration::from_secs(1));
    write(&mut cluster, primary);
    assert_all_see(&mut cluster, &seen(primary, &replicas, &[primary, follower]));
    hold_copies_to(&mut cluster, away);
    cluster.reconnect(away);
    assert_never_full(&mut cluster, 20);
    cluster.release();
    wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
    let segments = cluster.segments(primary, "t");
    assert!(segments.iter().all(|(_, row)| row.replicas.len() == 3 || !row.has_local_records()));
}

#[test]
fn follower_that_is_up_but_lags_leaves_the_isr() {
    let mut cluster = with_topic(3, create_fixed(1));
    let [vnode_leader, primary, slow] = roles(&cluster);
    let replicas = [primary, slow, vnode_leader];
    assign(&mut cluster, &replicas);
    write(&mut cluster, primary);
    hold_copies_to(&mut cluster, slow);
    write(&mut cluster, primary);
    cluster.wait_until("the primary reports its follower", |cluster| lag_count(cluster) == 1);
    assert_never_full(&mut cluster, 7);
    assert_all_see(&mut cluster, &seen(primary, &replicas, &[primary, vnode_leader]));
    cluster.release();
    wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
    assert_has_all_records(&cluster, slow);
}

#[test]
fn quiet_range_stores_nothing_for_a_restart_and_a_quarantine_in_its_parent_counts() {
    let mut cluster = with_topic(3, create("t"));
    let replicas @ [primary, damaged, away] = roles(&cluster);
    assign(&mut cluster, &replicas);
    write(&mut cluster, primary);
    assert!(matches!(cluster.call(primary, split(0)), Reply::Ok(_)));
    cluster.advance(Duration::from_secs(21));
    cluster.isolate(away);
    cluster.advance(Duration::from_secs(6));
    assert_eq!(lag_count(&cluster), 0);
    cluster.reconnect(away);
    wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));

    let (parent, _) = cluster.segments(primary, "t").remove(0);
    hold_copies_to(&mut cluster, damaged);
    cluster.with_context(damaged, |ctx| quarantine_replica(ctx, id(damaged), parent));
    cluster.nodes[damaged].step(Event::Timer);
    cluster.advance(TICK);
    assert_all_see(&mut cluster, &seen(primary, &replicas, &[primary, away]));
    assert_never_full(&mut cluster, 8);
    cluster.release();
    wait_until_all_see(&mut cluster, &seen(primary, &replicas, &replicas));
}

#[test]
fn without_automatic_returns_only_an_election_brings_the_leader_back() {
    let mut cluster = assigned(3, create_fixed(1), &[2, 1, 0]);
    write(&mut cluster, 0);
    assert_eq!(place(&mut cluster, Change::ElectPreferred), Some(Obstacle::ElectionNotNeeded));
    assert!(!is_unsettled(&mut cluster, true));
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(1));
    assert!(is_unsettled(&mut cluster, true));
    write(&mut cluster, 0);
    assert_all_see(&mut cluster, &seen(1, &[2, 1, 0], &[1, 0]));
    assert_eq!(place(&mut cluster, Change::ElectPreferred), Some(Obstacle::PreferredUnavailable));

    cluster.reconnect(2);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set_balance_delay(Duration::from_secs(1));
    }
    cluster.advance(Duration::from_secs(12));
    wait_until_all_see(&mut cluster, &seen(1, &[2, 1, 0], &[2, 1, 0]));
    assert!(is_unsettled(&mut cluster, true) && !is_unsettled(&mut cluster, false));
    assert_eq!(place(&mut cluster, Change::ElectPreferred), None);
    assert_all_see(&mut cluster, &seen(2, &[2, 1, 0], &[2, 1, 0]));
    assert_eq!(place(&mut cluster, Change::ElectPreferred), Some(Obstacle::ElectionNotNeeded));
    cluster.advance(TICK);
    write(&mut cluster, 0);
    assert_eq!(cluster.segments(0, "t").pop().unwrap().1.replicas[0], id(2));
}

#[test]
fn without_automatic_returns_metadata_names_a_stand_in_only_once_it_is_stored() {
    for is_manual in [false, true] {
        let mut cluster = with_topic(3, create_fixed(1));
        let [vnode_leader, stand_in, preferred] = roles(&cluster);
        let all = [preferred, stand_in, vnode_leader];
        assign(&mut cluster, &all);
        if is_manual {
            let target = all.map(id).to_vec();
            assert_eq!(place(&mut cluster, Change::Reassign { reported: target.clone(), target }), None);
            cluster.advance(Duration::from_secs(5));
        }

        // An outage that ends before the failover.
        cluster.isolate(preferred);
        cluster.deliver_all();
        let Answer::Topic(named) = ask(&mut cluster, vnode_leader, Ask::Topic(topic())) else {
            panic!("no topic")
        };
        let replicas =
            cluster_view(&mut cluster, vnode_leader).replicas(&named.topic, &named.topic.partitions[0]);
        assert_eq!(replicas.leader, None, "manual: {is_manual}");
        cluster.reconnect(preferred);
        wait_until_all_see(&mut cluster, &seen(preferred, &all, &all));

        cluster.isolate(preferred);
        wait_until_all_see(&mut cluster, &seen(stand_in, &all, &all[1..]));
        cluster.reconnect(preferred);
        wait_until_all_see(&mut cluster, &seen(stand_in, &all, &all));
        assert_eq!(place(&mut cluster, Change::ElectPreferred), None);
    }
}

#[test]
fn stand_in_outside_the_assignment_is_listed_while_it_leads() {
    let mut cluster = assigned(4, create_fixed(1), &[3, 1, 2]);
    assert_eq!(
        cluster.call(0, crate::tests::policies::alter("t", types::settings::REPLICAS, "1")),
        Reply::DONE
    );
    assign(&mut cluster, &[3]);
    cluster.isolate(3);
    cluster.advance(Duration::from_secs(1));
    write(&mut cluster, 0);
    let stand_in = node_index(cluster.segments(0, "t")[0].1.replicas[0]);
    assert_all_see(&mut cluster, &seen(stand_in, &[3, stand_in], &[stand_in]));
    cluster.reconnect(3);
    wait_until_all_see(&mut cluster, &seen(stand_in, &[3, stand_in], &[3, stand_in]));
    assert!(is_unsettled(&mut cluster, true));
    assert_eq!(place(&mut cluster, Change::ElectPreferred), None);
    assert_all_see(&mut cluster, &seen(3, &[3], &[3]));
}

#[test]
fn reassignment_starts_from_the_automatic_list_and_a_cancellation_returns_to_it() {
    let mut cluster = assigned(4, create_fixed(1), &[2, 0, 1]);
    write(&mut cluster, 0);
    cluster.isolate(3);
    let target = vec![id(3), id(0), id(1)];
    assert_eq!(place(&mut cluster, Change::Reassign { target, reported: vec![id(0)] }), None);
    assert_eq!(views(&mut cluster, 0)[0].all, [3, 0, 1, 2]);
    assert_eq!(place(&mut cluster, Change::Cancel), None);
    cluster.wait_until("the cancellation ends", |cluster| !super::reassignment::is_listed(cluster));
    assert_eq!(views(&mut cluster, 0)[0].all, [2, 0, 1]);
    let range: RangeId = cluster.nodes[0].root_range();
    let state = cluster.nodes[0].node.ctx.meta.state_for(range.topic);
    assert!(state.assignment(range).is_some() && state.auto_assignment(range).is_none());
}

#[test]
fn cluster_that_is_not_finalized_lists_topics_as_release_0_5_and_stores_no_lag() {
    let mut cluster = Cluster::new_with(pin_to_release_0_5);
    for _ in 0..3 {
        cluster.join_with(pin_to_release_0_5);
    }
    cluster.wait_until("the vnode has its voters", |cluster| cluster.voters(FIRST_VNODE) == 3);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_fixed(1)), Reply::DONE);
    write(&mut cluster, 0);
    let stored: Vec<usize> = cluster.segments(0, "t")[0].1.replicas.iter().copied().map(node_index).collect();
    assert_all_see(&mut cluster, &seen(stored[0], &stored, &stored));
    cluster.isolate(stored[1]);
    cluster.advance(Duration::from_secs(6));
    assert_eq!(lag_count(&cluster), 0);
}
