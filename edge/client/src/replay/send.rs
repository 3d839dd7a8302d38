//! Settles consecutive letters of one topic: has their records redelivered, or appends their copies to a topic.

use std::collections::BTreeMap;
use std::time::{Instant, UNIX_EPOCH};

use types::dead_letter::{REPLAYED_HEADER, stand_in_key};
use types::limits;
use types::record::{Header, Record};
use types::replay::Cause;
use wire::redelivery::{Purpose, Redeliver, Verdict};
use wire::request::ProduceBatch;
use wire::{Payload, Reason, Request};

use super::letter::Letter;
use super::progress::Progress;
use super::resend::{Timer, may_resend_idempotent, may_resend_produce, pause_after};
use super::target::Target;
use super::{
    Outcome, Replay, ReplayError, is_share_group_on, list_topics, no_topics, refused, string, unexpected,
};
use crate::Batch;
use crate::producer::Encoding;
use crate::topic_setup::Requester;

/// Of one produce request, unless its only record is larger.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The refusals that are the topic's, and not the moment's.
const CAUSES: [(Reason, Cause); 3] = [
    (Reason::PermissionDenied, Cause::PermissionDenied),
    (Reason::NoSuchTopic, Cause::NoSuchTopic),
    (Reason::TopicDeleting, Cause::NoSuchTopic),
];

/// What has become of a letter, or would.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Sent,
    Repeated,
    Unselected,
    Skipped(Cause),
}

pub(super) struct Sender<'a, B> {
    pub(super) replay: Replay<'a>,
    pub(super) broker: &'a mut B,
    pub(super) progress: &'a Progress,
    pub(super) target: Option<Target<'a>>,
    /// Whether the group reads each topic that a letter has named.
    pub(super) topics: BTreeMap<String, bool>,
}

impl<B: Requester + Timer> Sender<'_, B> {
    /// Returns the fates of the first letters, all of which name `topic`. The others are untouched.
    pub(super) async fn settle(&mut self, topic: &str, letters: &[&Letter]) -> Outcome<Vec<Fate>, B> {
        let is_ours = self.is_ours(topic).await?;
        let purpose = if self.target.is_some() { Purpose::Copy } else { Purpose::Deliver };
        let dry_run = self.target.is_some() || self.replay.consent.is_none();
        let verdicts = if is_ours {
            match self.ask(topic, letters, purpose, dry_run).await {
                Ok(verdicts) => verdicts,
                Err(error) => {
                    let Some(cause) = cause_of::<B>(&error) else { return Err(explain::<B>(error)) };
                    return Ok(vec![Fate::Skipped(cause); letters.len()]);
                }
            }
        } else if self.target.is_some() {
            vec![Verdict::OtherTopic; letters.len()]
        } else {
            return Ok(vec![Fate::Skipped(Cause::OtherTopic); letters.len()]);
        };
        if verdicts.len() > letters.len() {
            return Err(unexpected::<B>());
        }
        match self.target {
            Some(target) => self.copy(target, topic, letters, verdicts).await,
            None => Ok(verdicts.into_iter().map(fate_of).collect()),
        }
    }

    async fn is_ours(&mut self, topic: &str) -> Outcome<bool, B> {
        if let Some(known) = self.topics.get(topic) {
            return Ok(*known);
        }
        let group = self.replay.group;
        let is_ours = match is_share_group_on(self.broker, topic, group).await {
            Ok(is_ours) => is_ours,
            // A forged letter must not block, and all topics that the caller cannot see must look alike.
            Err(error) if cause_of::<B>(&error).is_some() => false,
            Err(error) => return Err(error.into()),
        };
        // The group was deleted, and may come back. Its letters must not all pass for forged ones.
        if !is_ours && self.target.is_none() && list_topics(self.broker, group).await?.is_empty() {
            return Err(no_topics(group));
        }
        self.topics.insert(topic.to_owned(), is_ours);
        Ok(is_ours)
    }

    async fn ask(
        &mut self,
        topic: &str,
        letters: &[&Letter],
        purpose: Purpose,
        dry_run: bool,
    ) -> Result<Vec<Verdict>, B::Error> {
        let request = Request::Redeliver(Box::new(Redeliver {
            topic: string(topic),
            group: string(self.replay.group),
            purpose,
            dry_run,
            key: self.replay.selection.key.clone(),
            letters: letters.iter().map(|letter| letter.source).collect(),
        }));
        match self.send_patiently(request, may_resend_idempotent::<B>).await? {
            Payload::Redelivered(verdicts) => Ok(verdicts),
            _ => Err(B::refusal(Reason::InternalError)),
        }
    }

    /// Appends the first copies that fit one request, and then has the group remember them.
    async fn copy(
        &mut self,
        target: Target<'_>,
        topic: &str,
        letters: &[&Letter],
        verdicts: Vec<Verdict>,
    ) -> Outcome<Vec<Fate>, B> {
        let overhead = Encoding::OVERHEAD_BYTES_MAX + limits::TOPIC_NAME_BYTES_MAX;
        let bytes_max = self.replay.frame_bytes_max.saturating_sub(overhead);
        let mut fates = Vec::new();
        let mut batch = Batch::default();
        let mut bytes = 0;
        let mut destination = None;
        let mut copied = Vec::new();
        for (&letter, verdict) in letters.iter().zip(verdicts) {
            let placed = copy_of(letter, verdict).and_then(|copy| {
                let partition = target.place(letter, &copy, bytes_max).map_err(Fate::Skipped)?;
                Ok((partition, copy))
            });
            let (partition, copy) = match placed {
                Ok(placed) => placed,
                Err(fate) => {
                    fates.push(fate);
                    continue;
                }
            };
            bytes += copy.encoded_len();
            if batch.count() > 0 && (partition != destination || bytes > BATCH_BYTES_MAX.min(bytes_max)) {
                break;
            }
            destination = partition;
            batch.push(&copy);
            fates.push(Fate::Sent);
            if verdict != Verdict::OtherTopic {
                copied.push(letter);
            }
        }
        let count = u64::from(batch.count());
        if count == 0 || self.replay.consent.is_none() {
            return Ok(fates);
        }
        let batch = ProduceBatch::from_produce(batch.into_produce(string(target.name)));
        let request = match destination {
            Some(partition) => Request::ProducePartition { partition, batch },
            None => Request::ProduceBatch(batch),
        };
        let unconfirmed = |error: B::Error| ReplayError::Unconfirmed(count, error);
        self.send_patiently(request, may_resend_produce::<B>).await.map_err(unconfirmed)?;
        if !copied.is_empty() {
            self.ask(topic, &copied, Purpose::Copy, false).await.map_err(unconfirmed)?;
        }
        Ok(fates)
    }

    /// Repeats a request while `may_resend` holds for its error, up to a time limit.
    pub(super) async fn send_patiently(
        &mut self,
        request: Request,
        may_resend: fn(&B::Error) -> bool,
    ) -> Result<Payload, B::Error> {
        let started_at = Instant::now();
        loop {
            let error = match self.broker.send(request.clone()).await {
                Ok(payload) => return Ok(payload),
                Err(error) => error,
            };
            let pause = match pause_after(started_at.elapsed()) {
                Some(pause) if may_resend(&error) => pause,
                _ => return Err(error),
            };
            if self.replay.consent.is_some() {
                self.progress.stay(self.broker).await;
            }
            B::sleep(pause).await;
        }
    }
}

