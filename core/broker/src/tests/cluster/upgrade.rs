//! Rolling upgrades from this build to the canary, and back.

use wire::response::{UpgradeBlocker, UpgradeStatus};

use super::*;
use crate::{Build, MachineVersion, StopReason};

const OLD: MachineVersion = Build::CURRENT.version();
pub(super) const FINALIZE: Request = Request::Wire(wire::Request::FinalizeUpgrade);

const NEW: MachineVersion = Build::CANARY.version();
/// Stands in for the release after the canary, which no longer serves this build's machine version.
const LATER: Build = {
    let mut build = Build::CANARY;
    build.release = "later";
    build.version_min = NEW;
    build
};
const NOT_FINALIZED: Option<StopReason> = Some(StopReason::NotFinalized { version: OLD.0, needed: NEW.0 });

fn set_build(config: &mut Config, build: Build, pin: Option<MachineVersion>) {
    (config.build, config.machine_version_pin) = (build, pin);
}

fn restart_as(cluster: &mut Cluster, node: usize, build: Build, pin: Option<MachineVersion>) {
    set_build(&mut cluster.nodes[node].config, build, pin);
    cluster.nodes[node].stop = None;
    cluster.restart(node);
}

pub(super) fn install(cluster: &mut Cluster, node: usize, build: Build, pin: Option<MachineVersion>) {
    restart_as(cluster, node, build, pin);
    cluster.advance(Duration::from_secs(10));
}

/// A cluster of the canary at this build's machine version and format, with a record in topic `t`.
fn unfinalized(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new_with(|config| set_build(config, Build::CANARY, Some(OLD)));
    for node in 0..nodes {
        if node > 0 {
            cluster.join();
        }
        install(&mut cluster, node, Build::CANARY, None);
    }
    cluster.wait_until("all nodes vote", |cluster| cluster.voters(CLUSTER) == nodes);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert!(all_run(&cluster, OLD));
    cluster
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
fn unfinalized_cluster_is_refused_unchanged_until_the_previous_release_finalizes_it() {
    for nodes in [1, 3] {
        let mut cluster = unfinalized(nodes);
        let hashes = |cluster: &Cluster| {
            let meta = &cluster.nodes[0].node.ctx.meta;
            // The lease is renewed all the time, so the cluster state cannot be compared as a whole.
            let registered: Vec<_> = meta.cluster().nodes().map(|(_, node)| node.clone()).collect();
            (registered, meta.vnode_state(FIRST_VNODE).state_hash())
        };
        cluster.advance(Duration::from_secs(1));
        let before = hashes(&cluster);
        (0..nodes).for_each(|node| restart_as(&mut cluster, node, LATER, None));
        cluster.advance(Duration::from_secs(20));
        assert!(cluster.nodes.iter().all(|node| !node.ready && node.stop == NOT_FINALIZED));
        assert_eq!(hashes(&cluster), before);

        (0..nodes).for_each(|node| install(&mut cluster, node, Build::CANARY, None));
        assert_eq!(cluster.call(0, FINALIZE), Reply::DONE);
        (0..nodes).for_each(|node| install(&mut cluster, node, LATER, None));
        assert!(all_run(&cluster, Build::CANARY.version()) && cluster.nodes.iter().all(|node| node.ready));
        assert_eq!(cluster.read_all(0, "t"), ["a"]);
        assert_eq!(status(&mut cluster, None).flags[0].name, "canary");
    }
}

#[test]
fn node_that_is_upgraded_or_added_too_early_does_not_block_finalizing() {
    let mut cluster = unfinalized(3);
    let added = cluster.join_with(|config| config.build = LATER);
    install(&mut cluster, 2, LATER, None);
    for node in [2, added] {
        assert!(!cluster.nodes[node].ready && cluster.nodes[node].stop == NOT_FINALIZED);
        cluster.isolate(node);
    }
    let releases: Vec<_> = status(&mut cluster, None).nodes.into_iter().map(|node| node.release).collect();
    assert_eq!(releases, [Build::CANARY.release; 3]);
    install(&mut cluster, 2, Build::CANARY, None);
    assert_eq!(cluster.call(0, FINALIZE), Reply::DONE);
    install(&mut cluster, added, LATER, None);
    assert_eq!(cluster.read_all(added, "t"), ["a"]);
}

#[test]
fn node_that_missed_the_finalization_waits_and_catches_up() {
    let mut cluster = unfinalized(3);
    let behind = (cluster.leader(CLUSTER).unwrap() + 1) % 3;
    cluster.hold(move |_, to, message| to == behind && !matches!(message, peer::Message::Heartbeat(_)));
    assert_eq!(cluster.call(cluster.leader(CLUSTER).unwrap(), FINALIZE), Reply::DONE);
    install(&mut cluster, behind, LATER, None);
    let node = &cluster.nodes[behind];
    assert!(node.node.ctx.meta.cluster().version() == OLD && node.stop.is_none());
    (cluster.hold, cluster.held) = (None, Vec::new());
    cluster.isolate(behind);
    cluster.reconnect(behind);
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[behind].ready);
    assert_eq!(cluster.read_all(behind, "t"), ["a"]);
}

