//! Work that grows with the metadata runs off the core thread or in several steps, with the same result.

use super::*;
use crate::metadata::FIRST_VNODE;

#[test]
fn commands_applied_while_a_snapshot_is_encoded_survive_a_restart() {
    let mut broker = TestBroker::with(|config| config.snapshot_entries = 10);
    let saved = |broker: &TestBroker| broker.node.ctx.raft.group(FIRST_VNODE).unwrap().snapshot().index.0;
    broker.holds_tasks = true;
    assert_eq!(broker.call(create("t")), Reply::DONE);
    (0..30).for_each(|range| drop(broker.call(split(range))));
    assert_eq!((broker.tasks.len(), saved(&broker)), (1, 0));
    let task = broker.tasks.remove(0);
    broker.step(Event::Computed(task.run()));
    broker.run_to_idle();
    assert!((1..20).contains(&saved(&broker)));
    let before = broker.node.ctx.meta.vnode_state(FIRST_VNODE).clone();
    broker.restart();
    assert_eq!((broker.node.ctx.meta.vnode_state(FIRST_VNODE), before.leaf_count()), (&before, 31));
}

#[test]
fn long_range_is_trimmed_exactly_and_deleted_in_steps() {
    let mut broker = TestBroker::with(|config| (config.segment_bytes, config.scrub.interval) = (1, None));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    (0..2200).for_each(|_| assert_eq!(broker.call(produce("t", &["a"])), produced(1)));
    let range = broker.root_range();
    let stored = |broker: &TestBroker| broker.node.ctx.meta.state_for(range.topic).range_totals(range).1;
    let size = stored(&broker) / 2200;
    for (per_range, per_topic, kept) in [(Some(1650 * size), None, 1650), (None, Some(1100 * size), 1100)] {
        let config = &mut broker.node.ctx.rt.config;
        config.set_limit("retention.range.bytes", per_range);
        config.set_limit("retention.topic.bytes", per_topic);
        broker.advance(broker.config.retention.interval + Duration::from_secs(1));
        assert_eq!(stored(&broker), kept * size);
    }
    broker.disable_trash();
    assert_eq!(broker.call(wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert!((100..110).contains(&broker.node.gauges().store.replicas));
    broker.advance(Duration::from_millis(10));
    assert_eq!(broker.node.gauges().store.replicas, 0);
}
