//! Finds and loads the backups in a location, whether rounds or `backup create` wrote them.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use archive::exports::{Topic, Totals};
use archive::manifest::{self, Manifest, Origin};
use archive::object::{Listing, is_damage};
use archive::restore::Damage;
use archive::{Reply, Request, Store, StoreError, upload};
use serde::Serialize;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, SegmentId, TopicId, WallTime};

use crate::repair::Marks;
use crate::{Error, Location, Result};

/// The last millisecond of the year 9999.
const TIME_MAX: u64 = 253_402_300_799_999;

/// A location with some paths changed.
#[derive(Debug)]
pub(crate) enum View<'a> {
    Plain(&'a Location),
    /// The second copies of the manifests and exports that `backup create` writes.
    Copies(&'a Location),
}

#[derive(Debug)]
pub(crate) struct Backup<'a> {
    pub(crate) manifest: Manifest,
    /// Of those that share a name, all but one are trashed.
    pub(crate) topics: SortedMap<TopicId, Topic>,
    pub(crate) store: &'a Location,
}

/// The totals of a backup.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// The manifest's number.
    pub id: String,
    /// When the backup began, in RFC 3339.
    pub time: String,
    /// The id of the cluster that was backed up.
    pub cluster: String,
    pub topics: usize,
    pub users: usize,
    pub policies: usize,
    pub records: u64,
    /// Whether `records` also counts those that compaction has removed.
    pub compacted: bool,
    /// Size of the records, including those shared with other backups.
    pub bytes: u64,
    /// Describes the records that the backup lacks.
    pub gaps: Vec<String>,
    /// Those of `gaps` whose loss no operator had accepted in the cluster.
    #[serde(skip)]
    pub open_gaps: Vec<String>,
    /// Describes what an outage kept out of the backup. Empty unless the backup is partial.
    pub partial: Vec<String>,
    /// Describes the vnodes and topics that are consistent, but older than the backup.
    pub behind: Vec<String>,
}

/// The totals of the readable backups, oldest first, and what is wrong with the others. Checks no records.
pub async fn list(location: &Location) -> Result<(Vec<Summary>, Vec<String>)> {
    check_format(location).await?;
    let mut backups = Vec::new();
    let mut damaged = Vec::new();
    for id in rounds(location).await? {
        match Backup::load(location, id).await {
            // A sweep may have deleted it since the listing.
            Err(Error::Damaged(_)) if !rounds(location).await?.contains(&id) => {}
            Err(Error::Damaged(objects)) => damaged.extend(objects),
            backup => backups.push(backup?.summary()),
        }
    }
    Ok((backups, damaged))
}

/// The paths below `directory`, relative to it.
pub(crate) async fn names(location: &Location, directory: &'static str) -> Result<Vec<String>> {
    let mut listing = Listing::new(directory, None);
    let mut names = Vec::new();
    while let Some(page) = listing.next_page(location).await? {
        names.extend(page.iter().filter_map(|(path, _)| path.get(directory.len() + 1..)).map(str::to_owned));
    }
    Ok(names)
}

pub(crate) async fn rounds(location: &Location) -> Result<SortedSet<u64>> {
    let mut rounds = SortedSet::from_iter(manifest::list(location).await?);
    let copies =
        SortedSet::from_iter(names(location, "copies").await?.iter().filter_map(|it| manifest::parse(it)));
    // After a take-over, copies outlast the manifests that the sweep deletes.
    if copies.last() >= rounds.last() {
        rounds.extend(copies);
    }
    Ok(rounds)
}

