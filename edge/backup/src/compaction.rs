//! Keeps compaction from replacing a backup's segments before they are copied.

use archive::common_cut::Topics;
use futures_util::future::select;
use tokio::time::sleep;
use types::RangeId;
use types::collections::SortedSet;
use wire::backup::Request;

use crate::{Cluster, Result};

/// A range of each topic in which compaction or folding has replaced a segment that the backup lacks. The backup
/// then needs a later cut: the records that supersede the replacement's missing ones may lie beyond the old one.
pub(crate) async fn overtaken(cluster: &Cluster, topics: &Topics) -> Result<Vec<RangeId>> {
    let mut ranges = Vec::new();
    for topic in topics.values() {
        let lacking = topic.segments().filter(|(_, row, content)| content.gaps(row.start).next().is_some());
        let lacking: Vec<_> = lacking.map(|(id, row, _)| (id, row.start)).collect();
        if !lacking.is_empty()
            && let Some(current) = cluster.export(topic.export.topic().1.name.as_str()).await?
            && lacking.iter().any(|(id, start)| current.is_replaced(*id, *start))
        {
            ranges.extend(current.segments().last().map(|(id, _)| id.range));
        }
    }
    Ok(ranges)
}

/// A failure costs at most another cut.
async fn pause_compaction(cluster: &Cluster, ranges: &SortedSet<RangeId>) {
    for &range in ranges {
        drop(cluster.client.call(wire::Request::Backup(Request::PauseCompaction { range })).await);
    }
}

/// Pauses the compaction of the topics of `ranges` until `work` ends. It could otherwise overtake every cut.
pub(crate) async fn without_compaction<T>(
    cluster: &Cluster,
    ranges: &SortedSet<RangeId>,
    work: impl Future<Output = T>,
) -> T {
    pause_compaction(cluster, ranges).await;
    let renew = async {
        loop {
            sleep(wire::backup::COMPACTION_PAUSE / 4).await;
            pause_compaction(cluster, ranges).await;
        }
    };
    select(Box::pin(work), Box::pin(renew)).await.factor_first().0
}
