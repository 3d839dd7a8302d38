//! `malachi cluster recover`: forcing the Raft groups that have lost their quorum.

use types::VnodeId;
use wire::request::{NodeChange, Subject};

use super::explain::{as_explanation, text};
use super::operator::change_node;
use super::repair::node_index;
use super::transactions::Client;
use super::*;
use crate::control::recovery::{self, Outcome, Summary};
use crate::metadata::Catalog;
use crate::metadata::forced::was_forced;
use crate::tests::idempotence::Producer;

const TOPICS: [&str; 6] = ["t", "t1", "t2", "t3", "t4", "t5"];

/// A cluster, the values acknowledged for each topic, and the nodes that were destroyed.
struct Disaster {
    cluster: Cluster,
    written: SortedMap<&'static str, Vec<String>>,
    lost: Vec<usize>,
    /// The members of the first vnode, starting with its leader.
    members: Vec<usize>,
}

impl Disaster {
    fn new(nodes: usize, vnodes: u32) -> Self {
        let mut cluster = Cluster::with_nodes_on(OnDisk, nodes);
        cluster.wait_until("the cluster Raft group is complete", |it| it.voters(CLUSTER) == nodes.min(5));
        cluster.reshard(vnodes);
        cluster.advance(Duration::from_secs(3));
        let placement = cluster.nodes[0].node.ctx.meta.placement(FIRST_VNODE);
        let mut members: Vec<usize> = placement.iter().copied().map(node_index).collect();
        members.sort_by_key(|node| Some(*node) != cluster.leader(FIRST_VNODE));
        let mut disaster = Self { cluster, written: SortedMap::new(), lost: Vec::new(), members };
        TOPICS.into_iter().for_each(|topic| disaster.create(topic));
        disaster.write();
        disaster
    }

    fn meta(&self, node: usize) -> &Catalog {
        &self.cluster.nodes[node].node.ctx.meta
    }

    fn running(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|node| !self.lost.contains(node)).collect()
    }

    fn call(&mut self, request: Request) -> Reply {
        self.cluster.call(self.running()[0], request)
    }

    fn create(&mut self, topic: &'static str) {
        assert_eq!(self.call(create(topic)), Reply::DONE);
        self.written.insert(topic, Vec::new());
    }

    fn write(&mut self) {
        let node = self.running()[0];
        for (topic, values) in &mut self.written {
            let value = values.len().to_string();
            assert_eq!(
                self.cluster.call(node, produce_keyed(topic, &[("k", &value)])),
                produced(1),
                "{topic}"
            );
            values.push(value);
        }
    }

    /// Exactly these nodes are unreachable from now on.
    fn lose(&mut self, nodes: &[usize]) {
        std::mem::replace(&mut self.lost, nodes.to_vec())
            .into_iter()
            .for_each(|it| self.cluster.reconnect(it));
        nodes.iter().for_each(|node| self.cluster.isolate(*node));
        self.cluster.advance(Duration::from_secs(4));
    }

    /// Destroys the first vnode's leader and one follower. Returns the other follower.
    fn lose_majority(&mut self) -> usize {
        self.lose(&[self.members[0], self.members[1]]);
        self.members[2]
    }

    fn restart(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.restart(*node));
        self.lose(&self.lost.clone());
    }

    fn begin(&mut self, node: usize, lost: &[usize], dry_run: bool) {
        let request = recovery::Request { lost: lost.iter().map(|it| format!("n{it}")).collect(), dry_run };
        assert_eq!(self.cluster.nodes[node].node.poll_recovery(Some(request)), None);
    }

    fn finish(&mut self, node: usize) -> Outcome {
        let outcome = (0..1000).find_map(|_| {
            self.cluster.advance(Duration::from_millis(100));
            self.cluster.nodes[node].node.poll_recovery(None)
        });
        outcome.expect("a recovery ends")
    }

    fn recover(&mut self, node: usize) -> Summary {
        self.begin(node, &self.lost.clone(), false);
        self.finish(node).unwrap()
    }

    #[track_caller]
    fn assert_refused(&mut self, node: usize, lost: &[usize], reason: &str) {
        self.begin(node, lost, false);
        let error = self.finish(node).unwrap_err();
        assert!(error.contains(reason) && !was_forced(self.meta(node)), "{error}");
    }

    /// Every topic accepts writes and has all its records in order, and the Raft groups are replicated again.
    fn assert_whole(&mut self) {
        let running = self.running();
        let vnodes = self.meta(running[0]).all_vnodes();
        self.cluster.wait_until("the vnodes have all their voters", |cluster| {
            vnodes.iter().all(|vnode| cluster.voters(*vnode) == running.len().min(3))
        });
        self.cluster.advance(Duration::from_secs(6));
        self.write();
        for node in running {
            assert_eq!(self.cluster.nodes[node].stop, None);
            for (topic, values) in &self.written {
                assert_eq!(self.cluster.read_all(node, topic), *values, "{topic} on {node}");
            }
        }
    }

    fn split(&mut self, range: u64) {
        assert!(matches!(self.call(split(range)), Reply::Ok(_)));
        self.cluster.advance(Duration::from_millis(200));
    }
}

