//! `explain group`: why a consumer group is or is not making progress. The group's coordinator answers.

use std::borrow::Cow;
use std::time::Duration;

use types::cursor::SpanPosition;
use types::{Instant, MemberName, RangeId};
use wire::response::{Explanation, GroupLag, RangeLag};

use super::cause::{Cause, Facts};
use super::gaps::cause_of_stopped_reads;
use super::kafka_group;
use super::view::View;
use crate::groups::{GroupKey, MemberStatus, StreamInfo};
use crate::native::fetch::PollInfo;
use crate::runtime::tags::groups::KafkaAnswer;

/// Maximum number of items listed for each kind of fact.
pub(super) const NAMED_MAX: usize = 64;
/// Range ids per `assignment` fact, so that its text is never truncated.
const RANGES_PER_FACT: usize = 128;
/// An active group that has not committed for this long is reported as `not_committing`.
const COMMIT_STALE_AFTER: Duration = Duration::from_secs(60);
/// A member that has not fetched for this long is busy or hung.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// Explains a group from local state and its measured `lag`.
pub(super) fn explain_group(
    view: &View<'_>,
    key: &GroupKey,
    (lag, kafka): (&GroupLag, &KafkaAnswer),
    past_end: Option<SpanPosition>,
) -> Explanation {
    let generation = view.groups.coordinator().generation(key).0;
    let members = view.groups.coordinator().member_statuses(view.ctx.rt.now, key);
    let (generation, count) = match kafka {
        Ok(Some(group)) if members.is_empty() => (group.generation, group.members.len()),
        Ok(Some(group)) => (generation, members.len() + group.members.len()),
        _ => (generation, members.len()),
    };
    let mut facts: Facts = vec![("generation", generation.to_string()), ("members", count.to_string())];
    // Without the positions, `lag` says nothing.
    let has_lag = view.ctx.meta.holds_positions(key.topic);
    if has_lag {
        facts.extend(lag_facts(lag));
    }
    facts.extend(members.iter().take(NAMED_MAX).map(|member| ("member", describe_member(view, member))));
    facts.extend(
        members.iter().flat_map(describe_assignment).take(NAMED_MAX).map(|text| ("assignment", text)),
    );
    facts.extend(kafka_group::facts(kafka));
    let topic = view.ctx.meta.topic_name(key.topic).unwrap_or_default();
    let polls = view.groups.polls_of(view.reader, &topic, key).take(NAMED_MAX);
    facts.extend(polls.map(|poll| ("pending_fetch", describe_poll(&poll, view.ctx.rt.now))));
    let streams: Vec<StreamInfo> = view.groups.streams_of(key).take(NAMED_MAX).collect();
    facts.extend(streams.iter().map(|stream| ("stream", describe_stream(view, stream))));
    let state = view.ctx.meta.state_for(key.topic);
    let ranges = state.leaf_ranges_of(key.topic).count();
    if members.len() > ranges {
        let idle = members.len() - ranges;
        facts.push(("idle_members", format!("{idle}: more members than ranges; see `malachi group split`")));
    }
    let awaited = view.groups.coordinator().awaited_members(key);
    facts.extend(awaited.iter().take(NAMED_MAX).map(|member| {
        ("hand_over", format!("waiting for {} to commit", String::from_utf8_lossy(member.as_bytes())))
    }));
    for position in state.positions(key.topic, &key.group).iter().take(NAMED_MAX) {
        let id = RangeId { topic: key.topic, seq: position.range };
        let end = view.reader.bounds(view.ctx, view.writer, id).committed;
        facts.push((
            "position",
            format!("range {}: committed offset {}, end offset {}", position.range.0, position.next.0, end.0),
        ));
    }
    let lagging = lag.ranges.iter().filter(|range| has_lag && range.records > 0);
    facts.extend(lagging.take(NAMED_MAX).map(|range| ("range_lag", describe_range_lag(range))));
    let committed = state.committed_at(key.topic, &key.group);
    let committed = committed.map(|at| view.ctx.rt.wall.0.saturating_sub(at.0));
    if let Some(ago) = committed {
        facts.push(("committed_ms_ago", ago.to_string()));
    }
    let unreadable: Vec<String> =
        view.reader.unreadable(key.topic).take(NAMED_MAX).map(|range| range.seq.0.to_string()).collect();
    let local_name = view.local_name();
    let is_idle = |member: &MemberStatus| {
        member.waiting == 0
            && (member.waiting_at.is_none() || member.waiting_for.is_none())
            && member.idle >= IDLE_AFTER
    };
    // A Kafka consumer that assigns partitions to itself shows only by its commits.
    let commits_alone = matches!(kafka, Ok(Some(group)) if group.generation == 0)
        && committed.is_some_and(|ago| u128::from(ago) < COMMIT_STALE_AFTER.as_millis());
    let is_empty = members.is_empty() && !kafka_group::has_members(kafka) && !commits_alone;
    let all_idle = !members.is_empty() && members.iter().all(is_idle);
    let idle_for = members.iter().map(|member| member.idle).min();
    let cause = if let Some(cause) = cause_of_no_coordinator(view, key).or_else(|| cause_of_gap(view, key)) {
        cause
    } else if !has_lag {
        Cause::waiting("coordinator_unreachable", "the topic is moving to another vnode", "retry")
    } else if let Some(SpanPosition { range, next, .. }) = past_end {
        let text = format!(
            "the committed offset {} is beyond the end of range {}, so the group skips the records below it",
            next.0, range.0
        );
        let next = "move the group back to the time of its last processed record with `malachi group reset`";
        Cause::stalled("position_beyond_end", text, next)
    } else if let Some(left) = view.groups.coordinator().rebalance_delay_remaining(view.ctx.rt.now, key) {
        let text = format!(
            "{local_name} has just become the group's coordinator and is waiting for members to rejoin"
        );
        let next = "members keep their current assignments until ranges are reassigned within a second";
        let cause = Cause::waiting("rebalancing", text, next);
        facts.push(("rebalance_in_ms", left.as_millis().to_string()));
        cause
    } else if let Some(cause) = kafka_group::cause(kafka, !members.is_empty()) {
        cause
    } else if is_empty && committed.is_none() {
        let text = format!("the group has no active consumers known to {local_name} and has never committed");
        Cause::stalled(
            "unknown_group",
            text,
            "check the group name, or query the broker that its consumers are connected to",
        )
    } else if is_empty && lag.records > 0 {
        let text = format!("the group has unread records but no active consumers known to {local_name}");
        Cause::stalled(
            "no_members",
            text,
            "start a consumer, or query the broker that its consumers are connected to",
        )
    } else if let Some(range) = range_with_unreachable_primary(view, key) {
        let text = format!("the primary of range {} is unreachable, so the lag is unknown", range.seq.0);
        Cause::waiting("unreadable", text, "run `malachi explain range` on that range")
    } else if lag.records == 0 {
        Cause::progressing("caught_up", "the group has committed all available records", "no action needed")
    } else if !unreadable.is_empty() {
        let text = format!("range {} is temporarily unreadable", unreadable.join(", "));
        Cause::waiting(
            "unreadable",
            text,
            "reads are retried automatically; run `malachi explain range` to find the cause",
        )
    } else if let Some(since) = out_of_credit_since(&streams) {
        let text = "every stream of the group has reached its limit of unacknowledged records";
        let next = "delivery resumes when consumers acknowledge records; closing a stuck consumer reassigns \
             its ranges";
        Cause::stalled("no_credit", text, next).since(Some(view.ctx.rt.now.since(since)))
    } else if all_idle {
        let text = "the group has unread records, but all of its members have stopped fetching";
        Cause::stalled(
            "members_idle",
            text,
            "check whether the consumers are slow or hung; an idle member loses its ranges when its \
             session expires",
        )
        .since(idle_for)
    } else if members.is_empty() && committed.is_none() {
        let text = "the Kafka members have not committed yet, so the lag counts from the oldest record";
        let next = "with `auto.offset.reset=latest`, expect this until a record arrives; otherwise check \
             whether they are hung, or have `enable.auto.commit` off";
        Cause::waiting("no_commit_yet", text, next)
    } else if committed.is_none_or(|ago| u128::from(ago) >= COMMIT_STALE_AFTER.as_millis()) {
        let text = match committed {
            Some(ago) => format!("the members are reading but have not committed for {} s", ago / 1000),
            None => "the members are reading but have never committed".to_owned(),
        };
        let next = match members.is_empty() {
            true => "check whether the Kafka consumers are hung, or have `enable.auto.commit` off",
            false => "make the consumers commit; until they do, each fetch returns the same records",
        };
        Cause::stalled("not_committing", text, next).since(committed.map(Duration::from_millis))
    } else if let Some(left) = lag.retention_headroom_ms {
        let text = "the group is consuming, but at this rate retention will delete records before it reads \
             them";
        let next = format!(
            "add consumer capacity or extend retention; the first unread records will be deleted in \
             {} s",
            left / 1000
        );
        Cause::waiting("falling_behind", text, next)
    } else {
        Cause::progressing("reading", "the members are reading and committing", "no action needed")
    };
    view.conclude(cause, facts)
}

