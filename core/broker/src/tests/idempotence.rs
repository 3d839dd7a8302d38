//! Idempotent producers: retried records are stored exactly once.

use types::{ProducerEpoch, ProducerId, ProducerSequence, limits};

use super::ranges::low_and_high_keys;
use super::*;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// A test producer and the sequence template for its requests.
#[derive(Clone, Copy)]
pub(super) struct Producer {
    sequence: ProducerSequence,
}

impl Producer {
    pub(super) fn new(broker: &mut TestBroker) -> Self {
        let Reply::Ok(Payload::Producer { id, now_ms, .. }) =
            broker.call(wire::Request::NewProducer { topic: name("t") })
        else {
            panic!("expected a producer id");
        };
        let id = types::ProducerId(id);
        let now = WallTime(now_ms);
        let epoch = ProducerEpoch(0);
        let first = 0;
        let acked_below = 0;
        let created_at = now;
        Self {
            sequence: ProducerSequence {
                after: None,
                producer: id,
                epoch,
                first,
                resolved_below: acked_below,
                first_sent_at: created_at,
                is_retry: false,
            },
        }
    }

    /// Makes `request` idempotent, with sequence numbers starting at `first`.
    pub(super) fn request(&self, first: u32, request: Request) -> Request {
        let Request::Produce(produce) = request else { unreachable!() };
        Request::Produce(Produce { sequence: Some(ProducerSequence { first, ..self.sequence }), ..produce })
    }

    /// Like `send`, after an attempt whose outcome is unknown.
    pub(super) fn retry(&self, first: u32, values: &[&str]) -> Request {
        Self { sequence: ProducerSequence { is_retry: true, ..self.sequence } }.send(first, values)
    }

    pub(super) fn send(&self, first: u32, values: &[&str]) -> Request {
        self.request(first, produce("t", values))
    }
}

fn sorted(mut values: Vec<String>) -> Vec<String> {
    values.sort();
    values
}

fn all_values(broker: &mut TestBroker) -> Vec<String> {
    let page = broker.fetch_page(Fetch { max: 1000, ..fetch("t") });
    sorted(page.values)
}

#[test]
fn producer_ids_are_unique_and_require_permission() {
    let mut broker = TestBroker::with_topic();
    let a = Producer::new(&mut broker);
    let b = Producer::new(&mut broker);
    assert!(a.sequence.producer != b.sequence.producer && a.sequence.producer != ProducerId(0));
    assert_eq!(a.sequence.first_sent_at, broker.wall);
    let request = |topic| Request::Wire(wire::Request::NewProducer { topic: name(topic) });
    assert_eq!(broker.call_as(NO_PERMISSIONS, request("t")), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(request("unknown")), failed(Reason::NoSuchTopic));
}

#[test]
fn duplicate_waits_for_the_original_and_gets_the_same_reply() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["a", "b"])), produced(2));
    assert_eq!(broker.call(producer.send(0, &["a", "b"])), produced(2));
    let first = broker.send(producer.send(2, &["c"]));
    let duplicate = broker.send(producer.send(2, &["c"]));
    assert_eq!((broker.reply(first), broker.reply(duplicate)), (None, None));
    broker.run_to_idle();
    assert_eq!((broker.reply(first), broker.reply(duplicate)), (Some(produced(1)), Some(produced(1))));
    assert_eq!(all_values(&mut broker), ["a", "b", "c"]);
}

#[test]
fn producer_state_survives_a_restart() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    for (at, value) in ["a", "b", "c"].into_iter().enumerate() {
        assert_eq!(broker.call(producer.send(u32::try_from(at).unwrap(), &[value])), produced(1));
    }
    // The record is stored, but its reply is lost in the crash.
    broker.send(producer.send(3, &["d"]));
    broker.run_jobs(1);
    broker.restart();
    for (at, value) in ["a", "b", "c", "d", "e"].into_iter().enumerate() {
        assert_eq!(broker.call(producer.send(u32::try_from(at).unwrap(), &[value])), produced(1));
    }
    assert_eq!(all_values(&mut broker), ["a", "b", "c", "d", "e"]);
}

