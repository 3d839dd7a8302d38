//! What a topic's deletion or seal waits for. Every range of the topic reports it.

use metadata::vnode::Life;
use types::collections::SortedSet;
use types::{TopicId, quorum};

use super::cause::Cause;
use super::view::View;

pub(super) fn cause_of_closing(view: &View<'_>, topic: TopicId) -> Option<Cause> {
    let life = view.ctx.meta.life(topic).filter(|life| !life.accepts_appends())?;
    let unfenced = view.maintenance.closer().unfenced(view.ctx, topic);
    let (code, is) = match life {
        Life::Deleting { .. } | Life::Trashed { .. } => ("topic_deleting", "is being deleted"),
        _ if unfenced.is_empty() => return None,
        _ => ("topic_not_fenced", "is sealed"),
    };
    let mut primaries = SortedSet::new();
    let mut needed = SortedSet::new();
    for (_, segment) in &unfenced {
        let primary = segment.replicas[0];
        let total = segment.replicas.len();
        let (up, down): (Vec<_>, Vec<_>) =
            segment.replicas.iter().copied().partition(|node| view.is_up(*node));
        primaries.insert(primary);
        if !view.is_up(primary) && up.len() < quorum::seal_count(total) {
            needed.extend(down);
        }
    }
    let text = format!("the topic {is}, but {} of its segments may still accept records", unfenced.len());
    let cause = if !needed.is_empty() {
        Cause::stalled(
            code,
            format!("{text}: waiting for {}", view.node_names(needed)),
            "restore those nodes. `malachi topic delete --force` deletes the topic without them, but if they \
             are running, they can still acknowledge records into it, which are lost",
        )
    } else if primaries.is_empty() {
        Cause::waiting(code, "the topic is fenced, and its metadata is being removed", "no action needed")
    } else {
        let text =
            format!("{text}: waiting for {} to confirm, or for a failover", view.node_names(primaries));
        Cause::waiting(code, text, "if it lasts, run `malachi explain node` on those nodes")
    };
    Some(view.vnode_quorum_cause(topic).unwrap_or(cause))
}
