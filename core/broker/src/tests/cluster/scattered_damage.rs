//! Damage anywhere in any number of replicas loses only the batches that are intact nowhere.

use std::ops::Range;

use storage::format::batch::{Flags, HEADER_BYTES, Header, Identity, Nonce, Producer, Seed};
use types::{Epoch, Offset, SegmentId, WallTime};
use wire::request::{NodeChange, Subject};

use super::operator::change_node;
use super::*;
use crate::api::maintenance_config::ScrubResult;

const RECORDS: usize = 20;
/// Bytes of a batch whose records have four-byte values.
const BATCH: usize = HEADER_BYTES + RECORDS * 21;
/// Positions within a batch.
const LENGTH: usize = 6;
const PAYLOAD: usize = 100;

/// When the damage is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    AtRestart,
    WhileRunning,
    AfterSeal,
}

const ALL: [Found; 3] = [Found::AtRestart, Found::WhileRunning, Found::AfterSeal];

struct Scenario {
    cluster: Cluster,
    segment: SegmentId,
    batches: usize,
    found: Found,
}

fn values(batch: usize) -> Vec<String> {
    (0..RECORDS).map(|record| format!("{:04}", batch * RECORDS + record)).collect()
}

fn restart_all(cluster: &mut Cluster) {
    (0..cluster.nodes.len()).for_each(|node| cluster.restart(node));
    cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    cluster.advance(Duration::from_secs(2));
}

impl Scenario {
    fn new(nodes: usize, batches: usize, found: Found) -> Self {
        let mut cluster = Cluster::with_nodes_on(OnDisk, nodes);
        cluster.nodes.iter_mut().for_each(|node| node.config.store.tail_cache_bytes = 0);
        restart_all(&mut cluster);
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        for values in (0..batches).map(values) {
            let values: Vec<&str> = values.iter().map(String::as_str).collect();
            assert_eq!(cluster.call(0, produce("t", &values)), produced(20));
        }
        cluster.advance(Duration::from_secs(3));
        if found == Found::AfterSeal {
            restart_all(&mut cluster);
            cluster.wait_until("the segment is sealed", |cluster| cluster.is_fully_replicated(0, "t", nodes));
        }
        Self { segment: cluster.segments(0, "t")[0].0, cluster, batches, found }
    }

    fn log(&mut self, node: usize) -> &mut Vec<u8> {
        self.cluster.nodes[node].log.content_mut("s0/00000000000000000000.log")
    }

    fn flip(mut self, node: usize, batch: usize, byte: usize) -> Self {
        self.log(node)[batch * BATCH + byte] ^= 1;
        self
    }

    fn zero(mut self, node: usize, bytes: Range<usize>) -> Self {
        self.log(node)[bytes].fill(0);
        self
    }

    /// Checks that exactly the batches in `lost` are skipped and logged, and returns the number of reserved
    /// offsets.
    fn loses(self, lost: &[usize]) -> u64 {
        let Self { mut cluster, segment, batches, found } = self;
        let nodes = cluster.nodes.len();
        if found == Found::WhileRunning {
            let mut cursor = None;
            while let Reply::Fetched(page) = cluster.call(0, Request::Fetch(Fetch { cursor, ..fetch("t") }))
                && page.count > 0
            {
                cursor = Some(page.cursor);
            }
        } else {
            restart_all(&mut cluster);
        }
        cluster.wait_until("the segment is sealed", |cluster| !cluster.segments(0, "t")[0].1.is_active());
        let sealed = cluster.segments(0, "t").remove(0).1;
        let end = (batches * RECORDS) as u64;
        assert_eq!(sealed.end(), Some(Offset(end)), "{found:?}");
        assert_eq!(cluster.call(0, produce("t", &["next"])), produced(1));
        let intact = (0..batches).filter(|batch| !lost.contains(batch));
        let expected: Vec<String> = intact.flat_map(values).chain(["next".to_owned()]).collect();
        // Before and after the repair.
        for _ in 0..2 {
            (0..nodes).for_each(|node| assert!(cluster.read_all(node, "t") == expected, "{found:?}"));
            cluster.advance(Duration::from_secs(20));
        }
        let events = cluster.nodes.iter().flat_map(|node| &node.log_events);
        let logged = events.flat_map(|event| match event {
            LogEvent::RecordsLost { end: from, resumes_at, .. } => from.0..resumes_at.0.min(end),
            _ => 0..0,
        });
        let logged: SortedSet<usize> = logged.map(|offset| offset as usize / RECORDS).collect();
        // In a sealed segment's only replica, it is the reader that reports the loss.
        if (nodes, found) != (1, Found::AfterSeal) {
            assert_eq!(Vec::from_iter(logged), lost, "{found:?}");
        }
        let subject = Subject::Range { topic: name("t"), range: 0 };
        let Reply::Ok(Payload::Explanation(explained)) = cluster.call(0, wire::Request::Explain(subject))
        else {
            panic!("expected an explanation")
        };
        let names_loss = explained.facts.iter().any(|(name, _)| name == "damaged" || name == "lost");
        assert_eq!(names_loss, !lost.is_empty(), "{explained:?}");
        if lost.is_empty() {
            assert!(cluster.is_fully_replicated(0, "t", nodes), "{found:?}");
            assert_eq!(cluster.scrub_results(ScrubResult::Unrepairable), 0);
        } else {
            assert!((0..nodes).all(|node| cluster.extent(node, segment).is_some()));
        }
        restart_all(&mut cluster);
        assert!(cluster.read_all(0, "t") == expected, "{found:?}");
        sealed.lost()
    }
}

