//! The requests that join and administer share groups (KIP-932). Their records are served by `share_fetch`.
//!
//! The coordinator knows a group's members, and each topic's vnode has the group's *row* of start offsets. Neither
//! asks the other, so these handlers go between them. They remember nothing from one request to the next.

mod describe;
mod heartbeat;
mod offsets;
mod rows;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use interface::api::kafka::groups::{GroupError, GroupOp, GroupReply};
use interface::api::kafka::share_groups::{Evidence, Op};
use kafka::messages::GroupId;
use kafka::{StrBytes, string};

pub(super) use self::describe::share_group_describe;
pub(super) use self::heartbeat::share_group_heartbeat;
pub(super) use self::offsets::{
    alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets,
};
use super::{Call, groups};

/// Asks this node, as the coordinator of `group`.
async fn ask(cx: &Call, group: &GroupId, op: Op) -> Result<GroupReply, GroupError> {
    match groups::ask(cx, group, GroupOp::Share(op)).await {
        GroupReply::Failed(error) => Err(error),
        reply => Ok(reply),
    }
}

/// What the rows under a name say about a group that the coordinator does not know as a share group.
///
/// A name is taken to be free although a vnode does not answer, because that must not stop the queues of other
/// vnodes. That vnode would still refuse to mix the two kinds on one of its topics.
async fn find_evidence(cx: &Call, group: &GroupId) -> Result<Evidence, GroupError> {
    let found = rows::find_all(cx, group).await?;
    if found.has_share_rows {
        Ok(Evidence::ShareRows)
    } else if found.has_ordinary_rows {
        Err(GroupError::WrongKind)
    } else {
        Ok(Evidence::NoRows)
    }
}

/// Kafka's tools show these messages, and some of its tests compare them.
fn message(group: &GroupId, error: GroupError) -> Option<StrBytes> {
    let group = group.as_str();
    match error {
        GroupError::NotFound => Some(string(format!("Group {group:.255} not found."))),
        GroupError::WrongKind => Some(string(format!("Group {group:.255} is not a share group."))),
        other => cause(other).map(string),
    }
}

fn cause(error: GroupError) -> Option<&'static str> {
    match error {
        GroupError::UnsupportedVersion => Some("share groups need the cluster's upgrade to be finalized"),
        GroupError::WrongKind => Some("an ordinary consumer group has this name"),
        GroupError::TopicDenied => Some("the user has no access to one of the subscribed topics"),
        GroupError::Full => Some("the group has too many members"),
        GroupError::NonEmpty => Some("the group has members"),
        _ => None,
    }
}