#[test]
fn failed_vnodes_keep_all_records_and_the_others_are_untouched() {
    let mut disaster = Disaster::new(6, 6);
    let survivor = disaster.lose_majority();
    let meta = disaster.meta(survivor);
    let lost = disaster.lost.clone();
    let has_failed = |vnode: &VnodeId| lost.iter().all(|node| meta.placement(*vnode).contains(&id(*node)));
    let (failed, healthy): (Vec<_>, Vec<_>) = meta.all_vnodes().into_iter().partition(has_failed);
    disaster.begin(survivor, &lost, true);
    let preview = disaster.finish(survivor).unwrap();
    assert_eq!(preview.groups[0], format!("vnode 0, from n{survivor} (1 of 3 voters left)"));
    assert!(preview.groups.len() == failed.len() && !healthy.is_empty());
    assert!(!was_forced(disaster.meta(survivor)) && !disaster.meta(survivor).cluster().has_removed_nodes());
    assert_eq!(disaster.recover(survivor), preview);
    disaster.assert_whole();
    assert!(healthy.iter().all(|vnode| disaster.meta(survivor).vnode_state(*vnode).applied().0 < 1000));
}

#[test]
fn views_of_other_nodes_supply_what_the_survivor_missed() {
    let mut disaster = Disaster::new(6, 1);
    let group_fetch = || Request::Fetch(Fetch { group: name("g"), ..fetch("t") });
    let Reply::Fetched(fetched) = disaster.call(group_fetch()) else { panic!("no records") };
    assert_eq!(disaster.call(commit("t", "g", &fetched.cursor)), Reply::DONE);
    disaster.lose(&[disaster.members[2]]);
    (0..3).for_each(|range| disaster.split(range));
    for topic in ["t1", "t2"] {
        assert_eq!(disaster.call(wire::Request::DeleteTopic { topic: name(topic) }.into()), Reply::DONE);
        disaster.written.remove(topic);
    }
    disaster.create("t1");
    disaster.create("new");
    disaster.write();
    let survivor = disaster.lose_majority();
    assert!(!disaster.cluster.has_topic(survivor, "new"));
    disaster.recover(survivor);
    disaster.assert_whole();
    assert_eq!(disaster.call(produce("t2", &["a"])), failed(Reason::NoSuchTopic));
    let Reply::Fetched(fetched) = disaster.call(group_fetch()) else { panic!("no records") };
    assert_eq!(Page::decode(fetched).values[0], "1");
}

#[test]
fn replicas_supply_what_the_survivor_missed_after_all_nodes_restarted() {
    let mut disaster = Disaster::new(6, 1);
    disaster.lose(&[disaster.members[2]]);
    disaster.split(0);
    for _ in 0..2 {
        disaster.restart(&disaster.running());
        disaster.cluster.advance(Duration::from_secs(10));
        disaster.write();
    }
    let survivor = disaster.lose_majority();
    disaster.restart(&disaster.running());
    assert_eq!(disaster.cluster.segments(survivor, "t1").len(), 1);
    disaster.recover(survivor);
    disaster.assert_whole();
}

