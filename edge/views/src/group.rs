//! Consumer groups: members, assignment and lag.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::Serialize;
use utoipa::ToSchema;
use wire::request::Subject;
use wire::response::{self, GroupInfo, GroupLag, GroupProgress, GroupRow, Headroom, MemberInfo};

use crate::explain::facts;
pub use crate::group_state::GroupState;
use crate::share_group::ShareGroup;
use crate::{Source, lossy, wire_name};

/// Marks an id that holds a group's name in base64url.
const ENCODED: &str = "base64~";
/// The largest integer that JavaScript reads exactly. Estimates are capped at it.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

wire_enum! {
    /// Why a consumer group will lose records: retention deletes them, or its offsets expire.
    HeadroomCause: Retention, OffsetsExpiry
}

wire_enum! {
    /// A `consumer` group assigns ranges to its members. Those of a `share` group lock single records, and an
    /// `ordered_share` group has at most one record of each key in flight.
    GroupType: Consumer, Share, OrderedShare
}

/// A consumer group's measured state and rates.
#[derive(Debug, Serialize, ToSchema)]
pub struct Progress {
    pub state: GroupState,
    /// The recent write rate of the topic; null until it is known.
    #[schema(required)]
    pub appended_records_per_s: Option<f64>,
    /// The recent commit rate; null until it is known.
    #[schema(required)]
    pub committed_records_per_s: Option<f64>,
    /// Estimated time until the lag is zero; null unless the group progresses and its lag shrinks.
    #[schema(required)]
    pub catch_up_ms: Option<u64>,
    /// Estimated time until retention deletes uncommitted records, or until the group's offsets expire if that is
    /// earlier; null if no loss is expected.
    #[schema(required)]
    pub retention_headroom_ms: Option<u64>,
    /// Which of the two that is.
    #[schema(required)]
    pub headroom_cause: Option<HeadroomCause>,
    /// Records that retention deleted before the group committed them. They count until an hour after the group has
    /// moved past them, or until it is reset.
    pub lost_records: u64,
    /// Ids of the first 64 ranges in which the group is stalled, blocked or falling behind.
    pub troubled_ranges: Vec<u64>,
    /// The part of the lag that open transactions keep from the group.
    pub withheld_records: u64,
}

impl Progress {
    /// Without the coordinator's `measured` progress, the state is unknown and `lag` supplies what it can.
    pub fn new(measured: Option<&GroupProgress>, members: Option<usize>, lag: Option<&GroupLag>) -> Self {
        let fallback = GroupProgress {
            commit_rate: lag.and_then(|lag| lag.commit_rate),
            headroom: Headroom::new(lag.and_then(|lag| lag.retention_headroom_ms), None),
            ..GroupProgress::default()
        };
        let measured = measured.unwrap_or(&fallback);
        Self {
            state: GroupState::new(measured, members),
            appended_records_per_s: measured.append_rate.map(per_second),
            committed_records_per_s: measured.commit_rate.map(per_second),
            catch_up_ms: measured.catch_up_ms.map(capped),
            retention_headroom_ms: measured.headroom.ms().map(capped),
            headroom_cause: measured.headroom.cause().map(HeadroomCause::from),
            lost_records: capped(measured.lost_records),
            troubled_ranges: measured.ranges.clone(),
            withheld_records: capped(measured.withheld),
        }
    }
}

/// A consumer group's members and lag.
#[derive(Debug, Serialize, ToSchema)]
pub struct Group {
    #[schema(example = "orders")]
    pub topic: String,
    #[schema(example = "billing")]
    pub group: String,
    /// Changes with every new assignment; 0 if there is none.
    pub generation: u64,
    /// Records that are stored and that the group has not committed.
    pub lag: u64,
    /// If false, `lag` is an estimate.
    pub lag_exact: bool,
    /// The lag in time: the age of the oldest uncommitted record. Null if there is none, or it was not read.
    #[schema(required)]
    pub oldest_age_ms: Option<u64>,
    #[serde(flatten)]
    pub progress: Progress,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Members without a range, because the group has more members than the topic has ranges.
    pub idle_members: usize,
    /// The ranges that the group is reading or has yet to reach, sorted by id.
    pub ranges: Vec<RangeLag>,
    /// Absent unless Kafka clients use the group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaGroup>,
    /// Absent unless this is a share group whose locks could be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareGroup>,
}

