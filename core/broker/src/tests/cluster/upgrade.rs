//! Rolling upgrades from this build to the canary, and back.

use wire::response::{UpgradeBlocker, UpgradeStatus};

use super::*;
use crate::{Build, MachineVersion};

const OLD: MachineVersion = Build::CURRENT.version();
const FINALIZE: Request = Request::Wire(wire::Request::FinalizeUpgrade);

fn install(cluster: &mut Cluster, node: usize, build: Build, pin: Option<MachineVersion>) {
    let config = &mut cluster.nodes[node].config;
    (config.build, config.machine_version_pin) = (build, pin);
    config.identity.flags = build.flags().map(|(flag, _)| flag.into()).collect();
    cluster.restart(node);
    cluster.advance(Duration::from_secs(10));
}

fn status(cluster: &mut Cluster, stop: Option<NodeId>) -> UpgradeStatus {
    match cluster.call(0, wire::Request::UpgradeStatus { stop }) {
        Reply::Ok(Payload::UpgradeStatus(status)) => *status,
        other => panic!("{other:?}"),
    }
}

fn enable(flag: &'static str) -> Request {
    Request::Wire(wire::Request::EnableFlag { flag: name(flag), dry_run: false })
}

fn all_run(cluster: &Cluster, version: MachineVersion) -> bool {
    let mut states = cluster.nodes.iter().map(|node| &node.node.ctx.meta);
    states.all(|meta| {
        meta.cluster().version() == version && meta.vnodes().all(|vnode| vnode.version() == version)
    })
}

#[test]
fn new_cluster_starts_at_the_builds_version_or_its_pin() {
    for (pin, expected) in [(None, OLD.0), (Some(1), 1), (Some(99), OLD.0)] {
        let mut cluster = Cluster::new_with(|config| {
            config.machine_version_pin = pin.map(MachineVersion);
            config.bootstrap = BootstrapMode::Create { vnodes: 3 };
        });
        assert_eq!(status(&mut cluster, None).machine_version, expected);
        install(&mut cluster, 0, Build::CANARY, None);
        assert!(all_run(&cluster, MachineVersion(expected)), "a restart finalizes nothing");
    }
}

#[test]
fn finalizing_needs_every_node_upgraded_unpinned_and_alive() {
    let mut cluster = Cluster::with_nodes(3);
    let assert_blocked = |cluster: &mut Cluster, expected| {
        assert!(status(cluster, None).blockers().map(|(_, blocker)| blocker).eq([expected]));
        for node in 0..2 {
            assert_eq!(cluster.call(node, FINALIZE), failed(Reason::UpgradePending));
            assert_eq!(cluster.call(node, enable("canary-command")), failed(Reason::UpgradePending));
        }
        assert!(all_run(cluster, OLD));
    };
    (0..3).for_each(|node| install(&mut cluster, node, Build::CANARY, None));
    install(&mut cluster, 2, Build::CURRENT, None);
    assert_blocked(&mut cluster, UpgradeBlocker::OldBuild);
    install(&mut cluster, 2, Build::CANARY, Some(OLD));
    assert_blocked(&mut cluster, UpgradeBlocker::Pinned(OLD.0));
    install(&mut cluster, 2, Build::CANARY, None);
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(10));
    assert_blocked(&mut cluster, UpgradeBlocker::Down);
    cluster.reconnect(2);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.call(1, FINALIZE), Reply::DONE);
    cluster.wait_until("all groups follow", |cluster| all_run(cluster, Build::CANARY.version()));
    assert!(matches!(cluster.call(2, enable("canary-command")), Reply::Ok(Payload::FlagEnabled(_))));
    assert_eq!(status(&mut cluster, None).floor, Build::CANARY.release);
}

#[test]
fn node_left_behind_withdraws_until_it_is_upgraded() {
    // With more topics, the node finds the version in a snapshot instead of its log.
    for topics in [0, 30] {
        let mut cluster = Cluster::with_nodes(3);
        (0..3).for_each(|node| install(&mut cluster, node, Build::CANARY, None));
        assert_eq!(cluster.call(0, FINALIZE), Reply::DONE);
        for topic in 0..topics {
            assert_eq!(cluster.call(0, create(format!("t{topic}").leak())), Reply::DONE);
        }
        install(&mut cluster, 2, Build::CURRENT, None);
        let behind = &cluster.nodes[2];
        assert!(behind.suspended && behind.stop.is_none() && behind.node.gauges().cluster.left_behind);
        assert!(!status(&mut cluster, None).nodes[2].alive);
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
        install(&mut cluster, 2, Build::CANARY, None);
        assert!(cluster.nodes[2].ready);
        assert_eq!(cluster.nodes[2].node.gauges().topics, topics + 1);
    }
}

#[test]
fn flag_raises_the_format_and_the_floor() {
    let mut cluster = Cluster::with_nodes(3);
    (0..3).for_each(|node| install(&mut cluster, node, Build::CANARY, None));
    assert_eq!(cluster.call(0, enable("build.format.2")), failed(Reason::InvalidFlag));
    let before = status(&mut cluster, None);
    assert_ne!(before.floor, before.flags[0].floor);
    assert!(matches!(cluster.call(0, enable("canary")), Reply::Ok(Payload::FlagEnabled(_))));
    cluster.advance(Duration::from_secs(2));
    assert!(cluster.nodes.iter().all(|node| node.config.format == Build::CANARY.format()));
    let after = status(&mut cluster, None);
    assert!(after.nodes.iter().all(|node| node.format == Build::CANARY.format()));
    assert_eq!((&after.floor, after.machine_version), (&before.flags[0].floor, OLD.0));
}

#[test]
fn second_stopped_replica_puts_a_segment_at_risk() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(status(&mut cluster, Some(id(1))).segments_at_risk, 0);
    cluster.isolate(2);
    cluster.deliver_all();
    assert_eq!([1, 2].map(|node| status(&mut cluster, Some(id(node))).segments_at_risk), [1, 0]);
}
