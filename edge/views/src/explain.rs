//! The responsible node's diagnosis of a range, node or consumer group.

use serde::Serialize;
use utoipa::ToSchema;
use wire::clients::{Query, Row};
use wire::request::{Depth, Subject};
use wire::response::{self, KafkaMember, SegmentInfo};

use crate::cluster::NodeNames;
use crate::segment::Segment;
use crate::{Source, lossy, wire_name};

/// Maximum number of a range's segments whose replicas are queried.
const SEGMENTS_CHECKED_MAX: u32 = 256;
const SEGMENTS_REPORTED_MAX: usize = 16;
const THROTTLED_REPORTED_MAX: usize = 16;
/// The causes that blame a group's consumers, although a quota may be what delays them.
const CAUSES_OF_SLOW_READS: [&str; 5] =
    ["falling_behind", "not_committing", "members_idle", "no_commit_yet", "measuring"];

/// `waiting` resolves by itself, and `stalled` needs an operator or a client to act. Consumer groups and balancing
/// can be `idle`. Only groups can be `falling_behind` or `blocked`, or have `lost_records`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Progressing,
    Waiting,
    Idle,
    FallingBehind,
    Blocked,
    Stalled,
    LostRecords,
}

impl Verdict {
    /// The wire has only three verdicts, so the others travel as a group's `state` fact, or follow from the cause.
    pub fn of(explanation: &response::Explanation) -> Self {
        let state = facts(explanation, "state").next().unwrap_or_default();
        let has_nothing_to_move = matches!(&explanation.cause[..], b"balanced" | b"limited");
        // A range's `state` is that of its writer, which may be idle while its readers are stopped.
        let is_outranked = facts(explanation, "local_state").next().is_some();
        match (state.as_str(), explanation.verdict) {
            ("idle", response::Verdict::Stalled) if is_outranked => Self::Stalled,
            ("idle", _) => Self::Idle,
            ("falling_behind", _) => Self::FallingBehind,
            ("blocked", _) => Self::Blocked,
            ("lost_records", _) => Self::LostRecords,
            (_, response::Verdict::Progressing) if has_nothing_to_move => Self::Idle,
            (_, response::Verdict::Progressing) => Self::Progressing,
            (_, response::Verdict::Waiting) => Self::Waiting,
            (_, response::Verdict::Stalled) => Self::Stalled,
        }
    }

    /// The name in JSON and in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Progressing => "progressing",
            Self::Waiting => "waiting",
            Self::Idle => "idle",
            Self::FallingBehind => "falling_behind",
            Self::Blocked => "blocked",
            Self::Stalled => "stalled",
            Self::LostRecords => "lost_records",
        }
    }
}

/// Whether a range, node or consumer group makes progress, and if not, why.
#[derive(Debug, Serialize, ToSchema)]
pub struct Explanation {
    pub verdict: Verdict,
    /// A stable code.
    #[schema(example = "caught_up")]
    pub cause: String,
    #[schema(example = "the group has committed all available records")]
    pub detail: String,
    /// How long the condition has lasted, if known.
    #[schema(required)]
    pub duration_ms: Option<u64>,
    /// What will happen automatically, or what an operator can do.
    #[schema(example = "no action needed")]
    pub next: String,
    /// Name of the node whose state was examined.
    pub reported_by: String,
    /// Name-value pairs in display order. Names can repeat.
    pub facts: Vec<(String, String)>,
    /// The same for people: sizes and durations are rounded and have units. The wording may change.
    pub readable_facts: Vec<(String, String)>,
    /// A range's active segment.
    #[schema(required)]
    pub segment: Option<Segment>,
}

impl Explanation {
    pub fn new(explanation: &response::Explanation, names: &NodeNames) -> Self {
        let facts = explanation.facts.iter().filter(|(name, _)| is_displayed(name));
        let facts = Vec::from_iter(facts.map(|(name, text)| (lossy(name), lossy(text))));
        Self {
            verdict: Verdict::of(explanation),
            cause: lossy(&explanation.cause),
            detail: lossy(&explanation.text),
            duration_ms: explanation.since_ms,
            next: lossy(&explanation.next),
            reported_by: names.name_of(explanation.reported_by),
            readable_facts: facts.iter().map(|(name, text)| crate::facts::for_people(name, text)).collect(),
            facts,
            segment: explanation.segment.as_ref().map(|info| Segment::new(info, names)),
        }
    }
}

/// The values of the facts called `name`.
pub(crate) fn facts(explanation: &response::Explanation, name: &str) -> impl Iterator<Item = String> {
    explanation.facts.iter().filter(move |(key, _)| key == name.as_bytes()).map(|(_, text)| lossy(text))
}

