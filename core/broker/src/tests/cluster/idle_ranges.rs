//! Background work does not grow with the idle ranges, and still reaches each of them on time.

use storage::store;
use types::settings::{
    CLEANUP_POLICY, COMPACTION_LAG_MS_MIN, DIRTY_RATIO_MIN, LOCAL_RETENTION_MS, RETENTION_MS,
};
use types::{Offset, RangeId, RangeSeq, SegmentId};

use super::compaction::configure;
use super::kafka_produce::{batch_of, offset, to};
use super::repair::node_index;
use super::*;
use crate::api::event::VolumeSpace;
use crate::api::kafka::produce as api;
use crate::api::maintenance_config::{LogEvent as MaintenanceEvent, ScrubResult};
use crate::maintenance::quarantine_replica;
use crate::runtime::tags::maintenance::RepairIo;
use crate::tests::expiry_order::delete_below;
use crate::tests::policies::{alter, changes};
use crate::tests::topic_kinds::create_fixed;

/// What a scan may visit in one interval.
const FEW: u32 = 10;
/// With these, each scan waits as long as it may.
const MANY: u32 = 12 * FEW;
const MINUTE: Duration = Duration::from_secs(60);
const TWO_INTERVALS: Duration = Duration::from_secs(11);
const SEGMENT_BYTES: usize = 1000;

/// Adds a topic whose partitions have one record each.
fn add_idle_topic(cluster: &mut Cluster, partitions: u32, value: &str) {
    let create = wire::Request::CreateFixedTopic {
        topic: name("idle"),
        partitions,
        settings: changes(&[]),
        dry_run: false,
        assignments: Vec::new(),
    };
    assert_eq!(cluster.call(0, create), Reply::DONE);
    for partition in 0..partitions {
        let topic = TopicName::new(b"idle").unwrap();
        let append = api::Request::Append { topic, batches: vec![(partition, batch_of(None, &[value]))] };
        assert_eq!(offset(cluster.call(0, append)), Ok(0));
    }
}

/// `t` has two partitions, and the tests use the second.
fn among_idle(nodes: usize, partitions: u32) -> Cluster {
    let mut cluster = Cluster::with_nodes(nodes);
    configure(&mut cluster, |config| {
        config.idle_scan_items = FEW as usize;
        config.segment_bytes = SEGMENT_BYTES as u64;
    });
    add_idle_topic(&mut cluster, partitions, "a");
    assert_eq!(cluster.call(0, create_fixed(2)), Reply::DONE);
    cluster
}

fn range(cluster: &Cluster) -> RangeId {
    RangeId { seq: RangeSeq(1), ..cluster.nodes[0].root_range() }
}

fn row(cluster: &Cluster) -> &metadata::vnode::Range {
    let id = range(cluster);
    cluster.nodes[0].node.ctx.meta.state_for(id.topic).range(id).unwrap()
}

/// Fills one segment with two records.
fn seal_segment(cluster: &mut Cluster) -> SegmentId {
    let large = "x".repeat(SEGMENT_BYTES);
    offset(cluster.call(0, to(1, batch_of(None, &["a", &large])))).unwrap();
    cluster.wait_until("the segment is sealed", |cluster| row(cluster).sealed_end == Offset(2));
    cluster.segments(0, "t")[0].0
}

fn set(cluster: &mut Cluster, key: &'static str, value: &'static str) {
    assert_eq!(cluster.call(0, alter("t", key, value)), Reply::DONE);
}

fn scan_visits(cluster: &Cluster) -> usize {
    cluster.nodes.iter().map(|node| node.node.maintenance.scan_visits).sum()
}

#[test]
fn many_idle_ranges_cost_maintenance_no_more_than_few() {
    let [few, many] = [FEW - 2, MANY].map(|partitions| {
        let mut cluster = among_idle(3, partitions);
        // The nodes become settled meanwhile, which is a change.
        cluster.advance(MINUTE + 2 * TWO_INTERVALS);
        let before = scan_visits(&cluster);
        cluster.hold(|_, _, message| matches!(message, peer::Message::Loads(_)));
        cluster.advance(2 * MINUTE);
        assert_eq!(cluster.held.len(), 0, "an idle partition has no load to report");
        scan_visits(&cluster) - before
    });
    assert!(few > 0 && many < 2 * few, "{many} visits against {few}");
}

