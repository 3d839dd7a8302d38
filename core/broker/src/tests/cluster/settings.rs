//! The cluster's settings: agreement on the environment, and live values.

use types::settings::RETENTION_MS;
use wire::request::ConfigScope;

use super::upgrade::install;
use super::*;
use crate::Build;
use crate::tests::settings::{of_topic, set, unset, value_in};

fn restart_with(cluster: &mut Cluster, node: usize, configure: impl FnOnce(&mut Config)) {
    configure(&mut cluster.nodes[node].config);
    install(cluster, node, Build::CURRENT, None);
}

fn age_limits(cluster: &Cluster) -> Vec<Option<u64>> {
    cluster.nodes.iter().map(|node| node.node.ctx.rt.config.settings().age_ms_max).collect()
}

#[test]
fn retention_changes_only_when_every_node_has_the_new_value() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(cluster.call(0, wire::Request::SealTopic { topic: name("t") }), Reply::DONE);
    let expire = |config: &mut Config| {
        config.set("retention.ms", 0);
        config.set("retention.range.bytes", 0);
        config.retention.interval = Duration::from_secs(1);
    };
    (0..2).for_each(|node| restart_with(&mut cluster, node, expire));
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(20));
    assert_eq!(cluster.read_all(0, "t"), ["a"]);
    assert_eq!(age_limits(&cluster), [None; 3]);
    let has_warned =
        |node: &TestBroker| node.log_events.iter().any(|it| matches!(it, LogEvent::SettingOverridden(_)));
    assert!(cluster.nodes.iter().map(has_warned).eq([true, true, false]));

    restart_with(&mut cluster, 2, expire);
    assert!(cluster.nodes.iter().all(|node| node.node.overridden_settings().is_empty()));
    cluster.wait_until("the segment expires", |cluster| cluster.segments(0, "t").is_empty());
}

#[test]
fn retention_default_changes_without_a_restart_while_a_node_is_down() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(cluster.call(0, wire::Request::SealTopic { topic: name("t") }), Reply::DONE);
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(70));
    assert_eq!(cluster.read_all(0, "t"), ["a"]);
    assert_eq!(cluster.call(1, set(ConfigScope::Cluster, RETENTION_MS, "1")), Reply::DONE);
    cluster.advance(Duration::from_secs(70));
    assert!(cluster.segments(0, "t").is_empty());

    cluster.reconnect(2);
    cluster.advance(Duration::from_secs(5));
    for node in 0..3 {
        for scope in [ConfigScope::Cluster, of_topic("t")] {
            let reply = cluster.call(node, wire::Request::DescribeConfig { scope });
            assert_eq!(value_in(reply, RETENTION_MS), "1 cluster");
        }
    }
}

#[test]
fn live_value_overrides_a_rolled_environment_until_it_is_unset() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, RETENTION_MS, "-1")), Reply::DONE);
    for node in 0..3 {
        restart_with(&mut cluster, node, |config| config.set("retention.ms", 5));
        assert_eq!(age_limits(&cluster), [None; 3]);
        let says_so = |event: &LogEvent| matches!(event, LogEvent::SettingOverridden(setting) if setting.is_live && setting.configured == "5");
        assert!(cluster.nodes[node].log_events.iter().any(says_so));
    }
    assert_eq!(cluster.call(0, unset(ConfigScope::Cluster, RETENTION_MS)), Reply::DONE);
    cluster.wait_until("the environment applies", |cluster| age_limits(cluster) == [Some(5); 3]);
    assert!(cluster.nodes.iter().all(|node| node.node.overridden_settings().is_empty()));
}

#[test]
fn agreement_on_another_limit_voids_pending_expiries() {
    let mut cluster = Cluster::with_nodes(3);
    let epoch = |cluster: &Cluster| cluster.nodes[0].node.ctx.meta.vnodes().next().unwrap().policy_epoch();
    for node in 0..3 {
        assert_eq!(epoch(&cluster), 0);
        restart_with(&mut cluster, node, |config| config.set("retention.ms", 5));
    }
    cluster.wait_until("the vnode has heard of it", |cluster| epoch(cluster) > 0);
}

#[test]
fn joining_node_enforces_strict_acls_from_its_first_request() {
    let mut cluster = Cluster::new_with(|config| config.set("acl.strict", true));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let node = cluster.join();
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
    let producer = Permissions { produce: true, ..Permissions::default() };
    let request = cluster.nodes[node].send_as(producer, produce("t", &["a"]));
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.nodes[node].reply(request), Some(failed(Reason::PermissionDenied)));
}

#[test]
fn single_node_never_uses_its_previous_value() {
    let mut broker = TestBroker::new();
    broker.config.set("acl.strict", true);
    broker.restart_and_run_jobs(0);
    while broker.run_jobs(1) == 0 {
        assert!(broker.node.ctx.rt.config.settings().acl_strict);
    }
    assert!(broker.ready);
}
