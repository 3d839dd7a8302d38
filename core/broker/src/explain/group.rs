//! Why a group does or does not get on. Members are known to the node that they read from, so that one is asked.

use std::time::Duration;

use types::{Instant, RangeId};
use wire::response::{Explanation, GroupLag, RangeLag};

use super::cause::Cause;
use crate::fetch::Parked;
use crate::groups::{Key, MemberTold};
use crate::node::Node;
use crate::reading::Purpose;
use crate::streams::StreamInfo;

/// Members and positions that are told of many.
const NAMED_MAX: usize = 64;
/// Whoever reads and has committed nothing for so long commits rarely, or never.
const COMMITS_WITHIN: Duration = Duration::from_secs(60);
/// A member that was given records and has not asked for so long is busy, or hangs.
const SILENT_AFTER: Duration = Duration::from_secs(5);

type Facts = Vec<(&'static str, String)>;

impl Node {
    /// Why a group does or does not get on, as far as this node knows, with what it was found not to have read.
    pub(super) fn explain_group(&self, key: &Key, lag: &GroupLag) -> Explanation {
        let generation = self.group_info(key).generation;
        let members = self.members_told(key);
        let mut facts: Facts =
            vec![("generation", generation.to_string()), ("members", members.len().to_string())];
        facts.extend(lag_told(lag));
        facts.extend(members.iter().take(NAMED_MAX).map(|member| ("member", self.member_told(member))));
        facts.extend(self.parked_told(key).take(NAMED_MAX).map(|told| ("parked", told)));
        let streams: Vec<StreamInfo> = self.streams.of_group(key).take(NAMED_MAX).collect();
        facts.extend(streams.iter().map(|stream| ("stream", self.stream_told(stream))));
        let tables = self.core.meta.of(key.topic);
        for tile in tables.positions(key.topic, &key.group).iter().take(NAMED_MAX) {
            let id = RangeId { topic: key.topic, seq: tile.range };
            let end = self.end_of(id);
            facts.push(("position", format!("range {}: next {} of {}", tile.range.0, tile.next.0, end.0)));
        }
        let behind = lag.ranges.iter().filter(|range| range.records > 0);
        facts.extend(behind.take(NAMED_MAX).map(|range| ("unread", range_told(range))));
        let committed = tables.committed_at(key.topic, &key.group);
        let committed = committed.map(|at| self.core.wall.0.saturating_sub(at.0));
        if let Some(ago) = committed {
            facts.push(("committed_ms_ago", ago.to_string()));
        }
        let unreadable: Vec<String> =
            self.watches.unreadable(key.topic).take(NAMED_MAX).map(|range| range.seq.0.to_string()).collect();
        let here = self.called(self.core.config.node);
        let is_silent = |member: &MemberTold| {
            member.waiting == 0
                && (member.at.is_none() || member.parked.is_none())
                && member.idle >= SILENT_AFTER
        };
        let silent = members.iter().all(is_silent);
        let longest = members.iter().map(|member| member.idle).min();
        let cause = if self.leader_of(key.topic).is_none() {
            self.cause_in_metadata(key.topic, "committing", "every commit")
        } else if let Some(left) = self.gathers_for(key) {
            let text = format!("{here} coordinates it since a moment ago, and waits for members there are");
            let next = "members go on with what they had; then ranges are given out";
            let cause = Cause::waits("gathering", text, next);
            facts.push(("gathers_for_ms", left.as_millis().to_string()));
            cause
        } else if members.is_empty() && committed.is_none() {
            let text = format!("nobody reads as it at {here}, and it never committed a position");
            Cause::stands(
                "unknown",
                text,
                "ask the broker that its members are connected to, or look at its name",
            )
        } else if members.is_empty() && lag.records > 0 {
            let text = format!("nobody reads as it at {here}");
            Cause::stands(
                "no_members",
                text,
                "start a member, or ask the broker that its members are connected to",
            )
        } else if lag.records == 0 {
            Cause::moves(
                "caught_up",
                "it has committed everything there is",
                "the next record is given to its reader",
            )
        } else if !unreadable.is_empty() {
            let text = format!("records of range {} cannot be read for now", unreadable.join(", "));
            Cause::waits("unreadable", text, "it is tried again by itself; `explain range` says why")
        } else if let Some(starved) = starved(&streams) {
            let text = "records were pushed to its streams, as many as they may have unacknowledged";
            let next = "acknowledge records: nothing is pushed before that; a client that closes gives them to others";
            Cause::stands("no_credit", text, next).since(Some(self.core.now.since(starved)))
        } else if silent {
            let text = "its members were given records, and ask for no more";
            Cause::stands(
                "members_silent",
                text,
                "they work, or hang: one that stays silent loses its ranges to others",
            )
            .since(longest)
        } else if committed.is_none_or(|ago| u128::from(ago) >= COMMITS_WITHIN.as_millis()) {
            let text = match committed {
                Some(ago) => format!("its members read, and have committed nothing for {} s", ago / 1000),
                None => "its members read, and have never committed".to_owned(),
            };
            let next = "commit what was read: until then a member that fetches is given the same again";
            Cause::stands("not_committing", text, next).since(committed.map(Duration::from_millis))
        } else if let Some(left) = lag.loses_in_ms {
            let text = "its members read and commit, and retention removes records before they come to them";
            let next = format!(
                "the first are removed in {} s: read faster, or keep records for longer",
                left / 1000
            );
            Cause::waits("falling_behind", text, next)
        } else {
            Cause::moves("reading", "its members read, and commit what they have read", "nothing")
        };
        cause.told(self.core.config.node, facts)
    }

    /// A member: its share, and what it is at.
    fn member_told(&self, member: &MemberTold) -> String {
        let name = String::from_utf8_lossy(member.name.as_bytes());
        let doing = match (member.parked, member.at) {
            (Some(parked), at) if member.waiting > 0 || at.is_some() => {
                let at = self.called(at.unwrap_or(self.core.config.node));
                format!("has had a poll or stream open at {at} for {} ms", parked.as_millis())
            }
            (Some(_) | None, _) => format!("silent for {} ms", member.idle.as_millis()),
        };
        let given = member.given.map_or_else(
            || "given no records yet".to_owned(),
            |given| format!("given records {} ms ago", given.as_millis()),
        );
        format!("{name}: {} ranges, {doing}, {given}", member.ranges)
    }

    /// Long polls of a group that wait at this node: since when, for how much longer, and for what.
    fn parked_told(&self, key: &Key) -> impl Iterator<Item = String> {
        let topic = self.core.meta.of(key.topic).topic(key.topic);
        let name = topic.map(|topic| topic.name.as_str().as_bytes()).unwrap_or_default();
        let now = self.core.now;
        self.waiters.of_topic(name).filter_map(move |(deadline, parked)| {
            let reading = match parked {
                Parked::AtEnd(reading) if reading.group() == Some(&key.group) => reading,
                Parked::AtEnd(_) | Parked::Unborn(..) | Parked::UnbornStream => return None,
            };
            let (since, member) = match &reading.purpose {
                Purpose::Fetch { since, member, .. } => (*since, member.as_ref()),
                Purpose::Stream { .. } => return None,
            };
            let member = member.map_or_else(
                || "no member".to_owned(),
                |member| String::from_utf8_lossy(member.cursor.member.as_bytes()).into_owned(),
            );
            let lost: Vec<String> = reading.lost().map(|range| range.0.to_string()).collect();
            let cause = match (lost.is_empty(), reading.tiles().is_empty()) {
                (false, _) => format!("range {} cannot be read for now", lost.join(", ")),
                (true, true) => "no range is its own".to_owned(),
                (true, false) => "it has read everything there is".to_owned(),
            };
            let (waited, left) = (now.since(since).as_millis(), deadline.since(now).as_millis());
            Some(format!("{member}: for {waited} ms, {left} ms left: {cause}"))
        })
    }

    /// A stream of this node: whose it is, its credit, and what it is at.
    fn stream_told(&self, stream: &StreamInfo) -> String {
        let now = self.core.now;
        let of = stream.member.as_ref().map_or_else(
            || "no member".to_owned(),
            |member| String::from_utf8_lossy(member.as_bytes()).into_owned(),
        );
        let (in_flight, window) = stream.credit;
        let pushed = stream.pushed_at.map_or_else(
            || "nothing pushed yet".to_owned(),
            |at| format!("last push {} ms ago", now.since(at).as_millis()),
        );
        let since = now.since(stream.since).as_millis();
        format!("{of}: {} for {since} ms, {in_flight} of {window} unacknowledged, {pushed}", stream.doing)
    }
}

/// What is told of everything that a group has not read.
fn lag_told(lag: &GroupLag) -> Facts {
    let mut facts = vec![("lag", format!("{}{}", if lag.exact { "" } else { "at most " }, lag.records))];
    facts.extend(lag.oldest_ms.map(|age| ("oldest_unread_ms", age.to_string())));
    let per_second = |pace: u64| format!("{}.{:03} records per second", pace / 1000, pace % 1000);
    facts.extend(lag.pace.map(|pace| ("commits", per_second(pace))));
    facts.extend(lag.loses_in_ms.map(|left| ("loses_records_in_ms", left.to_string())));
    facts
}

/// The same of one range.
fn range_told(range: &RangeLag) -> String {
    let bound = if range.exact { "" } else { "at most " };
    let age = range.oldest_ms.map(|age| format!(", the oldest for {age} ms")).unwrap_or_default();
    let loss = range.loses_in_ms.map(|left| format!(", removed in {left} ms")).unwrap_or_default();
    format!("range {}: {bound}{} records{age}{loss}", range.range, range.records)
}

/// Since when every stream is out of credit, if there is one and all of them are.
fn starved(streams: &[StreamInfo]) -> Option<Instant> {
    let all = streams.iter().all(|stream| stream.is_starved);
    streams.iter().map(|stream| stream.since).max().filter(|_| all)
}
