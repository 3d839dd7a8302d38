//! The responsible node's diagnosis of a range, node or consumer group.

use serde::Serialize;
use utoipa::ToSchema;
use wire::request::{Depth, Subject};
use wire::response::{self, SegmentInfo};

use crate::cluster::NodeNames;
use crate::segment::Segment;
use crate::{Source, lossy, wire_name};

/// Maximum number of a range's segments whose replicas are queried.
const SEGMENTS_CHECKED_MAX: u32 = 256;
const SEGMENTS_REPORTED_MAX: usize = 16;

/// `waiting` resolves by itself, and `stalled` needs an operator or a client to act. Only consumer groups can be
/// `falling_behind` or `blocked`, or have `lost_records`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Progressing,
    Waiting,
    FallingBehind,
    Blocked,
    Stalled,
    LostRecords,
}

impl Verdict {
    /// The wire has only three verdicts, so the others travel as cause codes.
    pub fn of(explanation: &response::Explanation) -> Self {
        match (&explanation.cause[..], explanation.verdict) {
            (b"falling_behind", _) => Self::FallingBehind,
            (b"blocked", _) => Self::Blocked,
            (b"lost_records", _) => Self::LostRecords,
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
    /// A range's active segment.
    #[schema(required)]
    pub segment: Option<Segment>,
}

impl Explanation {
    pub fn new(explanation: &response::Explanation, names: &NodeNames) -> Self {
        let facts = explanation.facts.iter().filter(|(name, _)| is_displayed(name));
        Self {
            verdict: Verdict::of(explanation),
            cause: lossy(&explanation.cause),
            detail: lossy(&explanation.text),
            duration_ms: explanation.since_ms,
            next: lossy(&explanation.next),
            reported_by: names.name_of(explanation.reported_by),
            facts: facts.map(|(name, text)| (lossy(name), lossy(text))).collect(),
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