/// A consumer group's state in the Kafka protocol.
#[derive(Debug, Serialize, ToSchema)]
pub struct KafkaGroup {
    /// As in Kafka. `Unknown` if the coordinator did not answer, in which case members may be missing.
    #[schema(example = "Stable")]
    pub state: String,
    /// `classic`, `consumer` or `share`; empty if the state is unknown.
    pub protocol: String,
    /// Empty if none has been chosen.
    #[schema(example = "range")]
    pub assignor: String,
}

/// The client behind a member that uses the Kafka protocol.
#[derive(Debug, Serialize, ToSchema)]
pub struct KafkaMember {
    pub client_id: String,
    pub host: String,
    /// The `group.instance.id` of a static member.
    #[schema(required)]
    pub instance_id: Option<String>,
    /// The assigned partitions of this topic.
    pub partitions: Vec<u32>,
}

/// A member of a consumer group.
#[derive(Debug, Serialize, ToSchema)]
pub struct Member {
    pub member: String,
    /// Number of assigned ranges.
    pub ranges: u32,
    /// Ids of the assigned ranges; null if the coordinator did not report all of them.
    #[schema(required)]
    pub assignment: Option<Vec<u64>>,
    /// Time since the member's last heartbeat.
    pub idle_ms: u64,
    /// The user that it is logged in as; null if unknown.
    #[schema(required)]
    pub user: Option<String>,
    /// Its IP address; null if unknown.
    #[schema(required)]
    pub address: Option<String>,
    /// How long it has held records without finishing one; 0 while it has none. Null for clients that do not
    /// report it: Kafka's, and those that poll.
    #[schema(required)]
    pub held_ms: Option<u64>,
    /// Whether `held_ms` has reached 20 s, or half of the member's processing timeout.
    pub blocked: bool,
    /// Absent for a native member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaMember>,
}

/// A consumer group's lag on one range. The fields mean the same as in `Group`.
#[derive(Debug, Serialize, ToSchema)]
pub struct RangeLag {
    pub range: u64,
    /// Null in an elastic topic, like both offsets.
    #[schema(required)]
    pub partition: Option<u32>,
    /// The next offset to read. Null if the group has not committed in this partition.
    #[schema(required)]
    pub committed_offset: Option<String>,
    /// The offset of the partition's next record. Null if it could not be confirmed.
    #[schema(required)]
    pub end_offset: Option<String>,
    pub lag: u64,
    pub lag_exact: bool,
    #[schema(required)]
    pub oldest_age_ms: Option<u64>,
    #[schema(required)]
    pub retention_headroom_ms: Option<u64>,
    #[schema(required)]
    pub headroom_cause: Option<HeadroomCause>,
}

impl RangeLag {
    /// `offsets_ms` is the time until the group's offsets expire.
    fn new(range: &response::RangeLag, offsets_ms: Option<u64>) -> Self {
        let headroom = Headroom::new(range.retention_headroom_ms, offsets_ms.filter(|_| range.records > 0));
        let offsets = range.offsets.unwrap_or_default();
        Self {
            range: range.range,
            partition: range.offsets.map(|_| range.range as u32),
            committed_offset: offsets.committed.map(|offset| offset.to_string()),
            end_offset: offsets.end.map(|offset| offset.to_string()),
            lag: range.records,
            lag_exact: range.exact,
            oldest_age_ms: range.oldest_ms,
            retention_headroom_ms: headroom.ms().map(capped),
            headroom_cause: headroom.cause().map(HeadroomCause::from),
        }
    }
}

