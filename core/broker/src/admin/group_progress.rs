//! Answers `group_progress`. Only the group's coordinator has the history that a state needs.

use bytes::Bytes;
use peer::Message;
use peer::message::ForwardReply;
use types::{Codec, NodeId};
use wire::response::GroupProgress;
use wire::{Payload, Reason};

use super::{Deps, Outcome, PENDING, forward, respond, response_body};
use crate::api::event::{CallId, RequestId};
use crate::context::Context;
use crate::groups::GroupKey;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::admin::AdminCall;
use crate::runtime::tags::groups::LagRequester;

/// First byte of the forwarded body, followed by the group's key.
pub(super) const TAG: u8 = 0x91;

pub(super) fn start(ctx: &mut Context, id: RequestId, key: GroupKey) -> Outcome {
    let target = Target::Topic(key.topic);
    let request = forward((TAG, key).to_bytes());
    ctx.call_leader(target, request, Retry::Idempotent, AdminCall::GroupProgress(id));
    PENDING
}

pub(super) fn on_call(ctx: &mut Context, id: RequestId, result: CallResult) {
    let body = result.map_or(Err(Reason::Unavailable), |(_, response)| response_body(response));
    let progress = body.and_then(|body| GroupProgress::from_bytes(body).map_err(|_| Reason::Unavailable));
    ctx.reply(id, progress.map(|progress| Payload::GroupProgress(Box::new(progress))));
}

pub(super) fn answer(deps: &mut Deps<'_>, node: NodeId, call: CallId, body: Bytes) {
    let key = <(u8, GroupKey)>::from_bytes(body).ok().filter(|_| deps.ctx.rt.is_serving());
    let Some((vnode, key)) = key.and_then(|(_, key)| Some((deps.ctx.meta.owner_of(key.topic)?, key))) else {
        return respond(deps.ctx, node, call, None);
    };
    let refusal = if !deps.ctx.raft.leads(vnode) || !deps.ctx.meta.holds_positions(key.topic) {
        ForwardReply::NotServed { hint: deps.ctx.raft.leader_hint(&deps.ctx.meta, vnode) }
    } else if deps
        .with_groups(|it, deps| it.measure_lag(deps, key, LagRequester::Progress(node, call)))
        .is_err()
    {
        ForwardReply::Overloaded
    } else {
        return;
    };
    deps.ctx.rt.respond(node, call, Message::ForwardReply(refusal));
}
