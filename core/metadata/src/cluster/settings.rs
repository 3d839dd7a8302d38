//! The cluster's settings: the values of the nodes' environment, and the live ones that override them.
//!
//! Each node declares what it was started with. A stored value changes once all registered nodes, alive or
//! not, have declared the same new one. If they disagree about a setting that has no value yet, the safest
//! declaration wins, and among equally safe ones the most common.

use std::sync::Arc;

use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;
use types::quota::{Entity, Quotas};
use types::settings::{self, Changes};
use types::{GroupName, Incarnation, NodeId, limits};

use super::{Cluster, PolicyName, Refusal, Reply};
use crate::machine::Version;

/// Limit on one encoded declaration.
const BYTES_MAX: usize = 128 * 1024;
/// Limit on the encoded names and settings of all groups.
const GROUPS_BYTES_MAX: usize = 512 * 1024;
/// Limit on the groups that have settings, from [`Version::SHARE_GROUPS`] on.
const GROUPS_MAX: usize = 10_000;

/// Whose settings a [`Command::Configure`](super::Command::Configure) changes. A topic's are in its vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Scope {
    Cluster = 0,
    Policy(PolicyName) = 1,
    Broker(NodeId) = 2,
    Group(GroupName) = 3,
    Quota(Entity) = 8,
}

/// The settings that a node was started with, by name.
pub type Declaration = SortedMap<Arc<str>, DeclaredValue>;

/// One node's value of a setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct DeclaredValue {
    pub text: Arc<str>,
    /// Higher for a value that keeps more records or permits less.
    pub safety: u64,
}

/// Most nodes declare the same few kilobytes, so a snapshot leaves out a declaration that equals the one before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Declarations(SortedMap<NodeId, Arc<Declaration>>);

type EncodedDeclarations = SortedMap<NodeId, Option<Arc<Declaration>>>;

