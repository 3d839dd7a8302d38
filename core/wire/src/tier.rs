//! The steps of the `tier` operation, which manages the cluster's location. All may be repeated.

use types::codec::Codec;

/// One step. All need the admin permission.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Request {
    /// Tries the location from every node, sets it, and starts the first round.
    Enable {
        location: String,
        /// Accepts a store that denies deletions.
        without_delete: bool,
    } = 1,
    /// Removes the location, unless a segment uses it. Deletes no object.
    Disable = 2,
    /// Asks for a round that begins after this request. The reply is [`Response::Round`].
    BackUpNow = 3,
    /// Rebuilds the replicas of a topic's remote segments.
    Recall {
        topic: crate::Str,
    } = 4,
    /// Fences the location's owner. Rounds, uploads and sweeps wait for `FinishTakeOver`. The reply is
    /// [`Response::TakenOver`].
    TakeOver {
        /// `None` is the cluster's own.
        location: Option<String>,
        without_delete: bool,
    } = 5,
    FinishTakeOver = 6,
    /// Lets the sweep delete a manifest that a take-over has pinned, or a fenced cluster has protected.
    DropManifest {
        round: u64,
    } = 7,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Response {
    Done = 1,
    /// The step was not carried out.
    Refused(Vec<Problem>) = 2,
    /// The backup is written once the status shows a manifest with at least this number.
    Round(u64) = 3,
    TakenOver {
        /// The old owner's last manifest. `None` if the location had none.
        pinned: Option<u64>,
    } = 4,
}

/// Why a step was refused.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Problem {
    /// The name of the node that has the problem, unless the whole cluster has it.
    pub node: Option<String>,
    /// What is wrong and what to do, for the operator.
    pub detail: String,
}
