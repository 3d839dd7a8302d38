//! The preview and the result of a replay of dead letters.

use serde::Serialize;
use types::replay::Report;
use utoipa::ToSchema;

/// What a replay has sent and skipped, or would.
#[derive(Debug, Serialize, ToSchema)]
pub struct Replay {
    pub group: String,
    pub dead_letter_topic: String,
    /// The consumer group on the dead-letter topic that stores how far the replays have come.
    pub progress_group: String,
    pub dry_run: bool,
    /// Sorted by the topic of their records, or the one that gets their copies.
    pub sent: Vec<SentLetters>,
    pub skipped: Vec<SkippedLetters>,
    /// Letters whose records were replayed before, and have not died since. They are not sent again.
    pub repeated: u64,
    /// Letters that are not selected. They are left for a later replay.
    pub unselected: u64,
    /// Records of the dead-letter topic that do not name this group. They are left to their own groups.
    pub other_records: u64,
    /// Records of the dead-letter topic that expired or were lost before a replay read them.
    pub missing_records: u64,
    /// Why sending these letters needs `force`; null if it does not.
    #[schema(required)]
    pub force_warning: Option<String>,
    /// Where the replay stops: the end of the dead-letter topic when the preview began.
    pub end: String,
    /// Repeat the request with `end`, and with this as `after`. Null once the end is reached.
    #[schema(required)]
    pub next: Option<String>,
    /// Whether the replay waits for the workers to make room among the topic's unfinished records, or for a record's
    /// newest letter to be written.
    pub waiting: bool,
}

/// The dead letters that are sent, for one topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct SentLetters {
    pub topic: String,
    pub letters: u64,
}

/// Dead letters that name the group and are not sent.
#[derive(Debug, Serialize, ToSchema)]
pub struct SkippedLetters {
    /// The topic that they name. Null if they name none, or if there are over 100 such rows.
    #[schema(required)]
    pub topic: Option<String>,
    pub letters: u64,
    /// `malformed` or `other_topic`. Or one that blocks: `removed`, `earlier_topic`, `permission_denied` or
    /// `no_such_topic`, and with `to_topic` also `uncommitted`, `not_copied`, `partly_copied`, `key_required` or
    /// `too_large`.
    pub cause: &'static str,
    /// The cause, for people.
    pub description: &'static str,
    /// Whether a replay leaves these letters and fails, unless it has `skip_blocked`.
    pub blocks: bool,
    /// The record id of the first one in the dead-letter topic.
    pub first_id: String,
}

impl Replay {
    pub fn new(group: &[u8], report: &Report, dry_run: bool) -> Self {
        let sent = report
            .sent
            .iter()
            .map(|(topic, sent)| SentLetters { topic: topic.clone(), letters: sent.letters });
        let skipped = report.skipped.iter().map(|((cause, topic), skipped)| SkippedLetters {
            topic: topic.clone(),
            letters: skipped.letters,
            cause: cause.name(),
            description: cause.description(),
            blocks: cause.blocks(),
            first_id: skipped.first_id.clone(),
        });
        Self {
            group: crate::lossy(group),
            dead_letter_topic: report.dead_letter_topic.clone(),
            progress_group: report.progress_group.clone(),
            dry_run,
            sent: sent.collect(),
            skipped: skipped.collect(),
            repeated: report.repeated,
            unselected: report.unselected,
            other_records: report.other_records,
            missing_records: report.missing_records,
            force_warning: report.force_warning(),
            end: report.end.clone().unwrap_or_default(),
            next: report.next.clone(),
            waiting: report.is_waiting,
        }
    }
}
