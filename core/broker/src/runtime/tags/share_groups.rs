//! What `share_groups` waits for, apart from its jobs.

use peer::message::group::GroupKey;

use crate::api::event::RequestId;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShareTimer {
    /// Ends the group's locks that have timed out.
    Locks(GroupKey),
    /// The next deadline of a fetch.
    Fetch(RequestId),
    /// Has one of the fetches in the line with this number ask again.
    Line(u64),
    /// Tries the group's waiting dead records again.
    DeadLetters(GroupKey),
    /// Logs the discarded records that have been counted meanwhile.
    Discards,
}