impl Group {
    /// Combines `info` and `lag` with the assignment, which the coordinator reports in its explanation.
    pub async fn gather(
        source: &mut impl Source,
        topic: &str,
        group: &[u8],
        info: &GroupInfo,
        lag: &GroupLag,
    ) -> Self {
        let unknown = |_| Some(response::KafkaGroup { state: "Unknown".to_owned(), ..Default::default() });
        let kafka = source.kafka_group(topic, group).await;
        let member_count = kafka.is_ok().then_some(info.members.len());
        let kafka = kafka.unwrap_or_else(unknown);
        let clients: BTreeMap<_, _> =
            kafka.iter().flat_map(|it| &it.members).map(|it| (it.id.as_bytes(), it)).collect();
        let mut assignment = BTreeMap::<String, Vec<u64>>::new();
        let subject = Subject::Group { topic: wire_name(topic), group: wire_name(group) };
        if info.members.len() > clients.len()
            && let Ok(explanation) = source.explain(subject).await
        {
            for fact in facts(&explanation, "assignment") {
                let Some((member, ranges)) = fact.rsplit_once(": ") else { continue };
                assignment
                    .entry(member.to_owned())
                    .or_default()
                    .extend(ranges.split(',').flat_map(str::parse::<u64>));
            }
        }
        let member = |(index, member): (usize, &MemberInfo)| {
            let runner = info.clients.get(index).cloned().unwrap_or_default();
            let client = clients.get(&member.name[..]);
            let mut assigned = assignment.remove(&lossy(&member.name)).unwrap_or_default();
            assigned.extend(client.iter().flat_map(|it| &it.ranges));
            Member {
                member: lossy(&member.name),
                ranges: member.ranges,
                assignment: (assigned.len() == member.ranges as usize).then_some(assigned),
                idle_ms: member.idle_ms,
                user: Some(runner.user).filter(|user| !user.is_empty()),
                address: Some(runner.address).filter(|address| !address.is_empty()),
                held_ms: runner.held_ms,
                blocked: runner.is_blocked,
                kafka: client.map(|it| KafkaMember {
                    client_id: it.client_id.clone(),
                    host: it.host.clone(),
                    instance_id: it.instance_id.clone(),
                    partitions: it.partitions.clone(),
                }),
            }
        };
        let share = source.share_group(topic, group).await;
        // Any number of its members can read one partition.
        let is_share = share.is_some() || kafka.as_ref().is_some_and(|it| it.protocol == "share");
        let assigned: usize = info.members.iter().map(|member| member.ranges as usize).sum();
        let progress = source.group_progress(topic, group).await;
        let offsets_ms = progress.as_ref().and_then(|progress| progress.headroom.offsets_ms());
        Self {
            topic: topic.to_owned(),
            group: lossy(group),
            generation: info.generation,
            lag: lag.records,
            lag_exact: lag.exact,
            oldest_age_ms: lag.oldest_ms,
            progress: Progress::new(progress.as_ref(), member_count, Some(lag)),
            members: info.members.iter().enumerate().map(member).collect(),
            // A new coordinator has assigned nothing yet.
            idle_members: if assigned == 0 || is_share {
                0
            } else {
                info.members.len().saturating_sub(assigned)
            },
            ranges: lag.ranges.iter().map(|range| RangeLag::new(range, offsets_ms)).collect(),
            kafka: kafka.map(|it| KafkaGroup {
                state: it.state,
                protocol: it.protocol,
                assignor: it.assignor,
            }),
            share: share.map(ShareGroup::from),
        }
    }
}

/// A row of a list of consumer groups. The lag fields mean the same as in `Group`.
#[derive(Debug, Serialize, ToSchema)]
pub struct GroupSummary {
    #[schema(example = "orders")]
    pub topic: String,
    /// The name, with U+FFFD for bytes that are not UTF-8.
    #[schema(example = "billing")]
    pub group: String,
    /// Stands for the group in a URL, whatever bytes its name has.
    #[schema(example = "billing")]
    pub id: String,
    /// Null until the upgrade to 0.6 is finalized.
    #[serde(rename = "type")]
    #[schema(required)]
    pub group_type: Option<GroupType>,
    /// Number of members; null if the coordinator did not answer.
    #[schema(required)]
    pub members: Option<usize>,
    /// Null if the lag could not be measured.
    #[schema(required)]
    pub lag: Option<u64>,
    pub lag_exact: bool,
    #[schema(required)]
    pub oldest_age_ms: Option<u64>,
    #[serde(flatten)]
    pub progress: Progress,
}

impl From<&GroupRow> for GroupSummary {
    fn from(row: &GroupRow) -> Self {
        let progress = row.progress.as_ref();
        let members = row.members.map(|count| count as usize);
        Self {
            topic: row.topic.clone(),
            group: lossy(&row.group),
            id: id_of(&row.group),
            group_type: row.group_type.map(GroupType::from),
            members,
            lag: progress.map(|progress| progress.lag),
            lag_exact: progress.is_some_and(|progress| progress.lag_exact),
            oldest_age_ms: row.oldest_ms,
            progress: Progress::new(progress, members, None),
        }
    }
}

