//! What administrators change while everything goes wrong: policies, what topics point at, where vnodes lie, a switch.
//!
//! Owns what they were told, and the judge of where copies lie in the end. They are there in every third seed, and draw
//! from a stream of their own. Topics of records are given policies that only say where copies lie: what expires of them
//! is the world `loss`'s.

use std::collections::{BTreeMap, BTreeSet};

use broker::witness::CLUSTER_GROUP;
use broker::{OfCluster, Policies, Request};
use bytes::Bytes;
use metadata::cluster::{Cluster, Policy, Setting};
use metadata::vnode::Vnode;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use types::{NodeId, SegmentId, TopicName, VnodeId};

use super::client::Op;
use super::model::{Count, Told};
use super::records::is_kept;
use super::world::World;
use crate::invariants::inv_50::{RACK, rack};
use crate::invariants::{Violation, ensure};

/// The switch that every node can honour, but for those that wait for a rolling upgrade.
pub(super) const FLAG: &str = "simulated";

/// What an administrator asks for.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Under a name that no other policy ever has.
    Define(String, Policy),
    Delete(String, bool),
    /// A topic, and which of those asked for it this is.
    Bind(String, usize, Option<String>),
    Rebalance,
    EnableFlag,
}

impl Change {
    pub(super) fn request(&self) -> Request {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        match self {
            Self::Define(name, policy) => {
                Request::Policies(Policies::Define { name: bytes(name), policy: policy.clone() })
            }
            Self::Delete(name, force) => {
                Request::Policies(Policies::Delete { name: bytes(name), force: *force })
            }
            Self::Bind(topic, _, name) => Request::Policies(Policies::Bind {
                topic: Some(bytes(topic)),
                name: name.as_deref().map(bytes),
            }),
            Self::Rebalance => Request::Cluster(OfCluster::Rebalance { dry_run: false }),
            Self::EnableFlag => {
                Request::Cluster(OfCluster::EnableFlag { flag: Some(bytes(FLAG)), dry_run: false })
            }
        }
    }
}

#[derive(Debug, Default)]
struct Defined {
    policy: Policy,
    defined: Count,
    deleted: Count,
}

/// One request to point a topic at something.
#[derive(Debug)]
struct Binding {
    name: Option<String>,
    told: Told,
    /// Those that were acknowledged before this one was asked for.
    replaces: Vec<usize>,
}

/// What administrators know.
#[derive(Debug)]
pub(super) struct Administrators {
    rng: Option<SmallRng>,
    policies: BTreeMap<String, Defined>,
    bindings: BTreeMap<String, Vec<Binding>>,
    flag: Count,
}

impl Administrators {
    pub(super) fn new(seed: u64) -> Self {
        let rng = (seed % 3 == 2).then(|| SmallRng::seed_from_u64(seed ^ 0x706f_6c69_6369_6573));
        Self { rng, policies: BTreeMap::new(), bindings: BTreeMap::new(), flag: Count::default() }
    }

    /// What one of them asks for now, if anything.
    fn sample(&mut self, topics: &[String]) -> Option<Change> {
        let rng = self.rng.as_mut()?;
        if topics.is_empty() || !rng.random_bool(0.15) {
            return None;
        }
        let kept: Vec<&String> = topics.iter().filter(|topic| is_kept(topic)).collect();
        let topic = match kept.len() {
            count if count > 0 && rng.random_bool(0.5) => kept[rng.random_range(0..count)],
            _ => &topics[rng.random_range(0..topics.len())],
        };
        let fits = |known: &Defined| !is_kept(topic) || known.policy.bytes_max == Setting::Inherit;
        let names: Vec<&String> =
            self.policies.iter().filter(|(_, it)| fits(it)).map(|(name, _)| name).collect();
        let name = names.get(rng.random_range(0..=names.len())).map(|name| (*name).clone());
        Some(match (rng.random_range(0..20), name) {
            (0..2, _) => Change::Rebalance,
            (2, _) => Change::EnableFlag,
            (3..5, Some(name)) => Change::Delete(name, rng.random_bool(0.5)),
            (5..9, _) => {
                let (name, policy) = (format!("p{}", self.policies.len()), some_policy(rng));
                self.policies.insert(name.clone(), Defined { policy: policy.clone(), ..Defined::default() });
                Change::Define(name, policy)
            }
            (_, name) => {
                let all = self.bindings.entry(topic.clone()).or_default();
                let replaces = (0..all.len()).filter(|at| all[*at].told == Told::Done).collect();
                all.push(Binding { name: name.clone(), told: Told::Unknown, replaces });
                Change::Bind(topic.clone(), all.len() - 1, name)
            }
        })
    }

