//! New ranges get automatic assignments, and the vnode's leader keeps them in order.

use ::placement::load::{DiskUse, NodeLoad};
use ::placement::plan::Reason as Why;
use membership::Status;
use metadata::cluster::Policy;
use metadata::machine::Version;
use metadata::vnode::{AutoAssignment, Command, CreateTopic, Export, Vnode};
use types::settings::{AUTO_LEADER_REBALANCE, PREFER, REPLICAS, REQUIRE};
use wire::request::{ConfigScope, NodeChange};

use super::kafka_produce::{batch_of, offset, to};
use super::operator::{as_changed, change_node};
use super::repair::{gossip_status, node_index};
use super::upgrade::{FINALIZE, install};
use super::*;
use crate::api::maintenance_config::LogEvent as MaintenanceEvent;
use crate::runtime::tags::Proposal;
use crate::tests::policies::{alter, bind, changes, create_with, define};
use crate::tests::settings::set;
use crate::tests::topic_kinds::create_fixed;

const DELAY: Duration = Duration::from_secs(8);
const TWO_REPAIR_PASSES: Duration = Duration::from_secs(11);

/// A cluster with balancing off, so that only upkeep changes assignments.
fn cluster_of(count: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(count);
    configure(&mut cluster, |config| config.set_balance_delay(Duration::ZERO));
    cluster
}

fn with_topic(nodes: usize, partitions: u32) -> Cluster {
    let mut cluster = cluster_of(nodes);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_fixed(partitions)), Reply::DONE);
    cluster
}

/// Also for the nodes' next processes.
fn configure(cluster: &mut Cluster, change: impl Fn(&mut Config)) {
    for node in &mut cluster.nodes {
        change(&mut node.config);
        change(&mut node.node.ctx.rt.config);
    }
}

/// The newest state of the first vnode.
fn state(cluster: &Cluster) -> &Vnode {
    let states = cluster.nodes.iter().map(|node| node.node.ctx.meta.vnode_state(FIRST_VNODE));
    states.filter(|state| !state.is_partial()).max_by_key(|state| state.applied()).unwrap()
}

fn rows(cluster: &Cluster) -> Vec<AutoAssignment> {
    state(cluster).auto_assignments_after(None).map(|(_, row)| row.clone()).collect()
}

fn lists(cluster: &Cluster) -> Vec<Vec<usize>> {
    rows(cluster).into_iter().map(|row| row.replicas.into_iter().map(node_index).collect()).collect()
}

fn leaders(cluster: &Cluster) -> Vec<usize> {
    rows(cluster).iter().map(|row| node_index(row.leader)).collect()
}

fn leader_counts(cluster: &Cluster) -> Vec<u64> {
    state(cluster).assigned_counts().map(|(_, counts)| counts.leaders).collect()
}

fn names(cluster: &Cluster, node: usize) -> bool {
    lists(cluster).iter().any(|list| list.contains(&node))
}

fn have_width(cluster: &Cluster, width: usize) -> bool {
    let lists = lists(cluster);
    !lists.is_empty() && lists.iter().all(|list| list.len() == width)
}

/// The reasons of all moves that were logged.
fn moves(cluster: &Cluster) -> Vec<Why> {
    let reason = |event: &LogEvent| match event {
        LogEvent::Maintenance(MaintenanceEvent::RangeMoved { reason, .. }) => Some(*reason),
        _ => None,
    };
    cluster.nodes.iter().flat_map(|node| &node.log_events).filter_map(reason).collect()
}

#[track_caller]
fn write(cluster: &mut Cluster, via: usize, partition: usize) {
    offset(cluster.call(via, to(partition as u32, batch_of(None, &["x"])))).unwrap();
}

fn open_segments(cluster: &Cluster) -> Vec<Vec<usize>> {
    let open = state(cluster).active_segments();
    open.map(|(_, row)| row.replicas.iter().copied().map(node_index).collect()).collect()
}

/// A node that does not lead the vnode.
fn bystander(cluster: &Cluster) -> usize {
    (1..cluster.nodes.len()).rfind(|node| cluster.leader(FIRST_VNODE) != Some(*node)).unwrap()
}

