//! The table of ACL rules, and its index against a linear scan.

use proptest::prelude::*;
use proptest::sample::select;
use types::acl::{Effect, Filter, Operations, PatternType};
use types::collections::SortedSet;

use super::*;

fn any_rule() -> impl Strategy<Value = Rule> {
    let principal = select(vec!["User:a", "User:b", "User:*", "Group:a"]);
    let host = select(vec!["*", "10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "name"]);
    let operation =
        select(vec![Operation::All, Operation::Read, Operation::Describe, Operation::AlterConfigs]);
    (
        principal,
        host,
        operation,
        "[ab*]{1,3}",
        select(PatternType::ALL.to_vec()),
        select(Effect::ALL.to_vec()),
    )
        .prop_map(|(principal, host, operation, name, pattern, effect)| Rule {
            principal: principal.into(),
            host: host.into(),
            pattern,
            effect,
            ..Rule::allow("", operation, Resource::Group(name.as_bytes()))
        })
}

proptest! {
    #[test]
    fn index_agrees_with_a_scan(rules in prop::collection::vec(any_rule(), 5..30)) {
        let mut cluster = Cluster::default();
        let removed = rules[..5].to_vec();
        let kept = SortedSet::from_iter(rules.iter().filter(|rule| !removed.contains(rule)).cloned());
        assert_eq!(run(&mut cluster, &Command::AddRules(rules)), Reply::Granted);
        assert_eq!(run(&mut cluster, &Command::RemoveRules(removed)), Reply::Revoked);
        assert_eq!(cluster.rules().all(), &kept);
        assert_eq!(Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(&cluster));
        let own = kept.iter().filter(|rule| rule.user() == Some("a"));
        assert!(cluster.rules().candidates(&Filter::of_user("a"), None).eq(own));
        for name in ["", "a", "*", "ab", "a*b", "bab", "abba", "c"] {
            let found = cluster.rules().matches("a", "10.0.0.1".parse().ok(), Resource::Group(name.as_bytes()));
            for (effect, operations) in [(Effect::Allow, found.allowed), (Effect::Deny, found.denied)] {
                let mut expected = Operations::NONE;
                for rule in kept.iter().filter(|rule| rule.effect == effect && rule.covers(name)) {
                    if matches!(rule.user(), Some("a" | "*")) && rule.host.ends_with(['*', '1']) {
                        expected.insert(rule.operations());
                    }
                }
                assert_eq!(operations, expected, "{effect} {name}");
            }
        }
    }
}

#[test]
fn revoking_a_grant_leaves_the_rules_that_it_shares_with_others() {
    let mut cluster = Cluster::default();
    for kind in [GrantKind::Produce, GrantKind::Consume, GrantKind::Create] {
        run(&mut cluster, &grant("ann", kind, "t"));
    }
    run(&mut cluster, &revoke("ann", GrantKind::Produce, "t"));
    assert_eq!(grants(&cluster, "ann"), [(GrantKind::Consume, "t".into()), (GrantKind::Create, "t".into())]);
    let part = GrantKind::Consume.rules("ann", "t").unwrap().split_off(1);
    run(&mut cluster, &Command::RemoveRules(part));
    assert_eq!(
        grants(&cluster, "ann"),
        [(GrantKind::Create, "t".into())],
        "a part is not listed as the grant"
    );
}

#[test]
fn deny_rule_outlasts_its_user_and_stops_a_client_of_unknown_address() {
    let mut cluster = Cluster::default();
    let deny = Rule { host: "10.0.0.1".into(), ..Rule::deny("ann", Operation::Alter, Resource::Cluster) };
    let allow = Rule { effect: Effect::Allow, ..deny.clone() };
    run(&mut cluster, &Command::AddRules(vec![deny.clone(), allow]));
    let found = cluster.rules().matches("ann", None, Resource::Cluster);
    assert_eq!([found.allowed, found.denied], [Operations::NONE, Operations::of(&[Operation::Alter])]);
    run(&mut cluster, &delete("ann"));
    assert_eq!(cluster.rules().all(), &SortedSet::from([deny]));
}

#[test]
fn rules_are_added_together_or_not_at_all() {
    const NAME_BYTES: usize = 32_000;
    let mut cluster = Cluster::default();
    let name = vec![b'x'; NAME_BYTES];
    let long = |user: usize| Rule::allow(&user.to_string(), Operation::Read, Resource::Topic(&name));
    let nameless = Rule::deny("ann", Operation::Read, Resource::Topic(b""));
    assert_refused(&mut cluster, &Command::AddRules(vec![long(0), nameless]), Refusal::InvalidPattern);
    let too_many = (0..=limits::ACL_BYTES_MAX / NAME_BYTES).map(long).collect();
    assert_refused(&mut cluster, &Command::AddRules(too_many), Refusal::TooManyGrants);
}
