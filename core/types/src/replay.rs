//! What a replay of a share group's dead letters has done, or would do.

use std::collections::BTreeMap;

/// Forged letters can name any number of topics. Beyond this many rows, skipped letters are counted without theirs.
const SKIPPED_ROWS_MAX: usize = 100;

/// The counts of one or more steps of a replay, and where the next step continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub dead_letter_topic: String,
    /// The consumer group on the dead-letter topic that stores how far the replays have come.
    pub progress_group: String,
    /// Whether the share group delivers each key's records in order.
    pub is_ordered: bool,
    /// By the topic of their records, or the one that gets their copies.
    pub sent: BTreeMap<String, Sent>,
    /// By cause and by the topic that the letters name.
    pub skipped: BTreeMap<(Cause, Option<String>), Skipped>,
    /// Letters whose records were replayed before, and have not died since.
    pub repeated: u64,
    /// Letters that are left for a later replay, because this one does not select them.
    pub unselected: u64,
    /// Records of the dead-letter topic that do not name this group.
    pub other_records: u64,
    /// Records that expired or were lost before a replay read them.
    pub missing_records: u64,
    /// The cursor at which the replay stops. The first step of a preview sets it.
    pub end: Option<String>,
    /// Where the next step continues, unless the last one has reached the end.
    pub next: Option<String>,
    /// Whether the last step has ended at a letter that the broker cannot take yet.
    pub is_waiting: bool,
}

/// The letters that are sent, for one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    pub letters: u64,
    pub is_compacted: bool,
}

/// Letters that are not sent, for one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    pub letters: u64,
    /// The record id of the first one in the dead-letter topic.
    pub first_id: String,
}

/// Why a letter that names the group is not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Removed,
    EarlierTopic,
    PermissionDenied,
    NoSuchTopic,
    Malformed,
    OtherTopic,
    // The others concern only copies.
    Uncommitted,
    NotCopied,
    PartlyCopied,
    KeyRequired,
    TooLarge,
}

impl Report {
    /// The letters of all topics.
    #[must_use]
    pub fn sent_count(&self) -> u64 {
        self.sent.values().map(|sent| sent.letters).sum()
    }

    /// The letters of all causes.
    #[must_use]
    pub fn skipped_count(&self) -> u64 {
        self.skipped.values().map(|skipped| skipped.letters).sum()
    }

    /// Counts one letter. `id` is called only for the first of its row.
    pub fn count_skipped(&mut self, cause: Cause, topic: Option<String>, id: impl FnOnce() -> String) {
        let mut key = (cause, topic);
        if self.skipped.len() >= SKIPPED_ROWS_MAX && !self.skipped.contains_key(&key) {
            key = (cause, None);
        }
        self.skipped.entry(key).or_insert_with(|| Skipped { letters: 0, first_id: id() }).letters += 1;
    }

    /// Says why sending the counted letters must be forced, if it must.
    #[must_use]
    pub fn force_warning(&self) -> Option<String> {
        if self.is_ordered {
            return Some(ORDER_WARNING.to_owned());
        }
        let (topic, _) = self.sent.iter().find(|(_, sent)| sent.is_compacted)?;
        Some(compaction_warning(topic))
    }
}

/// Why an ordered group's replay must be forced.
pub const ORDER_WARNING: &str =
    "The group keeps each key in order, but a replayed record will follow its key's newer ones.";

/// Why a copy into a compacted topic must be forced.
#[must_use]
pub fn compaction_warning(topic: &str) -> String {
    format!(
        "Topic {topic} is compacted, so a replayed record will follow its key's newer ones and replace them."
    )
}

impl Cause {
    /// Whether a job would be lost with the letter. A replay leaves it and fails, unless asked to skip it.
    #[must_use]
    pub fn blocks(self) -> bool {
        !matches!(self, Self::Malformed | Self::OtherTopic)
    }

    /// The name in JSON and in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotCopied => "not_copied",
            Self::PartlyCopied => "partly_copied",
            Self::Malformed => "malformed",
            Self::OtherTopic => "other_topic",
            Self::PermissionDenied => "permission_denied",
            Self::NoSuchTopic => "no_such_topic",
            Self::Removed => "removed",
            Self::EarlierTopic => "earlier_topic",
            Self::Uncommitted => "uncommitted",
            Self::KeyRequired => "key_required",
            Self::TooLarge => "too_large",
        }
    }

    /// A sentence for people.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::NotCopied => "The letter has no copy of its record.",
            Self::PartlyCopied => "The letter lacks its record's key or headers.",
            Self::Malformed => "The headers are not those of a dead letter.",
            Self::OtherTopic => "The group does not read the topic now, or this user may not see the topic.",
            Self::PermissionDenied => "This user may not consume the topic as this group.",
            Self::NoSuchTopic => "The topic is being deleted.",
            Self::Removed => "The topic no longer has the record: retention or compaction has removed it.",
            Self::EarlierTopic => "The record was in an earlier topic of this name.",
            Self::Uncommitted => "The record may be part of a transaction that has not committed.",
            Self::KeyRequired => "The record has no key, and the topic is compacted.",
            Self::TooLarge => "The record is larger than MALACHI_MAX_FRAME_SIZE allows.",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_topics_do_not_grow_a_report_or_get_lost() {
        let mut report = Report::default();
        for number in (0..1000).chain([0]) {
            report.count_skipped(Cause::OtherTopic, Some(format!("t{number}")), || number.to_string());
        }
        assert_eq!(report.skipped.len(), SKIPPED_ROWS_MAX + 1);
        assert_eq!(report.skipped_count(), 1001);
        assert_eq!(report.skipped[&(Cause::OtherTopic, Some("t0".to_owned()))].letters, 2);
        assert_eq!(report.skipped[&(Cause::OtherTopic, None)].first_id, "100");
    }
}
