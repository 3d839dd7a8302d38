//! Decides where a backup ends, without pausing producers.
//!
//! An export lists every segment with a record that was acknowledged before it. A segment that is active in it
//! has no successor or descendant with records, so any committed end of it leaves each key with a prefix of its
//! history.
//!
//! All group positions are read before any end. A program that consumes one topic, produces to another and then
//! commits therefore finds its output in the backup for every input that it has committed.
//!
//! The topics with Kafka transactions are cut while the broker delays commits, so each transaction is in the backup
//! with all its records and offsets, or is still open there.
//!
//! An outage makes the backup partial instead of failing it, because that is when a backup is needed most.

use std::time::Duration;

use archive::common_cut::Topics;
use archive::exports::{Content, Topic};
use archive::restore::transactions::transaction_of;
use futures_util::future::select;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use metadata::vnode::{Export, ProducerPage, Segment};
use tokio::time::{Instant, sleep};
use types::collections::{SortedMap, SortedSet};
use types::cursor::Cursor;
use types::{Codec as _, Offset, RangeId, SegmentId, VnodeId};
use wire::Reason;
use wire::backup::{Request, Response, SEEK_HIGH_WATERMARK};

use crate::cluster::{Cluster, RETRY_PAUSE, retry_within};
use crate::{Error, Result, text};

/// A refusal that lasts this long is an outage, not an election or a failover.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the commits of transactions are paused before the backup settles for being partial.
const PAUSES_MAX: u32 = 5;
/// Topics whose requests are in flight at once, so that round trips do not lengthen a pause.
const TOPICS_IN_FLIGHT_MAX: usize = 16;

/// The exports that provide the group positions, by name.
type Positions = SortedMap<String, Export>;

/// Returns the available topics with the ends of their segments and no pieces yet, and describes the others.
pub(crate) async fn topics(cluster: &Cluster) -> Result<(Topics, Vec<String>)> {
    let mut failures = 0;
    loop {
        let (names, omitted) = names(cluster).await?;
        let mut others = positions(cluster, names).await?;
        let mut linked = Topics::new();
        if omitted.is_empty() && others.values().any(Export::has_transactions) {
            linked = Box::pin(cut_during_pause(cluster, &others, failures)).await?;
        }
        for topic in linked.values() {
            others.remove(topic.export.topic().1.name.as_str());
        }
        let mut topics = cut_each(cluster, others).await?;
        let is_atomic = !topics.values().any(|topic| topic.may_split_transactions);
        let is_outage = !omitted.is_empty() || topics.values().any(|topic| topic.is_end_unconfirmed);
        failures += 1;
        if is_atomic || is_outage || failures == PAUSES_MAX {
            topics.extend(linked);
            for (id, mut topic) in std::mem::take(&mut topics) {
                match Box::pin(add_producers(cluster, &mut topic.export)).await {
                    // It has been purged since its cut.
                    Err(error) if error.is(Reason::NoSuchTopic) => continue,
                    result => result?,
                }
                unfold(cluster, &mut topic).await?;
                topics.insert(id, topic);
            }
            return Ok((topics, omitted));
        }
        sleep(RETRY_PAUSE * failures).await;
    }
}

async fn positions(cluster: &Cluster, names: SortedSet<String>) -> Result<Positions> {
    let requests = stream::iter(&names).map(|name| cluster.export(name));
    let exports: Vec<_> = requests.buffered(TOPICS_IN_FLIGHT_MAX).try_collect().await?;
    Ok(names.into_iter().zip(exports).filter_map(|(name, export)| Some((name, export?))).collect())
}

/// Cuts the `known` topics that have transactions, and any new ones. Returns none unless the pause has held.
async fn cut_during_pause(cluster: &Cluster, known: &Positions, failures: u32) -> Result<Topics> {
    let Response::CommitsPaused(Some(pause)) = cluster.step(Request::PauseCommits { failures }).await? else {
        return Ok(Topics::new());
    };
    let result = cut_linked(cluster, known).await;
    let resumed = cluster.step(Request::ResumeCommits { pause }).await?;
    match result {
        Ok(topics) if matches!(resumed, Response::CommitsResumed { has_held: true }) => Ok(topics),
        Err(error) if !error.is_temporary_refusal() => Err(error),
        _ => Ok(Topics::new()),
    }
}

