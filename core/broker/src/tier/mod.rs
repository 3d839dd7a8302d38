//! Tiered storage's background work: uploads, eviction, backup rounds, the sweep and folding.
//!
//! Each is an async function, which `jobs` runs. Reads of remote data are in `replica`.
//!
//! Nothing in the location is overwritten, and the writer reads every part back. Eviction needs a manifest that names
//! the upload, and the location's word that all its parts still exist. Segments stay local until the transaction ledger
//! has passed them, and a range's newest ones for a while longer, because retries of native producers are refused once
//! their first attempt may have been evicted.
//!
//! Repair uses the location as its last source. A damaged upload is detached once a replica is verified, and is then
//! uploaded again. A recall verifies each replica before it detaches the upload.

mod calls;
mod copy;
mod cut;
mod detach;
mod ends;
mod erasure;
mod evict;
mod export;
mod fold;
pub(crate) mod name_guard;
mod ownership;
mod pacer;
mod pack;
pub(crate) mod pause;
pub(crate) mod requested;
mod roll;
mod round;
mod scan;
mod scrub;
pub(crate) mod status;
pub(crate) mod steps;
mod store;
mod upload;

use std::time::Duration;

use peer::Message;
use types::NodeId;

use crate::api::event::CallId;
use crate::context::Context;
use crate::jobs::{Host, Job, Jobs};
use crate::read::Reader;
use crate::runtime::InternalEvent;
use crate::runtime::pace::concerns_idle_ranges;
use crate::runtime::tags::JobTag;
use crate::transactions::Transactions;
use crate::write::Writer;

pub(crate) type JobContext = Job<Tier>;

#[derive(Debug, Default)]
pub(crate) struct Tier {
    pub(crate) jobs: Jobs<Tier>,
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
    pub(crate) requested_cuts: requested::Cuts,
    pub(crate) cut_parts: requested::parts::Parts,
    /// The number of operator's steps that are running.
    pub(crate) steps: usize,
    /// Until when a cut that has begun here counts as running, unless it ends first.
    cutting_until: types::Instant,
    /// Counts the events after which each scan runs a pass.
    wake_ups: u64,
    #[cfg(test)]
    pub(crate) passes: usize,
}

impl State {
    /// Whether a backup is making its cut, which topics that move between vnodes would spoil.
    pub(crate) fn is_cutting(&self, now: types::Instant) -> bool {
        now < self.cutting_until
    }

    fn begin_cut(&mut self, now: types::Instant) {
        self.cutting_until = now.plus(round::CALL_TIMEOUT);
    }

    fn end_cut(&mut self) {
        self.cutting_until = types::Instant::default();
    }
}

/// The lower owners that a job may call, and the state of the jobs.
pub(crate) struct Env<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a mut Writer,
    pub(crate) reader: &'a mut Reader,
    pub(crate) transactions: &'a mut Transactions,
    pub(crate) state: &'a mut State,
}

impl AsMut<Context> for Env<'_> {
    fn as_mut(&mut self) -> &mut Context {
        self.ctx
    }
}

impl Host for Tier {
    type Env<'a> = Env<'a>;
    const FIRST_TAG: JobTag = JobTag(0);
    /// Outlasts an election.
    const LEADER_SEARCH: Duration = Duration::from_secs(5);
}

impl Tier {
    /// Starts the endless jobs when the cluster first has a location.
    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        self.state.wake_ups += u64::from(concerns_idle_ranges(event));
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
        let is_ready = ctx.rt.is_serving();
        self.jobs.on_request(ctx, node, call, message, is_ready, calls::answer);
    }

    /// Starts a job within this step. The caller bounds their number.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&mut self, job: impl FnOnce(JobContext) -> F) {
        self.jobs.spawn(job);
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
        if !self.jobs.is_runnable() || !ctx.rt.is_serving() {
            return false;
        }
        let mut env = Env { ctx, writer, reader, transactions, state: &mut self.state };
        while let Some(step) = self.jobs.next_step() {
            step(&mut env);
        }
        true
    }
}
