//! Which connections may end a transaction with an EndTxn that does not name it.

use std::time::Duration;

use broker::ConnectionId;
use kafka::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;

use super::tests::{Fixture, x};
use super::*;

const COMMIT: bool = true;
const ABORT: bool = false;

impl Fixture {
    /// Time passes before and after, so that the connection's age differs from that of every request.
    fn open_connection(&mut self) -> ConnectionId {
        self.broker.advance(Duration::from_millis(10));
        let connection = self.broker.connect("admin");
        self.broker.advance(Duration::from_millis(10));
        connection
    }

    fn add_on(&mut self, connection: ConnectionId, partition: i32) {
        self.client = connection;
        assert_eq!(self.add(3, &[partition]), [None]);
    }

    fn add_offsets_on(&mut self, connection: ConnectionId) {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(x())
            .with_producer_id(self.id)
            .with_group_id(string("g").into());
        assert_eq!(self.broker.call(connection, 3, request).error_code, 0);
    }

    /// Returns whether the offset was accepted. If not, the broker has closed the connection.
    fn send_offset_on(&mut self, connection: ConnectionId, offset: i64) -> bool {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(string("t").into());
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(x())
            .with_producer_id(self.id)
            .with_group_id(string("g").into())
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let ticket = self.broker.send(connection, 3, request);
        self.broker.advance(Duration::from_millis(100));
        let response = self.broker.try_receive(&ticket);
        assert_eq!(response.is_none(), self.broker.is_closed(connection));
        response.is_some_and(|response| response.topics[0].partitions[0].error_code == 0)
    }

    /// The error code, or `None` if the broker closes the connection instead.
    fn end_on(&mut self, connection: ConnectionId, is_commit: bool) -> Option<i16> {
        let request = EndTxnRequest::default()
            .with_transactional_id(x())
            .with_producer_id(self.id)
            .with_committed(is_commit);
        let ticket = self.broker.send(connection, 4, request);
        self.broker.advance(Duration::from_millis(100));
        let response = self.broker.try_receive(&ticket);
        assert_eq!(response.is_none(), self.broker.is_closed(connection));
        response.map(|response| response.error_code)
    }
}

#[test]
fn late_abort_or_commit_does_not_decide_the_next_transaction() {
    for (outcome, has_only_offsets) in [(ABORT, false), (COMMIT, false), (ABORT, true), (COMMIT, true)] {
        let mut fixture = Fixture::new();
        let abandoned = fixture.client;
        fixture.add_on(abandoned, 0);
        let live = fixture.open_connection();
        assert_eq!(fixture.end_on(live, outcome), Some(0));
        if has_only_offsets {
            fixture.add_offsets_on(live);
        } else {
            fixture.add_on(live, 0);
        }
        assert_eq!(fixture.end_on(abandoned, outcome), None);
        fixture.client = live;
        assert_eq!(&*fixture.describe().transaction_state, "Ongoing");
        assert_eq!(fixture.end_on(live, !outcome), Some(0));
    }
}

#[test]
fn late_addition_does_not_vouch_for_the_late_end_behind_it() {
    let mut fixture = Fixture::new();
    let abandoned = fixture.client;
    fixture.add_on(abandoned, 0);
    let live = fixture.open_connection();
    assert_eq!(fixture.end_on(live, ABORT), Some(0));
    fixture.add_on(live, 0);
    fixture.add_on(abandoned, 1);
    assert_eq!(fixture.end_on(abandoned, ABORT), None);
    assert_eq!(fixture.end_on(live, COMMIT), Some(0));
}

#[test]
fn end_that_decides_nothing_is_answered_on_any_connection() {
    let mut fixture = Fixture::new();
    let old = fixture.client;
    let live = fixture.open_connection();
    fixture.add_on(live, 0);
    assert_eq!(fixture.end_on(live, COMMIT), Some(0));
    assert_eq!(fixture.end_on(old, COMMIT), Some(0));
    assert_eq!(fixture.end_on(old, ABORT), Some(ErrorCode::InvalidTxnState.code()));
}

#[test]
fn client_with_several_connections_succeeds_on_its_first_new_one() {
    let mut fixture = Fixture::new();
    let adder = fixture.client;
    let spare = fixture.open_connection();
    fixture.add_on(adder, 0);
    assert_eq!(fixture.end_on(spare, COMMIT), None);
    let replacement = fixture.open_connection();
    fixture.add_on(adder, 0);
    assert_eq!(fixture.end_on(replacement, COMMIT), Some(0));
}

#[test]
fn transaction_that_a_write_began_is_protected_too() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.produce(12, 0), None);
    assert_eq!(fixture.end_on(fixture.client, ABORT), None);
    let new = fixture.open_connection();
    assert_eq!(fixture.end_on(new, COMMIT), Some(0));
}

#[test]
fn late_offsets_of_an_aborted_transaction_do_not_join_the_next() {
    let mut fixture = Fixture::new();
    let abandoned = fixture.client;
    let live = fixture.open_connection();
    fixture.add_offsets_on(live);
    assert!(fixture.send_offset_on(live, 9));
    assert_eq!(fixture.end_on(live, ABORT), Some(0));
    fixture.add_offsets_on(live);
    assert!(fixture.send_offset_on(live, 4));
    let is_late_one_accepted = fixture.send_offset_on(abandoned, 9);
    assert_eq!(fixture.end_on(live, COMMIT), Some(0));
    fixture.client = live;
    assert_eq!(fixture.offsets(false)[0], (4, 0));
    assert!(!is_late_one_accepted);
}
