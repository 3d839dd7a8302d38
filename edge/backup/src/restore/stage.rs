//! Writes one segment to its new replicas, from wherever each of them ends.

use archive::restore::{Reader, Row};
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use types::{NodeId, Offset, SegmentId};
use wire::backup::{Request, Response, Write};

use crate::{Cluster, Error, Location, Meter, Result};

pub(super) struct StagedSegment<'a> {
    pub(super) segment: SegmentId,
    /// With the new replicas.
    pub(super) row: &'a Row,
}

/// Reads the batches that the plan found at `next`, and advances it.
pub(super) async fn read(
    reader: &mut Reader<'_, Location>,
    row: &Row,
    next: &mut Offset,
    meter: &Meter,
) -> Result<Vec<Batch>> {
    let Some(batches) = reader.read().await?.filter(|batches| batches[0].header.base_offset == *next) else {
        return Err(Error::Damaged(vec![format!(
            "segment {} changed or expired during the restore",
            row.id
        )]));
    };
    *next = batches[batches.len() - 1].header.end_offset();
    meter.transfer(&batches).await;
    Ok(batches)
}

impl StagedSegment<'_> {
    /// `bytes_max` limits the frames of one request, unless a single one is larger.
    pub(super) async fn run(
        &self,
        cluster: &Cluster,
        source: &Location,
        bytes_max: usize,
        meter: &Meter,
    ) -> Result<()> {
        let base = self.row.segment.start;
        let end = self.row.end();
        let at = self.row.segment.sealed_at().expect("planned segments are sealed");
        let mut replicas = Vec::new();
        for &node in &self.row.segment.replicas {
            replicas.push((node, self.write(cluster, node, Write::Open { base }).await?));
        }
        let seed = Seed::of(self.segment);
        let mut until = replicas.iter().map(|(_, next)| *next).fold(end, Offset::min);
        meter.skip(until.0.saturating_sub(base.0));
        let mut reader = self.row.reader(source, until, self.segment.range.topic);
        while until < end {
            let batches = read(&mut reader, self.row, &mut until, meter).await?;
            for (node, next) in &mut replicas {
                while *next < until {
                    let rest = &batches[batches.partition_point(|batch| batch.header.base_offset < *next)..];
                    let mut len = 0;
                    let fitting = rest.iter().take_while(|batch| {
                        len += portable::len(batch);
                        len <= bytes_max
                    });
                    let count = fitting.count().max(1).min(rest.len());
                    let frames = portable::encode(&rest[..count], seed);
                    let append = Write::Append { source: self.segment.range.topic, frames };
                    let reached = self.write(cluster, *node, append).await?;
                    *next = Some(reached)
                        .filter(|reached| *reached > *next)
                        .ok_or_else(|| self.changed(*node))?;
                }
            }
        }
        for (node, _) in replicas {
            if self.write(cluster, node, Write::Seal { end, at }).await? != end {
                return Err(self.changed(node));
            }
        }
        Ok(())
    }

    /// Checks that the replicas are still complete. Hours may have passed, and nothing repairs them yet.
    pub(super) async fn confirm(&self, cluster: &Cluster) -> Result<()> {
        for &node in &self.row.segment.replicas {
            if self.write(cluster, node, Write::Open { base: self.row.segment.start }).await?
                != self.row.end()
            {
                return Err(self.changed(node));
            }
        }
        Ok(())
    }

    async fn write(&self, cluster: &Cluster, node: NodeId, write: Write) -> Result<Offset> {
        match cluster.step(Request::Stage { segment: self.segment, node, write }).await? {
            Response::End(end) => Ok(end),
            _ => Err(Error::bad_response()),
        }
    }

    fn changed(&self, node: NodeId) -> Error {
        Error::Target(format!("the replica of {} on node {node} changed during the restore", self.segment))
    }
}
