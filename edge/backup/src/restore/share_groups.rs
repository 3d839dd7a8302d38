//! What a restore has to know of share groups. Their progress is part of each topic's export.

use metadata::machine::Version;
use types::collections::{SortedMap, SortedSet};
use types::settings::{
    DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, DELIVERY_DELAY_MS, DELIVERY_TIME_HEADER, KEY_ORDER, Settings,
    changes_need_release_0_6, changes_need_release_0_7, is_true,
};
use wire::Reason;
use wire::request::ConfigScope;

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

/// Fails if a share group would lose its dead-letter topic, its delay or its key order. Each does harm as soon as the
/// group's topic is published. `to_add` has the settings that the groups without any have yet to get.
pub(super) async fn check_settings(
    cluster: &Cluster,
    backup: &Backup<'_>,
    to_add: &SortedMap<String, Settings>,
) -> Result<()> {
    let existing = crate::settings::of_groups(cluster).await?;
    let none = Settings::default();
    for (group, saved) in &share_group_settings(backup) {
        let own = existing.get(group).or(to_add.get(group)).unwrap_or(&none);
        check_dead_letter_topic(group, saved, own)?;
        check_delay(group, saved, own)?;
        if !saved.get(KEY_ORDER).is_some_and(is_true) {
            continue;
        }
        // `false` is the operator's consent.
        if own.get(KEY_ORDER).is_none() {
            return Err(lost_order(
                group,
                "the cluster has other settings for it or refuses those of the backup",
            ));
        }
        if !existing.contains_key(group) {
            rehearse_order(cluster, group).await?;
        }
    }
    Ok(())
}

/// Without its dead-letter topic, a group discards the dead records that wait.
fn check_dead_letter_topic(group: &str, saved: &Settings, own: &Settings) -> Result<()> {
    let Some(topic) = saved.get(DEAD_LETTER_TOPIC).filter(|topic| !topic.is_empty()) else { return Ok(()) };
    // An empty value is the operator's consent.
    if own.get(DEAD_LETTER_TOPIC).is_some() {
        return Ok(());
    }
    let copies = saved.get(DEAD_LETTER_COPY).map(|value| format!(" {DEAD_LETTER_COPY}={value}"));
    Err(Error::Target(format!(
        "the share group {group:?} would discard its dead records, because the cluster has other settings \
         for it or refuses those of the backup; run `malachi config set --group GROUP \
         {DEAD_LETTER_TOPIC}={topic}{copies}`, or set an empty name to discard them",
        copies = copies.unwrap_or_default()
    )))
}

/// Without its delay, a group gets all its scheduled records at once.
fn check_delay(group: &str, saved: &Settings, own: &Settings) -> Result<()> {
    for (name, off) in [(DELIVERY_DELAY_MS, "0"), (DELIVERY_TIME_HEADER, "")] {
        // Any value is the operator's consent.
        if let Some(value) = saved.get(name).filter(|value| *value != off && own.get(name).is_none()) {
            return Err(Error::Target(format!(
                "the share group {group:?} would get its records early, because the cluster has other settings for \
                 it or refuses those of the backup; run `malachi config set --group GROUP {name}={value}`, or set \
                 `{name}={off}` to do without"
            )));
        }
    }
    Ok(())
}

/// Finds out before any record is copied whether a group that has this name already prevents the order.
async fn rehearse_order(cluster: &Cluster, group: &str) -> Result<()> {
    let scope = ConfigScope::Group(Some(group.to_owned().into()));
    let settings = Settings::default().with(KEY_ORDER, "true").to_changes().into();
    match cluster.call(wire::Request::Configure { scope, settings, dry_run: true }).await {
        Err(error) if error.is(Reason::GroupActive) => {
            Err(lost_order(group, "it has members in the cluster"))
        }
        Err(error) if error.is(Reason::WrongGroupKind) => {
            Err(lost_order(group, "an ordinary consumer group has its name in the cluster"))
        }
        result => result.map(drop),
    }
}

fn lost_order(group: &str, cause: &str) -> Error {
    Error::Target(format!(
        "the share group {group:?} would lose its key order, because {cause}; stop its consumers and run \
         `malachi config set --group GROUP {KEY_ORDER}=true`, or set it to false to do without"
    ))
}

/// Fails if the restore needs share groups or a later machine version, and the cluster does not offer them yet.
pub(super) async fn check_version(cluster: &Cluster, backup: &Backup<'_>, is_named: bool) -> Result<()> {
    let Some(user) = first_use(backup, is_named) else { return Ok(()) };
    let version = cluster.machine_version().await?;
    let offered = version.max(Version::SHARE_GROUPS);
    if let Some(newer) = backup.topics.values().find(|topic| topic.export.version() > offered) {
        let (_, row) = newer.export.topic();
        return Err(Error::Target(format!(
            "topic {} needs machine version {}, which the cluster has once it runs this release and you have run \
             `malachi upgrade finalize`; nothing was changed",
            row.name,
            newer.export.version().0
        )));
    }
    let groups = group_settings(backup, is_named);
    if offered < Version::RELEASE_0_6
        && let Some((group, _)) = groups.iter().find(|(_, own)| changes_need_release_0_6(&own.to_changes()))
    {
        return Err(Error::Target(format!(
            "the group {group:?} has {KEY_ORDER}, which the cluster offers once it runs release 0.6 or later and \
             you have run `malachi upgrade finalize`; nothing was changed"
        )));
    }
    if offered < Version::RELEASE_0_7
        && let Some((group, _)) = groups.iter().find(|(_, own)| changes_need_release_0_7(&own.to_changes()))
    {
        return Err(Error::Target(format!(
            "the group {group:?} has a delay, which the cluster offers once it runs release 0.7 or later and you \
             have run `malachi upgrade finalize`; nothing was changed"
        )));
    }
    if version >= Version::SHARE_GROUPS {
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