/// Whether a fact is meant for people, and not for another command.
pub fn is_displayed(fact: &[u8]) -> bool {
    fact != crate::checkup::FACT.as_bytes() && fact != crate::join::FACT.as_bytes()
}

/// Explains a group, with a `throttled_client` fact for each reader that a quota delays.
///
/// The coordinator cannot know those, because each node throttles its own connections.
pub async fn explain_group<S: Source>(
    source: &mut S,
    topic: &str,
    group: &[u8],
) -> Result<response::Explanation, S::Error> {
    let subject = Subject::Group { topic: wire_name(topic), group: wire_name(group) };
    let mut explanation = source.explain(subject).await?;
    if !CAUSES_OF_SLOW_READS.iter().any(|cause| explanation.cause == cause.as_bytes()) {
        return Ok(explanation);
    }
    let throttled = throttled_readers(source, topic, group).await;
    if throttled.is_empty() {
        return Ok(explanation);
    }
    explanation.text =
        format!("{}; a quota is delaying readers of the topic", lossy(&explanation.text)).into();
    let next = "if a `throttled_client` belongs to this group, raise its consumer_byte_rate with `malachi quota set`";
    explanation.next = format!("{next}. Otherwise: {}", lossy(&explanation.next)).into();
    explanation.facts.extend(throttled.into_iter().map(|text| ("throttled_client".into(), text.into())));
    Ok(explanation)
}

/// Empty also if the clients cannot be listed, because the rest of the diagnosis holds without them.
async fn throttled_readers(source: &mut impl Source, topic: &str, group: &[u8]) -> Vec<String> {
    let query = Query { search: Some("throttled".to_owned()), ..Query::default() };
    let rows = source.clients(query).await.map(|list| list.rows).unwrap_or_default();
    if rows.is_empty() {
        return Vec::new();
    }
    let kafka = source.kafka_group(topic, group).await.ok().flatten();
    let members = kafka.map(|kafka| kafka.members).unwrap_or_default();
    rows.iter()
        .filter_map(|row| describe_throttled(row, topic, &members))
        .take(THROTTLED_REPORTED_MAX)
        .collect()
}

/// Only Kafka members tell their user and client id. Without them, any client of the topic may be the group's.
fn describe_throttled(row: &Row, topic: &str, members: &[KafkaMember]) -> Option<String> {
    let rate = row.consumer_byte_rate.filter(|_| row.is_throttled)?;
    let client = row.identity.client();
    let user: &str = &client.user;
    let id: &str = &client.id;
    let is_reader = if members.is_empty() {
        row.topics.iter().any(|name| topic == &**name)
    } else {
        members.iter().any(|member| member.user == user && member.client_id == id)
    };
    is_reader.then(|| format!("user {user:?}, client {id:?}: consumer_byte_rate={rate}"))
}

/// Explains a range, with a `degraded` fact for each sealed segment that has an unhealthy replica.
pub async fn explain_range<S: Source>(
    source: &mut S,
    topic: &str,
    range: u64,
    names: &NodeNames,
) -> Result<response::Explanation, S::Error> {
    let mut explanation = source.explain(Subject::Range { topic: wire_name(topic), range }).await?;
    let degraded = degraded_segments(source, topic, range, names).await;
    explanation.facts.extend(degraded.into_iter().map(|text| ("degraded".into(), text.into())));
    Ok(explanation)
}

/// Describes the range's oldest sealed segments that have an unhealthy replica, one per line.
async fn degraded_segments(
    source: &mut impl Source,
    topic: &str,
    range: u64,
    names: &NodeNames,
) -> Vec<String> {
    let page = match source.segments(topic, (range, 0), SEGMENTS_CHECKED_MAX, Depth::Replicas).await {
        Ok(page) => page,
        Err(error) => return vec![format!("cannot check sealed segments: {error}")],
    };
    let line = |info: &SegmentInfo| {
        let unhealthy = info.replicas.iter().filter(|replica| !replica.health.is_healthy());
        let unhealthy: Vec<String> = unhealthy
            .map(|replica| format!("{} on {}", replica.health.name(), names.name_of(replica.node)))
            .collect();
        (!unhealthy.is_empty()).then(|| format!("segment {}: {}", info.segment, unhealthy.join(", ")))
    };
    let sealed = page.segments.iter().filter(|info| info.range == range && info.end.is_some());
    let mut lines: Vec<String> = sealed.filter_map(line).take(SEGMENTS_REPORTED_MAX).collect();
    let truncated = page.more && page.segments.last().is_some_and(|last| last.range == range);
    if truncated || lines.len() == SEGMENTS_REPORTED_MAX {
        lines.push("later segments omitted; see `malachi segment ls`".to_owned());
    }
    lines
}
