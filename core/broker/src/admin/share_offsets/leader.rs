//! The call that finds, creates, resets or deletes a share group's row at the leader of the topic's vnode.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use metadata::vnode::{
    Command, Commit, PartitionOutcomes, Refusal, Run, RunState, SetShareStarts, StoreOutcomes,
};
use types::mirror::FinishedRuns;
use types::{Codec, VnodeId};
use wire::Reason;

use crate::admin::job::Job;
use crate::admin::{Admin, Deps};
use crate::api::kafka::share_offsets::{Error, Starts};
use crate::context::Context;
use crate::groups::GroupKey;
use crate::jobs::calls::Call;
use crate::runtime::{CallError, ProposalError, ProposalFailure, VnodeResult};

/// Allows for a read barrier and a commit.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a Raft entry of imported runs.
const RUNS_PER_ENTRY_MAX: usize = 4096;

#[derive(Debug, Codec)]
pub(crate) struct AtRow {
    pub(super) key: GroupKey,
    pub(super) action: Action,
}

#[derive(Debug, Codec)]
#[repr(u8)]
pub(super) enum Action {
    Find = 0,
    Create {
        starts: Starts,
        user: Arc<str>,
    } = 1,
    Reset {
        starts: Starts,
    } = 2,
    Delete = 3,
    /// Creates or resets the row. It is `Denied` unless the topic is being imported.
    Import {
        starts: Starts,
        user: Arc<str>,
        /// Empty below machine version 7.
        #[codec(trailing)]
        finished: FinishedRuns,
    } = 4,
}

#[derive(Debug, Codec)]
#[repr(u8)]
pub(crate) enum Verdict {
    Done(Seen) = 0,
    Failed(Error) = 1,
}

/// What the leader had after a read barrier, and before any change.
#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct Seen {
    pub(super) has_row: bool,
    pub(super) partitions: u32,
}

impl Call for AtRow {
    const KIND: u8 = 150;
    type Host = Admin;
    type Reply = Verdict;

    async fn serve(self, job: &Job) -> Verdict {
        self.run(job).await.map_or_else(Verdict::Failed, Verdict::Done)
    }
}

struct Plan {
    seen: Seen,
    command: Option<Command>,
}

impl AtRow {
    pub(super) async fn send(self, job: &Job, vnode: VnodeId) -> Result<Seen, Error> {
        let is_change = !matches!(self.action, Action::Find);
        match job.try_call_leader(vnode, self, TIMEOUT).await {
            Ok((_, Verdict::Done(seen))) => Ok(seen),
            Ok((_, Verdict::Failed(error))) => Err(error),
            Err(CallError::Unknown) if is_change => Err(Error::Unknown),
            Err(_) => Err(Error::Unavailable),
        }
    }

    async fn run(mut self, job: &Job) -> Result<Seen, Error> {
        let key = self.key.clone();
        let finished = match &mut self.action {
            Action::Import { finished, .. } => std::mem::take(finished),
            _ => FinishedRuns::new(),
        };
        let topic = key.topic;
        let vnode = job.with(move |ctx| ctx.meta.owner_of(topic)).await.ok_or(Error::Unavailable)?;
        if !job.barrier(vec![vnode]).await {
            return Err(Error::Unavailable);
        }
        let Plan { seen, command } = job.with_env(move |env| self.plan(&mut env.deps, vnode)).await?;
        let Some(command) = command else { return Ok(seen) };
        propose(job, command).await?;
        if !finished.is_empty() {
            let commands = job.with(move |ctx| finishing(ctx, &key, &finished)).await?;
            for result in join_all(commands.into_iter().map(|command| propose(job, command))).await {
                result?;
            }
        }
        Ok(seen)
    }