#[test]
fn one_flipped_bit_in_the_only_replica_loses_one_batch() {
    for found in ALL {
        for (batch, byte) in [(3, PAYLOAD), (3, LENGTH), (0, 0), (79, PAYLOAD), (79, LENGTH)] {
            assert_eq!(Scenario::new(1, 80, found).flip(0, batch, byte).loses(&[batch]), 0);
        }
    }
}

#[test]
fn zeroed_block_and_adjacent_damage_lose_only_their_batches() {
    for found in ALL {
        let scenario = Scenario::new(1, 12, found).zero(0, 1024..2048);
        assert_eq!(scenario.flip(0, 7, PAYLOAD).flip(0, 8, LENGTH).loses(&[2, 3, 4, 7, 8]), 0);
    }
}

/// Nothing shows whether more batches followed the checkpoint.
#[test]
fn erased_tail_reserves_offsets_unless_the_end_is_known_otherwise() {
    let erased = |nodes, found| Scenario::new(nodes, 6, found).zero(0, 4 * BATCH..6 * BATCH);
    assert!(erased(1, Found::AtRestart).loses(&[4, 5]) > 0);
    assert_eq!(erased(1, Found::WhileRunning).loses(&[4, 5]), 0);
    assert_eq!(erased(3, Found::AtRestart).flip(1, 1, LENGTH).flip(2, 4, PAYLOAD).loses(&[]), 0);
}

#[test]
fn imitated_and_misplaced_frames_are_not_served() {
    let mut scenario = Scenario::new(1, 10, Found::AtRestart).flip(0, 2, LENGTH);
    // A client can know everything but the nonce.
    let identity = Identity { seed: Seed::of(scenario.segment), nonce: Nonce(0) };
    let at = 2 * BATCH + PAYLOAD;
    let header = Header {
        flags: Flags::default(),
        payload_len: 21,
        record_count: 1,
        base_offset: Offset(150),
        append_time: WallTime(1),
        epoch: Epoch(1),
        producer: Producer::default(),
        payload_crc: identity.seed.crc(&scenario.log(0)[at + HEADER_BYTES..][..21]),
    };
    scenario.log(0)[at..][..HEADER_BYTES].copy_from_slice(&header.encode(identity, 0));
    scenario.log(0).copy_within(8 * BATCH..9 * BATCH, 3 * BATCH);
    scenario.log(0).copy_within(..BATCH, 4 * BATCH);
    assert_eq!(scenario.loses(&[2, 3, 4]), 0);
}

#[test]
fn three_replicas_damaged_in_different_batches_are_all_rebuilt() {
    for found in ALL {
        let scenario = Scenario::new(3, 100, found).flip(0, 6, PAYLOAD).flip(1, 16, LENGTH);
        assert_eq!(scenario.flip(2, 26, PAYLOAD).loses(&[]), 0);
    }
}

