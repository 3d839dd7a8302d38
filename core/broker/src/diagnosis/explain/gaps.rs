//! Explains records that consumers cannot read, because they are lost or all their replicas are unreachable.

use metadata::vnode::{LossState, Segment};
use storage::store::Status;
use types::collections::SortedMap;
use types::{Offset, OpenGap, RangeId, TopicId, limits};

use super::cause::{Cause, Facts};
use super::view::View;
use crate::metadata::CLUSTER;
use crate::read::{recorded_gaps, stops_at_losses};

/// Maximum number of gaps of each kind that are listed.
const GAPS_MAX: usize = 16;
pub(super) const REBUILD_META: &str = "stop the node, find the segment with `malachi data inspect`, run \
                                       `malachi data rebuild-meta SEGMENT` and restart; its records are kept";

/// Describes the range's permanent gaps that end after `from`.
pub(super) fn gap_facts(view: &View<'_>, id: RangeId, from: Offset) -> Facts {
    let segments = view.ctx.meta.state_for(id.topic).segments_of(id);
    let lost = segments.filter_map(|(segment, entry)| {
        entry.next_start().filter(|next| *next > from)?;
        let seq = segment.seq.number();
        let end = entry.end()?;
        if end > entry.start && view.ctx.are_replicas_removed(entry) {
            let records = end.since(entry.start);
            return Some(format!("{records} record(s) in segment {seq}: its nodes were removed"));
        }
        let is_only_here = entry.remote.is_none() && entry.replicas == [view.ctx.rt.config.node];
        if end > entry.start && is_only_here && view.ctx.replicas.local(segment).is_none() {
            let records = end.since(entry.start);
            let node = view.local_name();
            return Some(format!("{records} record(s) in segment {seq}: its files are missing on {node}"));
        }
        let doubt = view.ctx.meta.state_for(id.topic).doubt_at(id, end);
        if doubt.is_some_and(|doubt| doubt.is_withdrawn()) {
            return None;
        }
        let mut outlook = String::new();
        let state = view.ctx.meta.state_for(id.topic);
        if state.state_of_gaps(view.ctx.meta.cluster(), id, end..end.plus(1)) == LossState::Accepted {
            outlook = "; an operator has given them up".to_owned();
        } else if let Some(doubt) =
            doubt.filter(|doubt| doubt.segment.range == id && !doubt.witnesses.is_empty())
        {
            let nodes = view.node_names(doubt.witnesses.iter().copied());
            outlook = format!("; the return of {nodes} may show that none is lost");
        } else if doubt.is_some_and(|doubt| doubt.witnesses.is_empty()) {
            outlook = "; a late replica had later records or was damaged, so some may have been acknowledged"
                .to_owned();
        }
        let records = match entry.lost() {
            0 => return None,
            limits::RESERVED_OFFSETS_MIN.. => "an unknown number of records, possibly none,".to_owned(),
            records => format!("{records} record(s)"),
        };
        Some(format!(
            "{records} from offset {end}, after segment {seq}: not on any surviving replica{outlook}"
        ))
    });
    let found = view.reader.found_losses(&view.ctx.meta, id).filter(|(_, offsets)| offsets.end > from);
    let damaged = found.map(|(segment, std::ops::Range { start, end })| {
        let seq = segment.seq.number();
        ("damaged", format!("offsets {start} to {end}, in segment {seq}: no intact replica"))
    });
    lost.map(|text| ("lost", text)).take(GAPS_MAX).chain(damaged.take(GAPS_MAX)).collect()
}

/// For `malachi cluster health` and `doctor`: the topics with losses that nobody has accepted. A node names those in the
/// vnodes that it leads, and those with losses that only it knows of.
pub(super) fn open_gap_facts(view: &View<'_>) -> Facts {
    let meta = &view.ctx.meta;
    let mut by_topic: SortedMap<TopicId, Vec<OpenGap>> = SortedMap::new();
    for vnode in view.ctx.raft.led_groups().filter(|group| *group != CLUSTER) {
        // A migrating topic may appear in two vnodes.
        let topics = meta.vnode_state(vnode).topics_with_gaps().into_iter();
        for topic in topics.filter(|topic| meta.owner_of(*topic) == Some(vnode)) {
            by_topic.insert(topic, recorded_gaps(meta, topic));
        }
    }
    for (topic, gap) in view.reader.unrecorded_gaps(meta) {
        by_topic.entry(topic).or_default().push(gap);
    }
    let fact = if stops_at_losses(meta) { "lost_records" } else { "older_lost_records" };
    let described = by_topic.iter().filter_map(|(topic, gaps)| {
        let first = gaps.first()?.describe(view.terms(*topic));
        let name = meta.resolve(*topic).ok()?.name.clone();
        let others =
            if gaps.len() > 1 { format!(", and has {} more gap(s)", gaps.len() - 1) } else { String::new() };
        Some((fact, format!("topic {name} has lost {first}{others}")))
    });
    let mut facts = Vec::from_iter(described);
    if facts.len() > GAPS_MAX {
        let more = facts.len() - GAPS_MAX;
        facts.truncate(GAPS_MAX);
        facts.push((fact, format!("{more} more topic(s) have lost records")));
    }
    let objects = view.ctx.replicas.remote.lost_objects().filter(|_| stops_at_losses(meta));
    for (range, error) in objects.take(GAPS_MAX) {
        let name = meta.topic_display_name(range.topic);
        facts.push((fact, format!("topic {name} has lost an object, which needs `--round` ({error})")));
    }
    facts
}

