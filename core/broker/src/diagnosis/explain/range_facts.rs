//! The supporting facts of `explain range`.

#![warn(clippy::wildcard_enum_match_arm, reason = "every writer state needs a name")]

use std::time::Duration;

use replication::primary::FollowerActivity;
use types::{Offset, RangeId, readable};

use super::cause::Facts;
use super::clock::timestamp_facts;
use super::gaps::gap_facts;
use super::view::View;
use crate::admin::policies::describe_limits;
use crate::api::maintenance_config::SplitLimit;
use crate::maintenance::{SplitStatus, auto_split_status};
use crate::write::{SealStep, WriterState};

pub(super) const LIMITS_FACT: &str = "limits";
/// Names the user and client for whose sake a topic does not split by itself.
pub(super) const HELD_FACT: &str = "splits_held_for";

pub(super) fn facts_of_range(view: &View<'_>, id: RangeId) -> Facts {
    let vnode = view.ctx.meta.state_for(id.topic);
    let mut facts: Facts = Vec::new();
    let active = vnode.active_segment(id);
    if let Some((segment, entry)) = active {
        facts.push(("segment", segment.seq.0.to_string()));
        facts.push(("replicas", view.node_names(entry.replicas.iter().copied())));
    }
    if let Some(owner) = view.ctx.meta.owner_of(id.topic) {
        let leader =
            view.topic_leader(id.topic).map_or_else(|| "unknown".to_owned(), |node| view.node_name(node));
        facts.push(("vnode", format!("{owner}, led by {leader}")));
    }
    facts.extend(gap_facts(view, id, Offset::ZERO));
    facts.extend(timestamp_facts(view, id));
    facts.extend(vnode.stored(id.topic).map(|topic| (LIMITS_FACT, describe_limits(&view.ctx.meta, topic))));
    if let Some(reader) = vnode.splits_held_for(id.topic)
        && vnode.stored(id.topic).is_some_and(|topic| !topic.is_fixed())
    {
        let reader = format!("client {:?} of user {:?}", reader.id, reader.user);
        facts.push((HELD_FACT, format!("{reader}, which has read the topic without a group")));
    }
    if vnode.sealed_end_of(id).is_some_and(|end| vnode.awaits_producers(id, end)) {
        let end = vnode.producers_end(id);
        let waiting =
            "later segments are not deleted, compacted or evicted until the vnode leader has read them";
        facts.push(("producer_snapshot", format!("ends at offset {end}; {waiting}")));
    }
    if let Some((segment, replicas)) = vnode.prepared_segment(id) {
        let nodes = view.node_names(replicas.iter().copied());
        facts.push(("next_segment", format!("{} on {nodes}, prepared for the next roll", segment.seq.0)));
    }
    let Some(range) = view.writer.range(id) else { return facts };
    facts.push(("state", state_name(&range.state).to_owned()));
    #[expect(clippy::wildcard_enum_match_arm, reason = "these facts are optional detail")]
    match &range.state {
        WriterState::Open(open) => {
            facts.push(("committed_end", open.committed_end.0.to_string()));
            facts.push(("appended_end", open.appended_end.0.to_string()));
            facts.push(("in_flight", open.in_flight.len().to_string()));
        }
        WriterState::Sealing(seal) => {
            facts.push(("seal_cause", format!("{:?}", seal.cause).to_lowercase()));
            facts.push(("in_flight", seal.in_flight.len().to_string()));
        }
        _ => {}
    }
    facts.push(("queued_appends", range.waiting.len().to_string()));
    if let Some((rate, status)) = auto_split_status(view.ctx, view.writer, id) {
        facts.push(("write_rate", format!("{} records/s, {}/s", rate.records, readable::size(rate.bytes))));
        if !vnode.stored(id.topic).is_some_and(|topic| topic.is_fixed()) {
            facts.push(("split", describe_split_status(status, view.ctx.rt.config.auto_split.split_after)));
        }
    }
    if let Some(replica_set) = range.replica_set.as_deref() {
        for (follower, node) in replica_set.replicas().iter().enumerate().skip(1) {
            let state = replica_set.primary.follower_activity(follower).map_or("unknown", describe_follower);
            let matched = replica_set
                .primary
                .matched(follower)
                .map_or_else(|| "unknown".to_owned(), |end| end.0.to_string());
            facts.push(("follower", format!("{}: {state}, end offset {matched}", view.node_name(*node))));
        }
    }
    facts
}

pub(super) fn describe_limit(limit: SplitLimit) -> &'static str {
    match limit {
        SplitLimit::OneKey => "most writes have one key, or keys in the same hash slot",
        SplitLimit::SingleSlot => "the range covers a single hash slot",
        SplitLimit::Pinned => "the topic is pinned",
        SplitLimit::UngroupedReader => {
            "a Kafka consumer has read the topic without a group, and would miss the moved keys"
        }
        SplitLimit::UnverifiedReader => "a Kafka consumer of the topic may have no group",
        SplitLimit::Fixed => "the topic has fixed partitions",
        SplitLimit::Topic => "the topic has reached its auto split range limit",
        SplitLimit::Cluster => "the cluster has reached its auto split range limit",
        SplitLimit::History => "the topic has half of the 65,536 ranges that it may keep",
    }
}

fn describe_split_status(status: SplitStatus, after: Duration) -> String {
    let percent = |thousandths: u64| format!("{}.{} %", thousandths / 10, thousandths % 10);
    match status {
        SplitStatus::Off { by_policy: true } => {
            "disabled: auto_split is off in the topic's policy".to_owned()
        }
        SplitStatus::Off { by_policy: false } => "disabled: MALACHI_AUTO_SPLIT is off".to_owned(),
        SplitStatus::Below(usage) => {
            format!("not needed: at {} of the split threshold", percent(usage))
        }
        SplitStatus::Above(usage) => {
            format!(
                "at {} of the split threshold; splits if sustained for {}",
                percent(usage),
                readable::duration(after)
            )
        }
        SplitStatus::Limited(usage, limit) => {
            format!(
                "at {} of the split threshold, but cannot be split: {}",
                percent(usage),
                describe_limit(limit)
            )
        }
    }
}

fn describe_follower(activity: FollowerActivity) -> &'static str {
    match activity {
        FollowerActivity::Creating => "creating replica",
        FollowerActivity::Inspecting => "probing",
        FollowerActivity::Replicating => "in sync",
        FollowerActivity::Rebuilding => "rebuilding, not counted for quorum",
        FollowerActivity::Backoff => "unreachable",
        FollowerActivity::Failed => "replica failed",
        FollowerActivity::Superseded => "fenced for sealing",
    }
}

fn state_name(state: &WriterState) -> &'static str {
    match state {
        WriterState::Idle => "idle",
        WriterState::Blocked => "blocked",
        WriterState::Registering => "registering",
        WriterState::CreateFailed { .. } => "create_failed",
        WriterState::Creating { .. } => "creating",
        WriterState::Open(_) => "open",
        WriterState::Stale { .. } => "stale",
        WriterState::Sealing(seal) => match seal.step {
            SealStep::Draining { .. } => "draining",
            SealStep::Fencing => "fencing",
            SealStep::Sealing => "sealing",
            SealStep::Verifying => "verifying",
            SealStep::Committing(_) => "committing_seal",
            SealStep::Backoff => "seal_failing",
            SealStep::Delegated { .. } => "failing_over",
        },
        WriterState::Stopped => "stopped",
    }
}
