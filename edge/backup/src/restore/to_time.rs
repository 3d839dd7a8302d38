//! Takes a backup back to a point in time: each topic is restored as it was then, or the restore says what is missing.
//!
//! The backup is from after that time, so it can lack what was deleted since. The last one before that time shows what.

use archive::common_cut::{self, Topics};
use archive::exports::Topic;
use archive::manifest::Manifest;
use archive::restore::transactions::{self, TimeCut};
use metadata::vnode::TransactionKey;
use storage::format::batch::Batch;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, TopicId, WallTime};

use super::RestoreOptions;
use crate::catalog::{self, Backup, time_text};
use crate::{Error, Meter, Result, join};

pub(super) struct Rewind<'a> {
    options: &'a RestoreOptions,
    time: WallTime,
    /// The last backup from before `time`, and its topics.
    before: Option<Manifest>,
    previous: Topics,
    /// The topics that are taken from that backup.
    fallbacks: SortedSet<TopicId>,
    /// Set if the topics with transactions are cut by time.
    transactions: Option<TimeCut>,
    missing: Vec<String>,
    warnings: Vec<String>,
}

impl<'a> Rewind<'a> {
    /// Gives each name to the topic that had it at `time`.
    pub(super) async fn begin(
        backup: &mut Backup<'_>,
        options: &'a RestoreOptions,
        time: WallTime,
    ) -> Result<Self> {
        let (before, previous) = last_before(backup, time).await?.unzip();
        let mut rewind = Self {
            options,
            time,
            before,
            previous: previous.unwrap_or_default(),
            fallbacks: SortedSet::new(),
            transactions: None,
            missing: Vec::new(),
            warnings: Vec::new(),
        };
        let mut namesakes = SortedMap::<String, SortedSet<TopicId>>::new();
        for (id, topic) in backup.topics.iter().chain(&rewind.previous) {
            namesakes.entry(topic.export.topic().1.name.to_string()).or_default().insert(*id);
        }
        for (id, trashed) in &backup.manifest.omitted_trash {
            namesakes.entry(trashed.name.clone()).or_default().insert(*id);
        }
        for (name, ids) in namesakes.iter().filter(|(name, _)| options.wants(name)) {
            rewind.choose_namesake(backup, name, ids);
        }
        rewind.check_consent()?;
        Ok(rewind)
    }

    /// Checks the selected topics, and moves their transactions and groups back. Returns warnings.
    pub(super) async fn finish(&mut self, backup: &mut Backup<'_>, meter: &Meter) -> Result<Vec<String>> {
        if backup.manifest.time > self.time {
            self.check_existence(backup);
            for (name, topic) in backup.labeled() {
                self.check_records(backup, &name, topic);
            }
            self.check_consent()?;
        } else {
            let text = "the backup began before the chosen time, and lacks the records in between";
            self.warnings.push(text.to_owned());
        }
        if !self.options.allow_partial_transactions {
            self.cut_transactions(backup, meter).await?;
            self.check_consent()?;
        }
        // Only then does the restore undo what a group has written elsewhere.
        if backup.topics.len() > 1 {
            self.move_groups_back(backup);
        }
        Ok([self.missing.clone(), self.warnings.clone()].concat())
    }

    /// The last append time to restore of `topic`.
    pub(super) fn until(&self, topic: &Topic) -> WallTime {
        match &self.transactions {
            _ if self.fallbacks.contains(&topic.export.topic().0) => WallTime(u64::MAX),
            Some(cut) if topic.export.has_transactions() => cut.until,
            _ => self.time,
        }
    }

    /// The transactions that commit where the cut leaves them open in `topic`.
    pub(super) fn commits(&self, topic: &Topic) -> Option<SortedSet<TransactionKey>> {
        let cut = self.transactions.as_ref()?;
        (!topic.export.topic().1.ledgers.is_empty()).then(|| cut.commits.clone())
    }

    fn check_consent(&self) -> Result<()> {
        if self.missing.is_empty() || self.options.allow_gaps {
            return Ok(());
        }
        Err(Error::NotAtTime(self.missing.clone()))
    }

    /// Says what the earlier backup has of a topic.
    fn alternative(&self, id: TopicId) -> String {
        let Some((before, topic)) = self.before.as_ref().zip(self.previous.get(&id)) else {
            return "no backup from before that time has it".to_owned();
        };
        let time = time_text(before.time_of(id));
        format!("`--backup {}` has {} of its records, as of {time}", before.round, topic.totals().records)
    }

    fn was_live_before(&self, id: TopicId) -> bool {
        self.previous.get(&id).is_some_and(|topic| !topic.export.topic().1.is_trashed())
    }

