//! Asks the cluster for a cut, and lists the segments to copy. The broker's `tier::requested` decides where they end.

use std::time::Duration;

use archive::common_cut::Topics;
use archive::exports::{Content, Topic};
use archive::requested_cut::{self, VnodeCut};
use archive::restore::transactions::transaction_of;
use bytes::BytesMut;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use metadata::vnode::Export;
use tokio::time::sleep;
use types::collections::SortedSet;
use types::{Codec as _, Offset, SegmentId, VnodeId};
use wire::Reason;
use wire::backup::{CUT_PAGE_BYTES_MAX, CutId, Request, Response};

use crate::cluster::{Cluster, retry};
use crate::{Error, Result, text};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Topics whose requests are in flight at once.
const TOPICS_IN_FLIGHT_MAX: usize = 16;

/// What the cluster had at a cut.
pub(crate) struct Listing {
    /// The available topics, with the ends of their segments and no pieces yet.
    pub(crate) topics: Topics,
    /// Describes the others.
    pub(crate) omitted: Vec<String>,
}

pub(crate) async fn list(cluster: &Cluster) -> Result<Listing> {
    let mut listing = retry(async || request_cut(cluster).await).await?;
    let exports = stream::iter(listing.topics.values()).map(|topic| audit_export(cluster, topic));
    exports.buffered(TOPICS_IN_FLIGHT_MAX).try_collect::<()>().await?;
    for topic in listing.topics.values_mut() {
        add_unconfirmed_ends(cluster, topic).await?;
        unfold(cluster, topic).await?;
    }
    Ok(listing)
}

/// Has the node write a `topic_exported` event for `topic`. The requests of a cut name no topic.
async fn audit_export(cluster: &Cluster, topic: &Topic) -> Result<()> {
    let request = Request::Export { topic: topic.export.topic().1.name.to_string().into() };
    match cluster.step_within(Duration::ZERO, request).await {
        // A refusal is audited too, and the cut already has the topic.
        Err(error) if error.is(Reason::NoSuchTopic) || error.is_temporary_refusal() => Ok(()),
        result => result.map(drop),
    }
}

/// A refusal may mean that the cut is gone, so no step is repeated after one.
async fn step(cluster: &Cluster, step: Request) -> Result<Response> {
    cluster.step_within(Duration::ZERO, step).await
}

async fn request_cut(cluster: &Cluster) -> Result<Listing> {
    let id = match step(cluster, Request::BeginCut).await {
        Ok(Response::CutBegun(id)) => id,
        Ok(_) => return Err(Error::bad_response()),
        // A node of 0.5 cannot decode the request, and a newer one knows whether the cluster has such nodes.
        Err(error) if error.is(Reason::MalformedRequest) || error.is(Reason::Unsupported) => {
            return Err(Error::OldRelease);
        }
        Err(error) => return Err(error),
    };
    let listing = read_cut(cluster, id).await;
    // If this fails, the cluster forgets the cut a little later.
    drop(cluster.client.call(wire::Request::Backup(Request::EndCut { cut: id })).await);
    listing
}

async fn read_cut(cluster: &Cluster, id: CutId) -> Result<Listing> {
    let cut = loop {
        match step(cluster, Request::PollCut { cut: id }).await? {
            Response::Cut(Some(cut)) => break cut,
            Response::Cut(None) => sleep(POLL_INTERVAL).await,
            _ => return Err(Error::bad_response()),
        }
    };
    let mut vnodes = Vec::new();
    for vnode in cut.vnodes {
        vnodes.push(read_vnode(cluster, id, vnode).await?);
    }
    let topics = requested_cut::merge(vnodes, cut.is_atomic);
    let omitted = describe_omitted(cluster, &topics, &cut.missing).await?;
    Ok(Listing { topics, omitted })
}

async fn read_vnode(cluster: &Cluster, cut: CutId, vnode: VnodeId) -> Result<VnodeCut> {
    let mut encoded = BytesMut::new();
    loop {
        let request =
            Request::ReadCut { cut, vnode, position: encoded.len() as u64, len: CUT_PAGE_BYTES_MAX };
        let Response::CutPage(page) = step(cluster, request).await? else {
            return Err(Error::bad_response());
        };
        encoded.extend_from_slice(&page.bytes);
        if page.is_last {
            break;
        } else if page.bytes.is_empty() {
            return Err(Error::bad_response());
        }
    }
    VnodeCut::from_bytes(encoded.freeze()).map_err(|error| {
        Error::Target(format!(
            "cannot read the topics of vnode {vnode} ({error}); use the binary of the broker's release"
        ))
    })
}

/// Names the `missing` vnodes, and those of their topics that a surviving member knows.
async fn describe_omitted(cluster: &Cluster, topics: &Topics, missing: &[VnodeId]) -> Result<Vec<String>> {
    if missing.is_empty() {
        return Ok(Vec::new());
    } else if topics.is_empty() {
        return Err(client::Error::Refused(Reason::Unavailable).into());
    }
    let request = Request::ReachableTopics { needs_quorum: false };
    let Response::ReachableTopics { names, .. } = cluster.step(request).await? else {
        return Err(Error::bad_response());
    };
    let known = SortedSet::from_iter(names.iter().map(|name| text(name)));
    let present = SortedSet::from_iter(topics.values().map(|topic| topic.export.topic().1.name.to_string()));
    let vnodes =
        missing.iter().map(|vnode| format!("vnode {vnode} had no quorum, so all its topics are missing"));
    Ok(vnodes.chain(known.difference(&present).map(|name| format!("topic {name} is missing"))).collect())
}

/// Gives an end to each active segment for which no primary has answered.
async fn add_unconfirmed_ends(cluster: &Cluster, topic: &mut Topic) -> Result<()> {
    let lacking = topic.export.segments().filter(|(id, _)| !topic.contents.contains_key(id));
    for (id, start) in Vec::from_iter(lacking.map(|(id, row)| (id, row.start))) {
        let end = readable_end(cluster, &mut topic.export, id, start).await?;
        topic.contents.insert(id, Content::new(end, Vec::new()));
    }
    Ok(())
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