#[test]
fn placement_is_computed_again_only_after_a_change() {
    let searches = |cluster: &Cluster| {
        cluster.nodes.iter().map(|it| it.node.control.placement_searches()).sum::<usize>()
    };
    let mut cluster = Cluster::with_nodes(3);
    cluster.advance(MINUTE + TWO_INTERVALS);
    let before = searches(&cluster);
    cluster.advance(TWO_INTERVALS);
    assert_eq!(searches(&cluster), before);
    cluster.isolate((cluster.leader(CLUSTER).unwrap() + 1) % 3);
    cluster.wait_until("the lease holder plans again", |cluster| searches(cluster) > before);
}

#[test]
fn scan_passes_over_unwanted_topics_wherever_it_resumes() {
    let mut cluster = among_idle(1, FEW);
    seal_segment(&mut cluster);
    let state = cluster.nodes[0].node.ctx.meta.vnode_state(FIRST_VNODE);
    let listed = |after| {
        let ranges = state.wanted_ranges_after(after, metadata::vnode::Vnode::has_sealed_segments);
        Vec::from_iter(ranges.map(|(id, _)| id))
    };
    let all = listed(None);
    assert_eq!(all.len(), 3, "both ranges of `t`, and the first of the other topic");
    assert!(all.contains(&range(&cluster)));
    for (index, id) in all.iter().enumerate() {
        assert_eq!(listed(Some(*id)), all[index + 1..]);
    }
}

#[test]
fn retention_reaches_an_idle_range() {
    let mut cluster = among_idle(1, MANY);
    set(&mut cluster, RETENTION_MS, "90000");
    let segment = seal_segment(&mut cluster);
    let exists = |cluster: &Cluster| cluster.nodes[0].node.ctx.meta.segment(segment).is_some();
    cluster.advance(MINUTE);
    assert!(exists(&cluster));
    cluster.advance(MINUTE + MINUTE / 2 + TWO_INTERVALS);
    assert!(!exists(&cluster));
}

#[test]
fn compaction_follows_a_seal_at_once() {
    let mut cluster = among_idle(1, MANY);
    set(&mut cluster, CLEANUP_POLICY, "compact");
    cluster.advance(TWO_INTERVALS);
    seal_segment(&mut cluster);
    cluster.advance(TWO_INTERVALS);
    assert_eq!(row(&cluster).compaction().clean, Offset(2));
}

#[test]
fn compaction_reaches_an_idle_range_that_only_time_makes_due() {
    let mut cluster = among_idle(1, MANY);
    set(&mut cluster, CLEANUP_POLICY, "compact");
    set(&mut cluster, DIRTY_RATIO_MIN, "0");
    set(&mut cluster, COMPACTION_LAG_MS_MIN, "30000");
    seal_segment(&mut cluster);
    cluster.advance(MINUTE / 2 - TWO_INTERVALS);
    assert_eq!(row(&cluster).compaction().clean, Offset::ZERO);
    cluster.advance(TWO_INTERVALS + MINUTE);
    assert_eq!(row(&cluster).compaction().clean, Offset(2));
}

#[test]
fn erasure_keeps_its_period_on_an_idle_range() {
    // Half of this is less than the usual wait of a scan.
    const PERIOD: Duration = Duration::from_secs(40);
    let mut cluster = among_idle(1, MANY);
    configure(&mut cluster, |config| config.set_period("erasure.rewrite.ms", PERIOD));
    seal_segment(&mut cluster);
    cluster.call(0, delete_below(1, 1));
    assert_eq!((row(&cluster).start, row(&cluster).compaction().erased.start), (Offset(1), Offset::ZERO));
    cluster.advance(PERIOD);
    assert_eq!(row(&cluster).compaction().erased.start, Offset(1));
}

#[test]
fn scrub_reaches_an_idle_range() {
    let mut cluster = among_idle(1, MANY);
    let segment = seal_segment(&mut cluster);
    cluster.nodes[0].log_events.clear();
    cluster.advance(MINUTE + TWO_INTERVALS);
    let verified = MaintenanceEvent::Scrubbed { segment, result: ScrubResult::Verified };
    assert!(cluster.nodes[0].log_events.contains(&LogEvent::Maintenance(verified)));
}

