//! Keeps the cluster-wide settings in the node's configuration equal to those in the cluster metadata.

use metadata::cluster::{Command, Declaration};
use metadata::machine::Version;

use super::Metadata;
use crate::api::action::LogEvent;
use crate::api::cluster_settings::{self, OverriddenSetting};
use crate::api::config::Config;
use crate::runtime::{InternalEvent, Runtime};

#[derive(Debug)]
pub(super) struct ClusterSettings {
    /// What the node was started with.
    configured: Declaration,
    overridden: Vec<OverriddenSetting>,
}

impl From<&Config> for ClusterSettings {
    fn from(config: &Config) -> Self {
        Self { configured: cluster_settings::declaration(config), overridden: Vec::new() }
    }
}

impl Metadata {
    pub(crate) fn overridden_settings(&self) -> &[OverriddenSetting] {
        &self.cluster_settings.overridden
    }

    /// The command that declares this node's settings, unless the metadata has them or cannot store them.
    pub(crate) fn missing_declaration(&self) -> Option<Command> {
        let (state, node, configured) = (self.cluster(), self.node, &self.cluster_settings.configured);
        let incarnation = state.node(node)?.incarnation;
        (state.version() >= Version::V3 && state.declared_settings(node) != Some(configured))
            .then(|| Command::DeclareSettings { node, incarnation, settings: configured.clone() })
    }

    /// Runs before any owner hears of a change in the cluster metadata, and so before the node serves.
    pub(super) fn adopt_cluster_settings(&mut self, rt: &mut Runtime) {
        if !self.is_cluster_recovered() {
            return;
        }
        let ClusterSettings { configured, overridden: before } = &self.cluster_settings;
        let effective =
            |name: &str| self.cluster().effective_setting(self.node, name, &configured[name].text);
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
        self.cluster_settings.overridden = overridden;
        self.reload_defaults(&rt.config);
        self.emit(InternalEvent::AccessChanged);
    }
}
