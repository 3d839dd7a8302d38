//! Readahead across ranges whose primaries are other nodes.

use peer::Message;
use peer::message::replica;

use super::members::fetch_page;
use super::regressions::SECOND;
use super::*;

#[test]
fn read_that_passes_the_cached_watermark_is_used_up_to_it() {
    let mut cluster = Cluster::with_nodes(3);
    for broker in &mut cluster.nodes {
        broker.node.ctx.rt.config.set("replication.factor", 1);
    }
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for range in 0..15 {
        assert!(matches!(cluster.call(0, split(range)), Reply::Ok(_)));
    }
    cluster.advance(15 * SECOND);
    let keys: Vec<String> = (0..300).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "v")).collect();
    assert_eq!(cluster.call(0, produce_keyed("t", &records)), produced(300));
    // This fetch caches the watermarks. It does not wait, so no poll updates them.
    let request = Fetch { max: 1000, ..fetch("t") };
    assert_eq!(fetch_page(&mut cluster, 0, &request).values.len(), 300);
    assert_eq!(cluster.call(0, produce_keyed("t", &records)), produced(300));

    cluster.hold(|_, _, message| matches!(message, Message::Watermark(_)));
    cluster.rpc_log.clear();
    let count = fetch_page(&mut cluster, 0, &Fetch { wait_ms: 1000, ..request }).values.len();
    assert!((300..600).contains(&count), "{count} records");
    let is_read = |message: &&Message| match message {
        Message::Replica(sent) => matches!(sent.request, replica::Request::Read { .. }),
        _ => false,
    };
    let remote = cluster.segments(0, "t").iter().filter(|(_, row)| !row.replicas.contains(&id(0))).count();
    assert!(remote > 4, "{remote} ranges");
    assert_eq!(cluster.rpc_log.iter().filter(is_read).count(), remote);
}
