//! Reports about nodes and the cluster name only the topics that their reader may describe.

use types::acl::{Operation, Resource, Rule};
use types::settings::RETENTION_MS;
use wire::request::{ConfigScope, NodeChange, SettingChanges};

use super::explain::explain_node;
use super::operator::{as_changed, change_node};
use super::repair::with_sealed_segment;
use super::rounds::with_upload;
use super::*;

const READER: Permissions = Permissions { admin: false, produce: false, consume: true };

/// The replies to a user with every right on the cluster, without and with a rule that hides the topic `t`.
fn replies(cluster: &mut Cluster, request: impl Into<Request> + Clone) -> [String; 2] {
    let user = user_with(READER);
    let rules = vec![Rule::allow(&user, Operation::All, Resource::Cluster)];
    cluster.succeed(0, wire::Request::AddRules { rules });
    let shown = cluster.call_as(0, READER, request.clone());
    let rules = vec![Rule::deny(&user, Operation::Describe, Resource::Topic(b"t"))];
    cluster.succeed(0, wire::Request::AddRules { rules: rules.clone() });
    let hidden = cluster.call_as(0, READER, request);
    cluster.succeed(0, wire::Request::RemoveRules { rules });
    [shown, hidden].map(|reply| format!("{reply:?}"))
}

#[track_caller]
fn assert_hides(cluster: &mut Cluster, request: impl Into<Request> + Clone) {
    let [shown, hidden] = replies(cluster, request);
    assert!(shown.contains("topic t "), "{shown}");
    assert!(hidden.contains("topic (hidden) ") && !hidden.contains("topic t "), "{hidden}");
}

#[test]
fn drain_does_not_name_the_hidden_topic_that_blocks_it() {
    let mut cluster = with_sealed_segment(InMemory, 3, 3);
    assert_hides(&mut cluster, change_node(1, NodeChange::Drain, true));
    as_changed(cluster.call(0, change_node(1, NodeChange::Drain, false)));
    assert_hides(&mut cluster, explain_node(1));
}

#[test]
fn tiering_does_not_name_the_hidden_topic_that_uses_the_location() {
    assert_hides(&mut with_upload(), wire::Request::Tier(wire::tier::Request::Disable));
}

#[test]
fn preview_that_concerns_a_hidden_topic_is_refused_also_in_the_trash() {
    let mut cluster = with_sealed_segment(InMemory, 3, 3);
    let assert_refused = |cluster: &mut Cluster| {
        let settings = SettingChanges(vec![(RETENTION_MS.into(), name("1"))]);
        let request = wire::Request::PreviewConfigure { scope: ConfigScope::Cluster, settings };
        assert_eq!(replies(cluster, request).map(|reply| reply.contains("PermissionDenied")), [false, true]);
    };
    assert_refused(&mut cluster);
    cluster.succeed(0, deletion::delete());
    cluster.advance(Duration::from_secs(1));
    assert_refused(&mut cluster);
}
