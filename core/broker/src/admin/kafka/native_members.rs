//! Finds the native members of groups, so that Kafka's tools do not take a running group for an abandoned one.
//!
//! Only the leader of a topic's vnode knows them. A census cannot ask, because any member may answer that.

use futures_util::future::join_all;
use types::collections::SortedSet;
use types::{Codec, GroupName, MemberName, RangeId, TopicName, VnodeId};
use wire::Reason;

use crate::admin::job::{Job, NODE_TIMEOUT};
use crate::admin::{Admin, Deps, Outcome, ready};
use crate::api::kafka::groups::NativeGroups;
use crate::api::kafka::offsets::Reply;
use crate::api::session::Session;
use crate::auth;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;

/// One vnode's answer ends here.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Debug, Codec)]
#[repr(u8)]
pub(in crate::admin) enum Wanted {
    Members(SortedSet<GroupName>) = 0,
    /// The groups of these coordinator topics, without their members.
    Groups(SortedSet<TopicName>) = 1,
}

/// A group on one topic, and each member's partitions.
type Row = (GroupName, TopicName, Vec<(MemberName, SortedSet<u32>)>);

#[derive(Debug, Codec)]
pub(crate) struct FindMembers {
    vnode: VnodeId,
    wanted: Wanted,
}

impl Call for FindMembers {
    const KIND: u8 = 131;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    type Reply = Vec<Row>;

    async fn serve(self, job: &Job) -> Vec<Row> {
        job.with_env(move |env| local_rows(&env.deps, self.vnode, &self.wanted)).await
    }
}

/// A vnode without a leader has no members.
pub(in crate::admin) async fn find(job: &Job, session: Session, wanted: Wanted) -> Outcome {
    let vnodes = job.with(|ctx| ctx.meta.all_vnodes()).await;
    if vnodes.is_empty() {
        return Err(Reason::Unavailable);
    }
    let ask = |vnode| job.call_leader(vnode, FindMembers { vnode, wanted: wanted.clone() }, NODE_TIMEOUT);
    let answers = join_all(vnodes.into_iter().map(ask)).await;
    job.with(move |ctx| {
        let mut found = NativeGroups::new();
        for (group, topic, members) in answers.into_iter().flatten().flat_map(|(_, rows)| rows) {
            if auth::can_access_topic(ctx, &session, topic.as_str().as_bytes())
                && auth::can_describe_group(ctx, &session, group.as_bytes())
            {
                let group = found.entry(group).or_default();
                for (member, partitions) in members {
                    group.entry(member).or_default().insert(topic.clone(), partitions);
                }
            }
        }
        ready(Reply::NativeMembers(found))
    })
    .await
}

fn local_rows(deps: &Deps<'_>, vnode: VnodeId, wanted: &Wanted) -> Vec<Row> {
    let ctx = &*deps.ctx;
    let coordinator = deps.groups.coordinator();
    let state = ctx.meta.vnode_state(vnode);
    let mut bytes = 0;
    let rows = coordinator.with_members().filter_map(|key| -> Option<Row> {
        let topic = state.resolve(key.topic).ok()?;
        let members = match wanted {
            Wanted::Members(groups) if groups.contains(&key.group) => {
                coordinator.member_statuses(ctx.rt.now, &key)
            }
            Wanted::Groups(topics) if topics.contains(&key.group.coordinator_topic()) => Vec::new(),
            _ => return None,
        };
        let members = members.into_iter().map(|member| {
            let ranges =
                member.ranges.into_iter().filter_map(|seq| state.range(RangeId { topic: key.topic, seq }));
            (member.name, ranges.flat_map(|it| topic.partitions_in(it.span)).map(|it| it.number).collect())
        });
        Some((key.group.clone(), topic.name.clone(), members.collect()))
    });
    Vec::from_iter(rows.take_while(|row| {
        bytes += row.encoded_len();
        bytes <= ANSWER_BYTES_MAX
    }))
}