    /// Whether anything proves that the topic was created before the chosen time.
    fn has_existed(&self, topic: &Topic) -> bool {
        self.previous.contains_key(&topic.export.topic().0)
            || topic.export.segments().any(|(_, row)| row.opened_at <= self.time)
    }

    /// Of the topics that existed, the first to be deleted after the chosen time had the name then.
    fn choose_namesake(&mut self, backup: &mut Backup<'_>, name: &str, ids: &SortedSet<TopicId>) {
        let trash = &backup.manifest.omitted_trash;
        let deleted_at = |id: &TopicId| match backup.topics.get(id) {
            Some(topic) if !self.has_existed(topic) => None,
            Some(topic) => Some(topic.export.topic().1.trashed_at().unwrap_or(WallTime(u64::MAX))),
            None => trash.get(id).map(|trashed| trashed.at),
        };
        let dated = ids.iter().copied().filter(|id| deleted_at(id) > Some(self.time)).min_by_key(deleted_at);
        let is_purged = |id: &TopicId| {
            self.was_live_before(*id) && !backup.topics.contains_key(id) && !trash.contains_key(id)
        };
        // One that was in the trash before may have left it only after that time.
        let certain = dated.filter(|id| self.was_live_before(*id) || !self.previous.contains_key(id));
        let Some(id) = certain.or_else(|| ids.iter().copied().find(is_purged)).or(dated) else { return };
        if !backup.topics.contains_key(&id) {
            let round = backup.manifest.round;
            let advice = if trash.contains_key(&id) { ", unlike its cluster's trash" } else { "" };
            let alternative = self.alternative(id);
            self.missing.push(format!(
                "topic {name} was deleted, so backup {round} lacks it{advice} ({alternative})"
            ));
            let Some(earlier) = self.previous.get(&id) else { return };
            backup.topics.insert(id, earlier.clone());
            self.fallbacks.insert(id);
        }
        for other in ids {
            let Some(topic) = backup.topics.get_mut(other) else { continue };
            if *other == id {
                topic.export.set_trashed_at(None);
            } else if !topic.export.topic().1.is_trashed() {
                backup.topics.remove(other);
                self.warnings.push(format!("the topic that got the name {name} later is left out"));
            }
        }
    }

    /// A topic that was purged before its first backup leaves no trace but its empty successor.
    fn check_existence(&mut self, backup: &Backup<'_>) {
        let newer = backup.labeled().into_iter().filter(|(_, topic)| !self.has_existed(topic));
        let newer = Vec::from_iter(newer.map(|(name, _)| name));
        if newer.is_empty() {
            return;
        }
        let text = format!(
            "no backup has a record from before that time of these topics, which may have been created or \
             recreated later: {}",
            join(&newer)
        );
        let is_all_asked_for = !self.options.topics.is_empty() || newer.len() == backup.topics.len();
        if is_all_asked_for { self.missing.push(text) } else { self.warnings.push(text) }
    }

    fn check_records(&mut self, backup: &Backup<'_>, name: &str, topic: &Topic) {
        let manifest = &backup.manifest;
        let (id, row) = topic.export.topic();
        if self.fallbacks.contains(&id) || row.is_trashed() && self.options.topics.is_empty() {
            return;
        }
        let earlier = self.previous.get(&id);
        let alternative = self.alternative(id);
        if manifest.time_of(id) <= self.time {
            self.missing
                .push(format!("topic {name} is backed up only until {}", time_text(manifest.time_of(id))));
        }
        // A restore of everything only names the topics without backups, unless it has no others.
        let is_expected =
            !self.options.topics.is_empty() || backup.topics.keys().all(|id| manifest.untiered.contains(id));
        let is_cut = common_cut::cut_time(topic).is_some_and(|time| time <= self.time);
        if manifest.untiered.contains(&id) && is_expected && is_cut {
            self.missing.push(format!(
                "topic {name} had tiering off, so backup {} lacks records of it",
                manifest.round
            ));
        }
        let Removed { trimmed, expired } = Removed::between(earlier, topic);
        if trimmed > 0 {
            self.missing.push(format!(
                "{trimmed} records of topic {name} were deleted, possibly after that time ({alternative})"
            ));
        }
        if expired > 0 {
            let text = format!(
                "{expired} records of topic {name} expired, possibly after that time ({alternative})"
            );
            if self.options.allow_expiry { self.warnings.push(text) } else { self.missing.push(text) }
        }
        // Only records in sealed segments supersede others.
        let has_later = topic.export.segments().any(|(_, row)| row.sealed_at() > Some(self.time));
        if has_later && is_compacted_since(earlier, topic) {
            self.missing.push(format!(
                "topic {name} was compacted, and may lack the keys that were written again after that time \
                 ({alternative})"
            ));
        }
    }

