//! The settings in effect on this node: those of the cluster, and the resolved ones of topics.
//!
//! The node's configuration follows the cluster's values, so an owner reads a setting of the cluster there.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::{Cluster, Command, Declaration, PolicyName};
use metadata::machine::Version;
use metadata::vnode::Topic;
use placement::voters;
use types::collections::SortedMap;
use types::quota::Quotas;
use types::settings::{
    self, Binding, ClusterConfig, Defaults, Layers, Scope, Settings, Source, Sourced, TopicConfig,
};
use types::{GroupName, NodeId, TopicId, quorum};

use super::Catalog;
use crate::api::action::{Action, LogEvent};
use crate::api::config::Config;
use crate::api::kafka::group_config::GroupConfig;
use crate::api::kafka::share_config::ShareConfig;
use crate::api::settings::{BROKER_CONFIG, OverriddenSetting, ReportedSetting, declaration, node_defaults};
use crate::runtime::{InternalEvent, Runtime};

/// The cache is cleared when it has this many entries. Topics with equal settings share one.
const RESOLVED_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct NodeSettings {
    node: NodeId,
    /// What the node was started with.
    configured: Declaration,
    overridden: Vec<OverriddenSetting>,
    /// Those that the driver knows.
    quotas: Quotas,
    defaults: Defaults,
    /// Those of a group that has none.
    none: Settings,
    /// A copy of the configuration's, for the rules that have only the catalog.
    pub(in crate::metadata) cluster: ClusterConfig,
    /// The key is all that a topic's row contributes, so only a change of the cluster's metadata clears this.
    resolved: RefCell<SortedMap<RowKey, Arc<TopicConfig>>>,
    /// The entry that was used last. Each append asks for its topic's several times.
    latest: RefCell<Option<(RowKey, Arc<TopicConfig>)>>,
    /// What the configuration had set when `defaults` was last reloaded.
    #[cfg(test)]
    reloaded: Settings,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    policy: Option<PolicyName>,
    own: Settings,
    is_recalled: bool,
}

impl RowKey {
    fn of(row: &Topic) -> Self {
        Self { policy: row.policy.clone(), own: row.settings.clone(), is_recalled: row.is_recalled }
    }

    /// Clones nothing, and compares no values if the key was made from this row.
    fn is_of(&self, row: &Topic) -> bool {
        let Self { policy, own, is_recalled } = self;
        *policy == row.policy && *own == row.settings && *is_recalled == row.is_recalled
    }
}

impl NodeSettings {
    pub(super) fn new(config: &Config) -> Self {
        let configured = declaration(config);
        let mut environment = node_defaults(config);
        for (name, value) in &configured {
            environment = environment.with(name, &value.text);
        }
        Self {
            node: config.node,
            configured,
            overridden: Vec::new(),
            none: Settings::default(),
            defaults: Defaults { environment, ..Defaults::default() },
            quotas: Quotas::default(),
            cluster: config.settings().clone(),
            resolved: RefCell::default(),
            latest: RefCell::default(),
            #[cfg(test)]
            reloaded: config.started_with().clone(),
        }
    }

    pub(crate) fn overridden(&self) -> &[OverriddenSetting] {
        &self.overridden
    }

    /// The command that declares this node's settings, unless the metadata has them.
    pub(crate) fn missing_declaration(&self, state: &Cluster) -> Option<Command> {
        let node = self.node;
        let incarnation = state.node(node)?.incarnation;
        (state.declared_settings(node) != Some(&self.configured)).then(|| Command::DeclareSettings {
            node,
            incarnation,
            settings: self.configured.clone(),
        })
    }

    pub(super) fn forget_resolved(&mut self) {
        self.resolved.get_mut().clear();
        *self.latest.get_mut() = None;
    }

    /// Runs before any owner learns of a change in the cluster metadata, and so before the node serves.
    pub(super) fn adopt(&mut self, rt: &mut Runtime, cluster: &Cluster) {
        let mut environment = node_defaults(&rt.config);
        for (name, own) in &self.configured {
            environment = environment.with(name, cluster.effective_setting(self.node, name, &own.text));
        }
        let broker = cluster.broker_settings(self.node).cloned().unwrap_or_default();
        let defaults =
            Defaults { broker, live: cluster.live_settings().clone(), environment, ..Defaults::default() };
        let level = defaults.get(settings::LOG_LEVEL).live();
        if level != self.defaults.get(settings::LOG_LEVEL).live() {
            rt.log(LogEvent::LogLevelChanged(level.map(str::to_owned)));
        }
        let connections = defaults.get(settings::CONNECTIONS_PER_ADDRESS).live();
        if connections != self.defaults.get(settings::CONNECTIONS_PER_ADDRESS).live() {
            rt.out.push(Action::LimitConnections(connections.and_then(|text| text.parse().ok())));
        }
        let overridden = self.overridden_by(&defaults);
        if overridden != self.overridden {
            rt.config.adopt(&defaults);
            self.log_changes(rt, &overridden);
            self.overridden = overridden;
            self.cluster = rt.config.settings().clone();
            rt.report_metadata(InternalEvent::AccessChanged);
        }
        if self.quotas != *cluster.quotas() {
            rt.out.push(Action::SetQuotas(cluster.quotas().clone()));
        }
        self.quotas = cluster.quotas().clone();
        // Added last, because an inferred default overrides nothing that the node was started with.
        self.defaults = Defaults { inferred: inferred_defaults(cluster), ..defaults };
        self.forget_resolved();
        #[cfg(test)]
        self.reload(&rt.config);
    }