/// A consumer group with all the topics that it reads.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConsumerGroup {
    /// The name, with U+FFFD for bytes that are not UTF-8.
    pub group: String,
    /// Stands for the group in a URL, whatever bytes its name has.
    pub id: String,
    /// A share group's if it is one on any topic. Null until the upgrade to 0.6 is finalized.
    #[serde(rename = "type")]
    #[schema(required)]
    pub group_type: Option<GroupType>,
    /// The worst of its topics' states.
    pub state: GroupState,
    /// The most members that read any one topic.
    #[schema(required)]
    pub members: Option<usize>,
    /// The sum over the topics that have been measured.
    #[schema(required)]
    pub lag: Option<u64>,
    pub lag_exact: bool,
    #[schema(required)]
    pub oldest_age_ms: Option<u64>,
    #[schema(required)]
    pub committed_records_per_s: Option<f64>,
    #[schema(required)]
    pub retention_headroom_ms: Option<u64>,
    #[schema(required)]
    pub headroom_cause: Option<HeadroomCause>,
    /// Sorted by name.
    pub topics: Vec<GroupSummary>,
}

impl ConsumerGroup {
    /// `rows` are those of one group.
    pub fn new(rows: &[GroupRow]) -> Self {
        let sum = GroupSummary::from(&total(rows));
        Self {
            group: sum.group,
            id: sum.id,
            group_type: sum.group_type,
            state: GroupState::worst_of(rows),
            members: sum.members,
            lag: sum.lag,
            lag_exact: sum.lag_exact,
            oldest_age_ms: sum.oldest_age_ms,
            committed_records_per_s: sum.progress.committed_records_per_s,
            retention_headroom_ms: sum.progress.retention_headroom_ms,
            headroom_cause: sum.progress.headroom_cause,
            topics: rows.iter().map(GroupSummary::from).collect(),
        }
    }
}

/// Adds up the figures in the rows of one group. [`GroupState::worst_of`] has its state.
pub fn total(rows: &[GroupRow]) -> GroupRow {
    let unknown = GroupProgress::default();
    let all = Vec::from_iter(rows.iter().map(|row| row.progress.as_ref().unwrap_or(&unknown)));
    let progress = GroupProgress {
        lag: all.iter().map(|topic| topic.lag).fold(0, u64::saturating_add),
        lag_exact: all.iter().all(|topic| topic.lag_exact),
        commit_rate: all.iter().filter_map(|topic| topic.commit_rate).reduce(u64::saturating_add),
        headroom: Headroom::new(
            all.iter().filter_map(|topic| topic.headroom.retention_ms()).min(),
            all.iter().filter_map(|topic| topic.headroom.offsets_ms()).min(),
        ),
        ..GroupProgress::default()
    };
    GroupRow {
        group: rows.first().map(|row| row.group.clone()).unwrap_or_default(),
        topic: String::new(),
        members: rows.iter().filter_map(|row| row.members).max(),
        progress: rows.iter().any(|row| row.progress.is_some()).then_some(progress),
        oldest_ms: rows.iter().filter_map(|row| row.oldest_ms).max(),
        group_type: rows.iter().filter_map(|row| row.group_type).max(),
    }
}

/// The result of resetting a group's position, or its preview. Both lags are upper bounds, in records.
#[derive(Debug, Serialize, ToSchema)]
pub struct GroupReset {
    pub topic: String,
    pub group: String,
    pub lag_before: u64,
    pub lag_after: u64,
    /// Null if a node of release 0.6 has answered.
    #[schema(required)]
    pub effect: Option<ResetEffect>,
    pub dry_run: bool,
}

/// What a reset does to a consumer group. One reset can do both, because each partition or key moves by itself.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub struct ResetEffect {
    /// Records that the group had not committed, and will not get.
    pub skipped: u64,
    /// Records that the group had committed, and will get again.
    pub repeated: u64,
    /// If false, both are estimates, as in a compacted topic.
    pub exact: bool,
}

