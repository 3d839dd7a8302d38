//! Offline recovery from one survivor, and the check that makes a rolling replacement safe.

use storage::raft_log::SalvagedLog;
use storage::segment::layout;
use storage::store::Status;
use wire::request::NodeChange;

use super::operator::change_node;
use super::*;
use crate::JoinCheck;
use crate::metadata::recovery::{Evidence, LocalReplica};
use crate::metadata::salvage::SalvagedCatalog;

fn salvage(broker: &TestBroker) -> SalvagedLog {
    let files = broker.raft.read_all();
    SalvagedLog::parse(files.keys().cloned().collect(), |name| files[name].clone())
}

/// Starts a new cluster from `log` and a copy of the replicas of `old`. Every record has the key `key`.
fn recover(old: &TestBroker, log: SalvagedLog, key: Option<&'static str>) -> Cluster {
    recover_from(old, &SalvagedCatalog::new(log), key)
}

fn recover_from(old: &TestBroker, catalog: &SalvagedCatalog, key: Option<&'static str>) -> Cluster {
    let replicas = old.node.ctx.replicas.store().replicas().filter_map(|(id, status)| {
        let Status::Present(extent) = status else { return None };
        let sample_key = key.map(Bytes::from);
        let local = LocalReplica {
            base: extent.base,
            end: extent.end,
            bytes: extent.bytes,
            is_sealed: extent.state == storage::store::State::Sealed,
            sample_key,
            has_kafka_batch: false,
            range_kind: None,
        };
        (extent.end > extent.base).then_some((id, local))
    });
    let recovered = catalog.recover(old.config.node, replicas, &Evidence::default(), old.wall, 1).unwrap();
    let mut cluster = Cluster::new_on(OnDisk, |_| {});
    let new = &mut cluster.nodes[0];
    (new.log, new.raft, new.wall) = (old.log.clone(), Disk::with_files(&recovered.files), old.wall);
    for dir in old.log.dirs() {
        let segment = layout::parse_dir(dir);
        if segment.is_some_and(|segment| !recovered.segments.contains(&segment)) {
            new.log.remove(dir);
        }
    }
    cluster.restart(0);
    assert!(cluster.nodes[0].ready, "{:?}", cluster.nodes[0].stop);
    cluster
}

/// Calls `check` once for each entry of the vnode, with a log that has lost it and `more` further ones.
fn for_each_hole(old: &TestBroker, more: u64, mut check: impl FnMut(SalvagedLog)) {
    for lost in 2..=salvage(old).groups[&FIRST_VNODE].last.0 {
        let mut log = salvage(old);
        let entries = &mut log.groups.get_mut(&FIRST_VNODE).unwrap().entries;
        entries.retain(|index, _| !(lost..=lost + more).contains(index));
        check(log);
    }
}

#[test]
fn compacted_records_survive_the_loss_of_their_swap() {
    let mut old = TestBroker::new_on(OnDisk, |config| {
        (config.segment_bytes, config.store.prealloc_file_bytes) = (1, 4096);
    });
    assert_eq!(
        old.call(crate::tests::policies::create_with("t", 1, "cleanup.policy", "compact")),
        Reply::DONE
    );
    let created = salvage(&old).groups[&FIRST_VNODE].last.0;
    for record in [("a", "a1"), ("b", "b1"), ("a", "a2")] {
        assert_eq!(old.call(produce_keyed("t", &[record])), produced(1));
    }
    (0..80).for_each(|_| old.advance(Duration::from_millis(100)));
    for last in created..=salvage(&old).groups[&FIRST_VNODE].last.0 {
        let mut log = salvage(&old);
        log.groups.get_mut(&FIRST_VNODE).unwrap().entries.retain(|index, _| *index <= last);
        assert_eq!(recover(&old, log, None).read_all(0, "t"), ["b1", "a2"], "up to entry {last}");
    }
}

#[test]
fn recovered_cluster_is_fenced_from_its_location() {
    let old = &Cluster::tiered(OnDisk, 1, |_| {}).nodes[0];
    let new = recover(old, salvage(old), None);
    assert_eq!(new.nodes[0].node.ctx.meta.cluster().tier().state, ::metadata::cluster::TierState::Fenced);
}