#[test]
fn late_retry_of_a_compacted_request_does_not_undo_later_ones() {
    for (idle_ms, reply) in
        [(0, produced(1)), (limits::PRODUCER_IDLE_MS + 1, failed(Reason::ProducerForgotten))]
    {
        let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 1);
        assert_eq!(broker.call(create("t")), Reply::DONE);
        let request = Producer::new(&mut broker).request(0, produce_keyed("t", &[("k", "old")]));
        for request in [request.clone(), produce_keyed("t", &[("k", "new")])] {
            assert_eq!(broker.call(request), produced(1));
        }
        broker.wall.0 += idle_ms;
        assert_eq!(broker.call(policies::alter("t", "cleanup.policy", "compact")), Reply::DONE);
        assert_eq!(broker.call(produce("t", &["keyless"])), failed(Reason::KeyRequired));
        (0..40).for_each(|_| broker.advance(Duration::from_millis(500)));
        assert_eq!(all_values(&mut broker), ["new"]);
        broker.restart();
        assert_eq!(broker.call(request), reply);
        assert_eq!(all_values(&mut broker), ["new"]);
    }
}

#[test]
fn producer_state_survives_segment_rolls_and_restarts() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 300);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let producer = Producer::new(&mut broker);
    let values: Vec<String> = (0..30).map(|n| format!("v{n:02}")).collect();
    for round in 0..3 {
        for (at, value) in values.iter().enumerate() {
            let first = u32::try_from(at).unwrap();
            assert_eq!(broker.call(producer.send(first, &[value])), produced(1), "{round} {value}");
        }
        broker.restart();
    }
    assert_eq!(all_values(&mut broker), values);
}

#[test]
fn retries_across_splits_and_merges_are_stored_once() {
    let (low, high) = low_and_high_keys();
    let records = [(&*low, "a"), (&*high, "b"), (&*low, "c")];
    for restarts in [false, true] {
        let mut broker = TestBroker::with_topic();
        let producer = Producer::new(&mut broker);
        let mixed = |first| producer.request(first, produce_keyed("t", &records));
        assert_eq!(broker.call(mixed(0)), produced(3));
        assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
        assert_eq!(broker.call(mixed(0)), produced(3), "both children detect the duplicate");
        assert_eq!(broker.call(mixed(3)), produced(3));
        // Store only one sub-batch of a request, then merge the two ranges.
        let half = producer.request(6, produce_keyed("t", &[(&low, "half")]));
        assert_eq!(broker.call(half), produced(1));
        if restarts {
            broker.restart();
        }
        assert_eq!(broker.call(merge(1, 2)), Reply::Ok(Payload::Merged(3)));
        let full = || producer.request(6, produce_keyed("t", &[(&low, "half"), (&high, "other")]));
        assert_eq!(broker.call(full()), produced(2), "the missing sub-batch is appended");
        assert_eq!(broker.call(full()), produced(2));
        assert_eq!(broker.call(mixed(0)), produced(3));
        assert_eq!(broker.call(mixed(3)), produced(3));
        if restarts {
            broker.restart();
        }
        assert_eq!(broker.call(split(3)), Reply::Ok(Payload::Split { left: 4, right: 5 }));
        for request in [full(), mixed(0), mixed(3), full()] {
            assert!(matches!(broker.call(request), Reply::Ok(Payload::Stored(2 | 3))));
        }
        assert_eq!(all_values(&mut broker), ["a", "a", "b", "b", "c", "c", "half", "other"]);
    }
}

/// Two sub-batches are waiting when their ranges merge. Neither may be mistaken for a duplicate of the other.
#[test]
fn request_whose_ranges_merge_is_stored_completely_or_refused() {
    let (low, high) = low_and_high_keys();
    let mut broker = TestBroker::with_topic();
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    let merged = broker.send(merge(1, 2));
    let mixed = || producer.request(0, produce_keyed("t", &[(&low, "a"), (&high, "b")]));
    let pending = broker.send(mixed());
    broker.run_to_idle();
    assert_eq!(broker.reply(merged), Some(Reply::Ok(Payload::Merged(3))));
    assert_eq!(broker.reply(pending), Some(failed(Reason::Unavailable)));
    assert_eq!(broker.call(mixed()), produced(2), "the retry is one batch");
    assert_eq!(all_values(&mut broker), ["a", "b"]);
}

