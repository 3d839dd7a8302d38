//! Deliberate bugs that show that the simulator detects them.
//!
//! They are compiled only into simulator builds, never into a broker.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Reports writes as durable before they are.
    PersistEarly,
    /// Deletes a replica's data before the registry has recorded its successor.
    ClearBeforeRegister,
    /// Starts a new replica with its predecessor's data.
    KeepOldState,
    /// Obeys `Forget` without checking the replica id.
    ForgetAnyReplica,
}

impl Mutant {
    pub const ALL: [Self; 4] =
        [Self::PersistEarly, Self::ClearBeforeRegister, Self::KeepOldState, Self::ForgetAnyReplica];
}
