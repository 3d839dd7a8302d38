//! Requests from a job to other nodes, where a new job answers them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use peer::Message;
use peer::message::JobReply;
use types::codec::Codec;
use types::{NodeId, VnodeId};

use super::{Host, Job, Jobs};
use crate::api::event::CallId;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::tags::JobCall;
use crate::runtime::{CallError, CallResult};

/// The lower kinds belong to `tier` and `share_groups`, and a few of the higher ones to `balancer`.
pub(crate) const FIRST_ADMIN_KIND: u8 = 128;

/// A request. Its handler may outlive the caller's timeout.
pub(crate) trait Call: Codec + 'static {
    /// Identifies the request in its host's `calls::answer`. Never reused.
    const KIND: u8;
    /// A node refuses further requests of this kind while it is answering this many.
    const CONCURRENT_MAX: usize = 1024;
    /// Applies to calls to a leader.
    const RETRY: Retry = Retry::IfNotExecuted;
    type Host: Host;
    type Reply: Codec;

    async fn serve(self, job: &Job<Self::Host>) -> Self::Reply;
}

/// What several nodes have replied to one request.
#[derive(Debug)]
pub(crate) struct NodeAnswers<R> {
    pub(crate) answers: Vec<(NodeId, R)>,
    /// The names of the nodes that did not answer.
    pub(crate) missing: Vec<String>,
}

/// Returns the encoded reply. `None` if the request is invalid or one too many.
pub(crate) async fn serve<C: Call>(job: &Job<C::Host>, body: Bytes) -> Option<Bytes> {
    let request = C::from_bytes(body).ok()?;
    let serving = job.0.serving.borrow().get(&C::KIND).copied().unwrap_or(0);
    if serving >= C::CONCURRENT_MAX {
        return None;
    }
    job.0.serving.borrow_mut().insert(C::KIND, serving + 1);
    let reply = request.serve(job).await;
    *job.0.serving.borrow_mut().get_mut(&C::KIND).expect("counted above") -= 1;
    Some(reply.to_bytes())
}

impl<H: Host> Jobs<H> {
    /// Has `answer` serve a [`Message::Job`], if this node is ready and leads the Raft group that it names.
    pub(crate) fn on_request<F: Future<Output = Option<Bytes>> + 'static>(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        message: Message,
        is_ready: bool,
        answer: impl FnOnce(Job<H>, u8, Bytes) -> F + 'static,
    ) {
        let Message::Job { leader_of, kind, body } = message else { return };
        if !is_ready || leader_of.is_some_and(|group| !ctx.raft.leads(group)) {
            let hint = leader_of.and_then(|group| ctx.raft.leader_hint(&ctx.meta, group));
            return ctx.rt.respond(node, call, Message::JobReply(JobReply::NotServed { hint }));
        }
        let is_local = node == ctx.rt.config.node;
        self.spawn(move |job| async move {
            let body = answer(job.clone(), kind, body).await;
            let reply = body
                .map(|body| Message::JobReply(JobReply::Response(body)))
                .filter(|reply| is_local || reply.fits_stream())
                .unwrap_or(Message::JobReply(JobReply::Overloaded));
            job.with(move |ctx| ctx.rt.respond(node, call, reply)).await;
        });
    }
}

impl<H: Host> Job<H> {
    /// `None` if the outcome is unknown. A message to this node has no timeout.
    pub(crate) async fn rpc(&self, node: NodeId, message: Message, timeout: Duration) -> Option<Message> {
        if !self.with(move |ctx| ctx.rt.liveness.is_up(node)).await {
            return None;
        }
        self.wait(move |env, tag| _ = env.as_mut().rt.call(node, tag, message, timeout)).await
    }

    /// Like [`rpc`](Self::rpc), for a typed request.
    pub(crate) async fn call<C: Call>(
        &self,
        node: NodeId,
        request: C,
        timeout: Duration,
    ) -> Option<C::Reply> {
        let message = encode(None, &request)?;
        decode::<C>(self.rpc(node, message, timeout).await?).ok()
    }

    /// Asks every node of the cluster at once, including this one.
    pub(crate) async fn ask_nodes<C: Call + Clone>(
        &self,
        request: C,
        timeout: Duration,
    ) -> NodeAnswers<C::Reply> {
        let nodes = self.with(|ctx| Vec::from_iter(ctx.meta.cluster().nodes().map(|(node, _)| node))).await;
        self.ask_each(nodes, request, timeout).await
    }

    pub(crate) async fn ask_each<C: Call + Clone>(
        &self,
        nodes: Vec<NodeId>,
        request: C,
        timeout: Duration,
    ) -> NodeAnswers<C::Reply> {
        let replies = join_all(nodes.iter().map(|node| self.call(*node, request.clone(), timeout))).await;
        let mut answers = Vec::new();
        let mut missing = Vec::new();
        for (node, reply) in nodes.into_iter().zip(replies) {
            match reply {
                Some(reply) => answers.push((node, reply)),
                None => missing.push(self.with(move |ctx| node_name(&ctx.meta, node)).await),
            }
        }
        NodeAnswers { answers, missing }
    }

    /// Calls the node that leads `group` when the request arrives, and also returns that node.
    pub(crate) async fn call_leader<C: Call>(
        &self,
        group: VnodeId,
        request: C,
        timeout: Duration,
    ) -> Option<(NodeId, C::Reply)> {
        self.try_call_leader(group, request, timeout).await.ok()
    }

    /// Like [`call_leader`](Self::call_leader), but says why there is no reply.
    pub(crate) async fn try_call_leader<C: Call>(
        &self,
        group: VnodeId,
        request: C,
        timeout: Duration,
    ) -> Result<(NodeId, C::Reply), CallError> {
        let message = encode(Some(group), &request).ok_or(CallError::Overloaded)?;
        let result: CallResult = self
            .wait(move |env, tag| {
                let tag = JobCall { tag, search: H::LEADER_SEARCH, timeout };
                env.as_mut().call_leader(Target::Group(group), message, C::RETRY, tag);
            })
            .await;
        let (node, reply) = result?;
        Ok((node, decode::<C>(reply)?))
    }
}

pub(crate) fn node_name(meta: &Catalog, node: NodeId) -> String {
    meta.cluster().node(node).map_or_else(|| node.to_string(), |row| row.name.as_str().to_owned())
}

pub(crate) fn encode<C: Call>(leader_of: Option<VnodeId>, request: &C) -> Option<Message> {
    Some(Message::Job { leader_of, kind: C::KIND, body: request.to_bytes() }).filter(Message::fits_stream)
}

pub(crate) fn decode<C: Call>(reply: Message) -> Result<C::Reply, CallError> {
    match reply {
        Message::JobReply(JobReply::Response(body)) => {
            C::Reply::from_bytes(body).map_err(|_| CallError::Unknown)
        }
        Message::JobReply(JobReply::Overloaded) => Err(CallError::Overloaded),
        _ => Err(CallError::Unknown),
    }
}