/// Unreadable records between the group's committed positions and the ends of their ranges.
fn cause_of_gap(view: &View<'_>, key: &GroupKey) -> Option<Cause> {
    let positions = view.ctx.meta.state_for(key.topic).positions(key.topic, &key.group);
    positions.iter().find_map(|position| {
        cause_of_stopped_reads(view, RangeId { topic: key.topic, seq: position.range }, position.next)
    })
}

/// Only a coordinator with a quorum knows the members and can commit.
fn cause_of_no_coordinator(view: &View<'_>, key: &GroupKey) -> Option<Cause> {
    let leaderless = || Some(view.leaderless_cause(view.leaderless_vnode(key.topic)?));
    view.vnode_quorum_cause(key.topic).or_else(leaderless).or_else(|| {
        let vnode = view.ctx.meta.owner_of(key.topic).filter(|vnode| !view.ctx.raft.leads(*vnode))?;
        let local = view.local_name();
        let text = format!("{local} has no report from the group's coordinator, the leader of vnode {vnode}");
        let next = format!("retry, or ask one of {}", view.node_names(view.ctx.meta.placement(vnode)));
        Some(Cause::waiting("coordinator_unreachable", text, next))
    })
}

/// A range whose end this node cannot learn, so that a lag of zero proves nothing.
fn range_with_unreachable_primary(view: &View<'_>, key: &GroupKey) -> Option<RangeId> {
    let mut ranges = view.ctx.meta.state_for(key.topic).ranges_of(key.topic).map(|(id, _)| id);
    ranges.find(|id| view.active_primary(*id).is_some_and(|node| !view.is_up(node)))
}

