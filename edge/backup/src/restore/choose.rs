//! Chooses the backup to restore when the operator names none.

use std::collections::BTreeSet;

use super::RestoreOptions;
use crate::manifest::Manifest;
use crate::{Location, Result};

/// Returns the backup, and warnings about what only its predecessor holds. `target` is the cluster's id.
pub(super) async fn backup(
    location: &Location,
    target: &str,
    options: &RestoreOptions,
) -> Result<(Manifest, Vec<String>)> {
    let mut chosen = location.choose(options.backup.as_deref(), options.until).await?;
    if options.backup.is_some() {
        return Ok((chosen, Vec::new()));
    }
    let mut earlier = location.ids().await?;
    earlier.retain(|id| *id < chosen.id);
    let mut warnings = Vec::new();
    // A scheduled backup may have run against the new, empty cluster, or after a topic was deleted.
    let has_nothing = |manifest: &Manifest| match &options.topics[..] {
        [] => manifest.cluster == target && manifest.topics.is_empty(),
        wanted => !wanted.iter().any(|name| manifest.topics.contains_key(name)),
    };
    while has_nothing(&chosen)
        && let Some(id) = earlier.pop()
    {
        let candidate = location.manifest(&id).await?;
        if !has_nothing(&candidate) {
            warnings.push(format!("using backup {id}, because backup {} has nothing to restore", chosen.id));
            chosen = candidate;
        }
    }
    if let (Some(_), Some(id)) = (options.until, earlier.last()) {
        match location.manifest(id).await {
            Ok(previous) => warnings.extend(deleted_since(&previous, &chosen, &options.topics)),
            Err(error) => warnings.push(format!("cannot compare with the previous backup: {error}")),
        }
    }
    Ok((chosen, warnings))
}

/// Describes the records that were deleted between two backups, and so may have existed at the chosen time.
fn deleted_since(previous: &Manifest, chosen: &Manifest, wanted: &[String]) -> Vec<String> {
    let kept: BTreeSet<_> =
        chosen.topics.values().flat_map(|topic| topic.segments().map(|(id, ..)| id)).collect();
    let topics = previous.topics.iter().filter(|(name, _)| wanted.is_empty() || wanted.contains(name));
    topics.filter_map(|(name, topic)| {
        let deleted = topic.segments().filter(|(id, ..)| !kept.contains(id));
        let records: u64 = deleted.map(|(.., content)| content.copied_end() - content.start).sum();
        (records > 0).then(|| format!("{records} records of topic {name} were deleted before this backup; `--backup {}` has them", previous.id))
    }).collect()
}
