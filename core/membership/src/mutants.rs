//! Mutants: deliberate bugs that show the simulator can detect them.
//!
//! They exist only behind a cargo feature that production builds never enable.

/// A deliberate bug in the membership protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Accepts packets with an invalid MAC.
    AcceptAnyKey,
    /// Accepts replayed packets.
    AcceptReplays,
    /// Lets an update about an older incarnation overwrite a newer one.
    AcceptStaleIncarnation,
    /// Contacts the seeds only once.
    ContactSeedsOnce,
    /// A node that was declared dead does not renew its incarnation.
    NeverRejoin,
    /// Never checks whether dead members have come back.
    NeverContactDead,
}

impl Mutant {
    pub const ALL: [Self; 6] = [
        Self::AcceptAnyKey,
        Self::AcceptReplays,
        Self::AcceptStaleIncarnation,
        Self::ContactSeedsOnce,
        Self::NeverRejoin,
        Self::NeverContactDead,
    ];
}