#[test]
fn two_damaged_replicas_of_three_lose_nothing() {
    assert_eq!(
        Scenario::new(3, 100, Found::AtRestart).flip(0, 6, PAYLOAD).flip(1, 16, PAYLOAD).loses(&[]),
        0
    );
}

#[test]
fn overlapping_damage_loses_only_what_no_replica_has() {
    for found in ALL {
        let overlapping = || {
            let scenario = Scenario::new(3, 10, found).zero(0, 0..5 * BATCH).zero(1, 3 * BATCH..8 * BATCH);
            scenario.zero(2, 5 * BATCH..9 * BATCH).flip(2, 0, LENGTH)
        };
        assert_eq!(overlapping().loses(&[]), 0);
        assert_eq!(overlapping().flip(2, 3, PAYLOAD).loses(&[3]), 0);
    }
}

impl Scenario {
    /// Adds `spares` nodes, drains `node`, and checks that only the batches in `lost` are missing afterwards.
    fn drains(mut self, node: usize, spares: usize, lost: &[usize]) -> Self {
        let cluster = &mut self.cluster;
        let segment = self.segment;
        let factor = cluster.segments(node, "t")[0].1.replicas.len();
        restart_all(cluster);
        for _ in 0..spares {
            cluster.join();
        }
        cluster.nodes.iter_mut().for_each(|node| node.config.set("replication.factor", factor));
        restart_all(cluster);
        let via = cluster.nodes.len() - 1;
        assert!(matches!(cluster.call(via, change_node(node, NodeChange::Shrink, false)), Reply::Ok(_)));
        cluster.wait_until("the segment has moved", |cluster| {
            let is_listed =
                |at| cluster.segments(at, "t").first().is_some_and(|it| it.1.replicas.contains(&id(node)));
            cluster.extent(node, segment).is_none() && !is_listed(node) && !is_listed(via)
        });
        let expected =
            Vec::from_iter((0..self.batches).filter(|batch| !lost.contains(batch)).flat_map(values));
        for _ in 0..2 {
            assert!(cluster.read_all(via, "t") == expected, "{:?}", self.found);
            let mut cursor = None;
            let mut reported = 0;
            while let Reply::Fetched(page) = cluster.call(via, Request::Fetch(Fetch { cursor, ..fetch("t") }))
                && (page.count > 0 || page.lost > 0)
            {
                (cursor, reported) = (Some(page.cursor), reported + page.lost);
            }
            assert_eq!(reported, (lost.len() * RECORDS) as u64);
            restart_all(cluster);
        }
        assert_eq!(self.holders().len(), if spares > 0 { factor } else { factor - 1 });
        self
    }

    fn holders(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len())
            .filter(|node| self.cluster.extent(*node, self.segment).is_some())
            .collect()
    }
}

#[test]
fn only_replica_moves_with_its_gaps_and_keeps_byte_positions() {
    for found in [Found::AtRestart, Found::AfterSeal] {
        let lost = [0, 3, 4, 7, 9];
        let damaged = Scenario::new(1, 10, found).flip(0, 0, LENGTH).zero(0, 3 * BATCH + 9..5 * BATCH);
        let moved = damaged.flip(0, 7, PAYLOAD).flip(0, 9, PAYLOAD).drains(0, 2, &lost);
        let holder = moved.holders()[0];
        let mut moved = moved.drains(holder, 1, &lost);
        let log = moved.log(moved.holders()[0]);
        let zeroed = (0..10).filter(|batch| log[batch * BATCH..][..BATCH] == [0; BATCH]);
        assert_eq!(Vec::from_iter(zeroed), lost);
    }
}

#[test]
fn truncated_replica_moves_even_if_nothing_is_left() {
    for (len, lost) in [(BATCH + 9, &[1, 2][..]), (0, &[0, 1, 2])] {
        let mut scenario = Scenario::new(1, 3, Found::AfterSeal);
        scenario.log(0).truncate(len);
        scenario.drains(0, 1, lost);
    }
}

