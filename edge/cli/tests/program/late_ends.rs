//! An EndTxn that arrives after its retry leaves the producer's next transaction alone.

use std::net::TcpStream;

use kafka::ErrorCode;
use kafka::messages::{AddOffsetsToTxnRequest, EndTxnRequest, InitProducerIdRequest, TransactionalId};

use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

fn id() -> TransactionalId {
    kafka::string("checkout").into()
}

/// The error code, or `None` if the broker closes the connection.
fn end(client: &mut Client<TcpStream>, request: &EndTxnRequest, is_commit: bool) -> Option<i16> {
    let response = client.call_in(3, request.clone().with_committed(is_commit))?;
    Some(response.error_code)
}

#[test]
fn late_abort_loses_its_connection_and_a_new_connection_commits() {
    let (fixture, port) = with_kafka(Fixture::new().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let _broker = fixture.start();
    let mut abandoned = connect(port);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id()))
        .with_transaction_timeout_ms(600_000);
    let producer = abandoned.call(init).unwrap();
    assert_eq!(ErrorCode::try_from_code(producer.error_code), None);
    let add = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id())
        .with_producer_id(producer.producer_id)
        .with_group_id(kafka::string("g").into());
    let request = EndTxnRequest::default().with_transactional_id(id()).with_producer_id(producer.producer_id);
    assert_eq!(abandoned.call(add.clone()).unwrap().error_code, 0);

    let mut live = connect(port);
    assert_eq!(end(&mut live, &request, false), Some(0));
    wait_for("the next transaction", || live.call(add.clone()).unwrap().error_code == 0);
    assert_eq!(end(&mut abandoned, &request, false), None);
    assert_eq!(end(&mut connect(port), &request, true), Some(0));
}
