//! Messages by which the node that runs `malachi cluster recover` collects what its peers still have.

use bytes::Bytes;
use types::codec::Codec;
use types::collections::SortedSet;
use types::{VnodeId, limits};

/// Asks for a chunk of the receiver's report, which is opaque to this layer.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Survey {
    /// The Raft groups whose state the report must include: any vnodes, and the cluster Raft group.
    #[codec(len = ..=limits::VNODES_MAX + 1)]
    pub groups: SortedSet<VnodeId>,
    /// The bytes received so far. At 0, the receiver takes a new report.
    pub offset: u64,
}

/// The reply to [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum SurveyReply {
    Chunk {
        bytes: Bytes,
        is_last: bool,
    } = 0,
    /// The receiver cannot report now, for this reason.
    Declined(String) = 1,
}