#[test]
fn keyless_retries_go_to_the_same_range() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    let producer = Producer::new(&mut broker);
    let values: Vec<String> = (0..20).map(|n| format!("v{n:02}")).collect();
    for change in [merge(1, 2), split(3), merge(4, 5)] {
        for (at, value) in values.iter().enumerate() {
            let first = u32::try_from(at).unwrap();
            assert_eq!(broker.call(producer.send(first, &[value])), produced(1));
        }
        broker.call(change);
    }
    assert_eq!(all_values(&mut broker), values);
}

#[test]
fn failed_append_is_not_treated_as_stored() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    broker.log.fail_writes = Some(ErrorKind::Full);
    let first = broker.send(producer.send(1, &["b"]));
    let duplicate = broker.send(producer.send(1, &["b"]));
    broker.run_to_idle();
    assert_eq!(broker.reply(first), Some(failed(Reason::StorageFull)));
    assert_eq!(
        broker.reply(duplicate),
        Some(failed(Reason::StorageFull)),
        "the duplicate fails with the original"
    );
    broker.log.fail_writes = None;
    broker.advance(Duration::from_secs(2));
    assert_eq!(broker.call(producer.send(1, &["b"])), produced(1));
    assert_eq!(broker.call(producer.send(1, &["b"])), produced(1));
    assert_eq!(all_values(&mut broker), ["a", "b"]);
}

#[test]
fn new_producer_is_accepted_while_the_clock_is_behind_a_forgotten_request() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let forgotten = Producer::new(&mut broker);
    assert_eq!(broker.call(forgotten.send(0, &["a"])), produced(1));
    broker.wall.0 += 2 * limits::PRODUCER_IDLE_MS;
    broker.advance(Duration::from_secs(10));
    broker.wall = WallTime(forgotten.sequence.first_sent_at.0 - 100);
    assert_eq!(broker.call(forgotten.send(0, &["a"])), failed(Reason::ProducerForgotten));
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["b"])), produced(1));
    assert_eq!(all_values(&mut broker), ["a", "b"]);
}

#[test]
fn forgotten_and_fenced_sequences_are_refused_and_new_ones_accepted() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    let advanced = Producer { sequence: ProducerSequence { resolved_below: 1, ..producer.sequence } };
    assert_eq!(broker.call(advanced.send(1, &["b"])), produced(1));
    assert_eq!(broker.call(producer.send(0, &["a"])), failed(Reason::ProducerForgotten));
    let next_epoch = Producer { sequence: ProducerSequence { epoch: ProducerEpoch(1), ..producer.sequence } };
    assert_eq!(broker.call(next_epoch.send(0, &["c"])), produced(1));
    assert_eq!(broker.call(producer.send(2, &["d"])), failed(Reason::ProducerFenced));

    // Stay idle until all producer state expires.
    broker.wall = WallTime(broker.wall.0 + 2 * limits::PRODUCER_IDLE_MS);
    broker.advance(Duration::from_secs(10));
    assert_eq!(broker.call(next_epoch.send(0, &["c"])), failed(Reason::ProducerForgotten));
    let recent =
        Producer { sequence: ProducerSequence { first_sent_at: broker.wall, ..next_epoch.sequence } };
    assert_eq!(broker.call(recent.send(1, &["e"])), produced(1));
    let ahead = WallTime(broker.wall.0 + limits::PRODUCER_CLOCK_SKEW_MS + 1);
    let from_future = Producer { sequence: ProducerSequence { first_sent_at: ahead, ..next_epoch.sequence } };
    assert_eq!(
        broker.call(from_future.send(2, &["f"])),
        failed(Reason::ProducerForgotten),
        "the producer's clock is too far ahead"
    );
    assert_eq!(all_values(&mut broker), ["a", "b", "c", "e"]);
    let gauges = broker.node.gauges();
    let crate::DedupStats { forgotten, fenced, clock_ahead, .. } = gauges.dedup;
    assert_eq!((forgotten, fenced, clock_ahead), (2, 1, 1));
    assert_eq!(gauges.producers, (1, 1));
}

