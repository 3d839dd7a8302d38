//! A model of a cluster, on which the planner's moves are carried out.

mod examples;
mod noise;
mod placing;
mod properties;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};

use super::*;
use crate::domains::Domains;
use crate::load::{DiskUse, NodeLoad};

const KB: u64 = 1000;
const SEGMENT_BYTES: u64 = 6000 * KB;

#[derive(Clone, Debug, PartialEq)]
struct Row {
    replicas: Vec<NodeId>,
    load: RangeLoad,
    is_resting: bool,
    is_manual: bool,
}

#[derive(Clone, Debug)]
struct World {
    standings: Vec<Standing>,
    disks: SortedMap<NodeId, DiskUse>,
    rules: Rules,
    factor: usize,
    width_min: usize,
    segment_bytes: u64,
    may_move_leaders: bool,
    moves_max: usize,
    /// The number of a topic's ranges that are planned together.
    part_size: usize,
    topics: Vec<Vec<Row>>,
}

fn ids(nodes: &[u128]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn row(nodes: &[u128], appended: u64, served: u64) -> Row {
    Row { replicas: ids(nodes), load: RangeLoad { appended, served }, is_resting: false, is_manual: false }
}

/// One letter for each node.
fn zones(letters: &str) -> Option<Domains> {
    Some(Domains::new((0..).map(NodeId).zip(letters.bytes().map(|letter| Bytes::from(vec![letter])))))
}

fn percent_used(percent: u64) -> DiskUse {
    DiskUse { used_bytes: percent << 30, capacity_bytes: 100 << 30, stored_bytes: percent << 30 }
}

fn spread(figures: &[u64]) -> u64 {
    figures.iter().max().unwrap() - figures.iter().min().unwrap()
}

/// The highest figure, in hundredths of the mean.
fn peak(figures: &[u64]) -> u64 {
    figures.iter().max().unwrap() * 100 * figures.len() as u64 / figures.iter().sum::<u64>()
}

impl World {
    fn new(nodes: usize) -> Self {
        Self {
            standings: vec![Standing::Settled; nodes],
            disks: SortedMap::new(),
            rules: Rules::default(),
            factor: 3,
            width_min: 0,
            segment_bytes: SEGMENT_BYTES,
            may_move_leaders: true,
            moves_max: usize::MAX,
            part_size: usize::MAX,
            topics: Vec::new(),
        }
    }

    fn join(&mut self, nodes: usize) {
        self.standings.extend(vec![Standing::Settled; nodes]);
    }

    fn topic(&self, topic: usize) -> Topic<'_> {
        let seed = (topic as u64) << 32;
        Topic {
            rules: &self.rules,
            factor: self.factor,
            width_min: self.width_min,
            segment_bytes: self.segment_bytes,
            seed,
            may_move_leaders: self.may_move_leaders,
            tolerance: Tolerance::default(),
        }
    }

    fn ranges(&self, topic: usize) -> Vec<Range<'_>> {
        let numbered = (0..).map(RangeSeq).zip(&self.topics[topic]);
        numbered
            .map(|(seq, Row { replicas, load, is_resting, is_manual })| Range {
                seq,
                replicas,
                stand_in: None,
                load: *load,
                is_resting: *is_resting,
                is_manual: *is_manual,
            })
            .collect()
    }

    fn counts(&self, topic: usize) -> Counts {
        Counts::of(self.topics[topic].iter().map(|row| &row.replicas[..]))
    }

    fn cluster(&self) -> Cluster {
        let mut cluster = Cluster::new((0..).map(NodeId).zip(&self.standings).map(|(id, standing)| {
            let load = NodeLoad { disk: self.disks.get(&id).copied(), ..NodeLoad::default() };
            (id, Node { load, standing: *standing, is_full: false })
        }));
        for row in self.topics.iter().flatten() {
            cluster.shift(&[], &row.replicas, row.load);
        }
        cluster
    }

    fn figures(&self, figure: fn(NodeLoad) -> u64) -> Vec<u64> {
        self.cluster().nodes().map(|(_, node)| figure(node.load)).collect()
    }

    /// Creates `topics` quiet topics.
    fn create(&mut self, topics: usize, ranges: usize) {
        let mut cluster = self.cluster();
        for _ in 0..topics {
            let sets = layout(&mut cluster, self.topic(self.topics.len()), &Counts::default(), ranges, 256);
            let rows =
                sets.into_iter().cycle().take(ranges).map(|replicas| Row { replicas, ..row(&[], 0, 0) });
            self.topics.push(rows.collect());
        }
        assert_eq!(cluster, self.cluster(), "the layouts are booked");
    }

    /// Balances each topic once, and checks what must hold for every move.
    fn round(&mut self) -> Vec<Move> {
        let mut cluster = self.cluster();
        let mut all = Vec::new();
        for topic in 0..self.topics.len() {
            let mut counts = self.counts(topic);
            let mut moves = Vec::new();
            for part in self.ranges(topic).chunks(self.part_size) {
                let moves_max = self.moves_max - moves.len();
                moves.extend(balance(&mut cluster, self.topic(topic), &mut counts, part, moves_max));
            }
            assert!(moves.len() <= self.moves_max);
            for planned in &moves {
                self.check(&self.topics[topic][planned.range.0 as usize], planned);
                let row = &mut self.topics[topic][planned.range.0 as usize];
                row.replicas.clone_from(&planned.replicas);
                row.is_resting |= planned.reason.starts_rest();
            }
            all.extend(moves);
        }
        assert_eq!(cluster, self.cluster(), "the moves are booked");
        all
    }

    fn check(&self, old: &Row, planned: &Move) {
        let new = &planned.replicas;
        assert!(!old.is_manual && old.replicas.len() > 1 && old.replicas != *new);
        let is_relief = planned.reason == Reason::Load && new[0] == old.replicas[0];
        assert!(!old.is_resting || planned.reason == Reason::Leaders || is_relief);
        assert_eq!(new.iter().collect::<SortedSet<_>>().len(), old.replicas.len());
        assert!(self.rules.cost(new) <= self.rules.cost(&old.replicas));
        assert!(new[0] == old.replicas[0] || self.may_move_leaders && planned.is_urgent);
        for (id, standing) in (0..).map(NodeId).zip(&self.standings) {
            let role = |set: &[NodeId]| (set[0] == id, set.contains(&id));
            assert!(
                *standing == Standing::Settled || role(new) == role(&old.replicas),
                "{id:?} is unsettled"
            );
        }
    }

    /// Balances until nothing moves, with rests that end after each round.
    fn settle(&mut self) -> Vec<Move> {
        let mut all = Vec::new();
        for _ in 0..200 {
            for row in self.topics.iter_mut().flatten() {
                row.is_resting = false;
            }
            let moves = self.round();
            if moves.is_empty() {
                return all;
            }
            all.extend(moves);
        }
        panic!("moves do not end: {:?}", &all[all.len() - 8..]);
    }

    /// Applies rule 1 to every range, and returns the reasons.
    fn repair(&mut self) -> Vec<Reason> {
        let mut cluster = self.cluster();
        let mut reasons = Vec::new();
        for topic in 0..self.topics.len() {
            let mut counts = self.counts(topic);
            for index in 0..self.topics[topic].len() {
                let old = &self.topics[topic][index].replicas;
                if let Some(repaired) = repair(&mut cluster, self.topic(topic), &mut counts, old, None) {
                    assert_ne!(repaired.replicas, *old);
                    self.topics[topic][index].replicas = repaired.replicas;
                    reasons.push(repaired.reason);
                }
            }
        }
        reasons
    }

    fn obstacles(&self) -> Vec<&'static str> {
        let cluster = self.cluster();
        let mut found = cluster.obstacles();
        for topic in 0..self.topics.len() {
            found.extend(obstacles(&cluster, self.topic(topic), &self.counts(topic), &self.ranges(topic)));
        }
        found.into_iter().map(Obstacle::name).collect::<SortedSet<_>>().into_iter().collect()
    }
}
