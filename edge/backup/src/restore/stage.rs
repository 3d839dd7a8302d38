//! Writes one segment to its new replicas, from wherever each of them ends.

use metadata::vnode::Segment;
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
        for chunk in self.content.chunks.iter().filter(|chunk| chunk.start < end.0) {
            let until = end.min(Offset(chunk.end));
            if replicas.iter().all(|(_, next)| *next >= until) {
                meter.skip(until.0 - chunk.start);
                continue;
            }
            meter.transfer(until.0 - chunk.start, chunk.bytes).await;
            let (frames, batches) = location.read(self.original, &self.content.dir, *chunk).await?;
            for (node, next) in &mut replicas {
                while *next < until {
                    let (done, rest) =
                        batches.split_at(batches.partition_point(|batch| batch.header.base_offset < *next));
                    let (from, mut len) = (done.iter().map(portable::len).sum::<usize>(), 0);
                    for batch in rest {
                        if batch.header.base_offset >= until || len + portable::len(batch) > bytes_max {
                            break;
                        }
                        len += portable::len(batch);
                    }
                    let append = Write::Append {
                        source: self.original.range.topic,
                        frames: frames.slice(from..from + len),
                    };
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
