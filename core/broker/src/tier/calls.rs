//! Requests from a job to another node, where a new job answers them.

use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use peer::message::ForwardReply;
use types::codec::Codec;
use types::{NodeId, VnodeId};

use super::JobContext;
use crate::api::event::CallId;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::JobCall;

/// A request. Its handler bounds how many it serves at once, and may outlive the caller's timeout.
pub(crate) trait Call: Codec + 'static {
    /// Identifies the request in [`answer`]. Never reused.
    const KIND: u8;
    type Reply: Codec;

    async fn serve(self, job: &JobContext) -> Self::Reply;
}

async fn answer(job: &JobContext, kind: u8, body: Bytes) -> Option<Bytes> {
    async fn serve<C: Call>(job: &JobContext, body: Bytes) -> Option<Bytes> {
        Some(C::from_bytes(body).ok()?.serve(job).await.to_bytes())
    }
    match kind {
        super::upload::Upload::KIND => serve::<super::upload::Upload>(job, body).await,
        super::evict::Measure::KIND => serve::<super::evict::Measure>(job, body).await,
        super::detach::Confirm::KIND => serve::<super::detach::Confirm>(job, body).await,
        super::status::AskStatus::KIND => serve::<super::status::AskStatus>(job, body).await,
        super::name_guard::FindReader::KIND => serve::<super::name_guard::FindReader>(job, body).await,
        super::export::Begin::KIND => serve::<super::export::Begin>(job, body).await,
        super::pause::Pause::KIND => serve::<super::pause::Pause>(job, body).await,
        super::pause::Resume::KIND => serve::<super::pause::Resume>(job, body).await,
        super::export::Cut::KIND => serve::<super::export::Cut>(job, body).await,
        super::export::Export::KIND => serve::<super::export::Export>(job, body).await,
        super::export::Written::KIND => serve::<super::export::Written>(job, body).await,
        super::ends::Ends::KIND => serve::<super::ends::Ends>(job, body).await,
        super::steps::Probe::KIND => serve::<super::steps::Probe>(job, body).await,
        super::steps::Usage::KIND => serve::<super::steps::Usage>(job, body).await,
        _ => None,
    }
}

pub(super) async fn respond(job: JobContext, (node, call): (NodeId, CallId), kind: u8, body: Bytes) {
    let reply = answer(&job, kind, body).await.map(|body| Message::JobReply(ForwardReply::Response(body)));
    let reply = reply.filter(Message::fits_stream).unwrap_or(Message::JobReply(ForwardReply::Overloaded));
    job.with(move |ctx| ctx.rt.respond(node, call, reply)).await;
}

impl JobContext {
    /// `None` if the outcome is unknown. A call to this node has no timeout.
    pub(crate) async fn call<C: Call>(
        &self,
        node: NodeId,
        request: C,
        timeout: Duration,
    ) -> Option<C::Reply> {
        let message = encode(None, &request)?;
        self.with(move |ctx| node == ctx.rt.config.node || ctx.rt.liveness.is_up(node)).await.then_some(())?;
        let reply: Option<Message> =
            self.wait(move |env, tag| _ = env.ctx.rt.call(node, tag, message, timeout)).await;
        decode::<C>(reply?)
    }

    /// Calls the node that leads `group` when the request arrives, and also returns that node.
    pub(crate) async fn call_leader<C: Call>(
        &self,
        group: VnodeId,
        request: C,
        timeout: Duration,
    ) -> Option<(NodeId, C::Reply)> {
        let target = Target::Group(group);
        let message = encode(Some(group), &request)?;
        let result: CallResult = self
            .wait(move |env, tag| {
                env.ctx.call_leader(target, message, Retry::IfNotExecuted, JobCall { tag, timeout })
            })
            .await;
        result.ok().and_then(|(node, reply)| Some((node, decode::<C>(reply)?)))
    }
}

fn encode<C: Call>(leader_of: Option<VnodeId>, request: &C) -> Option<Message> {
    Some(Message::Job { leader_of, kind: C::KIND, body: request.to_bytes() }).filter(Message::fits_stream)
}

fn decode<C: Call>(reply: Message) -> Option<C::Reply> {
    let Message::JobReply(ForwardReply::Response(body)) = reply else { return None };
    C::Reply::from_bytes(body).ok()
}