async fn cut_linked(cluster: &Cluster, known: &Positions) -> Result<Topics> {
    let mut names = cluster.topics().await?;
    names.retain(|name| known.get(name).is_none_or(Export::has_transactions));
    let cuts = stream::iter(positions(cluster, names).await?).map(|(name, positions)| async move {
        let found = retry_within(RETRY_PAUSE, async || topic(cluster, &name, false).await).await?;
        Result::Ok(found.map(|topic| (topic, positions)))
    });
    let cuts: Vec<_> = cuts.buffered(TOPICS_IN_FLIGHT_MAX).try_collect().await?;
    let mut topics = Topics::new();
    for (mut topic, positions) in cuts.into_iter().flatten() {
        topic.export.use_positions_of(positions);
        topics.insert(topic.export.topic().0, topic);
    }
    Ok(topics)
}

/// Cuts topics while transactions may commit.
async fn cut_each(cluster: &Cluster, mut pending: Positions) -> Result<Topics> {
    // The topics share one timeout, which starts after each has had an attempt.
    let mut topics = Topics::new();
    let mut deadline = None;
    while !pending.is_empty() {
        let is_outage = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        for (name, positions) in std::mem::take(&mut pending) {
            match retry_within(Duration::ZERO, async || topic(cluster, &name, is_outage).await).await {
                Ok(Some(mut topic)) => {
                    topic.may_split_transactions = topic.export.has_transactions();
                    topic.export.use_positions_of(positions);
                    topics.insert(topic.export.topic().0, topic);
                }
                Ok(None) => {}
                Err(error) if error.is_temporary_refusal() && !is_outage => {
                    _ = pending.insert(name, positions)
                }
                Err(error) => return Err(error),
            }
        }
        if !pending.is_empty() {
            deadline.get_or_insert(Instant::now() + OUTAGE_TIMEOUT);
            sleep(RETRY_PAUSE).await;
        }
    }
    Ok(topics)
}

/// Completes the producer snapshots. They can be large, so this follows the pause of the commits.
async fn add_producers(cluster: &Cluster, export: &mut Export) -> Result<()> {
    if export.ranges().all(|(_, range)| range.producers.is_none()) {
        return Ok(());
    }
    let mut after = None;
    loop {
        let (topic_id, row) = export.topic();
        let request = Request::Producers { topic: row.name.to_string().into(), topic_id, after };
        let Response::Producers(bytes) = cluster.step(request).await? else {
            return Err(Error::bad_response());
        };
        let page = ProducerPage::from_bytes(bytes).map_err(|_| Error::bad_response())?;
        let Some(end) = page.end() else { return Ok(()) };
        export.add_producers(&page).map_err(|_| Error::bad_response())?;
        after = Some(end.to_bytes());
    }
}

/// Replaces the folded rows by those that they stand for. This reads the cluster's location, which may be slow.
async fn unfold(cluster: &Cluster, topic: &mut Topic) -> Result<()> {
    let mut unfolded = Vec::new();
    for (id, row) in topic.export.segments().filter(|(_, row)| row.is_folded()) {
        unfolded.extend(archive::restore::unfold(cluster, id, row).await?);
    }
    for (id, row) in &unfolded {
        topic.contents.insert(*id, Content::new(row.end().unwrap_or(row.start), Vec::new()));
    }
    topic.export.set_segments(unfolded);
    Ok(())
}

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

/// Lists the topics of the vnodes that have a quorum, and describes the rest.
async fn names(cluster: &Cluster) -> Result<(SortedSet<String>, Vec<String>)> {
    let deadline = Instant::now() + OUTAGE_TIMEOUT;
    let (names, missing) = loop {
        // An attempt from the outage's first seconds also misses the vnodes that shared a read barrier.
        let is_last = Instant::now() >= deadline;
        match reachable(cluster, true).await? {
            (names, missing) if missing.is_empty() => return Ok((names, Vec::new())),
            found if is_last => break found,
            _ => sleep(RETRY_PAUSE).await,
        }
    };
    if names.is_empty() {
        return Err(client::Error::Refused(Reason::Unavailable).into());
    }
    let (known, _) = reachable(cluster, false).await?;
    let vnodes =
        missing.iter().map(|vnode| format!("vnode {vnode} had no quorum, so all its topics are missing"));
    let omitted =
        vnodes.chain(known.difference(&names).map(|name| format!("topic {name} is missing"))).collect();
    Ok((names, omitted))
}

