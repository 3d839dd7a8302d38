//! Writes one segment to its new replicas, from wherever each of them ends.

use metadata::vnode::Segment;
use storage::format::batch::Seed;
use storage::format::portable;
use types::{NodeId, Offset, SegmentId};
use wire::backup::{Request, Response, Write};

use crate::manifest::Content;
use crate::{Cluster, Error, Location, Meter, Result};

pub(super) struct Job<'a> {
    pub(super) original: SegmentId,
    pub(super) segment: SegmentId,
    /// Sealed, with the new replicas.
    pub(super) row: &'a Segment,
    pub(super) content: &'a Content,
}

impl Job<'_> {
    /// `bytes_max` limits the frames of one request.
    pub(super) async fn run(
        &self,
        cluster: &Cluster,
        location: &Location,
        bytes_max: usize,
        meter: &Meter,
    ) -> Result<()> {
        let (end, at) = self.row.end().zip(self.row.sealed_at()).expect("planned segments are sealed");
        let mut replicas = Vec::new();
        for &node in &self.row.replicas {
            replicas.push((node, self.write(cluster, node, Write::Open { base: self.row.start }).await?));
        }
        let seed = Seed::of(self.segment);
        for chunk in &self.content.chunks {
            let (from, until) = (self.row.start.max(Offset(chunk.start)), end.min(Offset(chunk.end)));
            if from >= until || replicas.iter().all(|(_, next)| *next >= until) {
                meter.skip(until.0.saturating_sub(from.0));
                continue;
            }
            let records = until.since(from);
            meter.transfer(records, chunk.bytes).await;
            let (mut batches, _) = location.read(self.original, &self.content.dir, *chunk).await?;
            batches.retain(|batch| (from..until).contains(&batch.header.base_offset));
            if batches.iter().map(|batch| u64::from(batch.header.record_count)).sum::<u64>() != records {
                let path = chunk.path(&self.content.dir);
                return Err(Error::Damaged(vec![format!("{path} changed during the restore")]));
            }
            // The broker can change only the topic id, and a gap also changes segment numbers.
            portable::reseed(&mut batches, Seed::of(self.original), seed);
            for (node, next) in &mut replicas {
                while *next < until {
                    let rest = &batches[batches.partition_point(|batch| batch.header.base_offset < *next)..];
                    let mut len = 0;
                    let fitting = rest.iter().take_while(|batch| {
                        len += portable::len(batch);
                        len <= bytes_max
                    });
                    let frames = portable::encode(&rest[..fitting.count()], seed);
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
        for &node in &self.row.replicas {
            if Some(self.write(cluster, node, Write::Open { base: self.row.start }).await?) != self.row.end()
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
