//! Takes a backup: fixes its ends, copies the batches that the location lacks, and writes the manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use storage::format::portable;
use types::{Offset, SegmentId, WallTime};
use wire::Reason;
use wire::backup::{Request, Response};

use crate::cluster::RETRY_TIMEOUT;
use crate::location::id_at;
use crate::manifest::{Chunk, Content, Manifest, Summary, Topic};
use crate::{Cluster, Error, Location, Meter, Result, access, cut};

/// A data object ends with the read that takes it to this size.
const CHUNK_BYTES: u64 = 4 * 1024 * 1024;
/// How long a partial backup waits for a segment. Many may have no reachable replica.
const OUTAGE_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a topic is cut again because compaction has replaced a segment before it was copied. Once is enough
/// unless the pause of compaction fails.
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
    /// The damaged objects that were written again.
    pub replaced: Vec<String>,
}

/// Backs up everything that was acknowledged before the call. During an outage, it backs up what is available, and
/// [`Summary::partial`] says so.
pub async fn create(
    cluster: &Cluster,
    location: &Location,
    options: CreateOptions,
    meter: &Meter,
) -> Result<Created> {
    let (mut stored, damaged) = location.inventory(&cluster.id()).await?;
    let (id, users) = (id_at(SystemTime::now()), access::users(cluster).await?);
    // Before and after the topics, so that each finds its policy even if that is new or just being replaced.
    let mut policies = access::policies(cluster).await?;
    let (topics, omitted) = cut::topics(cluster).await?;
    policies.extend(access::policies(cluster).await?);
    let mut manifest = Manifest { id, cluster: cluster.id(), users, policies, topics, omitted };
    let copier = Copier { location, meter, is_outage: !manifest.partial().is_empty() };
    let replaced =
        if options.dry_run { Vec::new() } else { copier.repair(cluster, &manifest, damaged).await? };
    for (dir, chunk) in replaced.iter().filter_map(|path| Chunk::parse(path)) {
        stored.entry(dir.to_owned()).or_default().push(chunk);
    }
    let (jobs, mut new_records) = jobs_of(manifest.topics.values_mut(), &stored);
    if options.dry_run {
        let mut summary = Summary { gaps: Vec::new(), ..manifest.summary() };
        summary.records += new_records;
        return Ok(Created { summary, new_records, replaced });
    }
    copier.copy_all(cluster, jobs, new_records).await?;
    for (name, topic) in &mut manifest.topics {
        for _ in 0..RECUTS_MAX {
            let Some(later) = cut::after_compaction(cluster, name, topic, copier.is_outage).await? else {
                break;
            };
            for content in std::mem::replace(topic, later).contents {
                stored.entry(content.dir).or_default().extend(content.chunks);
            }
            let export = topic.export.clone();
            let (jobs, records) = jobs_of([&mut *topic], &stored);
            cut::without_compaction(cluster, &export, copier.copy_all(cluster, jobs, records)).await?;
            new_records += records;
        }
    }
    let summary = manifest.summary();
    if !summary.gaps.is_empty() && !options.allow_gaps && !copier.is_outage {
        return Err(Error::Incomplete(summary.gaps));
    }
    location.put_manifest(&manifest).await?;
    Ok(Created { summary, new_records, replaced })
}

/// A segment to copy, with its opening time and the objects that the location has of it.
type Job<'a> = (WallTime, SegmentId, &'a mut Content, &'a [Chunk]);

/// The segments that the location does not have in full, and the number of offsets that it lacks.
fn jobs_of<'a>(
    topics: impl IntoIterator<Item = &'a mut Topic>,
    stored: &'a BTreeMap<String, Vec<Chunk>>,
) -> (Vec<Job<'a>>, u64) {
    let (mut jobs, mut new_records) = (Vec::new(), 0);
    for topic in topics {
        for ((id, row), content) in topic.export.segments().zip(&mut topic.contents) {
            let stored = stored.get(&content.dir).map_or(&[][..], Vec::as_slice);
            if reuse(content, content.start, stored) < content.end {
                new_records += content.end - content.copied_end();
                jobs.push((row.opened_at, id, content, stored));
            }
        }
    }
    (jobs, new_records)
}

/// Takes over the objects of earlier backups, finished or not, as far as they are contiguous from `next`.
/// Returns their end.
fn reuse(content: &mut Content, mut next: u64, stored: &[Chunk]) -> u64 {
    loop {
        let fitting = stored.iter().filter(|chunk| chunk.start == next && chunk.end <= content.end);
        let Some(longest) = fitting.max_by_key(|chunk| chunk.end) else { return next };
        content.chunks.push(*longest);
        next = longest.end;
    }
}