#[test]
fn repair_finds_a_replica_that_an_idle_range_has_lost_in_silence() {
    let mut cluster = among_idle(3, MANY);
    let segment = seal_segment(&mut cluster);
    cluster.advance(MINUTE + 2 * TWO_INTERVALS);
    let node = node_index(cluster.segments(0, "t")[0].1.replicas[1]);
    // One survey that happens to come in time cannot explain both.
    for _ in 0..2 {
        cluster.with_context(node, |ctx| {
            ctx.submit_to_store(RepairIo::Drop(segment), store::Request::Delete { segment });
        });
        cluster.deliver_all();
        assert_eq!(cluster.extent(node, segment), None);
        cluster.advance(TWO_INTERVALS);
        assert!(cluster.is_fully_replicated(0, "t", 3));
    }
}

/// No lag reports these, and they are more than the routine rechecks reach in that time.
#[test]
fn only_replicas_that_are_quarantined_are_soon_rebuilt_from_their_uploads() {
    let mut cluster = Cluster::tiered(OnDisk, 1, |_| {});
    let space = VolumeSpace { total_bytes: 1 << 40, free_bytes: 1 << 40, headroom_bytes: 0 };
    cluster.nodes[0].step(Event::VolumeMeasured(Volume::Log, space));
    for _ in 0..80 {
        assert_eq!(cluster.call(0, produce("t", &[&"x".repeat(SEGMENT_BYTES)])), produced(1));
    }
    cluster.advance(TWO_INTERVALS);
    let mut uploaded = cluster.segments(0, "t");
    uploaded.retain(|(_, row)| row.is_uploaded());
    assert!(uploaded.len() > 64, "{} uploads", uploaded.len());
    let complete = |cluster: &Cluster| uploaded.iter().filter(|it| cluster.is_complete(0, it)).count();
    for (segment, _) in &uploaded {
        cluster.with_context(0, |ctx| quarantine_replica(ctx, id(0), *segment));
    }
    cluster.nodes[0].step(Event::Timer);
    cluster.deliver_all();
    assert_eq!(complete(&cluster), 0);
    cluster.advance(TWO_INTERVALS);
    assert_eq!(complete(&cluster), uploaded.len());
}

#[test]
fn tier_scans_wait_while_idle_and_still_upload_and_evict() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| {
        config.idle_scan_items = 1;
        config.scan_batch_max = FEW as usize;
        config.set_period("tier.backup.interval.ms", TWO_INTERVALS);
    });
    let space = VolumeSpace { total_bytes: 1 << 40, free_bytes: 1 << 40, headroom_bytes: 0 };
    cluster.nodes[0].step(Event::VolumeMeasured(Volume::Log, space));
    add_idle_topic(&mut cluster, MANY / 2, &"x".repeat(SEGMENT_BYTES));
    cluster.configure_topic(LOCAL_RETENTION_MS, "45000");
    cluster.advance(TWO_INTERVALS);
    assert_eq!(cluster.call(0, produce("t", &[&"x".repeat(SEGMENT_BYTES)])), produced(1));
    let first = |cluster: &Cluster| cluster.segments(0, "t").remove(0);
    cluster.advance(Duration::from_secs(2));
    assert!(first(&cluster).1.is_uploaded());

    let passes = |cluster: &Cluster| cluster.nodes[0].node.tier.state.passes;
    let before = passes(&cluster);
    cluster.advance(MINUTE / 2);
    // Each of the four scans has had 150 turns.
    assert!(passes(&cluster) - before < 60, "{} passes", passes(&cluster) - before);
    assert!(!first(&cluster).1.is_evicted());
    cluster.advance(MINUTE + 2 * TWO_INTERVALS);
    assert!(first(&cluster).1.is_evicted());
    assert_eq!(cluster.extent(0, first(&cluster).0), None);
}

#[test]
fn unchanged_loads_are_sent_rarely_but_reach_a_restarted_node_at_once() {
    let mut cluster = among_idle(3, FEW);
    cluster.advance(MINUTE);
    let node = (cluster.leader(CLUSTER).unwrap() + 1) % 3;
    let take_table = |cluster: &mut Cluster| std::mem::take(&mut cluster.nodes[node].node.ctx.rt.loads.nodes);
    take_table(&mut cluster);
    let mut tables = 0;
    for _ in 0..7 {
        cluster.advance(TWO_INTERVALS);
        tables += usize::from(!take_table(&mut cluster).is_empty());
    }
    assert!((1..=2).contains(&tables), "{tables} tables");
    for _ in 0..2 {
        cluster.restart(node);
        cluster.advance(TWO_INTERVALS);
        assert_eq!(take_table(&mut cluster).len(), 3);
    }
}