    fn overridden_by(&self, defaults: &Defaults) -> Vec<OverriddenSetting> {
        let mut overridden = Vec::new();
        for definition in settings::ALL.iter().filter(|definition| definition.needs_agreement()) {
            let name = definition.name;
            let text = |value: &str| match definition.variable {
                Some(variable) => variable.spell(value).to_owned(),
                None => format!("{}={value}", definition.broker_name.unwrap_or(name)),
            };
            let configured = &*self.configured[name].text;
            let effective = defaults.get(name);
            if effective.value != configured {
                overridden.push(OverriddenSetting {
                    name,
                    variable: definition.variable.map_or(BROKER_CONFIG, |variable| variable.name),
                    configured: text(configured),
                    effective: text(effective.value),
                    is_live: effective.source == Source::Cluster,
                    has_default: configured == definition.default,
                });
            }
        }
        overridden
    }

    fn log_changes(&self, rt: &mut Runtime, overridden: &[OverriddenSetting]) {
        for setting in overridden.iter().filter(|new| !self.overridden.contains(new)) {
            rt.log(LogEvent::SettingOverridden(setting.clone()));
        }
        for setting in self.overridden.iter().filter(|old| overridden.iter().all(|new| new.name != old.name))
        {
            rt.log(LogEvent::SettingAgreed { variable: setting.variable });
        }
    }
}

/// The attribute `zone`, or else `rack`, spreads replicas once no node of release 0.5 can disagree.
///
/// Half of the nodes must have it, and `rack` stays while more have that. Nodes without the attribute share one domain,
/// so the first node to be labelled would otherwise receive a replica of every segment.
fn inferred_defaults(cluster: &Cluster) -> Settings {
    let nodes_with =
        |key: &str| cluster.nodes().filter(|(_, node)| node.attributes.contains_key(key)).count();
    let key = if nodes_with("zone") >= nodes_with("rack") { "zone" } else { "rack" };
    let is_common = nodes_with(key) >= cluster.nodes().count().div_ceil(2).max(1);
    if !is_common || cluster.version() < Version::RELEASE_0_6 {
        return Settings::default();
    }
    Settings::default().with(settings::SPREAD_BY, key)
}

/// Tests edit the configuration of running nodes.
#[cfg(test)]
impl NodeSettings {
    pub(super) fn reload_if_edited(&mut self, config: &Config) {
        let auto_split = Some(config.auto_split.enabled);
        if config.started_with() != &self.reloaded
            || self.defaults.environment.switch(settings::AUTO_SPLIT) != auto_split
        {
            self.reload(config);
        }
    }

    fn reload(&mut self, config: &Config) {
        // The nodes' agreement still decides the values that no test has edited.
        for (name, value) in node_defaults(config).iter() {
            if self.configured.get(name).is_none_or(|declared| *declared.text != *value)
                || self.is_agreed(name)
            {
                self.defaults.environment.merge([(name.to_owned(), Some(value.to_owned()))]);
            }
        }
        self.cluster = config.settings().clone();
        self.reloaded = config.started_with().clone();
        self.forget_resolved();
    }

    fn is_agreed(&self, name: &str) -> bool {
        self.overridden.iter().all(|setting| setting.name != name)
    }
}

impl Catalog {
    /// The values of the cluster.
    pub(crate) fn defaults(&self) -> &Defaults {
        &self.settings().defaults
    }

    /// The node attribute that names a zone, or `None` if nothing is spread. The node's configuration lacks the
    /// default, so read it here.
    pub(crate) fn spread_by(&self) -> Option<&str> {
        Some(self.defaults().get(settings::SPREAD_BY).value).filter(|key| !key.is_empty())
    }

    pub(crate) fn layers<'a>(&'a self, topic: &'a Topic) -> Layers<'a> {
        topic.layers(self.cluster(), self.defaults())
    }

