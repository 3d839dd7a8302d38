//! The topic that gets the letters' copies, if the caller names one.

use types::record::Record;
use types::replay::{Cause, compaction_warning};
use types::settings::Settings;
use wire::response::{TopicKind, TopicState};
use wire::{Payload, Reason, Request};

use super::letter::Letter;
use super::{Consent, Outcome, ReplayError, refused, string, unexpected};
use crate::topic_setup::Requester;

/// A topic to which the caller may produce.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) name: &'a str,
    /// 0 for an elastic topic.
    partition_count: u32,
    pub(super) is_compacted: bool,
}

impl<'a> Target<'a> {
    pub(super) async fn find<B: Requester>(
        broker: &mut B,
        name: &'a str,
        consent: Option<Consent>,
    ) -> Outcome<Self, B> {
        // It needs the same permission as a produce, and has no effect.
        if let Err(error) = broker.send(Request::NewProducer { topic: string(name) }).await {
            return Err(explain::<B>(name, error));
        }
        let Payload::Setup(setup) = broker.send(Request::DescribeSetup { topic: string(name) }).await? else {
            return Err(unexpected::<B>());
        };
        let describe = Request::DescribeTopic { topic: string(name), from_range: 0, max: 1 };
        let Payload::Topic(info) = broker.send(describe).await? else { return Err(unexpected::<B>()) };
        let is_importing = setup.import.as_ref().is_some_and(|import| !import.is_finished);
        if is_importing || info.summary.state != TopicState::Active {
            let message = format!("Topic {name} is sealed, or is being imported.");
            return Err(refused(Reason::Unroutable, message, "Name another topic for the copies."));
        }
        let settings =
            setup.settings.iter().fold(Settings::default(), |all, (name, value)| all.with(name, value));
        let is_compacted = settings.is_compacted();
        if is_compacted && consent.is_some_and(|consent| !consent.force) {
            return Err(ReplayError::NeedsForce(compaction_warning(name)));
        }
        let partition_count = if setup.kind == TopicKind::Fixed { setup.partitions } else { 0 };
        Ok(Self { name, partition_count, is_compacted })
    }

    /// The partition for a letter's `copy`, which is the record's own if it returns to its topic. Otherwise `None`, and
    /// its key decides.
    pub(super) fn place(
        self,
        letter: &Letter,
        copy: &Record,
        bytes_max: usize,
    ) -> Result<Option<u32>, Cause> {
        let partition = letter.source.partition;
        if self.is_compacted && copy.key.is_none() {
            Err(Cause::KeyRequired)
        } else if copy.encoded_len() > bytes_max {
            Err(Cause::TooLarge)
        } else {
            Ok((letter.topic == self.name && partition < self.partition_count).then_some(partition))
        }
    }
}

fn explain<B: Requester>(name: &str, error: B::Error) -> ReplayError<B::Error> {
    if B::is_refusal(&error, Reason::PermissionDenied) {
        let message = format!("This user may not produce to topic {name}.");
        refused(Reason::PermissionDenied, message, "Ask an administrator to grant `produce` on it.")
    } else if B::is_refusal(&error, Reason::NoSuchTopic) {
        refused(Reason::NoSuchTopic, format!("Topic {name} does not exist."), "Create it first.")
    } else {
        ReplayError::Failed(error)
    }
}
