//! Reads from the location: the same results as from replicas, and errors instead of skips.

use archive::ErrorKind;
use storage::format::batch::Seed;
use storage::format::portable;
use types::settings::{LOCAL_RETENTION_MS, REMOTE_STORAGE};

use super::*;
use crate::api::kafka::fetch::{Error, PartitionFetch, Target};
use crate::tests::kafka_fetch::{at, kafka_fetch, list, results};

const ANSWER_TIME: Duration = Duration::from_secs(10);

/// Writes the numbers below `count`, 20 ms apart. Each is also its record's timestamp.
fn write(cluster: &mut Cluster, count: u64) -> Vec<String> {
    let values = Vec::from_iter((0..count).map(|it| it.to_string()));
    for (timestamp, value) in (0..).zip(&values) {
        let mut records = BytesMut::new();
        Record { key: name("k"), value: value.clone().into(), timestamp, headers: Vec::new() }
            .encode(&mut records);
        let Request::Produce(one) = produce("t", &[""]) else { unreachable!() };
        let request = Produce { crc: crc32fast::hash(&records), records: records.freeze(), ..one };
        assert_eq!(cluster.call(0, Request::Produce(request)), produced(1));
        cluster.advance(Duration::from_millis(20));
    }
    values
}

fn evict(cluster: &mut Cluster) {
    cluster.configure_topic(LOCAL_RETENTION_MS, "0");
    cluster.wait_until("all sealed segments are evicted", |cluster| {
        cluster.segments(0, "t").iter().all(|(_, row)| row.is_active() || row.is_evicted())
    });
    cluster.advance(Duration::from_secs(2));
}

/// The GETs of `action`, without those of further backup rounds.
fn gets_of(cluster: &mut Cluster, action: impl FnOnce(&mut Cluster)) -> u64 {
    cluster.nodes[0].config.set_period("tier.backup.interval.ms", Duration::from_secs(3600));
    cluster.restart(0);
    cluster.advance(Duration::from_secs(3));
    let sent = |cluster: &Cluster| cluster.nodes[0].node.ctx.rt.tier_stats.requests[1].sent;
    let before = sent(cluster);
    action(cluster);
    sent(cluster) - before
}

fn seek(at_ms: u64) -> wire::Request {
    wire::Request::SeekTime { topic: name("t"), at_ms }
}

#[test]
fn results_are_the_same_from_replicas_and_from_nested_folds() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| {
        (config.tier.fold_rows, config.segment_bytes, config.tier.block_bytes) = (2, 400, 200);
    });
    let since = cluster.nodes[0].wall.0;
    let values = write(&mut cluster, 60);
    let observe = |cluster: &mut Cluster| {
        assert_eq!(cluster.read_all(0, "t"), values);
        let mut replies = Vec::from_iter((0..61).step_by(3).map(|it| cluster.call(0, seek(since + 20 * it))));
        let targets =
            (0..61).step_by(3).map(Target::Time).chain([Target::Start, Target::End, Target::MaxTimestamp]);
        replies.extend(targets.map(|it| cluster.call(0, list(it))));
        replies
    };
    let local = observe(&mut cluster);
    assert_eq!(cluster.call(0, list(Target::LocalStart)), cluster.call(0, list(Target::Start)));
    evict(&mut cluster);
    let local_start = cluster.call(0, list(Target::LocalStart));
    assert_ne!(local_start, cluster.call(0, list(Target::Start)));
    assert_eq!(local_start, cluster.call(0, list(Target::FirstPendingUpload)));
    cluster
        .wait_until("folds are folded", |it| it.segments(0, "t").iter().any(|(_, row)| row.fold_depth() > 2));
    let (segment, row) = cluster.segments(0, "t").remove(1);
    let last = row.end().unwrap().0 - 1;
    let search = gets_of(&mut cluster, |cluster| drop(cluster.call(0, list(Target::Time(last)))));
    let all = gets_of(&mut cluster, |cluster| drop(cluster.read_all(0, "t")));
    assert!(search < all * 2 / 3, "a timestamp search took {search} of {all} requests");
    for cache_bytes in [0, 1 << 20] {
        cluster.nodes[0].config.budget.remote_cache_bytes = cache_bytes;
        gets_of(&mut cluster, |cluster| assert_eq!(observe(cluster), local));
    }
    let read = wire::backup::Request::Read { segment, from: types::Offset(last) };
    let Reply::Ok(Payload::Backup(wire::backup::Response::Frames(frames))) =
        cluster.call(0, wire::Request::Backup(read))
    else {
        panic!("no frames")
    };
    assert!(portable::decode(frames, Seed::of(segment)).is_some());

    // The row is unfolded and compacted while its list is being downloaded.
    gets_of(&mut cluster, |_| {});
    let node = &mut cluster.nodes[0];
    let id = node.send(kafka_fetch(&[PartitionFetch { continues: true, ..at(node, last) }], 30_000));
    assert!(node.objects.pop_back().is_some());
    cluster.configure_topic("cleanup.policy", "compact");
    assert!(results(cluster.await_reply(0, id))[0].is_ok_and(|(_, next, _)| next > last));
    cluster.wait_until("compaction has run", |it| {
        it.segments(0, "t").len() < 4 && !it.segments(0, "t").iter().any(|it| it.1.is_folded())
    });
    assert_eq!(cluster.read_all(0, "t"), ["59"]);
}

