//! Names what keeps a cluster uneven when no move is left.

use std::mem::discriminant;

use types::collections::SortedSet;
use types::{Codec, NodeId, RangeSeq};

use super::board::Board;
use super::cluster::{Cluster, Counts, Standing};
use super::{Range, Topic, balance};

/// Something that the balancer cannot improve, or waits for. A range or node is an example: there may be more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum Obstacle {
    /// The node is down, slow or held, or has not been healthy for the balance delay. It gets and loses nothing.
    Unsettled { node: NodeId } = 0,
    /// The node has too little space to get more work.
    NearlyFull { node: NodeId } = 1,
    /// The range alone exceeds a node's share of the load.
    HotRange { range: RangeSeq } = 2,
    /// The range is so busy that moving it would only overload another node.
    LargeRange { range: RangeSeq } = 3,
    /// The range has one replica.
    OneReplica { range: RangeSeq } = 4,
    /// An operator has assigned the range.
    Manual { range: RangeSeq } = 5,
    /// The range has moved lately.
    Resting { range: RangeSeq } = 6,
    /// Leaders may not move by themselves.
    LeadersFixed = 7,
}

impl Obstacle {
    /// The names appear in the operator's API, so they never change.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unsettled { .. } => "unsettled_node",
            Self::NearlyFull { .. } => "nearly_full",
            Self::HotRange { .. } => "hot_range",
            Self::LargeRange { .. } => "large_range",
            Self::OneReplica { .. } => "one_replica",
            Self::Manual { .. } => "manual_assignment",
            Self::Resting { .. } => "resting_range",
            Self::LeadersFixed => "leaders_fixed",
        }
    }
}

impl Cluster {
    /// The obstacles that concern every topic: one for each node that stays, but can take no work.
    #[must_use]
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let mut found = Vec::new();
        for (id, node) in self.nodes() {
            match node.standing {
                Standing::Leaving => {}
                Standing::Settled if self.has_room(node) => {}
                Standing::Settled => found.push(Obstacle::NearlyFull { node: id }),
                _ => found.push(Obstacle::Unsettled { node: id }),
            }
        }
        found
    }
}

/// What keeps this topic's leaders uneven, or its busy ranges on overloaded nodes. At most one of each kind.
///
/// [`Cluster::obstacles`] has the rest. Here a node is overloaded only by the wider measure that operators are
/// promised: it is above 1.25 times the mean, or above the mean while another is below 0.8 times.
#[must_use]
pub fn obstacles(
    cluster: &Cluster,
    topic: Topic<'_>,
    counts: &Counts,
    ranges: &[Range<'_>],
) -> Vec<Obstacle> {
    let mut cluster = cluster.clone();
    let mut counts = counts.clone();
    let board = Board::new(&mut cluster, topic, &mut counts, ranges, 0);
    let Some(survey) = Survey::new(&board) else { return Vec::new() };
    let mut found: Vec<Obstacle> = Vec::new();
    for index in 0..ranges.len() {
        for obstacle in [survey.of_leaders(index), survey.of_load(index)].into_iter().flatten() {
            if !found.iter().any(|known| discriminant(known) == discriminant(&obstacle)) {
                found.push(obstacle);
            }
        }
    }
    if !found.iter().any(|known| matches!(known, Obstacle::Resting { .. })) {
        found.extend(due_after_rest(cluster, topic, counts, ranges));
    }
    found
}

/// A range that will move for its load when its rest ends, although its own nodes may not be overloaded.
fn due_after_rest(
    mut cluster: Cluster,
    topic: Topic<'_>,
    mut counts: Counts,
    ranges: &[Range<'_>],
) -> Option<Obstacle> {
    let resting = SortedSet::from_iter(ranges.iter().filter(|range| range.is_resting).map(|range| range.seq));
    if resting.is_empty() {
        return None;
    }
    let awake = Vec::from_iter(ranges.iter().map(|range| Range { is_resting: false, ..*range }));
    // An exchange takes two moves.
    let moves = balance(&mut cluster, topic, &mut counts, &awake, 2);
    let due =
        moves.iter().find(|planned| planned.reason.starts_rest() && resting.contains(&planned.range))?;
    Some(Obstacle::Resting { range: due.range })
}

struct Survey<'a> {
    board: &'a Board<'a>,
    fewest_leaders: u64,
    mean_load: u64,
    lightest: NodeId,
}

impl<'a> Survey<'a> {
    fn new(board: &'a Board<'a>) -> Option<Self> {
        let lightest = board.takers.iter().copied().min_by_key(|node| board.load(*node).load)?;
        let total = board.takers.iter().map(|node| board.load(*node).load).fold(0, u64::saturating_add);
        let fewest_leaders = board.leaders.iter().map(|node| board.counts.leaders(*node)).min().unwrap_or(0);
        Some(Self { board, fewest_leaders, mean_load: total / board.takers.len() as u64, lightest })
    }

    fn of_leaders(&self, index: usize) -> Option<Obstacle> {
        let range = &self.board.ranges[index];
        let leader = *range.replicas.first()?;
        if !self.board.can_lead(leader) || self.board.counts.leaders(leader) <= self.fewest_leaders + 1 {
            return None;
        }
        fixture(range).or((!self.board.topic.may_move_leaders).then_some(Obstacle::LeadersFixed))
    }

    fn of_load(&self, index: usize) -> Option<Obstacle> {
        let board = self.board;
        let range = &board.ranges[index];
        if !range.load.is_busy() {
            return None;
        }
        let settled = range.replicas.iter().copied().filter(|node| board.is_settled(*node));
        let node = settled.max_by_key(|node| board.load(*node).load)?;
        let is_leader = node == range.replicas[0];
        let part = if is_leader { range.load.of_leader() } else { range.load.appended };
        let load = board.load(node).load;
        let least = board.load(self.lightest).load;
        let tolerance = board.topic.tolerance;
        let is_overloaded = tolerance.exceeds(load, self.mean_load)
            || load > self.mean_load && tolerance.exceeds(self.mean_load, least);
        let gap = load.saturating_sub(least);
        if !is_overloaded || !tolerance.matters(part, board.load(node), gap) {
            return None;
        }
        if range.load.of_leader() > self.mean_load.saturating_add(self.mean_load / 4) {
            return Some(Obstacle::HotRange { range: range.seq });
        }
        if let Some(obstacle) = fixture(range) {
            return Some(obstacle);
        }
        let is_relief = |taker: &NodeId| {
            tolerance.exceeds(load, board.load(*taker).load) && board.can_replace(index, node, *taker)
        };
        if !board.takers.iter().any(is_relief) && !range.replicas.contains(&self.lightest) {
            // No lighter node could take its place, and that is balanced.
            return None;
        }
        if range.is_resting && part <= gap / 4 * 3 {
            return Some(Obstacle::Resting { range: range.seq });
        }
        if is_leader && !board.topic.may_move_leaders {
            return Some(Obstacle::LeadersFixed);
        }
        (part > gap / 4 * 3).then_some(Obstacle::LargeRange { range: range.seq })
    }
}

/// Why the range never moves.
fn fixture(range: &Range<'_>) -> Option<Obstacle> {
    if range.is_manual {
        return Some(Obstacle::Manual { range: range.seq });
    }
    (range.replicas.len() == 1).then_some(Obstacle::OneReplica { range: range.seq })
}
