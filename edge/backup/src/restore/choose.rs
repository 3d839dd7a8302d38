//! Chooses the backup to restore when the operator names none.

use types::{ControlPlaneId, Offset};

use super::RestoreOptions;
use crate::catalog::{self, Backup};
use crate::{Error, Location, Result};

/// Returns the backup, and warnings about what only its predecessor holds.
pub(super) async fn backup<'a>(
    location: &'a Location,
    target: ControlPlaneId,
    options: &RestoreOptions,
) -> Result<(Backup<'a>, Vec<String>)> {
    let ids = catalog::up_to(location, options.backup.as_deref(), options.until).await?;
    let (first, mut candidates) = (&ids[0], ids.iter());
    if options.backup.is_some() {
        return Ok((Backup::load(location, first).await?, Vec::new()));
    }
    // A scheduled backup may have run against the new, empty cluster, or after a topic was deleted.
    let has_nothing = |backup: &Backup<'_>| match &options.topics[..] {
        [] => backup.manifest.cluster == target && backup.topics.is_empty(),
        wanted => wanted.iter().all(|name| backup.find(name).is_none()),
    };
    let (mut warnings, mut damaged) = (Vec::new(), Vec::new());
    let chosen = loop {
        let Some(id) = candidates.next() else {
            if !damaged.is_empty() {
                return Err(Error::Damaged(damaged));
            }
            break Backup::load(location, first).await?;
        };
        match Backup::load(location, id).await {
            Ok(backup) if has_nothing(&backup) => {}
            Err(Error::Damaged(objects)) => damaged.extend(objects),
            backup => break backup?,
        }
    };
    if !damaged.is_empty() {
        damaged
            .push(format!("the earlier backup {} is readable, but lacks the records since then", chosen.id));
        if !options.allow_gaps {
            return Err(Error::Damaged(damaged));
        }
        warnings = damaged;
    } else if chosen.id != *first {
        warnings.push(format!("using backup {}, because backup {first} has nothing to restore", chosen.id));
    }
    if let (Some(_), Some(id)) = (options.until, candidates.next()) {
        match Backup::load(location, id).await {
            Ok(previous) => warnings.extend(deleted_since(&previous, &chosen, &options.topics)),
            Err(error) => warnings.push(format!("cannot compare with the previous backup: {error}")),
        }
    }
    Ok((chosen, warnings))
}

/// Describes the records that were deleted between two backups, and so may have existed at the chosen time.
fn deleted_since(previous: &Backup<'_>, chosen: &Backup<'_>, wanted: &[String]) -> Vec<String> {
    let topics = previous.topics.iter().filter(|(name, _)| wanted.is_empty() || wanted.contains(name));
    topics
        .filter_map(|(name, topic)| {
            let later = chosen.topics.get(name).or_else(|| chosen.topics.get(&chosen.find(name)?));
            let mut records = 0_u64;
            for (id, row, content) in topic.segments() {
                let oldest = later.and_then(|later| later.export.segments_of(id.range).next());
                let Offset(end) = oldest.map_or(content.end, |(_, oldest)| oldest.start.min(content.end));
                records = records.saturating_add(end.saturating_sub(row.start.0));
            }
            (records > 0).then(|| {
                format!(
                    "{records} records of topic {name} are not in this backup; `--backup {}` has them",
                    previous.id
                )
            })
        })
        .collect()
}
