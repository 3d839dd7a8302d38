//! Compaction passes, beside crashes, faults, reads and other maintenance.

use metadata::vnode::{Compaction, Stall};
use peer::message::replica::Request as ToReplica;
use storage::disk::ErrorKind;
use storage::segment::layout;
use types::settings::{
    CLEANUP_POLICY, COMPACTION_LAG_MS_MAX, COMPACTION_LAG_MS_MIN, DELETE_RETENTION_MS, DIRTY_RATIO_MIN,
    REPLICAS,
};

use super::explain::{as_explanation, explain_range, text};
use super::*;
use crate::api::kafka::fetch as reads;
use crate::tests::idempotence::Producer;
use crate::tests::kafka_fetch;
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

pub(super) fn configure(cluster: &mut Cluster, change: impl Fn(&mut Config)) {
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
fn passes_run_at_once_unless_they_share_an_ancestor() {
    use crate::tests::fixed_writes::grow;

    for (division, concurrent) in [(grow(3), 2), (split(0), 1)] {
        let cluster = &mut new_cluster(InMemory, 1);
        configure(cluster, |config| config.compaction.passes_max = 2);
        assert!(matches!(cluster.call(0, division), Reply::Ok(_)));
        write(cluster, "a1 b1 c1 d1 e1 f1 g1 h1 a2 b2 c2 d2 e2 f2 g2 h2");
        cluster.nodes[0].holds_tasks = true;
        set(cluster, CLEANUP_POLICY, "compact");
        cluster.wait_until("one more range is due", |cluster| {
            cluster.nodes[0].node.gauges().compaction.ranges_due > concurrent
        });
        assert_eq!(cluster.nodes[0].node.maintenance.compactor().pass_count(), concurrent);

        cluster.nodes[0].holds_tasks = false;
        settle(cluster);
        let mut values = cluster.read_all(0, "t");
        values.sort();
        assert_eq!(values, ["a2", "b2", "c2", "d2", "e2", "f2", "g2", "h2"]);
    }
}

#[test]
fn passes_over_large_batches_take_turns() {
    let cluster = &mut new_cluster(InMemory, 1);
    configure(cluster, |config| {
        config.compaction.passes_max = 2;
        config.budget.replica_bytes = 8 << 20;
    });
    cluster.restart(0);
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
    assert!(matches!(cluster.call(0, crate::tests::fixed_writes::grow(2)), Reply::Ok(_)));
    for key in ["a", "b", "c", "d"] {
        write(cluster, key.repeat(3 << 20).leak());
    }
    write(cluster, "a2 b2 c2 d2");
    cluster.nodes[0].holds_tasks = true;
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("two passes run", |cluster| {
        cluster.nodes[0].node.maintenance.compactor().pass_count() == 2
    });
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.nodes[0].tasks.len(), 1);

    cluster.nodes[0].holds_tasks = false;
    settle(cluster);
    let mut values = cluster.read_all(0, "t");
    values.sort();
    assert_eq!(values, ["a2", "b2", "c2", "d2"]);
}

#[test]
fn passes_share_one_rate_limit() {
    let [serial, parallel] = [1, 3].map(|passes_max| {
        let cluster = &mut new_cluster(InMemory, 1);
        configure(cluster, |config| {
            config.compaction.passes_max = passes_max;
            config.compaction.bytes_per_second = 400;
        });
        assert!(matches!(cluster.call(0, crate::tests::fixed_writes::grow(3)), Reply::Ok(_)));
        write(cluster, "a1 b1 c1 d1 e1 f1 g1 h1 a2 b2 c2 d2 e2 f2 g2 h2");
        set(cluster, CLEANUP_POLICY, "compact");
        let began = cluster.nodes[0].node.ctx.rt.now;
        cluster.wait_until("the passes run", |cluster| {
            cluster.nodes[0].node.maintenance.compactor().pass_count() == passes_max
        });
        settle(cluster);
        cluster.nodes[0].node.ctx.rt.now.since(began)
    });
    // The clock is simulated. Each of the 16 batches has over 80 bytes, and is decoded at least twice.
    assert!(serial > Duration::from_secs(6), "{serial:?}");
    assert!(parallel > serial * 9 / 10, "{parallel:?} against {serial:?}");
}

