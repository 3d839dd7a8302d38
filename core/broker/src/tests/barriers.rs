//! Read barriers on a node that is the only voter of its Raft groups.

use super::*;
use crate::metadata::{CLUSTER, FIRST_VNODE};
use crate::runtime::Completion;
use crate::runtime::tags::Barrier;

/// Whether a barrier passes without any further event. It must cause no action either way.
fn passes_at_once(broker: &mut TestBroker, tag: Barrier) -> bool {
    let ctx = &mut broker.node.ctx;
    ctx.barriers.start(&mut ctx.rt, tag, [FIRST_VNODE, CLUSTER]);
    let completions = Vec::from_iter(std::iter::from_fn(|| ctx.next_completion()));
    assert!(ctx.rt.out.is_empty(), "{:?}", ctx.rt.out);
    completions.iter().any(|it| matches!(it, Completion::Barrier { confirmed: true, .. }))
}

#[test]
fn sole_voter_does_not_wait_for_its_disk() {
    let mut broker = TestBroker::with_topic();
    broker.raft.stalled = true;
    let creation = broker.send(create("u"));
    assert!(passes_at_once(&mut broker, Barrier::ReplicaLookup));
    assert!(passes_at_once(&mut broker, Barrier::OrphanGc));
    let refused = broker.send(produce("missing", &["a"]));
    assert_eq!((broker.reply(refused), broker.reply(creation)), (Some(failed(Reason::NoSuchTopic)), None));
}

#[test]
fn sole_voter_with_a_failed_log_serves_reads_but_deletes_nothing() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.raft.fail_writes = Some(ErrorKind::Full);
    assert!(matches!(broker.call(create("u")), Reply::Failed(_)) && broker.node.has_raft_log_failed());
    broker.advance(Duration::from_secs(60));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
    assert!(passes_at_once(&mut broker, Barrier::ReplicaLookup));
    assert!(!passes_at_once(&mut broker, Barrier::OrphanGc));
}
