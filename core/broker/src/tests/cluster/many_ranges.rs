//! Opening, rolling and failing over many ranges at once, on disks that need many timeouts for all of it.

use storage::disk::Step;

use super::*;
use crate::api::action::SealCause;

const RANGES: usize = 256;
/// Each segment volume makes one fsync at a time.
const FSYNC: Duration = Duration::from_millis(20);

fn wide_topic(ranges: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    (0..ranges as u64 - 1).for_each(|range| drop(cluster.call(0, split(range))));
    cluster
}

fn produce_to_all(cluster: &mut Cluster, via: usize) -> RequestId {
    let keys: Vec<_> = (0..4000).map(|key| key.to_string()).collect();
    let records: Vec<_> = keys.iter().map(|key| (key.as_str(), "v")).collect();
    cluster.nodes[via].send(produce_keyed("t", &records))
}

fn await_on_slow_disks(cluster: &mut Cluster, via: usize, request: RequestId) -> Reply {
    let mut fsyncs = [0_usize; 3];
    for _ in 0..6000 {
        for (node, done) in cluster.nodes.iter_mut().zip(&mut fsyncs) {
            let creates =
                node.log.jobs.iter().filter(|job| matches!(job.steps[..], [Step::CreateDir(_), ..]));
            assert!(creates.count() < RANGES, "the whole burst is queued at the disk");
            node.log.stalled = false;
            *done += usize::from(!node.log.jobs.is_empty());
            // Jobs share the fsyncs of the root directory.
            let is_sync = |step: &&Step| matches!(step, Step::Sync(_) | Step::SyncDir(Some(_)));
            while let Some(job) = node.log.jobs.front()
                && let Some(left) = done.checked_sub(job.steps.iter().filter(is_sync).count())
            {
                *done = left;
                let completion = node.log.run_one().unwrap();
                node.step(Event::Disk(Volume::Log, completion));
            }
            node.log.stalled = true;
        }
        cluster.advance(FSYNC);
        if let Some(reply) = cluster.nodes[via].reply(request) {
            return reply;
        }
    }
    panic!("no reply");
}

fn seals(cluster: &Cluster, wanted: SealCause) -> usize {
    let events = cluster.nodes.iter().flat_map(|node| &node.log_events);
    events.filter(|event| matches!(event, LogEvent::SegmentSealed { cause, .. } if *cause == wanted)).count()
}

#[test]
fn slow_disks_cause_no_failovers() {
    let mut cluster = wide_topic(RANGES);
    let via = cluster.leader(FIRST_VNODE).unwrap();
    let write = |cluster: &mut Cluster, what: &str| {
        let request = produce_to_all(cluster, via);
        let reply = await_on_slow_disks(cluster, via, request);
        assert_eq!((reply, seals(cluster, SealCause::Failure)), (produced(4000), 0), "{what}");
    };
    write(&mut cluster, "open");

    for TestBroker { node, .. } in &mut cluster.nodes {
        for id in node.writer.ranges().map(|(id, _)| id).collect::<Vec<_>>() {
            node.writer.roll_active_segment(&mut node.ctx, id, SealCause::Age);
        }
    }
    write(&mut cluster, "roll");
    assert_eq!(seals(&cluster, SealCause::Age), RANGES);

    let lost = cluster.nodes[(via + 1) % 3].node.gauges().open_segments;
    cluster.isolate((via + 1) % 3);
    cluster.deliver_all();
    // A forwarded request may outlast its queue timeout.
    let request = produce_to_all(&mut cluster, via);
    await_on_slow_disks(&mut cluster, via, request);
    write(&mut cluster, "failover");
    assert_eq!(seals(&cluster, SealCause::PrimaryLost), lost);
}

#[test]
fn one_hung_disk_delays_no_range() {
    let mut cluster = wide_topic(128);
    cluster.nodes[1].log.stalled = true;
    let request = produce_to_all(&mut cluster, 0);
    cluster.advance(Duration::from_millis(200));
    assert_eq!(cluster.nodes[0].reply(request), Some(produced(4000)));
}

#[test]
fn requests_do_not_queue_behind_a_hung_quorum() {
    let mut cluster = wide_topic(128);
    cluster.nodes[1..].iter_mut().for_each(|node| node.log.stalled = true);
    let request = produce_to_all(&mut cluster, 0);
    // Two creation timeouts, because forwarders retry once, and the wait for a failover.
    cluster.advance(Duration::from_secs(21));
    assert_eq!(cluster.nodes[0].reply(request), Some(failed(Reason::Unavailable)));
}