#[test]
fn pass_returns_no_records_to_the_nodes_that_a_reassignment_has_emptied() {
    let cluster = &mut held_pass(InMemory);
    assert_eq!(cluster.call(0, crate::tests::fixed_writes::grow(2)), Reply::DONE);
    assert_eq!(reassignment::reassign(cluster, &[0]), None);
    cluster.wait_until("the reassignment ends", |cluster| !reassignment::is_listed(cluster));
    cluster.release();
    cluster.wait_until("the topic is compacted", |cluster| {
        let segments = cluster.segments(0, "t");
        assert!(segments.iter().all(|(_, row)| row.replicas == [id(0)]), "{segments:?}");
        state(&cluster.nodes[0]).clean == types::Offset(3)
    });
    assert_eq!(cluster.read_all(0, "t"), ["b1", "a2"]);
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
    assert_eq!(cluster.segments(0, "t")[0].1.replicas.len(), 3);
    assert_eq!(cluster.read_all(node, "t"), ["b1", "a2"]);
}

#[test]
fn node_that_does_not_serve_stalls_a_range_only_after_several_passes() {
    let cluster = &mut held_pass(InMemory);
    cluster.hold(|_, _, message| verified_revision(message) > 0);
    for pass in 1..=4 {
        cluster.wait_until("the replacement is sealed", |cluster| !cluster.held.is_empty());
        let (leader, Action::SendRequest { to, rpc, .. }) = std::mem::take(&mut cluster.held).remove(0)
        else {
            panic!("no request is held")
        };
        let message = peer::Message::ReplicaReply(peer::message::replica::Reply::NotServed);
        cluster.in_flight.push_back((leader, to, PeerEvent::Response { rpc, message }));
        cluster.advance(Duration::from_millis(100));
        assert_eq!(
            state(&cluster.nodes[leader]).stall,
            (pass == 4).then_some(Stall::WriteFailed { node: to })
        );
    }
}

#[test]
fn swap_does_not_bring_back_an_expired_segment() {
    let cluster = &mut held_pass(InMemory);
    let segment = cluster.segments(0, "t")[0].0;
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.nodes[leader].apply_command(&Command::DeleteSegment { segment });
    cluster.release();
    settle(cluster);
    assert_eq!(cluster.segments(0, "t")[0].1.start.0, 1);
    assert_eq!(cluster.read_all(1, "t"), ["b1", "a2"]);
}

#[test]
fn next_leader_does_not_replace_three_replicas_by_two() {
    let cluster = &mut held_pass(InMemory);
    let old = cluster.leader(FIRST_VNODE).unwrap();
    cluster.isolate(old);
    let other = (old + 1) % 3;
    cluster.wait_until("the pass waits for a third node", |it| {
        state(&it.nodes[other]).stall == Some(Stall::TooFewNodes)
    });
    assert_eq!(cluster.segments(other, "t")[0].0.seq.revision(), 0);
    cluster.reconnect(old);
    cluster.release();
    settle(cluster);
    assert_eq!(cluster.read_all(old, "t"), ["b1", "a2"]);
}

#[test]
fn records_written_during_an_outage_are_compacted_and_their_tombstones_wait() {
    let cluster = &mut new_cluster(InMemory, 3);
    write(cluster, "a1 b1");
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(4));
    // The first write may fill a segment that was opened before the outage.
    write(cluster, "c1 a2 b2 a3 b a4");
    set(cluster, DELETE_RETENTION_MS, "0");
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("the stall is reported", |cluster| {
        state(&cluster.nodes[0]).stall == Some(Stall::TooFewNodes)
    });
    assert_eq!(cluster.read_all(0, "t"), ["a1", "b1", "c1", TOMBSTONE, "a4"]);
    assert_eq!(cluster.segments(0, "t")[0].1.replicas.len(), 3);
    cluster.reconnect(2);
    cluster.wait_until("the tombstone expires", |cluster| state(&cluster.nodes[0]).expired.0 > 0);
    assert_eq!(cluster.read_all(0, "t"), ["c1", "a4"]);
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

#[test]
fn replacement_on_a_draining_node_is_written_again() {
    let cluster = &mut held_pass(InMemory);
    let spare = cluster.join();
    let drained = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    cluster.wait_until("the spare is ready", |cluster| cluster.nodes[spare].ready);
    let drain = super::operator::change_node(drained, wire::request::NodeChange::Drain, false);
    assert!(matches!(cluster.call(0, drain), Reply::Ok(_)));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.release();
    cluster.wait_until("the pass ends", |it| state(&it.nodes[leader]).clean.0 == 3);
    let (first, row) = cluster.segments(leader, "t").remove(0);
    assert!(first.seq.revision() > 1 && !row.replicas.contains(&id(drained)), "{first:?}: {row:?}");
    assert_eq!(cluster.read_all(leader, "t"), ["b1", "a2"]);
}