impl ResetEffect {
    /// Of the resets of several topics together. `None` if that of any is unknown.
    pub fn total(resets: &[GroupReset]) -> Option<Self> {
        let mut total = Self { skipped: 0, repeated: 0, exact: true };
        for reset in resets {
            let effect = reset.effect?;
            total.skipped = total.skipped.saturating_add(effect.skipped);
            total.repeated = total.repeated.saturating_add(effect.repeated);
            total.exact &= effect.exact;
        }
        Some(total)
    }
}

impl From<response::ResetEffect> for ResetEffect {
    fn from(effect: response::ResetEffect) -> Self {
        Self { skipped: effect.skipped, repeated: effect.repeated, exact: effect.is_exact }
    }
}

impl std::fmt::Display for ResetEffect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let count = |records: u64| {
            if self.exact || records == 0 { records.to_string() } else { format!("about {records}") }
        };
        write!(f, "skips {} unread record(s) and repeats {}", count(self.skipped), count(self.repeated))
    }
}

/// The result of deleting a group.
#[derive(Debug, Serialize, ToSchema)]
pub struct GroupDeleted {
    pub topic: String,
    pub group: String,
    pub deleted: bool,
}

/// The result of evicting a member.
#[derive(Debug, Serialize, ToSchema)]
pub struct MemberEvicted {
    pub topic: String,
    pub group: String,
    pub member: String,
}

/// A group's name in a form that survives in a URL. Percent-encoding would not do: a name need not be UTF-8,
/// and browsers resolve `%2E%2E` like `..`.
pub fn id_of(name: &[u8]) -> String {
    let is_plain = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte));
    if is_plain && !name.is_empty() && !name.starts_with(b".") {
        lossy(name)
    } else {
        format!("{ENCODED}{}", URL_SAFE_NO_PAD.encode(name))
    }
}

/// The inverse of [`id_of`]. Any other text is taken as the name itself.
pub fn name_of(id: &str) -> Bytes {
    let decoded = id.strip_prefix(ENCODED).and_then(|encoded| URL_SAFE_NO_PAD.decode(encoded).ok());
    decoded.unwrap_or_else(|| id.into()).into()
}

/// The one of `names` that `name` is most likely a misspelling of, if any is similar.
pub fn nearest<'a>(name: &[u8], names: impl IntoIterator<Item = &'a Bytes>) -> Option<String> {
    let name = lossy(name).to_lowercase();
    let scored = names
        .into_iter()
        .map(|other| lossy(other))
        .map(|other| (strsim::jaro(&name, &other.to_lowercase()), other));
    scored.filter(|(score, _)| *score > 0.7).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, other)| other)
}

/// Converts the wire unit, thousandths of a record per second, to records per second.
pub fn per_second(rate: u64) -> f64 {
    rate as f64 / 1000.0
}

fn capped(estimate: u64) -> u64 {
    estimate.min(SAFE_INTEGER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_as_bad_as_its_worst_topic_even_an_unmeasured_one() {
        let row = |state, lag| GroupRow {
            progress: Some(GroupProgress { state, lag, lag_exact: true, ..GroupProgress::default() }),
            ..GroupRow::default()
        };
        let sum = |other| {
            let group = ConsumerGroup::new(&[row(response::GroupState::Progressing, 2), other]);
            (group.state, group.lag, group.lag_exact)
        };
        assert_eq!(sum(row(response::GroupState::Blocked, 5)), (GroupState::Blocked, Some(7), true));
        assert_eq!(sum(GroupRow::default()), (GroupState::Unknown, Some(2), false));
    }

    #[test]
    fn group_is_a_share_group_if_it_is_one_on_any_topic() {
        let types = [None, Some(response::GroupType::Share), Some(response::GroupType::Consumer)];
        let rows = types.map(|group_type| GroupRow { group_type, ..GroupRow::default() });
        assert_eq!(ConsumerGroup::new(&rows).group_type, Some(GroupType::Share));
        assert_eq!(ConsumerGroup::new(&rows[..1]).group_type, None);
    }

    #[test]
    fn any_name_has_an_id_that_needs_no_escaping() {
        assert_eq!(id_of(b"billing.v2"), "billing.v2");
        for name in [&b".."[..], b"a/b?c#d", b"\xff\0", b"base64~YQ"] {
            let id = id_of(name);
            assert!(id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"~_-".contains(&byte)), "{id}");
            assert_eq!(name_of(&id), name);
        }
    }
}
