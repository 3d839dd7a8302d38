//! Keeps the cluster-wide settings in the node's configuration equal to those in the cluster metadata.

use metadata::cluster::{Cluster, Command, Declaration};
use metadata::machine::Version;
use types::NodeId;

use crate::api::action::LogEvent;
use crate::api::cluster_settings::{self, OverriddenSetting};
use crate::api::config::{Config, Placement};
use crate::runtime::{InternalEvent, Runtime};

#[derive(Debug)]
pub(crate) struct ClusterSettings {
    node: NodeId,
    /// What the node was started with.
    configured: Declaration,
    overridden: Vec<OverriddenSetting>,
    pub(super) defaults: Defaults,
}

/// The effective placement settings, which apply where a policy is silent.
#[derive(Debug)]
pub(super) struct Defaults {
    pub(super) segment_replicas: usize,
    pub(super) placement: Placement,
}

impl From<&Config> for Defaults {
    fn from(config: &Config) -> Self {
        Self { segment_replicas: config.segment_replicas, placement: config.placement.clone() }
    }
}

impl From<&Config> for ClusterSettings {
    fn from(config: &Config) -> Self {
        let configured = cluster_settings::declaration(config);
        Self { node: config.node, configured, overridden: Vec::new(), defaults: config.into() }
    }
}

impl ClusterSettings {
    pub(crate) fn overridden(&self) -> &[OverriddenSetting] {
        &self.overridden
    }

    /// The command that declares this node's settings, unless the metadata has them or cannot store them.
    pub(crate) fn missing_declaration(&self, state: &Cluster) -> Option<Command> {
        let (node, configured) = (self.node, &self.configured);
        let incarnation = state.node(node)?.incarnation;
        (state.version() >= Version::V3 && state.declared_settings(node) != Some(configured))
            .then(|| Command::DeclareSettings { node, incarnation, settings: configured.clone() })
    }

    /// Runs before any owner hears of a change in the cluster metadata, and so before the node serves.
    pub(super) fn adopt(&mut self, rt: &mut Runtime, cluster: &Cluster) {
        let Self { configured, overridden: before, .. } = &*self;
        let effective = |name: &str| cluster.effective_setting(self.node, name, &configured[name].text);
        let settings = configured.iter().map(|(name, own)| OverriddenSetting {
            name: name.clone(),
            configured: own.text.clone(),
            effective: effective(name).clone(),
        });
        let overridden: Vec<_> = settings.filter(|setting| setting.effective != setting.configured).collect();
        if overridden == *before {
            return;
        }
        cluster_settings::apply(&mut rt.config, |name| &**effective(name));
        for setting in overridden.iter().filter(|setting| !before.contains(setting)) {
            rt.log(LogEvent::SettingOverridden(setting.clone()));
        }
        for setting in before.iter().filter(|old| overridden.iter().all(|new| new.name != old.name)) {
            rt.log(LogEvent::SettingAgreed { name: setting.name.clone() });
        }
        self.overridden = overridden;
        self.defaults = (&rt.config).into();
        rt.report_metadata(InternalEvent::AccessChanged);
    }
}
