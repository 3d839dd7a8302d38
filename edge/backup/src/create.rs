//! Takes a backup: asks the cluster for a cut, copies the batches that the location lacks, and writes the manifest.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use archive::exports::{self, Content, Topic};
use archive::manifest::{self, Manifest, Origin, Outcome, Shard, Trashed};
use archive::restore::{Inventory, Reader};
use archive::upload::{self, Entry, Piece, Sizes, Writer};
use metadata::vnode::Segment;
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, SegmentId, WallTime};
use wire::Reason;
use wire::backup::{Request, Response};

use crate::catalog::{self, Backup, Summary};
use crate::cluster::{RETRY_TIMEOUT, retry};
use crate::repair::{self, Marks};
use crate::uploader::{UPLOAD_BYTES_MIN, Uploader};
use crate::{Cluster, Error, Location, Meter, Result, access, compaction, wall_time};

/// How long a partial backup waits for a segment. Many may have no reachable replica.
const OUTAGE_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a backup is cut again because compaction has replaced a segment before it was copied. A topic causes
/// that only once, unless the pause of its compaction fails.
const RECUTS_MAX: usize = 32;

/// Options of [`create`].
#[derive(Clone, Copy, Debug)]
pub struct CreateOptions {
    /// Writes nothing. The summary's `bytes` then counts only data that the location already has.
    pub dry_run: bool,
    /// Lists unreadable records in the manifest instead of failing with [`Error::Incomplete`].
    pub allow_gaps: bool,
}

/// The result of [`create`].
#[derive(Debug)]
pub struct Created {
    pub summary: Summary,
    /// Records that were new to the location.
    pub new_records: u64,
    /// The damaged objects whose content was written again.
    pub replaced: SortedSet<String>,
}

/// The location's pieces, by [`seed`] and opening time.
type Stored = SortedMap<(SegmentId, WallTime), Vec<Piece>>;

/// Backs up everything that was acknowledged before the call. During an outage, it backs up what is available, and
/// [`Summary::partial`] says so.
pub async fn create(
    cluster: &Cluster,
    location: &Location,
    options: CreateOptions,
    meter: &Meter,
) -> Result<Created> {
    let mut uploader =
        Uploader { location: location.clone(), cluster: cluster.client.cluster_id(), round: 1 };
    let mut stored = Stored::new();
    let mut marks = Marks::default();
    if !options.dry_run {
        location.create().await?;
    }
    // A dry run creates no directory.
    if !options.dry_run || location.name().starts_with("s3://") || manifest::list(location).await.is_ok() {
        catalog::check_format(location).await?;
        uploader.round = next_round(location).await?;
        (stored, marks) = Box::pin(inventory(&uploader)).await?;
    }
    let nonce = uploader.new_name().random;
    let now = wall_time(SystemTime::now());
    let mut manifest = Manifest::new(uploader.round, nonce, now, uploader.cluster, Origin::Create);
    manifest.users = access::users(cluster).await?;
    manifest.rules = access::rules(cluster).await?;
    manifest.settings = crate::settings::live(cluster).await?;
    manifest.quotas = crate::quotas::list(cluster).await?;
    let mut backup = Backup { manifest, topics: SortedMap::new(), store: location };
    Box::pin(take_cut(cluster, &mut backup)).await?;
    let mut copier = Copier { uploader: &uploader, meter, is_outage: !backup.summary().partial.is_empty() };
    let mut replaced = SortedSet::new();
    if !options.dry_run {
        replaced = Box::pin(copier.repair(cluster, &backup, &marks, &mut stored)).await?;
    }
    stored.values_mut().for_each(|pieces| pieces.retain(|piece| !marks.damaged.contains(&piece.remote)));
    let mut by_name = Vec::from_iter(backup.topics.values_mut());
    by_name.sort_unstable_by(|one, other| one.export.topic().1.name.cmp(&other.export.topic().1.name));
    let (jobs, mut new_records) = jobs_of(by_name, &stored);
    if options.dry_run {
        let mut summary = Summary { gaps: Vec::new(), open_gaps: Vec::new(), ..backup.summary() };
        summary.records += new_records;
        return Ok(Created { summary, new_records, replaced });
    }
    copier.copy_all(cluster, jobs, new_records).await?;
    let mut paused = SortedSet::new();
    for _ in 0..RECUTS_MAX {
        let overtaken = compaction::overtaken(cluster, &backup.topics).await?;
        if overtaken.is_empty() {
            break;
        }
        paused.extend(overtaken);
        for topic in backup.topics.values() {
            add_pieces(&mut stored, topic);
        }
        // Transactions and group positions tie the other topics to the same cut.
        let again = async {
            take_cut(cluster, &mut backup).await?;
            copier.is_outage = !backup.summary().partial.is_empty();
            let (jobs, records) = jobs_of(backup.topics.values_mut(), &stored);
            copier.copy_all(cluster, jobs, records).await.map(|()| records)
        };
        new_records += compaction::without_compaction(cluster, &paused, Box::pin(again)).await?;
    }
    let mut summary = backup.summary();
    if !summary.open_gaps.is_empty() && !options.allow_gaps && !copier.is_outage {
        return Err(Error::Incomplete(summary.open_gaps));
    }
    summary.id = Box::pin(finish(&uploader, backup)).await?.to_string();
    Ok(Created { summary, new_records, replaced })
}