fn fate_of(verdict: Verdict) -> Fate {
    match verdict {
        Verdict::Sent => Fate::Sent,
        Verdict::Repeated => Fate::Repeated,
        Verdict::OtherKey => Fate::Unselected,
        Verdict::Removed => Fate::Skipped(Cause::Removed),
        Verdict::OtherTopic => Fate::Skipped(Cause::EarlierTopic),
        Verdict::Uncommitted => Fate::Skipped(Cause::Uncommitted),
    }
}

/// The record to append for a letter, or why there is none.
fn copy_of(letter: &Letter, verdict: Verdict) -> Result<Record, Fate> {
    let is_committed = match verdict {
        Verdict::Repeated | Verdict::OtherKey => return Err(fate_of(verdict)),
        Verdict::Sent => true,
        Verdict::Removed => !letter.is_undecided,
        // An older letter does not say whether its record was part of a transaction.
        Verdict::Uncommitted | Verdict::OtherTopic => !letter.is_undecided && letter.source.topic.is_some(),
    };
    let mut copy = letter.copy.clone().map_err(Fate::Skipped)?;
    if !is_committed {
        return Err(Fate::Skipped(Cause::Uncommitted));
    }
    let address = stand_in_key(&letter.topic, letter.source.partition, letter.source.offset);
    copy.headers.push(Header { name: REPLAYED_HEADER.into(), value: address.into() });
    // The letter does not have the record's timestamp.
    copy.timestamp = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    Ok(copy)
}

fn cause_of<B: Requester>(error: &B::Error) -> Option<Cause> {
    CAUSES.into_iter().find(|(reason, _)| B::is_refusal(error, *reason)).map(|(_, cause)| cause)
}

fn explain<B: Requester>(error: B::Error) -> ReplayError<B::Error> {
    if B::is_refusal(&error, Reason::UpgradePending) || B::is_refusal(&error, Reason::UnknownApiKey) {
        let message = "The cluster can replay dead letters once its upgrade to 0.7 is finalized.".to_owned();
        let next_step =
            "Upgrade every node, and run `malachi upgrade finalize`. The letters wait until then.";
        return refused(Reason::UpgradePending, message, next_step);
    }
    ReplayError::Failed(error)
}

#[cfg(test)]
mod tests {
    use types::TopicId;

    use super::*;

    #[test]
    fn copy_needs_a_record_that_is_known_to_be_committed() {
        let letter = |id: Option<u128>, is_undecided| Letter {
            topic: "jobs".to_owned(),
            source: wire::redelivery::Letter {
                partition: 3,
                offset: 7,
                topic: id.map(TopicId),
                written_at_ms: 1,
            },
            is_undecided,
            copy: Ok(Record::tombstone("k", 0)),
        };
        let letters = [letter(None, false), letter(Some(1), false), letter(Some(1), true)];
        for (verdict, expected) in [
            (Verdict::Sent, [true, true, true]),
            (Verdict::Removed, [true, true, false]),
            (Verdict::Uncommitted, [false, true, false]),
            (Verdict::OtherTopic, [false, true, false]),
            (Verdict::Repeated, [false; 3]),
        ] {
            assert_eq!(letters.each_ref().map(|it| copy_of(it, verdict).is_ok()), expected, "{verdict:?}");
        }
    }
}