    fn plan(self, deps: &mut Deps<'_>, vnode: VnodeId) -> Result<Plan, Error> {
        let Self { key, action } = self;
        let meta = &deps.ctx.meta;
        let leads = deps.ctx.raft.topic_leadership(meta, key.topic).is_some_and(|(led, _)| led == vnode);
        // The sender's next attempt learns whether the topic is gone or has moved.
        let topic = meta.resolve_for_kafka(key.topic).ok().filter(|_| leads).ok_or(Error::Unavailable)?;
        let seen =
            Seen { has_row: topic.is_share_group(&key.group), partitions: topic.partition_count() as u32 };
        if !seen.has_row && !topic.positions(&key.group).is_empty() {
            return Err(Error::WrongKind);
        }
        // The proposal follows in this step, so it precedes all that a consumer does after the promotion.
        if matches!(action, Action::Import { .. }) && !topic.is_importing() {
            return Err(Error::Denied);
        }
        let at = deps.ctx.rt.wall;
        let set = |starts, is_reset| {
            Command::SetShareStarts(SetShareStarts {
                topic: key.topic,
                group: key.group.clone(),
                at,
                starts,
                is_reset,
            })
        };
        let command = match action {
            Action::Find => None,
            Action::Create { .. } if seen.has_row => None,
            Action::Create { starts, user } => {
                admit(deps, &user, &key)?;
                Some(set(starts, false))
            }
            Action::Import { starts, user, .. } => {
                admit(deps, &user, &key)?;
                Some(set(starts, true))
            }
            Action::Reset { .. } | Action::Delete if !seen.has_row => return Err(Error::NoRow),
            Action::Reset { starts } => Some(set(starts, true)),
            Action::Delete => {
                let group = Bytes::copy_from_slice(key.group.as_bytes());
                Some(Command::ResetGroup(Commit::new(key.topic, group, Vec::new(), at)))
            }
        };
        Ok(Plan { seen, command })
    }
}

async fn propose(job: &Job, command: Command) -> Result<(), Error> {
    let result: VnodeResult = job.wait(move |env, tag| env.deps.ctx.propose_as_leader(&command, tag)).await;
    result.map(drop).map_err(error_of)
}

/// The commands that finish the runs of a group that has just been reset. Their order does not matter.
fn finishing(ctx: &Context, key: &GroupKey, finished: &FinishedRuns) -> Result<Vec<Command>, Error> {
    let topic = ctx.meta.resolve(key.topic).map_err(|_| Error::Unavailable)?;
    let mut entries: Vec<Vec<PartitionOutcomes>> = Vec::new();
    let mut room = 0;
    for (&partition, offsets) in finished {
        let span = topic.chain(partition).ok_or(Error::InvalidOffset)?.span();
        for part in offsets.chunks(RUNS_PER_ENTRY_MAX) {
            let runs = part.iter().map(|it| Run { start: it.start, end: it.end, state: RunState::Finished });
            let outcomes = PartitionOutcomes { partition, span, runs: runs.collect() };
            match entries.last_mut().filter(|_| part.len() <= room) {
                Some(last) => last.push(outcomes),
                None => {
                    entries.push(vec![outcomes]);
                    room = RUNS_PER_ENTRY_MAX;
                }
            }
            room -= part.len();
        }
    }
    let command = |partitions| {
        Command::StoreOutcomes(StoreOutcomes {
            topic: key.topic,
            group: key.group.clone(),
            reset_epoch: topic.reset_epoch(),
            at: ctx.rt.wall,
            partitions,
        })
    };
    Ok(entries.into_iter().map(command).collect())
}

fn admit(deps: &mut Deps<'_>, user: &Arc<str>, key: &GroupKey) -> Result<(), Error> {
    match deps.groups.admit_share_group(deps.ctx, user, key) {
        Ok(()) => Ok(()),
        Err(Reason::GroupActive) => Err(Error::WrongKind),
        Err(_) => Err(Error::TooManyGroups),
    }
}

fn error_of(error: ProposalError<Refusal>) -> Error {
    match error {
        ProposalError::Refused(Refusal::WrongGroupKind) => Error::WrongKind,
        ProposalError::Refused(Refusal::NoSuchGroup) => Error::NoRow,
        ProposalError::Refused(Refusal::TooManyGroups) => Error::TooManyGroups,
        ProposalError::Refused(Refusal::InvalidPosition) => Error::InvalidOffset,
        ProposalError::Refused(_) | ProposalError::Lost(ProposalFailure::NotCommitted) => Error::Unavailable,
        ProposalError::Lost(ProposalFailure::Unknown) => Error::Unknown,
    }
}
