//! What a member hands to its application, and what it commits.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::*;

mod records;

fn member(change: impl FnOnce(&mut Config)) -> Inbox {
    let mut config = Config { group: Some("g".into()), window: Some(10), ..Config::new("t") };
    change(&mut config);
    let mut inbox = Inbox::new(config);
    inbox.open_window();
    inbox
}

fn page(count: u32, cursor: &'static str, notices: Notices) -> Delivery {
    Delivery { page: Page { count, next_cursor: cursor.into(), ..Page::default() }, notices }
}

fn push(inbox: &mut Inbox, count: u32, cursor: &'static str) {
    inbox.deliver(page(count, cursor, Notices::default())).unwrap();
}

fn assign(inbox: &mut Inbox, ranges: &[u64], members: u32) {
    let assignment = Some(Assignment { ranges: ranges.to_vec(), pending: 0, members, topic_ranges: 2 });
    inbox.deliver(page(0, "assigned", Notices { assignment, ..Notices::default() })).unwrap();
}

fn take(inbox: &mut Inbox) -> Records {
    let Poll::Ready(Some(Ok(Event::Records(records)))) = inbox.poll(Waker::noop()) else {
        panic!("no records")
    };
    records
}

/// Takes all events, and returns their kinds.
fn drain(inbox: &mut Inbox) -> Vec<&'static str> {
    let mut kinds = Vec::new();
    while let Poll::Ready(Some(event)) = inbox.poll(Waker::noop()) {
        kinds.push(event.map_or("error", |event| event.kind()));
    }
    kinds
}

/// Confirms all due commits, and returns their cursors.
fn committed(inbox: &mut Inbox) -> Vec<Bytes> {
    let next = || {
        let ack = inbox.next_ack(true);
        inbox.on_acked(&ack);
        ack.checkpoint?.cursor()
    };
    std::iter::from_fn(next).collect()
}

fn commit(inbox: &mut Inbox, last: Option<&Records>) -> oneshot::Receiver<Result<(), Error>> {
    let (waiter, outcome) = oneshot::channel();
    inbox.request_commit(last, Box::new(waiter));
    outcome
}

#[test]
fn records_are_committed_only_when_the_next_event_is_requested() {
    let mut inbox = member(|_| {});
    push(&mut inbox, 1, "a");
    push(&mut inbox, 1, "b");
    take(&mut inbox);
    assert!(committed(&mut inbox).is_empty());
    take(&mut inbox);
    assert_eq!(committed(&mut inbox), ["a"]);
}

#[test]
fn the_last_cursor_of_each_assignment_is_committed() {
    let mut inbox = member(|_| {});
    push(&mut inbox, 1, "a");
    push(&mut inbox, 1, "b");
    assign(&mut inbox, &[1], 2);
    push(&mut inbox, 1, "c");
    drain(&mut inbox);
    assert_eq!(committed(&mut inbox), ["b", "c"]);
}

#[test]
fn manual_commits_never_go_backwards_or_cross_consumers() {
    let mut inbox = member(|config| config.commit_mode = CommitMode::Manual);
    let [a, b, _] = ["a", "b", "c"].map(|cursor| {
        push(&mut inbox, 1, cursor);
        take(&mut inbox)
    });
    assert!(committed(&mut inbox).is_empty());
    let mut outcomes = [&b, &a].map(|records| commit(&mut inbox, Some(records)));
    assert!(outcomes[0].try_recv().is_err(), "not durable yet");
    assert_eq!(committed(&mut inbox), ["b"]);
    outcomes.iter_mut().for_each(|outcome| outcome.try_recv().unwrap().unwrap());
    commit(&mut inbox, Some(&a)).try_recv().unwrap().unwrap();
    drop(commit(&mut inbox, None));
    assert_eq!(committed(&mut inbox), ["c"]);
    assert!(matches!(commit(&mut member(|_| {}), Some(&a)).try_recv(), Ok(Err(Error::InvalidUsage(_)))));
}

#[test]
fn a_lost_assignment_discards_the_buffer_and_fails_commits() {
    let mut inbox = member(|_| {});
    assign(&mut inbox, &[1], 3);
    assign(&mut inbox, &[1], 3);
    assert_eq!(drain(&mut inbox), ["assigned", "more_members_than_ranges"]);
    push(&mut inbox, 1, "a");
    push(&mut inbox, 1, "b");
    take(&mut inbox);
    let before = commit(&mut inbox, None);
    inbox.lose_assignment();
    for mut outcome in [before, commit(&mut inbox, None)] {
        assert!(matches!(outcome.try_recv(), Ok(Err(Error::AssignmentLost))));
    }
    assert_eq!(drain(&mut inbox), ["assignment_lost"]);
    assert!(committed(&mut inbox).is_empty());
}

#[test]
fn a_reset_returns_the_credit_of_discarded_records() {
    let mut inbox = member(|_| {});
    push(&mut inbox, 10, "a");
    inbox.deliver(page(0, "reset", Notices { reset: true, ..Notices::default() })).unwrap();
    assert_eq!(drain(&mut inbox), ["group_reset"]);
    assert_eq!(inbox.next_ack(true).credit, 10);
}

#[test]
fn credit_stops_at_the_limit() {
    let mut inbox = member(|config| config.limit = 13);
    push(&mut inbox, 10, "a");
    take(&mut inbox);
    assert_eq!(inbox.next_ack(true).credit, 3);
    assert!(inbox.deliver(page(4, "b", Notices::default())).is_err());
    push(&mut inbox, 3, "b");
    take(&mut inbox);
    assert!(matches!(inbox.poll(Waker::noop()), Poll::Ready(None)));
    assert_eq!(committed(&mut inbox), ["b"]);
}

#[test]
fn a_gap_is_committed_only_once_the_application_has_accepted_it() {
    let gap = |count| page(count, "after", Notices { expired: 7, ..Notices::default() });
    let mut inbox = member(|_| {});
    inbox.deliver(gap(0)).unwrap();
    assert_eq!(drain(&mut inbox), ["lost"]);
    assert_eq!(committed(&mut inbox), ["after"]);

    let mut inbox = member(|config| config.fail_on_loss = true);
    push(&mut inbox, 1, "before");
    inbox.deliver(gap(1)).unwrap();
    assert_eq!(drain(&mut inbox), ["records", "error"]);
    assert_eq!(committed(&mut inbox), ["before"]);
}
