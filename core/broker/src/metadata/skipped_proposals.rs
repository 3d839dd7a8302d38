//! Resolves proposals whose entries were never applied locally because a snapshot covered them, or
//! because a partial view receives neither refused commands nor positions.
//!
//! Without this, they would wait until they time out. The result comes from the leader's reply, or from a
//! state that proves it. Otherwise the outcome is reported as unknown.

use bytes::Bytes;
use metadata::vnode::{Command, Refusal, Reply, Vnode};
use types::codec::Codec;
use types::{RangeId, RangeSeq};

use super::origin::Origin;

/// The result that a leader reports for an entry that partial views do not receive.
#[derive(Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(super) enum Outcome {
    Refused(Refusal) = 0,
    PositionsCommitted(Vec<Option<Refusal>>) = 1,
    GroupExpired = 2,
    PartStaged = 3,
    PolicyEpochRaised = 9,
}

impl Outcome {
    pub(super) fn of(reply: &Reply) -> Option<Self> {
        match reply {
            // Only the leader's build is too old. Other members may have applied the entry.
            Reply::Refused(Refusal::UnsupportedVersion) => None,
            Reply::Refused(refusal) => Some(Self::Refused(*refusal)),
            Reply::PositionsCommitted(results) => {
                Some(Self::PositionsCommitted(results.iter().map(|result| result.err()).collect()))
            }
            Reply::PolicyEpochRaised => Some(Self::PolicyEpochRaised),
            Reply::GroupExpired => Some(Self::GroupExpired),
            Reply::PartStaged => Some(Self::PartStaged),
            _ => None,
        }
    }
}

/// Returns the entry's command and reply, if they are known. The state can prove a topic's creation,
/// because the proposer picks a unique id, and a segment's registration, which names its proposer and its time.
pub(super) fn infer_result(state: &Vnode, outcome: Option<Outcome>, entry: &Bytes) -> Option<(Bytes, Reply)> {
    let (_, command) = Origin::decode_entry(entry).ok()?;
    let created = |topic| {
        let root = RangeId { topic, seq: RangeSeq(0) };
        state.stored(topic).map(|_| Reply::TopicCreated { root })
    };
    let reply = match (outcome, Command::read(&command)) {
        (Some(Outcome::Refused(refusal)), _) => Reply::Refused(refusal),
        (Some(Outcome::PositionsCommitted(refusals)), Some(Command::CommitPositions { commits }))
            if refusals.len() == commits.len() =>
        {
            Reply::PositionsCommitted(refusals.into_iter().map(|it| it.map_or(Ok(()), Err)).collect())
        }
        (Some(Outcome::PolicyEpochRaised), Some(Command::PoliciesChanged)) => Reply::PolicyEpochRaised,
        (Some(Outcome::GroupExpired), Some(Command::ExpireGroup(_))) => Reply::GroupExpired,
        (Some(Outcome::PartStaged), Some(Command::StageProducers { .. })) => Reply::PartStaged,
        (None, Some(Command::CreateTopic(create))) => created(create.id)?,
        (None, Some(Command::RestoreTopic(export) | Command::RestoreStaged { export, .. })) => {
            created(export.topic().0)?
        }
        (None, Some(Command::RegisterSegment(register))) => {
            let row = state.segment(register.segment)?;
            let is_own = row.replicas == register.replicas && row.opened_at == register.opened_at;
            is_own.then_some(Reply::SegmentRegistered)?
        }
        _ => return None,
    };
    Some((command, reply))
}
