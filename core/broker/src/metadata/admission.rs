//! Gives each command that adds topics or ranges its ceiling: the cluster's limit, less what the other vnodes use.
//!
//! The vnode enforces the ceiling when it applies the command, so one vnode never exceeds the limit.
//! `admin::capacity` keeps nodes from adding to several vnodes at once. New ranges get their layout here too, for the
//! vnode that the entry goes to, so a redirected command gets a new one.

use bytes::Bytes;
use metadata::vnode::{Command, Footprint, Refusal};
use types::collections::SortedMap;

use super::Env;
use super::catalog::Catalog;
use super::forwarding::ProposalKey;
use super::layouts::RecentPlans;
use super::redirect::owner_of;
use super::summaries::Summaries;
use crate::api::config::Config;

/// The cluster may have this many ranges for each topic that it may have.
pub(crate) const RANGES_PER_TOPIC: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct Admission {
    /// What this node's proposals in flight are expected to add.
    expected: SortedMap<ProposalKey, Footprint>,
    layouts: RecentPlans,
}

impl Admission {
    pub(super) fn expected(&self, is_in_flight: impl Fn(&ProposalKey) -> bool) -> Footprint {
        let in_flight = self.expected.iter().filter(|(key, _)| is_in_flight(key));
        in_flight.fold(Footprint::default(), |total, (_, growth)| total.plus(*growth))
    }

    /// Encodes the command of the proposal `key`.
    pub(super) fn encode(
        &mut self,
        env: &Env<'_>,
        summaries: &Summaries,
        key: ProposalKey,
        command: &Command,
        is_in_flight: impl Fn(&ProposalKey) -> bool,
    ) -> Bytes {
        let (vnode, _) = key;
        let state = env.meta.vnode_state(vnode);
        let Some(growth) = state.growth_by(command) else { return command.encode() };
        self.expected.retain(|key, _| is_in_flight(key));
        let mut own = summaries.vnode_footprint(env.meta, vnode);
        let mut others = summaries.cluster_footprint(env.meta).minus(own);
        for ((target, _), expected) in &self.expected {
            let total = if *target == vnode { &mut own } else { &mut others };
            *total = total.plus(*expected);
        }
        let ceiling = limit(&env.rt.config).minus(others);
        // A command that will be refused must not take the room of those that follow it.
        if own.admit(growth, ceiling).is_ok() {
            self.expected.insert(key, growth);
        }
        self.layouts.lay_out(env, state, command, growth, command.encode_within(ceiling))
    }
}

/// Predicts the outcome without a proposal.
pub(crate) fn predict(
    config: &Config,
    meta: &Catalog,
    summaries: &Summaries,
    growth: Footprint,
) -> Result<(), Refusal> {
    summaries.cluster_footprint(meta).admit(growth, limit(config))
}

/// What the command would add, by the local metadata.
pub(crate) fn growth_of(meta: &Catalog, command: &Command) -> Footprint {
    let vnode = owner_of(meta, &command.scope());
    vnode.and_then(|vnode| meta.vnode_state(vnode).growth_by(command)).unwrap_or_default()
}

pub(crate) fn limit(config: &Config) -> Footprint {
    let topics = config.budget.topics as u64;
    Footprint { topics, ranges: topics.saturating_mul(RANGES_PER_TOPIC) }
}