async fn reachable(cluster: &Cluster, needs_quorum: bool) -> Result<(SortedSet<String>, Vec<VnodeId>)> {
    match cluster.step(Request::ReachableTopics { needs_quorum }).await? {
        Response::ReachableTopics { names, missing } => {
            Ok((names.iter().map(|name| text(name)).collect(), missing))
        }
        _ => Err(Error::bad_response()),
    }
}

/// Returns `None` if the topic was deleted. An end that a split or a failover hides is a temporary error, except
/// in an outage.
async fn topic(cluster: &Cluster, name: &str, is_outage: bool) -> Result<Option<Topic>> {
    let Some(mut export) = cluster.export(name).await? else { return Ok(None) };
    let active = || export.segments().filter(|(_, row)| row.is_active());
    let ends =
        if active().next().is_some() { committed_ends(cluster, &export).await } else { Ok(SortedMap::new()) };
    let mut ends = match ends {
        Err(error) if is_outage && error.is_temporary_refusal() => SortedMap::new(),
        ends => ends?,
    };
    let unconfirmed: Vec<_> = active()
        .filter(|(id, _)| is_outage && !ends.contains_key(id))
        .map(|(id, row)| (id, row.start))
        .collect();
    let is_end_unconfirmed = !unconfirmed.is_empty();
    for (id, start) in unconfirmed {
        ends.insert(id, readable_end(cluster, &mut export, id, start).await?);
    }
    let content = |(id, row): (SegmentId, &Segment)| {
        let end = row.end().or_else(|| ends.get(&id).copied())?;
        Some((id, Content::new(end, Vec::new())))
    };
    let contents = export.segments().map(content).collect::<Option<_>>();
    let contents = contents.ok_or(client::Error::Refused(Reason::Unavailable))?;
    Ok(Some(Topic { is_end_unconfirmed, ..Topic::new(export, contents) }))
}

/// The committed ends of the segments that existed before this call.
async fn committed_ends(cluster: &Cluster, export: &Export) -> Result<SortedMap<SegmentId, Offset>> {
    let name = export.topic().1.name.as_str();
    let cursor = match cluster.client.seek_time(name, SEEK_HIGH_WATERMARK).await {
        Err(client::Error::Refused(Reason::NoSuchTopic)) => return Ok(SortedMap::new()),
        cursor => Cursor::decode(&cursor?).map_err(|_| Error::bad_response())?,
    };
    let leaves: SortedMap<_, _> = cursor.positions.iter().map(|at| (at.range, at.next)).collect();
    // A range's end lies in a segment only if that is still active afterwards.
    let later = cluster.export(name).await?;
    // Without its ledger, a restored range would show the records of aborted transactions.
    let later = later.filter(|it| it.topic().1.ledgers.len() == export.topic().1.ledgers.len());
    let end = |(id, row): (SegmentId, &Segment)| {
        let committed = leaves.get(&id.range.seq).copied().filter(|end| *end >= row.start);
        Some((id, row.end().or(committed)?))
    };
    Ok(later.iter().flat_map(Export::segments).filter_map(end).collect())
}

/// The end of a segment's longest reachable replica. Replicas differ only in length, so a later backup can share
/// the objects that turn out to be committed.
async fn readable_end(
    cluster: &Cluster,
    export: &mut Export,
    segment: SegmentId,
    mut end: Offset,
) -> Result<Offset> {
    loop {
        match cluster.read(segment, end, Duration::ZERO).await {
            Ok(batches) => {
                let last = &batches.last().expect("a read has a batch").header;
                // The vnode may have opened a ledger after the export, and cannot be asked now.
                if batches.iter().any(|batch| transaction_of(&batch.header).is_some()) {
                    export.recover_ledger(segment.range, last.append_time);
                }
                end = last.end_offset();
            }
            Err(error) if error.is_gone() || error.is(Reason::Unavailable) => return Ok(end),
            Err(error) => return Err(error),
        }
    }
}