#[test]
fn segment_that_was_deleted_on_all_its_nodes_does_not_block_a_drain() {
    for (nodes, spares) in [(1, 1), (3, 1), (3, 0)] {
        let mut scenario = Scenario::new(nodes, 3, Found::AfterSeal);
        scenario.cluster.nodes.iter_mut().for_each(|node| node.log.remove(&scenario.segment.to_string()));
        scenario.drains(0, spares, &[0, 1, 2]);
    }
}

#[test]
fn active_segment_that_was_deleted_does_not_block_a_drain() {
    let Scenario { mut cluster, segment, .. } = Scenario::new(1, 3, Found::AtRestart);
    cluster.nodes[0].log.remove(&segment.to_string());
    restart_all(&mut cluster);
    cluster.join();
    cluster.nodes.iter_mut().for_each(|node| node.config.set("replication.factor", 1));
    restart_all(&mut cluster);
    assert!(matches!(cluster.call(1, change_node(0, NodeChange::Drain, false)), Reply::Ok(_)));
    cluster.wait_until("the segment has moved", |cluster| {
        cluster.segments(1, "t").first().is_some_and(|(_, row)| row.replicas == [id(1)] && row.lost() > 0)
    });
}

/// Only node 0 has batch 3, and the others cannot patch it in, because it follows the lost batch 2.
fn with_batch_only_on_the_first_node() -> Scenario {
    let scenario = Scenario::new(3, 8, Found::AtRestart).flip(0, 2, PAYLOAD).flip(0, 6, LENGTH);
    scenario.zero(1, 2 * BATCH..4 * BATCH).zero(2, BATCH..5 * BATCH)
}

#[test]
fn replacement_gets_every_batch_that_any_replica_has() {
    with_batch_only_on_the_first_node().drains(0, 1, &[2]);
}

#[test]
fn replica_leaves_without_a_replacement_once_the_others_have_its_batches() {
    with_batch_only_on_the_first_node().drains(1, 0, &[2]);
    with_batch_only_on_the_first_node().drains(0, 0, &[2]);
}

#[test]
fn wiped_replica_is_rebuilt_around_a_lost_batch() {
    let Scenario { mut cluster, segment, .. } =
        Scenario::new(3, 4, Found::AfterSeal).flip(0, 1, PAYLOAD).flip(1, 1, LENGTH);
    cluster.nodes[2].log.wipe();
    restart_all(&mut cluster);
    cluster.wait_until("the replica is rebuilt", |cluster| {
        cluster.extent(2, segment).is_some_and(|extent| extent.end == Offset(80) && !extent.rebuilding)
    });
    assert_eq!(cluster.read_all(2, "t"), [0, 2, 3].map(values).concat());
}

#[test]
fn patches_and_gap_copies_of_large_batches_wait_for_memory() {
    const LARGE: usize = 3 << 20;
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for _ in 0..2 {
        assert_eq!(cluster.call(0, produce("t", &[&"x".repeat(LARGE)])), produced(1));
    }
    restart_all(&mut cluster);
    cluster.wait_until("the segment is sealed", |cluster| cluster.is_fully_replicated(0, "t", 3));
    let segment = cluster.segments(0, "t")[0].0;

    // The first node can patch its first batch. The second batch is lost, so the third node needs a gap copy.
    let scenario = Scenario { cluster, segment, batches: 2, found: Found::AfterSeal };
    let mut scenario = scenario.flip(0, 0, 1000).flip(0, 0, LARGE + 1000).flip(1, 0, LARGE + 1000);
    scenario.cluster.nodes[2].log.wipe();
    let mut other_repairs = Vec::new();
    for node in 0..3 {
        scenario.cluster.restart(node);
        let budget = &mut scenario.cluster.nodes[node].node.ctx.replicas.copy_budget;
        other_repairs.push(budget.reserve_for_repair(usize::MAX).unwrap());
    }
    let is_copied =
        |cluster: &Cluster| cluster.extent(2, segment).is_some_and(|extent| extent.end == Offset(2));
    scenario.cluster.advance(Duration::from_secs(30));
    assert_ne!(scenario.log(0)[1000], b'x');
    assert!(!is_copied(&scenario.cluster));

    drop(other_repairs);
    scenario.cluster.advance(Duration::from_secs(5));
    assert_eq!(scenario.log(0)[1000], b'x');
    scenario.cluster.wait_until("the replica is rebuilt", is_copied);
}
