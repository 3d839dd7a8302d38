//! Finds and creates a share group's rows.

use interface::api::kafka::fetch::{self, Target};
use interface::api::kafka::groups::GroupError;
use interface::api::kafka::share_offsets::{Error, FirstStart, Found, Op, Reply, Request, Row, Rows, Starts};
use kafka::messages::GroupId;
use types::collections::SortedMap;
use types::{GroupName, TopicName};
use wire::Reason;

use crate::kafka::Call;

/// The offsets of one topic, by partition.
pub(super) struct Listing {
    /// `None` if no record has such a timestamp.
    pub(super) offsets: SortedMap<u32, Result<Option<u64>, Error>>,
    pub(super) leader_epoch: u32,
}

pub(super) fn group_name(group: &GroupId) -> Result<GroupName, GroupError> {
    GroupName::new(group.as_bytes()).ok().filter(|_| !group.is_empty()).ok_or(GroupError::InvalidGroup)
}

/// The rows under a group's name, on all topics.
pub(super) async fn find_all(cx: &Call, group: &GroupId) -> Result<Rows, GroupError> {
    match cx.send(Request::Rows(group_name(group)?)).await {
        Ok(Reply::Rows(rows)) => Ok(rows),
        Ok(Reply::Failed(Error::Unsupported)) => Err(GroupError::UnsupportedVersion),
        Err(Reason::PermissionDenied) => Err(GroupError::Denied),
        _ => Err(GroupError::Unavailable),
    }
}

/// Like [`find_all`], but fails unless they are those of a share group.
pub(super) async fn find_share(cx: &Call, group: &GroupId) -> Result<Rows, GroupError> {
    let rows = find_all(cx, group).await?;
    if rows.has_share_rows {
        Ok(rows)
    } else if rows.has_ordinary_rows {
        Err(GroupError::WrongKind)
    } else if rows.is_complete {
        Err(GroupError::NotFound)
    } else {
        Err(GroupError::Unavailable)
    }
}

pub(super) async fn ask(cx: &Call, row: &Row, op: Op) -> Result<Reply, Error> {
    match cx.send(Request::OnRow(row.clone(), op)).await.map_err(error_of)? {
        Reply::Failed(error) => Err(error),
        reply => Ok(reply),
    }
}

pub(super) async fn find(cx: &Call, row: &Row, may_be_stale: bool) -> Result<Found, Error> {
    match ask(cx, row, Op::Find { may_be_stale }).await? {
        Reply::Found(found) => Ok(found),
        _ => Err(Error::Unavailable),
    }
}

/// Creates the row at `share.auto.offset.reset`, unless it was found. `row` must name the id of the found topic.
pub(super) async fn create_if_missing(cx: &Call, row: &Row, found: Found) -> Result<(), Error> {
    let Some(FirstStart { target, is_committed }) = found.first_start else { return Ok(()) };
    // A partition without a record that is recent enough starts at its end. The ends are listed first, so that no
    // record can arrive unseen between the two lookups.
    let targets = match target {
        Target::Time(_) => vec![Target::End, target],
        _ => vec![target],
    };
    let mut starts = Starts::new();
    for target in targets {
        let partitions = (0..found.partitions).map(|partition| (partition, target)).collect();
        for (partition, result) in list(cx, &row.topic, partitions, is_committed).await?.offsets {
            if let Some(offset) = result? {
                starts.insert(partition, offset);
            }
        }
    }
    ask(cx, row, Op::Create(starts)).await.map(drop)
}

pub(super) async fn list(
    cx: &Call,
    topic: &TopicName,
    partitions: Vec<(u32, Target)>,
    is_committed: bool,
) -> Result<Listing, Error> {
    let numbers = Vec::from_iter(partitions.iter().map(|(partition, _)| *partition));
    let request = fetch::Request::ListOffsets { topic: topic.clone(), partitions, is_committed };
    let fetch::Reply::Offsets { results, leader_epoch } = cx.send(request).await.map_err(error_of)? else {
        return Err(Error::Unavailable);
    };
    let mut offsets = SortedMap::new();
    for (partition, result) in numbers.into_iter().zip(results) {
        let offset = result.map(|listed| listed.map(|listed| listed.offset));
        offsets.insert(partition, offset.map_err(|_| Error::Unavailable));
    }
    Ok(Listing { offsets, leader_epoch })
}

fn error_of(reason: Reason) -> Error {
    match reason {
        Reason::PermissionDenied => Error::Denied,
        Reason::NoSuchTopic => Error::NoTopic,
        _ => Error::Unavailable,
    }
}
