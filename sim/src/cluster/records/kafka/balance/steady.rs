//! The steady phase: the moves stop, and the result is checked by counting.

use broker::test_hooks::{CLUSTER_GROUP, TestHooks};
use metadata::cluster::VnodeCount;
use types::NodeId;

use super::watch::Partition;
use super::{Checked, MANUAL_TOPIC, SECOND, state};
use crate::cluster::records::topic_name;
use crate::cluster::world::World;
use crate::invariants::balance::{self, FACTOR, SETTLES};
use crate::invariants::control::rack;

/// How long a range rests after a move for its load.
const REST_DELAYS: u64 = 10;
const DELAYS_MAX: u64 = 3 * REST_DELAYS;
const SETTLE_TIMEOUT: u64 = 60 * SECOND;
/// Longer than the interval between two passes of repair.
const SEGMENTS_QUIET: u64 = 6 * SECOND;

/// What `explain balance` says.
#[derive(Debug)]
struct Explained {
    cause: String,
    facts: Vec<String>,
}

impl Explained {
    fn mentions(&self, text: &str) -> bool {
        self.facts.iter().any(|fact| fact.contains(text))
    }
}

impl World {
    pub(super) fn settle_balance(&mut self) -> Checked {
        self.clock.log(|| "balance: the load becomes steady".to_owned());
        self.begin_calm();
        self.shift_load();
        self.balance().load.is_steady = true;
        self.balance().watch.moved_at = self.clock.now;
        self.expect_within(DELAYS_MAX * state(self).delay + SETTLE_TIMEOUT, SETTLES, Self::find_unsettled)?;
        for partition in self.busy_partitions().into_keys() {
            let watch = &mut self.balance().watch;
            watch.settled_leaders.insert(partition, vec![watch.lists[&partition].replicas[0]]);
        }
        let explained = self.explain_balance();
        self.clock.log(|| format!("balance: settled with {explained:?}"));
        self.summary.limited_balances += u64::from(explained.is_some_and(|it| it.cause == "limited"));
        self.end_calm()
    }

    /// A move whose gain is within the noise of the measurements may become due only when the range's rest ends.
    pub(super) fn await_end_of_rests(&mut self) -> Checked {
        let delay = state(self).delay;
        self.expect_within(DELAYS_MAX * delay + SETTLE_TIMEOUT, SETTLES, |world| {
            let watch = &state(world).watch;
            let is_quiet = world.clock.now >= watch.moved_at + (REST_DELAYS + 1) * delay;
            (!is_quiet).then(|| format!("ranges move again after each rest, lastly {}", watch.last_move))
        })
    }

    fn explain_balance(&self) -> Option<Explained> {
        let (leader, _) = self.leader(CLUSTER_GROUP)?;
        let explanation = self.nodes[&leader].process.as_ref()?.node.explain_balance()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let facts = explanation.facts.iter().map(|(name, value)| format!("{}: {}", text(name), text(value)));
        Some(Explained { cause: text(&explanation.cause), facts: facts.collect() })
    }

    fn find_unsettled(&self) -> Option<String> {
        let watch = &state(self).watch;
        // The load must have lasted for a delay before it counts, and is averaged over one.
        if self.clock.now < watch.moved_at + 2 * state(self).delay + SECOND {
            return Some(format!("the moves do not stop, and the last was {}", watch.last_move));
        }
        let Some(explained) = self.explain_balance() else { return Some("nobody explains".to_owned()) };
        let is_final = matches!(&*explained.cause, "balanced" | "limited")
            || self.is_split_rolled_back() && explained.cause == "vnodes_waiting";
        if !is_final || explained.mentions("rests") {
            return Some(format!("nothing moves, but it is {explained:?}"));
        }
        let checks = [
            Self::find_misplaced_range,
            Self::find_uneven_leaders,
            Self::find_uneven_followers,
            Self::find_uneven_load,
            Self::find_uneven_vnodes,
            Self::find_uneven_vnode_leaders,
        ];
        let problem = checks.iter().find_map(|check| check(self))?;
        Some(format!("{problem}, although it is {explained:?}"))
    }

    fn is_split_rolled_back(&self) -> bool {
        self.newest_cluster()
            .is_some_and(|cluster| matches!(cluster.vnode_count(), VnodeCount::RolledBack { .. }))
    }

    /// Rule 1, and the return of leaders.
    fn find_misplaced_range(&self) -> Option<String> {
        let roomy = self.roomy_nodes();
        state(self).watch.lists.iter().find_map(|(partition, list)| {
            let replicas = &list.replicas;
            let open = self.latest_state_of(&topic_name(partition.topic))?.active_segment(list.range);
            if let Some((segment, row)) = open.filter(|(_, row)| row.replicas[0] != replicas[0]) {
                return Some(format!(
                    "{segment} is open on {:?}, and assigned to {replicas:?}",
                    row.replicas
                ));
            }
            if partition.topic == MANUAL_TOPIC {
                return None;
            }
            if replicas.len() != FACTOR || !replicas.iter().all(|node| roomy.contains(node)) {
                return Some(format!("{partition:?} is on {replicas:?}, and {roomy:?} have room"));
            }
            balance::lacks_zones(replicas, &roomy).map(|problem| format!("{partition:?} on {problem}"))
        })
    }