fn visits(cluster: &Cluster) -> usize {
    cluster.nodes.iter().map(|node| node.node.maintenance.repair().upkeep.visits).sum()
}

fn is_idle(cluster: &Cluster) -> bool {
    let mut nodes = cluster.nodes.iter().map(|node| &node.node);
    nodes.all(|node| node.maintenance.repair().upkeep.pending(&node.ctx.meta).ranges == 0)
}

#[test]
fn creating_entry_assigns_every_range_and_the_first_write_follows() {
    let mut cluster = with_topic(4, 6);
    assert_eq!(lists(&cluster).len(), 6, "no time has passed for upkeep");
    let grow =
        wire::Request::AddPartitions { topic: name("t"), total: 8, dry_run: false, assignments: Vec::new() };
    cluster.nodes[0].send(grow);
    cluster.deliver_all();
    assert_eq!(leader_counts(&cluster), [2, 2, 2, 2]);
    let listed = lists(&cluster);
    for partition in 0..8 {
        write(&mut cluster, 0, partition);
    }
    assert_eq!(open_segments(&cluster), listed);
    assert_eq!(moves(&cluster), []);
}

#[test]
fn burst_of_small_topics_spreads_before_any_load_is_reported() {
    let mut cluster = cluster_of(4);
    cluster.with_context(3, |ctx| {
        for number in 1..=200 {
            let create = CreateTopic::new(format!("t{number}").into(), types::TopicId(number), 4);
            ctx.propose(&Command::CreateTopic(create), Proposal::Ignore);
        }
    });
    cluster.wait_until("all topics exist", |it| state(it).topic_count() == 200);
    assert_eq!(leader_counts(&cluster), [50, 50, 50, 50]);
}

#[test]
fn backup_has_no_assignments_and_a_restored_topic_gets_new_ones() {
    let mut source = with_topic(3, 2);
    let reply = source.call(0, wire::Request::Backup(wire::backup::Request::Export { topic: "t".into() }));
    let Reply::Ok(Payload::Backup(wire::backup::Response::Export(export))) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!(Export::decode(export.clone()).unwrap().into_vnode().assigned_counts().count(), 0);

    let mut target = Cluster::new_with(|config| config.orphans = crate::OrphanPolicy::Known);
    let publish = wire::backup::Request::Publish { topic: "t".into(), export, pages: 0 };
    assert_eq!(target.call(0, wire::Request::Backup(publish)), Reply::DONE);
    assert_eq!(lists(&target), [[0], [0]]);
}

#[test]
fn topic_from_a_single_node_reaches_its_factor_and_then_follows_settings_and_policies() {
    let mut cluster = with_topic(1, 2);
    write(&mut cluster, 0, 0);
    assert_eq!(lists(&cluster), [[0], [0]]);
    for _ in 0..3 {
        cluster.join_with(|config| config.set_balance_delay(Duration::ZERO));
    }
    cluster.wait_until("the lists have three nodes", |it| have_width(it, 3));
    assert_eq!(cluster.call(0, alter("t", REPLICAS, "2")), Reply::DONE);
    cluster.wait_until("the lists have two nodes", |it| have_width(it, 2));
    assert_eq!(cluster.call(0, define("p", Policy::default().with(REPLICAS, 4))), Reply::DONE);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(cluster.call(0, bind("t", Some("p"))), Reply::DONE);
    cluster.wait_until("the lists follow the binding", |it| have_width(it, 4));
    assert_eq!(cluster.call(0, define("p", Policy::default().with(REPLICAS, 3))), Reply::DONE);
    cluster.wait_until("the lists follow the policy", |it| have_width(it, 3));
    assert_eq!(leaders(&cluster), [0, 0]);
    assert_eq!(SortedSet::from_iter(moves(&cluster)), [Why::Factor].into());
}