#[test]
fn first_transaction_makes_a_provisional_ledger_permanent() {
    let mut old = TestBroker::new_on(OnDisk, |_| {});
    assert_eq!(old.call(crate::tests::topic_kinds::create_fixed(1)), Reply::DONE);
    assert_eq!(old.call(produce("t", &["a"])), produced(1));
    let mut catalog = SalvagedCatalog::new(salvage(&old));
    let range = old.root_range();
    let [from, end] = [0, 9].map(types::Offset);
    catalog.vnodes.get_mut(&FIRST_VNODE).unwrap().recover_ledger(range, from, Some(end), old.wall);
    let new = &mut recover_from(&old, &catalog, None);
    new.advance(Duration::from_secs(2));
    let provisional_end = |it: &Cluster| {
        it.nodes[0].node.ctx.meta.state_for(range.topic).ledger(range).unwrap().provisional_end
    };
    assert_eq!(provisional_end(new), Some(end));
    transactions::Client::new(new, "x").write(new, "t", 0, "open");
    assert_eq!(provisional_end(new), None);
    assert_eq!(new.read_all(0, "t"), ["a"]);
}

#[test]
fn survivor_without_the_cluster_raft_group_starts_at_a_version_that_it_serves() {
    let mut old = TestBroker::with_topic_on(OnDisk);
    assert_eq!(old.call(produce("t", &["a"])), produced(1));
    let mut log = salvage(&old);
    log.groups.remove(&CLUSTER);
    assert_eq!(recover(&old, log, None).read_all(0, "t"), ["a"]);
}

#[test]
fn segments_behind_lost_entries_are_registered_from_their_replicas() {
    let mut old = TestBroker::with_topic_on(OnDisk);
    for value in ["a", "b", "c"] {
        old.restart();
        assert_eq!(old.call(produce("t", &[value])), produced(1));
    }
    for more in [0, 2, 100] {
        let mut served = 0;
        for_each_hole(&old, more, |log| {
            let mut new = recover(&old, log, None);
            if new.has_topic(0, "t") {
                assert_eq!(new.call(0, produce("t", &["d"])), produced(1));
                assert_eq!(new.read_all(0, "t"), ["a", "b", "c", "d"]);
                served += 1;
            }
        });
        assert!(served >= 5, "three registrations and two seals, but only {served}");
    }
}

#[test]
fn topic_whose_ranges_are_misnumbered_after_a_lost_split_is_not_served() {
    let mut refused = 0;
    // In one of the two orders, the key is in the half whose split is lost.
    for splits in [[0, 1, 2], [0, 2, 1]] {
        let mut old = TestBroker::with_topic_on(OnDisk);
        for range in splits {
            old.call(split(range));
        }
        old.call(produce_keyed("t", &[("k", "a")]));
        for_each_hole(&old, 0, |log| {
            let mut new = recover(&old, log, Some("k"));
            if !new.has_topic(0, "t") {
                refused += 1;
                return;
            }
            assert_eq!(new.call(0, produce_keyed("t", &[("k", "b")])), produced(1));
            let ranges: SortedSet<_> = new.segments(0, "t").iter().map(|(id, _)| id.range).collect();
            assert_eq!(ranges.len(), 1, "a key stays in its range");
        });
    }
    assert_eq!(refused, 7, "the creation and each split, except a last one that no record follows");
}

#[test]
fn position_beyond_the_recovered_end_does_not_skip_new_records() {
    let mut old = TestBroker::with_topic_on(OnDisk);
    old.call(produce("t", &["a", "b"]));
    let cursor = old.fetch_page(fetch("t")).cursor;
    old.call(commit("t", "g", &cursor));
    let mut log = salvage(&old);
    let vnode = log.groups.get_mut(&FIRST_VNODE).unwrap();
    vnode.entries.remove(&(vnode.last.0 - 1));
    let mut new = recover(&TestBroker::new_on(OnDisk, |_| {}), log, None);
    assert!(new.segments(0, "t").is_empty());
    new.call(0, produce("t", &["c", "d", "e"]));
    assert_eq!(new.nodes[0].fetch_page(Fetch { group: name("g"), ..fetch("t") }).values, ["c", "d", "e"]);
}

const TOPICS: [&str; 8] = ["t0", "t1", "t2", "t3", "t4", "t5", "t6", "t7"];

fn cluster_with_records(backend: Backend, nodes: usize, vnodes: u32) -> Cluster {
    let mut cluster = Cluster::new_on(backend, |config| config.bootstrap = BootstrapMode::Create { vnodes });
    for _ in 1..nodes {
        let node = cluster.join();
        cluster.wait_for_join_check(node);
    }
    cluster.advance(Duration::from_secs(5));
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(0, produce(topic, &["a"])), produced(1));
    }
    cluster
}

#[test]
fn survivor_serves_what_it_has_and_accepts_writes() {
    for (nodes, vnodes) in [(3, 1), (5, 4)] {
        let old = cluster_with_records(OnDisk, nodes, vnodes);
        let mut new = recover(&old.nodes[0], salvage(&old.nodes[0]), None);
        new.advance(Duration::from_secs(1));
        assert!((1..nodes).all(|node| new.nodes[0].node.ctx.meta.cluster().is_node_removed(id(node))));
        for topic in TOPICS {
            assert_eq!(new.call(0, produce(topic, &["b"])), produced(1), "{topic} of {nodes}");
            let is_local = old.segments(0, topic)[0].1.replicas.contains(&id(0));
            assert_eq!(new.read_all(0, topic), ["a", "b"][usize::from(!is_local)..], "{topic} of {nodes}");
        }
    }
}

