//! Why an automatic assignment changes.

use types::Codec;

/// The names appear in logs and as labels of a counter, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum Reason {
    /// The list grows or shrinks to the topic's factor.
    Factor = 0,
    /// A node is draining, or has been removed.
    Drain = 1,
    /// A node has been dead for too long.
    LostNode = 2,
    HardRule = 3,
    /// A node is nearly full.
    FreeSpace = 4,
    /// The replicas get more zones, or meet a soft rule better.
    Spread = 5,
    /// The topic's leaders differ by more than one between nodes.
    Leaders = 6,
    /// A node gets its share of the topic's followers.
    Followers = 7,
    Load = 8,
    /// A node's leaders carry more than another's.
    LeaderLoad = 9,
    /// A leader goes the other way than a busier one, which keeps the topic's leaders even.
    Exchange = 10,
    /// A node has more leaders or replicas than another, over all topics.
    RangeCount = 11,
    Disk = 12,
    /// Another replica leads in place of one that cannot. The list stays as it is.
    StandIn = 13,
    /// The preferred leader takes over from its stand-in.
    Return = 14,
}

impl Reason {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Factor => "factor",
            Self::Drain => "drain",
            Self::LostNode => "lost_node",
            Self::HardRule => "hard_rule",
            Self::FreeSpace => "free_space",
            Self::Spread => "spread",
            Self::Leaders => "leaders",
            Self::Followers => "followers",
            Self::Load => "load",
            Self::LeaderLoad => "leader_load",
            Self::Exchange => "exchange",
            Self::RangeCount => "range_count",
            Self::Disk => "disk",
            Self::StandIn => "stand_in",
            Self::Return => "return",
        }
    }

    /// Whether the range rests after such a move. These follow measurements, which may swing back.
    #[must_use]
    pub fn starts_rest(self) -> bool {
        matches!(self, Self::Load | Self::LeaderLoad | Self::Exchange)
    }
}
