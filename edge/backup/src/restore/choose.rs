//! Chooses the backup to restore when the operator names none.

use std::collections::BTreeSet;

use super::RestoreOptions;
use crate::manifest::Manifest;
use crate::{Error, Location, Result};

/// Returns the backup, and warnings about what only its predecessor holds. `target` is the cluster's id.
pub(super) async fn backup(
    location: &Location,
    target: &str,
    options: &RestoreOptions,
) -> Result<(Manifest, Vec<String>)> {
    let first = location.choose(options.backup.as_deref(), options.until).await?;
    if options.backup.is_some() {
        return Ok((location.manifest(&first).await?, Vec::new()));
    }
    // A scheduled backup may have run against the new, empty cluster, or after a topic was deleted.
    let has_nothing = |manifest: &Manifest| match &options.topics[..] {
        [] => manifest.cluster == target && manifest.topics.is_empty(),
        wanted => !wanted.iter().any(|name| manifest.topics.contains_key(name)),
    };
    let ids = location.ids().await?;
    let mut candidates = ids.iter().rev().filter(|id| **id <= first);
    let (mut warnings, mut damaged) = (Vec::new(), Vec::new());
    let chosen = loop {
        let Some(id) = candidates.next() else {
            if !damaged.is_empty() {
                return Err(Error::Damaged(damaged));
            }
            break location.manifest(&first).await?;
        };
        match location.manifest(id).await {
            Ok(manifest) if has_nothing(&manifest) => {}
            Err(Error::Damaged(objects)) => damaged.extend(objects),
            manifest => break manifest?,
        }
    };
    if !damaged.is_empty() {
        damaged
            .push(format!("the earlier backup {} is readable, but lacks the records since then", chosen.id));
        if !options.allow_gaps {
            return Err(Error::Damaged(damaged));
        }
        warnings = damaged;
    } else if chosen.id != first {
        warnings.push(format!("using backup {}, because backup {first} has nothing to restore", chosen.id));
    }
    if let (Some(_), Some(id)) = (options.until, candidates.next()) {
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
    topics
        .filter_map(|(name, topic)| {
            let deleted = topic.segments().filter(|(id, ..)| !kept.contains(id));
            let records: u64 =
                deleted.flat_map(|(.., content)| &content.chunks).map(|it| it.end - it.start).sum();
            (records > 0).then(|| {
                format!(
                    "{records} records of topic {name} are not in this backup; `--backup {}` has them",
                    previous.id
                )
            })
        })
        .collect()
}