#[test]
fn missing_or_corrupt_object_is_an_error_until_it_is_back() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    let since = cluster.nodes[0].wall.0;
    let values = write(&mut cluster, 3);
    evict(&mut cluster);
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let path = archive::upload::path(row.remote.unwrap().upload, 0);
    let intact = location::store().objects().remove(&path).unwrap();
    let mut corrupt = intact.to_vec();
    corrupt[80] ^= 1;
    for next in [corrupt.into(), intact] {
        let gap_end = wire::Request::Backup(wire::backup::Request::GapEnd { segment, from: row.start });
        for request in [Request::Fetch(fetch("t")), seek(since + 10).into(), gap_end.into()] {
            assert_eq!(cluster.call(0, request), failed(Reason::ObjectUnreadable));
        }
        let node = &mut cluster.nodes[0];
        assert_eq!(results(node.call(kafka_fetch(&[at(node, 0)], 0))), [Err(Error::Storage)]);
        assert_eq!(node.node.ctx.replicas.remote.lost_objects().count(), 1, "the cluster is not healthy");
        let stream = node.subscribe(Membership { member: None, ..member("g", "") }, 9, 9);
        assert_eq!(node.ended_streams.pop(), Some((stream, Reason::ObjectUnreadable)));
        assert_eq!(node.log_events.iter().filter(|it| format!("{it:?}").contains(&path)).count(), 1);
        location::store().objects().insert(path.clone(), next);
        cluster.advance(Duration::from_secs(2));
    }
    assert_eq!(cluster.read_all(0, "t"), values);
}

#[test]
fn hung_store_delays_no_local_range_and_is_never_the_end() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    cluster.call(0, split(0));
    write(&mut cluster, 3);
    evict(&mut cluster);
    let node = &mut cluster.nodes[0];
    node.holds_objects = true;
    node.call(produce_keyed("t", &["a", "b", "c", "d", "e", "f"].map(|key| (key, "new"))));
    let Page { values, cursor } = node.fetch_page(fetch("t"));
    assert!(!values.is_empty() && values.iter().all(|it| it == "new"), "{values:?}");
    let both = [0, 1].map(|partition| PartitionFetch { partition, ..at(node, 0) });
    let served = |node: &mut TestBroker| {
        results(node.call(kafka_fetch(&both, 0))).iter().map(|it| it.unwrap().0 as usize).sum::<usize>()
    };
    assert_eq!(served(node), values.len());
    let stream = node.subscribe(Membership { member: None, ..member("g", "") }, 99, 99);
    assert_eq!(node.take_push().unwrap().values, values);
    node.step(Event::Pushed { stream });

    let id = node.send(Request::Fetch(Fetch { cursor: Some(cursor), ..fetch("t") }));
    assert_eq!((node.objects.len(), node.node.reader.gauges().replies.used), (1, 0));
    node.advance(ANSWER_TIME);
    assert_eq!(node.reply(id), Some(failed(Reason::ObjectStoreUnavailable)));
    assert_eq!(node.ended_streams, [(stream, Reason::ObjectStoreUnavailable)]);
    node.holds_objects = false;
    // Each download outlives the fetch that began it.
    assert!((0..4).any(|_| served(node) == 9));
}

