//! A diagnosis: verdict, cause code, description and next step.
//!
//! Scripts match on the cause codes. `docs/reference/explain.md` lists them.

use std::time::Duration;

use bytes::Bytes;
use types::NodeId;
use wire::response::{Explanation, Verdict};

/// Longer texts are truncated.
const TEXT_BYTES_MAX: usize = 2_048;
const NAMED_MAX: usize = 8;

/// Named details that support a cause.
pub(super) type Facts = Vec<(&'static str, String)>;

/// Why a range, group or node is or is not making progress.
#[derive(Clone, Debug)]
pub(super) struct Cause {
    verdict: Verdict,
    code: &'static str,
    text: String,
    since: Option<Duration>,
    next_step: String,
}

impl Cause {
    /// The subject is making progress, or would if it had work.
    pub(super) fn progressing(
        code: &'static str,
        text: impl Into<String>,
        next_step: impl Into<String>,
    ) -> Self {
        Self {
            verdict: Verdict::Progressing,
            code,
            text: text.into(),
            since: None,
            next_step: next_step.into(),
        }
    }

    /// The subject is waiting for something that resolves without intervention.
    pub(super) fn waiting(code: &'static str, text: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { verdict: Verdict::Waiting, ..Self::progressing(code, text, next_step) }
    }

    /// The subject is blocked until something external changes.
    pub(super) fn stalled(code: &'static str, text: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { verdict: Verdict::Stalled, ..Self::progressing(code, text, next_step) }
    }

    /// Replaces the next step.
    pub(super) fn with_next_step(self, next_step: String) -> Self {
        Self { next_step, ..self }
    }

    pub(super) fn with_verdict(self, verdict: Verdict) -> Self {
        Self { verdict, ..self }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn next_step(&self) -> &str {
        &self.next_step
    }

    /// Reports `outer` instead, if set, and keeps this cause's code as the fact `local_state`.
    pub(super) fn outranked_by(self, outer: Option<Self>, facts: &mut Facts) -> Self {
        let Some(outer) = outer else { return self };
        facts.push(("local_state", self.code.to_owned()));
        Self { since: outer.since.or(self.since), ..outer }
    }

    pub(super) fn is_progressing(&self) -> bool {
        self.verdict == Verdict::Progressing
    }

    /// Sets how long the condition has lasted.
    pub(super) fn since(self, since: Option<Duration>) -> Self {
        Self { since, ..self }
    }

    /// Builds the wire reply from this cause and its supporting facts.
    pub(super) fn into_explanation(self, reported_by: NodeId, facts: Facts) -> Explanation {
        let explanation = Explanation {
            reported_by,
            verdict: self.verdict,
            cause: Bytes::from_static(self.code.as_bytes()),
            text: truncate_text(self.text),
            since_ms: self.since.map(|since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)),
            next: truncate_text(self.next_step),
            facts: Vec::new(),
            segment: None,
        };
        facts.into_iter().fold(explanation, |explanation, (name, value)| with_fact(explanation, name, value))
    }
}

/// Lists the first few names and counts the rest.
pub(super) fn join_names(names: &[String]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let listed = names[..names.len() - more].join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}

/// Appends one fact.
pub(super) fn with_fact(mut explanation: Explanation, name: &'static str, value: String) -> Explanation {
    explanation.facts.push((Bytes::from_static(name.as_bytes()), truncate_text(value)));
    explanation
}

fn truncate_text(mut text: String) -> Bytes {
    if text.len() > TEXT_BYTES_MAX {
        let at = (0..=TEXT_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(at);
    }
    Bytes::from(text)
}
