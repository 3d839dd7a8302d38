//! Converts a vnode's reply to a local proposal into a `MetadataEvent`.

use metadata::vnode::Reply;

use super::{Continuation, Metadata, MetadataError, MetadataEvent};

impl Metadata {
    /// Emits the event for an applied proposal.
    pub(super) fn complete_proposal(&mut self, continuation: Continuation, reply: Reply) {
        let refused = match &reply {
            Reply::Refused(refusal) => Some(MetadataError::from(*refusal)),
            _ => None,
        };
        if let (Continuation::RingStep { fence }, Reply::Refused(refusal)) = (&continuation, &reply) {
            let result = Err(Some(*refusal));
            return self.events.push(MetadataEvent::RingStepDone { fence: *fence, result });
        }
        if let Some(error) = refused {
            return self.fail_proposal(continuation, error);
        }
        match (continuation, reply) {
            (Continuation::CreateTopic { id, name }, Reply::TopicCreated { root }) => {
                self.events.push(MetadataEvent::TopicCreated { id, name, result: Ok(root) });
            }
            (Continuation::SealTopic { id, topic }, Reply::TopicSealed) => {
                self.events.push(MetadataEvent::TopicSealed { id, topic, result: Ok(()) });
            }
            (Continuation::DeleteTopic { id, topic, name }, Reply::TopicDeleted { segments }) => {
                self.events.push(MetadataEvent::TopicDeleted { id, topic, name, result: Ok(segments) });
            }
            (Continuation::BindPolicy { id }, Reply::PolicyBound) => {
                self.events.push(MetadataEvent::PolicyBound { id, result: Ok(()) });
            }
            (Continuation::SplitRange { id, range }, Reply::RangeSplit { left, right }) => {
                self.events.push(MetadataEvent::RangeSplit { id, range, result: Ok((left, right)) });
            }
            (Continuation::MergeRanges { id, ranges }, Reply::RangesMerged { child }) => {
                self.events.push(MetadataEvent::RangesMerged { id, ranges, result: Ok(child) });
            }
            (Continuation::SplitByLoad { range }, Reply::RangeSplit { left, right }) => {
                self.events.push(MetadataEvent::SplitByLoad { range, result: Ok((left, right)) });
            }
            (Continuation::MergeByLoad { ranges }, Reply::RangesMerged { child }) => {
                self.events.push(MetadataEvent::MergedByLoad { ranges, result: Ok(child) });
            }
            (Continuation::Register { range, registered }, Reply::SegmentRegistered) => {
                self.events.push(MetadataEvent::SegmentRegistered { range, result: Ok(registered) });
            }
            // No event is needed: the writer looks the prepared segment up in the metadata.
            (Continuation::Prepare, Reply::SegmentPrepared) => {}
            (Continuation::Upgrade, Reply::Upgraded(_)) => {}
            (Continuation::Seal { range }, Reply::SegmentSealed) => {
                self.events.push(MetadataEvent::SegmentSealed { range, result: Ok(()) });
            }
            (Continuation::FailoverSeal { segment }, Reply::SegmentSealed) => {
                self.events.push(MetadataEvent::FailoverSealed { segment, result: Ok(()) });
            }
            (Continuation::SetReplicas { segment }, Reply::ReplicasSet) => {
                self.events.push(MetadataEvent::ReplicasSet { segment, result: Ok(()) });
            }
            (Continuation::Delete { segment }, Reply::SegmentDeleted(_)) => {
                self.events.push(MetadataEvent::SegmentDeleted { segment });
            }
            (Continuation::Expire { segment }, Reply::SegmentDeleted(removed)) => {
                self.events.push(MetadataEvent::SegmentExpired { segment, result: Ok(removed.replicas) });
            }
            (Continuation::DeleteGroup { id }, Reply::GroupExpired) => {
                self.events.push(MetadataEvent::GroupDeleted { id, result: Ok(()) });
            }
            (Continuation::RingStep { fence }, _done) => {
                self.events.push(MetadataEvent::RingStepDone { fence, result: Ok(()) });
            }
            (continuation, reply) => unreachable!("unexpected reply to {continuation:?}: {reply:?}"),
        }
    }

    /// Emits the event for a proposal that failed or whose outcome is unknown.
    pub(super) fn fail_proposal(&mut self, continuation: Continuation, error: MetadataError) {
        let events = &mut self.events;
        match continuation {
            Continuation::CreateTopic { id, name } => {
                events.push(MetadataEvent::TopicCreated { id, name, result: Err(error) })
            }
            Continuation::SealTopic { id, topic } => {
                events.push(MetadataEvent::TopicSealed { id, topic, result: Err(error) });
            }
            Continuation::DeleteTopic { id, topic, name } => {
                events.push(MetadataEvent::TopicDeleted { id, topic, name, result: Err(error) });
            }
            Continuation::BindPolicy { id } => {
                events.push(MetadataEvent::PolicyBound { id, result: Err(error) })
            }
            Continuation::SplitRange { id, range } => {
                events.push(MetadataEvent::RangeSplit { id, range, result: Err(error) });
            }
            Continuation::MergeRanges { id, ranges } => {
                events.push(MetadataEvent::RangesMerged { id, ranges, result: Err(error) });
            }
            Continuation::SplitByLoad { range } => {
                events.push(MetadataEvent::SplitByLoad { range, result: Err(error) })
            }
            Continuation::MergeByLoad { ranges } => {
                events.push(MetadataEvent::MergedByLoad { ranges, result: Err(error) });
            }
            Continuation::Register { range, .. } => {
                events.push(MetadataEvent::SegmentRegistered { range, result: Err(error) })
            }
            Continuation::FailoverSeal { segment } => {
                events.push(MetadataEvent::FailoverSealed { segment, result: Err(error) })
            }
            Continuation::SetReplicas { segment } => {
                events.push(MetadataEvent::ReplicasSet { segment, result: Err(error) });
            }
            Continuation::Seal { range } => {
                events.push(MetadataEvent::SegmentSealed { range, result: Err(error) })
            }
            // The empty segment stays in the metadata, which is harmless.
            Continuation::Delete { .. } => {}
            // The next segment will be registered on demand instead.
            Continuation::Prepare => {}
            Continuation::Upgrade => {}
            Continuation::DeleteGroup { id } => {
                events.push(MetadataEvent::GroupDeleted { id, result: Err(error) })
            }
            Continuation::RingStep { fence } => {
                events.push(MetadataEvent::RingStepDone { fence, result: Err(None) })
            }
            Continuation::Expire { segment } => {
                events.push(MetadataEvent::SegmentExpired { segment, result: Err(error) })
            }
            Continuation::Commit { group, ids } => {
                let failed = |(id, _)| MetadataEvent::Committed { id, result: Err(error) };
                events.extend(ids.into_iter().map(failed));
                let shard = self.shard_mut(group);
                shard.commit_in_flight = false;
                // The queued commits would fail too.
                let waiting = std::mem::take(&mut shard.commits);
                let error = MetadataError::Unavailable;
                self.events.extend(
                    waiting.into_iter().map(|(id, ..)| MetadataEvent::Committed { id, result: Err(error) }),
                );
            }
        }
    }
}