#[test]
fn many_ranges_are_read_through_a_small_cache_without_thrashing() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| config.budget.remote_cache_bytes = 0);
    (0..31).for_each(|range| drop(cluster.call(0, split(range))));
    let keys = Vec::from_iter((0..640).map(|it| it.to_string()));
    cluster.call(0, produce_keyed("t", &Vec::from_iter(keys.iter().map(|it| (&**it, &**it)))));
    evict(&mut cluster);
    let gets = gets_of(&mut cluster, |cluster| {
        let mut cursor = None;
        let mut values = SortedSet::new();
        while values.len() < keys.len() {
            let page = cluster.nodes[0].fetch_page(Fetch { cursor, max: 7, ..fetch("t") });
            assert!(!page.values.is_empty() && page.values.into_iter().all(|it| values.insert(it)));
            cursor = Some(page.cursor);
        }
    });
    assert_eq!(gets, 2 * 32, "an index and a block for each range");
}

#[test]
fn damage_on_every_replica_falls_back_to_the_location() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    let values = write(&mut cluster, 3);
    cluster.wait_until("the segment is uploaded", |it| it.segments(0, "t")[0].1.is_uploaded());
    let segment = cluster.segments(0, "t")[0].0;
    location::refuse(|_| true);
    cluster.nodes[0].quarantine(segment, storage::store::FailReason::Other);
    cluster.nodes[0]
        .node
        .ctx
        .submit_to_store(MaintenanceIo::Quarantine(segment), storage::store::Request::Delete { segment });
    assert_eq!(cluster.call(0, Request::Fetch(fetch("t"))), failed(Reason::ObjectStoreUnavailable));
    location::refuse_as(ErrorKind::NotFound, |_| true);
    cluster.advance(ANSWER_TIME);
    assert_eq!(cluster.call(0, Request::Fetch(fetch("t"))), failed(Reason::ObjectUnreadable));
    location::refuse(|_| false);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.read_all(0, "t"), values);
}

#[test]
fn missing_object_is_unreadable_only_if_no_replica_may_have_its_records() {
    let mut cluster = Cluster::tiered(InMemory, 3, |config| config.set("replication.factor", 1));
    let since = cluster.nodes[0].wall.0;
    let values = write(&mut cluster, 3);
    cluster.wait_until("the segment is uploaded", |it| it.segments(0, "t")[0].1.is_uploaded());
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let holder = (0..3).find(|node| row.replicas == [id(*node)]).unwrap();
    let reader = (holder + 1) % 3;
    [CLUSTER, FIRST_VNODE].into_iter().for_each(|group| races::make_leader(&mut cluster, group, reader));
    location::refuse_as(ErrorKind::NotFound, |_| true);
    cluster.isolate(holder);
    let read = wire::Request::Backup(wire::backup::Request::Read { segment, from: row.start });
    for request in [Request::Fetch(fetch("t")), seek(since + 10).into(), read.into()] {
        assert_eq!(cluster.call(reader, request), failed(Reason::Unavailable));
    }
    assert!(cluster.nodes[reader].node.ctx.rt.tier_stats.damaged > 0);
    cluster.reconnect_without_catching_up(holder);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.read_all(reader, "t"), values);
}

