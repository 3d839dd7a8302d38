//! `malachi explain topic`: diagnoses each partition or range of a topic, and sums them up.

use client::{Client, RangeState};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use views::cluster::NodeNames;
use views::explain::{Explanation, Verdict, explain_range};

use super::topic::TopicArgs;
use crate::connect;
use crate::print::{self, Progress, Table};
use crate::source::Remote;

/// A node runs only a few diagnoses at a time, and others may need one too.
const QUERIES_IN_FLIGHT: usize = 4;
/// The facts about sealed records that a `progressing` range may have, too.
const DAMAGE_FACTS: [&str; 3] = ["lost", "damaged", "degraded"];
/// The cause of a range that accepts writes while a follower is out of sync.
const DEGRADED: &str = "degraded";

/// The output with `--json`.
#[derive(Debug, Serialize)]
struct TopicExplanation {
    topic: String,
    /// The verdict, cause and next step are those of the worst range. If that is only degraded, so is the cause.
    verdict: Verdict,
    cause: String,
    detail: String,
    next: String,
    ranges: Vec<RangeExplanation>,
}

#[derive(Debug, Serialize)]
struct RangeExplanation {
    /// In a fixed topic, this is the partition.
    range: u64,
    #[serde(flatten)]
    explanation: Explanation,
}

/// How much a range needs an operator, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    None,
    /// It is due to split, and does not for the sake of a Kafka consumer.
    Held,
    /// It accepts writes, but a replica is unhealthy or out of sync, or records are lost.
    Degraded,
    Waiting,
    Stalled,
}

impl RangeExplanation {
    /// The first fact about records that lack a replica, or are gone.
    fn damage(&self) -> Option<&(String, String)> {
        self.explanation.facts.iter().find(|(name, _)| DAMAGE_FACTS.contains(&name.as_str()))
    }

    /// Another cause may have outranked this one.
    fn has_lagging_follower(&self) -> bool {
        let Explanation { cause, facts, .. } = &self.explanation;
        cause == DEGRADED || facts.iter().any(|(name, text)| name == "local_state" && text == DEGRADED)
    }

    fn is_held(&self) -> bool {
        let Explanation { cause, facts, .. } = &self.explanation;
        cause == "split_limit" && facts.iter().any(|(name, _)| name == "splits_held_for")
    }

    fn urgency(&self) -> Urgency {
        let is_degraded = self.damage().is_some() || self.has_lagging_follower();
        match self.explanation.verdict {
            Verdict::Progressing | Verdict::Idle if is_degraded => Urgency::Degraded,
            Verdict::Progressing | Verdict::Idle if self.is_held() => Urgency::Held,
            Verdict::Progressing | Verdict::Idle => Urgency::None,
            Verdict::Waiting | Verdict::FallingBehind => Urgency::Waiting,
            Verdict::Stalled | Verdict::Blocked | Verdict::LostRecords => Urgency::Stalled,
        }
    }

    fn detail(&self) -> String {
        match self.damage() {
            Some((name, text)) => format!("{}; {name}: {text}", self.explanation.detail),
            None => self.explanation.detail.clone(),
        }
    }
}

pub(super) async fn run(args: TopicArgs) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let ranges = explain_ranges(&client, &args.topic).await?;
    let is_fixed = super::explain::Shape::of(&client, &args.topic).await?.is_fixed;
    let noun = types::Terms::of(is_fixed).range;
    let heading = if is_fixed { "PARTITION" } else { "RANGE" };
    let summary = sum_up(args.topic, noun, ranges)?;
    if args.json {
        return Ok(print::json(&summary)?);
    }
    super::explain::print_field("verdict", summary.verdict.name())?;
    super::explain::print_field("cause", &summary.cause)?;
    super::explain::print_field("detail", &summary.detail)?;
    super::explain::print_field("next", &summary.next)?;
    let troubled = Vec::from_iter(summary.ranges.iter().filter(|range| range.urgency() > Urgency::None));
    if troubled.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&[heading, "VERDICT", "CAUSE", "DETAIL"]);
    for range in troubled {
        let Explanation { verdict, cause, .. } = &range.explanation;
        table.row(vec![range.range.to_string(), verdict.name().to_owned(), cause.clone(), range.detail()]);
    }
    table.print("")?;
    print::note(&format_args!("note: `malachi explain {noun} {} N` has the facts of one", summary.topic));
    Ok(())
}

