//! Spreads the vnodes' members and leaders over the nodes, one step at a time.
//!
//! A step depends only on the placements and the nodes, so a new lease holder continues where the last one stopped.
//! Repairs and drains come before all of this, and are in `repair`.
//!
//! Invariants:
//! - Only a settled node gets a member or a leader, and only a vnode whose members are all up changes.
//! - A step replaces one member, brings three to five, or reorders them. No group shrinks.
//! - A zone that a group could lose before a step, it can lose after it, unless a hard rule forces the step.
//! - Each step lowers a group's [`Defects`], or evens the counts without raising them. So the steps end.
//! - They end with a difference of at most one membership between nodes that could take each other's place.

use std::cmp::Reverse;

use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{NodeId, VnodeId};

use crate::domains::Domain;
use crate::leaders;
use crate::rules::{Cost, Rules};
use crate::voters::{self, LARGE_GROUP, SMALL_GROUP};

/// The ring grows by itself to this many vnodes, which is one for each of Kafka's coordinator topics.
pub const AUTOMATIC_MAX: usize = 64;
/// Each step looks at every vnode, so a plan for a large ring is cut off after this many looks.
const PLAN_WORK_MAX: usize = 1 << 17;

/// The members of each vnode, with the preferred leader first.
pub type Placements = SortedMap<VnodeId, Vec<NodeId>>;
type Loads = SortedMap<NodeId, usize>;

/// What decides the next step, besides the placements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Planner {
    pub rules: Rules,
    /// The active nodes that are reachable.
    pub up: SortedSet<NodeId>,
    /// Those of them that take part. The others keep what they have.
    pub settled: SortedSet<NodeId>,
    /// The vnodes that must stay as they are.
    pub frozen: SortedSet<VnodeId>,
    pub goals: Goals,
}

/// What to do besides meeting the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Goals {
    /// Brings groups of three to five.
    pub grows_groups: bool,
    pub spreads_members: bool,
    pub spreads_leaders: bool,
}

/// One change of a vnode's placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub vnode: VnodeId,
    pub members: Vec<NodeId>,
    pub reason: Reason,
}

/// Why a vnode's placement changes. Earlier reasons are more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Repair,
    Drain,
    Rule,
    Zones,
    FiveMembers,
    Members,
    Leaders,
}

impl Reason {
    /// Its name in the log.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Rule => "rule",
            Self::Zones => "zones",
            Self::FiveMembers => "five_members",
            Self::Members => "members",
            Self::Leaders => "leaders",
        }
    }
}

/// How far a group is from the rules. Earlier fields matter more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Defects {
    excluded: usize,
    zone_excess: usize,
    cost: Cost,
}

/// The replacement of a member. The least one is made first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Replacement {
    reason: Reason,
    from_load: Reverse<usize>,
    to_load: usize,
    /// Replacing a follower pauses no commits.
    is_leader: bool,
    vnode: VnodeId,
    members: Vec<NodeId>,
}

impl Planner {
    /// The most urgent step, or `None` if nothing can be improved now.
    #[must_use]
    pub fn next_step(&self, placements: &Placements) -> Option<Step> {
        let loads = memberships(placements);
        let kinds = self.receivers_by_kind(&loads);
        let replacement = self.next_replacement(placements, &loads, &kinds);
        if replacement.as_ref().is_some_and(|step| step.reason < Reason::FiveMembers) {
            return replacement;
        }
        self.next_growth(placements, &loads, &kinds).or(replacement).or_else(|| self.next_leader(placements))
    }

    /// Takes the steps that remain on `placements`, and returns their number. For hundreds of vnodes, it may stop early.
    pub fn apply_all(&self, placements: &mut Placements) -> usize {
        let steps_max = PLAN_WORK_MAX / placements.len().max(1);
        let mut count = 0;
        while count < steps_max
            && let Some(step) = self.next_step(placements)
        {
            placements.insert(step.vnode, step.members);
            count += 1;
        }
        count
    }

