//! The part of `explain balance` that is about draining nodes. A census says what they hold and wait for.

use futures_util::future::join_all;
use metadata::cluster::NodeState;
use types::NodeId;
use wire::request::NodeChange;
use wire::response::Explanation;

use super::cause::{Cause, with_fact};
use crate::admin::census::Barriers;
use crate::admin::census::usage::{HostedBy, Tally};
use crate::admin::cluster::node_usage;
use crate::admin::job::Job;
use crate::api::session::Session;
use crate::context::Context;
use crate::jobs::calls::node_name;
use crate::metadata::Catalog;

/// Further draining nodes are left out, because each costs a census.
const NODES_MAX: usize = 4;

enum Drain {
    Blocked(Cause),
    Running(Cause),
    Finished(String),
}

/// Adds the fact `drain` for each draining node. A blocked drain outranks every other cause, and a running one those
/// that say that nothing is left to do.
pub(super) async fn with_drains(job: &Job, session: &Session, mut explanation: Explanation) -> Explanation {
    let nodes = job.with(|ctx| draining_nodes(&ctx.meta)).await;
    let drains = join_all(nodes.into_iter().map(|node| inspect(job, session.clone(), node))).await;
    for drain in drains {
        let (cause, outranks) = match drain {
            Drain::Blocked(cause) => (cause, explanation.cause != "drain_blocked"),
            Drain::Running(cause) => {
                (cause, explanation.cause == "balanced" || explanation.cause == "limited")
            }
            Drain::Finished(text) => {
                explanation = with_fact(explanation, "drain", text);
                continue;
            }
        };
        explanation = with_fact(explanation, "drain", cause.text().to_owned());
        if outranks {
            let outer = cause.into_explanation(explanation.reported_by, Vec::new());
            explanation = Explanation { facts: explanation.facts, ..outer };
        }
    }
    explanation
}

fn draining_nodes(meta: &Catalog) -> Vec<NodeId> {
    let draining = meta.cluster().nodes().filter(|(_, row)| row.state == NodeState::Draining);
    draining.map(|(node, _)| node).take(NODES_MAX).collect()
}

async fn inspect(job: &Job, session: Session, node: NodeId) -> Drain {
    let mut tally = job.ask_vnodes(HostedBy { node }, Barriers::None, None).await;
    job.with(move |ctx| {
        tally.found.demands.redact(ctx, &session);
        judge(ctx, node, &tally)
    })
    .await
}

fn judge(ctx: &Context, node: NodeId, tally: &Tally) -> Drain {
    let name = node_name(&ctx.meta, node);
    let hosted = node_usage(ctx, node, tally);
    if let Some(obstacle) = tally.found.demands.obstacle(ctx, node, NodeChange::Drain, &hosted) {
        let text = format!("{name} cannot finish draining: {}", obstacle.text);
        return Drain::Blocked(Cause::stalled("drain_blocked", text, obstacle.next_step));
    }
    if hosted.vnode_count == 0 && hosted.segments == 0 && tally.usage_failure().is_none() {
        return Drain::Finished(format!("{name} holds no vnodes or replicas"));
    }
    let text =
        format!("{name} is draining: {} vnodes and {} replicas remain", hosted.vnode_count, hosted.segments);
    Drain::Running(Cause::waiting("draining", text, "no action needed"))
}
