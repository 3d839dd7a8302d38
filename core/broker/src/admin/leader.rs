//! Forwards a console's reshard or rebalance to the leader of the cluster Raft group.
//!
//! The CLI reconnects to the leader instead. A browser cannot, because its session exists on one node only.

use bytes::{Buf, Bytes, BytesMut};
use peer::Message;
use peer::message::ForwardReply;
use types::NodeId;
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Request, Response, VectoredBuf};

use super::{Deps, Outcome, PENDING, forward, respond, response_body, ring};
use crate::api::event::{CallId, RequestId};
use crate::metadata::CLUSTER;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::tags::admin::AdminCall;
use crate::runtime::{CallError, CallResult};

/// First byte of the forwarded body, followed by a request frame of the client protocol.
pub(super) const TAG: u8 = 0x81;
/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

pub(super) fn start(deps: &mut Deps<'_>, id: RequestId, request: Request) -> Outcome {
    let mut body = BytesMut::from(&[TAG][..]);
    request.encode(0, &mut body);
    // A repetition could undo another operator's later reshard.
    deps.ctx.call_leader(
        Target::Group(CLUSTER),
        forward(body.freeze()),
        Retry::IfNotExecuted,
        AdminCall::Leader(id, Box::new(request)),
    );
    PENDING
}

pub(super) fn on_call(deps: &mut Deps<'_>, id: RequestId, request: &Request, result: CallResult) {
    let decode = |body| match wire::response::Reply::split(body).and_then(|it| it.decode(request.api_key())) {
        Ok(Response::Ok(plan)) => Ok(plan),
        Ok(Response::Error(reason)) => Err(reason),
        _ => Err(Reason::InternalError),
    };
    let result = match result {
        Ok((_, response)) => response_body(response).and_then(decode),
        // Any node can show a dry run's plan, along with the refusal.
        Err(CallError::NoLeader) => run(deps, request),
        Err(CallError::Overloaded) => Err(Reason::Overloaded),
        Err(CallError::Unknown) => Err(Reason::Timeout),
    };
    deps.ctx.reply(id, result);
}

pub(super) fn answer(deps: &mut Deps<'_>, node: NodeId, call: CallId, body: &Bytes) {
    if let Some(leader) = deps.ctx.raft.leader(CLUSTER).filter(|leader| *leader != deps.ctx.rt.config.node) {
        let redirect = ForwardReply::NotServed { hint: Some(leader) };
        return deps.ctx.rt.respond(node, call, Message::ForwardReply(redirect));
    }
    let result = match decode_request(body) {
        _ if !deps.ctx.rt.is_serving() => Err(Reason::Unavailable),
        Some(request) => run(deps, &request),
        None => Err(Reason::Unsupported),
    };
    let mut frame = VectoredBuf::new();
    result.map_or_else(Response::Error, Response::Ok).encode(0, &mut frame);
    frame.advance(LENGTH_BYTES);
    respond(deps.ctx, node, call, Some(frame.copy_to_bytes(frame.remaining())));
}

pub(super) fn run(deps: &mut Deps<'_>, request: &Request) -> Result<Payload, Reason> {
    match *request {
        Request::Reshard { to, dry_run } => ring::reshard(deps.ctx, deps.control, to, dry_run),
        Request::Rebalance { dry_run } => ring::rebalance(deps.ctx, deps.control, dry_run),
        _ => Err(Reason::Unsupported),
    }
}

fn decode_request(body: &Bytes) -> Option<Request> {
    let (envelope, payload) = Envelope::split(body.slice_ref(body.get(1 + LENGTH_BYTES..)?))?;
    Request::decode(ApiKey::from_number(envelope.api_key)?, payload).ok()
}
