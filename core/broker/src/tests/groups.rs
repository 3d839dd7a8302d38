//! Consumer group assignment: members divide a topic's ranges and lose no records in a rebalance.

use super::*;

fn four_ranges() -> TestBroker {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(split(1)), Reply::Ok(Payload::Split { left: 3, right: 4 }));
    assert_eq!(broker.call(split(2)), Reply::Ok(Payload::Split { left: 5, right: 6 }));
    broker
}

fn produce_many(broker: &mut TestBroker, from: usize, count: usize) {
    let keys: Vec<(String, String)> =
        (from..from + count).map(|n| (format!("k{n}"), n.to_string())).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|(key, value)| (&**key, &**value)).collect();
    assert_eq!(
        broker.call(produce_keyed("t", &records)),
        Reply::Ok(Payload::Stored(u32::try_from(count).unwrap()))
    );
}

fn as_member(member_id: &'static str) -> Fetch {
    Fetch { group: name("g"), member: name(member_id), max: 1000, ..fetch("t") }
}

#[test]
fn members_receive_disjoint_records() {
    let mut broker = four_ranges();
    broker.fetch_page(as_member("a"));
    broker.fetch_page(as_member("b"));
    produce_many(&mut broker, 0, 100);
    let a = broker.fetch_page(as_member("a"));
    let b = broker.fetch_page(as_member("b"));
    assert!(!a.values.is_empty() && !b.values.is_empty(), "{} and {}", a.values.len(), b.values.len());
    let mut all: Vec<String> = a.values.iter().chain(&b.values).cloned().collect();
    all.sort_by_key(|value| value.parse::<usize>().unwrap());
    assert_eq!(all, (0..100).map(|n| n.to_string()).collect::<Vec<_>>());
    for page in [&a, &b] {
        assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
    }
    assert_eq!(broker.fetch_page(as_member("a")).values, [""; 0]);
    // When one member leaves, the other resumes all ranges from their committed positions.
    assert_eq!(broker.call(leave("b")), Reply::DONE);
    produce_many(&mut broker, 100, 50);
    assert_eq!(broker.fetch_page(as_member("a")).values.len(), 50);
}

#[test]
fn stale_cursor_does_not_commit_reassigned_ranges() {
    let mut broker = four_ranges();
    broker.fetch_page(as_member("a"));
    produce_many(&mut broker, 0, 100);
    let everything = broker.fetch_page(as_member("a"));
    assert_eq!(everything.values.len(), 100);
    assert_eq!(broker.fetch_page(as_member("b")).values, [""; 0], "a is still processing them");
    broker.fetch_page(as_member("a"));
    let b = broker.fetch_page(as_member("b"));
    assert!(!b.values.is_empty());
    assert_eq!(broker.call(commit("t", "g", &everything.cursor)), Reply::DONE);
    assert_eq!(broker.fetch_page(as_member("a")).values, [""; 0], "ranges that a kept are committed");
    assert_eq!(
        broker.fetch_page(as_member("b")).values,
        b.values,
        "ranges reassigned to b are not committed"
    );
    assert_eq!(broker.call(commit("t", "g", &b.cursor)), Reply::DONE);
    assert_eq!(broker.fetch_page(as_member("b")).values, [""; 0]);
}

#[test]
fn silent_members_expire_but_long_polling_ones_do_not() {
    let mut broker = four_ranges();
    broker.fetch_page(as_member("a"));
    let waiting = broker.send(Request::Fetch(Fetch { wait_ms: 30_000, ..as_member("b") }));
    broker.run_to_idle();
    broker.advance(Duration::from_secs(25));
    assert_eq!(broker.node.gauges().groups, (1, 2));
    broker.advance(Duration::from_secs(20));
    assert!(broker.reply(waiting).is_some());
    assert_eq!(broker.node.gauges().groups, (1, 1), "a was silent for 45 s, b for 15");
    produce_many(&mut broker, 0, 40);
    assert_eq!(broker.fetch_page(as_member("b")).values.len(), 40);
    broker.advance(Duration::from_secs(60));
    assert_eq!(broker.node.gauges().groups, (0, 0));
}