    pub(crate) fn group_layers(&self, group: &GroupName) -> Layers<'_> {
        let own = self.cluster().group_settings().get(group);
        self.defaults().layers(Binding::None, own.unwrap_or(&self.settings().none))
    }

    /// The settings in effect for a share group, which need not exist.
    pub(crate) fn share_config(&self, group: &GroupName) -> ShareConfig {
        ShareConfig::of(self.group_layers(group))
    }

    /// Whether the cluster is finalized at a version that has share groups. A vnode follows a moment later, and
    /// refuses their commands as `UnknownCommand` until then, so that refusal calls for a retry.
    pub(crate) fn has_share_groups(&self) -> bool {
        self.cluster().version() >= Version::SHARE_GROUPS
    }

    /// Whether any node has a Kafka port.
    pub(crate) fn serves_kafka(&self) -> bool {
        self.cluster().nodes().any(|(node, _)| self.cluster().kafka_address(node, 0).is_some())
    }

    /// Whether the topic's vnode is known to apply the commands that release 0.6 has added for consumer groups.
    pub(crate) fn has_group_commands(&self, topic: TopicId) -> bool {
        self.state_for(topic).version() >= Version::RELEASE_0_6
    }

    /// The settings in effect for a topic. One that is unknown has the cluster's.
    pub(crate) fn config(&self, topic: TopicId) -> Arc<TopicConfig> {
        match self.stored(topic) {
            Some(row) => self.config_of(row),
            None => Arc::new(self.config_under(Binding::None)),
        }
    }

    /// The settings in effect for a row, which need not be in the catalog.
    pub(crate) fn config_of(&self, row: &Topic) -> Arc<TopicConfig> {
        let mut latest = self.settings().latest.borrow_mut();
        if let Some((key, config)) = &*latest
            && key.is_of(row)
        {
            return Arc::clone(config);
        }
        let key = RowKey::of(row);
        let mut resolved = self.settings().resolved.borrow_mut();
        if resolved.len() >= RESOLVED_MAX {
            resolved.clear();
        }
        let config = resolved.entry(key.clone()).or_insert_with(|| Arc::new(self.layers(row).resolve()));
        *latest = Some((key, Arc::clone(config)));
        Arc::clone(config)
    }

    /// The settings of a topic that has none of its own.
    pub(crate) fn config_under(&self, policy: Binding<'_>) -> TopicConfig {
        self.defaults().layers(policy, &Settings::default()).resolve()
    }

    /// A topic's value as every interface shows it. The defaults of tiering wait for a location, and until then
    /// Kafka's are the true ones.
    pub(crate) fn shown_value<'a>(&self, name: &str, found: Sourced<&'a str>) -> &'a str {
        let waits = found.source == Source::Default && self.cluster().tier().location.is_none();
        match name {
            settings::REMOTE_STORAGE if waits => "false",
            settings::LOCAL_RETENTION_MS | settings::LOCAL_RETENTION_BYTES if waits => "-2",
            _ => found.value,
        }
    }

    /// The settings of `scope`, sorted by name. A topic's include those that only its policy can set.
    pub(crate) fn report(&self, scope: Scope, layers: Layers<'_>) -> Vec<ReportedSetting> {
        let is_topic = scope == Scope::Topic;
        let mut reported = Vec::new();
        for definition in settings::ALL {
            if !(definition.has_scope(scope) || is_topic && definition.has_scope(Scope::Policy)) {
                continue;
            }
            let found = if is_topic { layers.reported(definition.name) } else { layers.get(definition.name) };
            let value = match (definition.name, found.source) {
                (settings::MIN_INSYNC_REPLICAS, Source::Default) => {
                    let replicas = layers.resolve().replicas.value.min(self.cluster().nodes().count());
                    quorum::ack_count(replicas.max(1)).to_string()
                }
                (settings::CONSUMER_HEARTBEAT_MS, Source::Default) => {
                    let session_ms: Option<u64> = layers.parse(settings::CONSUMER_SESSION_MS).value;
                    let consumer_session_timeout = Duration::from_millis(session_ms.unwrap_or_default());
                    let config = GroupConfig { consumer_session_timeout, ..GroupConfig::default() };
                    config.consumer_heartbeat_interval().as_millis().to_string()
                }
                // Unless it is set, the cluster raises it to five by itself.
                (settings::VNODE_REPLICAS, Source::Default) => {
                    let groups = self.cluster().topology().into_iter().flat_map(|it| it.placements.values());
                    groups.map(Vec::len).fold(voters::SMALL_GROUP, usize::max).to_string()
                }
                _ if is_topic => self.shown_value(definition.name, found).to_owned(),
                _ => found.value.to_owned(),
            };
            let source =
                if scope == Scope::Group && found.is_chosen() { Source::Group } else { found.source };
            reported.push(ReportedSetting { definition, value, source });
        }
        reported
    }
}
