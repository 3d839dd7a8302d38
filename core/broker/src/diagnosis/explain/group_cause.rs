//! The verdict and cause of `explain group`.
//!
//! The verdict is the group's measured state. Members, streams and protocols only tell why a group is stalled or
//! cannot be judged yet. A group has no state only if it does not exist, or if no coordinator can measure it.

use std::time::Duration;

use types::cursor::SpanPosition;
use types::{RangeId, Terms, VnodeId, readable};
use wire::response::{GroupProgress, GroupState, HeadroomCause, KeyOrder, ShareGroup, Verdict};

use super::cause::{Cause, Facts, join_names};
use super::gaps::{cause_of_loss, cause_of_stopped_reads};
use super::transaction::cause_of_pending_scan;
use super::view::View;
use super::{kafka_group, key_order, share_group};
use crate::groups::{GroupKey, MemberStatus, StreamInfo};
use crate::runtime::tags::groups::{KafkaAnswer, LagReport};

/// A member that has not fetched for this long is busy or hung.
const IDLE_AFTER: Duration = Duration::from_secs(5);
const NO_ACTION: &str = "no action needed";

/// All that the coordinator knows of a group.
pub(super) struct Evidence<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) key: &'a GroupKey,
    pub(super) measured: &'a LagReport,
    pub(super) members: &'a [MemberStatus],
    pub(super) streams: &'a [StreamInfo],
    pub(super) kafka: &'a KafkaAnswer,
    pub(super) is_share: bool,
    /// See [`GroupProgress::is_idle`].
    pub(super) is_idle: bool,
    /// `None` also for a share group whose locks could not be read.
    pub(super) share: Option<&'a ShareGroup>,
}

