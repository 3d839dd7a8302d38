//! Runs the requests that wait for other nodes as async functions.

use std::time::Duration;

use wire::Reason;

use super::{Admin, Deps, Outcome, PENDING, finish};
use crate::api::event::RequestId;
use crate::api::session::Session;
use crate::budget::Charge;
use crate::context::Context;
use crate::jobs::{self, Host};
use crate::runtime::tags::JobTag;

/// The requests of clients that run as jobs at one time.
pub(crate) const REQUESTS_MAX: usize = 1024;
/// The part of those that users divide among themselves. The rest is left for an operator who looks for the cause.
pub(super) const SHARED_REQUESTS_MAX: usize = REQUESTS_MAX * 3 / 4;
/// Short, because an operator waits for a node that hangs.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Job = jobs::Job<Admin>;

pub(crate) struct Env<'a> {
    pub(crate) admin: &'a mut Admin,
    pub(crate) deps: Deps<'a>,
}

impl AsMut<Context> for Env<'_> {
    fn as_mut(&mut self) -> &mut Context {
        self.deps.ctx
    }
}

impl Host for Admin {
    type Env<'a> = Env<'a>;
    const FIRST_TAG: JobTag = JobTag(1 << 63);
    /// The client retries, perhaps through another node.
    const LEADER_SEARCH: Duration = Duration::from_millis(300);
}

impl Admin {
    /// Replies to `id` with the outcome of `work`, which is dropped if the connection closes first.
    pub(crate) fn serve<F: Future<Output = Outcome> + 'static>(
        &mut self,
        id: RequestId,
        work: impl FnOnce(Job) -> F + 'static,
    ) -> Outcome {
        if !self.has_room_for_job() {
            return Err(Reason::Overloaded);
        }
        self.serve_admitted(id, work)
    }

    /// Like [`serve`](Self::serve), for requests whose number the caller bounds. Other requests cannot crowd them out.
    pub(crate) fn serve_admitted<F: Future<Output = Outcome> + 'static>(
        &mut self,
        id: RequestId,
        work: impl FnOnce(Job) -> F + 'static,
    ) -> Outcome {
        self.jobs.spawn_for(id.connection, move |job| async move {
            let outcome = work(job.clone()).await;
            job.with(move |ctx| finish(ctx, id, outcome)).await;
        });
        PENDING
    }

    /// Like [`serve`](Self::serve), for a request that any user may make. No user can take all the room.
    pub(crate) fn serve_in_share<F: Future<Output = Outcome> + 'static>(
        &mut self,
        id: RequestId,
        session: &Session,
        work: impl FnOnce(Job) -> F + 'static,
    ) -> Outcome {
        let slot = self.take_job_slot(&session.user)?;
        self.serve(id, move |job| async move {
            let _slot = slot;
            work(job).await
        })
    }

    /// Counts a job against the user's share, until the result is dropped.
    pub(super) fn take_job_slot(&mut self, user: &str) -> Result<Charge, Reason> {
        self.job_shares.account(user).try_take_slot().ok_or(Reason::Overloaded)
    }

    pub(super) fn has_room_for_job(&self) -> bool {
        self.jobs.client_count() < REQUESTS_MAX
    }

    /// Jobs also run on a suspended node, so that every request gets its reply.
    pub(crate) fn run_jobs<'a>(&'a mut self, deps: Deps<'a>) {
        let mut env = Env { admin: self, deps };
        while let Some(step) = env.admin.jobs.next_step() {
            step(&mut env);
        }
    }
}