impl Codec for Declarations {
    const BYTES_MIN: usize = <EncodedDeclarations as Codec>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        let mut rows = EncodedDeclarations::new();
        let mut previous = None;
        for (node, declaration) in &self.0 {
            rows.insert(*node, (previous != Some(declaration)).then(|| Arc::clone(declaration)));
            previous = Some(declaration);
        }
        rows.encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> Result<Self, codec::Error> {
        reader.check_len(..=limits::NODES_MAX, "the number of declarations")?;
        let rows: EncodedDeclarations = reader.read()?;
        let mut all = SortedMap::new();
        let mut previous: Option<Arc<Declaration>> = None;
        for (node, own) in rows {
            codec::ensure(own.is_none() || own != previous, "a repeated declaration")?;
            let declaration = own.or(previous).ok_or(codec::Error::Invalid("the first declaration"))?;
            all.insert(node, Arc::clone(&declaration));
            previous = Some(declaration);
        }
        Ok(Self(all))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Settings {
    live: settings::Settings,
    stored: SortedMap<Arc<str>, Arc<str>>,
    declared: Declarations,
    default_factor_max: u8,
    #[codec(len = ..=limits::NODES_MAX)]
    brokers: SortedMap<NodeId, settings::Settings>,
    /// They are independent of the groups, which need not exist. No entry is empty.
    groups: SortedMap<GroupName, settings::Settings>,
    quotas: Quotas,
}

impl Cluster {
    /// The values that operators have set for the cluster.
    #[must_use]
    pub fn live_settings(&self) -> &settings::Settings {
        &self.settings.live
    }

    /// What [`Command::Configure`](super::Command::Configure) would make of the live settings.
    pub fn changed_settings(&self, changes: Changes) -> Result<settings::Settings, Refusal> {
        let mut live = self.settings.live.clone();
        live.merge(changes);
        if live.is_valid(settings::Scope::Cluster) { Ok(live) } else { Err(Refusal::InvalidSettings) }
    }

    /// The values that operators have set for one node.
    #[must_use]
    pub fn broker_settings(&self, node: NodeId) -> Option<&settings::Settings> {
        self.settings.brokers.get(&node)
    }

    /// The live value for one node: its own, or else the cluster's.
    #[must_use]
    pub fn broker_setting(&self, node: NodeId, name: &str) -> Option<&str> {
        self.broker_settings(node).and_then(|own| own.get(name)).or(self.settings.live.get(name))
    }

    /// The Kafka groups that have settings of their own.
    #[must_use]
    pub fn group_settings(&self) -> &SortedMap<GroupName, settings::Settings> {
        &self.settings.groups
    }

    /// Whether the table has room for the result. That does not depend on the order of changes, so a full table
    /// can be restored.
    #[must_use]
    pub fn can_configure_group(&self, group: &GroupName, changes: &Changes) -> bool {
        if changes.values().all(Option::is_none) {
            return true;
        }
        let groups = &self.settings.groups;
        if self.version >= Version::SHARE_GROUPS && groups.len() >= GROUPS_MAX && !groups.contains_key(group)
        {
            return false;
        }
        let mut own = groups.get(group).cloned().unwrap_or_default();
        own.merge(changes.clone());
        let others = self.settings.groups.iter().filter(|(name, _)| *name != group);
        let other_bytes: usize = others.map(|(name, values)| name.encoded_len() + values.encoded_len()).sum();
        other_bytes + group.encoded_len() + own.encoded_len() <= GROUPS_BYTES_MAX
    }

    pub(super) fn configure(&mut self, scope: &Scope, changes: Changes) -> Result<Reply, Refusal> {
        match scope {
            Scope::Cluster => {
                self.settings.live = self.changed_settings(changes)?;
                self.record_default_factor();
                Ok(Reply::SettingsChanged)
            }
            Scope::Policy(name) => self.configure_policy(name, changes),
            Scope::Broker(node) => {
                self.nodes.check_exists(*node)?;
                configure_entry(&mut self.settings.brokers, node, settings::Scope::Broker, changes)
            }
            Scope::Group(group) => {
                let changes = self.without_unused_user(group, changes);
                if !self.can_configure_group(group, &changes) {
                    return Err(Refusal::InvalidSettings);
                }
                configure_entry(&mut self.settings.groups, group, settings::Scope::Group, changes)
            }
            Scope::Quota(entity) => {
                self.settings.quotas.change(entity, changes).map_err(|_| Refusal::InvalidSettings)?;
                Ok(Reply::SettingsChanged)
            }
        }
    }

    /// A group that is left without a dead-letter topic forgets who configured it.
    fn without_unused_user(&self, group: &GroupName, mut changes: Changes) -> Changes {
        let stored = || self.settings.groups.get(group)?.get(settings::DEAD_LETTER_TOPIC);
        let topic = changes.get(settings::DEAD_LETTER_TOPIC).map_or_else(stored, Option::as_deref);
        if topic.is_none_or(str::is_empty) {
            changes.insert(settings::DEAD_LETTER_USER.to_owned(), None);
        }
        changes
    }

    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.settings.quotas
    }

    /// The names and values of the environment that the nodes have agreed on.
    pub fn agreed_settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.settings.stored.iter().map(|(name, value)| (&**name, &**value))
    }

    /// What `node` last declared.
    #[must_use]
    pub fn declared_settings(&self, node: NodeId) -> Option<&Declaration> {
        self.settings.declared.0.get(&node).map(|declaration| &**declaration)
    }

    /// The environment's value for `node`, which was started with `own`.
    ///
    /// The node that completes a change does not wait for its declaration to commit. Otherwise a restarted
    /// single node would briefly serve, and expire records, by the value that its operator has just replaced.
    #[must_use]
    pub fn effective_setting<'a>(&'a self, node: NodeId, name: &str, own: &'a Arc<str>) -> &'a Arc<str> {
        let Some(stored) = self.settings.stored.get(name).filter(|stored| *stored != own) else { return own };
        let agrees = |id: NodeId| {
            self.declared_settings(id).and_then(|all| all.get(name)).is_some_and(|value| value.text == *own)
        };
        if self.registered_nodes().all(|id| id == node || agrees(id)) { own } else { stored }
    }