    /// Rule 2. Nothing in this world keeps an automatic topic's leaders uneven.
    fn find_uneven_leaders(&self) -> Option<String> {
        let roomy = self.roomy_nodes();
        for topic in 0..MANUAL_TOPIC {
            let lists = state(self).watch.lists.iter().filter(|(partition, _)| partition.topic == topic);
            let leaders = Vec::from_iter(lists.map(|(_, list)| list.replicas[0]));
            if let Some(counts) = balance::uneven(&leaders, &roomy) {
                return Some(format!("the leaders of {} are {counts}", topic_name(topic)));
            }
        }
        None
    }

    /// Rule 2. Nothing keeps a quiet range's follower from moving within its zone, unless the surplus may be of
    /// followers that rotate over the disks.
    fn find_uneven_followers(&self) -> Option<String> {
        let lists = &state(self).watch.lists;
        let busy = self.busy_partitions();
        let count = |topic: usize, node: NodeId| {
            lists.iter().filter(|(it, list)| it.topic == topic && list.replicas.contains(&node)).count()
        };
        let staying = |topic: usize, node: NodeId| {
            let rotating =
                busy.keys().filter(|it| it.topic == topic && lists[*it].replicas.contains(&node)).count();
            (count(topic, node) - rotating).saturating_sub(usize::from(rotating > 0))
        };
        let is_quiet =
            |partition: &Partition| partition.topic != MANUAL_TOPIC && !busy.contains_key(partition);
        for (partition, list) in lists.iter().filter(|(partition, _)| is_quiet(partition)) {
            for taker in self.roomy_nodes().into_iter().filter(|node| !list.replicas.contains(node)) {
                let has_more = |giver: &&NodeId| {
                    rack(**giver) == rack(taker)
                        && staying(partition.topic, **giver) > count(partition.topic, taker) + 1
                };
                if let Some(giver) = list.replicas[1..].iter().find(has_more) {
                    return Some(format!(
                        "node {giver} keeps {partition:?}, and node {taker} lacks its share"
                    ));
                }
            }
        }
        None
    }

    /// Rule 3. So few streams nearly always exceed a node's share, so it is no excuse that `explain balance` names one.
    ///
    /// A node that leads no busy range can take any automatic one, if need be in exchange for a quiet one.
    fn find_uneven_load(&self) -> Option<String> {
        let loads = self.loads_of(&self.roomy_nodes());
        let busy = self.busy_partitions();
        let leader_of = |partition: &Partition| state(self).watch.lists[partition].replicas[0];
        let idle = loads.iter().filter(|(node, _)| busy.keys().all(|it| leader_of(it) != **node));
        let low = idle.map(|(_, load)| *load).min()?;
        let (partition, _) = busy.iter().find(|(partition, moved)| {
            partition.topic != MANUAL_TOPIC
                && balance::is_move_due(loads[&leader_of(partition)], low, **moved)
        })?;
        Some(format!("{partition:?} stays on node {}, and the loads are {loads:?}", leader_of(partition)))
    }

    fn find_uneven_vnodes(&self) -> Option<String> {
        let nodes = self.ids();
        let vnodes = &state(self).watch.vnodes;
        if vnodes.len() < nodes.len().min(state(self).vnodes_max) && !self.is_split_rolled_back() {
            return Some(format!("{} nodes have {} vnodes", nodes.len(), vnodes.len()));
        }
        let size = if self.has_automatic_vnode_size() { balance::vnode_size(&nodes) } else { FACTOR };
        let has_its_size = |members: &[NodeId]| {
            members.len() == size || size == 5 && balance::would_lose_its_zone_tolerance(members, &nodes)
        };
        if let Some((vnode, members)) = vnodes.iter().find(|(_, members)| !has_its_size(members)) {
            return Some(format!("{vnode} is on {members:?}, and not on {size} of {nodes:?}"));
        }
        let members = Vec::from_iter(vnodes.values().flatten().copied());
        let uneven = nodes.iter().find_map(|node| {
            let same_zone: Vec<NodeId> =
                nodes.iter().copied().filter(|it| rack(*it) == rack(*node)).collect();
            balance::uneven(&members, &same_zone)
        })?;
        Some(format!("the memberships within a zone are {uneven}"))
    }

    fn find_uneven_vnode_leaders(&self) -> Option<String> {
        let watch = &state(self).watch;
        let leaders = Vec::from_iter(watch.vnodes.keys().filter_map(|vnode| watch.raft_leaders.get(vnode)));
        let count = |node: &NodeId| leaders.iter().filter(|leader| **leader == node).count();
        watch.vnodes.iter().find_map(|(vnode, members)| {
            let leader = watch.raft_leaders.get(vnode)?;
            let idler = members.iter().find(|member| count(member) + 1 < count(leader))?;
            Some(format!("node {leader} leads {vnode}, and at least two vnodes more than node {idler}"))
        })
    }

    /// Takes a cluster that gets no more records.
    pub(super) fn await_settled_segments(&mut self) -> Checked {
        self.expect_within(2 * SETTLE_TIMEOUT, SETTLES, |world| {
            let is_quiet = world.clock.now >= state(world).watch.segment_moved_at + SEGMENTS_QUIET;
            (!is_quiet).then(|| "sealed segments do not stop moving".to_owned())
        })
    }
}
