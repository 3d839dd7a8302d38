//! Tiered storage's background work: uploads, eviction, backup rounds, the sweep and folding.
//!
//! Each is an async function, which [`jobs`] runs. Reads of remote data are in `replica`.

pub(crate) mod calls;
mod copy;
mod detach;
mod ends;
mod erasure;
mod evict;
mod export;
mod fold;
pub(crate) mod jobs;
pub(crate) mod name_guard;
mod ownership;
mod pack;
pub(crate) mod pause;
mod roll;
mod round;
mod scan;
mod scrub;
pub(crate) mod status;
pub(crate) mod steps;
mod upload;

use std::any::Any;

use peer::Message;
use peer::message::ForwardReply;
use send_wrapper::SendWrapper;
use types::NodeId;

use crate::api::event::CallId;
use crate::context::Context;
use crate::read::Reader;
use crate::runtime::InternalEvent;
use crate::runtime::tags::JobTag;
use crate::transactions::Transactions;
use crate::write::Writer;
pub(crate) use jobs::JobContext;

#[derive(Debug, Default)]
pub(crate) struct Tier {
    /// Created on first use, after which the node must stay on its thread.
    executor: Option<SendWrapper<jobs::Executor>>,
    is_runnable: bool,
    has_started: bool,
    pub(crate) state: State,
}

/// What jobs share with each other and with `admin`.
#[derive(Debug, Default)]
pub(crate) struct State {
    uploads: upload::Uploads,
    damaged: scrub::Damaged,
    status_queries: usize,
    reader_searches: usize,
    rounds: round::Rounds,
    /// The number of operator's steps that are running.
    pub(crate) steps: usize,
}

/// The lower owners that a job may call, and the state of the jobs.
pub(crate) struct Env<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a mut Writer,
    pub(crate) reader: &'a mut Reader,
    pub(crate) transactions: &'a mut Transactions,
    pub(crate) state: &'a mut State,
}

impl Tier {
    /// Starts the endless jobs when the cluster first has a location.
    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        let may_start = matches!(event, InternalEvent::Serving | InternalEvent::MetadataAdvanced);
        if may_start
            && !self.has_started
            && ctx.rt.is_serving()
            && ctx.meta.cluster().tier().location().is_some()
        {
            self.has_started = true;
            self.spawn(fold::run);
            self.spawn(scan::run);
            self.spawn(round::run);
            self.spawn(evict::purge);
            self.spawn(scrub::run);
            self.spawn(roll::run);
            self.spawn(erasure::run);
        }
    }

    pub(crate) fn on_request(&mut self, ctx: &mut Context, node: NodeId, call: CallId, message: Message) {
        let Message::Job { leader_of, kind, body } = message else { return };
        if ctx.rt.is_serving() && leader_of.is_none_or(|group| ctx.raft.leads(group)) {
            return self.spawn(|job| calls::respond(job, (node, call), kind, body));
        }
        let hint = leader_of.and_then(|group| ctx.raft.leader_hint(&ctx.meta, group));
        ctx.rt.respond(node, call, Message::JobReply(ForwardReply::NotServed { hint }));
    }

    /// Starts a job within this step. The caller bounds their number.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&mut self, job: impl FnOnce(JobContext) -> F) {
        self.executor().job.spawn(job);
    }

    pub(crate) fn complete(&mut self, tag: JobTag, result: impl Any) {
        self.executor().complete(tag, Box::new(result));
    }

    fn executor(&mut self) -> &jobs::Executor {
        self.is_runnable = true;
        self.executor.get_or_insert_with(|| SendWrapper::new(jobs::Executor::default()))
    }

    /// Continues the jobs that can, and returns whether there were any. Nothing may be evicted or deleted because
    /// of metadata that no longer advances, so jobs stop with the node's service.
    pub(crate) fn run(
        &mut self,
        ctx: &mut Context,
        writer: &mut Writer,
        reader: &mut Reader,
        transactions: &mut Transactions,
    ) -> bool {
        let is_due = std::mem::take(&mut self.is_runnable) && ctx.rt.is_serving();
        let Some(executor) = self.executor.as_mut().filter(|_| is_due) else { return false };
        executor.run(&mut Env { ctx, writer, reader, transactions, state: &mut self.state });
        true
    }
}
