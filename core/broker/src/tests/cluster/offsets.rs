//! An append returns the offsets and the append time of the batches that hold its records.

use storage::store::{self, SegmentStore};
use types::{RangeId, RangeSeq};

use super::forwarding::primary;
use super::*;
use crate::TraceEvent;
use crate::api::append::StoredBatch;
use crate::tests::idempotence::Producer;
use crate::tests::ranges::low_and_high_keys;

/// Sends `requests` in one event batch, and returns the batches of all their appends.
fn append(cluster: &mut Cluster, node: usize, requests: &[Request]) -> Vec<StoredBatch> {
    // A duplicate must not get the time of its retry.
    cluster.nodes.iter_mut().for_each(|broker| broker.wall.0 += 1);
    let broker = &mut cluster.nodes[node];
    broker.node.enable_trace_events();
    let ids: Vec<_> = requests.iter().map(|request| broker.send_without_flush(request.clone())).collect();
    broker.step(Event::Timer);
    for id in ids {
        let reply = cluster.await_reply(node, id);
        assert!(matches!(reply, Reply::Ok(Payload::Stored(_))), "{reply:?}");
    }
    let stored = |event| if let TraceEvent::Stored { batch, .. } = event { Some(batch) } else { None };
    cluster.nodes[node].node.take_trace_events().into_iter().filter_map(stored).collect()
}

/// The concatenated values of each batch, read from a replica whose header must match it.
fn values_at(cluster: &mut Cluster, batches: &[StoredBatch]) -> Vec<String> {
    cluster.advance(Duration::from_secs(1));
    let read = |&StoredBatch { range, base, count, time }| {
        let range = RangeId { seq: range, ..cluster.nodes[0].root_range() };
        let ctx = &cluster.nodes[0].node.ctx;
        let (segment, _) = ctx.meta.state_for(range.topic).segment_at(range, base).unwrap();
        let mut store = (ctx.replicas.store() as &dyn Any).downcast_ref::<MemoryStore>().unwrap().clone();
        let request = store::Request::Read { segment, from: base, bytes_max: 1 };
        let mut out = Vec::new();
        store.request(ctx.rt.now, store::RequestId(0), request, &mut out);
        let [store::Action::Reply(_, store::Reply::Read(found))] = &out[..] else { panic!("{out:?}") };
        let header = found[0].header;
        assert_eq!((header.base_offset, header.record_count, header.append_time), (base, count, time));
        let mut reader = types::codec::Reader::new(found[0].payload.clone());
        String::from_utf8((0..count).flat_map(|_| Record::decode(&mut reader).unwrap().value).collect())
            .unwrap()
    };
    batches.iter().map(read).collect()
}

/// A cluster whose topic has a record, so that no later batch starts at 0. Also returns its primary.
fn with_record(nodes: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::new_with(|config| config.set("replication.factor", nodes));
    for _ in 1..nodes {
        cluster.join();
    }
    cluster.wait_until("all nodes are ready and vote", |cluster| {
        cluster.nodes.iter().all(|node| node.ready)
            && [CLUSTER, FIRST_VNODE].map(|it| cluster.voters(it)) == [nodes; 2]
    });
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let primary = primary(&mut cluster, "t");
    (cluster, primary)
}

#[test]
fn local_and_forwarded_appends_return_their_batches() {
    for nodes in [1, 3] {
        let (mut cluster, _) = with_record(nodes);
        for node in 0..nodes {
            let own = node.to_string();
            let batches = append(&mut cluster, node, &[produce("t", &["a", &own]), produce("t", &[&own])]);
            assert_eq!(values_at(&mut cluster, &batches), [format!("a{own}"), own]);
        }
    }
}

#[test]
fn duplicate_returns_the_batch_of_its_original() {
    let (mut cluster, primary) = with_record(3);
    let other = (primary + 1) % 3;
    let request = [Producer::new(&mut cluster.nodes[other]).send(0, &["a", "b"])];
    let both = append(&mut cluster, primary, &[request[0].clone(), request[0].clone()]);
    assert_eq!(values_at(&mut cluster, &both), ["ab", "ab"]);
    let original = [both[0]];
    assert_eq!([both[1]], original, "while the original is in flight");
    assert_eq!(append(&mut cluster, other, &request), original, "after its commit");
    cluster.isolate(primary);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(append(&mut cluster, other, &request), original, "after a failover");
    assert_eq!(cluster.call(other, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(append(&mut cluster, other, &request), original, "after a split");
}

#[test]
fn append_that_a_split_reroutes_returns_a_batch_per_child() {
    let (mut cluster, primary) = with_record(3);
    let sender = (0..3).find(|it| *it != primary && Some(*it) != cluster.leader(FIRST_VNODE)).unwrap();
    cluster.hold(move |_, to, message| to == sender && matches!(message, peer::Message::Raft(_)));
    assert_eq!(cluster.call(primary, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert!(cluster.nodes[sender].node.ctx.meta.is_range_active(cluster.nodes[sender].root_range()));
    cluster.hold = None;
    let (low, high) = low_and_high_keys();
    let request = produce_keyed("t", &[(&low, "a"), (&high, "b"), (&low, "c")]);
    let mut batches = append(&mut cluster, sender, &[request]);
    batches.sort_by_key(|batch| batch.range);
    assert_eq!(values_at(&mut cluster, &batches), ["ac", "b"]);
    assert_eq!([batches[0].range, batches[1].range], [1, 2].map(RangeSeq));
}
