//! Finds out whether an idle Kafka group has unread records in any of its topics, so that it must keep all its offsets.
//!
//! A census lists the topics, and their vnodes' leaders measure them one at a time. Whatever is unknown counts as unread.

use metadata::machine::Version;
use types::{Codec, GroupName, TopicName};

use super::Admin;
use super::census::Barriers;
use super::group_offsets::TopicsOf;
use super::job::{Job, NODE_TIMEOUT};
use crate::context::Context;
use crate::groups::lag::coordinates;
use crate::groups::{GroupKey, has_positions};
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;
use crate::runtime::InternalEvent;
use crate::runtime::tags::groups::LagRequester;

#[derive(Debug, Codec)]
pub(crate) struct IsCaughtUp {
    group: GroupName,
    topic: TopicName,
}

impl IsCaughtUp {
    /// `None` if this node cannot measure it, as while the topic migrates or is in the trash.
    fn key(self, ctx: &Context) -> Option<GroupKey> {
        let (topic, _) = ctx.meta.topic_by_name(&self.topic)?;
        let key = GroupKey { topic, group: self.group };
        (coordinates(ctx, topic) && has_positions(ctx, &key)).then_some(key)
    }
}

impl Call for IsCaughtUp {
    const KIND: u8 = 200;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        job.wait(move |env, tag| {
            let Some(key) = self.key(env.deps.ctx) else { return env.deps.ctx.rt.complete_job(tag, false) };
            let requester = LagRequester::CaughtUp(tag);
            let started = env.deps.with_groups(|groups, deps| groups.measure_lag(deps, key, requester));
            started.expect("only queries are limited");
        })
        .await
    }
}

/// Answers [`InternalEvent::GroupBacklogWanted`].
pub(super) async fn check(job: Job, group: GroupName) {
    let is_caught_up = is_caught_up(&job, &group).await;
    job.with(move |ctx| ctx.emit(InternalEvent::GroupBacklogChecked { group, is_caught_up })).await;
}

async fn is_caught_up(job: &Job, group: &GroupName) -> bool {
    let answers = job.ask_vnodes(TopicsOf { group: group.clone() }, Barriers::All, None).await;
    let Ok(topics) = answers.complete() else { return false };
    // The node that asks measures its own topic.
    if topics.len() <= 1 {
        return true;
    }
    if job.with(|ctx| ctx.meta.cluster().version() < Version::RELEASE_0_7).await {
        return false;
    }
    for topic in topics.into_keys() {
        let name = topic.clone();
        let vnode = job.with(move |ctx| ctx.meta.vnode_for_name(&name)).await;
        let reply = job.call_leader(vnode, IsCaughtUp { group: group.clone(), topic }, NODE_TIMEOUT).await;
        if !matches!(reply, Some((_, true))) {
            return false;
        }
    }
    true
}
