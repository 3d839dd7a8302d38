//! Decides, on the leader of the topic's vnode, what becomes of dead letters whose records a node has looked for.

use metadata::machine::Version;
use metadata::vnode::{Command, Live, Obstacle, Redeliver, Redelivery};
use peer::message::group::GroupKey;
use types::GroupName;
use types::codec::Codec;
use types::collections::SortedSet;
use wire::redelivery::{LETTERS_MAX, Letter, Purpose, Verdict};

use super::calls::Refusal;
use super::{Job, ShareGroups};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;
use crate::payload::FoundRecord;
use crate::probe::probe;
use crate::runtime::{ProposalError, VnodeResult};

/// A redelivery waits for this much room, unless it has fewer letters. Each one has a look-ahead read again.
const ROOM_MIN: usize = 256;

/// See [`wire::redelivery::Redeliver`].
#[derive(Clone, Debug, Codec)]
pub(crate) struct Reopen {
    pub(crate) key: GroupKey,
    pub(crate) purpose: Purpose,
    pub(crate) dry_run: bool,
    #[codec(len = ..=LETTERS_MAX)]
    pub(crate) letters: Vec<Sought>,
}

#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct Sought {
    pub(crate) letter: Letter,
    pub(crate) found: Option<FoundRecord>,
}

#[derive(Clone, Debug, Codec)]
#[repr(u8)]
pub(crate) enum ReopenReply {
    Decided(Vec<Verdict>) = 0,
    Refused(Refusal) = 1,
}

impl Call for Reopen {
    const KIND: u8 = 125;
    const RETRY: Retry = Retry::Idempotent;
    type Host = ShareGroups;
    type Reply = ReopenReply;

    async fn serve(self, job: &Job) -> ReopenReply {
        self.run(job).await.map_or_else(ReopenReply::Refused, ReopenReply::Decided)
    }
}

impl Reopen {
    async fn run(self, job: &Job) -> Result<Vec<Verdict>, Refusal> {
        let topic = self.key.topic;
        let vnode = job.with(move |ctx| ctx.meta.owner_of(topic)).await.ok_or(Refusal::Unavailable)?;
        if !job.barrier(vec![vnode]).await {
            return Err(Refusal::Unavailable);
        }
        let dry_run = self.dry_run;
        let (verdicts, command) = job.with_env(move |env| self.plan(env.share, env.deps.ctx)).await?;
        if dry_run || command.records.is_empty() {
            return Ok(verdicts);
        }
        let result: VnodeResult = job
            .wait(move |env, tag| {
                *env.deps.ctx.positions.redelivering.entry(topic).or_default() += 1;
                env.deps.ctx.propose_as_leader(&Command::Redeliver(command), tag);
            })
            .await;
        job.with(move |ctx| ctx.positions.on_redelivery_ended(topic)).await;
        match result {
            Ok(_) => Ok(verdicts),
            // Something has changed since the plan.
            Err(ProposalError::Refused(_)) => Ok(Vec::new()),
            Err(ProposalError::Lost(_)) => Err(Refusal::Unavailable),
        }
    }

    /// The verdicts on the first letters, which hold once the command has succeeded.
    fn plan(&self, share: &mut ShareGroups, ctx: &mut Context) -> Result<(Vec<Verdict>, Redeliver), Refusal> {
        let group = &self.key.group;
        let (mut room, _) = share.queues.update(ctx, &self.key, None, |access, _, _| access.room)?;
        if room < self.letters.len().min(ROOM_MIN) as u64 {
            room = 0;
        }
        let topic = ctx.meta.resolve(self.key.topic).map_err(|_| Refusal::NoTopic)?;
        if topic.vnode().version() < Version::RELEASE_0_7 {
            return Err(Refusal::Unavailable);
        }
        let delivers = self.purpose == Purpose::Deliver;
        let mut command =
            Redeliver { topic: topic.id(), group: group.clone(), at: ctx.rt.wall, records: Vec::new() };
        let mut verdicts = Vec::new();
        let mut sent = SortedSet::new();
        for &sought in &self.letters {
            let Letter { partition, offset, .. } = sought.letter;
            let keys = sought.found.filter(|_| delivers).map(|found| found.keys);
            let record = Redelivery { partition, offset, keys };
            let obstacle = topic.obstacle_to(group, record);
            let verdict = if !names_this_topic(topic, group, sought, record) {
                Verdict::OtherTopic
            } else if sought.found.is_some_and(|found| !found.is_selected) {
                Verdict::OtherKey
            } else if obstacle == Some(Obstacle::Marked) || !sent.insert((partition, offset)) {
                Verdict::Repeated
            } else if !delivers && !self.dry_run {
                Verdict::Sent
            } else if sought.found.is_none() || obstacle == Some(Obstacle::Expired) {
                let may_be_aborted = !delivers && may_be_of_transaction(topic, sought.letter);
                if may_be_aborted { Verdict::Uncommitted } else { Verdict::Removed }
            } else {
                Verdict::Sent
            };
            if verdict == Verdict::Sent && delivers && !self.dry_run {
                // The job that writes its dead letter would finish it.
                let is_dying =
                    obstacle == Some(Obstacle::Dead) || share.dead_letters.is_at(&self.key, offset);
                if is_dying || room == 0 {
                    break;
                }
                room -= 1;
            }
            probe!("share: a record is redelivered", verdict == Verdict::Sent && delivers);
            if verdict == Verdict::Sent {
                command.records.push(record);
            }
            verdicts.push(verdict);
        }
        if !self.dry_run && !command.records.is_empty() {
            let is_alone = !ctx.positions.redelivering.contains_key(&self.key.topic);
            let keys =
                is_alone.then(|| Vec::from_iter(command.records.iter().filter_map(|record| record.keys)));
            share.queues.update(ctx, &self.key, None, |access, _, _| access.entry.reopening = keys)?;
        }
        Ok((verdicts, command))
    }
}

/// A letter without an id is about an earlier topic of this name if it is older than the record that it would mean.
fn names_this_topic(topic: Live<'_>, group: &GroupName, sought: Sought, record: Redelivery) -> bool {
    let follows_record = sought.found.is_none_or(|found| found.appended_at.0 <= sought.letter.written_at_ms);
    match sought.letter.topic {
        Some(id) => topic.has_record_of(id, group, record) || topic.is_copy_of(id),
        None => topic.name_epoch == 0 || topic.origin.is_some() || follows_record,
    }
}

/// Whether a record that is not there may have been part of a transaction, here or in a topic that came before.
fn may_be_of_transaction(topic: Live<'_>, letter: Letter) -> bool {
    !topic.ledgers.is_empty() || topic.origin.is_some() || (letter.topic.is_none() && topic.name_epoch > 0)
}