/// Replaces the backup's topics by the current ones, without any pieces.
async fn take_cut(cluster: &Cluster, Backup { manifest, topics, .. }: &mut Backup<'_>) -> Result<()> {
    manifest.time = wall_time(SystemTime::now());
    // Before and after the topics, so that each finds its policy even if that is new or just being replaced.
    let mut policies = access::policies(cluster).await?;
    let listing = Box::pin(crate::topics::list(cluster)).await?;
    *topics = listing.topics;
    manifest.omitted = listing.omitted;
    manifest.cut_at = wall_time(SystemTime::now());
    policies.extend(access::policies(cluster).await?);
    manifest.policies = access::encode_policies(policies);
    // After the topics, so that each waiting dead record finds the dead-letter topic that it waits for.
    manifest.group_settings = crate::settings::of_groups(cluster).await?;
    manifest.omitted_trash.clear();
    if manifest.omitted.is_empty() {
        for topic in retry(async || cluster.client.trash(None).await).await?.topics {
            let trashed = Trashed { name: crate::text(&topic.name), at: WallTime(topic.deleted_at_ms) };
            manifest.omitted_trash.insert(topic.id, trashed);
        }
    }
    Ok(())
}

/// A manifest in a cluster's location would fence that cluster.
async fn next_round(location: &Location) -> Result<u64> {
    let round = catalog::rounds(location).await?.last().map_or(1, |last| last + 1);
    if catalog::is_owned(location).await? {
        let advice = "choose another location, or run `malachi tier backup`";
        return Err(Error::Location(format!("{} is a cluster's tiered storage; {advice}", location.name())));
    }
    Ok(round)
}

/// Writes the exports and the manifest, and returns its number.
async fn finish(uploader: &Uploader, Backup { mut manifest, topics, .. }: Backup<'_>) -> Result<u64> {
    let location = &uploader.location;
    let mut topics = Vec::from_iter(topics.into_values());
    for Topic { export, .. } in &mut topics {
        export.set_segments(export.segments().map(|(id, row)| (id, row.without_remote())).collect());
    }
    let exports = exports::write(location, uploader.new_name(), Sizes::default(), topics).await?;
    manifest.shards.push(Shard { vnode: None, exports, behind_since: None });
    loop {
        // Another backup may have finished meanwhile.
        manifest.round = next_round(location).await?;
        if manifest::create(location, &manifest).await? == Outcome::Confirmed {
            return repair::mirror(location, manifest.round).await.and(Ok(manifest.round));
        }
    }
}

