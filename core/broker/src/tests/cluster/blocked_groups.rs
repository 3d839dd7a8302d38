//! An open transaction as an operator sees it: the group that it blocks, the list that names it, and its abort.

use wire::Request as R;
use wire::response::{GroupProgress, GroupState, Verdict};
use wire::transactions::TransactionList;

use super::explain::{as_explanation, explain_group};
use super::transactions::Client;
use super::*;
use crate::api::kafka::transactions::Error;

/// The group `g` has committed offset 1 of `t`, where a transaction is open. Two more records follow.
fn held_up() -> (Cluster, Client) {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let client = Client::new(&mut cluster, "checkout");
    client.write(&mut cluster, "t", 0, "open");
    assert_eq!(cluster.call(0, produce("t", &["a", "b"])), produced(2));
    super::skip::consume(&mut cluster, 0, 10);
    (cluster, client)
}

fn progress(cluster: &mut Cluster, node: usize) -> GroupProgress {
    let reply = cluster.call(node, R::GroupProgress { topic: name("t"), group: name("g") });
    let Reply::Ok(Payload::GroupProgress(progress)) = reply else { panic!("{reply:?}") };
    *progress
}

fn list_all() -> R {
    R::ListTransactions { topic: None, id: None }
}

fn as_list(reply: Reply) -> TransactionList {
    let Reply::Ok(Payload::Transactions(list)) = reply else { panic!("{reply:?}") };
    *list
}

fn abort_open(cluster: &mut Cluster) -> R {
    let number = as_list(cluster.call(0, list_all())).transactions[0].number;
    R::AbortTransaction { id: name("checkout"), number }
}

#[test]
fn group_is_blocked_in_every_report_until_the_transaction_is_aborted() {
    let (mut cluster, client) = held_up();
    let early = progress(&mut cluster, 0);
    assert_eq!((early.state, early.lag, early.withheld), (GroupState::Progressing, 3, 3));
    cluster.advance(Duration::from_secs(45));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let swept = cluster.nodes[leader].node.group_lags().groups[0].clone();
    assert_eq!((swept.progress.state, swept.lag.records), (GroupState::Blocked, 3));
    assert!(swept.progress.blocked_ms >= Some(25_000) && swept.lag.oldest_ms >= Some(25_000), "{swept:?}");
    for node in 0..3 {
        assert_eq!(progress(&mut cluster, node).state, GroupState::Blocked);
        assert_eq!(as_explanation(cluster.call(node, explain_group("g"))).cause, "blocked");
        let reply = cluster.call(node, R::ListGroupStates { topic: None, group: None, from: None });
        let Reply::Ok(Payload::GroupRows(page)) = reply else { panic!("{reply:?}") };
        assert_eq!(
            page.rows[0].progress.as_ref().map(|row| (row.state, row.lag)),
            Some((GroupState::Blocked, 3))
        );
        let reply = cluster.call(node, R::DescribeWithheld { topic: name("t") });
        let Reply::Ok(Payload::Withheld(withheld)) = reply else { panic!("{reply:?}") };
        let rows =
            withheld.partitions.iter().map(|row| (row.partition, row.offset, row.records, row.producer));
        assert_eq!(Vec::from_iter(rows), [(0, 1, 3, client.producer.id.0)]);
    }

    let abort = abort_open(&mut cluster);
    for node in [(leader + 1) % 3, leader] {
        assert_eq!(cluster.call(node, abort.clone()), Reply::DONE);
    }
    assert_eq!(client.end(&mut cluster, true), Err(Error::Fenced));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.read_all(0, "t"), ["first", "a", "b"]);
    assert_eq!(as_list(cluster.call(0, list_all())), TransactionList::default());
    super::skip::consume(&mut cluster, 0, 10);
    let after = progress(&mut cluster, 0);
    assert_eq!((after.state, after.lag, after.blocked_ms), (GroupState::CaughtUp, 0, None));
}

#[test]
fn group_is_never_caught_up_while_a_transaction_withholds_records() {
    let (mut cluster, client) = held_up();
    for (seconds, verdict) in [(0, Verdict::Progressing), (10, Verdict::Waiting)] {
        cluster.advance(Duration::from_secs(seconds));
        for node in 0..3 {
            let explanation = as_explanation(cluster.call(node, explain_group("g")));
            assert_eq!(explanation.cause, "open_transaction");
            assert_eq!(explanation.verdict, verdict);
            assert_ne!(progress(&mut cluster, node).state, GroupState::CaughtUp);
        }
    }
    client.end(&mut cluster, true).unwrap();
    cluster.advance(Duration::from_secs(1));
    super::skip::consume(&mut cluster, 0, 10);
    assert_eq!(as_explanation(cluster.call(0, explain_group("g"))).cause, "caught_up");
}

#[test]
fn late_abort_spares_the_committed_transaction_and_the_next_one() {
    let (mut cluster, client) = held_up();
    let abort = abort_open(&mut cluster);
    client.end(&mut cluster, true).unwrap();
    assert_eq!(cluster.call(0, abort.clone()), failed(Reason::NoSuchTransaction));
    client.write(&mut cluster, "t", 1, "next");
    assert_eq!(cluster.call(0, abort), failed(Reason::NoSuchTransaction));
    client.end(&mut cluster, true).unwrap();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.read_all(0, "t"), ["first", "open", "a", "b", "next"]);
}

#[test]
fn another_producer_neither_sees_nor_aborts_the_transaction() {
    let (mut cluster, client) = held_up();
    let abort = abort_open(&mut cluster);
    let other = Permissions { admin: false, produce: true, consume: true };
    for node in 0..3 {
        assert_eq!(as_list(cluster.call_as(node, other, list_all())), TransactionList::default());
        assert_eq!(cluster.call_as(node, other, abort.clone()), failed(Reason::PermissionDenied));
    }
    client.end(&mut cluster, true).unwrap();
}

#[test]
fn list_names_the_vnode_whose_coordinator_is_silent() {
    let (mut cluster, _) = held_up();
    let follower = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    cluster.isolate(follower);
    let list = as_list(cluster.call(follower, list_all()));
    assert_eq!(list, TransactionList { missing: vec![FIRST_VNODE], ..TransactionList::default() });
}

#[test]
fn group_that_reads_uncommitted_records_has_an_ordinary_lag() {
    let (mut cluster, _) = held_up();
    super::kafka_offsets::commit_offset(&mut cluster, "g", 2);
    let progress = progress(&mut cluster, 0);
    assert_eq!((progress.lag, progress.withheld), (2, 0));
}

#[test]
fn withheld_records_have_a_retention_forecast_once_they_block_the_group() {
    let (mut cluster, _) = held_up();
    let limit = crate::tests::settings::set(wire::request::ConfigScope::Cluster, "retention.ms", "3600000");
    assert!(matches!(cluster.call(0, limit), Reply::Ok(_)));
    for (seconds, state, has_forecast) in [(20, GroupState::Unknown, false), (25, GroupState::Blocked, true)]
    {
        cluster.advance(Duration::from_secs(seconds));
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        let swept = cluster.nodes[leader].node.group_lags().groups[0].clone();
        assert_eq!(swept.progress.state, state);
        // The metric takes the first, and `doctor` the second.
        for headroom in [swept.lag.retention_headroom_ms, swept.progress.headroom.ms()] {
            assert_eq!(headroom.is_some(), has_forecast, "{swept:?}");
        }
    }
}
