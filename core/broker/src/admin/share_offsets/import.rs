//! Gives a share group the start offsets and the finished runs that it has in the source of an imported topic.
//!
//! They replace whatever the group has done here. That can repeat a record, but skips only those that the source's
//! group has finished. So a member that joins right after the check for members does no harm.

use std::sync::Arc;

use bytes::Bytes;
use peer::Message;
use types::mirror::FinishedRuns;
use types::{Offset, TopicId, TopicName};
use wire::{Payload, Reason};

use super::leader::{Action, AtRow};
use crate::admin::import::check_idle;
use crate::admin::job::{Job, NODE_TIMEOUT};
use crate::admin::{Admin, Outcome, ready};
use crate::api::kafka::share_offsets::{Error, Starts};
use crate::api::session::Session;
use crate::groups::GroupKey;
use crate::jobs::Host;
use crate::kafka_groups::{coordinator_vnode, group_name};
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::JobCall;

pub(in crate::admin) struct ImportedStarts {
    topic: TopicName,
    key: GroupKey,
    /// One for each partition.
    starts: Vec<Offset>,
    /// Who is charged for a new group.
    user: Arc<str>,
}

impl ImportedStarts {
    /// The topic has this id and this number of partitions.
    pub(in crate::admin) fn new(
        topic: TopicName,
        (id, partitions): (TopicId, usize),
        group: &Bytes,
        starts: Vec<Offset>,
        session: &Session,
    ) -> Result<Self, Reason> {
        if starts.is_empty() || starts.len() > partitions {
            return Err(Reason::NoSuchRange);
        }
        let key = GroupKey { topic: id, group: group_name(group).map_err(|_| Reason::InvalidGroup)? };
        Ok(Self { topic, key, starts, user: session.user.clone() })
    }

    pub(in crate::admin) async fn store(self, job: Job, finished: FinishedRuns) -> Outcome {
        let Self { topic, key, starts, user } = self;
        let name = topic.clone();
        let vnode = job.with(move |ctx| ctx.meta.vnode_for_name(&name)).await;
        let group = key.group.clone();
        let members: CallResult = job
            .wait(move |env, tag| {
                let coordinator = Target::Group(coordinator_vnode(&env.deps.ctx.meta, &group));
                let tag = JobCall { tag, search: Admin::LEADER_SEARCH, timeout: NODE_TIMEOUT };
                env.deps.ctx.call_leader(
                    coordinator,
                    Message::KafkaGroup { group, topic },
                    Retry::Idempotent,
                    tag,
                );
            })
            .await;
        check_idle(members)?;
        let starts: Starts = (0..).zip(starts.iter().map(|start| start.0)).collect();
        AtRow { key, action: Action::Import { starts, user, finished } }
            .send(&job, vnode)
            .await
            .map_err(reason_of)?;
        ready(Payload::Empty)
    }
}

fn reason_of(error: Error) -> Reason {
    match error {
        Error::Denied => Reason::NotImporting,
        Error::WrongKind => Reason::WrongGroupKind,
        Error::TooManyGroups => Reason::TooManyGroups,
        Error::InvalidOffset => Reason::MalformedRequest,
        Error::Unknown => Reason::Timeout,
        Error::Unsupported => Reason::UpgradePending,
        Error::Unavailable | Error::NoTopic | Error::NoRow => Reason::Unavailable,
    }
}