    pub(super) fn declare_settings(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        settings: Declaration,
    ) -> Result<Reply, Refusal> {
        self.nodes.check_exists(node)?;
        if incarnation < self.nodes.by_id[&node].incarnation {
            return Err(Refusal::StaleIncarnation);
        }
        if settings.encoded_len() > BYTES_MAX {
            return Err(Refusal::InvalidCommand);
        }
        let equal = self.settings.declared.0.values().find(|other| ***other == settings).cloned();
        self.settings.declared.0.insert(node, equal.unwrap_or_else(|| Arc::new(settings)));
        self.settle_settings();
        Ok(Reply::NodesChanged(self.nodes.revision))
    }

    /// Updates the stored values after a declaration or the removal of a node.
    pub(super) fn settle_settings(&mut self) {
        let Settings { stored, declared: Declarations(declared), brokers, .. } = &mut self.settings;
        brokers.retain(|node, _| self.nodes.by_id.contains_key(node));
        declared.retain(|node, _| self.nodes.by_id.contains_key(node));
        stored.retain(|name, _| declared.values().any(|settings| settings.contains_key(name)));
        let names = self.settings.declared.0.values().take(1).flat_map(|declaration| declaration.keys());
        let votes = self.distinct_declarations().unwrap_or_default();
        let decided: Vec<_> =
            names.filter_map(|name| Some((name.clone(), self.decide(name, &votes)?))).collect();
        self.settings.stored.extend(decided);
        self.record_default_factor();
    }

    /// The highest default replication factor that was ever in effect.
    #[must_use]
    pub fn default_factor_max(&self) -> usize {
        self.settings.default_factor_max.into()
    }

    fn record_default_factor(&mut self) {
        let agreed = self.settings.stored.get(settings::REPLICAS).map(|text| &**text);
        let text = self.settings.live.get(settings::REPLICAS).or(agreed);
        let factor: u8 = text.and_then(|text| text.parse().ok()).unwrap_or(0);
        self.settings.default_factor_max = self.settings.default_factor_max.max(factor);
    }

    /// The declarations with the number of nodes that share each, in the order of their first nodes. `None` while a
    /// registered node has made none. Every join decides all settings again, which must not visit every node for each.
    fn distinct_declarations(&self) -> Option<Vec<(&Arc<Declaration>, usize)>> {
        let mut distinct: Vec<(&Arc<Declaration>, usize)> = Vec::new();
        for node in self.registered_nodes() {
            let declaration = self.settings.declared.0.get(&node)?;
            match distinct.iter_mut().find(|(known, _)| Arc::ptr_eq(known, declaration)) {
                Some((_, nodes)) => *nodes += 1,
                None => distinct.push((declaration, 1)),
            }
        }
        Some(distinct)
    }

    fn decide(&self, name: &str, votes: &[(&Arc<Declaration>, usize)]) -> Option<Arc<str>> {
        let mut counts = SortedMap::<&Arc<str>, (u64, usize)>::new();
        for (declaration, nodes) in votes {
            let value = declaration.get(name)?;
            counts.entry(&value.text).or_insert((value.safety, 0)).1 += nodes;
        }
        if counts.len() > 1 && self.settings.stored.contains_key(name) {
            return None;
        }
        counts.into_iter().max_by_key(|(_, rank)| *rank).map(|(text, _)| text.clone())
    }

    /// A node that has never registered has no say, because it may never start.
    fn registered_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.by_id.iter().filter(|(_, node)| node.incarnation > Incarnation::ZERO).map(|(id, _)| *id)
    }
}

fn configure_entry<K: Clone + Ord>(
    table: &mut SortedMap<K, settings::Settings>,
    key: &K,
    scope: settings::Scope,
    changes: Changes,
) -> Result<Reply, Refusal> {
    let mut own = table.get(key).cloned().unwrap_or_default();
    own.merge(changes);
    if !own.is_valid(scope) {
        return Err(Refusal::InvalidSettings);
    }
    if own.iter().next().is_some() {
        table.insert(key.clone(), own);
    } else {
        table.remove(key);
    }
    Ok(Reply::SettingsChanged)
}