    /// Up to `size` settled nodes for a new vnode, with the one that leads the fewest first.
    #[must_use]
    pub fn new_members(&self, placements: &Placements, size: usize) -> Vec<NodeId> {
        let loads = memberships(placements);
        let led = |node: &NodeId| placements.values().filter(|members| members.first() == Some(node)).count();
        let mut members: Vec<NodeId> = Vec::new();
        while members.len() < size {
            let rank = |node: &NodeId| {
                let cost = self.rules.cost(&[&members[..], &[*node]].concat());
                let fills_its_zone = self.rules.domains.is_some()
                    && self.count_in_zone_of(*node, &members) >= voters::zone_limit(size);
                (cost.excluded, fills_its_zone, cost, load_of(&loads, *node))
            };
            let outsiders = self.settled.iter().copied().filter(|node| !members.contains(node));
            let Some(best) = outsiders.min_by_key(rank) else { break };
            members.push(best);
        }
        members.shared_sort_by_key(led);
        members
    }

    /// Whether a group `after` survives the loss of each zone that one `before` survives.
    #[must_use]
    pub fn keeps_zones(&self, before: &[NodeId], after: &[NodeId]) -> bool {
        // A smaller group survives the loss of no member, wherever that is.
        if self.rules.domains.is_none() || before.len() < SMALL_GROUP {
            return true;
        }
        let depends_on = |node: NodeId, members: &[NodeId]| {
            self.count_in_zone_of(node, members) > voters::zone_limit(members.len())
        };
        after.iter().all(|node| !depends_on(*node, after) || depends_on(*node, before))
    }

    fn can_change(&self, vnode: VnodeId, members: &[NodeId]) -> bool {
        !self.frozen.contains(&vnode) && members.iter().all(|node| self.up.contains(node))
    }

    fn next_replacement(
        &self,
        placements: &Placements,
        loads: &Loads,
        kinds: &[Vec<NodeId>],
    ) -> Option<Step> {
        let mut best: Option<Replacement> = None;
        for (vnode, members) in placements.iter().filter(|(vnode, members)| self.can_change(**vnode, members))
        {
            let before = self.defects(members);
            for to in outsiders(kinds, members, 1) {
                for (index, from) in members.iter().enumerate() {
                    let from_load = load_of(loads, *from);
                    let to_load = load_of(loads, to);
                    let evens = self.settled.contains(from) && from_load >= to_load + 2;
                    if !evens && before == Defects::default() {
                        continue;
                    }
                    let mut replaced = members.clone();
                    replaced[index] = to;
                    let after = self.defects(&replaced);
                    let Some(reason) = self.reason_for(before, after, evens) else { continue };
                    if after.excluded == before.excluded && !self.keeps_zones(members, &replaced) {
                        continue;
                    }
                    let replacement = Replacement {
                        reason,
                        from_load: Reverse(from_load),
                        to_load,
                        is_leader: index == 0,
                        vnode: *vnode,
                        members: replaced,
                    };
                    if best.as_ref().is_none_or(|best| replacement < *best) {
                        best = Some(replacement);
                    }
                }
            }
        }
        best.map(|Replacement { vnode, members, reason, .. }| Step { vnode, members, reason })
    }

    fn reason_for(&self, before: Defects, after: Defects, evens: bool) -> Option<Reason> {
        if after < before && before.cost.is_violation() {
            Some(Reason::Rule)
        } else if !self.goals.spreads_members || after > before {
            None
        } else if after < before {
            Some(Reason::Zones)
        } else {
            evens.then_some(Reason::Members)
        }
    }