#[test]
fn producer_state_recovery_continues_in_the_replacement() {
    let cluster = &mut new_cluster(InMemory, 3);
    cluster.advance(Duration::from_secs(4));
    set(cluster, REPLICAS, "1");
    let all = |value| produce_keyed("t", &["a", "b", "c", "d", "e", "f", "g", "h"].map(|key| (key, value)));
    let retry = Producer::new(&mut cluster.nodes[0]).request(0, all("old"));
    for request in [retry.clone(), all("new")] {
        assert_eq!(cluster.call(0, request), produced(8));
    }
    // Some of the new primaries have no replica of the parent.
    (0..3).for_each(|range| assert!(matches!(cluster.call(0, split(range)), Reply::Ok(_))));
    cluster.hold(
        |_, _, it| matches!(it, peer::Message::Replica(it) if matches!(it.request, ToReplica::Read { .. })),
    );
    let request = cluster.nodes[0].send(retry);
    cluster.wait_until("a primary reads the parent", |cluster| !cluster.held.is_empty());
    cluster.hold = None;
    set(cluster, CLEANUP_POLICY, "compact");
    settle(cluster);
    // Now only the metadata shows that the missing replica was replaced, and not lost.
    set(cluster, CLEANUP_POLICY, "delete");
    cluster.release();
    assert_eq!(cluster.await_reply(0, request), produced(8));
    assert_eq!(cluster.read_all(0, "t"), ["new"; 8]);
}

#[test]
fn frequent_passes_keep_only_the_latest_headers_of_a_producer() {
    let cluster = &mut new_cluster(InMemory, 1);
    configure(cluster, |config| config.segment_bytes = 1 << 20);
    set(cluster, COMPACTION_LAG_MS_MAX, "1000");
    set(cluster, CLEANUP_POLICY, "compact");
    let producer = Producer::new(&mut cluster.nodes[0]);
    for end in [200, 400] {
        for first in end - 200..end {
            assert_eq!(
                cluster.call(0, producer.request(first, produce_keyed("t", &[("k", "v")]))),
                produced(1)
            );
        }
        cluster.wait_until("a pass", |it| state(&it.nodes[0]).clean.0 == u64::from(end));
    }
    let bytes: u64 = cluster.segments(0, "t").iter().map(|(_, row)| row.sealed_bytes()).sum();
    assert!(bytes < 260 * 92, "{bytes} bytes");
}

fn accept_loss(cluster: &mut Cluster) {
    cluster.wait_until("the stall shows", |it| state(&it.nodes[0]).stall.is_some());
    assert_eq!(kafka_fetch::accept_gaps(|request| cluster.call(0, request)), 1);
}

fn accept_token(token: u32) -> wire::Request {
    wire::Request::AcceptLoss { topic: name("t"), loss: types::AcceptedLoss::Batches { token } }
}

#[test]
fn lost_batch_goes_only_with_the_token_of_its_segment() {
    let cluster = &mut new_cluster(OnDisk, 1);
    configure(cluster, |config| config.segment_bytes = 1 << 20);
    write(cluster, "a1 b1 c1 d1 d");
    cluster.call(0, split(0));
    cluster.wait_until("the seal", |it| !it.segments(0, "t")[0].1.is_active());
    cluster.restart(0);
    let (damaged, row) = cluster.segments(0, "t").remove(0);
    cluster.nodes[0].log.flip(&layout::log(damaged, row.start).to_string(), 180);
    set(cluster, DELETE_RETENTION_MS, "0");
    assert_eq!(cluster.call(0, accept_token(1)), failed(Reason::NoSuchLoss));
    let loss = types::AcceptedLoss::Batches { token: 1 };
    cluster.nodes[0].apply_command(&Command::AcceptLoss { topic: damaged.range.topic, loss });
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("the stall shows", |it| state(&it.nodes[0]).stall.is_some());
    assert_eq!(cluster.call(0, accept_token(crate::read::loss_token(damaged))), Reply::DONE);
    cluster.wait_until("the tombstone expires", |it| state(&it.nodes[0]).expired.0 == 5);
    settle(cluster);
    assert_eq!(cluster.read_all(0, "t"), ["a1", "c1"]);
}

