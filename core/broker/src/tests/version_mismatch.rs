//! The metadata is upgraded to a version that this build does not support.

use metadata::machine::Version;

use super::*;

fn upgrade() -> Command {
    Command::Upgrade { to: Version(Version::BUILD.0 + 1) }
}

#[test]
fn unsupported_version_suspends_the_node_and_logs_once() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let waiting = broker.send(Request::Fetch(Fetch { cursor: Some(cursor), wait_ms: 9000, ..fetch("t") }));
    let membership = Membership { topic: name("t"), group: name("g"), member: None };
    let stream = broker.send(Request::Subscribe(subscription(membership, 0, 0)));
    broker.run_to_idle();
    assert_eq!(broker.reply(stream), Some(Reply::Subscribed));
    assert_eq!(broker.reply(waiting), None);

    broker.apply_command(&upgrade());
    assert!(broker.suspended && broker.stop.is_none());
    assert_eq!(broker.reply(waiting), Some(failed(Reason::Unavailable)));
    assert_eq!(broker.ended_streams, [(stream, Reason::Unavailable)]);
    for request in [create("u"), produce("t", &["b"]), Request::Fetch(fetch("t"))] {
        assert_eq!(broker.call(request), failed(Reason::Unavailable));
    }
    // A suspended node neither seals old segments nor retries failed seals, and sets no timers for them.
    broker.advance(Duration::from_secs(100));
    let logged = broker
        .log_events
        .iter()
        .filter(|log_event| matches!(log_event, LogEvent::UnsupportedVersion { .. }))
        .count();
    assert_eq!((logged, broker.node.gauges().open_segments), (1, 1));
}

#[test]
fn startup_on_an_unsupported_version_suspends_and_changes_nothing() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.apply_command(&upgrade());
    let replicas = broker.log.dirs().len();
    for _ in 0..2 {
        broker.suspended = false;
        broker.restart();
        assert!(!broker.ready);
        assert!(broker.suspended && broker.stop.is_none());
        assert_eq!(broker.log.dirs().len(), replicas);
    }
}