#[test]
fn kafka_batch_restores_a_mark_that_no_survivor_remembers() {
    let mut disaster = Disaster::new(6, 1);
    disaster.lose(&[disaster.members[2]]);
    disaster.cluster.advance(Duration::from_secs(10));
    assert_eq!(kafka_produce::offset(disaster.call(kafka_produce::numbered(0, &["1"]))), Ok(1));
    // Native batches lie on both sides of it.
    disaster.write();
    let survivor = disaster.lose_majority();
    disaster.restart(&disaster.running());
    let are_fixed = |it: &Disaster| {
        let vnode = it.meta(survivor).vnode_state(FIRST_VNODE);
        ["t", "t1"]
            .map(|name| vnode.topics().find(|(_, row)| row.name.as_str() == name).unwrap().1.is_fixed())
    };
    assert_eq!(are_fixed(&disaster), [false, false]);
    let risks = disaster.recover(survivor).risks;
    assert!(risks.iter().any(|(_, detail)| detail.starts_with("t: its kind;")), "{risks:?}");
    assert_eq!(are_fixed(&disaster), [true, false]);
}

#[test]
fn batches_tell_a_lost_split_of_a_marked_topic_from_a_lost_growth() {
    let mut disaster = Disaster::new(6, 1);
    assert_eq!(kafka_produce::offset(disaster.call(kafka_produce::numbered(0, &["1"]))), Ok(1));
    // The survivor stores that the mark is committed only with the next entry.
    disaster.create("later");
    disaster.lose(&[disaster.members[2]]);
    disaster.cluster.advance(Duration::from_secs(10));
    assert_eq!(disaster.call(wire::Request::MakeElastic { topic: name("t") }.into()), Reply::DONE);
    disaster.split(0);
    let growth =
        wire::Request::AddPartitions { topic: name("t1"), total: 2, dry_run: false, assignments: Vec::new() };
    assert_eq!(disaster.call(growth.into()), Reply::DONE);
    for topic in ["t", "t1"] {
        let records = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|key| (key, "2"));
        assert_eq!(disaster.call(produce_keyed(topic, &records)), produced(8));
    }
    let survivor = disaster.lose_majority();
    disaster.restart(&disaster.running());
    let are_fixed = |disaster: &Disaster| {
        let vnode = disaster.meta(survivor).vnode_state(FIRST_VNODE);
        ["t", "t1"]
            .map(|name| vnode.topics().find(|(_, row)| row.name.as_str() == name).unwrap().1.is_fixed())
    };
    assert_eq!(are_fixed(&disaster), [true, false]);
    let risks = disaster.recover(survivor).risks;
    assert_eq!(are_fixed(&disaster), [false, true], "{risks:?}");
}

#[test]
fn transactions_that_no_survivor_remembers_end_as_their_markers_say_or_are_named() {
    let mut disaster = Disaster::new(6, 1);
    let [open, behind, doubted] =
        ["open", "behind", "doubted"].map(|id| Client::new(&mut disaster.cluster, id));
    open.write(&mut disaster.cluster, "t1", 0, "open");
    disaster.lose(&[disaster.members[2]]);
    let cluster = &mut disaster.cluster;
    cluster.advance(Duration::from_secs(10));
    let unknown = Client::new(cluster, "unknown");
    behind.write(cluster, "t2", 0, "aborted");
    behind.end(cluster, false).unwrap();
    doubted.write(cluster, "t2", 0, "doubted");
    for (client, value) in [(&open, "open"), (&behind, "behind"), (&unknown, "unknown")] {
        ["t3", "t4"].into_iter().for_each(|topic| client.write(cluster, topic, 0, value));
        client.commit_in(cluster, "t3");
    }
    let survivor = disaster.lose_majority();
    assert_eq!(disaster.meta(survivor).vnode_state(FIRST_VNODE).ledgers_after(None).count(), 1);
    disaster.restart(&disaster.running());
    let mut risks = disaster.recover(survivor).risks;
    risks.retain(|(kind, _)| *kind == "transaction");
    assert!(risks.len() == 2 && risks[0].1.starts_with("transactional id doubted"), "{risks:?}");

    let cluster = &mut disaster.cluster;
    cluster.advance(Duration::from_secs(15));
    assert_eq!(cluster.call(survivor, produce("t2", &["1"])), produced(1));
    let all = ["0", "open", "behind", "unknown"];
    for (topic, values) in [("t1", &all[..2]), ("t2", &["0", "1"]), ("t3", &all), ("t4", &all)] {
        assert_eq!(cluster.read_all(survivor, topic), values, "{topic}");
    }
    assert_eq!(doubted.end(cluster, true), Err(crate::api::kafka::transactions::Error::Fenced));
    assert_ne!(Client::new(cluster, "behind").producer.id, behind.producer.id);
}