    /// Both nodes are named at once, because a group that rested at four would only have gained a way to fail.
    fn next_growth(&self, placements: &Placements, loads: &Loads, kinds: &[Vec<NodeId>]) -> Option<Step> {
        if !self.goals.grows_groups {
            return None;
        }
        for (vnode, members) in placements {
            if members.len() != SMALL_GROUP || !self.can_change(*vnode, members) {
                continue;
            }
            let candidates = outsiders(kinds, members, LARGE_GROUP - SMALL_GROUP);
            let mut groups = Vec::new();
            for (index, first) in candidates.iter().enumerate() {
                for second in &candidates[index + 1..] {
                    groups.push([&members[..], &[*first, *second]].concat());
                }
            }
            groups.retain(|grown| self.keeps_zones(members, grown));
            let total_load = |grown: &[NodeId]| grown.iter().map(|node| load_of(loads, *node)).sum::<usize>();
            if let Some(grown) =
                groups.into_iter().min_by_key(|grown| (self.defects(grown), total_load(grown)))
            {
                return Some(Step { vnode: *vnode, members: grown, reason: Reason::FiveMembers });
            }
        }
        None
    }

    fn next_leader(&self, placements: &Placements) -> Option<Step> {
        if !self.goals.spreads_leaders {
            return None;
        }
        let mut choices = Placements::new();
        for (vnode, members) in placements {
            if !members.first().is_some_and(|leader| self.settled.contains(leader)) {
                continue;
            }
            let mut able: Vec<NodeId> =
                members.iter().copied().filter(|node| self.settled.contains(node)).collect();
            if !self.can_change(*vnode, members) {
                able.truncate(1);
            }
            choices.insert(*vnode, able);
        }
        let (vnode, reordered) = leaders::next_move(&choices)?;
        let mut members = placements[&vnode].clone();
        let index = members.iter().position(|node| *node == reordered[0])?;
        members.swap(0, index);
        Some(Step { vnode, members, reason: Reason::Leaders })
    }

    /// The nodes that may get a member. Those in one list are alike to the rules, and the least loaded is first.
    fn receivers_by_kind(&self, loads: &Loads) -> Vec<Vec<NodeId>> {
        let mut receivers: Vec<NodeId> =
            self.settled.iter().copied().filter(|node| self.rules.allows(*node)).collect();
        receivers.shared_sort_by_key(|node| load_of(loads, *node));
        let mut kinds: SortedMap<(Domain, usize), Vec<NodeId>> = SortedMap::new();
        for node in receivers {
            kinds.entry((self.zone_of(node), self.rules.penalty(node))).or_default().push(node);
        }
        kinds.into_values().collect()
    }

    fn defects(&self, members: &[NodeId]) -> Defects {
        let cost = self.rules.cost(members);
        let zone_excess = self.rules.domains.as_ref().map_or(0, |zones| voters::excess(members, zones));
        Defects { excluded: cost.excluded, zone_excess, cost }
    }

    fn zone_of(&self, node: NodeId) -> Domain {
        self.rules.domains.as_ref()?.of(node)
    }

    fn count_in_zone_of(&self, node: NodeId, members: &[NodeId]) -> usize {
        let zone = self.zone_of(node);
        members.iter().filter(|member| self.zone_of(**member) == zone).count()
    }
}

/// The number of vnodes that each node is a member of. Nodes without any are left out.
#[must_use]
pub fn memberships(placements: &Placements) -> SortedMap<NodeId, usize> {
    let mut loads = Loads::new();
    for node in placements.values().flatten() {
        *loads.entry(*node).or_default() += 1;
    }
    loads
}

fn load_of(loads: &Loads, node: NodeId) -> usize {
    loads.get(&node).copied().unwrap_or(0)
}

/// The first `count` nodes of each kind that are not among `members`.
fn outsiders(kinds: &[Vec<NodeId>], members: &[NodeId], count: usize) -> Vec<NodeId> {
    let mut found = Vec::new();
    for kind in kinds {
        found.extend(kind.iter().filter(|node| !members.contains(node)).take(count));
    }
    found
}

#[cfg(test)]
mod tests;
