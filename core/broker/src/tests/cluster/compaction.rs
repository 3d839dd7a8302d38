//! Compaction passes, beside crashes, faults, reads and other maintenance.

use metadata::vnode::{Compaction, Stall};
use peer::message::replica::Request as ToReplica;
use storage::disk::ErrorKind;
use storage::segment::layout;
use types::topic_settings::{
    CLEANUP_POLICY, COMPACTION_LAG_MS_MAX, COMPACTION_LAG_MS_MIN, DELETE_RETENTION_MS, DIRTY_RATIO_MIN,
};

use super::explain::{as_explanation, explain_range, text};
use super::*;
use crate::tests::policies::alter;

const TOMBSTONE: &str = "";

/// Each batch is a segment. The topic is not compacted yet.
fn new_cluster(backend: Backend, nodes: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes_on(backend, nodes);
    configure(&mut cluster, |config| {
        (config.segment_bytes, config.compaction.interval) = (1, Duration::from_millis(200));
        (config.orphan_sweep.interval, config.orphan_sweep.min_age) =
            (Duration::from_millis(300), Duration::ZERO);
        config.store.prealloc_file_bytes = 4096;
    });
    (0..nodes).for_each(|node| cluster.restart(node));
    cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    set(&mut cluster, DIRTY_RATIO_MIN, "0");
    cluster
}

fn configure(cluster: &mut Cluster, change: impl Fn(&mut Config)) {
    for node in &mut cluster.nodes {
        change(&mut node.config);
        change(&mut node.node.ctx.rt.config);
    }
}

fn set(cluster: &mut Cluster, key: &'static str, value: &'static str) {
    assert_eq!(cluster.call(0, alter("t", key, value)), Reply::DONE);
}

/// Writes one batch for each word. Its first letter is the key, and a lone letter is a tombstone.
fn write(cluster: &mut Cluster, words: &'static str) {
    for word in words.split(' ') {
        let mut record =
            Record { key: name(&word[..1]), value: word.into(), timestamp: 0, headers: Vec::new() };
        if word.len() == 1 {
            record = Record::tombstone(word, 0);
        }
        let mut records = BytesMut::new();
        record.encode(&mut records);
        let Request::Produce(plain) = produce("t", &[word]) else { unreachable!() };
        let request = Produce { crc: crc32fast::hash(&records), records: records.freeze(), ..plain };
        assert_eq!(cluster.call(0, Request::Produce(request)), produced(1));
    }
}

fn state(broker: &TestBroker) -> &Compaction {
    let range = broker.root_range();
    broker.node.ctx.meta.state_for(range.topic).range(range).unwrap().compaction()
}

/// Waits until all ranges are clean, and no node has a replica without a row.
fn settle(cluster: &mut Cluster) {
    cluster.wait_until("the topic is compacted", |cluster| {
        let topic = cluster.nodes[0].root_range().topic;
        let vnode = cluster.nodes[0].node.ctx.meta.state_for(topic);
        let mut replicas = cluster.nodes.iter().flat_map(|node| node.node.ctx.replicas.store().replicas());
        vnode
            .ranges_of(topic)
            .all(|(_, row)| row.compaction().clean == row.sealed_end && row.compaction().stall.is_none())
            && replicas.all(|(id, _)| vnode.references_segment(id))
    });
}

fn verified_revision(message: &peer::Message) -> u32 {
    match message {
        peer::Message::Replica(it) if it.request == ToReplica::Verify => it.segment.seq.revision(),
        _ => 0,
    }
}