#[test]
fn splits_that_left_no_trace_in_any_metadata_are_not_guessed() {
    let mut disaster = Disaster::new(5, 1);
    disaster.lose(&[disaster.members[2]]);
    (0..3).for_each(|range| disaster.split(range));
    disaster.write();
    let survivor = disaster.lose_majority();
    disaster.restart(&disaster.running());
    disaster.assert_refused(survivor, &disaster.lost.clone(), "1 segment(s) fit no surviving metadata");
}

#[test]
fn entry_that_the_survivor_stored_but_did_not_apply_is_kept() {
    let mut disaster = Disaster::new(3, 1);
    let leader = disaster.members[0];
    let survivor = disaster.members[2];
    let has_sent = std::cell::Cell::new(false);
    disaster.cluster.hold(move |_, to, it| {
        to == survivor && matches!(it, peer::Message::Raft(_)) && has_sent.replace(true)
    });
    assert_eq!(disaster.cluster.call(leader, create("new")), Reply::DONE);
    disaster.lose_majority();
    assert!(!disaster.cluster.has_topic(survivor, "new"));
    disaster.recover(survivor);
    disaster.written.insert("new", Vec::new());
    disaster.assert_whole();
}

#[test]
fn one_run_on_any_node_forces_the_cluster_raft_group_and_vnodes_with_different_survivors() {
    for restarts in [false, true] {
        // On six nodes, two vnodes have the same members or none in common.
        let mut disaster = Disaster::new(7, 6);
        let meta = disaster.meta(0);
        let placements: Vec<_> =
            meta.all_vnodes().into_iter().map(|vnode| meta.placement(vnode).to_vec()).collect();
        let mut sets = placements.clone();
        let segments = (0..7).flat_map(|node| TOPICS.map(|topic| disaster.cluster.segments(node, topic)));
        sets.extend(segments.flatten().map(|(_, segment)| segment.replicas));
        let observers: Vec<_> =
            (0..7).filter(|node| !disaster.cluster.nodes[*node].node.ctx.raft.hosts_group(CLUSTER)).collect();
        let mut triples = (0..7).flat_map(|a| (0..a).flat_map(move |b| (0..b).map(move |c| [a, b, c])));
        let spares_observers = |lost: &[usize; 3]| lost.iter().all(|node| !observers.contains(node));
        let spares_one =
            |lost: &[usize; 3]| sets.iter().all(|set| lost.iter().any(|it| !set.contains(&id(*it))));
        let leaves_different_survivors = |lost: &[usize; 3]| {
            let mut survivors = SortedSet::new();
            for members in &placements {
                let left: Vec<_> =
                    members.iter().filter(|node| !lost.contains(&node_index(**node))).collect();
                if let [survivor] = left[..] {
                    survivors.insert(*survivor);
                }
            }
            survivors.len() > 1
        };
        let lost = triples
            .find(|lost| spares_observers(lost) && spares_one(lost) && leaves_different_survivors(lost));
        disaster.lose(&lost.unwrap());
        if restarts {
            disaster.restart(&disaster.running());
        }
        let mut groups = disaster.recover(observers[0]).groups;
        assert!(groups.pop().unwrap().starts_with("the cluster Raft group"));
        let survivors: SortedSet<_> = groups.iter().map(|line| line.split(',').nth(1)).collect();
        assert!(survivors.len() > 1, "{groups:?}");
        disaster.assert_whole();
        assert_eq!(disaster.cluster.voters(CLUSTER), 3);
        disaster.cluster.nodes.iter().for_each(|node| assert!(node.ready));
    }
}