/// `None` if no copy is intact.
pub(crate) async fn manifest(location: &Location, round: u64) -> Result<Option<Manifest>> {
    for view in View::both(location) {
        if let Some(found) = upload::unless_damaged(manifest::read(&view, round).await.map(Some))? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// The newest intact manifest.
pub(crate) async fn newest(location: &Location) -> Result<Option<Manifest>> {
    for round in rounds(location).await?.into_iter().rev() {
        if let Some(found) = manifest(location, round).await? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Whether a cluster uses the location for tiered storage.
pub(crate) async fn is_owned(location: &Location) -> Result<bool> {
    Ok(newest(location).await?.is_some_and(|newest| newest.origin != Origin::Create))
}

/// Refuses a location that this release cannot read.
pub(crate) async fn check_format(location: &Location) -> Result<()> {
    if manifest::is_too_old(location).await? {
        return Err(Error::Location(format!("the location {} {}", location.name(), types::TOO_OLD)));
    }
    Ok(())
}

/// The backup `wanted` and those before it, newest first. The default is the latest.
pub(crate) async fn up_to(location: &Location, wanted: Option<&str>) -> Result<Vec<u64>> {
    check_format(location).await?;
    let mut ids = Vec::from_iter(rounds(location).await?);
    if let Some(wanted) = wanted {
        while ids.pop_if(|id| id.to_string() != wanted.trim_start_matches('0')).is_some() {}
    }
    if ids.is_empty() {
        let wanted = wanted.unwrap_or("that was finished");
        return Err(Error::NotFound(format!("{} has no backup {wanted}", location.name())));
    }
    ids.reverse();
    Ok(ids)
}

impl<'a> View<'a> {
    pub(crate) fn both(location: &'a Location) -> [Self; 2] {
        [Self::Plain(location), Self::Copies(location)]
    }

    fn path(&self, path: &str) -> String {
        match self {
            Self::Plain(_) => path.to_owned(),
            Self::Copies(_) => format!("copies/{path}"),
        }
    }

    /// Reads a manifest and its exports.
    pub(crate) async fn read(&self, round: u64) -> Result<(Manifest, Vec<Topic>)> {
        let read = async {
            let manifest = manifest::read(self, round).await?;
            let topics = manifest.topics(self).await?;
            Ok::<_, StoreError>((manifest, topics.into_values().collect()))
        };
        let place = if matches!(self, Self::Copies(_)) { " in copies/" } else { "" };
        match Box::pin(read).await {
            Err(error) if is_damage(&error) => {
                Err(Error::Damaged(vec![format!("backup {round}: {error}{place}")]))
            }
            result => Ok(result?),
        }
    }
}

impl Store for View<'_> {
    async fn perform(&self, mut request: Request) -> archive::Result<Reply> {
        if let Request::Get { path, .. } | Request::Put { path, .. } | Request::Delete { path } = &mut request
        {
            *path = self.path(path);
        }
        let (Self::Plain(location) | Self::Copies(location)) = self;
        Box::pin(location.perform(request)).await
    }
}

impl<'a> Backup<'a> {
    pub(crate) async fn load(location: &'a Location, round: u64) -> Result<Self> {
        let [store, copies] = View::both(location);
        let (manifest, mut found) = match store.read(round).await {
            Err(error @ Error::Damaged(_)) => copies.read(round).await.map_err(|_| error)?,
            read => read?,
        };
        if manifest.shards.iter().all(|shard| shard.vnode.is_none()) {
            Marks::read(location).await?.redirect(&mut found);
        }
        Ok(Self { manifest, topics: by_id(found), store: location })
    }

    /// The topic with this name, or else the one that was trashed last.
    pub(crate) fn find(&self, name: &str) -> Option<&Topic> {
        let named = self.topics.values().filter(|topic| topic.export.topic().1.name.as_str() == name);
        named.max_by_key(|topic| topic.export.topic().1.trashed_at().unwrap_or(WallTime(u64::MAX)))
    }

    /// The topics with their names for reports, sorted by those.
    pub(crate) fn labeled(&self) -> Vec<(String, &Topic)> {
        let mut all =
            Vec::from_iter(self.topics.iter().map(|(id, topic)| (topic.export.topic().1.label(*id), topic)));
        all.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    pub(crate) fn summary(&self) -> Summary {
        let Manifest { time, cluster, users, policies, shards, omitted, .. } = &self.manifest;
        let mut gaps = Vec::new();
        let mut open_gaps = Vec::new();
        let mut partial = omitted.clone();
        let mut behind = Vec::from_iter(shards.iter().filter_map(|shard| {
            let vnode = shard.vnode?;
            let since = time_text(shard.behind_since?);
            Some(format!("vnode {vnode} was unavailable, so its topics are as of {since}"))
        }));
        for (name, topic) in &self.labeled() {
            let mut is_cut = false;
            for (id, row, content) in topic.segments() {
                for gap in content.gaps(row.start) {
                    let text = describe_gap(name, topic, id, &gap);
                    if !topic.export.is_loss_accepted(id.range, gap) {
                        open_gaps.push(text.clone());
                    }
                    gaps.push(text);
                }
                for piece in content.pieces.iter().filter(|piece| piece.remote.has_gaps) {
                    let text = format!("some of {}", describe_gap(name, topic, id, &piece.offsets));
                    open_gaps.push(text.clone());
                    gaps.push(text);
                }
                is_cut |= content.is_cut;
            }
            if topic.may_split_transactions {
                partial
                    .push(format!("topic {name} may have only part of a transaction, or lack its offsets"));
            }
            if topic.is_end_unconfirmed {
                partial.push(format!(
                    "topic {name} had an unavailable range, so it may lack its latest records or end with \
                     unacknowledged ones"
                ));
            } else if topic.is_behind {
                let since = time_text(self.manifest.time_of(topic.export.topic().0));
                behind.push(format!("topic {name} was behind, and may lack its records since {since}"));
            } else if is_cut {
                behind
                    .push(format!("topic {name} has tiering off, so only its uploaded records are included"));
            }
        }
        if self.manifest.held.is_some() {
            behind.push(
                "group positions are held back, so that none is ahead of a topic that is behind".to_owned(),
            );
        }
        let totals = self.topics.values().map(Topic::totals).fold(Totals::default(), Totals::plus);
        Summary {
            id: self.manifest.round.to_string(),
            time: time_text(*time),
            cluster: cluster.to_string(),
            topics: self.topics.len(),
            users: users.len(),
            policies: policies.len(),
            records: totals.records,
            compacted: totals.is_compacted,
            bytes: totals.bytes,
            gaps,
            open_gaps,
            partial,
            behind,
        }
    }

    pub(crate) fn describe(
        name: &str,
        topic: &Topic,
        Damage { segment, remote, parts, lost }: &Damage,
    ) -> String {
        let paths = Vec::from_iter(parts.iter().map(|part| upload::path(remote.upload, *part)));
        let lost = Vec::from_iter(lost.iter().map(|gap| describe_gap(name, topic, *segment, gap)));
        let lost = if lost.is_empty() { "no records".to_owned() } else { crate::join(&lost) };
        format!("{} is missing or corrupt (lost: {lost})", paths.join(", "))
    }
}

/// The old exports of an unavailable vnode can have a deleted topic whose name is in use again. It is left out.
fn by_id(mut found: Vec<Topic>) -> SortedMap<TopicId, Topic> {
    found.sort_by_key(|topic| !topic.is_behind);
    let mut names = SortedSet::new();
    let mut topics = SortedMap::new();
    for topic in found.into_iter().rev() {
        let (id, row) = topic.export.topic();
        if row.is_trashed() || names.insert(row.name.clone()) {
            topics.insert(id, topic);
        }
    }
    topics
}

fn describe_gap(name: &str, topic: &Topic, segment: SegmentId, gap: &Range<Offset>) -> String {
    let unit = types::Terms::of(topic.export.topic().1.is_fixed()).range;
    let range = segment.range.seq.0;
    let last = gap.end.0.saturating_sub(1);
    format!("topic {name}, {unit} {range}, offsets {} to {last}", gap.start.0)
}

pub(crate) fn time_text(time: WallTime) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time.0.min(TIME_MAX))).to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use metadata::vnode::{Command, CreateTopic, TrashStep, Vnode};

    use super::*;

    fn named_t(id: u128, is_trashed: bool) -> Topic {
        let topic = TopicId(id);
        let mut commands = vec![Command::CreateTopic(CreateTopic::new("t".into(), topic, 4))];
        if is_trashed {
            commands.push(Command::BeginDeletion { topic, purges: false });
            commands.push(Command::Trash { topic, step: TrashStep::Enter { undone: 0, at: WallTime(1) } });
        }
        let mut vnode = Vnode::default();
        for command in commands {
            _ = vnode.apply(vnode.applied().next(), &command.encode());
        }
        Topic::new(vnode.export(topic).unwrap(), SortedMap::new())
    }

    #[test]
    fn backup_keeps_trashed_namesakes_but_no_outdated_one() {
        let mut outdated = named_t(4, false);
        outdated.is_behind = true;
        let topics = by_id(vec![named_t(1, true), named_t(2, false), named_t(3, true), outdated]);
        assert!(topics.into_keys().eq([1, 2, 3].map(TopicId)));
    }
}