#[test]
fn first_start_of_either_release_can_be_interrupted_anywhere() {
    for first in [Build::CURRENT, Build::CANARY] {
        for jobs in 0.. {
            let mut cluster = Cluster::new_with(|config| set_build(config, first, None));
            let node = &mut cluster.nodes[0];
            node.raft = Disk::default();
            node.restart_and_run_jobs(0);
            // The control loop runs on a timer.
            let mut left = jobs;
            for _ in 0..200 {
                left = node.run_jobs(left);
                node.now = node.now.plus(Duration::from_millis(10));
                node.step(Event::Timer);
            }
            install(&mut cluster, 0, Build::CANARY, None);
            let node = &cluster.nodes[0];
            assert!(node.ready && node.node.vnode_count() == Some(1), "after {jobs} jobs: {:?}", node.stop);
            let state = node.node.ctx.meta.cluster();
            assert!(
                state.version() >= first.version() && all_run(&cluster, state.version()),
                "after {jobs} jobs"
            );
            assert_eq!(state.is_enabled("canary"), state.version() == NEW, "after {jobs} jobs");
            if left > 0 {
                assert!(jobs > 10, "the first start took only {jobs} disk jobs");
                break;
            }
        }
    }
}

#[test]
fn cluster_upgrades_rolls_back_and_upgrades_again() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let builds = [Build::CANARY, Build::CURRENT, Build::CANARY];
    for build in builds {
        (0..3).for_each(|node| install(&mut cluster, node, build, None));
        assert_eq!(cluster.call(0, produce("t", &[build.release])), produced(1));
        let status = status(&mut cluster, None);
        assert!(status.nodes.iter().all(|node| node.release == build.release));
        assert_eq!(status.floor, "0.7.0");
    }
    assert_eq!(cluster.call(0, FINALIZE), Reply::DONE);
    cluster.wait_until("all groups follow", |cluster| all_run(cluster, Build::CANARY.version()));
    assert_eq!(cluster.read_all(1, "t"), builds.map(|build| build.release));
}

#[test]
fn new_cluster_starts_at_the_builds_version_or_its_pin() {
    let new = Build::CANARY.version().0;
    let min = Build::CANARY.version_min.0;
    for (pin, expected) in [(None, new), (Some(OLD.0), OLD.0), (Some(1), min), (Some(99), new)] {
        let mut cluster = Cluster::new_with(|config| {
            set_build(config, Build::CANARY, pin.map(MachineVersion));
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
fn joining_node_takes_the_format_of_the_enabled_flags() {
    let mut cluster = Cluster::with_nodes(1);
    install(&mut cluster, 0, Build::CANARY, None);
    for (expected, floor) in [(Build::CURRENT, "0.7.0"), (Build::CANARY, Build::CANARY.release)] {
        let node = cluster.join_with(|config| config.build = Build::CANARY);
        cluster.advance(Duration::from_secs(10));
        let status = status(&mut cluster, None);
        assert_eq!((status.nodes[node].format, status.floor), (expected.format(), floor.into()));
        assert!(matches!(cluster.call(0, enable("canary")), Reply::Ok(Payload::FlagEnabled(_))));
    }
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

#[test]
fn new_cluster_has_its_version_and_format_before_it_serves() {
    for vnodes in [1, 3] {
        let mut cluster = Cluster::new_with(|config| {
            config.build = Build::CANARY;
            config.bootstrap = BootstrapMode::Create { vnodes };
        });
        let node = &mut cluster.nodes[0];
        node.raft = Disk::default();
        node.config.format = Build::FORMAT_MIN;
        node.restart_and_run_jobs(0);
        let deadline = node.now.plus(Duration::from_secs(30));
        while !node.ready {
            assert!(node.now < deadline);
            if node.run_jobs(1) > 0 {
                node.now = node.now.plus(Duration::from_millis(10));
                node.step(Event::Timer);
            }
        }
        assert_eq!(node.config.format, Build::CANARY.format());
        assert!(all_run(&cluster, NEW), "{vnodes} vnode(s)");
    }
}

#[test]
fn new_vnode_has_the_version_before_it_owns_topics() {
    let mut cluster = Cluster::new_with(|config| config.build = Build::CANARY);
    let node = &mut cluster.nodes[0];
    node.node.control.set_target_vnode_count(&mut node.node.ctx, 2).unwrap();
    for _ in 0..3000 {
        if node.run_jobs(1) > 0 {
            node.now = node.now.plus(Duration::from_millis(10));
            node.step(Event::Timer);
        }
        let mut vnodes = node.node.ctx.meta.vnodes();
        assert!(vnodes.all(|it| it.ownership() == metadata::vnode::Ownership::All || it.version() == NEW));
    }
    assert_eq!(node.node.vnode_count(), Some(2));
}