    pub(super) fn told(&mut self, change: &Change, told: Told) {
        match change {
            Change::Define(name, _) => self.policies.entry(name.clone()).or_default().defined.note(told),
            Change::Delete(name, _) => self.policies.entry(name.clone()).or_default().deleted.note(told),
            Change::Bind(topic, at, _) => self.bindings.entry(topic.clone()).or_default()[*at].told = told,
            Change::EnableFlag => self.flag.note(told),
            Change::Rebalance => {}
        }
    }

    /// Judges the tables of a node that has everything.
    pub(super) fn check(
        &self,
        cluster: &Cluster,
        vnodes: &BTreeMap<VnodeId, &Vnode>,
    ) -> Result<(), Violation> {
        let is_on = cluster.is_enabled(FLAG);
        let may = if is_on { self.flag.may_have_been() } else { self.flag.sure == 0 };
        ensure(may, "DURABILITY", || format!("the switch is on: {is_on}; {:?}", self.flag))?;
        for (name, known) in &self.policies {
            let may = match cluster.policy(name) {
                Some(policy) => {
                    *policy == known.policy && known.defined.may_have_been() && known.deleted.sure == 0
                }
                None => known.defined.sure == 0 || known.deleted.may_have_been(),
            };
            ensure(may, "DURABILITY", || format!("policy {name} is {:?}; {known:?}", cluster.policy(name)))?;
        }
        for (topic, all) in &self.bindings {
            let key = TopicName::new(topic.as_bytes()).expect("clients make names of letters and digits");
            let Some((_, row)) = vnodes.values().find_map(|vnode| vnode.topic_by_name(&key)) else {
                continue;
            };
            let bound = row.policy.as_ref().map(|name| name.as_str());
            let done = || all.iter().filter(|binding| binding.told == Told::Done);
            let is_last = |(at, binding): (usize, &Binding)| {
                binding.told != Told::Refused
                    && binding.name.as_deref() == bound
                    && !done().any(|later| later.replaces.contains(&at))
            };
            let may = all.iter().enumerate().any(is_last) || (bound.is_none() && done().count() == 0);
            ensure(may, "DURABILITY", || format!("{topic} points at {bound:?}; {all:?}"))?;
        }
        Ok(())
    }
}

fn some_policy(rng: &mut SmallRng) -> Policy {
    let spread_by = match rng.random_range(0..6) {
        0 => Setting::Off,
        // Which changes whenever a node starts.
        1 => Setting::Value(Bytes::from_static(b"odd")),
        _ => Setting::Value(Bytes::from_static(RACK.as_bytes())),
    };
    let bytes_max = if rng.random_bool(0.3) { Setting::Value(0) } else { Setting::Inherit };
    Policy { spread_by, bytes_max, ..Policy::default() }
}

impl World {
    /// An administrator may ask a node for something.
    pub(super) fn administer(&mut self, id: NodeId) -> Result<(), Violation> {
        let topics: Vec<String> = self.model.topics.keys().cloned().collect();
        let Some(change) = self.administrators.sample(&topics) else { return Ok(()) };
        // Any other refuses it.
        let leader = self.leader(CLUSTER_GROUP).map(|(leader, _)| leader);
        let asked = leader.filter(|leader| {
            matches!(change, Change::Rebalance) && self.nodes[leader].paused_until <= self.now
        });
        self.request(asked.unwrap_or(id), Op::Administer(change))
    }

    /// How a sealed segment lies in fewer racks than it could, if its topic's policy asks for that.
    pub(super) fn crowded(&self, tables: &Vnode, segment: SegmentId, replicas: &[NodeId]) -> Option<String> {
        let (leader, _) = self.leader(CLUSTER_GROUP)?;
        let cluster = self.nodes[&leader].process.as_ref()?.node.cluster_tables();
        let policy = cluster.policy(tables.topic(segment.range.topic)?.policy.as_ref()?.as_str())?;
        let racks = |nodes: &[NodeId]| nodes.iter().copied().map(rack).collect::<BTreeSet<_>>().len();
        let (has, could) = (racks(replicas), racks(&self.ids()).min(replicas.len()));
        (policy.spread_by == Setting::Value(Bytes::from_static(RACK.as_bytes())) && has < could)
            .then(|| format!("{segment} lies in {has} racks on {replicas:?}, and could in {could}"))
    }
}
