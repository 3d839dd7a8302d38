//! Wire numbers of message kinds.
//!
//! ```text
//! kind = category:4 bits number:12 bits      category 1 = one-way, 2 = request, 3 = reply to that request number
//! ```
//!
//! The category lets a node handle kinds from a newer build: it fails an unknown request as unsupported and
//! drops an unknown one-way message. Numbers are never reused.

use super::Message;

const ONE_WAY: u16 = 0x1000;
const REQUEST: u16 = 0x2000;
const REPLY: u16 = 0x3000;
const CATEGORY_MASK: u16 = 0xf000;

/// A message's role in an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    OneWay,
    Request,
    Reply,
}

/// The kind of a [`Message`], with one variant per message variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Raft,
    RaftBulk,
    Attributes,
    Forward,
    Observe,
    Propose,
    ReadIndex,
    ForwardReply,
    ObserveReply,
    ProposeReply,
    ReadIndexReply,
    Replica,
    ReplicaReply,
    Append,
    AppendReply,
    Watermark,
    WatermarkReply,
    AssignmentChanged,
    MemberHeartbeats,
    MemberHeartbeatReply,
    MemberCommit,
    CommitReply,
    Members,
    MembersReply,
    Readers,
    ReadersReply,
    Loads,
    ClockProbe,
    ClockSample,
    Heartbeat,
    TraceParent,
    Gossip,
}

impl Kind {
    pub const ALL: [Self; 32] = [
        Self::Raft,
        Self::RaftBulk,
        Self::Attributes,
        Self::Forward,
        Self::Observe,
        Self::Propose,
        Self::ReadIndex,
        Self::ForwardReply,
        Self::ObserveReply,
        Self::ProposeReply,
        Self::ReadIndexReply,
        Self::Replica,
        Self::ReplicaReply,
        Self::Append,
        Self::AppendReply,
        Self::Watermark,
        Self::WatermarkReply,
        Self::AssignmentChanged,
        Self::MemberHeartbeats,
        Self::MemberHeartbeatReply,
        Self::MemberCommit,
        Self::CommitReply,
        Self::Members,
        Self::MembersReply,
        Self::Readers,
        Self::ReadersReply,
        Self::Loads,
        Self::ClockProbe,
        Self::ClockSample,
        Self::Heartbeat,
        Self::TraceParent,
        Self::Gossip,
    ];

    /// The number on the wire.
    #[must_use]
    pub fn number(self) -> u16 {
        match self {
            Self::Raft => ONE_WAY | 1,
            Self::RaftBulk => ONE_WAY | 2,
            Self::Attributes => ONE_WAY | 3,
            Self::Forward => REQUEST | 1,
            Self::Observe => REQUEST | 2,
            Self::Propose => REQUEST | 3,
            Self::ReadIndex => REQUEST | 4,
            Self::ForwardReply => REPLY | 1,
            Self::ObserveReply => REPLY | 2,
            Self::ProposeReply => REPLY | 3,
            Self::ReadIndexReply => REPLY | 4,
            Self::Replica => REQUEST | 5,
            Self::ReplicaReply => REPLY | 5,
            Self::Append => REQUEST | 6,
            Self::AppendReply => REPLY | 6,
            Self::Watermark => REQUEST | 7,
            Self::WatermarkReply => REPLY | 7,
            Self::AssignmentChanged => ONE_WAY | 4,
            Self::MemberHeartbeats => REQUEST | 8,
            Self::MemberHeartbeatReply => REPLY | 8,
            Self::MemberCommit => REQUEST | 9,
            Self::CommitReply => REPLY | 9,
            Self::Members => REQUEST | 10,
            Self::MembersReply => REPLY | 10,
            Self::Readers => REQUEST | 11,
            Self::ReadersReply => REPLY | 11,
            Self::Loads => ONE_WAY | 5,
            Self::ClockProbe => ONE_WAY | 6,
            Self::ClockSample => ONE_WAY | 7,
            Self::Heartbeat => ONE_WAY | 12,
            Self::TraceParent => ONE_WAY | 16,
            Self::Gossip => ONE_WAY | 17,
        }
    }

    /// Returns `None` for a kind introduced by a newer build.
    #[must_use]
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    #[must_use]
    pub fn category(self) -> Category {
        Category::of(self.number()).expect("every kind has a category")
    }
}

impl Category {
    /// The category of any kind number, known or not. `None` if the category bits are invalid.
    #[must_use]
    pub fn of(number: u16) -> Option<Self> {
        match number & CATEGORY_MASK {
            ONE_WAY => Some(Self::OneWay),
            REQUEST => Some(Self::Request),
            REPLY => Some(Self::Reply),
            _ => None,
        }
    }
}

/// The kind number of the reply to a request kind.
pub(crate) fn reply_kind(request: u16) -> u16 {
    request & !CATEGORY_MASK | REPLY
}

impl Message {
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Raft(_) => Kind::Raft,
            Self::RaftBulk(_) => Kind::RaftBulk,
            Self::Attributes(_) => Kind::Attributes,
            Self::Forward(_) => Kind::Forward,
            Self::Observe(_) => Kind::Observe,
            Self::Propose(_) => Kind::Propose,
            Self::ReadIndex { .. } => Kind::ReadIndex,
            Self::ForwardReply(_) => Kind::ForwardReply,
            Self::ObserveReply(_) => Kind::ObserveReply,
            Self::ProposeReply(_) => Kind::ProposeReply,
            Self::ReadIndexReply(_) => Kind::ReadIndexReply,
            Self::Replica(_) => Kind::Replica,
            Self::ReplicaReply(_) => Kind::ReplicaReply,
            Self::Append(_) => Kind::Append,
            Self::AppendReply(_) => Kind::AppendReply,
            Self::Watermark(_) => Kind::Watermark,
            Self::WatermarkReply(_) => Kind::WatermarkReply,
            Self::AssignmentChanged(_) => Kind::AssignmentChanged,
            Self::MemberHeartbeats(_) => Kind::MemberHeartbeats,
            Self::MemberHeartbeatReply(_) => Kind::MemberHeartbeatReply,
            Self::MemberCommit(_) => Kind::MemberCommit,
            Self::CommitReply(_) => Kind::CommitReply,
            Self::Members(_) => Kind::Members,
            Self::MembersReply(_) => Kind::MembersReply,
            Self::Readers(_) => Kind::Readers,
            Self::ReadersReply(_) => Kind::ReadersReply,
            Self::Loads(_) => Kind::Loads,
            Self::ClockProbe(_) => Kind::ClockProbe,
            Self::ClockSample(_) => Kind::ClockSample,
            Self::Heartbeat(_) => Kind::Heartbeat,
            Self::TraceParent(_) => Kind::TraceParent,
            Self::Gossip(_) => Kind::Gossip,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_numbers_are_unique_and_every_request_has_a_reply() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_number(kind.number()), Some(kind));
            if kind.category() == Category::Request {
                let reply = Kind::from_number(reply_kind(kind.number()));
                assert!(reply.is_some_and(|reply| reply.category() == Category::Reply), "{kind:?}");
            }
        }
        assert_eq!(Category::of(0x0001), None);
        assert_eq!(Category::of(0x2fff), Some(Category::Request));
    }
}
