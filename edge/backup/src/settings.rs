//! Reads and restores the cluster's live settings.

use bytes::Bytes;
use serde::Deserialize;
use types::settings::{Settings, Source};
use wire::Reason;
use wire::request::{ConfigScope, SettingChanges};

use crate::cluster::{Cluster, retry};
use crate::{Error, Result};

/// These name or select the nodes of the cluster that was backed up.
const OF_OLD_NODES: [&str; 3] = ["node.domains", "vnode.prefer", "vnode.require"];
/// A restore protects its uploads from the sweep for a number of rounds, so their pace must not change meanwhile.
const BACKUP_INTERVAL: &str = "tier.backup.interval.ms";

#[derive(Deserialize)]
struct Described {
    settings: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    name: String,
    value: String,
    source: String,
}

/// The live settings that a restore adds.
#[derive(Default)]
pub(crate) struct Additions {
    /// Set before any user or topic exists that they protect.
    pub(crate) first: SettingChanges,
    /// Set once the topics are published.
    pub(crate) last: SettingChanges,
}

pub(crate) async fn live(cluster: &Cluster) -> Result<Settings> {
    let json = retry(async || cluster.client.describe_config(ConfigScope::Cluster).await).await?;
    let described: Described = serde_json::from_slice(&json).map_err(|_| Error::bad_response())?;
    let mut live = Settings::default();
    for entry in described.settings {
        if entry.source == Source::Cluster.as_str() {
            live = live.with(&entry.name, entry.value);
        }
    }
    Ok(live)
}

/// Chooses what to restore of `wanted`, and warns of the rest. Existing live values are kept, so that an operator can
/// adapt them to the new cluster. A restore of named topics adds none, because they would affect the other topics.
pub(crate) async fn plan(
    cluster: &Cluster,
    wanted: &Settings,
    is_named: bool,
    warnings: &mut Vec<String>,
) -> Result<Additions> {
    let existing = live(cluster).await?;
    let mut additions = Additions::default();
    for (name, value) in wanted.iter() {
        let cause = match existing.get(name) {
            Some(current) if current == value => continue,
            Some(_) => "the cluster keeps its own live value",
            None if is_named => "it would also apply to other topics",
            None if OF_OLD_NODES.contains(&name) => "it describes the old nodes",
            None => {
                let changes =
                    if name == BACKUP_INTERVAL { &mut additions.last } else { &mut additions.first };
                changes.0.push((Bytes::from(name.to_owned()), Some(Bytes::from(value.to_owned()))));
                continue;
            }
        };
        warnings.push(format!("the setting {name}={value} is not restored: {cause}"));
    }
    match configure(cluster, &additions.first, true).await {
        Err(error) if error.is(Reason::InvalidSetting) => {
            let pairs = Vec::from_iter(wanted.iter().map(|(name, value)| format!("{name}={value}")));
            Err(Error::Target(format!(
                "the backup's settings ({}) conflict with the cluster's; choose others with `malachi config set`",
                pairs.join(" ")
            )))
        }
        result => result.map(|()| additions),
    }
}

pub(crate) async fn configure(cluster: &Cluster, changes: &SettingChanges, dry_run: bool) -> Result<()> {
    if !changes.0.is_empty() {
        let settings = changes.clone();
        cluster.call(wire::Request::Configure { scope: ConfigScope::Cluster, settings, dry_run }).await?;
    }
    Ok(())
}
