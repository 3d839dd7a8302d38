//! Forwards a console's reshard or rebalance to the leader of the cluster Raft group.
//!
//! The CLI reconnects to the leader instead. A browser cannot, because its session exists on one node only.
//! Both requests are idempotent, and neither is forwarded twice.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Request, Response, VectoredBuf};

use super::{Deps, Outcome, PENDING, forward, ready, ring};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::tags::admin::AdminRpc;

/// First byte of the forwarded body, followed by a request frame of the client protocol.
pub(super) const TAG: u8 = 0x81;
/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
const CALLS_MAX: usize = 64;
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests that await the leader's reply.
#[derive(Debug, Default)]
pub(super) struct LeaderCalls(BTreeMap<RequestId, ApiKey>);

impl LeaderCalls {
    pub(super) fn start(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: &Request,
    ) -> Outcome {
        let Context { rt, meta, .. } = &mut *deps.ctx;
        let peer = meta.leader(CLUSTER).filter(|node| *node != rt.config.node && rt.liveness.is_up(*node));
        // Only HTTP sessions use roles.
        let Some(to) = peer.filter(|_| session.uses_role) else { return ready(run(deps, request)?) };
        if self.0.len() >= CALLS_MAX {
            return Err(Reason::Overloaded);
        }
        let mut body = BytesMut::from(&[TAG][..]);
        request.encode(0, &mut body);
        rt.call(to, AdminRpc::Leader(id), forward(body.freeze()), RPC_TIMEOUT);
        self.0.insert(id, request.api_key());
        PENDING
    }

    pub(super) fn on_reply(&mut self, ctx: &mut Context, id: RequestId, body: Result<Bytes, Reason>) {
        let Some(key) = self.0.remove(&id) else { return };
        let decode = |body| match wire::response::Reply::split(body).and_then(|reply| reply.decode(key)) {
            Ok(Response::Ok(plan)) => Ok(plan),
            Ok(Response::Error(reason)) => Err(reason),
            _ => Err(Reason::InternalError),
        };
        ctx.reply(id, body.and_then(decode));
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.0.retain(|id, _| id.connection != connection);
    }
}

pub(super) fn answer_peer(deps: &mut Deps<'_>, body: &Bytes) -> Bytes {
    let result = match decode_request(body) {
        _ if !deps.ctx.rt.is_serving() => Err(Reason::Unavailable),
        Some(request) => run(deps, &request),
        None => Err(Reason::Unsupported),
    };
    let mut frame = VectoredBuf::new();
    result.map_or_else(Response::Error, Response::Ok).encode(0, &mut frame);
    frame.advance(LENGTH_BYTES);
    frame.copy_to_bytes(frame.remaining())
}

fn run(deps: &mut Deps<'_>, request: &Request) -> Result<Payload, Reason> {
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
