//! Unit tests for the user, ACL and policy commands, and helpers shared by the submodules.

#![allow(clippy::unwrap_used)]

mod administrators;
mod brokers;
mod control;
mod control_model;
mod credentials;
mod golden;
mod lockouts;
mod model;
mod rules;
mod settings;

use std::num::NonZeroU32;

use bytes::Bytes;
use types::acl::{GrantKind, Operation, Resource, Rule};
use types::settings::{
    OFF, READ_RETENTION_MS, RETENTION_MS, RETENTION_RANGE_BYTES, SPREAD_BY, UNREAD_RETENTION_MS,
};
use types::{RaftIndex, WallTime, limits};

use super::*;

const PRODUCER: Permissions = Permissions { admin: false, produce: true, consume: false };

fn run(cluster: &mut Cluster, command: &Command) -> Reply {
    cluster.apply(cluster.applied().next(), &command.encode())
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn hash(text: &str) -> PasswordHash {
    PasswordHash::new(format!("$fake${text}").as_bytes()).unwrap()
}

fn create(user: &str, at: u64) -> Command {
    let user = bytes(user);
    let hash = hash("first");
    let at = WallTime(at);
    Command::CreateUser(CreateUser { user, hash, permissions: PRODUCER, role: None, at })
}

fn delete(user: &str) -> Command {
    Command::DeleteUser { user: bytes(user) }
}

fn change_password(user: &str, to: &str, at: u64) -> Command {
    Command::ChangePassword { user: bytes(user), hash: hash(to), at: WallTime(at) }
}

fn acl(user: &str, operation: GrantKind, pattern: &str) -> Grant {
    Grant { user: bytes(user), operation, pattern: bytes(pattern) }
}

fn grant(user: &str, operation: GrantKind, pattern: &str) -> Command {
    Command::Grant(acl(user, operation, pattern))
}

fn revoke(user: &str, operation: GrantKind, pattern: &str) -> Command {
    Command::Revoke(acl(user, operation, pattern))
}

const RULES: LockoutRules = LockoutRules {
    attempts_max: NonZeroU32::new(5).unwrap(),
    duration_ms: 300_000,
    progressive: true,
    retention_ms: 3_600_000,
};

fn failure(user: &str, address: &str, at: u64) -> Command {
    let attempt = Attempt { user: bytes(user), address: bytes(address), at: WallTime(at) };
    Command::RecordFailure { attempt, rules: RULES }
}

fn is_granted(cluster: &Cluster, user: &str, operation: GrantKind, topic: &str) -> bool {
    cluster
        .rules()
        .matches(user, None, operation.resource(topic.as_bytes()))
        .allowed
        .contains(operation.operations()[0])
}

fn grants(cluster: &Cluster, user: &str) -> Vec<(GrantKind, String)> {
    cluster.rules().grants_of(user).into_iter().collect()
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, command: &Command, refusal: Refusal) {
    let mut before = cluster.clone();
    assert_eq!(run(cluster, command), Reply::Refused(refusal));
    before.applied = cluster.applied;
    assert_eq!(*cluster, before, "a refusal must not change the state");
}

#[test]
fn create_user_stores_its_fields() {
    let mut cluster = Cluster::default();
    assert_eq!(run(&mut cluster, &create("ann", 7)), Reply::UserCreated { revision: UserRevision(0) });
    let user = cluster.user("ann").unwrap();
    assert_eq!((user.permissions, user.role), (PRODUCER, None));
    assert_eq!((user.created_at, user.updated_at), (WallTime(7), WallTime(7)));
    assert_eq!(user.hash.as_str(), "$fake$first");
    assert_refused(&mut cluster, &create("ann", 8), Refusal::UserExists);
    assert!(cluster.user("Ann").is_none(), "names are compared byte for byte");
}

#[test]
fn names_follow_the_allow_list() {
    let mut cluster = Cluster::default();
    for good in ["a", "ann@example.com", "spiffe://example/app+1-2_3", "CN=a b,O=\u{e9}", &"x".repeat(512)] {
        assert!(matches!(run(&mut cluster, &create(good, 1)), Reply::UserCreated { .. }), "{good}");
    }
    for bad in ["", "a\n", "*", &"x".repeat(513)] {
        assert_refused(&mut cluster, &create(bad, 1), Refusal::InvalidUserName);
        assert_refused(&mut cluster, &grant(bad, GrantKind::Produce, "t"), Refusal::InvalidUserName);
        assert_refused(&mut cluster, &failure(bad, "::1", 1), Refusal::InvalidUserName);
        assert_refused(&mut cluster, &change_password(bad, "x", 1), Refusal::NoSuchUser);
    }
}

#[test]
fn names_with_other_punctuation_are_accepted() {
    let name = "auth0|123";
    for command in [create(name, 1), grant(name, GrantKind::Produce, "t"), failure(name, "::1", 1)] {
        assert!(!matches!(run(&mut Cluster::default(), &command), Reply::Refused(_)));
    }
}

#[test]
fn revisions_increase_across_password_changes_and_recreation() {
    let mut cluster = Cluster::default();
    run(&mut cluster, &create("ann", 1));
    run(&mut cluster, &create("bob", 1));
    let changed = run(&mut cluster, &change_password("ann", "second", 2));
    let user = cluster.user("ann").unwrap();
    assert_eq!(
        (user.revision, user.updated_at, user.created_at),
        (UserRevision(2), WallTime(2), WallTime(1))
    );
    let Reply::PasswordChanged { user: name, revision } = changed else { panic!("{changed:?}") };
    assert_eq!((name.as_str(), revision), ("ann", UserRevision(2)));
    let deleted = run(&mut cluster, &delete("ann"));
    let Reply::UserDeleted { revision, .. } = deleted else { panic!("{deleted:?}") };
    assert_eq!(revision, UserRevision(3));
    // The recreated user starts at this revision, so closing lower revisions affects only old sessions.
    assert_eq!(run(&mut cluster, &create("ann", 3)), Reply::UserCreated { revision });
    assert_eq!(cluster.user("bob").unwrap().revision, UserRevision(1));
}

#[test]
fn permission_and_role_changes_keep_the_revision() {
    let mut cluster = Cluster::default();
    run(&mut cluster, &create("ann", 1));
    let permissions = Permissions { admin: true, ..Permissions::default() };
    let user = bytes("ann");
    let at = WallTime(4);
    let set = Command::SetPermissions { user: user.clone(), permissions, at };
    assert_eq!(run(&mut cluster, &set), Reply::UserChanged);
    let set = Command::SetRole { user, role: Some(Role::Operator), at: WallTime(5) };
    assert_eq!(run(&mut cluster, &set), Reply::UserChanged);
    let user = cluster.user("ann").unwrap();
    assert_eq!((user.permissions, user.role), (permissions, Some(Role::Operator)));
    assert_eq!((user.revision, user.updated_at), (UserRevision(0), WallTime(5)));
    let set = Command::SetPermissions { user: bytes("bob"), permissions, at };
    assert_refused(&mut cluster, &set, Refusal::NoSuchUser);
    assert_refused(
        &mut cluster,
        &Command::SetRole { user: bytes("bob"), role: None, at },
        Refusal::NoSuchUser,
    );
    assert_refused(&mut cluster, &change_password("bob", "x", 1), Refusal::NoSuchUser);
}

#[test]
fn delete_user_removes_grants_and_lockouts() {
    let mut cluster = Cluster::default();
    run(&mut cluster, &create("ann", 1));
    run(&mut cluster, &grant("ann", GrantKind::Produce, "t*"));
    run(&mut cluster, &failure("ann", "10.0.0.1", 1));
    run(&mut cluster, &failure("ann", "10.0.0.2", 1));
    run(&mut cluster, &failure("bob", "10.0.0.2", 1));
    for _ in 0..2 {
        assert!(matches!(run(&mut cluster, &delete("ann")), Reply::UserDeleted { user: Some(_), .. }));
        assert!(cluster.user("ann").is_none());
        assert_eq!((cluster.rules().all().len(), cluster.lockout_count()), (0, 1));
    }
    // Grants and lockouts are removed even if the user does not exist.
    run(&mut cluster, &grant("ann", GrantKind::Produce, "t*"));
    run(&mut cluster, &delete("ann"));
    assert_eq!(cluster.rules().all().len(), 0);
    assert!(matches!(run(&mut cluster, &delete("a\n")), Reply::UserDeleted { user: None, .. }));
}

#[test]
fn password_hash_is_validated_and_redacted() {
    let shown = format!("{:?} {:?}", create("ann", 1), hash("secret"));
    assert!(!shown.contains("$fake$"), "{shown}");
    for bad in [&b""[..], b"plain", b"$a b", b"$\xff", &[b'$'; limits::PASSWORD_HASH_BYTES_MAX + 1]] {
        assert_eq!(PasswordHash::new(bad), Err(InvalidPasswordHash));
    }
}

#[test]
fn grant_matches_only_its_operation_and_pattern() {
    let mut cluster = Cluster::default();
    for _ in 0..2 {
        assert_eq!(run(&mut cluster, &grant("ann", GrantKind::Produce, "orders")), Reply::Granted);
        assert_eq!(run(&mut cluster, &grant("ann", GrantKind::Consume, "logs.*")), Reply::Granted);
    }
    assert_eq!(cluster.rules().all().len(), 5);
    assert!(is_granted(&cluster, "ann", GrantKind::Produce, "orders"));
    assert!(!is_granted(&cluster, "ann", GrantKind::Consume, "orders"));
    assert!(!is_granted(&cluster, "ann", GrantKind::Produce, "orders2"));
    assert!(!is_granted(&cluster, "ann", GrantKind::Produce, "order"));
    assert!(!is_granted(&cluster, "bob", GrantKind::Produce, "orders"));
    assert!(is_granted(&cluster, "ann", GrantKind::Consume, "logs.a"));
    assert!(is_granted(&cluster, "ann", GrantKind::Consume, "logs."));
    assert!(!is_granted(&cluster, "ann", GrantKind::Consume, "logs"));
    assert_eq!(
        grants(&cluster, "ann"),
        [(GrantKind::Produce, "orders".into()), (GrantKind::Consume, "logs.*".into())]
    );
    for _ in 0..2 {
        assert_eq!(run(&mut cluster, &revoke("ann", GrantKind::Consume, "logs.*")), Reply::Revoked);
    }
    assert!(!is_granted(&cluster, "ann", GrantKind::Consume, "logs.a"));
    run(&mut cluster, &revoke("ann", GrantKind::Produce, "orders"));
    assert_eq!(cluster, Cluster { applied: cluster.applied, ..Cluster::default() });
}

#[test]
fn prefix_lookup_handles_wildcard_and_adjacent_prefixes() {
    let mut cluster = Cluster::default();
    run(&mut cluster, &grant("ann", GrantKind::Produce, "*"));
    assert!(is_granted(&cluster, "ann", GrantKind::Produce, "x"));
    run(&mut cluster, &revoke("ann", GrantKind::Produce, "*"));
    for pattern in ["a*", "ab.c*", "ab.cx*", "abba*"] {
        run(&mut cluster, &grant("bob", GrantKind::Consume, pattern));
    }
    // "ab.cx" and "abba" sort between the name and the prefix that matches it.
    assert!(is_granted(&cluster, "bob", GrantKind::Consume, "ab.cz"));
    assert!(is_granted(&cluster, "bob", GrantKind::Consume, "abc"));
    assert!(!is_granted(&cluster, "bob", GrantKind::Consume, "b"));
    assert!(!is_granted(&cluster, "bob", GrantKind::Consume, "A"));
}

#[test]
fn a_pattern_that_matches_nothing_is_refused() {
    let mut cluster = Cluster::default();
    for bad in ["", "a*b", "**", "a b", "a/*", ".", "..", "\u{e9}*", &"x".repeat(250)] {
        assert_refused(&mut cluster, &grant("ann", GrantKind::Produce, bad), Refusal::InvalidPattern);
        assert_refused(&mut cluster, &revoke("ann", GrantKind::Produce, bad), Refusal::InvalidPattern);
    }
    let long = "x".repeat(limits::TOPIC_NAME_BYTES_MAX);
    for good in [".*", "..*", "...", &long, &format!("{long}*")] {
        assert_eq!(run(&mut cluster, &grant("ann", GrantKind::Produce, good)), Reply::Granted, "{good}");
    }
    assert!(is_granted(&cluster, "ann", GrantKind::Produce, &long));
    assert_refused(
        &mut cluster,
        &grant("ann", GrantKind::Produce, &format!("x{long}*")),
        Refusal::InvalidPattern,
    );
}

#[test]
fn group_is_reserved_while_any_user_holds_a_grant_other_than_the_wildcard() {
    let mut cluster = Cluster::new(crate::machine::Version::BUILD);
    for (user, pattern) in [("ann", "a/*"), ("ann", "a/*"), ("bob", "a/*"), ("ops", "*")] {
        assert_eq!(run(&mut cluster, &grant(user, GrantKind::Group, pattern)), Reply::Granted);
    }
    assert_eq!(Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(&cluster));
    for _ in 0..2 {
        run(&mut cluster, &revoke("ann", GrantKind::Group, "a/*"));
    }
    assert!(
        cluster.rules().reserves(Resource::Group("a/é".as_bytes()))
            && !cluster.rules().reserves(Resource::Group("b".as_bytes()))
    );
    run(&mut cluster, &Command::DeleteUser { user: "bob".into() });
    assert!(!cluster.rules().reserves(Resource::Group("a/é".as_bytes())));
}

#[test]
fn users_are_bounded() {
    let mut cluster = Cluster::default();
    for i in 0..limits::USERS_MAX {
        run(&mut cluster, &create(&format!("u{i}"), 1));
    }
    assert_refused(&mut cluster, &create("one-more", 1), Refusal::TooManyUsers);
    run(&mut cluster, &delete("u7"));
    assert!(matches!(run(&mut cluster, &create("one-more", 1)), Reply::UserCreated { .. }));
    let snapshot = cluster.encode_snapshot();
    assert_eq!(Cluster::decode_snapshot(snapshot), Ok(cluster));
}

#[test]
fn policies_are_validated_replaced_and_deleted() {
    let mut cluster = Cluster::default();
    let name = bytes("short lived");
    let define =
        |policy: &Policy| Command::DefinePolicy { name: bytes("short lived"), policy: policy.clone() };
    let first = Policy::default().with(RETENTION_MS, 0);
    let second = Policy::default().with(RETENTION_RANGE_BYTES, OFF).with(SPREAD_BY, "rack");
    for policy in [first, second] {
        assert_eq!(run(&mut cluster, &define(&policy)), Reply::PolicyDefined);
        assert_eq!(cluster.policy("short lived"), Some(&policy));
    }
    for bad in ["", "a\tb", &"x".repeat(129)] {
        let policy = Policy::default();
        let unnamed = Command::DefinePolicy { name: bytes(bad), policy: policy.clone() };
        assert_refused(&mut cluster, &unnamed, Refusal::InvalidPolicy);
        // An empty attribute turns spreading off.
        if !bad.is_empty() {
            assert_refused(&mut cluster, &define(&policy.with(SPREAD_BY, bad)), Refusal::InvalidPolicy);
        }
    }
    // Consumption-based retention requires an age limit for unread data.
    for (unread, is_valid) in [(None, false), (Some(OFF), false), (Some("0"), true)] {
        let mut policy = Policy::default().with(READ_RETENTION_MS, 0);
        policy.merge([(UNREAD_RETENTION_MS.to_owned(), unread.map(str::to_owned))]);
        assert_eq!(run(&mut cluster, &define(&policy)) == Reply::PolicyDefined, is_valid);
    }
    assert_eq!(run(&mut cluster, &Command::DeletePolicy { name: name.clone() }), Reply::PolicyDeleted);
    assert_refused(&mut cluster, &Command::DeletePolicy { name }, Refusal::NoSuchPolicy);
}

#[test]
fn policies_are_bounded() {
    let mut cluster = Cluster::default();
    let define = |name: String| Command::DefinePolicy { name: bytes(&name), policy: Policy::default() };
    for i in 0..limits::POLICIES_MAX {
        run(&mut cluster, &define(format!("p{i}")));
    }
    assert_refused(&mut cluster, &define("more".into()), Refusal::TooManyPolicies);
    assert_eq!(run(&mut cluster, &define("p0".into())), Reply::PolicyDefined);
}

#[test]
fn malformed_entries_are_refused() {
    let mut cluster = Cluster::default();
    let good = create("ann", 1).encode();
    let newer_version = [&[0, good[1] + 1], &good[2..]].concat();
    let unknown_kind = [&good[..2], &[0, 99], &good[4..]].concat();
    let trailing_byte = [&good[..], &[0]].concat();
    for (bytes, refusal) in [
        (Vec::new(), Refusal::UnknownCommand),
        (good[..3].to_vec(), Refusal::UnknownCommand),
        (newer_version, Refusal::UnknownCommand),
        (unknown_kind, Refusal::UnknownCommand),
        (trailing_byte, Refusal::InvalidCommand),
        (good[..good.len() - 1].to_vec(), Refusal::InvalidCommand),
    ] {
        assert_eq!(cluster.apply(cluster.applied().next(), &bytes.into()), Reply::Refused(refusal));
    }
    assert_eq!(cluster, Cluster { applied: cluster.applied, ..Cluster::default() });
}

#[test]
fn an_entry_is_applied_once() {
    let mut cluster = Cluster::default();
    run(&mut cluster, &create("ann", 1));
    let before = cluster.clone();
    for index in [RaftIndex(0), cluster.applied()] {
        let reply = cluster.apply(index, &create("bob", 1).encode());
        assert_eq!(reply, Reply::Refused(Refusal::AlreadyApplied));
    }
    assert_eq!(cluster, before);
    assert!(matches!(cluster.apply(RaftIndex(50), &create("bob", 1).encode()), Reply::UserCreated { .. }));
}

#[test]
fn a_command_above_the_effective_version_is_gated() {
    let mut cluster = Cluster::new(crate::machine::Version(0));
    assert_refused(&mut cluster, &create("ann", 1), Refusal::UnknownCommand);
}

#[test]
fn the_effective_version_only_grows() {
    let mut cluster = Cluster::default();
    let to = |version| Command::Upgrade { to: crate::machine::Version(version) };
    assert_eq!(run(&mut cluster, &to(0)), Reply::Upgraded(crate::machine::Version::FIRST));
    let before = cluster.clone();
    for command in [to(99), create("ann", 1)] {
        assert_eq!(run(&mut cluster, &command), Reply::Refused(Refusal::UnsupportedVersion));
    }
    assert_eq!(cluster.unsupported_version(), Some(crate::machine::Version(99)));
    assert_eq!(cluster.encode_snapshot(), before.encode_snapshot(), "the applied index must not advance");
}
