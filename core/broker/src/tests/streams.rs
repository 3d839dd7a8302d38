//! Push streams: credit, flow control, acknowledgements and termination.

use super::*;

impl TestBroker {
    pub(super) fn subscribe(&mut self, membership: Membership, window: u32, max: u32) -> RequestId {
        let id = self.send(Request::Subscribe(subscription(membership, window, max)));
        self.run_to_idle();
        assert_eq!(self.reply(id), Some(Reply::Subscribed));
        id
    }

    pub(super) fn take_push(&mut self) -> Option<Page> {
        if self.pushes.is_empty() { None } else { Some(Page::decode(self.pushes.remove(0).1)) }
    }

    pub(super) fn complete_push(&mut self, stream: RequestId) {
        self.step(Event::Pushed { stream });
        self.run_to_idle();
    }

    fn ack(&mut self, membership: Membership, cursor: Option<&Bytes>, count: u32) -> Reply {
        self.call(stream_ack(membership, cursor.cloned(), count))
    }
}

fn without_member() -> Membership {
    Membership { topic: name("t"), group: name("g"), member: None }
}

#[test]
fn pushes_are_limited_by_credit_and_sent_one_at_a_time() {
    let mut broker = TestBroker::with_topic();
    broker.call(produce("t", &["0", "1", "2", "3", "4"]));
    let stream = broker.subscribe(without_member(), 4, 3);
    let first = broker.take_push().unwrap();
    assert_eq!(first.values, ["0", "1", "2"]);
    assert_eq!(broker.take_push(), None, "the first is not written yet");
    broker.complete_push(stream);
    let second = broker.take_push().unwrap();
    assert_eq!(second.values, ["3"]);
    broker.complete_push(stream);
    assert_eq!(broker.take_push(), None, "out of credit");
    assert_eq!(broker.ack(without_member(), Some(&first.cursor), 3), Reply::Acked);
    assert_eq!(broker.take_push().unwrap().values, ["4"]);
    broker.complete_push(stream);
    broker.call(produce("t", &["5"]));
    assert_eq!(broker.take_push().unwrap().values, ["5"]);
    // Unacknowledged records are redelivered to the group's next reader.
    assert_eq!(broker.fetch_page(Fetch { group: name("g"), ..fetch("t") }).values, ["3", "4", "5"]);
}

#[test]
fn invalid_ack_returns_no_credit() {
    let mut broker = TestBroker::with_topic();
    broker.call(produce("t", &["0", "1"]));
    assert_eq!(broker.ack(without_member(), None, 1), failed(Reason::UnknownApiKey), "no stream");
    let stream = broker.subscribe(without_member(), 1, 1);
    let push = broker.take_push().unwrap();
    broker.complete_push(stream);
    let other = Membership { group: name("h"), ..without_member() };
    assert_eq!(broker.ack(other, Some(&push.cursor), 1), failed(Reason::UnexpectedFrame));
    let bad = Bytes::from_static(b"nonsense");
    assert_eq!(broker.ack(without_member(), Some(&bad), 1), failed(Reason::InvalidCursor));
    assert_eq!(broker.take_push(), None, "no credit came back");
    assert_eq!(broker.ack(without_member(), None, 1), Reply::Acked);
    assert_eq!(broker.take_push().unwrap().values, ["1"], "a null cursor returns credit");
}

#[test]
fn a_stream_waits_for_its_topic_and_ends_with_it() {
    let mut broker = TestBroker::new();
    let stream = broker.subscribe(without_member(), 0, 0);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    broker.call(produce("t", &["0"]));
    assert_eq!(broker.take_push().unwrap().values, ["0"]);
    assert_eq!(broker.call(wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(broker.ended_streams, [(stream, Reason::NoSuchTopic)]);
    assert_eq!(broker.node.gauges().streams, 0);
    let denied = broker.call_as(NO_PERMISSIONS, Request::Subscribe(subscription(without_member(), 0, 0)));
    assert_eq!(denied, failed(Reason::PermissionDenied));
    let null = Membership { group: None, ..without_member() };
    let reply = broker.call(Request::Subscribe(subscription(null, 0, 0)));
    assert_eq!(reply, failed(Reason::InvalidGroup));
}

#[test]
fn closed_connection_ends_its_stream_and_removes_its_member() {
    let mut broker = TestBroker::with_topic();
    broker.subscribe(member("g", "m"), 10, 10);
    assert_eq!(broker.node.gauges().groups, (1, 1));
    broker.advance(Duration::from_secs(120));
    assert_eq!(broker.node.gauges().groups, (1, 1), "an open stream is alive");
    broker.step(Event::Disconnected(ConnectionId(1)));
    assert_eq!((broker.node.gauges().groups, broker.node.gauges().streams), ((0, 0), 0));
    assert_eq!(broker.node.gauges().pending_fetches, 0);
}

#[test]
fn stream_crosses_splits_and_merges_without_gaps_or_duplicates() {
    let mut broker = TestBroker::with_topic();
    let stream = broker.subscribe(without_member(), 10_000, 1000);
    let mut received = Vec::new();
    let mut expected = Vec::new();
    let mut parent = 0;
    for round in 0..10 {
        let keys: Vec<String> = (0..8).map(|n| format!("k{n}")).collect();
        let value = round.to_string();
        let records: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &*value)).collect();
        broker.call(produce_keyed("t", &records));
        expected.extend(std::iter::repeat_n(round.to_string(), 8));
        let Reply::Ok(Payload::Split { left, right }) = broker.call(split(parent)) else { panic!() };
        broker.call(produce_keyed("t", &records));
        expected.extend(std::iter::repeat_n(round.to_string(), 8));
        let Reply::Ok(Payload::Merged(child)) = broker.call(merge(left, right)) else { panic!() };
        parent = child;
        while let Some(page) = broker.take_push() {
            received.extend(page.values);
            broker.complete_push(stream);
        }
    }
    assert_eq!(received, expected);
}
