//! Chooses the backup to restore when the operator names none.

use archive::exports::Topic;
use types::collections::SortedMap;
use types::{ControlPlaneId, Offset, RangeId, WallTime};

use super::RestoreOptions;
use crate::catalog::{self, Backup};
use crate::{Error, Location, Result};

/// Returns the backup, and warnings about those that were passed over.
pub(super) async fn backup<'a>(
    location: &'a Location,
    target: ControlPlaneId,
    options: &RestoreOptions,
) -> Result<(Backup<'a>, Vec<String>)> {
    let mut ids = catalog::up_to(location, options.backup.as_deref()).await?;
    if let Some(time) = options.until.filter(|_| options.backup.is_none()) {
        let first = first_after(location, &ids, time, target, options).await?;
        ids.retain(|id| *id <= first);
    }
    let first = ids[0];
    let mut candidates = ids.into_iter();
    if options.backup.is_some() {
        return Ok((Backup::load(location, first).await?, Vec::new()));
    }
    // A scheduled backup may have run against the new, empty cluster, or after a topic was deleted.
    let has_nothing = |backup: &Backup<'_>| match (&options.topics[..], options.until) {
        ([], None) => backup.manifest.cluster == target && backup.topics.is_empty(),
        (wanted, None) => wanted.iter().all(|name| backup.find(name).is_none()),
        // An earlier backup would lack the records up to that time.
        (_, Some(_)) => false,
    };
    let mut warnings = Vec::new();
    let mut damaged = Vec::new();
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
        damaged.push(format!(
            "the earlier backup {} is readable, but lacks the records since then",
            chosen.manifest.round
        ));
        if !options.allow_gaps {
            return Err(Error::Damaged(damaged));
        }
        warnings = damaged;
    } else if chosen.manifest.round != first {
        warnings.push(format!(
            "using backup {}, because backup {first} has nothing to restore",
            chosen.manifest.round
        ));
    }
    Ok((chosen, warnings))
}

/// The oldest of `ids` that has the wanted topics up to `time`, or else the newest. They are in descending order.
async fn first_after(
    location: &Location,
    ids: &[u64],
    time: WallTime,
    target: ControlPlaneId,
    options: &RestoreOptions,
) -> Result<u64> {
    let mut first = ids[0];
    let mut is_of_empty_target = false;
    for &id in ids {
        let Some(manifest) = catalog::manifest(location, id).await? else { continue };
        let is_later = manifest.time > time;
        let lags = manifest.lags.values().any(|lag| lag.complete_until <= time && options.wants(&lag.name));
        let is_of_target = manifest.cluster == target;
        if id == first || is_later && !lags || is_of_empty_target && !is_of_target {
            first = id;
            is_of_empty_target = is_of_target && manifest.totals().topics == 0;
        }
        if !is_later && !is_of_empty_target {
            break;
        }
    }
    Ok(first)
}

/// Describes the records that the backup has beyond its common cut, and adds them if the operator wants them.
pub(super) async fn beyond_common_cut(
    backup: &mut Backup<'_>,
    options: &RestoreOptions,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if backup.manifest.held.is_none() {
        return Ok(warnings);
    }
    for (id, mut copied) in backup.manifest.copied_topics(backup.store).await? {
        let name = copied.export.topic().1.name.to_string();
        let Some(held) = backup.topics.get_mut(&id).filter(|_| options.wants(&name)) else { continue };
        if ends(&copied) == ends(held) {
            continue;
        }
        if options.allow_partial_transactions {
            copied.export.use_positions_of(held.export.clone());
            *held = copied;
            warnings.push(format!("topic {name} may have parts of transactions, without their offsets"));
        } else {
            warnings.push(format!(
                "topic {name} ends at the last cut that all topics with transactions share; \
                 `--allow-partial-transactions` restores its newer records too"
            ));
        }
    }
    Ok(warnings)
}

fn ends(topic: &Topic) -> SortedMap<RangeId, Offset> {
    topic.segments().map(|(id, _, content)| (id.range, content.end)).collect()
}