/// Starts a pass on three nodes, and holds it before the verification.
fn held_pass(backend: Backend) -> Cluster {
    let mut cluster = new_cluster(backend, 3);
    // The leadership first moves to its preferred node, which would end the pass.
    cluster.advance(Duration::from_secs(4));
    write(&mut cluster, "a1 b1 a2");
    cluster.hold(|_, _, message| verified_revision(message) == 1);
    set(&mut cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("the replacement is sealed", |cluster| !cluster.held.is_empty());
    cluster
}

#[test]
fn last_values_remain_through_splits_and_merges_also_with_a_full_key_map() {
    for map_bytes_max in [1, 1 << 20] {
        let cluster = &mut new_cluster(InMemory, 1);
        configure(cluster, |config| config.compaction.map_bytes_max = map_bytes_max);
        write(cluster, "a1 b1 c1 d1 e1 e2");
        cluster.call(0, split(0));
        write(cluster, "a2 b2 c2");
        cluster.call(0, merge(1, 2));
        write(cluster, "a3 d2 a4");
        set(cluster, CLEANUP_POLICY, "compact");
        settle(cluster);
        let mut values = cluster.read_all(0, "t");
        values.sort();
        assert_eq!(values, ["a4", "b2", "c2", "d2", "e2"]);
        assert!(cluster.segments(0, "t").iter().filter(|(_, row)| !row.is_active()).count() <= 5);
    }
}

#[test]
fn ratio_and_lags_decide_when_a_pass_runs() {
    let cluster = &mut new_cluster(InMemory, 1);
    let after = |cluster: &mut Cluster, seconds| {
        (0..seconds * 10).for_each(|_| cluster.advance(Duration::from_millis(100)));
        cluster.read_all(0, "t").join(" ")
    };
    set(cluster, COMPACTION_LAG_MS_MIN, "3000");
    set(cluster, DIRTY_RATIO_MIN, "0.5");
    set(cluster, CLEANUP_POLICY, "compact");
    write(cluster, "a1 b1 c1 a2");
    assert_eq!(after(cluster, 2), "a1 b1 c1 a2");
    assert_eq!(after(cluster, 5), "b1 c1 a2");
    write(cluster, "a3");
    assert_eq!(after(cluster, 8), "b1 c1 a2 a3");
    configure(cluster, |config| config.segment_bytes = 1 << 20);
    set(cluster, COMPACTION_LAG_MS_MAX, "4000");
    write(cluster, "b2");
    assert_eq!(after(cluster, 12), "c1 a3 b2", "the idle active segment rolls");
}

#[test]
fn tombstone_outlasts_a_damaged_segment_and_then_its_retention() {
    let cluster = &mut new_cluster(OnDisk, 1);
    configure(cluster, |config| config.compaction.map_bytes_max = 1);
    write(cluster, "a1 b1 b2 a");
    cluster.restart(0);
    let (damaged, row) = cluster.segments(0, "t").remove(0);
    let path = layout::log(damaged, row.start).to_string();
    cluster.nodes[0].log.flip(&path, 80);
    set(cluster, DELETE_RETENTION_MS, "5000");
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("the stall shows", |it| it.nodes[0].node.gauges().compaction.stalled_ranges == 1);
    let report = as_explanation(cluster.call(0, explain_range(0)));
    assert_eq!(report.cause, "compaction_stalled");
    assert!(text(&report.text).contains("segment 0 of range 0 has a usable batch at offset 0"), "{report:?}");
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.read_all(0, "t"), ["b2", TOMBSTONE], "the other segments are compacted");

    cluster.nodes[0].log.flip(&path, 80);
    cluster.restart(0);
    settle(cluster);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.read_all(0, "t"), ["b2", TOMBSTONE]);
    cluster.wait_until("the tombstone expires", |it| state(&it.nodes[0]).tombstones.is_empty());
    assert_eq!(cluster.read_all(0, "t"), ["b2"]);
}

#[test]
fn full_disk_is_reported_until_there_is_space() {
    let cluster = &mut new_cluster(OnDisk, 1);
    write(cluster, "a1 a2");
    cluster.nodes[0].log.fail_writes = Some(ErrorKind::Full);
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("the stall shows", |it| {
        state(&it.nodes[0]).stall == Some(Stall::DiskFull { node: id(0) })
    });
    assert!(cluster.nodes[0].node.gauges().compaction.backlog_bytes > 0);
    assert_eq!(cluster.read_all(0, "t"), ["a1", "a2"]);
    cluster.nodes[0].log.fail_writes = None;
    settle(cluster);
    assert_eq!(cluster.read_all(0, "t"), ["a2"]);
}