#[test]
fn long_polling_member_takes_over_from_a_leaving_one() {
    let mut broker = four_ranges();
    broker.fetch_page(as_member("a"));
    broker.fetch_page(as_member("b"));
    produce_many(&mut broker, 0, 60);
    let b = broker.fetch_page(as_member("b"));
    broker.call(commit("t", "g", &b.cursor));
    let waiting = broker.send(Request::Fetch(Fetch { wait_ms: 9000, ..as_member("b") }));
    broker.run_to_idle();
    assert_eq!(broker.reply(waiting), None);
    assert_eq!(broker.call(leave("a")), Reply::DONE);
    let Some(Reply::Fetched(fetched)) = broker.reply(waiting) else { panic!("still waiting") };
    assert_eq!(Page::decode(fetched).values.len() + b.values.len(), 60);
}

#[test]
fn record_wakes_only_the_owner_of_its_range() {
    let mut broker = four_ranges();
    for member_id in ["a", "b", "c", "d"] {
        broker.fetch_page(as_member(member_id));
    }
    let wait = |broker: &mut TestBroker, member_id| {
        let id = broker.send(Request::Fetch(Fetch { wait_ms: 30_000, ..as_member(member_id) }));
        broker.run_to_idle();
        id
    };
    let mut waiting =
        ["a", "b", "c", "d"].map(|member_id| (member_id, wait(&mut broker, member_id))).to_vec();
    let mut recipients = Vec::new();
    for n in 0..60 {
        produce_many(&mut broker, n, 1);
        let mut woken = 0;
        for (member_id, id) in &mut waiting {
            let Some(reply) = broker.reply(*id) else { continue };
            let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
            let page = Page::decode(fetched);
            assert_eq!(page.values, [n.to_string()], "to {member_id}");
            broker.call(commit("t", "g", &page.cursor));
            recipients.push(*member_id);
            woken += 1;
            *id = wait(&mut broker, member_id);
        }
        assert_eq!(woken, 1, "record {n}");
    }
    recipients.sort_unstable();
    recipients.dedup();
    assert!(recipients.len() > 1, "{recipients:?}");
}

#[test]
fn members_keep_their_positions_across_splits_and_merges() {
    let mut broker = four_ranges();
    for member_id in ["a", "b", "c"] {
        broker.fetch_page(as_member(member_id));
    }
    let mut received = Vec::new();
    let mut next = 7;
    for round in 0..12 {
        produce_many(&mut broker, round * 20, 20);
        match round % 3 {
            0 => {
                assert_eq!(
                    broker.call(split(3)),
                    if round == 0 {
                        Reply::Ok(Payload::Split { left: 7, right: 8 })
                    } else {
                        failed(Reason::Sealed)
                    }
                );
            }
            1 => {
                let reply = broker.call(merge(next, next + 1));
                if let Reply::Ok(Payload::Merged(child)) = reply {
                    let Reply::Ok(Payload::Split { left, .. }) = broker.call(split(child)) else { panic!() };
                    next = left;
                }
            }
            _ => broker.restart(),
        }
        for member_id in ["a", "b", "c"] {
            let page = broker.fetch_page(Fetch { max: 9, ..as_member(member_id) });
            received.extend(page.values);
            assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
        }
    }
    // Until all three members have rejoined, two of them may receive the same record.
    for _ in 0..40 {
        for member_id in ["a", "b", "c"] {
            let page = broker.fetch_page(as_member(member_id));
            received.extend(page.values);
            broker.call(commit("t", "g", &page.cursor));
        }
    }
    let mut numbers: Vec<usize> = received.iter().map(|value| value.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers, (0..240).collect::<Vec<_>>(), "nothing is skipped");
    let group = broker.call(wire::Request::DescribeGroup { topic: name("t"), group: name("g") });
    let Reply::Ok(Payload::Group(info)) = group else { panic!("{group:?}") };
    assert_eq!((info.members.len(), info.lag), (3, 0));
}