#[test]
fn stale_node_takes_neither_an_eviction_nor_a_sweep_for_a_loss() {
    let mut cluster = Cluster::tiered(InMemory, 3, |config| config.set("replication.factor", 1));
    location::refuse(|_| true);
    write(&mut cluster, 3);
    let stale = if cluster.segments(0, "t")[0].1.replicas == [id(1)] { 2 } else { 1 };
    let lag = |cluster: &mut Cluster| {
        cluster.hold(move |from, to, message| {
            let is_read = matches!(message, peer::Message::Replica(_) | peer::Message::ReplicaReply(_));
            (from == stale || to == stale) && !is_read
        });
    };
    let first = || Request::Fetch(Fetch { max: 1, ..fetch("t") });
    cluster.isolate(stale);
    cluster.advance(Duration::from_secs(5));
    location::refuse(|_| false);
    evict(&mut cluster);
    lag(&mut cluster);
    cluster.reconnect_without_catching_up(stale);
    assert_eq!(cluster.segments(stale, "t")[0].1.remote, None);
    assert_eq!(cluster.call(stale, first()), failed(Reason::Unavailable));
    cluster.release();
    cluster.wait_until("the node catches up", |it| it.segments(stale, "t")[0].1.is_evicted());

    lag(&mut cluster);
    location::store().objects().clear();
    let reply = cluster.call(stale, first());
    assert!(
        matches!(reply, Reply::Failed(Reason::Unavailable | Reason::ObjectStoreUnavailable)),
        "{reply:?}"
    );
}

#[test]
fn busy_range_does_not_hide_a_stalled_one() {
    use Reason::{ObjectStoreUnavailable, ObjectUnreadable};
    // The slow reader never meets the failed claim.
    for (reason, pause_ms) in
        [(ObjectStoreUnavailable, 500), (ObjectStoreUnavailable, 15_000), (ObjectUnreadable, 100)]
    {
        location::store().objects().clear();
        let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
        cluster.call(0, split(0));
        write(&mut cluster, 3);
        evict(&mut cluster);
        cluster.configure_topic(LOCAL_RETENTION_MS, "3600000");
        cluster.call(0, produce_keyed("t", &["a", "b", "c", "d", "e", "f"].map(|key| (key, "new"))));
        let kind = if reason == ObjectUnreadable { ErrorKind::NotFound } else { ErrorKind::Unavailable };
        location::refuse_as(kind, |_| true);
        let replies = Vec::from_iter((0..24).map(|_| {
            cluster.advance(Duration::from_millis(pause_ms));
            cluster.call(0, Request::Fetch(fetch("t")))
        }));
        assert!(
            matches!(replies[0], Reply::Fetched(_)) && replies.contains(&failed(reason)),
            "{pause_ms}: {replies:?}"
        );
        assert!(pause_ms != 500 || matches!(replies[23], Reply::Fetched(_)), "the other range goes on");
        let is_stall = |reply: &&Reply| **reply == failed(ObjectStoreUnavailable);
        let stalls = |replies: &[Reply]| replies.iter().filter(is_stall).count();
        assert!(replies.windows(2).all(|pair| stalls(pair) < 2), "a retry gets the other range's records");
        assert!(pause_ms != 15_000 || stalls(&replies) > 1, "the error is repeated");
        location::refuse(|_| false);
    }
}

#[test]
fn seek_does_not_take_an_eviction_that_it_has_missed_for_a_loss() {
    let mut cluster = Cluster::tiered(InMemory, 3, |config| config.set("replication.factor", 1));
    [CLUSTER, FIRST_VNODE].into_iter().for_each(|group| races::make_leader(&mut cluster, group, 0));
    cluster.configure_topic(REMOTE_STORAGE, "false");
    write(&mut cluster, 1);
    let second = seek(cluster.nodes[0].wall.0 - 10);
    write(&mut cluster, 2);
    let stale = if cluster.segments(0, "t")[0].1.replicas == [id(1)] { 2 } else { 1 };
    let expected = cluster.call(stale, second.clone());
    let is_query = move |from, it: &peer::Message| from == stale && matches!(it, peer::Message::Replica(_));
    cluster.hold(move |from, _, message| is_query(from, message));
    let request = cluster.nodes[stale].send(second.clone());
    cluster.wait_until("the seek has passed its barrier", |it| !it.held.is_empty());
    let (from, query) = cluster.held.remove(0);
    admin_order::lag(&mut cluster, stale);
    cluster.configure_topic(REMOTE_STORAGE, "true");
    evict(&mut cluster);
    cluster.route(from, query);
    cluster.deliver_all();
    assert_eq!(cluster.nodes[stale].reply(request), None);
    cluster.release();
    assert_eq!(cluster.await_reply(stale, request), failed(Reason::Unavailable));
    assert_eq!(cluster.call(stale, second), expected);
}