#[test]
fn hard_rule_and_a_nearly_full_disk_move_ranges() {
    let mut cluster = with_topic(3, 6);
    let fast = cluster.join_with(|config| {
        config.set_balance_delay(Duration::ZERO);
        config.identity.attributes = [("disk".into(), "ssd".into())].into();
    });
    let disk = Some(DiskUse { used_bytes: 95, capacity_bytes: 100, stored_bytes: 0 });
    for _ in 0..300 {
        // A report of the real loads may replace it.
        for node in &mut cluster.nodes {
            node.node.ctx.rt.loads.nodes.insert(id(1), NodeLoad { disk, ..NodeLoad::default() });
        }
        cluster.advance(Duration::from_millis(100));
        if !names(&cluster, 1) {
            break;
        }
    }
    assert_eq!(moves(&cluster), [Why::FreeSpace; 6]);
    assert_eq!(cluster.call(0, define("p", Policy::default().with(REQUIRE, "disk=ssd"))), Reply::DONE);
    assert_eq!(cluster.call(0, bind("t", Some("p"))), Reply::DONE);
    cluster.wait_until("only the allowed node is listed", |it| lists(it) == [[fast]; 6]);
}

#[test]
fn node_whose_last_write_failed_keeps_its_ranges_and_so_can_recover() {
    let mut cluster = with_topic(4, 8);
    let before = lists(&cluster);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.with_context(leader, |ctx| ctx.rt.set_log_volume_full(true));
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(cluster.nodes[leader].node.ctx.rt.space.is_log_volume_full);
    assert_eq!(lists(&cluster), before);
}

#[test]
fn topic_with_one_replica_spreads_as_it_splits() {
    let mut cluster = cluster_of(3);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_with("t", 1, REPLICAS, "1")), Reply::DONE);
    let first = leaders(&cluster)[0];
    for (range, nodes) in [(0, 2), (1, 3)] {
        let split = wire::Request::SplitRange { topic: name("t"), range };
        assert!(matches!(cluster.call(0, split), Reply::Ok(Payload::Split { .. })));
        cluster.wait_until("each range has its own node", |it| leader_counts(it) == vec![1; nodes]);
    }
    assert_eq!(leaders(&cluster)[1], first, "the lowest range stays");
    assert_eq!(moves(&cluster), [Why::Leaders; 2]);
}