#[test]
fn retry_into_expired_history_is_refused() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 200);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let producer = Producer::new(&mut broker);
    for at in 0..10 {
        assert_eq!(broker.call(producer.send(at, &["value"])), produced(1));
    }
    let topic = broker.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
    let oldest: Vec<_> =
        broker.node.ctx.meta.state_for(topic).segments().map(|(segment, _)| segment).take(3).collect();
    broker.restart();
    for segment in oldest {
        broker.apply_command(&Command::DeleteSegment { segment });
    }
    assert_eq!(broker.call(producer.send(9, &["value"])), produced(1), "still retained");
    assert_eq!(broker.call(producer.send(0, &["value"])), failed(Reason::ProducerForgotten));
    let recent = Producer {
        sequence: ProducerSequence { first_sent_at: WallTime(broker.wall.0 + 1), ..producer.sequence },
    };
    assert_eq!(broker.call(recent.send(10, &["new"])), produced(1));
}

/// A node whose clock is behind the primary's dates new producers just after the segment's registration.
#[test]
fn request_dated_after_the_registration_is_new_although_all_history_expired() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["expired"])), produced(1));
    broker.restart();
    let topic = broker.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
    let (segment, _) = broker.node.ctx.meta.state_for(topic).segments().next().unwrap();
    broker.apply_command(&Command::DeleteSegment { segment });
    broker.log.stalled = true;
    let first_sent_at = WallTime(broker.wall.0 + 1);
    let recent = Producer { sequence: ProducerSequence { first_sent_at, ..producer.sequence } };
    let request = broker.send(recent.send(1, &["new"]));
    broker.run_to_idle();
    broker.wall.0 += 7;
    broker.log.stalled = false;
    broker.run_to_idle();
    assert_eq!(broker.reply(request), Some(produced(1)));
    assert_eq!(broker.call(producer.send(0, &["expired"])), failed(Reason::ProducerForgotten));
}

/// A replica may not yet be truncated to its segment's sealed end. Regression (simulator): a retry of a batch
/// past that end was acknowledged as a duplicate.
#[test]
fn frames_past_the_sealed_end_do_not_count_as_stored() {
    use storage::format::batch::{Batch, Flags, Header, Producer as FrameProducer};

    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    broker.restart();
    broker.log.hold_reads = true;
    let request_id = broker.send(producer.send(1, &["b"]));
    broker.run_to_idle();
    assert_eq!(broker.reply(request_id), None, "producer state must be recovered first");
    let user = types::UserTag::of(&user_with(Permissions { admin: true, ..Permissions::default() }));
    let frame = |first: u32| Batch {
        header: Header {
            flags: Flags::default(),
            payload_len: 1,
            record_count: 1,
            base_offset: types::Offset(first.into()),
            append_time: broker.wall,
            epoch: types::Epoch(1),
            producer: FrameProducer {
                id: producer.sequence.producer.owned_by(user).0,
                epoch: 0,
                first_sequence: first,
            },
            payload_crc: 0,
        },
        payload: Bytes::from_static(b"x"),
    };
    let read = crate::runtime::ReplicaResponse::Store(storage::store::Reply::Read(vec![frame(0), frame(1)]));
    // The tag names the segment that started the recovery. The writer would ignore any other.
    let segment = types::SegmentId { range: broker.root_range(), seq: types::SegmentSeq(1) };
    let tag = WriteIo(segment, WriteStep::RecoverProducers);
    broker.node.writer.on_replica(&mut broker.node.ctx, NodeId(1).into(), tag, read);
    broker.log.hold_reads = false;
    broker.step(Event::Timer);
    broker.run_to_idle();
    assert_eq!(broker.reply(request_id), Some(produced(1)));
    assert_eq!(all_values(&mut broker), ["a", "b"]);
}