impl Evidence<'_> {
    pub(super) fn cause(&self, facts: &mut Facts) -> Cause {
        if let Some(cause) = self.cause_of_no_coordinator().or_else(|| self.cause_of_no_group()) {
            facts.retain(|(name, _)| *name != "state");
            return cause;
        }
        let fault = self.stopped_reads(facts).or_else(|| self.fault());
        let cause = fault.unwrap_or_else(|| match self.measured.assessment.movement {
            GroupState::CaughtUp => self.rebalance(facts).unwrap_or_else(|| {
                Cause::progressing("caught_up", "the group has committed all available records", NO_ACTION)
            }),
            GroupState::Progressing => {
                self.stuck_key().or_else(|| self.open_transaction()).unwrap_or_else(|| self.progressing())
            }
            GroupState::FallingBehind => self.nothing_to_deliver().unwrap_or_else(|| self.falling_behind()),
            GroupState::Blocked => self.blocked(),
            GroupState::Stalled if self.measured.assessment.is_only_stuck => {
                let cause = self.stuck_key().or_else(|| self.nothing_to_deliver());
                cause.unwrap_or_else(|| self.consumer_stall())
            }
            GroupState::Stalled | GroupState::LostRecords => {
                let cause = self.obstacle(facts).or_else(|| self.nothing_to_deliver());
                let cause = cause.unwrap_or_else(|| self.consumer_stall());
                cause.since(self.progress().stalled_ms.map(Duration::from_millis))
            }
            GroupState::Unknown => {
                let cause = self.obstacle(facts).or_else(|| self.open_transaction());
                cause.or_else(|| self.what_holds_back()).unwrap_or_else(|| self.unmeasured())
            }
        });
        let loss = self.loss(&cause);
        let verdict = if self.is_idle { Verdict::Waiting } else { verdict_of(self.progress().state) };
        cause.outranked_by(loss, facts).with_verdict(verdict)
    }

    fn progress(&self) -> &GroupProgress {
        &self.measured.assessment.progress
    }

    fn has_members(&self) -> bool {
        !self.members.is_empty() || kafka_group::has_members(self.kafka)
    }

    fn positions(&self) -> &[SpanPosition] {
        self.view.ctx.meta.state_for(self.key.topic).positions(self.key.topic, &self.key.group)
    }

    fn reset_command(&self) -> &'static str {
        if self.is_share { "`kafka-share-groups.sh --reset-offsets`" } else { "`malachi group reset`" }
    }

    /// Why the members of a share group get no records.
    fn nothing_to_deliver(&self) -> Option<Cause> {
        let readable = self.measured.lag.records.saturating_sub(self.progress().withheld);
        share_group::nothing_to_deliver(self.share?, readable)
    }

    fn key_order(&self) -> Option<&KeyOrder> {
        self.share?.key_order()
    }

    fn stuck_key(&self) -> Option<Cause> {
        key_order::stuck_key(self.key_order()?)
    }

    /// What keeps all records of a share group from its members, or else those of one key.
    fn what_holds_back(&self) -> Option<Cause> {
        self.nothing_to_deliver().or_else(|| self.stuck_key())
    }

    /// Only a coordinator with a quorum knows the members and can commit.
    fn cause_of_no_coordinator(&self) -> Option<Cause> {
        let view = self.view;
        let topic = self.key.topic;
        let elsewhere = || {
            let vnode = view.ctx.meta.owner_of(topic).filter(|vnode| !view.ctx.raft.leads(*vnode))?;
            Some(self.cause_of_no_report("coordinator", vnode))
        };
        view.vnode_outage_cause(topic).or_else(elsewhere).or_else(|| {
            let text = "the topic is moving to another vnode, whose leader will coordinate the group";
            (!view.ctx.meta.holds_positions(topic)).then(|| Cause::waiting("rebalancing", text, "retry"))
        })
    }

    /// Why the leader of `vnode`, which has this `role` for the group, has not answered.
    fn cause_of_no_report(&self, role: &str, vnode: VnodeId) -> Cause {
        const NOT_RESPONDING: &str = "coordinator_not_responding";
        let view = self.view;
        let local = self.view.local_name();
        let Some(leader) = view.ctx.raft.leader(vnode) else {
            if view.ctx.raft.hosts_group(vnode) {
                return view.leaderless_cause(vnode);
            }
            let text = format!("no member of vnode {vnode} has answered {local} as the group's {role}");
            let next = format!(
                "retry, or ask one of {}",
                view.node_names(view.ctx.meta.placement(vnode).iter().copied())
            );
            return Cause::waiting(NOT_RESPONDING, text, next);
        };
        let name = view.node_name(leader);
        let next =
            format!("retry; if this persists, run `malachi explain node {}`", types::text::quote(&name));
        if view.is_up(leader) {
            let text = format!("the group's {role} {name} is connected, but is busy or still taking over");
            Cause::waiting(NOT_RESPONDING, text, next)
        } else {
            Cause::waiting(
                "coordinator_unreachable",
                format!("{local} cannot reach the group's {role} {name}"),
                next,
            )
        }
    }

    fn cause_of_no_group(&self) -> Option<Cause> {
        if self.has_members() || !self.positions().is_empty() || self.kafka.is_err() {
            return None;
        }
        let local = self.view.local_name();
        let text = format!("the group has no active consumers known to {local} and has never committed");
        let next = "check the group name, or query the broker that its consumers are connected to";
        Some(Cause::stalled("unknown_group", text, next))
    }

    /// Unreadable records after a position. They are only a fact while the group is not seen to stop at them.
    fn stopped_reads(&self, facts: &mut Facts) -> Option<Cause> {
        let id = |at: &SpanPosition| RangeId { topic: self.key.topic, seq: at.range };
        let is_kafka = self.is_share || matches!(self.kafka, Ok(Some(_)));
        let cause_at = |at: &SpanPosition| {
            let loss = cause_of_loss(self.view, id(at), at.next, is_kafka);
            loss.or_else(|| cause_of_stopped_reads(self.view, id(at), at.next))
        };
        let gap = self.positions().iter().find_map(cause_at)?;
        if matches!(self.measured.assessment.movement, GroupState::Stalled | GroupState::Unknown) {
            return Some(gap);
        }
        facts.push(("ahead", format!("{}; {}", gap.text(), gap.next_step())));
        None
    }

    /// What stalls a group whatever the rates are.
    fn fault(&self) -> Option<Cause> {
        if let Some(SpanPosition { range, next, .. }) = self.measured.past_end {
            let text = format!(
                "the committed offset {} is beyond the end of {}, so the group skips the records below it",
                next.0,
                self.view.range_name(RangeId { topic: self.key.topic, seq: range })
            );
            let next = format!(
                "move the group back to the time of its last processed record with {}",
                self.reset_command()
            );
            Some(Cause::stalled("position_beyond_end", text, next))
        } else if !self.members.is_empty() && kafka_group::has_members(self.kafka) {
            let text = "the group has both native and Kafka members, so every record is read twice and they \
                 overwrite each other's commits";
            let next = "stop the consumers of one protocol, or rename their group";
            Some(Cause::stalled("mixed_protocols", text, next))
        } else {
            let dead_letters = self.share.and_then(share_group::failing_dead_letters);
            let unreadable = || key_order::unreadable_record(self.share?);
            let delayed = || share_group::delayed_fill_lookahead(self.share?);
            let stopped = self.delay_beyond_retention().or(dead_letters).or_else(unreadable);
            stopped.or_else(|| self.unordered_locks()).or_else(delayed)
        }
    }

    fn delay_beyond_retention(&self) -> Option<Cause> {
        let meta = &self.view.ctx.meta;
        let delay = meta.share_config(&self.key.group).delay.filter(|_| self.is_share)?;
        let kept_ms = delay.outlasted_limit_ms(&meta.config(self.key.topic))?;
        Some(share_group::delay_beyond_retention(delay.after_append_ms, kept_ms))
    }

    fn unordered_locks(&self) -> Option<Cause> {
        let is_ordered = self.view.ctx.meta.share_config(&self.key.group).is_ordered;
        share_group::unordered_locks(self.share.filter(|_| is_ordered)?)
    }

    fn loss(&self, present: &Cause) -> Option<Cause> {
        let lost = Some(self.progress().lost_records).filter(|lost| *lost > 0)?;
        let text = format!(
            "retention deleted {lost} record(s) before the group committed them; apart from that, {}",
            present.text()
        );
        let mut next = format!(
            "extend the topic's retention; the loss is reported until an hour after the group has moved \
             past it, or until {}",
            self.reset_command()
        );
        if !present.is_progressing() {
            next = format!("{next}. Also: {}", present.next_step());
        }
        Some(Cause::stalled("lost_records", text, next))
    }

    /// As in "commits 20 records/s while 40 arrive".
    fn rates(&self) -> String {
        let GroupProgress { commit_rate, append_rate, .. } = *self.progress();
        let [out, into] = [commit_rate, append_rate].map(|rate| per_second(rate.unwrap_or(0)));
        format!("commits {out} records/s while {into} arrive")
    }

    fn ranges(&self) -> String {
        let ranges = &self.progress().ranges;
        let plural = if ranges.len() == 1 { "" } else { "s" };
        let noun = self.view.terms(self.key.topic).range;
        format!("{noun}{plural} {}", join_names(&ranges.iter().map(u64::to_string).collect::<Vec<_>>()))
    }

    fn forecast(&self) -> String {
        let headroom = self.progress().headroom;
        let left = readable::millis(headroom.ms().unwrap_or(0));
        match headroom.cause() {
            Some(HeadroomCause::Retention) => {
                format!("; at this rate, retention will delete unread records in about {left}")
            }
            Some(HeadroomCause::OffsetsExpiry) => format!(
                "; its offsets expire in about {left}, and `auto.offset.reset=latest` then skips the unread records"
            ),
            None => String::new(),
        }
    }

    fn progressing(&self) -> Cause {
        let GroupProgress { lag, catch_up_ms, commit_rate, append_rate, .. } = *self.progress();
        let is_slower = commit_rate.zip(append_rate).is_some_and(|(out, into)| out < into - into / 10);
        let outlook = match catch_up_ms.map(readable::millis) {
            Some(left) => format!("will catch up with its lag of {lag} in about {left}"),
            None if is_slower => format!("will fall behind if that lasts; its lag is {lag}"),
            None => format!("keeps pace with a lag of {lag}"),
        };
        Cause::progressing("reading", format!("the group {}, and {outlook}", self.rates()), NO_ACTION)
    }

    /// The wire has no other verdict for this. The cause code tells clients to show it as its own.
    fn falling_behind(&self) -> Cause {
        let place =
            if self.progress().ranges.is_empty() { String::new() } else { format!(" in {}", self.ranges()) };
        let key = self.share.and_then(key_order::mention_stuck_key).unwrap_or_default();
        let text =
            format!("the group {}, and is falling behind{place}{}{key}", self.rates(), self.forecast());
        let topic = self.view.ctx.meta.state_for(self.key.topic).stored(self.key.topic);
        // `group split` counts only native members.
        let next = if self.key_order().is_some() {
            key_order::SPEED_UP
        } else if self.is_share {
            "speed up the consumers, or add some; a longer retention buys time"
        } else if topic.is_some_and(|topic| topic.can_split()) && !kafka_group::has_members(self.kafka) {
            "speed up the consumers or add some, with `malachi group split` if they outnumber the ranges; \
             a longer retention buys time"
        } else {
            "speed up the consumers, or add some up to the number of partitions; a longer retention buys time"
        };
        Cause::waiting("falling_behind", text, next)
    }

    fn blocked(&self) -> Cause {
        let GroupProgress { withheld, blocked_ms, .. } = *self.progress();
        let text = format!(
            "the group waits in {} for an open transaction, which withholds up to {withheld} record(s)",
            self.ranges()
        );
        let cause = Cause::waiting("blocked", text + &self.forecast(), self.transaction_advice());
        cause.since(blocked_ms.map(Duration::from_millis))
    }

    /// For a group that has read up to a transaction, but does not count as blocked yet.
    fn open_transaction(&self) -> Option<Cause> {
        let age = self.measured.assessment.withheld_for?;
        let text = format!(
            "the group has committed all that it can read, but an open transaction withholds up to {} record(s)",
            self.progress().withheld
        );
        Some(Cause::waiting("open_transaction", text, self.transaction_advice()).since(Some(age)))
    }

    fn transaction_advice(&self) -> String {
        format!(
            "`malachi transaction list --topic {}` names it. It is aborted at its timeout, or at once by \
             `malachi transaction abort`",
            self.view.ctx.meta.topic_display_name(self.key.topic)
        )
    }

    fn rebalance(&self, facts: &mut Facts) -> Option<Cause> {
        let view = self.view;
        if let Some(left) = view.groups.coordinator().rebalance_delay_remaining(view.ctx.rt.now, self.key) {
            let local = view.local_name();
            let text = format!(
                "{local} has just become the group's coordinator and is waiting for members to rejoin"
            );
            let next = "members keep their current assignments until the coordinator reassigns them, within a second";
            facts.push(("rebalance_in_ms", left.as_millis().to_string()));
            return Some(Cause::waiting("rebalancing", text, next));
        }
        let text = format!("the Kafka group is rebalancing ({})", kafka_group::rebalance_state(self.kafka)?);
        let next = "if this lasts, look for a consumer that keeps restarting or has stopped polling";
        Some(Cause::waiting("rebalancing", text, next))
    }

    /// What keeps even healthy consumers from committing, or the coordinator from measuring.
    fn obstacle(&self, facts: &mut Facts) -> Option<Cause> {
        let view = self.view;
        let topic = self.key.topic;
        let Terms { range: noun, primary } = view.terms(topic);
        let is_cut_off = |id: &RangeId| view.active_primary(*id).is_some_and(|node| !view.is_up(node));
        let cut_off = view.ctx.meta.state_for(topic).ranges_of(topic).map(|(id, _)| id).find(is_cut_off);
        let scan = view
            .ctx
            .meta
            .state_for(topic)
            .leaf_ranges_of(topic)
            .find_map(|(id, _)| cause_of_pending_scan(view, id));
        let may_use_kafka = self.is_share
            || self.positions().is_empty()
            || view.ctx.meta.state_for(topic).has_kafka_commit(topic, &self.key.group);
        if let Some(cause) = self.rebalance(facts) {
            Some(cause)
        } else if self.kafka.is_err() && self.members.is_empty() && may_use_kafka {
            let vnode = view.ctx.meta.vnode_for_name(&self.key.group.coordinator_topic());
            view.lost_majority_cause(vnode)
                .or_else(|| Some(self.cause_of_no_report("Kafka coordinator", vnode)))
        } else if scan.is_some() {
            scan
        } else if let Some(range) = cut_off {
            let text =
                format!("the {primary} of {noun} {} is unreachable, so the lag is unknown", range.seq.0);
            Some(Cause::waiting("unreadable", text, format!("run `malachi explain {noun}` on that {noun}")))
        } else {
            let text =
                format!("{noun} {} is temporarily unreadable", view.reader.unreadable(topic).next()?.seq.0);
            let next =
                format!("reads are retried automatically; run `malachi explain {noun}` to find the cause");
            Some(Cause::waiting("unreadable", text, next))
        }
    }

    fn unmeasured(&self) -> Cause {
        if let Some(cause) = self.share.and_then(share_group::busy_members) {
            return cause;
        }
        if self.measured.assessment.awaits_first_commit {
            let text = "the Kafka consumers have not committed in some partitions, where the lag counts from the \
                 oldest record";
            let next = "with `auto.offset.reset=latest`, expect this until a record arrives; otherwise check \
                 whether they are hung, or have `enable.auto.commit` off";
            return Cause::waiting("no_commit_yet", text, next);
        }
        if let Some(left) = self.measured.assessment.grace_left {
            let text = format!(
                "the group has a lag of {} and running members, and {} has yet to see how often they commit",
                self.measured.lag.records,
                self.view.local_name()
            );
            let next =
                format!("ask again; without a commit, it counts as stalled in {}", readable::duration(left));
            return Cause::waiting("measuring", text, next);
        }
        let text = format!(
            "the group has a lag of {}{}, and {} has not measured for long enough to tell whether it keeps up",
            self.measured.lag.records,
            if self.has_members() { "" } else { " and no members" },
            self.view.local_name()
        );
        let wait = readable::duration(self.view.ctx.rt.config.lag.stall_after);
        Cause::waiting("measuring", text, format!("ask again; this takes up to {wait}"))
    }

    /// Why the consumers do not commit in the stalled ranges.
    fn consumer_stall(&self) -> Cause {
        if self.is_share {
            return share_group::stall(self.share, self.has_members(), &self.ranges(), &self.forecast());
        }
        let stalled = &self.progress().ranges;
        let owns = |member: &&MemberStatus| member.ranges.iter().any(|range| stalled.contains(&range.0));
        let owners: Vec<&MemberStatus> = self.members.iter().filter(owns).collect();
        let mut names: Vec<String> =
            owners.iter().map(|it| types::name::escape(it.name.as_bytes())).collect();
        names.extend(kafka_group::owners(self.kafka, stalled));
        let names = join_names(&names);
        let is_idle = |member: &&MemberStatus| {
            member.waiting == 0
                && (member.waiting_at.is_none() || member.waiting_for.is_none())
                && member.idle >= IDLE_AFTER
        };
        let is_starved = |member: &&MemberStatus| {
            self.streams
                .iter()
                .any(|stream| stream.is_starved && stream.member.as_ref() == Some(&member.name))
        };
        let all_starved = !self.streams.is_empty() && self.streams.iter().all(|stream| stream.is_starved);
        let unblock = "if a record blocks it, `malachi group skip` moves past that record; `malachi group evict` \
             gives a hung member's ranges to the others";
        let (code, why, next) = if all_starved || !owners.is_empty() && owners.iter().all(is_starved) {
            let who = if names.is_empty() { "its consumer" } else { &names };
            ("no_credit", format!("{who} has reached the limit of unacknowledged records"), unblock)
        } else if !self.has_members() {
            let next = "start a consumer; if one without a member name runs or keeps crashing, `malachi group \
                 skip` shows the record that it is at";
            ("no_members", "it has no members".to_owned(), next)
        } else if names.is_empty() {
            let next = "check that every member is running and subscribes to the topic";
            ("not_committing", "no member is assigned there".to_owned(), next)
        } else if owners.is_empty() {
            let next = "check whether that Kafka consumer is hung or paused, or has `enable.auto.commit` off; \
                 `malachi group skip` shows the record that it is at";
            ("not_committing", format!("{names} is assigned there"), next)
        } else if owners.iter().all(is_idle) {
            ("members_idle", format!("{names} has stopped fetching"), unblock)
        } else {
            ("not_committing", format!("{names} reads but does not commit"), unblock)
        };
        let text = format!("the group has unread records in {} and commits none: {why}", self.ranges());
        Cause::stalled(code, text + &self.forecast(), next)
    }
}

fn verdict_of(state: GroupState) -> Verdict {
    match state {
        GroupState::CaughtUp | GroupState::Progressing => Verdict::Progressing,
        GroupState::Unknown | GroupState::FallingBehind | GroupState::Blocked => Verdict::Waiting,
        GroupState::Stalled | GroupState::LostRecords => Verdict::Stalled,
    }
}

/// A rate in thousandths per second, with about three digits.
fn per_second(rate: u64) -> String {
    match rate {
        0 | 10_000.. => (rate.saturating_add(500) / 1000).to_string(),
        _ => format!("{}.{:02}", rate / 1000, rate % 1000 / 10),
    }
}
