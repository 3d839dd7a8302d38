//! A reply for a sealed segment changes nothing, whatever its range is doing when it arrives.

use storage::store::{self, Extent, Status};
use types::{Offset, SegmentId, SegmentSeq};

use super::idempotence::Producer;
use super::*;
use crate::runtime::tags::write::{WriteIo, WriteStep};
use crate::runtime::{ProposalError, ProposalFailure, ReplicaResponse};
use crate::write::{SealStep, Sealer, WriterState};

impl TestBroker {
    /// Hands the writer a reply of each kind for `segment`, whose replica has this extent.
    pub(super) fn ignores_late_replies(&mut self, segment: SegmentId, extent: Extent) {
        use store::Reply as R;
        let end = Offset(extent.end.0 + 1);
        let failure = || R::Failed(store::Error::NoSuchSegment);
        let mut replies = vec![
            (WriteStep::Create, R::Created),
            (WriteStep::Append { from: extent.end, end }, R::Appended { end }),
            (WriteStep::Fence, R::Fenced(extent)),
            (WriteStep::Seal, R::Sealed(extent)),
            (WriteStep::VerifyLoss, failure()),
            (WriteStep::RecoverProducers, failure()),
        ];
        for round in 0..3 {
            let step = WriteStep::Replicate { follower: 1, round, bulk: false };
            replies.extend([(step, R::Created), (step, R::Appended { end }), (step, failure())]);
            replies.push((WriteStep::CatchUpRead { follower: 1, round }, failure()));
        }
        let Node { writer, ctx, .. } = &mut self.node;
        let before = format!("{:?}", writer.range(segment.range));
        for (step, reply) in replies {
            writer.on_replica(
                ctx,
                self.config.node.into(),
                WriteIo(segment, step),
                ReplicaResponse::Store(reply),
            );
            assert_eq!(format!("{:?}", writer.range(segment.range)), before, "{step:?}");
        }
        writer.on_proposal(
            ctx,
            WriteProposal::Seal(segment),
            Err(ProposalError::Lost(ProposalFailure::Unknown)),
        );
        if !writer.is_registering(segment.range) {
            let tag = WriteProposal::Register { segment, base: extent.base };
            writer.on_proposal(ctx, tag, Ok(metadata::vnode::Reply::SegmentRegistered));
        }
        assert_eq!(format!("{:?}", writer.range(segment.range)), before);
    }

    /// Runs the disks, with late replies for the first segment after every job.
    fn run_with_late_replies(&mut self, segment: SegmentId, extent: Extent) {
        while self.run_jobs(1) == 0 {
            self.ignores_late_replies(segment, extent);
        }
    }
}

/// A broker whose first segment is sealed, with that segment and its extent.
fn after_first_segment() -> (TestBroker, SegmentId, Extent) {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 300);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &[&"x".repeat(300)])), produced(1));
    let segment = SegmentId { range: broker.root_range(), seq: SegmentSeq(0) };
    let Some(Status::Present(extent)) = broker.node.ctx.replicas.local(segment) else { panic!() };
    (broker, segment, extent)
}

#[test]
fn while_the_next_segment_opens_fills_and_rolls() {
    let (mut broker, segment, extent) = after_first_segment();
    let requests = ["a", &"x".repeat(300), "b"].map(|value| broker.send(produce("t", &[value])));
    broker.run_with_late_replies(segment, extent);
    assert_eq!(requests.map(|request| broker.reply(request)), [1; 3].map(produced).map(Some));
}

#[test]
fn while_a_stale_segment_is_sealed_and_producer_state_recovered() {
    let (mut broker, segment, extent) = after_first_segment();
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    broker.restart_and_run_jobs(0);
    broker.run_with_late_replies(segment, extent);
    let retry = broker.send(producer.send(0, &["a"]));
    broker.run_with_late_replies(segment, extent);
    assert_eq!(broker.reply(retry), Some(produced(1)));
}

#[test]
fn while_a_corrupt_replica_is_verified() {
    let (mut broker, segment, extent) = after_first_segment();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.log.hold_reads = true;
    broker.quarantine(SegmentId { seq: SegmentSeq(1), ..segment }, store::FailReason::Other);
    broker.node.writer.seal_quarantined_segments(&mut broker.node.ctx, &[segment.range]);
    broker.step(Event::Timer);
    broker.run_to_idle();
    let state = &broker.node.writer.range(segment.range).unwrap().state;
    assert!(matches!(state, WriterState::Sealing(Sealer { step: SealStep::Verifying, .. })), "{state:?}");
    broker.ignores_late_replies(segment, extent);
}

#[test]
fn peer_has_no_say_in_the_seal_of_an_only_replica() {
    let (mut broker, first, _) = after_first_segment();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let tag = WriteIo(SegmentId { seq: SegmentSeq(1), ..first }, WriteStep::Seal);
    broker.restart_and_run_jobs(0);
    let mut has_awaited_replica = false;
    while broker.run_jobs(1) == 0 {
        let Node { writer, ctx, .. } = &mut broker.node;
        has_awaited_replica |= matches!(
            writer.range(first.range).map(|range| &range.state),
            Some(WriterState::Sealing(Sealer { step: SealStep::Fencing | SealStep::Sealing, .. }))
        );
        writer.on_replica(ctx, types::NodeId(99).into(), tag, ReplicaResponse::Store(store::Reply::Created));
    }
    assert!(has_awaited_replica);
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
}
