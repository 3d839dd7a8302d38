//! Monotonic counters. Each is a distinct newtype, so different kinds cannot be compared by accident.

use std::fmt;

use crate::codec::{self, Codec};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
        pub struct $name(pub u64);

        impl $name {
            /// The initial value.
            pub const ZERO: Self = Self(0);

            /// Whether a peer may send this value: arithmetic on it cannot overflow.
            #[must_use]
            pub fn is_bounded(&self) -> bool {
                self.0 < codec::NUMBER_END
            }

            /// Returns the next value. Panics on overflow, which increments of one cannot reach in practice.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("a counter incremented by one never reaches 2^64"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// A Raft term: orders the leaders of one Raft group.
    Term
}
counter! {
    /// Index of an entry in one Raft group's log. The first entry has index 1; 0 means "before the first".
    RaftIndex
}
counter! {
    /// A segment's epoch. It is 1 at registration and each fence raises it. Replicas reject lower epochs.
    Epoch
}
counter! {
    /// A node's incarnation number as seen by its peers. It only increases, including across restarts.
    Incarnation
}
counter! {
    /// Version of a consumer group's assignment.
    Generation
}
counter! {
    /// Fencing token of the cluster lease.
    FenceToken
}
counter! {
    /// The number of times that a topic's consumer groups have been reset or deleted.
    ResetEpoch
}
