//! Chooses the backup to restore when the operator names none.

use archive::exports::Topic;
use types::collections::SortedMap;
use types::{ControlPlaneId, Offset, RangeId};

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
    let first = ids[0];
    let mut candidates = ids.into_iter();
    if options.backup.is_some() {
        return Ok((Backup::load(location, first).await?, Vec::new()));
    }
    // A scheduled backup may have run against the new, empty cluster, or after a topic was deleted.
    let has_nothing = |backup: &Backup<'_>| match &options.topics[..] {
        [] => backup.manifest.cluster == target && backup.topics.is_empty(),
        wanted => wanted.iter().all(|name| backup.find(name).is_none()),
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
    if let (Some(_), Some(id)) = (options.until, candidates.next()) {
        match Backup::load(location, id).await {
            Ok(previous) => warnings.extend(deleted_since(&previous, &chosen, &options.topics)),
            Err(error) => warnings.push(format!("cannot compare with the previous backup: {error}")),
        }
    }
    Ok((chosen, warnings))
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

/// Describes the records that were deleted between two backups, and so may have existed at the chosen time.
fn deleted_since(previous: &Backup<'_>, chosen: &Backup<'_>, wanted: &[String]) -> Vec<String> {
    let named = Vec::from_iter(wanted.iter().filter_map(|name| Some(previous.find(name)?.export.topic().0)));
    let is_wanted = |topic: &Topic| wanted.is_empty() || named.contains(&topic.export.topic().0);
    let topics = previous.labeled().into_iter().filter(|(_, topic)| is_wanted(topic));
    topics
        .filter_map(|(name, topic)| {
            let (id, row) = topic.export.topic();
            // A name restores one topic, even if the backup has trashed namesakes.
            let later =
                if wanted.is_empty() { chosen.topics.get(&id) } else { chosen.find(row.name.as_str()) };
            let records = count_deleted(topic, later);
            (records > 0).then(|| {
                format!(
                    "{records} records of topic {name} are not in this backup; `--backup {}` has them",
                    previous.manifest.round
                )
            })
        })
        .collect()
}

/// A trimmed range may still have its segments, but a restore keeps its start.
fn count_deleted(earlier: &Topic, later: Option<&Topic>) -> u64 {
    let state = |topic: &Topic| topic.export.clone().into_vnode();
    let before = state(earlier);
    let after = later.map(state);
    let counts = earlier.segments().map(|(id, row, content)| {
        let after = after.as_ref().filter(|it| it.range(id.range).is_some());
        let end = after.map_or(content.end, |it| it.start_of(id.range).min(content.end));
        end.0.saturating_sub(before.start_of(id.range).max(row.start).0)
    });
    counts.fold(0, u64::saturating_add)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use archive::exports::Content;
    use metadata::machine::Version;
    use metadata::vnode::{Command, CreateTopic, RegisterSegment, Vnode};
    use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

    use super::{Topic, count_deleted};

    #[test]
    fn records_trimmed_between_backups_count_as_deleted() {
        let mut vnode = Vnode::new(Version::BUILD);
        let topic = TopicId(1);
        let seq = RangeSeq(0);
        let segment = SegmentId { range: RangeId { topic, seq }, seq: SegmentSeq(0) };
        let start = Offset::ZERO;
        let replicas = vec![NodeId(1)];
        let opened_at = WallTime(0);
        let commands = [
            Command::CreateTopic(CreateTopic::new("t".into(), topic, 4)),
            Command::RegisterSegment(RegisterSegment { segment, start, replicas, opened_at }),
            Command::TrimRanges { topic, starts: vec![(seq, Offset(7))] },
        ];
        let [_, whole, trimmed] = commands.map(|command| {
            _ = vnode.apply(vnode.applied().next(), &command.encode());
            Topic::new(vnode.export(topic).unwrap(), [(segment, Content::new(Offset(10), Vec::new()))].into())
        });
        assert_eq!(count_deleted(&whole, Some(&trimmed)), 7);
        assert_eq!(count_deleted(&trimmed, Some(&trimmed)), 0);
        assert_eq!(count_deleted(&trimmed, None), 3);
    }
}
