//! Every partition that has records gets its turn, whatever the limits.

use super::*;

const PARTITIONS: i32 = 20;
/// The partition whose batches exceed the limit of a partition.
const LARGE: i32 = 13;
const LARGE_BATCHES: i64 = 10;
const LARGE_BATCH_RECORDS: i64 = 20;
const PARTITION_BYTES_MAX: i32 = 200;

/// Reads all partitions of `t` in the same order each time, and goes on where each response ends.
struct Consumer {
    connection: ConnectionId,
    session_id: i32,
    session_epoch: i32,
    offsets: Vec<i64>,
}

impl Consumer {
    fn new(fixture: &mut Fixture, has_session: bool) -> Self {
        Self {
            connection: fixture.broker.connect("consumer"),
            session_id: 0,
            session_epoch: if has_session { 0 } else { -1 },
            offsets: vec![0; PARTITIONS as usize],
        }
    }

    fn poll(&mut self, fixture: &mut Fixture, bytes_max: i32) {
        let wanted: Vec<_> =
            (0..).zip(&self.offsets).map(|(partition, offset)| ("t", partition, *offset)).collect();
        let mut request = fetch(&wanted)
            .with_max_bytes(bytes_max)
            .with_session_id(self.session_id)
            .with_session_epoch(self.session_epoch);
        for partition in &mut request.topics[0].partitions {
            partition.partition_max_bytes = PARTITION_BYTES_MAX;
        }
        let response = fixture.broker.call(self.connection, 12, request);
        assert_eq!(response.error_code, 0);
        if response.session_id != 0 {
            self.session_id = response.session_id;
            self.session_epoch += 1;
        }
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            if let Some(last) = offsets(data).last() {
                self.offsets[data.partition_index as usize] = last + 1;
            }
        }
    }
}

/// Each small batch has 171 bytes.
fn with_backlog() -> Fixture {
    let mut fixture = Fixture::new(PARTITIONS.cast_unsigned());
    for partition in (0..PARTITIONS).filter(|partition| *partition != LARGE) {
        for _ in 0..LARGE_BATCHES + 2 {
            fixture.produce("t", partition, Codec::None, &[1]);
        }
    }
    for _ in 0..LARGE_BATCHES {
        fixture.produce("t", LARGE, Codec::None, &[1; LARGE_BATCH_RECORDS as usize]);
    }
    fixture
}

#[test]
fn batches_above_the_limit_of_a_partition_keep_pace_with_the_other_partitions() {
    let mut fixture = with_backlog();
    for has_session in [true, false] {
        let mut consumer = Consumer::new(&mut fixture, has_session);
        for _ in 0..=LARGE_BATCHES {
            consumer.poll(&mut fixture, 1 << 20);
        }
        assert_eq!(consumer.offsets.remove(LARGE as usize), LARGE_BATCHES * LARGE_BATCH_RECORDS);
        assert_eq!(consumer.offsets, [LARGE_BATCHES + 1; PARTITIONS as usize - 1]);
    }
}

#[test]
fn partitions_take_turns_in_a_response_that_cannot_hold_them_all() {
    let mut fixture = with_backlog();
    for (has_session, bytes_max) in [(true, 1), (false, 1), (true, 600), (false, 600)] {
        let mut consumer = Consumer::new(&mut fixture, has_session);
        for _ in 0..2 {
            let before = consumer.offsets.clone();
            for _ in 0..PARTITIONS {
                consumer.poll(&mut fixture, bytes_max);
            }
            let have_all_advanced =
                before.iter().zip(&consumer.offsets).all(|(before, after)| before < after);
            assert!(have_all_advanced, "{bytes_max}: from {before:?} to {:?}", consumer.offsets);
        }
    }
}

#[test]
fn partitions_take_turns_under_a_quota() {
    let mut fixture = Fixture::with(|config| config.budget.consume_rates.default = 1000);
    fixture.create("t", PARTITIONS.cast_unsigned(), None);
    for partition in 0..PARTITIONS {
        for _ in 0..3 {
            fixture.produce("t", partition, Codec::None, &[1]);
        }
    }
    let mut consumer = Consumer::new(&mut fixture, true);
    for _ in 0..PARTITIONS {
        consumer.poll(&mut fixture, 1 << 20);
    }
    assert!(!consumer.offsets.contains(&0), "{:?}", consumer.offsets);
}
