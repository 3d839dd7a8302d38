//! Kafka's share groups, which lock single records instead of assigning partitions.
//!
//! ```text
//! serving node                          leader of the topic's vnode         Raft
//! sessions ── Acquire, Settle (calls) ─▶ queues ─▶ locks ── outcomes ─────▶ start offset and runs
//!     └ the connection reads the records    └ dead_letters
//! ```
//!
//! Records never pass through the leader, except as dead letters. Locks are only in its memory, so a new leader
//! delivers the unacknowledged records again. A group that keeps its keys in order stores them: see [`ordered`]. The
//! members belong to `kafka_groups`.
//!
//! Kafka keeps its locks at the partition's leader. Here that leader is only a hint, and nothing fences it, whereas a
//! vnode's leader has a term, and grants only after a read barrier.
//!
//! A fetch first *settles* its acknowledgements, then *acquires* offsets, and reads them. It *concludes* by returning
//! those that did not fit, which counts as no delivery, and by reporting the *holes* that had no record as finished.
//! One that has less than `MinBytes` returns its offsets before it waits, so that no lock's time runs meanwhile.
//!
//! A member learns of a topic only once the group has a row there, or `latest` would skip what is produced in between.

pub(crate) mod beyond_start;
pub(crate) mod calls;
mod dead_letters;
mod deliverers;
mod locks;
pub(crate) mod ordered;
mod queue;
mod queues;
pub(crate) mod redelivery;
mod sessions;
pub(crate) mod skip;

use std::time::Duration;

use peer::Message;
use types::NodeId;

use crate::api::event::{CallId, RequestId};
use crate::api::kafka::share::Request;
use crate::api::kafka::share_stats::ShareStats;
use crate::api::session::Session;
use crate::context::Context;
use crate::jobs::{self, Host, Jobs};
use crate::read::Reader;
use crate::runtime::InternalEvent;
use crate::runtime::tags::JobTag;
use crate::runtime::tags::share_groups::ShareTimer;
use crate::write::Writer;

pub(crate) type Job = jobs::Job<ShareGroups>;

#[derive(Debug, Default)]
pub(crate) struct ShareGroups {
    pub(crate) jobs: Jobs<ShareGroups>,
    /// As the leader of vnodes.
    queues: queues::Queues,
    dead_letters: dead_letters::DeadLetters,
    /// As the node that clients are connected to.
    sessions: sessions::Sessions,
}

/// The owners below `ShareGroups`.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a mut Writer,
    pub(crate) reader: &'a mut Reader,
}

/// What a job can reach.
pub(crate) struct Env<'a> {
    share: &'a mut ShareGroups,
    deps: Deps<'a>,
}

impl AsMut<Context> for Env<'_> {
    fn as_mut(&mut self) -> &mut Context {
        self.deps.ctx
    }
}

impl Host for ShareGroups {
    type Env<'a> = Env<'a>;
    const FIRST_TAG: JobTag = JobTag(1 << 62);
    /// A fetch asks again soon, and its other topics wait meanwhile.
    const LEADER_SEARCH: Duration = Duration::from_millis(300);
}

impl ShareGroups {
    pub(crate) fn stats(&self) -> ShareStats {
        self.dead_letters.stats(self.queues.stats())
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        self.dead_letters.on_event(deps.ctx, &mut self.jobs, event);
        self.sessions.on_event(deps, &mut self.jobs, event);
    }

    pub(crate) fn on_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        self.sessions.on_request(deps, &mut self.jobs, id, session, request);
    }

    /// Whether the members that this node serves have records that they have yet to acknowledge.
    pub(crate) fn awaits_acknowledgements(&self, ctx: &Context) -> bool {
        self.sessions.awaits_acknowledgements(ctx)
    }

    /// Whether some of those are of an ordered group.
    pub(crate) fn holds_keys(&self, ctx: &Context) -> bool {
        self.sessions.holds_keys(ctx)
    }

    /// The long poll of a line of fetches has ended.
    pub(crate) fn on_woken(&mut self, deps: &mut Deps<'_>, line: u64) {
        self.sessions.on_poll_ended(deps, &mut self.jobs, line);
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>, timer: ShareTimer) {
        let ctx = &mut *deps.ctx;
        match timer {
            ShareTimer::Fetch(id) => self.sessions.on_fetch_timer(deps, &mut self.jobs, id),
            ShareTimer::Line(line) => self.sessions.on_line_timer(deps, &mut self.jobs, line),
            ShareTimer::DeadLetters(key) => self.dead_letters.on_dead_records(ctx, &mut self.jobs, &key),
            ShareTimer::Discards => self.dead_letters.on_discard_timer(ctx),
            ShareTimer::Locks(key) => {
                ordered::leader::on_timer(self, ctx, &key);
                if let Some(outcomes) = self.queues.on_timer(ctx, &key) {
                    self.jobs.spawn(move |job| async move { _ = queues::commit(&job, outcomes).await });
                }
            }
        }
    }

    pub(crate) fn on_job_request(&mut self, ctx: &mut Context, node: NodeId, call: CallId, message: Message) {
        let is_ready = ctx.rt.is_serving();
        self.jobs.on_request(ctx, node, call, message, is_ready, calls::answer);
    }

    /// Jobs also run on a suspended node, so that every request gets its reply.
    pub(crate) fn run_jobs<'a>(&'a mut self, deps: Deps<'a>) {
        let mut env = Env { share: self, deps };
        while let Some(step) = env.share.jobs.next_step() {
            step(&mut env);
        }
    }
}
