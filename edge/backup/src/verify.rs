//! Reads a backup completely, to check it and to find where a point in time falls in each segment.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use storage::format::portable;
use types::{SegmentId, WallTime};

use crate::manifest::{Manifest, Summary};
use crate::{Error, Location, Meter, Result, WORKERS};

/// The batches of a segment up to a point in time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Prefix {
    pub(crate) records: u64,
    /// Their size in a replica.
    pub(crate) bytes: u64,
    pub(crate) batch_bytes_max: usize,
    pub(crate) last_append: WallTime,
    /// Whether the segment has later batches.
    pub(crate) is_cut: bool,
}

/// Checks every byte of the backup `id`, by default the latest. [`Error::Damaged`] names the bad objects.
pub async fn verify(location: &Location, id: Option<&str>, meter: &Meter) -> Result<Summary> {
    let manifest = location.choose(id, None).await?;
    scan(location, &manifest, WallTime(u64::MAX), meter).await?;
    Ok(manifest.summary())
}

/// Checks all data objects, and measures each segment up to `until`, inclusive. Empty segments are omitted.
pub(crate) async fn scan(
    location: &Location,
    manifest: &Manifest,
    until: WallTime,
    meter: &Meter,
) -> Result<BTreeMap<SegmentId, Prefix>> {
    meter.begin("verifying", manifest.summary().records);
    let segments = manifest.topics.values().flat_map(|topic| topic.segments());
    let reads = segments.flat_map(|(id, _, content)| {
        content.chunks.iter().map(move |chunk| async move {
            meter.transfer(chunk.end - chunk.start, chunk.bytes).await;
            (id, location.read(id, &content.dir, *chunk).await)
        })
    });
    let mut reads = stream::iter(reads).buffered(WORKERS);
    let (mut prefixes, mut problems) = (BTreeMap::<_, Prefix>::new(), Vec::new());
    while let Some((id, result)) = reads.next().await {
        if let Err(Error::Damaged(found)) = result {
            problems.extend(found);
            continue;
        }
        let prefix = prefixes.entry(id).or_default();
        for batch in result?.1 {
            prefix.is_cut |= batch.header.append_time > until;
            if !prefix.is_cut {
                prefix.records += u64::from(batch.header.record_count);
                prefix.bytes += batch.header.frame_len();
                prefix.batch_bytes_max = prefix.batch_bytes_max.max(portable::len(&batch));
                prefix.last_append = batch.header.append_time;
            }
        }
    }
    if problems.is_empty() { Ok(prefixes) } else { Err(Error::Damaged(problems)) }
}