/// The pieces of the cluster's backups since its last complete one, and the intact ones of unfinished backups.
async fn inventory(uploader: &Uploader) -> Result<(Stored, Marks)> {
    let location = &uploader.location;
    let mut stored = Stored::new();
    let mut finished = 0;
    let mut listed = None;
    for round in catalog::rounds(location).await?.into_iter().rev() {
        if catalog::manifest(location, round).await?.is_none_or(|it| it.cluster != uploader.cluster) {
            continue;
        }
        let backup = match Backup::load(location, round).await {
            Err(Error::Damaged(_)) => continue,
            backup => backup?,
        };
        backup.topics.values().for_each(|topic| add_pieces(&mut stored, topic));
        if listed.is_none() {
            (finished, listed) = (round, Some(Inventory::list(location, &backup.manifest).await?));
        }
        if backup.summary().partial.is_empty() {
            break;
        }
    }
    let mut marks = Marks::read(location).await?;
    let remotes = stored.values().flatten().map(|piece| piece.remote);
    marks.damaged.extend(remotes.filter(|remote| listed.as_ref().is_some_and(|listed| !listed.has(remote))));
    for Entry { piece, opened_at } in
        upload::discover(location, |name| name.round > finished && uploader.is_own(name)).await?
    {
        if upload::unless_damaged(upload::verify(location, &piece.remote).await.map(|()| true))? {
            stored.entry((piece.remote.seed, opened_at)).or_default().push(piece);
        }
    }
    Ok((stored, marks))
}

fn add_pieces(stored: &mut Stored, topic: &Topic) {
    for (_, row, content) in topic.segments() {
        for piece in content.pieces {
            let known = stored.entry((piece.remote.seed, row.opened_at)).or_default();
            if !known.contains(&piece) {
                known.push(piece);
            }
        }
    }
}

/// A segment's id at its upload. Folding changes the row's own.
fn seed(id: SegmentId, row: &Segment) -> SegmentId {
    row.remote.as_ref().map_or(id, |remote| remote.seed)
}

/// A segment with gaps to fill.
type IncompleteSegment<'a> = (SegmentId, &'a Segment, &'a mut Content);

/// Reuses the stored pieces. Returns the segments that are still incomplete, and the number of offsets they lack.
fn jobs_of<'a>(
    topics: impl IntoIterator<Item = &'a mut Topic>,
    stored: &Stored,
) -> (Vec<IncompleteSegment<'a>>, u64) {
    let mut jobs = Vec::new();
    let mut new_records = 0;
    for topic in topics {
        for ((id, row), content) in topic.export.segments().zip(topic.contents.values_mut()) {
            let mut pieces = stored.get(&(seed(id, row), row.opened_at)).cloned().unwrap_or_default();
            pieces.sort_by_key(|piece| (piece.offsets.start, std::cmp::Reverse(piece.offsets.end)));
            for piece in pieces {
                let next = content.pieces.last().map_or(row.start, |last| last.offsets.end);
                if piece.offsets.start >= next && piece.offsets.end <= content.end {
                    content.pieces.push(piece);
                }
            }
            let lacking: u64 = content.gaps(row.start).map(|gap| gap.end.since(gap.start)).sum();
            new_records += lacking;
            jobs.extend((lacking > 0).then_some((id, row, content)));
        }
    }
    (jobs, new_records)
}

struct Copier<'a> {
    uploader: &'a Uploader,
    meter: &'a Meter,
    /// Whether unreachable records are a gap instead of an error.
    is_outage: bool,
}