#[test]
fn crash_after_any_disk_job_leaves_the_old_or_the_new_segments() {
    let cluster = &mut new_cluster(OnDisk, 1);
    for jobs in 1.. {
        assert_eq!(cluster.call(0, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        write(cluster, "a1 b1 a2");
        // Lets the store finish its preallocation, whose jobs would count too.
        cluster.advance(Duration::from_secs(1));
        set(cluster, CLEANUP_POLICY, "compact");
        let broker = &mut cluster.nodes[0];
        let unused = (0..30).fold(jobs, |left, _| {
            broker.now = broker.now.plus(Duration::from_millis(15));
            broker.step(Event::Timer);
            broker.run_jobs(left)
        });
        let was_complete = state(broker).clean.0 == 3;
        cluster.restart(0);
        let values = cluster.read_all(0, "t");
        assert!(
            values == ["b1", "a2"] || !was_complete && values == ["a1", "b1", "a2"],
            "{jobs}: {values:?}"
        );
        settle(cluster);
        assert_eq!(cluster.read_all(0, "t"), ["b1", "a2"]);
        if unused > 0 {
            return assert!(was_complete && jobs > 5);
        }
    }
}

#[test]
fn staged_replicas_are_no_orphans_and_go_when_the_policy_changes() {
    let cluster = &mut held_pass(InMemory);
    let staged = |cluster: &Cluster| {
        let replicas = cluster.nodes.iter().flat_map(|node| node.node.ctx.replicas.store().replicas());
        replicas.filter(|(id, _)| id.seq.revision() == 1).count()
    };
    cluster.advance(Duration::from_secs(2));
    assert_eq!(staged(cluster), 3);
    set(cluster, CLEANUP_POLICY, "delete");
    cluster.release();
    cluster.wait_until("the replacement is discarded", |cluster| staged(cluster) == 0);
    assert_eq!(cluster.read_all(1, "t"), ["a1", "b1", "a2"]);
}

#[test]
fn corrupt_replacement_is_not_swapped_in() {
    let cluster = &mut held_pass(OnDisk);
    let (first, row) = cluster.segments(0, "t").remove(0);
    let staged = types::SegmentId { seq: first.seq.with_revision(1), ..first };
    let node = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    cluster.nodes[node].log.flip(&layout::log(staged, row.start).to_string(), 20);
    cluster.release();
    settle(cluster);
    assert_eq!(cluster.segments(0, "t")[0].0.seq.revision(), 2);
    cluster.wait_until("repair adds the third replica", |cluster| cluster.is_fully_replicated(0, "t", 3));
    assert_eq!(cluster.read_all(node, "t"), ["b1", "a2"]);
}

#[test]
fn swap_does_not_bring_back_an_expired_segment() {
    let cluster = &mut held_pass(InMemory);
    let (segment, leader) = (cluster.segments(0, "t")[0].0, cluster.leader(FIRST_VNODE).unwrap());
    cluster.nodes[leader].apply_command(&Command::DeleteSegment { segment });
    cluster.release();
    settle(cluster);
    assert_eq!(cluster.segments(0, "t")[0].1.start.0, 1);
    assert_eq!(cluster.read_all(1, "t"), ["b1", "a2"]);
}

#[test]
fn next_leader_takes_over_a_pass() {
    let cluster = &mut held_pass(InMemory);
    let old = cluster.leader(FIRST_VNODE).unwrap();
    cluster.isolate(old);
    cluster.wait_until("the others compact", |it| state(&it.nodes[(old + 1) % 3]).clean.0 == 3);
    cluster.reconnect(old);
    cluster.release();
    settle(cluster);
    assert_eq!(cluster.read_all(old, "t"), ["b1", "a2"]);
}

#[test]
fn read_in_flight_continues_in_the_replacement() {
    let cluster = &mut held_pass(InMemory);
    let reader = cluster.join();
    cluster.wait_until("the reader is ready", |cluster| cluster.nodes[reader].ready);
    let verifications = std::mem::take(&mut cluster.held);
    cluster.hold(move |from, _, message| from == reader && matches!(message, peer::Message::Replica(_)));
    let request = cluster.nodes[reader].send(Request::Fetch(fetch("t")));
    cluster.wait_until("the read is sent", |cluster| !cluster.held.is_empty());
    assert_eq!(cluster.segments(reader, "t")[0].0.seq.revision(), 0);
    verifications.into_iter().for_each(|(from, action)| cluster.route(from, action));
    settle(cluster);
    cluster.release();
    let Reply::Fetched(fetched) = cluster.await_reply(reader, request) else { panic!("the read failed") };
    assert_eq!(Page::decode(fetched).values, ["b1", "a2"]);
}