/// Consumers still read a range that a split or merge has replaced, so such a range counts if it has a problem.
async fn explain_ranges(client: &Client, topic: &str) -> anyhow::Result<Vec<RangeExplanation>> {
    let (_, ranges) = client.topic(topic).await?;
    let names = &NodeNames::new(client.node_names().await?);
    let explain = |range| async move {
        let explanation = explain_range(&mut Remote(client), topic, range, names).await?;
        anyhow::Ok(RangeExplanation { range, explanation: Explanation::new(&explanation, names) })
    };
    let _progress = Progress::of("diagnosing");
    let numbers = ranges.iter().map(|range| range.range);
    let explained: Vec<RangeExplanation> =
        stream::iter(numbers).map(explain).buffered(QUERIES_IN_FLIGHT).try_collect().await?;
    let mut shown = Vec::new();
    for (range, explanation) in ranges.iter().zip(explained) {
        if range.state != RangeState::Replaced || explanation.urgency() > Urgency::None {
            shown.push(explanation);
        }
    }
    Ok(shown)
}

fn sum_up(
    topic: String,
    noun: &str,
    ranges: Vec<RangeExplanation>,
) -> Result<TopicExplanation, client::Error> {
    // Of equals, this is the first.
    let worst = ranges.iter().rev().max_by_key(|range| range.urgency());
    let worst = worst.ok_or_else(|| client::Error::Protocol("the topic has no ranges".to_owned()))?;
    let mut detail = format!("{} {noun}(s)", ranges.len());
    for (urgency, state) in [
        (Urgency::Stalled, "stalled"),
        (Urgency::Waiting, "waiting"),
        (Urgency::Degraded, "degraded"),
        (Urgency::Held, "kept from splitting"),
        (Urgency::None, "without a problem"),
    ] {
        let count = ranges.iter().filter(|range| range.urgency() == urgency).count();
        if count > 0 {
            detail += &format!(", {count} {state}");
        }
    }
    let next = match worst.urgency() {
        Urgency::None | Urgency::Held => worst.explanation.next.clone(),
        Urgency::Degraded if worst.damage().is_some() => format!("see `malachi segment ls {topic}`"),
        Urgency::Degraded | Urgency::Waiting | Urgency::Stalled => {
            format!("{noun} {}: {}", worst.range, worst.explanation.next)
        }
    };
    let verdict = worst.explanation.verdict;
    // A degraded range's own cause may be `open` or `replaced`, which would sound healthy.
    let is_degraded = worst.urgency() == Urgency::Degraded;
    let cause = if is_degraded { DEGRADED.to_owned() } else { worst.explanation.cause.clone() };
    Ok(TopicExplanation { topic, verdict, cause, detail, next, ranges })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn range(range: u64, verdict: Verdict, facts: &[&str]) -> RangeExplanation {
        let explanation = Explanation {
            verdict,
            cause: format!("cause_{range}"),
            detail: String::new(),
            duration_ms: None,
            next: format!("next {range}"),
            reported_by: String::new(),
            facts: facts.iter().map(|name| ((*name).to_owned(), String::new())).collect(),
            readable_facts: Vec::new(),
            segment: None,
        };
        RangeExplanation { range, explanation }
    }

    #[test]
    fn a_range_that_accepts_writes_can_still_have_a_problem() {
        let mut lagging = range(1, Verdict::Progressing, &[]);
        lagging.explanation.cause = "degraded".to_owned();
        let mut outranked = range(2, Verdict::Progressing, &[]);
        outranked.explanation.facts.push(("local_state".to_owned(), "degraded".to_owned()));
        let ranges = vec![
            range(0, Verdict::Progressing, &[]),
            lagging,
            outranked,
            range(3, Verdict::Progressing, &["lost"]),
            range(4, Verdict::Progressing, &["damaged"]),
        ];
        let summary = sum_up("t".to_owned(), "partition", ranges).unwrap();
        assert_eq!(summary.detail, "5 partition(s), 4 degraded, 1 without a problem");
        assert_eq!(summary.next, "partition 1: next 1");
    }

    #[test]
    fn the_first_of_the_worst_ranges_speaks_for_the_topic() {
        let ranges = vec![
            range(0, Verdict::Progressing, &["segment"]),
            range(1, Verdict::Waiting, &[]),
            range(2, Verdict::Stalled, &[]),
            range(3, Verdict::Stalled, &["degraded"]),
            range(4, Verdict::Progressing, &["degraded"]),
        ];
        let summary = sum_up("t".to_owned(), "partition", ranges).unwrap();
        assert_eq!(summary.verdict, Verdict::Stalled);
        assert_eq!(summary.cause, "cause_2");
        assert_eq!(summary.next, "partition 2: next 2");
        assert_eq!(summary.detail, "5 partition(s), 2 stalled, 1 waiting, 1 degraded, 1 without a problem");
    }
}