impl Copier<'_> {
    async fn copy_all(
        &self,
        cluster: &Cluster,
        mut jobs: Vec<IncompleteSegment<'_>>,
        records: u64,
    ) -> Result<()> {
        // Retention deletes the oldest segments first.
        jobs.sort_by_key(|(_, row, _)| row.opened_at);
        self.meter.begin("copying", records);
        cluster
            .share(jobs, async |cluster, jobs| {
                let mut writer = self.uploader.writer();
                for (id, row, content) in jobs {
                    for gap in Vec::from_iter(content.gaps(row.start)) {
                        content.pieces.extend(self.copy(cluster, &mut writer, id, row, gap).await?);
                    }
                    content.pieces.sort_by_key(|piece| piece.offsets.start);
                    self.uploader.flush(&mut writer, UPLOAD_BYTES_MIN).await?;
                }
                self.uploader.flush(&mut writer, 1).await
            })
            .await
    }

    /// Replaces the damaged pieces whose whole content is still available, and returns their paths.
    async fn repair(
        &self,
        cluster: &Cluster,
        backup: &Backup<'_>,
        marks: &Marks,
        stored: &mut Stored,
    ) -> Result<SortedSet<String>> {
        self.meter.begin("replacing damaged objects", 0);
        let location = &self.uploader.location;
        let mut replaced = SortedSet::new();
        for round in &marks.rounds {
            replaced.extend(repair::mirror(location, *round).await?);
        }
        for (id, row, content) in backup.topics.values().flat_map(Topic::segments) {
            let pieces = stored.get_mut(&(seed(id, row), row.opened_at)).into_iter().flatten();
            for old in pieces.filter(|it| marks.damaged.contains(&it.remote) && it.offsets.end <= content.end)
            {
                let mut writer = self.uploader.writer();
                let mut pieces = self.copy(cluster, &mut writer, id, row, old.offsets.clone()).await?;
                if let Some(new) = pieces.pop_if(|new| new.offsets == old.offsets) {
                    writer.finish().await?;
                    repair::mark(location, &[&old.remote, &new.remote].map(repair::name).join(".")).await?;
                    replaced.insert(upload::path(old.remote.upload, old.remote.index.part));
                    *old = new;
                }
            }
        }
        Ok(replaced)
    }

    /// Copies some offsets of a segment. Lost batches lie between the pieces.
    async fn copy(
        &self,
        cluster: &Cluster,
        writer: &mut Writer<'_, Location>,
        id: SegmentId,
        row: &Segment,
        offsets: Range<Offset>,
    ) -> Result<Vec<Piece>> {
        let uploaded = Content::of_row(row).pieces;
        let seed = seed(id, row);
        let mut remote = Reader::new(cluster, &uploaded, offsets.clone(), id);
        let mut pieces = Vec::new();
        let mut next = None;
        loop {
            let batches = if row.is_evicted() {
                remote.read().await?
            } else {
                self.fetch(cluster, id, next.unwrap_or(offsets.start)..offsets.end).await?
            };
            let start = batches.as_ref().map(|batches| batches[0].header.base_offset);
            if next.is_some() && start != next {
                pieces.push(writer.end().await?);
            }
            let Some((mut batches, start)) = batches.zip(start) else { return Ok(pieces) };
            if next != Some(start) {
                writer.begin(seed, row.opened_at, start);
            }
            next = batches.last().map(|last| last.header.end_offset());
            if seed != id {
                portable::reseed(&mut batches, Seed::of(id), Seed::of(seed));
            }
            self.meter.transfer(&batches).await;
            writer.push(batches).await?;
        }
    }

    /// The first batches within `rest` that the cluster can read.
    async fn fetch(
        &self,
        cluster: &Cluster,
        segment: SegmentId,
        mut rest: Range<Offset>,
    ) -> Result<Option<Vec<Batch>>> {
        let (read_timeout, gap_timeout) = if self.is_outage {
            (OUTAGE_READ_TIMEOUT, Duration::ZERO)
        } else {
            (RETRY_TIMEOUT, RETRY_TIMEOUT)
        };
        let is_gap = |error: &Error| error.is_gone() || self.is_outage && error.is(Reason::Unavailable);
        while !rest.is_empty() {
            match cluster.read(segment, rest.start, read_timeout).await {
                Ok(mut batches) => {
                    batches.retain(|batch| batch.header.end_offset() <= rest.end);
                    return if batches.is_empty() { Err(Error::bad_response()) } else { Ok(Some(batches)) };
                }
                Err(error) if !is_gap(&error) => return Err(error),
                Err(_) => {}
            }
            match cluster.step_within(gap_timeout, Request::GapEnd { segment, from: rest.start }).await {
                Ok(Response::GapEnd(end)) if end >= rest.start => rest.start = end,
                Ok(_) => return Err(Error::bad_response()),
                Err(error) if is_gap(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}
