//! Finds, describes and changes the rows of share groups, for the connections of Kafka clients.
//!
//! Only the members of a topic's vnode have its rows, and only its leader may admit a new group. So all but the
//! check of a row that this node has goes to that leader.

pub(super) mod import;
pub(crate) mod leader;
pub(crate) mod questions;

use metadata::machine::Version;
use metadata::vnode::{Chain, Link};
use types::{GroupName, Offset, VnodeId};

use self::leader::{Action, AtRow};
use self::questions::{KindsOf, ShareGroupsOf};
use super::census::Barriers;
use super::group_offsets::{is_visible, led_coordinators};
use super::job::{Job, NODE_TIMEOUT};
use super::{Admin, Deps, Outcome, finish, ready};
use crate::api::event::RequestId;
use crate::api::kafka::fetch::Target;
use crate::api::kafka::share_config::OffsetReset;
use crate::api::kafka::share_offsets::{
    Error, FirstStart, Found, Op, PartitionProgress, Progress, Reply, Request, Row, Rows,
};
use crate::api::session::Session;
use crate::context::Context;
use crate::groups::GroupKey;
use crate::metadata::{CLUSTER, Catalog};
use crate::share_groups::beyond_start::{BeyondStart, InspectBeyondStart};
use crate::share_groups::calls::{Inspect, InspectReply, Refusal};

impl Admin {
    pub(crate) fn on_share_offsets_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        let outcome = match request {
            _ if !deps.ctx.meta.has_share_groups() => ready(Reply::Failed(Error::Unsupported)),
            Request::Rows(group) => {
                let asker = session.clone();
                self.serve_in_share(id, session, move |job| find_rows(job, asker, group))
            }
            Request::Groups => {
                let question = ShareGroupsOf { coordinators: led_coordinators(deps.ctx) };
                self.serve_in_share(id, session, move |job| async move {
                    ready(Reply::Groups(job.ask_vnodes(question, Barriers::All, None).await.complete()?))
                })
            }
            Request::OnRow(row, op) => self.on_row(&deps.ctx.meta, id, session, row, op),
        };
        finish(deps.ctx, id, outcome);
    }

    fn on_row(&mut self, meta: &Catalog, id: RequestId, session: &Session, row: Row, op: Op) -> Outcome {
        let topic = meta.resolve_for_kafka(&row.topic).ok();
        let Some(topic) = topic.filter(|topic| row.id.is_none_or(|meant| meant == topic.id())) else {
            return ready(Reply::Failed(Error::NoTopic));
        };
        if matches!(op, Op::Find { may_be_stale: true })
            && meta.holds_positions(topic.id())
            && topic.is_share_group(&row.group)
        {
            let partitions = topic.partition_count() as u32;
            return ready(Reply::Found(Found { topic: topic.id(), partitions, first_start: None }));
        }
        let vnode = meta.vnode_for_name(&row.topic);
        let key = GroupKey { topic: topic.id(), group: row.group };
        let user = session.user.clone();
        self.serve_in_share(id, session, move |job| async move {
            let action = match op {
                Op::Find { .. } => return answer(find(&job, vnode, key).await.map(Reply::Found)),
                Op::Describe { with_runs } => {
                    return answer(describe(&job, vnode, key, with_runs).await.map(Reply::Progress));
                }
                Op::Create(starts) => Action::Create { starts, user },
                Op::Reset(starts) => Action::Reset { starts },
                Op::Delete => Action::Delete,
            };
            let topic = key.topic;
            answer(AtRow { key, action }.send(&job, vnode).await.map(|_| Reply::Changed(topic)))
        })
    }
}

fn answer(result: Result<Reply, Error>) -> Outcome {
    ready(result.unwrap_or_else(Reply::Failed))
}

async fn find_rows(job: Job, session: Session, group: GroupName) -> Outcome {
    let answers = job.ask_vnodes(KindsOf { group }, Barriers::All, None).await;
    job.with(move |ctx| {
        let mut rows = Rows { is_complete: answers.failure.is_none(), ..Rows::default() };
        for (topic, is_share) in answers.found {
            rows.has_share_rows |= is_share;
            rows.has_ordinary_rows |= !is_share;
            if is_share && is_visible(ctx, &session, &topic) {
                rows.topics.push(topic);
            }
        }
        ready(Reply::Rows(rows))
    })
    .await
}

async fn find(job: &Job, vnode: VnodeId, key: GroupKey) -> Result<Found, Error> {
    let seen = AtRow { key: key.clone(), action: Action::Find }.send(job, vnode).await?;
    let mut found = Found { topic: key.topic, partitions: seen.partitions, first_start: None };
    if seen.has_row {
        return Ok(found);
    }
    // The group's settings may have been changed through another node a moment ago. The default skips records.
    if !job.barrier(vec![CLUSTER]).await {
        return Err(Error::Unavailable);
    }
    found.first_start = Some(job.with(move |ctx| first_start(ctx, &key.group)).await);
    Ok(found)
}

fn first_start(ctx: &Context, group: &GroupName) -> FirstStart {
    let config = ctx.meta.share_config(group);
    let target = match config.offset_reset {
        OffsetReset::Latest => Target::End,
        OffsetReset::Earliest => Target::Start,
        OffsetReset::ByDuration(age) => {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            Target::Time(ctx.rt.wall.0.saturating_sub(age_ms))
        }
    };
    FirstStart { target, is_committed: config.is_committed }
}

async fn describe(job: &Job, vnode: VnodeId, key: GroupKey, with_runs: bool) -> Result<Progress, Error> {
    let topic = key.topic;
    let inspect = Inspect { key: key.clone() };
    let (_, reply) = job.call_leader(vnode, inspect, NODE_TIMEOUT).await.ok_or(Error::Unavailable)?;
    let statuses = match reply {
        InspectReply::Status(status) => status.partitions,
        InspectReply::Refused(Refusal::NoGroup) => Vec::new(),
        InspectReply::Refused(Refusal::WrongGroupKind) => return Err(Error::WrongKind),
        // The topic may only have moved to another vnode.
        InspectReply::Refused(_) => return Err(Error::Unavailable),
    };
    let mut beyond = BeyondStart::default();
    let group = key.group.clone();
    let has_more = job.with(move |ctx| {
        let is_wanted = with_runs || ctx.meta.share_config(&group).delay.is_some();
        is_wanted && ctx.meta.cluster().version() >= Version::RELEASE_0_7
    });
    if has_more.await && !statuses.is_empty() {
        let reply = job.call_leader(vnode, InspectBeyondStart { key, with_runs }, NODE_TIMEOUT).await;
        beyond = reply.and_then(|(_, reply)| reply).ok_or(Error::Unavailable)?;
    }
    job.with(move |ctx| {
        let vnode = ctx.meta.state_for(topic);
        let partitions = statuses.into_iter().map(|status| {
            // The group finishes a jump only when it gets there.
            let links = vnode.chain(topic, status.partition).into_iter().flat_map(Chain::links);
            let reached = status.frontier.max(status.start);
            let ahead = |link: Link| vnode.jumped(link.range, link.range_offset(reached)..Offset(u64::MAX));
            let delayed = beyond.delayed.get(&status.partition).copied().unwrap_or(0);
            let finished = status.finished + delayed + links.map(ahead).sum::<u64>();
            (status.partition, PartitionProgress { start: status.start, finished })
        });
        let partitions = partitions.collect();
        Ok(Progress { topic, partitions, finished: beyond.finished })
    })
    .await
}
