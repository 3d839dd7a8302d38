//! What a restore has to know of share groups. Their progress is part of each topic's export.

use metadata::machine::Version;
use types::collections::{SortedMap, SortedSet};
use types::settings::{DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, Settings};
use wire::Payload;

use crate::catalog::Backup;
use crate::{Cluster, Error, Result};

/// The settings of the groups to restore. Named topics bring only those of their share groups, which would otherwise
/// discard the records that belong in a dead-letter topic.
pub(super) fn group_settings(backup: &Backup<'_>, is_named: bool) -> SortedMap<String, Settings> {
    if is_named { share_group_settings(backup) } else { backup.manifest.group_settings.clone() }
}

fn share_group_settings(backup: &Backup<'_>) -> SortedMap<String, Settings> {
    let groups = backup.topics.values().flat_map(|topic| topic.export.share_groups());
    let names: SortedSet<&[u8]> = groups.map(types::GroupName::as_bytes).collect();
    let mut settings = backup.manifest.group_settings.clone();
    settings.retain(|group, _| names.contains(group.as_bytes()));
    settings
}

/// Fails if a share group would lose its dead-letter topic, because it discards its waiting dead records as soon as
/// their topic is published. `to_add` has the settings that the groups without any have yet to get.
pub(super) async fn check_dead_letter_topics(
    cluster: &Cluster,
    backup: &Backup<'_>,
    to_add: &SortedMap<String, Settings>,
) -> Result<()> {
    let existing = crate::settings::of_groups(cluster).await?;
    for (group, saved) in &share_group_settings(backup) {
        let Some(topic) = saved.get(DEAD_LETTER_TOPIC).filter(|topic| !topic.is_empty()) else { continue };
        let own = existing.get(group).or(to_add.get(group));
        // An empty value is the operator's consent.
        if own.is_none_or(|own| own.get(DEAD_LETTER_TOPIC).is_none()) {
            return Err(Error::Target(format!(
                "the share group {group:?} would discard its dead records, because the cluster has other settings \
                 for it or refuses those of the backup; run `malachi config set --group GROUP \
                 {DEAD_LETTER_TOPIC}={topic} {DEAD_LETTER_COPY}={copies}`, or set an empty name to discard them",
                copies = saved.get(DEAD_LETTER_COPY).unwrap_or("false")
            )));
        }
    }
    Ok(())
}

/// Fails if the restore needs share groups or a later machine version, and the cluster does not offer them yet.
pub(super) async fn check_version(cluster: &Cluster, backup: &Backup<'_>, is_named: bool) -> Result<()> {
    let Some(user) = first_use(backup, is_named) else { return Ok(()) };
    let Payload::UpgradeStatus(status) = cluster.call(wire::Request::UpgradeStatus { stop: None }).await?
    else {
        return Err(Error::bad_response());
    };
    let offered = Version(status.machine_version).max(Version::SHARE_GROUPS);
    if let Some(newer) = backup.topics.values().find(|topic| topic.export.version() > offered) {
        let (_, row) = newer.export.topic();
        return Err(Error::Target(format!(
            "topic {} needs machine version {}, which the cluster has once it runs this release and you have run \
             `malachi upgrade finalize`; nothing was changed",
            row.name,
            newer.export.version().0
        )));
    }
    if Version(status.machine_version) >= Version::SHARE_GROUPS {
        return Ok(());
    }
    Err(Error::Target(format!(
        "{user} needs share groups, which the cluster offers once it runs release 0.5 or later and you have run \
         `malachi upgrade finalize`; nothing was changed"
    )))
}

/// Names something to restore that only a cluster with share groups accepts.
fn first_use(backup: &Backup<'_>, is_named: bool) -> Option<String> {
    for topic in backup.topics.values() {
        let (_, row) = topic.export.topic();
        if topic.export.version() >= Version::SHARE_GROUPS || row.settings.need_share_groups() {
            return Some(format!("topic {}", row.name));
        }
    }
    if is_named {
        return None;
    }
    if backup.manifest.settings.need_share_groups() {
        return Some("a setting of the backup's cluster".to_owned());
    }
    let (group, _) = backup.manifest.group_settings.iter().find(|(_, own)| own.need_share_groups())?;
    Some(format!("a setting of the group {group:?}"))
}
