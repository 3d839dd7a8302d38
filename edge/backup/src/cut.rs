//! Decides where a backup ends, without pausing producers.
//!
//! An export lists every segment with a record that was acknowledged before it. A segment that is active in it
//! has no successor or descendant with records, so any committed end of it leaves each key with a prefix of its
//! history.
//!
//! All group positions are read before any end. A program that consumes one topic, produces to another and then
//! commits therefore finds its output in the backup for every input that it has committed.

use std::collections::BTreeMap;

use metadata::vnode::{Export, Segment};
use types::cursor::Cursor;
use types::{Offset, SegmentId};
use wire::Reason;

use crate::cluster::{Cluster, retry};
use crate::manifest::{Content, Topic};
use crate::{Error, Result};

/// Returns every topic with the ends of its segments, and no chunks yet.
pub(crate) async fn topics(cluster: &Cluster) -> Result<BTreeMap<String, Topic>> {
    let mut earlier = Vec::new();
    for name in cluster.topics().await? {
        earlier.extend(cluster.export(&name).await?.map(|export| (name, export)));
    }
    let mut topics = BTreeMap::new();
    for (name, positions) in earlier {
        if let Some(mut topic) = retry(async || topic(cluster, &name).await).await? {
            topic.export.use_positions_of(positions);
            topics.insert(name, topic);
        }
    }
    Ok(topics)
}

/// Returns `None` if the topic was deleted, and a temporary error while a split or a failover hides an end.
async fn topic(cluster: &Cluster, name: &str) -> Result<Option<Topic>> {
    let Some(export) = cluster.export(name).await? else { return Ok(None) };
    let has_active = export.segments().any(|(_, row)| row.is_active());
    let ends = if has_active { committed_ends(cluster, name).await? } else { BTreeMap::new() };
    let cluster_id = cluster.id();
    let content = |(id, row): (SegmentId, &Segment)| {
        let end = row.end().or_else(|| ends.get(&id).copied())?;
        // A node that is started from an old copy of its directories reuses segment numbers.
        let dir = format!("data/{cluster_id}/{id}-{}", row.opened_at.0);
        Some(Content { dir, start: row.start.0, end: end.0, chunks: Vec::new() })
    };
    let contents = export.segments().map(content).collect::<Option<_>>();
    Ok(Some(Topic { export, contents: contents.ok_or(client::Error::Refused(Reason::Unavailable))? }))
}

/// The committed ends of the segments that existed before this call.
async fn committed_ends(cluster: &Cluster, name: &str) -> Result<BTreeMap<SegmentId, Offset>> {
    let cursor = match cluster.client.seek_time(name, u64::MAX).await {
        Err(client::Error::Refused(Reason::NoSuchTopic)) => return Ok(BTreeMap::new()),
        cursor => Cursor::decode(&cursor?).map_err(|_| Error::bad_response())?,
    };
    let leaves: BTreeMap<_, _> = cursor.positions.iter().map(|at| (at.range, at.next)).collect();
    // A range's end lies in a segment only if that is still active afterwards.
    let later = cluster.export(name).await?;
    let end = |(id, row): (SegmentId, &Segment)| {
        let committed = leaves.get(&id.range.seq).copied().filter(|end| *end >= row.start);
        Some((id, row.end().or(committed)?))
    };
    Ok(later.iter().flat_map(Export::segments).filter_map(end).collect())
}