#[test]
fn vnode_without_any_member_is_rebuilt_from_views() {
    let mut disaster = Disaster::new(6, 1);
    let members = disaster.members.clone();
    let survives = |(_, segment): &(_, ::metadata::vnode::Segment)| {
        segment.replicas.iter().any(|node| !members.contains(&node_index(*node)))
    };
    disaster.written.retain(|topic, _| disaster.cluster.segments(members[0], topic).iter().all(survives));
    disaster.lose(&members);
    assert_eq!(disaster.recover(disaster.running()[0]).risks[0].0, "vnode");
    assert!(!disaster.written.is_empty());
    disaster.assert_whole();
}

#[test]
fn corrupt_raft_replicas_on_a_majority_cost_no_node() {
    let mut disaster = Disaster::new(3, 1);
    for broker in &mut disaster.cluster.nodes[1..] {
        let snapshots: Vec<String> =
            broker.raft.read_all().into_keys().filter(|it| it.contains("snap")).collect();
        snapshots.iter().for_each(|file| broker.raft.content_mut(file).truncate(8));
    }
    disaster.restart(&[1, 2]);
    let summary = disaster.recover(1);
    assert!(summary.removed_nodes.is_empty() && summary.groups[0].contains("from n0"), "{summary:?}");
    disaster.assert_whole();
}

#[test]
fn idempotent_producer_continues_across_the_gap() {
    let mut disaster = Disaster::new(3, 1);
    let survivor = (forwarding::primary(&mut disaster.cluster, "t") + 1) % 3;
    let producer = Producer::new(&mut disaster.cluster.nodes[survivor]);
    assert_eq!(disaster.call(producer.request(0, produce("t", &["a"]))), produced(1));
    disaster.lose(&[(survivor + 1) % 3, (survivor + 2) % 3]);
    disaster.recover(survivor);
    assert_eq!(disaster.call(producer.request(1, produce("t", &["b"]))), produced(1));
    disaster.call(producer.request(0, produce("t", &["a"])));
    assert_eq!(disaster.cluster.read_all(survivor, "t"), ["0", "a", "b"]);
}

#[test]
fn nodes_that_were_already_removed_need_not_be_named() {
    let mut disaster = Disaster::new(5, 1);
    let survivor = disaster.lose_majority();
    let assert_advised = |disaster: &mut Disaster, advice: &str| {
        for node in disaster.running() {
            let explain = wire::Request::Explain(Subject::Range { topic: name("t"), range: 0 });
            let explanation = as_explanation(disaster.cluster.call(node, explain));
            assert!(text(&explanation.next).contains(advice), "{explanation:?}");
        }
    };
    let a = disaster.lost[0];
    let b = disaster.lost[1];
    let advice = format!("survivor n{survivor}: `malachi cluster recover n{} n{} --", a.min(b), a.max(b));
    assert_advised(&mut disaster, &advice);
    for node in [a, b] {
        assert!(matches!(disaster.call(change_node(node, NodeChange::ForceRemove, false)), Reply::Ok(_)));
    }
    disaster.cluster.wait_until("the vnode is placed on other nodes", |cluster| {
        !cluster.nodes[survivor].node.ctx.meta.placement(FIRST_VNODE).contains(&id(b))
    });
    assert_advised(&mut disaster, "`malachi cluster recover --dry-run`");
    disaster.begin(survivor, &[], false);
    disaster.finish(survivor).unwrap();
    disaster.assert_whole();
}

#[test]
fn misuse_changes_nothing() {
    let mut disaster = Disaster::new(5, 1);
    let [a, b, survivor] = disaster.members[..] else { panic!("a vnode has three members") };
    let other = (0..5).find(|node| !disaster.members.contains(node)).unwrap();
    disaster.assert_refused(survivor, &[a, b], "is running");
    disaster.lose(&[a]);
    disaster.assert_refused(survivor, &[a], "every Raft group has a quorum");
    disaster.cluster.disconnect(b, survivor);
    disaster.assert_refused(survivor, &[a, b], &format!("n{b} is running"));
    disaster.lose_majority();
    disaster.assert_refused(survivor, &[a], &format!("cannot reach n{b}"));
    disaster.assert_refused(survivor, &[a, b, 9], "\"n9\" is not one of");
    disaster.assert_refused(survivor, &[a, b, survivor], "is running");
    disaster.begin(other, &[a, b], false);
    disaster.assert_refused(survivor, &[a, b], "another recovery");
    disaster.finish(other).unwrap_err();
    // A member that is still loading its Raft log does not count as missing.
    disaster.lost = vec![a];
    disaster.cluster.restart_without_recovery(b);
    disaster.cluster.isolate(a);
    disaster.cluster.stalled_disk = Some(b);
    disaster.cluster.deliver_all();
    disaster.begin(survivor, &[a], false);
    disaster.cluster.advance(Duration::from_secs(5));
    disaster.cluster.stalled_disk = None;
    assert!(disaster.finish(survivor).unwrap_err().contains("every Raft group has a quorum"));
    disaster.lose(&[]);
    disaster.assert_whole();
}