/// Describes a member's assignment and activity.
fn describe_member(view: &View<'_>, member: &MemberStatus) -> String {
    let name = String::from_utf8_lossy(member.name.as_bytes());
    let activity = match (member.waiting_for, member.waiting_at) {
        (Some(waited), at) if member.waiting > 0 || at.is_some() => {
            let at = view.node_name(at.unwrap_or(view.ctx.rt.config.node));
            format!("long poll or stream open on {at} for {} ms", waited.as_millis())
        }
        (Some(_) | None, _) => format!("idle for {} ms", member.idle.as_millis()),
    };
    let delivery = member.since_delivery.map_or_else(
        || "no records delivered yet".to_owned(),
        |ago| format!("last delivery {} ms ago", ago.as_millis()),
    );
    format!("{name}: {} ranges, {activity}, {delivery}", member.ranges.len())
}

/// Describes a long poll on this node: time waited, time left and reason.
fn describe_poll(poll: &PollInfo, now: Instant) -> String {
    let unreadable: Vec<String> = poll.unavailable.iter().map(|range| range.0.to_string()).collect();
    let cause = match (unreadable.is_empty(), poll.has_ranges) {
        (false, _) => format!("range {} is temporarily unreadable", unreadable.join(", ")),
        (true, false) => "no ranges assigned".to_owned(),
        (true, true) => "caught up".to_owned(),
    };
    let (waited, left) = (now.since(poll.since).as_millis(), poll.deadline.since(now).as_millis());
    format!("{}: waiting for {waited} ms, {left} ms left: {cause}", member_name(poll.member.as_ref()))
}

fn member_name(member: Option<&MemberName>) -> Cow<'_, str> {
    member.map_or("no member".into(), |member| String::from_utf8_lossy(member.as_bytes()))
}

/// Describes a local stream's member, state and credit.
fn describe_stream(view: &View<'_>, stream: &StreamInfo) -> String {
    let now = view.ctx.rt.now;
    let owner = member_name(stream.member.as_ref());
    let (in_flight, window) = stream.credit;
    let pushed = stream.pushed_at.map_or_else(
        || "nothing pushed yet".to_owned(),
        |at| format!("last push {} ms ago", now.since(at).as_millis()),
    );
    let since = now.since(stream.since).as_millis();
    format!("{owner}: {} for {since} ms, {in_flight} of {window} unacknowledged, {pushed}", stream.state)
}

fn lag_facts(lag: &GroupLag) -> Facts {
    let mut facts = vec![("lag", format!("{}{}", if lag.exact { "" } else { "at most " }, lag.records))];
    facts.extend(lag.oldest_ms.map(|age| ("oldest_unread_ms", age.to_string())));
    let per_second = |rate: u64| format!("{}.{:03} records per second", rate / 1000, rate % 1000);
    facts.extend(lag.commit_rate.map(|rate| ("commit_rate", per_second(rate))));
    facts.extend(lag.retention_headroom_ms.map(|left| ("retention_headroom_ms", left.to_string())));
    facts
}

fn describe_range_lag(range: &RangeLag) -> String {
    let bound = if range.exact { "" } else { "at most " };
    let age = range.oldest_ms.map(|age| format!(", oldest {age} ms")).unwrap_or_default();
    let loss = range
        .retention_headroom_ms
        .map(|left| format!(", retention deletes unread records in {left} ms"))
        .unwrap_or_default();
    format!("range {}: {bound}{} records{age}{loss}", range.range, range.records)
}

/// Since when all streams have been out of credit. `None` if any has credit or there are none.
fn out_of_credit_since(streams: &[StreamInfo]) -> Option<Instant> {
    let all = streams.iter().all(|stream| stream.is_starved);
    streams.iter().map(|stream| stream.since).max().filter(|_| all)
}

/// Lines of the form `MEMBER: 3,4,7`. The HTTP API and the CLI's JSON parse them.
fn describe_assignment(member: &MemberStatus) -> impl Iterator<Item = String> {
    member.ranges.chunks(RANGES_PER_FACT).map(|ranges| {
        let ids: Vec<String> = ranges.iter().map(|range| range.0.to_string()).collect();
        format!("{}: {}", String::from_utf8_lossy(member.name.as_bytes()), ids.join(","))
    })
}