    /// Offsets are known only as of each backup. If they do not match the time, the earlier backup has to do.
    async fn cut_transactions(&mut self, backup: &mut Backup<'_>, meter: &Meter) -> Result<()> {
        let linked = Vec::from_iter(backup.topics.values().filter(|topic| topic.export.has_transactions()));
        let ids = SortedSet::from_iter(linked.iter().map(|topic| topic.export.topic().0));
        if ids.is_disjoint(&self.fallbacks) {
            meter.begin("finding transactions", 0);
            let progress = async |batches: &[Batch]| meter.transfer(batches).await;
            let cut = Box::pin(transactions::cut_at(backup.store, &linked, self.time, &progress)).await?;
            if !cut.omits_commits || !linked.iter().any(|topic| topic.export.has_transactional_offsets()) {
                if cut.until < self.time {
                    self.warnings
                        .push(format!("the topics with transactions end at {}", time_text(cut.until)));
                }
                self.transactions = Some(cut);
                return Ok(());
            }
        }
        let names = Vec::from_iter(linked.iter().map(|topic| topic.export.topic().1.name.to_string()));
        let last = match &self.before {
            Some(before) => format!("is that of backup {}, from {}", before.round, time_text(before.time)),
            None => "has no records".to_owned(),
        };
        self.missing.push(format!(
            "no backup has the transactions of that time with their offsets. The last common cut of these topics \
             {last}: {}",
            names.join(", ")
        ));
        common_cut::hold_transactions(&mut backup.topics, &self.previous);
        self.fallbacks.extend(ids);
        Ok(())
    }

    /// A group that stayed where it is would skip the records whose output is not restored.
    fn move_groups_back(&mut self, backup: &mut Backup<'_>) {
        let since = if self.fallbacks.is_empty() { self.time.0.saturating_add(1) } else { 0 };
        let mut moved = SortedSet::new();
        for (id, topic) in backup.topics.iter_mut() {
            let groups = topic.export.plain_groups_since(WallTime(since));
            topic.export.move_groups_back(&groups, self.previous.get(id).map(|earlier| &earlier.export));
            moved.extend(groups.iter().map(|group| types::name::escape(group.as_bytes())));
        }
        if !moved.is_empty() {
            self.warnings.push(format!(
                "these groups resume where the last backup before that time has them, or else at the start: {}",
                join(&Vec::from_iter(moved))
            ));
        }
    }
}

/// The same cluster's last readable backup that was cut by `time`, which may be `backup` itself.
async fn last_before(backup: &Backup<'_>, time: WallTime) -> Result<Option<(Manifest, Topics)>> {
    let rounds = catalog::rounds(backup.store).await?;
    for round in rounds.into_iter().rev().filter(|round| *round <= backup.manifest.round) {
        let manifest = catalog::manifest(backup.store, round).await?;
        if manifest.is_some_and(|found| found.cut_at <= time && found.cluster == backup.manifest.cluster) {
            match Backup::load(backup.store, round).await {
                Ok(found) => return Ok(Some((found.manifest, found.topics))),
                Err(Error::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(None)
}

fn is_compacted_since(earlier: Option<&Topic>, later: &Topic) -> bool {
    let rewrites = |topic: &Topic| {
        let ranges = topic.export.ranges().map(|(id, range)| (id, range.compaction()));
        SortedMap::from_iter(ranges.map(|(id, state)| (id, state.revision.saturating_sub(state.folds))))
    };
    let before = earlier.map(rewrites).unwrap_or_default();
    rewrites(later).into_iter().any(|(range, count)| count > before.get(&range).copied().unwrap_or(0))
}

/// The offsets that have left the start of a topic's ranges.
#[derive(Default)]
struct Removed {
    trimmed: u64,
    expired: u64,
}

impl Removed {
    /// Without an `earlier` backup, it counts from the topic's creation.
    fn between(earlier: Option<&Topic>, later: &Topic) -> Self {
        let before = earlier.map(|topic| topic.export.clone().into_vnode());
        let after = later.export.clone().into_vnode();
        let mut removed = Self::default();
        for (id, range) in later.export.ranges() {
            let had = before.as_ref().map_or(Offset::ZERO, |state| state.start_of(id));
            removed.trimmed = removed.trimmed.saturating_add(range.start.0.saturating_sub(had.0));
            let expired = after.start_of(id).0.saturating_sub(had.max(range.start).0);
            removed.expired = removed.expired.saturating_add(expired);
        }
        for (id, row, content) in earlier.into_iter().flat_map(Topic::segments) {
            if after.range(id.range).is_none() {
                removed.expired = removed.expired.saturating_add(content.end.0.saturating_sub(row.start.0));
            }
        }
        removed
    }
}