/// Why consumers stop at a loss after `from`, if they do. Native ones stop only with `stop.at.data.loss`.
pub(super) fn cause_of_loss(view: &View<'_>, id: RangeId, from: Offset, is_kafka: bool) -> Option<Cause> {
    let meta = &view.ctx.meta;
    let stops_all = view.ctx.rt.config.settings().stop_at_loss;
    if !stops_at_losses(meta) {
        let (_, gap) = gap_facts(view, id, from).into_iter().next().filter(|_| stops_all)?;
        let text = format!("consumers stop at lost records in {} ({gap})", view.range_name(id));
        let next = "restore a replica, move past the gap with `malachi group reset --to-time` \
                    (`kafka-share-groups.sh --reset-offsets` for a share group), or unset MALACHI_STOP_AT_DATA_LOSS";
        return Some(Cause::stalled("data_loss", text, next));
    }
    let mut gaps = view.reader.open_gaps(meta, id.topic).into_iter();
    let gap = gaps.find(|gap| gap.lost.range == id.seq && gap.lost.end > from && (stops_all || is_kafka))?;
    let who = if stops_all { "consumers" } else { "Kafka consumers" };
    let text = format!("{who} stop at lost records: {}", gap.describe(view.terms(id.topic)));
    let cure = if gap.is_suspected { "start the nodes that are down" } else { "restore a replica" };
    let topic = meta.topic_display_name(id.topic);
    let next = format!("{cure}, or give the records up with `malachi topic accept-loss {topic}`");
    Some(Cause::stalled("data_loss", text, next))
}

/// Why a consumer at `from` waits for records that are not lost, if it does.
pub(super) fn cause_of_stopped_reads(view: &View<'_>, id: RangeId, from: Offset) -> Option<Cause> {
    let range = view.range_name(id);
    let unreadable = view.ctx.meta.state_for(id.topic).segments_of(id).find(|(segment, entry)| {
        entry.end() > Some(from.max(entry.start))
            && entry.remote.is_none()
            && entry.replicas == [view.ctx.rt.config.node]
            && view.ctx.replicas.local(*segment) == Some(Status::Unreadable)
    });
    if let Some((segment, _)) = unreadable {
        let seq = segment.seq.number();
        let node = view.local_name();
        let text =
            format!("consumers wait at segment {seq} of {range}: its copy.meta on {node} is unreadable");
        return Some(Cause::stalled("only_replica_failed", text, REBUILD_META));
    }
    if let Some((offset, error)) = view.ctx.replicas.remote.last_failure(id)
        && offset >= from
    {
        let text = format!("consumers wait for the object store at offset {offset} of {range}: {error}");
        let next = "make the store reachable (see `malachi tier status`) or restore the object; if \
                    objects/NAME-ROUND.PART is gone for good, give it up with `malachi topic accept-loss TOPIC \
                    --round ROUND`";
        return Some(Cause::stalled("remote_read_failed", text, next));
    }
    let is_unreachable = |entry: &Segment| {
        entry.end().is_some_and(|end| end > from.max(entry.start))
            && entry.remote.is_none()
            && !entry.replicas.iter().any(|node| view.is_up(*node))
            && !view.ctx.are_replicas_removed(entry)
    };
    let (segment, entry) =
        view.ctx.meta.state_for(id.topic).segments_of(id).find(|(_, entry)| is_unreachable(entry))?;
    let seq = segment.seq.number();
    let nodes = view.node_names(entry.replicas.iter().copied());
    let text = format!("consumers wait at segment {seq} of {range}: no replica is reachable");
    let next = format!(
        "start one of {nodes}; if their disks are gone, `malachi cluster remove --force` lets consumers \
         skip the segment"
    );
    Some(Cause::stalled("no_replica", text, next))
}
