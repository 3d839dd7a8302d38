//! Deleted records leave the files also if they share a segment or a batch with retained ones.

use super::expiry_order::{delete_below, key_of};
use super::*;

const PERIOD: Duration = Duration::from_secs(120);

fn new_broker() -> TestBroker {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        config.set_period("erasure.rewrite.ms", PERIOD);
        config.retention.interval = PERIOD / 10;
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    broker
}

fn has_secret(broker: &TestBroker) -> bool {
    broker.log.read_all().values().any(|bytes| String::from_utf8_lossy(bytes).contains("secret"))
}

/// Returns the sorted values that remain.
fn await_erasure(broker: &mut TestBroker) -> Vec<String> {
    broker.age(PERIOD / 10);
    assert!(has_secret(broker), "a young segment is not rewritten");
    for _ in 0..9 {
        broker.age(PERIOD / 10);
    }
    assert!(!has_secret(broker));
    let mut values = broker.fetch_page(fetch("t")).values;
    values.sort();
    values
}

#[test]
fn trimmed_part_of_an_idle_active_segment_is_erased() {
    for restarts in [false, true] {
        let broker = &mut new_broker();
        broker.call(produce("t", &["secret 1"]));
        broker.call(produce("t", &["secret 2", "a"]));
        broker.call(produce("t", &["b"]));
        broker.call(delete_below(0, 2));
        if restarts {
            broker.restart();
        }
        assert_eq!(await_erasure(broker), ["a", "b"]);
    }
}

#[test]
fn expired_keys_are_erased_from_a_parent_that_stays_for_others() {
    let broker = &mut new_broker();
    let busy = key_of(broker, 0);
    let quiet = key_of(broker, 1);
    broker.call(produce_keyed("t", &[(&quiet, "a"), (&busy, "secret"), (&quiet, "b")]));
    broker.call(split(0));
    broker.call(produce_keyed("t", &[(&busy, "deleted"), (&busy, "c")]));
    broker.call(delete_below(0, 4));
    assert_eq!(await_erasure(broker), ["a", "b", "c"]);
}
