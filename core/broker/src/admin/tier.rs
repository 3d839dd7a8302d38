//! Starts the steps of the `tier` operation.

use wire::tier::Request;
use wire::{Payload, Reason};

use super::{Deps, Outcome, PENDING, propose, resolve_topic};
use crate::api::event::RequestId;
use crate::api::session::Session;
use crate::runtime::tags::admin::TopicChange;
use crate::tier::steps;

const STEPS_MAX: usize = 8;

pub(crate) fn serve(deps: &mut Deps<'_>, id: RequestId, session: Session, request: Request) -> Outcome {
    if let Request::Recall { topic } = request {
        // The mark outlasts any leader. Repair then rebuilds the replicas, and `tier` detaches the uploads.
        let topic = resolve_topic(&deps.ctx.meta, &topic)?;
        return propose(deps.ctx, id, &metadata::vnode::Command::Recall { topic }, TopicChange::Recall);
    }
    if deps.tier.state.steps >= STEPS_MAX {
        return Err(Reason::Overloaded);
    }
    deps.tier.state.steps += 1;
    deps.tier.spawn(|job| async move {
        let response = steps::run(&job, &session, request).await;
        job.with_env(move |env| {
            env.state.steps -= 1;
            env.ctx.reply(id, Payload::Tier(response));
        })
        .await;
    });
    PENDING
}
