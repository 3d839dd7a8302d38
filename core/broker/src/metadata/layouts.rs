//! Chooses the nodes of the ranges that a command is about to add, so that their first write goes where Metadata said.
//!
//! A layout is only the first choice. The vnode's leader assigns a range that comes without one, and repairs one whose
//! proposer had a stale view of the nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{Command, Footprint, Layout, Vnode};
use placement::plan;
use types::collections::SortedMap;
use types::settings::{Binding, TopicConfig};
use types::{Instant, NodeId, TopicId, limits};

use super::{Catalog, Env, assignments, nodes, placement_rules};
use crate::runtime::Runtime;

/// Longer than the nodes' loads take to include a new assignment.
const GENERATION: Duration = Duration::from_secs(15);
/// Leaves room for the entry's origin.
const ENTRY_BYTES_MAX: usize = limits::RAFT_COMMAND_BYTES_MAX - 1024;

/// The ranges that this node has lately given to each node. The loads are some seconds old, so without these a burst of
/// small topics would all go to the node that was emptiest before it.
#[derive(Debug, Default)]
pub(crate) struct RecentPlans {
    current: SortedMap<NodeId, Added>,
    previous: SortedMap<NodeId, Added>,
    current_since: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Added {
    leaders: u64,
    replicas: u64,
}

impl RecentPlans {
    /// The nodes for the planner, with the recent plans on top of their loads.
    pub(crate) fn cluster(&mut self, rt: &Runtime, meta: &Catalog) -> plan::Cluster {
        let age = rt.now.since(self.current_since);
        if age >= GENERATION {
            self.previous = std::mem::take(&mut self.current);
            self.current_since = rt.now;
        }
        if age >= 2 * GENERATION {
            self.previous.clear();
        }
        let mut planned = Vec::new();
        for (id, node) in nodes::plan_cluster(rt, meta).nodes() {
            let mut node = *node;
            for added in self.current.get(&id).into_iter().chain(self.previous.get(&id)) {
                node.load.leaders = node.load.leaders.saturating_add(added.leaders);
                node.load.replicas = node.load.replicas.saturating_add(added.replicas);
            }
            planned.push((id, node));
        }
        plan::Cluster::new(planned)
    }

    /// Remembers what the planner has added to the cluster `before`.
    pub(crate) fn note(&mut self, before: &plan::Cluster, after: &plan::Cluster) {
        for (id, node) in after.nodes() {
            let old = before.node(id).load;
            let added = self.current.entry(id).or_default();
            added.leaders += node.load.leaders.saturating_sub(old.leaders);
            added.replicas += node.load.replicas.saturating_sub(old.replicas);
        }
    }

    /// Puts a layout before `entry`, which encodes `command` for the vnode `target`, if that needs and accepts one.
    pub(super) fn lay_out(
        &mut self,
        env: &Env<'_>,
        target: &Vnode,
        command: &Command,
        growth: Footprint,
        entry: Bytes,
    ) -> Bytes {
        // The local state may lag behind the vnode's version, but is never ahead of it.
        if target.version() < Version::RELEASE_0_6 {
            return entry;
        }
        let count = growth.ranges as usize;
        let Some((id, config)) = topic_to_lay_out(env.meta, command) else { return entry };
        if !(1..=limits::ACTIVE_RANGES_PER_TOPIC_MAX).contains(&count) {
            return entry;
        }
        let rules = placement_rules::rules_of(env.meta, &config);
        let topic = assignments::plan_topic(env.rt, env.meta, id, &rules, config.replicas.value);
        let existing = assignments::counts_of(target, id);
        let before = self.cluster(env.rt, env.meta);
        let mut after = before.clone();
        let sets = plan::layout(&mut after, topic, &existing, count, Layout::SETS_MAX);
        let with_layout = Layout::new(sets).map(|layout| layout.prefix(&entry));
        let Some(with_layout) = with_layout.filter(|bytes| bytes.len() <= ENTRY_BYTES_MAX) else {
            return entry;
        };
        self.note(&before, &after);
        with_layout
    }
}

/// The topic to which the command adds ranges without parents or manual assignments, and the settings it will have.
fn topic_to_lay_out(meta: &Catalog, command: &Command) -> Option<(TopicId, Arc<TopicConfig>)> {
    match command {
        Command::CreateTopic(create) if create.assignments.is_empty() => {
            let config = meta.defaults().layers(Binding::None, &create.settings).resolve();
            Some((create.id, Arc::new(config)))
        }
        Command::RestoreTopic(export) | Command::RestoreStaged { export, .. } => {
            let (id, row) = export.topic();
            Some((id, meta.config_of(row)))
        }
        Command::AddPartitions { topic, assignments, .. } | Command::GrowTopic { topic, assignments, .. }
            if assignments.is_empty() =>
        {
            Some((*topic, meta.config(*topic)))
        }
        Command::GrowImport { topic, .. } | Command::GrowMirror { topic, .. } => {
            Some((*topic, meta.config(*topic)))
        }
        _ => None,
    }
}
