//! What a group has not read is told alike wherever one asks, whoever takes the records.

use wire::request::Subject;

use super::members::{begun, coordinator, page, put, store};
use super::*;
use crate::event::OfCluster;
use crate::tests::lag::lag_of;

fn as_member(who: &'static str) -> Fetch {
    Fetch { group: name("g"), member: name(who), max: 10, ..fetch("t") }
}

#[test]
fn what_a_group_lacks_is_told_alike_at_every_node() {
    let mut cluster = begun();
    put(&mut cluster, 0, 0..60);
    put(&mut cluster, 1, 60..90);
    let read = page(&mut cluster, 2, &as_member("a"));
    store(&mut cluster, 2, &read.cursor);
    let left = 90 - read.values.len() as u64;
    cluster.pass(Duration::from_secs(1));
    // Just acknowledged: nobody was told of it who does not ask.
    put(&mut cluster, 2, 90..100);
    for node in 0..3 {
        let Reply::GroupLag(lag) = cluster.ask(node, lag_of("g")) else { panic!("no group") };
        assert_eq!((lag.records, lag.exact), (left + 10, true), "node {node}");
        assert!(lag.oldest_ms.is_some());
        let subject = Subject::Group { topic: name("t"), group: name("g") };
        let Reply::Explained(told) = cluster.ask(node, Request::Cluster(OfCluster::Explain(subject))) else {
            panic!("not explained")
        };
        let leader = coordinator(&cluster);
        assert_eq!(told.told_by, cluster.nodes[leader].config.node);
        let facts: BTreeMap<_, _> = told.facts.iter().cloned().collect();
        assert_eq!(facts[&b"lag"[..]], (left + 10).to_string());
    }
}

#[test]
fn a_member_that_waits_elsewhere_is_told_of_with_where_and_since_when() {
    let mut cluster = begun();
    let away = (coordinator(&cluster) + 1) % 3;
    put(&mut cluster, 0, 0..8);
    let read = page(&mut cluster, away, &Fetch { max: 1000, ..as_member("a") });
    assert_eq!(read.values.len(), 8);
    store(&mut cluster, away, &read.cursor);
    let waiting = Fetch { wait_ms: 30_000, ..as_member("a") };
    cluster.nodes[away].send(Request::Fetch(waiting));
    cluster.pass(Duration::from_secs(9));
    let subject = Subject::Group { topic: name("t"), group: name("g") };
    let reply = cluster.ask(away, Request::Cluster(OfCluster::Explain(subject)));
    let Reply::Explained(told) = reply else { panic!("{reply:?}") };
    let member = told.facts.iter().find(|(name, _)| &name[..] == b"member");
    let member = String::from_utf8_lossy(&member.unwrap().1).into_owned();
    let told_ms: u64 = member.split(" for ").last().unwrap().split(' ').next().unwrap().parse().unwrap();
    assert!(member.starts_with("a: 4 ranges, has had a poll or stream open at "), "{member}");
    assert!((5000..=12_000).contains(&told_ms), "{member}");
    assert_eq!(&told.cause[..], b"caught_up");
}
