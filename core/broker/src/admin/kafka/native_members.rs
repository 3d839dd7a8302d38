//! Finds the native members of groups, so that Kafka's tools do not take a running group for an abandoned one.
//!
//! Only the leader of a topic's vnode knows them. A census cannot ask, because any member may answer that.

use bytes::Bytes;
use peer::Message;
use peer::message::ForwardReply;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, MemberName, NodeId, RangeId, TopicName, VnodeId};
use wire::Reason;

use crate::admin::{Deps, forward, respond, response_body};
use crate::api::event::{CallId, RequestId};
use crate::api::kafka::groups::NativeGroups;
use crate::api::kafka::offsets::Reply;
use crate::api::session::Session;
use crate::auth;
use crate::budget::Charge;
use crate::context::Context;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::admin::AdminCall;

/// First byte of the forwarded body, followed by the vnode and what is [`Wanted`].
pub(in crate::admin) const TAG: u8 = 0x84;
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

#[derive(Debug, Default)]
pub(in crate::admin) struct Queries(SortedMap<RequestId, Query>);

#[derive(Debug)]
struct Query {
    session: Session,
    unanswered: usize,
    found: NativeGroups,
    _slot: Charge,
}

impl Queries {
    pub(in crate::admin) fn start(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        wanted: &Wanted,
        slot: Charge,
    ) {
        let session = session.clone();
        let vnodes = ctx.meta.all_vnodes();
        if vnodes.is_empty() {
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        self.0.insert(id, Query { session, unanswered: vnodes.len(), found: SortedMap::new(), _slot: slot });
        for vnode in vnodes {
            let request = forward((TAG, vnode, wanted.clone()).to_bytes());
            ctx.call_leader(Target::Group(vnode), request, Retry::Idempotent, AdminCall::NativeMembers(id));
        }
    }

    pub(in crate::admin) fn on_call(&mut self, ctx: &mut Context, id: RequestId, result: CallResult) {
        let query = self.0.get_mut(&id).expect("a query outlasts its calls");
        let body = result.ok().and_then(|(_, response)| response_body(response).ok());
        for (group, topic, members) in body.and_then(|it| Vec::<Row>::from_bytes(it).ok()).unwrap_or_default()
        {
            if auth::can_access_topic(ctx, &query.session, topic.as_str().as_bytes())
                && auth::can_describe_group(ctx, &query.session, group.as_bytes())
            {
                let group = query.found.entry(group).or_default();
                for (member, partitions) in members {
                    group.entry(member).or_default().insert(topic.clone(), partitions);
                }
            }
        }
        query.unanswered -= 1;
        if query.unanswered == 0 {
            ctx.reply(id, Reply::NativeMembers(std::mem::take(&mut query.found)));
            self.0.remove(&id);
        }
    }
}

pub(in crate::admin) fn answer(deps: &mut Deps<'_>, node: NodeId, call: CallId, body: Bytes) {
    let ctx = &mut *deps.ctx;
    let coordinator = deps.groups.coordinator();
    let Ok((_, vnode, wanted)) = <(u8, VnodeId, Wanted)>::from_bytes(body) else {
        return respond(ctx, node, call, None);
    };
    if !ctx.raft.leads(vnode) {
        let hint = ctx.raft.leader_hint(&ctx.meta, vnode);
        return ctx.rt.respond(node, call, Message::ForwardReply(ForwardReply::NotServed { hint }));
    }
    let state = ctx.meta.vnode_state(vnode);
    let mut bytes = 0;
    let rows = coordinator.with_members().filter_map(|key| -> Option<Row> {
        let topic = state.resolve(key.topic).ok()?;
        let members = match &wanted {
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
    let rows = Vec::from_iter(rows.take_while(|row| {
        bytes += row.encoded_len();
        bytes <= ANSWER_BYTES_MAX
    }));
    respond(ctx, node, call, Some(rows.to_bytes()));
}