#[test]
fn lost_majority_that_returns_is_stopped() {
    for nodes in [3, 5] {
        let mut disaster = Disaster::new(nodes, 1);
        // The old Raft group can delete a topic only if it can fence the primary.
        let is_led_by_lost_node = |topic: &&'static str| {
            let segments = disaster.cluster.segments(disaster.members[0], topic);
            segments.iter().all(|(_, row)| disaster.members[..2].contains(&node_index(row.replicas[0])))
        };
        let topic = TOPICS.into_iter().find(is_led_by_lost_node).unwrap();
        let survivor = disaster.lose_majority();
        disaster.recover(survivor);
        disaster.restart(&disaster.running());
        let lost = disaster.lost.clone();
        let cluster = &mut disaster.cluster;
        cluster.connect(lost[0], lost[1]);
        cluster.wait_until("the old Raft group has a leader", |cluster| {
            lost.iter().any(|node| cluster.nodes[*node].node.ctx.raft.is_ready_leader(FIRST_VNODE))
        });
        cluster.wait_for_permissions(lost[0]);
        assert_eq!(cluster.call(lost[0], wire::Request::DeleteTopic { topic: name(topic) }), Reply::DONE);
        // First they do not obey, like an older release.
        cluster.hold(|_, _, message| *message == peer::Message::Expelled);
        lost.iter().for_each(|node| cluster.reconnect(*node));
        cluster.advance(Duration::from_secs(5));
        assert!(!cluster.nodes[survivor].node.ctx.raft.is_connected(id(lost[0])));
        cluster.release();
        cluster.deliver_all();
        for node in &lost {
            assert_eq!(cluster.nodes[*node].stop, Some(StopReason::Expelled));
            cluster.restart(*node);
        }
        disaster.lose(&lost);
        disaster.assert_whole();
    }
}

#[test]
fn crash_at_any_write_is_completed_by_another_run() {
    for writes in 0.. {
        let mut disaster = Disaster::new(3, 1);
        let survivor = disaster.lose_majority();
        disaster.begin(survivor, &disaster.lost.clone(), false);
        disaster.cluster.stalled_disk = Some(survivor);
        for _ in 0..=writes {
            disaster.cluster.advance(Duration::from_millis(200));
            disaster.cluster.nodes[survivor].run_jobs(1);
        }
        disaster.cluster.stalled_disk = None;
        disaster.restart(&[survivor]);
        let is_complete = disaster.cluster.nodes[survivor].node.ctx.raft.leads(FIRST_VNODE);
        if !is_complete {
            let lost: Vec<_> =
                disaster.cluster.nodes[survivor].node.registered_peers().map(node_index).collect();
            disaster.begin(survivor, &lost, false);
            disaster.finish(survivor).unwrap();
        }
        disaster.assert_whole();
        if is_complete {
            break;
        }
        assert!(writes < 50, "the recovery makes no progress");
    }
}

#[test]
fn forced_vnode_fences_the_cluster_from_its_location() {
    let mut disaster = Disaster::new(5, 1);
    let enable = wire::tier::Request::Enable { location: "/location".into(), without_delete: false };
    disaster.call(wire::Request::Tier(enable).into());
    let survivor = disaster.lose_majority();
    disaster.recover(survivor);
    assert_eq!(disaster.meta(survivor).cluster().tier().state, ::metadata::cluster::TierState::Fenced);
}