#[test]
fn request_is_refused_until_its_predecessor_is_stored() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    let dependent = Producer { sequence: ProducerSequence { after: Some(0), ..producer.sequence } };
    assert_eq!(broker.call(dependent.send(1, &["b"])), failed(Reason::OutOfOrder));
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    assert_eq!(broker.call(dependent.send(1, &["b"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b"]);
}

#[test]
fn expiry_horizon_survives_segment_deletion_and_restart() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 1);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    let topic = broker.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
    let (segment, _) = broker.node.ctx.meta.state_for(topic).segments().next().unwrap();
    broker.apply_command(&Command::DeleteSegment { segment });
    broker.wall.0 -= 100;
    broker.restart();
    assert_eq!(broker.call(producer.send(0, &["a"])), failed(Reason::ProducerForgotten));
}

#[test]
fn sequence_numbers_of_a_deleted_topic_do_not_apply_to_its_successor() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["old"])), produced(1));
    assert_eq!(broker.call(wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for _ in 0..2 {
        assert_eq!(broker.call(producer.send(0, &["new"])), produced(1));
    }
    assert_eq!(all_values(&mut broker), ["new"]);
}

#[test]
fn request_waits_with_its_predecessor_for_producer_state_recovery() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["old"])), produced(1));
    broker.restart();
    let producer = Producer::new(&mut broker);
    // These are dated after the new segment, so they need no recovery themselves.
    let first_sent_at = WallTime(producer.sequence.first_sent_at.0 + 10);
    let after =
        |it| Producer { sequence: ProducerSequence { after: Some(it), first_sent_at, ..producer.sequence } };
    let requests = [producer.send(0, &["a"]), after(0).send(1, &["b"]), after(2).send(3, &["after a gap"])];
    let requests = requests.map(|request| broker.send(request));
    broker.run_to_idle();
    let expected = [produced(1), produced(1), failed(Reason::OutOfOrder)];
    assert_eq!(requests.map(|request| broker.reply(request)), expected.map(Some));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["old", "a", "b"]);
}

#[test]
fn requests_that_await_producer_state_keep_their_order_through_a_roll() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 300);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["old"])), produced(1));
    broker.restart();
    let producer = Producer::new(&mut broker);
    let filler = "x".repeat(300);
    broker.log.hold_reads = true;
    // The filler ends the new segment while `a` waits for the read and `b` has not been looked at.
    for request in [producer.send(0, &["a"]), produce("t", &[&filler]), producer.send(1, &["b"])] {
        broker.send(request);
    }
    broker.run_to_idle();
    broker.send(producer.send(2, &["c"]));
    broker.log.hold_reads = false;
    broker.run_to_idle();
    assert_eq!(broker.fetch_page(fetch("t")).values, ["old", &filler, "a", "b", "c"]);
}

#[test]
fn request_dated_ahead_of_the_primary_is_stored_once_across_a_restart() {
    let mut broker = TestBroker::with_topic();
    let Producer { sequence } = Producer::new(&mut broker);
    let first_sent_at = WallTime(broker.wall.0 + 60_000);
    let ahead = Producer { sequence: ProducerSequence { first_sent_at, ..sequence } };
    for _ in 0..2 {
        assert_eq!(broker.call(ahead.send(0, &["a"])), produced(1));
        broker.restart();
    }
    assert_eq!(all_values(&mut broker), ["a"]);
}

/// A request is always a little older than the segment that it opens.
#[test]
fn first_request_after_expired_or_unreadable_history_is_new() {
    for has_expired in [true, false] {
        let mut broker = TestBroker::with_topic_on(OnDisk);
        assert!(matches!(broker.call(split(0)), Reply::Ok(_)));
        let (low, high) = low_and_high_keys();
        let old = Producer::new(&mut broker).request(0, produce_keyed("t", &[(&low, "old")]));
        assert_eq!(broker.call(old.clone()), produced(1));
        broker.restart();
        let topic = broker.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
        let (segment, _) = broker.node.ctx.meta.state_for(topic).segments().next().unwrap();
        if has_expired {
            broker.apply_command(&Command::DeleteSegment { segment });
        } else {
            broker.log.fail_reads = Some(storage::disk::ErrorKind::Io);
        }
        broker.wall.0 += 1000;
        let new = Producer::new(&mut broker).request(0, produce_keyed("t", &[(&low, "a"), (&high, "b")]));
        broker.wall.0 += 5;
        assert_eq!(broker.call(new), produced(2), "expired: {has_expired}");
        assert!(matches!(broker.call(old), Reply::Failed(_)), "a retry is not stored twice");
    }
}

#[test]
fn another_user_cannot_take_the_next_sequence_of_a_native_producer() {
    for restarts in [false, true] {
        let mut broker = TestBroker::with_topic();
        let producer = Producer::new(&mut broker);
        let other_user = Permissions { produce: true, ..Permissions::default() };
        assert_eq!(broker.call_as(other_user, producer.send(0, &["forged"])), produced(1));
        if restarts {
            broker.restart();
        }
        for _attempt in 0..2 {
            assert_eq!(broker.call(producer.send(0, &["own"])), produced(1));
        }
        assert_eq!(all_values(&mut broker), ["forged", "own"]);
    }
}