#[test]
fn drain_waits_for_the_assignments_of_ranges_without_segments() {
    let mut cluster = with_topic(4, 8);
    let leaving = (0..4).find(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE)).unwrap();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let topic = state(&cluster).topic_ids().next().unwrap();
    let fence = metadata::vnode::Migration {
        topic,
        id: metadata::vnode::MigrationId(1),
        lease: state(&cluster).lease(),
    };
    cluster.with_context(leader, |ctx| {
        ctx.propose_to(FIRST_VNODE, &Command::BeginMigration(fence), Proposal::Ignore)
    });
    as_changed(cluster.call(leader, change_node(leaving, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    let removal = as_changed(cluster.call(leader, change_node(leaving, NodeChange::Remove, true)));
    assert_eq!(removal.segments, 6);
    assert!(removal.refusal.is_some() && !is_idle(&cluster));

    // No event says that the migration was given up.
    cluster.with_context(leader, |ctx| {
        ctx.propose_to(FIRST_VNODE, &Command::EndMigration(fence), Proposal::Ignore)
    });
    cluster.wait_until("no list names the node", |it| !names(it, leaving));
    assert!(have_width(&cluster, 3));
    assert_eq!(moves(&cluster), [Why::Drain; 6]);
    assert_eq!(as_changed(cluster.call(leader, change_node(leaving, NodeChange::Drain, true))).segments, 0);
}

#[test]
fn blocked_drain_lowers_no_copy_count_until_the_operator_agrees() {
    let mut cluster = with_topic(4, 4);
    configure(&mut cluster, |config| config.segment_bytes = 200);
    assert_eq!(cluster.call(0, alter("t", REPLICAS, "4")), Reply::DONE);
    cluster.wait_until("the lists have grown", |it| have_width(it, 4));
    let write_all = |cluster: &mut Cluster| {
        for partition in 0..4 {
            write(cluster, 0, partition);
        }
    };
    write_all(&mut cluster);
    as_changed(cluster.call(0, change_node(3, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    let written_before = state(&cluster).segments().count();
    for _ in 0..6 {
        write_all(&mut cluster);
    }
    assert!(have_width(&cluster, 4) && !leaders(&cluster).contains(&3), "{:?}", lists(&cluster));
    assert!(state(&cluster).segments().count() > written_before);
    assert!(state(&cluster).replica_sets().all(|(_, replicas)| replicas.len() == 4));
    let open = open_segments(&cluster);
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(!open.is_empty() && open_segments(&cluster) == open, "no segment rolls in vain");
    let explanation = cluster.explain(1, wire::Request::Explain(wire::request::Subject::Balance).into());
    let text = super::explain::text(&explanation.text);
    assert_eq!(explanation.cause, "drain_blocked");
    assert!(text.starts_with("n3 ") && text.contains("topic t needs 4 replicas"), "{text}");

    as_changed(cluster.call(0, change_node(3, NodeChange::Shrink, false)));
    cluster.wait_until("the node has nothing left", |it| {
        !names(it, 3) && !state(it).replica_sets().any(|(_, replicas)| replicas.contains(&id(3)))
    });
    write_all(&mut cluster);
    assert!(open_segments(&cluster).iter().all(|replicas| replicas.len() == 3));
}

#[test]
fn node_whose_drain_is_blocked_gets_the_segments_that_it_has_missed() {
    let mut cluster = with_topic(3, 1);
    configure(&mut cluster, |config| config.segment_bytes = 200);
    let draining = bystander(&cluster);
    as_changed(cluster.call(0, change_node(draining, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    cluster.isolate(draining);
    cluster.advance(TWO_REPAIR_PASSES);
    for _ in 0..8 {
        write(&mut cluster, 0, 0);
    }
    let sealed = |cluster: &Cluster| {
        let segments = cluster.segments(0, "t").into_iter();
        Vec::from_iter(segments.filter(|(_, row)| !row.is_active()))
    };
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(sealed(&cluster).iter().any(|(_, row)| row.replicas.len() == 2));
    cluster.reconnect(draining);
    cluster.wait_until("every sealed segment has three copies", |it| {
        sealed(it).iter().all(|segment| segment.1.replicas.len() == 3 && it.is_complete(draining, segment))
    });

    cluster.join_with(|config| config.set_balance_delay(Duration::ZERO));
    cluster.wait_until("the successor has taken them", |it| {
        state(it).replica_sets().all(|(_, set)| set.len() == 3 && !set.contains(&id(draining)))
    });
}

/// Whether there are segments, and each has `width` replicas.
fn segments_have_width(cluster: &Cluster, width: usize) -> bool {
    let widths = Vec::from_iter(state(cluster).replica_sets().map(|(_, replicas)| replicas.len()));
    !widths.is_empty() && widths.iter().all(|other| *other == width)
}

/// Creates the topic while `draining` has no successor.
fn create_during_drain(cluster: &mut Cluster, draining: usize) {
    as_changed(cluster.call(0, change_node(draining, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_fixed(1)), Reply::DONE);
}

#[test]
fn topic_created_during_a_blocked_drain_uses_the_node_until_there_is_a_successor() {
    let mut cluster = cluster_of(3);
    create_during_drain(&mut cluster, 2);
    write(&mut cluster, 0, 0);
    assert!(segments_have_width(&cluster, 3), "{:?}", open_segments(&cluster));
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(open_segments(&cluster).len(), 1, "no segment rolls in vain");
    let explanation = cluster.explain(1, wire::Request::Explain(wire::request::Subject::Balance).into());
    assert_eq!(explanation.cause, "drain_blocked");

    cluster.join_with(|config| config.set_balance_delay(Duration::ZERO));
    cluster.wait_until("the successor has taken the segments", |it| {
        state(it).replica_sets().all(|(_, set)| set.len() == 3 && !set.contains(&id(2)))
    });
}

#[test]
fn open_segment_takes_back_an_unlisted_node_whose_drain_is_blocked() {
    let mut cluster = cluster_of(3);
    create_during_drain(&mut cluster, 2);
    cluster.isolate(2);
    cluster.advance(TWO_REPAIR_PASSES);
    write(&mut cluster, 0, 0);
    assert!(segments_have_width(&cluster, 2));
    cluster.reconnect(2);
    cluster.advance(TWO_REPAIR_PASSES);
    cluster.wait_until("the records have three copies", |it| segments_have_width(it, 3));
    write(&mut cluster, 0, 0);
    assert!(segments_have_width(&cluster, 3));
}

#[test]
fn node_that_has_finished_draining_is_no_last_resort() {
    let mut cluster = cluster_of(4);
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.wait_until("the node has left its vnodes", |it| {
        it.nodes.iter().all(|node| !node.node.ctx.meta.cluster().is_placed(id(2)))
    });
    create_during_drain(&mut cluster, 3);
    cluster.isolate(3);
    cluster.advance(TWO_REPAIR_PASSES);
    write(&mut cluster, 0, 0);
    assert!(segments_have_width(&cluster, 2), "{:?}", open_segments(&cluster));
}

#[test]
fn drain_that_would_narrow_an_empty_topic_says_what_it_waits_for() {
    let mut cluster = with_topic(4, 1);
    assert_eq!(cluster.call(0, alter("t", REPLICAS, "4")), Reply::DONE);
    cluster.wait_until("the list has grown", |it| have_width(it, 4));
    as_changed(cluster.call(0, change_node(3, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    let status = as_changed(cluster.call(0, change_node(3, NodeChange::Drain, true)));
    assert!(super::explain::text(&status.obstacle.unwrap()).contains("topic t needs 4 replicas"));
    cluster.join_with(|config| config.set_balance_delay(Duration::ZERO));
    cluster.wait_until("the new node takes the place", |it| !names(it, 3));
    assert!(have_width(&cluster, 4));
}

#[test]
fn dead_node_is_replaced_only_after_the_timeout_and_once_there_is_a_successor() {
    let mut cluster = with_topic(3, 3);
    configure(&mut cluster, |config| config.replace_after = Duration::from_secs(6));
    let before = lists(&cluster);
    let dead = bystander(&cluster);
    cluster.isolate(dead);
    gossip_status(&mut cluster, dead, Status::Down);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(lists(&cluster), before);
    let successor = cluster.join_with(|config| config.set_balance_delay(Duration::ZERO));
    cluster.disconnect(dead, successor);
    cluster.wait_until("no list names the node", |it| !names(it, dead));
    assert!(have_width(&cluster, 3) && moves(&cluster).contains(&Why::LostNode));
}

#[test]
fn failover_stores_a_stand_in_only_for_an_open_segment_and_it_returns_after_the_delay() {
    let mut cluster = with_topic(3, 6);
    configure(&mut cluster, |config| config.set_balance_delay(DELAY));
    let preferred = leaders(&cluster);
    let lost = bystander(&cluster);
    let busy = preferred.iter().position(|node| *node == lost).unwrap();
    write(&mut cluster, 0, busy);
    cluster.isolate(lost);
    cluster.wait_until("a stand-in is stored", |it| leaders(it) != preferred);
    cluster.advance(TWO_REPAIR_PASSES);
    let stand_in = leaders(&cluster)[busy];
    assert_eq!(moves(&cluster), [Why::StandIn]);
    write(&mut cluster, 0, busy);
    assert_eq!(open_segments(&cluster)[0][0], stand_in);

    cluster.reconnect(lost);
    // The delay also holds if the node itself decides.
    cluster.advance(Duration::from_secs(2));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster
        .with_context(leader, |ctx| ctx.raft.transfer_leadership(&mut ctx.rt, FIRST_VNODE, Some(id(lost))));
    cluster.advance(DELAY / 4);
    assert_eq!(cluster.leader(FIRST_VNODE), Some(lost));
    assert_eq!(leaders(&cluster)[busy], stand_in);
    cluster.wait_until("the leader returns without a write", |it| leaders(it) == preferred);
    cluster.wait_until("the stand-in has sealed, and opened nothing", |it| open_segments(it).is_empty());
    assert_eq!(moves(&cluster), [Why::StandIn, Why::Return]);
}

#[test]
fn stand_in_that_leaves_the_list_does_not_hand_back_to_a_node_that_is_down() {
    let mut cluster = with_topic(5, 10);
    let lost = (0..5).find(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE)).unwrap();
    let busy = leaders(&cluster).iter().position(|node| *node == lost).unwrap();
    let via = cluster.leader(FIRST_VNODE).unwrap();
    write(&mut cluster, via, busy);
    cluster.isolate(lost);
    cluster.wait_until("a stand-in is stored", |it| leaders(it)[busy] != lost);
    let stand_in = leaders(&cluster)[busy];
    as_changed(cluster.call(via, change_node(stand_in, NodeChange::Drain, false)));
    cluster.wait_until("the stand-in has left", |it| !lists(it)[busy].contains(&stand_in));
    let leads_lost = |event: &LogEvent| match event {
        LogEvent::Maintenance(MaintenanceEvent::RangeMoved { range, leader, .. }) => {
            range.seq.0 as usize == busy && *leader == id(lost)
        }
        _ => false,
    };
    assert!(!cluster.nodes.iter().flat_map(|node| &node.log_events).any(leads_lost));
}

#[test]
fn stand_in_that_opens_a_quiet_range_is_stored() {
    let mut cluster = with_topic(3, 3);
    configure(&mut cluster, |config| config.set_balance_delay(DELAY));
    let lost = bystander(&cluster);
    let quiet = leaders(&cluster).iter().position(|node| *node == lost).unwrap();
    cluster.isolate(lost);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(leaders(&cluster)[quiet], lost);
    write(&mut cluster, 0, quiet);
    cluster.wait_until("the primary is the leader", |it| leaders(it)[quiet] == open_segments(it)[0][0]);
}

#[test]
fn quiet_ranges_keep_their_stand_ins_while_returns_are_off() {
    let mut cluster = with_topic(3, 6);
    configure(&mut cluster, |config| config.set_balance_delay(Duration::from_secs(2)));
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, AUTO_LEADER_REBALANCE, "false")), Reply::DONE);
    cluster.advance(TWO_REPAIR_PASSES);
    let preferred = leaders(&cluster);
    let lost = bystander(&cluster);
    cluster.isolate(lost);
    cluster.wait_until("all its ranges have stand-ins", |it| !leaders(it).contains(&lost));
    cluster.reconnect(lost);
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(!leaders(&cluster).contains(&lost));
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, AUTO_LEADER_REBALANCE, "true")), Reply::DONE);
    cluster.wait_until("the leaders return", |it| leaders(it) == preferred);
}

#[test]
fn soft_rule_and_a_lower_factor_change_no_leader_while_returns_are_off() {
    let mut cluster = with_topic(3, 6);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, AUTO_LEADER_REBALANCE, "false")), Reply::DONE);
    let lost = bystander(&cluster);
    cluster.isolate(lost);
    cluster.wait_until("all its ranges have stand-ins", |it| !leaders(it).contains(&lost));
    cluster.reconnect(lost);
    let before = leaders(&cluster);
    for _ in 0..2 {
        cluster.join_with(|config| {
            config.set_balance_delay(Duration::ZERO);
            config.identity.attributes = [("disk".into(), "ssd".into())].into();
        });
    }
    assert_eq!(cluster.call(0, define("p", Policy::default().with(PREFER, "disk=ssd"))), Reply::DONE);
    assert_eq!(cluster.call(0, bind("t", Some("p"))), Reply::DONE);
    cluster.wait_until("both new nodes are in use", |it| names(it, 3) && names(it, 4));
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(leaders(&cluster), before, "after the soft rule");
    assert_eq!(cluster.call(0, alter("t", REPLICAS, "2")), Reply::DONE);
    cluster.wait_until("the lists have two nodes", |it| have_width(it, 2));
    assert_eq!(leaders(&cluster), before, "after the lower factor");
}

#[test]
fn rolling_restart_changes_no_list() {
    let mut cluster = with_topic(4, 8);
    let before = lists(&cluster);
    for node in 0..4 {
        let via = (node + 1) % 4;
        for partition in 0..8 {
            write(&mut cluster, via, partition);
        }
        cluster.isolate(node);
        cluster.advance(Duration::from_secs(4));
        cluster.restart(node);
        cluster.wait_until("the node is ready again", |it| it.nodes[node].ready);
        cluster.advance(Duration::from_secs(2));
    }
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(lists(&cluster), before);
    assert!(moves(&cluster).iter().all(|why| [Why::StandIn, Why::Return].contains(why)));
}

#[test]
fn neither_time_nor_a_restart_visits_quiet_ranges() {
    let mut cluster = with_topic(3, 30);
    configure(&mut cluster, |config| config.set_balance_delay(Duration::from_secs(2)));
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(is_idle(&cluster));
    let before = visits(&cluster);
    assert!(before >= 30);
    let node = bystander(&cluster);
    cluster.isolate(node);
    cluster.advance(Duration::from_secs(6));
    cluster.restart(node);
    cluster.advance(2 * TWO_REPAIR_PASSES);
    assert_eq!(visits(&cluster), before);
}

#[test]
fn finalizing_assigns_every_range_in_small_steps_and_moves_none() {
    let pin = Some(Version(Version::RELEASE_0_6.0 - 1));
    let mut cluster = Cluster::new_with(|config| config.machine_version_pin = pin);
    for _ in 0..3 {
        cluster.join_with(|config| config.machine_version_pin = pin);
    }
    configure(&mut cluster, |config| {
        config.set_balance_delay(Duration::ZERO);
        config.scan_batch_max = 20;
    });
    for node in 0..4 {
        install(&mut cluster, node, crate::Build::CURRENT, None);
    }
    assert_eq!(cluster.call(0, create_fixed(12)), Reply::DONE);
    assert_eq!(
        cluster.call(0, wire::Request::AutoAssign { topic: name("t") }),
        failed(Reason::UpgradePending)
    );
    for partition in 0..6 {
        write(&mut cluster, 0, partition);
    }
    assert_eq!(rows(&cluster), []);
    let open = open_segments(&cluster);
    let ranges = state(&cluster).ranges_after(None);
    let named =
        Vec::from_iter(ranges.map(|(id, _)| node_index(preferred_primary(&cluster.nodes[0].node.ctx, id))));

    assert!(matches!(cluster.call(0, FINALIZE), Reply::Ok(_)));
    cluster.wait_until("every range is assigned", |it| rows(it).len() == 12);
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(have_width(&cluster, 3));
    assert_eq!(lists(&cluster)[..6], open);
    assert_eq!(leaders(&cluster), named);
    assert_eq!(state(&cluster).segment_count(), 6, "no segment has rolled");
    assert_eq!(moves(&cluster), []);
}

#[test]
fn auto_assign_waits_for_a_reassignment_and_keeps_the_widest_factor() {
    let mut cluster = cluster_of(4);
    cluster.use_topics(&["t"]);
    let create = wire::Request::CreateFixedTopic {
        topic: name("t"),
        partitions: 2,
        settings: changes(&[]),
        dry_run: false,
        assignments: vec![vec![id(1)], [3, 2, 1, 0].map(id).into()],
    };
    assert_eq!(cluster.call(0, create), Reply::DONE);
    write(&mut cluster, 0, 0);
    assert_eq!(rows(&cluster), []);
    let auto_assign = wire::Request::AutoAssign { topic: name("t") };
    assert_eq!(super::reassignment::reassign(&mut cluster, &[2]), None);
    assert_eq!(cluster.call(0, auto_assign.clone()), failed(Reason::Reassigning));
    cluster.wait_until("the reassignment has ended", |it| state(it).reassignment_count() == 0);
    assert_eq!(cluster.call(0, auto_assign), Reply::DONE);
    cluster.wait_until("both partitions are as wide as the widest was", |it| have_width(it, 4));
    assert_eq!(leaders(&cluster), [2, 3]);
    assert_eq!(cluster.call(0, alter("t", REPLICAS, "3")), Reply::DONE);
}
