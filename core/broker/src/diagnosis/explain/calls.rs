//! Asks the node that is responsible for a subject to explain it. If it does not, the local view has to do.

use std::time::Duration;

use futures_util::future::join;
use peer::Message;
use types::{Codec, NodeId, TopicId};
use wire::Reason;
use wire::request::Subject;
use wire::response::Explanation;

use super::view::View;
use super::{cause, explain_locally, group};
use crate::admin::Admin;
use crate::admin::job::{Job, NODE_TIMEOUT};
use crate::context::Context;
use crate::diagnosis::share_status::inspect;
use crate::groups::GroupKey;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;
use crate::runtime::CallError;
use crate::runtime::tags::groups::{GroupEvidence, LagRequester};

/// Outlasts a lag measurement and the call to the Kafka coordinator that follows it.
const GROUP_TIMEOUT: Duration = Duration::from_secs(4);
/// A group's coordinator may change during a measurement.
const COORDINATORS_ASKED_MAX: usize = 2;

#[derive(Debug)]
pub(super) enum Responder {
    Node(NodeId),
    Coordinator(GroupKey),
}

pub(super) async fn ask(job: &Job, responder: Responder, subject: Subject) -> Result<Explanation, Reason> {
    match responder {
        Responder::Node(node) => ask_node(job, node, subject).await,
        Responder::Coordinator(key) => ask_coordinator(job, key, subject).await,
    }
}

async fn ask_node(job: &Job, node: NodeId, subject: Subject) -> Result<Explanation, Reason> {
    let reply = job.call(node, Explain { subject: subject.clone() }, NODE_TIMEOUT).await;
    if let Some(report) = reply.flatten().filter(|report| report.reported_by == node) {
        return Ok(report);
    }
    let name = job.with_env(move |env| View::of(&env.deps).node_name(node)).await;
    let note = format!("{name} did not respond, so this report may be incomplete");
    Ok(cause::with_fact(local_view(job, subject).await?, "note", note))
}

async fn ask_coordinator(job: &Job, key: GroupKey, subject: Subject) -> Result<Explanation, Reason> {
    let topic = key.topic;
    for _ in 0..COORDINATORS_ASKED_MAX {
        let Some(vnode) = job.with(move |ctx| ctx.meta.owner_of(topic)).await else { break };
        match job.try_call_leader(vnode, ExplainGroup { key: key.clone() }, GROUP_TIMEOUT).await {
            Ok((_, GroupReply::Report(report))) => return Ok(*report),
            Ok((_, GroupReply::Moved)) => {}
            Ok((_, GroupReply::Overloaded)) | Err(CallError::Overloaded) => return Err(Reason::Overloaded),
            Err(CallError::NoLeader | CallError::Unknown) => break,
        }
    }
    local_view(job, subject).await
}

async fn local_view(job: &Job, subject: Subject) -> Result<Explanation, Reason> {
    job.with_env(move |env| explain_locally(&mut env.deps, &subject)).await
}

/// Asks about a range or a node.
#[derive(Debug, Codec)]
pub(crate) struct Explain {
    subject: Subject,
}

impl Call for Explain {
    const KIND: u8 = 192;
    type Host = Admin;
    /// The server decodes this, to add its checkup to a node's explanation of itself.
    type Reply = Option<Explanation>;

    async fn serve(self, job: &Job) -> Self::Reply {
        local_view(job, self.subject).await.ok()
    }
}

/// What a peer's request asks this node to explain. Its topic has to be loaded first.
pub(crate) fn subject_to_explain(request: &Message) -> Option<Subject> {
    let Message::Job { kind: Explain::KIND, body, .. } = request else { return None };
    Explain::from_bytes(body.clone()).ok().map(|call| call.subject)
}

#[derive(Debug, Codec)]
pub(crate) struct ExplainGroup {
    key: GroupKey,
}

#[derive(Debug, Codec)]
#[repr(u8)]
pub(crate) enum GroupReply {
    Report(Box<Explanation>) = 0,
    Overloaded = 1,
    /// The topic has another coordinator by now, or is gone.
    Moved = 2,
}

impl Call for ExplainGroup {
    const KIND: u8 = 193;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    type Reply = GroupReply;

    async fn serve(self, job: &Job) -> GroupReply {
        let key = self.key;
        let (evidence, share) = join(measure(job, key.clone()), inspect(job, key.clone())).await;
        let share = share.ok().flatten();
        job.with_env(move |env| match evidence {
            Ok((measured, kafka)) if leads(env.deps.ctx, key.topic) => {
                let view = View::of(&env.deps);
                let explanation = group::explain_group(&view, &key, &measured, &kafka, share.as_ref());
                GroupReply::Report(Box::new(explanation))
            }
            Err(Reason::Overloaded) => GroupReply::Overloaded,
            _ => GroupReply::Moved,
        })
        .await
    }
}

async fn measure(job: &Job, key: GroupKey) -> GroupEvidence {
    job.wait(move |env, tag| {
        let started = if leads(env.deps.ctx, key.topic) {
            env.deps.with_groups(|groups, deps| groups.measure_lag(deps, key, LagRequester::Explain(tag)))
        } else {
            Err(Reason::Unavailable)
        };
        if let Err(reason) = started {
            env.deps.ctx.rt.complete_job(tag, GroupEvidence::Err(reason));
        }
    })
    .await
}

fn leads(ctx: &Context, topic: TopicId) -> bool {
    ctx.meta.resolve(topic).is_ok() && ctx.meta.owner_of(topic).is_some_and(|vnode| ctx.raft.leads(vnode))
}
