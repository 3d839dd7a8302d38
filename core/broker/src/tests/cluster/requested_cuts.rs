//! The cuts that `backup create` asks for, in a cluster without a location.

use archive::common_cut::Topics;
use archive::requested_cut::{self, VnodeCut};
use types::{Codec as _, Offset};
use wire::backup::{CUT_LEASE, Cut, CutId, Request as Step, Response};

use super::census::{TOPICS, cluster_with_outsider};
use super::*;

fn step(cluster: &mut Cluster, node: usize, step: Step) -> Result<Response, Reason> {
    match cluster.call(node, wire::Request::Backup(step)) {
        Reply::Ok(Payload::Backup(response)) => Ok(response),
        Reply::Failed(reason) => Err(reason),
        reply => panic!("{reply:?}"),
    }
}

fn make_cut(cluster: &mut Cluster, node: usize) -> (CutId, Cut) {
    let Ok(Response::CutBegun(id)) = step(cluster, node, Step::BeginCut) else { panic!("no cut has begun") };
    loop {
        match step(cluster, node, Step::PollCut { cut: id }) {
            Ok(Response::Cut(Some(cut))) => return (id, cut),
            Ok(Response::Cut(None)) => cluster.advance(Duration::from_millis(100)),
            other => panic!("{other:?}"),
        }
    }
}

/// Uses pages that are smaller than a topic.
fn read_cut(cluster: &mut Cluster, node: usize, id: CutId, cut: &Cut) -> Topics {
    let mut vnodes = Vec::new();
    for &vnode in &cut.vnodes {
        let mut encoded = Vec::new();
        loop {
            let read = Step::ReadCut { cut: id, vnode, position: encoded.len() as u64, len: 100 };
            let Ok(Response::CutPage(page)) = step(cluster, node, read) else { panic!("no page") };
            assert!(page.bytes.len() <= 100);
            encoded.extend_from_slice(&page.bytes);
            if page.is_last {
                break;
            }
        }
        vnodes.push(VnodeCut::from_bytes(encoded.into()).unwrap());
    }
    requested_cut::merge(vnodes, cut.is_atomic)
}

fn keeps_no_cut(cluster: &Cluster) -> bool {
    cluster.nodes.iter().all(|node| node.node.requested_cuts() == 0)
}

#[test]
fn a_slow_client_reads_every_topic_as_it_was_at_the_cut() {
    let (mut cluster, outsider) = cluster_with_outsider(4);
    assert_eq!(cluster.call(0, produce("t", &["a", "b"])), produced(2));
    let (id, cut) = make_cut(&mut cluster, outsider);
    assert!(cut.is_atomic && cut.missing.is_empty(), "{cut:?}");
    assert_eq!(cluster.call(0, produce("t", &["c"])), produced(1));
    for _ in 0..3 {
        cluster.advance(CUT_LEASE / 2);
        step(&mut cluster, outsider, Step::PollCut { cut: id }).unwrap();
    }
    let topics = read_cut(&mut cluster, outsider, id, &cut);
    assert_eq!(topics.len(), TOPICS.len());
    let written = topics.values().find(|topic| topic.export.topic().1.name.as_str() == "t").unwrap();
    assert_eq!(Vec::from_iter(written.contents.values().map(|content| content.end)), [Offset(2)]);

    assert_eq!(cluster.call(outsider, wire::Request::Backup(Step::EndCut { cut: id })), Reply::DONE);
    cluster.advance(CUT_LEASE / 10);
    assert!(keeps_no_cut(&cluster));
}

#[test]
fn cuts_are_bounded_and_outlive_neither_their_client_nor_their_coordinator() {
    let mut cluster = Cluster::with_nodes(3);
    let cuts = Vec::from_iter((0..4).map(|_| make_cut(&mut cluster, 0).0));
    assert_eq!(step(&mut cluster, 0, Step::BeginCut), Err(Reason::Overloaded));
    let follower = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    cluster.advance(CUT_LEASE + CUT_LEASE / 10);
    assert!(keeps_no_cut(&cluster));
    assert_eq!(step(&mut cluster, 0, Step::PollCut { cut: cuts[0] }), Err(Reason::Unavailable));

    make_cut(&mut cluster, follower);
    cluster.restart(follower);
    assert!(!keeps_no_cut(&cluster));
    cluster.advance(CUT_LEASE + CUT_LEASE / 10);
    assert!(keeps_no_cut(&cluster));
}

#[test]
fn a_cut_needs_every_node_upgraded_but_no_finalized_upgrade() {
    let old = metadata::machine::Version::SHARE_GROUPS;
    let mut cluster = Cluster::new_with(|config| config.machine_version_pin = Some(old));
    make_cut(&mut cluster, 0);
    // The lower of its two versions is the one that the others read.
    cluster.join_with(|config| _ = config.identity.flags.insert("build.version.5".into()));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(step(&mut cluster, 0, Step::BeginCut), Err(Reason::Unsupported));
}