#[test]
fn segment_that_a_lagging_survivor_had_not_heard_of_ends_in_a_gap() {
    let mut old = Cluster::with_nodes_on(OnDisk, 3);
    old.call(0, create("t"));
    let stale = salvage(&old.nodes[0]);
    old.call(0, produce("t", &["a"]));
    let mut new = recover(&old.nodes[0], stale, None);
    assert_eq!(new.call(0, produce("t", &["b"])), produced(1));
    assert_eq!(new.read_all(0, "t"), ["a", "b"]);
    assert!(new.segments(0, "t")[0].1.lost() > 0, "the other two may have acknowledged more");
}

impl Cluster {
    /// Drives a [`JoinCheck`] as the server does. Returns in the round in which it passes.
    fn wait_for_join_check(&mut self, node: usize) {
        let mut check = JoinCheck::default();
        let mut problem = None;
        for _ in 0..600 {
            let mut queries = Vec::new();
            problem = self.nodes[node].node.poll_join(&mut check, &mut queries);
            if problem.is_none() {
                return;
            }
            self.rpc_log.clear();
            for (to, message) in queries {
                let rpc = RpcId(u64::MAX);
                let timeout = JoinCheck::INTERVAL;
                self.route(node, Action::SendRequest { to, rpc, message, timeout, send_by: None });
            }
            self.deliver_all();
            self.rpc_log.iter().for_each(|message| check.on_reply(message));
            self.advance(JoinCheck::INTERVAL);
        }
        panic!("node {node} is not ready: {problem:?}");
    }

    /// Adds a node that cannot reach the `dead` ones, and waits until it would be ready.
    fn join_without(&mut self, dead: &[usize]) -> usize {
        let node = self.join();
        dead.iter().for_each(|dead| self.isolate(*dead));
        self.wait_for_join_check(node);
        node
    }
}

#[test]
fn each_node_can_be_destroyed_as_soon_as_the_last_replacement_is_ready() {
    // After the longer pause, the groups and replica sets have shrunk and no longer name the old node.
    for (nodes, vnodes, pause) in [(3, 1, 0), (3, 2, 30), (5, 4, 0)] {
        let mut cluster = cluster_with_records(InMemory, nodes, vnodes);
        for old in 0..nodes {
            cluster.isolate(old);
            cluster.advance(Duration::from_secs(3));
            assert_eq!(cluster.node_fact(old + 1, old, "segments_at_risk").unwrap(), "0");
            let removed = cluster.call(old + 1, change_node(old, NodeChange::ForceRemove, false));
            assert!(matches!(removed, Reply::Ok(Payload::NodeChanged(_))), "{removed:?}");
            cluster.advance(Duration::from_secs(pause));
            let new = cluster.join_without(&Vec::from_iter(0..=old));
            for (_, segment) in TOPICS.iter().flat_map(|topic| cluster.segments(new, topic)) {
                assert_eq!(segment.replicas.iter().filter(|node| **node > id(old)).count(), 3);
            }
        }
        for topic in TOPICS {
            assert_eq!(cluster.call(nodes, produce(topic, &["b"])), produced(1));
            assert_eq!(cluster.read_all(nodes, topic), ["a", "b"]);
        }
    }
}

#[test]
fn records_written_before_the_cluster_grew_are_replicated_when_it_is_ready() {
    let mut cluster = cluster_with_records(InMemory, 1, 1);
    cluster.join_without(&[]);
    cluster.join_without(&[]);
    cluster.isolate(0);
    cluster.advance(Duration::from_secs(3));
    TOPICS.iter().for_each(|topic| assert_eq!(cluster.read_all(2, topic), ["a"]));
}

#[test]
fn vnode_without_a_quorum_does_not_keep_a_new_node_unready() {
    let mut cluster = cluster_with_records(InMemory, 5, 1);
    cluster.isolate(0);
    cluster.isolate(1);
    cluster.advance(Duration::from_secs(3));
    assert_ne!(cluster.node_fact(4, 0, "segments_at_risk").unwrap(), "0");
    assert!(matches!(
        cluster.call(4, change_node(0, NodeChange::ForceRemove, false)),
        Reply::Ok(Payload::NodeChanged(_))
    ));
    cluster.join_without(&[0, 1]);
    assert_eq!(cluster.leader(FIRST_VNODE), None);
}
