//! Tests the admin API for nodes and the ring.

use crate::fake::FakeBroker;
use client::{Client, Error, NodeChange, NodeId, RaftGroupStatus, Reason, VnodeId, VnodeInfo};

async fn connect(fake: &FakeBroker) -> Client {
    Client::connect(&fake.address, "user", "password").await.unwrap()
}

fn vnode(number: u32) -> VnodeInfo {
    VnodeInfo {
        vnode: VnodeId(number.into()),
        token: number,
        hash_slots: 1,
        members: vec![NodeId(1)],
        leader: None,
        topics: 0,
        group: RaftGroupStatus::default(),
    }
}

#[tokio::test]
async fn node_and_vnode_listings_follow_pagination() {
    let fake = FakeBroker::start();
    fake.with(|state| {
        (1..=1024).for_each(|number| state.cluster.add_node(number, "n", None));
        state.cluster.ring = (0..4096).map(vnode).collect();
    });
    let client = connect(&fake).await;
    let status = client.cluster().await.unwrap();
    assert_eq!((status.nodes.len(), status.more, status.vnodes), (1024, false, 4096));
    assert!(status.nodes.is_sorted_by(|a, b| a.node < b.node));
    let page = client.cluster_status(Some(NodeId(1020)), 3).await.unwrap();
    assert_eq!((page.nodes.len(), page.more), (3, true));
    let ring = client.ring().await.unwrap();
    assert_eq!((ring.vnodes.len(), ring.more), (4096, false));
    assert!(ring.vnodes.is_sorted_by(|a, b| a.token < b.token));
}

#[tokio::test]
async fn ring_listing_restarts_when_the_version_changes() {
    let fake = FakeBroker::start();
    fake.with(|state| {
        state.cluster.add_node(1, "n1", None);
        state.cluster.ring = (0..2500).map(vnode).collect();
        state.cluster.unstable_pages = 3;
    });
    let ring = connect(&fake).await.ring().await.unwrap();
    assert_eq!((ring.vnodes.len(), ring.version), (2500, 3));
    assert!(ring.vnodes.is_sorted_by(|a, b| a.token < b.token), "no vnode twice");
}

#[tokio::test]
async fn node_changes_report_refusal_reasons() {
    let fake = FakeBroker::start();
    fake.with(|state| {
        state.cluster.add_node(1, "n1", None);
        state.cluster.ring = vec![vnode(0)];
    });
    let client = connect(&fake).await;
    let dry_run = client.change_node(NodeId(1), NodeChange::Remove, true).await.unwrap();
    assert_eq!((dry_run.refusal.as_deref(), dry_run.vnode_count), (Some(&b"node_not_drained"[..]), 3));
    let refused = client.change_node(NodeId(1), NodeChange::Remove, false).await;
    assert!(matches!(refused, Err(Error::Refused(Reason::NodeNotDrained))));
    let refused = client.change_node(NodeId(2), NodeChange::Drain, false).await;
    assert!(matches!(refused, Err(Error::Refused(Reason::NoSuchNode))));
    let plan = client.reshard(4, true).await.unwrap();
    assert_eq!((plan.from, plan.to, plan.step_count), (1, 4, 3));
}