struct Copier<'a> {
    location: &'a Location,
    meter: &'a Meter,
    /// Whether unreachable records are a gap instead of an error.
    is_outage: bool,
}

impl Copier<'_> {
    async fn copy_all(&self, cluster: &Cluster, mut jobs: Vec<Job<'_>>, records: u64) -> Result<()> {
        // Retention deletes the oldest segments first.
        jobs.sort_by_key(|(opened_at, ..)| *opened_at);
        self.meter.begin("copying", records);
        cluster
            .for_each(jobs, async |cluster, (_, id, content, stored)| {
                self.copy(cluster, id, content, stored).await
            })
            .await
    }

    /// Replaces the `damaged` objects whose whole content is still available, and returns their paths.
    async fn repair(
        &self,
        cluster: &Cluster,
        manifest: &Manifest,
        damaged: BTreeSet<String>,
    ) -> Result<Vec<String>> {
        self.meter.begin("replacing damaged objects", 0);
        let segments = manifest.topics.values().flat_map(|topic| topic.segments());
        let by_dir: BTreeMap<_, _> = segments.map(|(id, _, it)| (it.dir.as_str(), (id, it.end))).collect();
        let mut replaced = Vec::new();
        for path in damaged {
            let parts = if let Some((dir, chunk)) = Chunk::parse(&path)
                && let Some((segment, _)) = by_dir.get(dir).filter(|(_, end)| chunk.end <= *end)
            {
                let (found, parts) = self.fetch(cluster, *segment, chunk).await?;
                (found.path(dir) == path).then_some(parts)
            } else {
                self.location.other_copy(&path).await?.map(|bytes| vec![bytes])
            };
            if let Some(parts) = parts {
                self.location.replace(&path, parts.into_iter().collect()).await?;
                replaced.push(path);
            }
        }
        Ok(replaced)
    }

    /// Copies the rest of a segment, except for its lost batches.
    async fn copy(
        &self,
        cluster: &Cluster,
        segment: SegmentId,
        content: &mut Content,
        stored: &[Chunk],
    ) -> Result<()> {
        let mut next = content.copied_end();
        while next < content.end {
            let limit = Chunk { start: next, end: content.end, bytes: CHUNK_BYTES };
            let (chunk, parts) = self.fetch(cluster, segment, limit).await?;
            if parts.is_empty() {
                // An earlier backup may have what the cluster has lost since.
                let kept = stored.iter().map(|chunk| chunk.start).filter(|start| *start > next);
                next = kept.fold(self.gap_end(cluster, segment, limit).await?, u64::min);
            } else {
                self.location.put(&chunk.path(&content.dir), parts.into_iter().collect()).await?;
                content.chunks.push(chunk);
                next = chunk.end;
            }
            next = reuse(content, next, stored);
        }
        Ok(())
    }

    /// Where the cluster can read `rest` again, or else its end.
    async fn gap_end(&self, cluster: &Cluster, segment: SegmentId, rest: Chunk) -> Result<u64> {
        if cluster.is_previous_release() {
            return Ok(rest.end);
        }
        let timeout = if self.is_outage { Duration::ZERO } else { RETRY_TIMEOUT };
        match cluster.step_within(timeout, Request::GapEnd { segment, from: Offset(rest.start) }).await {
            Ok(Response::GapEnd(end)) if end.0 >= rest.start => Ok(end.0),
            Ok(_) => Err(Error::bad_response()),
            Err(error) if error.is_gone() || self.is_outage && error.is(Reason::Unavailable) => Ok(rest.end),
            Err(error) => Err(error),
        }
    }

    /// Reads frames from the start of `limit` until they reach its end, its size or a gap.
    async fn fetch(
        &self,
        cluster: &Cluster,
        segment: SegmentId,
        limit: Chunk,
    ) -> Result<(Chunk, Vec<Bytes>)> {
        let timeout = if self.is_outage { OUTAGE_READ_TIMEOUT } else { RETRY_TIMEOUT };
        let (mut chunk, mut parts) = (Chunk { end: limit.start, bytes: 0, ..limit }, Vec::new());
        while chunk.end < limit.end && chunk.bytes < limit.bytes {
            let from = chunk.end;
            let (frames, mut batches) = match cluster.read(segment, Offset(from), timeout).await {
                Err(error) if error.is_gone() || self.is_outage && error.is(Reason::Unavailable) => break,
                read => read?,
            };
            batches.retain(|batch| batch.header.end_offset().0 <= limit.end);
            let len: usize = batches.iter().map(portable::len).sum();
            chunk.end = batches.last().ok_or_else(Error::bad_response)?.header.end_offset().0;
            chunk.bytes += len as u64;
            parts.push(frames.slice(..len));
            self.meter.transfer(chunk.end - from, len as u64).await;
        }
        Ok((chunk, parts))
    }
}
