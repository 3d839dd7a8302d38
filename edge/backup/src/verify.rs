//! Reads a backup completely, to find its intact batches and where a point in time falls in each segment.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use storage::format::batch::Batch;
use storage::format::portable;
use types::{Offset, SegmentId, WallTime};

use crate::manifest::{Manifest, Summary, describe_gap};
use crate::{Error, Location, Meter, Result, WORKERS};

/// The result of [`scan`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Omits the segments without data objects.
    pub(crate) prefixes: BTreeMap<SegmentId, Prefix>,
    pub(crate) damaged: Vec<Damage>,
}

/// The intact batches of a segment up to a point in time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prefix {
    /// In order, with a gap between any two.
    pub(crate) runs: Vec<Run>,
    pub(crate) batch_bytes_max: usize,
    /// Where the first intact batch after that time starts, if there is one.
    pub(crate) cut: Option<Offset>,
}

/// Contiguous batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// Their size in a replica.
    pub(crate) bytes: u64,
    pub(crate) first_append: WallTime,
    pub(crate) last_append: WallTime,
}

/// A damaged object.
#[derive(Debug)]
pub(crate) struct Damage {
    path: String,
    problem: &'static str,
    /// Describes the records that are lost.
    pub(crate) gaps: Vec<String>,
}

/// Checks every byte of the backup `id`, by default the latest. [`Error::Damaged`] names the bad objects, which are
/// marked for the next backup to replace.
pub async fn verify(location: &Location, id: Option<&str>, meter: &Meter) -> Result<Summary> {
    let manifest = location.manifest(&location.choose(id, None).await?).await?;
    let damaged = scan(location, &manifest, WallTime(u64::MAX), meter).await?.damaged;
    let mut problems: Vec<_> = damaged.iter().map(Damage::describe).collect();
    for damage in &damaged {
        if let Err(error) = location.mark_damaged(&damage.path).await {
            problems.insert(
                0,
                format!("verify again with write access, or new backups will reuse these objects ({error})"),
            );
            break;
        }
    }
    if problems.is_empty() { Ok(manifest.summary()) } else { Err(Error::Damaged(problems)) }
}

/// Checks all objects, and measures each segment up to `until`, inclusive.
pub(crate) async fn scan(
    location: &Location,
    manifest: &Manifest,
    until: WallTime,
    meter: &Meter,
) -> Result<Scan> {
    meter.begin("verifying", manifest.summary().records);
    let mut scan = Scan::default();
    for (path, problem) in location.check_manifest(&manifest.id).await? {
        scan.damaged.push(Damage { path, problem, gaps: Vec::new() });
    }
    let segments =
        manifest.topics.iter().flat_map(|(name, topic)| topic.segments().map(move |it| (name, it)));
    let reads = segments.flat_map(|(name, (id, _, content))| {
        content.chunks.iter().map(move |chunk| async move {
            meter.transfer(chunk.end - chunk.start, chunk.bytes).await;
            (name, id, &content.dir, chunk, location.read(id, &content.dir, *chunk).await)
        })
    });
    let mut reads = stream::iter(reads).buffered(WORKERS);
    while let Some((name, id, dir, chunk, result)) = reads.next().await {
        let (batches, problem) = result?;
        if let Some(problem) = problem {
            let starts = [chunk.start].into_iter().chain(batches.iter().map(|it| it.header.end_offset().0));
            let ends = batches.iter().map(|it| it.header.base_offset.0).chain([chunk.end]);
            let gaps =
                starts.zip(ends).filter_map(|(start, end)| describe_gap(name, id, start..end)).collect();
            scan.damaged.push(Damage { path: chunk.path(dir), problem, gaps });
        }
        let prefix = scan.prefixes.entry(id).or_default();
        batches.iter().for_each(|batch| prefix.add(batch, until));
    }
    Ok(scan)
}

impl Prefix {
    fn add(&mut self, batch: &Batch, until: WallTime) {
        let header = batch.header;
        if self.cut.is_some() || header.append_time > until {
            self.cut.get_or_insert(header.base_offset);
            return;
        }
        let continued = self.runs.pop_if(|run| run.end == header.base_offset);
        let run = continued.unwrap_or(Run::empty(header.base_offset, header.append_time));
        let (end, bytes) = (header.end_offset(), run.bytes + header.frame_len());
        self.runs.push(Run { end, bytes, last_append: header.append_time, ..run });
        self.batch_bytes_max = self.batch_bytes_max.max(portable::len(batch));
    }
}

impl Run {
    pub(crate) fn empty(start: Offset, at: WallTime) -> Self {
        Self { start, end: start, bytes: 0, first_append: at, last_append: at }
    }
}

impl Damage {
    pub(crate) fn describe(&self) -> String {
        let lost = if self.gaps.is_empty() { "no records".to_owned() } else { crate::join(&self.gaps) };
        format!("{} {} (lost: {lost})", self.path, self.problem)
    }
}
