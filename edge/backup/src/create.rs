//! Takes a backup: fixes its ends, copies the batches that the location lacks, and writes the manifest.

use std::time::SystemTime;

use storage::format::batch::Seed;
use storage::format::portable;
use types::{Offset, SegmentId};
use wire::Reason;
use wire::backup::{Request, Response};

use crate::location::id_at;
use crate::manifest::{Chunk, Content, Manifest, Summary};
use crate::{Cluster, Error, Location, Meter, Result, access, cut};

/// A data object ends with the read that takes it to this size.
const CHUNK_BYTES: u64 = 4 * 1024 * 1024;

/// Options of [`create`].
#[derive(Clone, Copy, Debug)]
pub struct CreateOptions {
    /// Writes nothing. The summary's `bytes` then counts only data that the location already has.
    pub dry_run: bool,
    /// Lists unreadable records in the manifest instead of failing with [`Error::Incomplete`].
    pub allow_gaps: bool,
}

/// Backs up everything that was acknowledged before the call. Also returns the number of records that were new to the
/// location.
pub async fn create(
    cluster: &Cluster,
    location: &Location,
    options: CreateOptions,
    meter: &Meter,
) -> Result<(Summary, u64)> {
    let stored = location.chunks(&cluster.id()).await?;
    let mut manifest = Manifest {
        id: id_at(SystemTime::now()),
        cluster: cluster.id(),
        users: access::users(cluster).await?,
        topics: cut::topics(cluster).await?,
        // After the topics, so that each finds the policy that it is bound to.
        policies: access::policies(cluster).await?,
    };
    let (mut jobs, mut new_records) = (Vec::new(), 0);
    for topic in manifest.topics.values_mut() {
        for ((id, row), content) in topic.export.segments().zip(&mut topic.contents) {
            reuse(content, stored.get(&content.dir).map_or(&[], Vec::as_slice));
            if content.copied_end() < content.end {
                new_records += content.end - content.copied_end();
                jobs.push((row.opened_at, id, content));
            }
        }
    }
    if options.dry_run {
        return Ok((Summary { gaps: Vec::new(), ..manifest.summary() }, new_records));
    }
    // Retention deletes the oldest segments first.
    jobs.sort_by_key(|(opened_at, ..)| *opened_at);
    meter.begin("copying", new_records);
    cluster
        .for_each(jobs, async |cluster, (_, id, content)| {
            match copy(cluster, location, id, content, meter).await {
                Err(error) if error.is(Reason::NoSuchRange) || error.is(Reason::DataLoss) => Ok(()),
                result => result,
            }
        })
        .await?;
    let summary = manifest.summary();
    if !summary.gaps.is_empty() && !options.allow_gaps {
        return Err(Error::Incomplete(summary.gaps));
    }
    location.put_manifest(&manifest).await?;
    Ok((summary, new_records))
}

/// Takes over the objects of earlier backups, finished or not, as far as they are contiguous.
fn reuse(content: &mut Content, stored: &[Chunk]) {
    loop {
        let fitting =
            stored.iter().filter(|chunk| chunk.start == content.copied_end() && chunk.end <= content.end);
        let Some(longest) = fitting.max_by_key(|chunk| chunk.end) else { return };
        content.chunks.push(*longest);
    }
}

/// Copies the rest of a segment. After an error, `content` lists the objects that were written.
async fn copy(
    cluster: &Cluster,
    location: &Location,
    segment: SegmentId,
    content: &mut Content,
    meter: &Meter,
) -> Result<()> {
    while content.copied_end() < content.end {
        let mut chunk = Chunk { start: content.copied_end(), end: content.copied_end(), bytes: 0 };
        let mut parts = Vec::new();
        while chunk.end < content.end && chunk.bytes < CHUNK_BYTES {
            let from = Offset(chunk.end);
            let Response::Frames(frames) = cluster.step(Request::Read { segment, from }).await? else {
                return Err(Error::bad_response());
            };
            let mut batches = portable::decode(frames.clone(), Seed::of(segment)).unwrap_or_default();
            batches.retain(|batch| batch.header.end_offset().0 <= content.end);
            let last = batches.last().filter(|_| batches[0].header.base_offset == from);
            let len: usize = batches.iter().map(portable::len).sum();
            chunk.end = last.ok_or_else(Error::bad_response)?.header.end_offset().0;
            chunk.bytes += len as u64;
            parts.push(frames.slice(..len));
            meter.transfer(chunk.end - from.0, len as u64).await;
        }
        location.put(&chunk.path(&content.dir), parts.into_iter().collect()).await?;
        content.chunks.push(chunk);
    }
    Ok(())
}