#[test]
fn aborted_batch_that_returns_after_the_scan_stays_a_loss() {
    let cluster = &mut new_cluster(OnDisk, 1);
    configure(cluster, |config| config.segment_bytes = 1 << 20);
    let client = transactions::Client::new(cluster, "x");
    for (sequence, value) in [(0, "committed"), (1, "aborted")] {
        client.write(cluster, "t", sequence, value);
        client.end(cluster, value == "committed").unwrap();
        cluster.advance(Duration::from_secs(1));
    }
    write(cluster, "z1");
    cluster.advance(Duration::from_secs(3));
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let path = layout::log(segment, row.start).to_string();
    let at = cluster.nodes[0].log.content_mut(&path).windows(7).position(|it| it == b"aborted").unwrap();
    // The second round restores the batch.
    for _ in 0..2 {
        cluster.nodes[0].log.flip(&path, at);
        cluster.restart(0);
        cluster.advance(Duration::from_secs(12));
        assert_eq!(cluster.read_all(0, "t"), ["committed", "z1"]);
    }
    configure(cluster, |config| config.set("stop.at.data.loss", true));
    let counts = [true, false].map(|is_committed| {
        let from = kafka_fetch::at(&cluster.nodes[0], 2);
        let reads::Request::Fetch(all) = kafka_fetch::kafka_fetch(&[from], 0) else { panic!() };
        let request = reads::Request::Fetch(reads::Fetch { is_committed, ..all });
        kafka_fetch::results(cluster.call(0, request))[0].map(|(count, ..)| count)
    });
    assert_eq!(counts, [Err(reads::Error::Lost), Ok(2)]);
    let vnode = cluster.nodes[0].node.ctx.meta.state_for(segment.range.topic);
    let exported = ledgers::exported(vnode, segment.range, 2);
    assert!(matches!(exported, crate::metadata::recovery::Outcome::Unknown(..)));
    // Both transactions have the same key.
    set(cluster, CLEANUP_POLICY, "compact");
    accept_loss(cluster);
    settle(cluster);
    assert_eq!(cluster.read_all(0, "t"), ["committed", "z1"]);
}

#[test]
fn backup_pauses_a_running_pass_for_a_limited_time() {
    let cluster = &mut held_pass(InMemory);
    let range = cluster.nodes[0].root_range();
    let node = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    let pause = wire::Request::Backup(wire::backup::Request::PauseCompaction { range });
    assert_eq!(cluster.call(node, pause), Reply::DONE);
    cluster.release();
    cluster.advance(wire::backup::COMPACTION_PAUSE / 2);
    assert_eq!(cluster.read_all(0, "t"), ["a1", "b1", "a2"]);
    settle(cluster);
    assert_eq!(cluster.read_all(0, "t"), ["b1", "a2"]);
}

#[test]
fn task_decodes_compacted_batches_whose_segment_may_expire_meanwhile() {
    let cluster = &mut new_cluster(InMemory, 1);
    configure(cluster, |config| config.segment_bytes = 1 << 20);
    // One task does not decode both.
    let values = ["a", "b"].map(|it| it.repeat(70_000));
    for value in &values {
        let Request::Produce(plain) = produce_keyed("t", &[(&value[..1], "old"), (&value[..1], value)])
        else {
            unreachable!()
        };
        let compression = types::Compression::Lz4;
        let records = compression::compress(compression, &plain.records).unwrap();
        let request = Produce { crc: crc32fast::hash(&records), records, compression, ..plain };
        assert_eq!(cluster.call(0, Request::Produce(request)), produced(2));
    }
    set(cluster, COMPACTION_LAG_MS_MAX, "1000");
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("a pass", |it| state(&it.nodes[0]).clean.0 == 4);
    assert_eq!(cluster.read_all(0, "t"), values);

    let segment = cluster.segments(0, "t")[0].0;
    cluster.nodes[0].holds_tasks = true;
    let request = cluster.nodes[0].send(Request::Fetch(fetch("t")));
    cluster.wait_until("the task starts", |it| !it.nodes[0].tasks.is_empty());
    cluster.nodes[0].apply_command(&Command::DeleteSegment { segment });
    cluster.nodes[0].holds_tasks = false;
    let Reply::Fetched(fetched) = cluster.await_reply(0, request) else { panic!("the read failed") };
    assert_eq!((fetched.count, fetched.notices.expired), (0, 4));
}

#[test]
fn late_seal_event_does_not_take_a_replaced_segment_for_stale_metadata() {
    let cluster = &mut new_cluster(OnDisk, 1);
    write(cluster, "a1 a2 a3");
    let [(first, _), (second, _), ..] = cluster.segments(0, "t")[..] else { panic!("too few segments") };
    // Postpones removals. A node that catches up likewise handles a seal when the swap is already applied.
    let retry = crate::runtime::tags::maintenance::MaintenanceTimer::RetryRemovals;
    cluster.nodes[0].node.ctx.rt.after(Duration::from_secs(3600), retry);
    set(cluster, CLEANUP_POLICY, "compact");
    cluster.wait_until("the swap", |it| it.segments(0, "t").iter().all(|(id, _)| *id != second));
    assert!(cluster.nodes[0].node.ctx.replicas.local(second).is_some());
    cluster.nodes[0].node.ctx.emit(crate::runtime::InternalEvent::SegmentSealed(first));
    cluster.advance(Duration::from_secs(1));
    let events = &cluster.nodes[0].log_events;
    assert!(!events.iter().any(|it| matches!(it, LogEvent::ReplicaDeleteFailed { .. })), "{events:?}");
}
