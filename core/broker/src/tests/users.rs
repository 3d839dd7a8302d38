//! Users, permissions, ACLs and login.

use std::num::NonZeroU32;

use storage::raft_log::{self, RaftLog};
use types::VnodeId;
use wire::request::Acl;
use wire::response::{Grant, GroupNames, User, UserPage};

use super::*;
use crate::api::request::{Login, NewPassword};
use crate::{Credentials, LockoutRules};

const ADDRESS: &str = "192.0.2.7";
const PRODUCER: Permissions = Permissions { admin: false, produce: true, consume: false };
const MINUTE: u64 = 60_000;

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn create_user(user: &'static str, permissions: Permissions) -> Request {
    Request::SetPassword {
        change: NewPassword::Create { username: text(user), permissions },
        hash: "$first$".into(),
    }
}

fn change_password(user: &'static str) -> Request {
    Request::SetPassword { change: NewPassword::Change { username: text(user) }, hash: "$second$".into() }
}

fn delete_user(user: &'static str) -> Request {
    Request::Wire(wire::Request::DeleteUser { username: name(user) })
}

fn set_role(user: &'static str, role: Option<&'static str>) -> Request {
    Request::Wire(wire::Request::SetRole { username: name(user), role: role.map(text) })
}

fn page(after: Option<&'static str>, max: u32) -> Request {
    Request::Wire(wire::Request::ListUsersPage { after: after.map(text), max })
}

fn acl_grant(user: &'static str, operation: &'static str, pattern: &'static str) -> Acl {
    Acl { username: name(user), operation: name(operation), pattern: name(pattern) }
}

fn grant(user: &'static str, operation: &'static str, pattern: &'static str) -> Request {
    Request::Wire(wire::Request::GrantAcl(acl_grant(user, operation, pattern)))
}

fn revoke(user: &'static str, operation: &'static str, pattern: &'static str) -> Request {
    Request::Wire(wire::Request::RevokeAcl(acl_grant(user, operation, pattern)))
}

fn list_grants(user: &'static str) -> Request {
    Request::Wire(wire::Request::ListAcls { username: name(user) })
}

impl TestBroker {
    pub(super) fn login(&mut self, login: Login) -> Reply {
        self.last_request += 1;
        let id = RequestId { connection: ConnectionId(1), number: self.last_request };
        self.step(Event::Login { id, login });
        self.run_to_idle();
        self.reply(id).expect("the reply arrives once the disks are idle")
    }

    fn credentials(&mut self, user: &'static str) -> Credentials {
        match self.login(Login::Credentials { username: text(user), address: ADDRESS.into() }) {
            Reply::Credentials(credentials) => credentials,
            reply => panic!("{reply:?}"),
        }
    }

    fn fail_login(&mut self, user: &'static str) -> Reply {
        self.login(Login::Failed { username: text(user), address: ADDRESS.into() })
    }

    fn succeed_login(&mut self, user: &'static str) -> Reply {
        let revision = self.credentials(user).revision;
        self.login(Login::Succeeded { username: text(user), address: ADDRESS.into(), revision })
    }

    fn advance_ms(&mut self, ms: u64) {
        self.wall.0 += ms;
        self.advance(Duration::from_millis(ms));
    }
}

#[test]
fn seed_users_are_created_once() {
    let mut broker = TestBroker::new();
    assert_eq!(broker.seeded.len(), 8);
    broker.seeded.clear();
    broker.restart();
    assert!(broker.ready);
    assert_eq!(broker.seeded, [""; 0]);
    // Seeding never overwrites an existing user's password.
    let user: &'static str = "admin-true-produce-false-consume-false";
    assert_eq!(broker.call(change_password(user)), Reply::DONE);
    broker.config.seed_users[0].hash = "$third$".into();
    assert_eq!(
        broker.call_in_session(&broker.session(user), delete_user(user_with(NO_PERMISSIONS).leak())),
        Reply::DONE
    );
    broker.restart();
    assert_eq!(broker.seeded, [""; 0], "a deleted user stays deleted");
    assert_eq!(broker.credentials(user).hash.as_deref(), Some("$second$"));
}

#[test]
fn deleted_default_administrators_return_only_if_none_is_left() {
    let mut broker = TestBroker::new();
    let admins = test_users().filter(|user| user.permissions.admin);
    let mut admins = Vec::from_iter(admins.map(|user| &*user.name.to_string().leak()));
    let last = admins.pop().unwrap();
    for user in admins {
        assert!(broker.node.ctx.meta.cluster().user(user).is_some());
        broker.seeded.clear();
        broker.restart();
        assert_eq!(broker.seeded, [""; 0]);
        assert_eq!(broker.call_in_session(&broker.session(user), delete_user(user)), Reply::DONE);
    }
    let refusal = broker.call_in_session(&broker.session(last), delete_user(last));
    assert_eq!(refusal, failed(Reason::LastAdministrator));
    // Release 0.6 allowed it.
    let deletion = metadata::cluster::Command::DeleteUser { user: last.into() };
    broker.node.ctx.propose_cluster(&deletion, crate::runtime::tags::ClusterProposal::Ignore);
    broker.advance(Duration::from_secs(1));
    broker.restart();
    assert_eq!(broker.seeded.len(), 4);
}

#[test]
fn node_is_ready_only_after_seeding_users() {
    let mut broker = TestBroker::new_on(OnDisk, |_| {});
    broker.config.seed_users.push(SeedUser {
        name: "late".into(),
        hash: "$late$".into(),
        permissions: NO_PERMISSIONS,
    });
    broker.restart_and_run_jobs(0);
    // The node must not be ready before the new user is durable.
    while !broker.raft.jobs.is_empty() || !broker.log.jobs.is_empty() {
        assert!(!broker.ready || broker.node.ctx.meta.cluster().user("late").is_some());
        assert_eq!(broker.run_jobs(1), 0);
    }
    assert!(broker.ready);
    assert_eq!(broker.seeded.last().map(String::as_str), Some("late"));
}

#[test]
fn invalid_seed_user_does_not_block_startup() {
    let bad = SeedUser { name: "no\nname".into(), hash: "$x$".into(), permissions: NO_PERMISSIONS };
    let unhashed = SeedUser { name: "plain".into(), hash: "secret".into(), permissions: NO_PERMISSIONS };
    let broker = TestBroker::with(|config| config.seed_users.extend([bad, unhashed]));
    assert_eq!(broker.seeded.len(), 8);
    let failed: Vec<_> = broker
        .log_events
        .iter()
        .filter(|log_event| matches!(log_event, LogEvent::SeedFailed { .. }))
        .collect();
    assert_eq!(failed.len(), 2, "{failed:?}");
    assert!(!format!("{failed:?}").contains("secret"));
}

#[test]
fn only_administrators_see_and_change_users() {
    let mut broker = TestBroker::new();
    let non_admin = Permissions { admin: false, produce: true, consume: true };
    let requests = [
        Request::CheckAdmin,
        create_user("ann", NO_PERMISSIONS),
        delete_user("ann"),
        change_password("ann"),
        Request::Wire(wire::Request::ListUsers),
        Request::Wire(wire::Request::ListUsersV2),
        page(None, 0),
        set_role("ann", Some("viewer")),
        grant("ann", "produce", "*"),
        revoke("ann", "produce", "*"),
        list_grants("ann"),
        Request::Wire(wire::Request::UnlockUser { username: name("ann"), address: None }),
    ];
    for request in requests {
        assert_eq!(broker.call_as(non_admin, request), failed(Reason::PermissionDenied));
    }
    assert_eq!(broker.call(Request::CheckAdmin), Reply::DONE);
}

#[test]
fn users_are_created_listed_and_deleted() {
    let mut broker = TestBroker::new();
    let seeded = match broker.call(wire::Request::ListUsers) {
        Reply::Ok(Payload::Users(users)) => users,
        reply => panic!("{reply:?}"),
    };
    assert_eq!(broker.call(create_user("ann", PRODUCER)), Reply::DONE);
    assert_eq!(broker.call(create_user("ann", PRODUCER)), failed(Reason::UserExists));
    assert_eq!(broker.call(create_user("a\n", PRODUCER)), failed(Reason::InvalidUsername));
    assert_eq!(broker.call(change_password("bob")), failed(Reason::UserNotFound));
    let ann = User { username: name("ann"), permissions: vec![name("produce")] };
    let expected: Vec<_> = seeded.iter().cloned().chain([ann]).collect();
    broker.restart();
    assert_eq!(broker.call(wire::Request::ListUsers), Reply::Ok(Payload::Users(expected)));
    for _ in 0..2 {
        assert_eq!(broker.call(delete_user("ann")), Reply::DONE);
    }
    assert_eq!(broker.call(wire::Request::ListUsers), Reply::Ok(Payload::Users(seeded)));
}

/// Changing another user's password does not renew the caller's session.
#[test]
fn changing_own_password_renews_the_current_session() {
    let mut broker = TestBroker::new();
    let admin = Permissions { admin: true, ..NO_PERMISSIONS };
    assert_eq!(broker.call(create_user("root", admin)), Reply::DONE);
    let before = broker.session("root");
    assert_eq!(broker.call_in_session(&before, change_password("root")), Reply::DONE);
    let after = broker.session("root");
    assert_eq!(broker.renewed, [(ConnectionId(1), after.clone())]);
    assert_eq!(broker.revoked, [("root".to_owned(), after.revision)], "other sessions are revoked");
    assert_eq!(broker.call_in_session(&before, Request::CheckAdmin), failed(Reason::PermissionDenied));
    assert_eq!(broker.call_in_session(&after, Request::CheckAdmin), Reply::DONE);
    assert_eq!(broker.call(change_password("root")), Reply::DONE);
    assert_eq!(broker.renewed.len(), 1, "another user made this change");
}

#[test]
fn viewer_role_reads_only_metadata() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(create_user("ann", NO_PERMISSIONS)), Reply::DONE);
    let ann = broker.session("ann");
    let monitor = || Request::Wire(wire::Request::ListPolicies);
    assert_eq!(broker.call_in_session(&ann, monitor()), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(set_role("ann", Some("owner"))), failed(Reason::InvalidRole));
    assert_eq!(broker.call(set_role("bob", Some("viewer"))), failed(Reason::UserNotFound));
    assert_eq!(broker.call(set_role("ann", Some("viewer"))), Reply::DONE);
    assert_eq!(broker.call_in_session(&ann, monitor()), Reply::Policies(Vec::new()));
    assert_eq!(broker.call_in_session(&ann, Request::CheckAdmin), failed(Reason::PermissionDenied));
    assert_eq!(broker.call_in_session(&ann, produce("t", &["a"])), failed(Reason::PermissionDenied));
    let Reply::Ok(Payload::UsersV2(users)) = broker.call(wire::Request::ListUsersV2) else { panic!("users") };
    let roles: Vec<_> = users.into_iter().filter_map(|user| user.username.zip(user.role)).collect();
    assert_eq!(roles, [(text("ann"), text("viewer"))]);
    assert_eq!(broker.call(set_role("ann", None)), Reply::DONE);
    assert_eq!(broker.call_in_session(&ann, monitor()), failed(Reason::PermissionDenied));
}

#[test]
fn user_list_is_paginated_and_bounded_by_the_frame_size() {
    let mut broker = TestBroker::with(|config| config.frame_bytes_max = 1024);
    for user in ["ann", "bob", "cid"] {
        assert_eq!(broker.call(create_user(user, PRODUCER)), Reply::DONE);
    }
    let names = |reply: Reply| match reply {
        Reply::Ok(Payload::UserPage(UserPage { users, more })) => {
            (users.into_iter().map(|user| user.username.unwrap().escape_ascii().to_string()).collect(), more)
        }
        reply => panic!("{reply:?}"),
    };
    let (all, more): (Vec<String>, bool) = names(broker.call(page(None, 0)));
    assert!(all.len() == 11 && !more && all.is_sorted());
    let list_page = |broker: &mut TestBroker, after, max| names(broker.call(page(after, max)));
    let expected_page =
        |names: &[&str], more| (names.iter().map(ToString::to_string).collect::<Vec<_>>(), more);
    assert_eq!(list_page(&mut broker, Some("ann"), 1), expected_page(&["bob"], true));
    assert_eq!(list_page(&mut broker, Some("bob"), 1), expected_page(&["cid"], false));
    assert_eq!(list_page(&mut broker, Some("aaa"), 2), expected_page(&[&all[0], &all[1]], true));
    assert_eq!(list_page(&mut broker, Some("cid"), 0), expected_page(&[], false));
    // Add enough maximum-length names to overflow a frame.
    let long = |n: usize| -> &'static str { format!("z{n:0>127}").leak() };
    for n in 0..8 {
        assert_eq!(broker.call(create_user(long(n), PRODUCER)), Reply::DONE);
    }
    for list in [wire::Request::ListUsers, wire::Request::ListUsersV2] {
        assert_eq!(broker.call(list), failed(Reason::Unsupported));
    }
    let mut seen = Vec::new();
    let mut more = true;
    while more {
        let after = seen.last().map(|name: &String| -> &'static str { name.clone().leak() });
        let (batch, has_more): (Vec<String>, bool) = names(broker.call(page(after, 0)));
        assert!(!batch.is_empty());
        seen.extend(batch);
        more = has_more;
    }
    assert!(seen.len() == 19 && seen.is_sorted());
    for n in 0..8 {
        assert_eq!(broker.call(grant("ann", "produce", long(n))), Reply::DONE);
    }
    assert_eq!(broker.call(list_grants("ann")), failed(Reason::Unsupported));
}

#[test]
fn password_change_or_user_deletion_revokes_sessions() {
    let mut broker = TestBroker::with_topic();
    let user = || create_user("ann", PRODUCER);
    assert_eq!(broker.call(user()), Reply::DONE);
    let first = broker.session("ann");
    assert_eq!(broker.call_in_session(&first, produce("t", &["a"])), produced(1));
    assert_eq!(broker.call_in_session(&first, Request::Fetch(fetch("t"))), failed(Reason::PermissionDenied));

    assert_eq!(broker.call(change_password("ann")), Reply::DONE);
    let second = broker.session("ann");
    assert!(second.revision > first.revision);
    assert_eq!(broker.revoked, [("ann".to_owned(), second.revision)]);
    assert_eq!(broker.call_in_session(&first, produce("t", &["b"])), failed(Reason::PermissionDenied));
    assert_eq!(broker.call_in_session(&second, produce("t", &["b"])), produced(1));

    broker.revoked.clear();
    assert_eq!(broker.call(delete_user("ann")), Reply::DONE);
    let revoked_below = broker.revoked[0].1;
    assert!(revoked_below > second.revision);
    assert_eq!(broker.call_in_session(&second, produce("t", &["c"])), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(user()), Reply::DONE);
    let third = broker.session("ann");
    assert!(third.revision >= revoked_below, "sessions of the recreated user are valid");
    for old in [&first, &second] {
        assert_eq!(broker.call_in_session(old, produce("t", &["c"])), failed(Reason::PermissionDenied));
    }
    assert_eq!(broker.call_in_session(&third, produce("t", &["c"])), produced(1));
    // Replaying the log does not repeat the revocations.
    broker.revoked.clear();
    broker.restart();
    assert_eq!(broker.revoked, []);
}

#[test]
fn acl_change_applies_to_the_next_request() {
    let mut broker = TestBroker::with_topic();
    let try_produce = |broker: &mut TestBroker, topic| broker.call_as(NO_PERMISSIONS, produce(topic, &["a"]));
    assert_eq!(try_produce(&mut broker, "t"), failed(Reason::PermissionDenied));
    let user: &'static str = user_with(NO_PERMISSIONS).leak();
    for _ in 0..2 {
        assert_eq!(broker.call(grant(user, "produce", "t")), Reply::DONE);
    }
    assert_eq!(try_produce(&mut broker, "t"), produced(1));
    assert_eq!(try_produce(&mut broker, "t2"), failed(Reason::PermissionDenied));
    assert_eq!(broker.call_as(NO_PERMISSIONS, Request::Fetch(fetch("t"))), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(grant(user, "consume", "t*")), Reply::DONE);
    broker.restart();
    assert!(matches!(broker.call_as(NO_PERMISSIONS, Request::Fetch(fetch("t2"))), Reply::Fetched(_)));
    let grants = [("produce", "t"), ("consume", "t*")]
        .map(|(operation, pattern)| Grant { operation: name(operation), pattern: name(pattern) })
        .to_vec();
    assert_eq!(broker.call(list_grants(user)), Reply::Ok(Payload::Grants(grants)));
    assert_eq!(broker.call(revoke(user, "produce", "t")), Reply::DONE);
    assert_eq!(try_produce(&mut broker, "t"), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(list_grants("unknown")), Reply::Ok(Payload::Grants(Vec::new())));
    assert_eq!(broker.call(grant(user, "Produce", "t")), failed(Reason::InvalidOperation));
    assert_eq!(broker.call(grant(user, "produce", "a*b")), failed(Reason::InvalidAcl));
}

#[test]
fn group_grant_excludes_other_users_from_every_operation() {
    let mut broker = TestBroker::with_topic();
    let consumer = Permissions { consume: true, ..NO_PERMISSIONS };
    broker.call(produce("t", &["a"]));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    assert_eq!(broker.call(commit("t", "own", &cursor)), Reply::DONE);
    let reset = |group, cursor, source_group| {
        let reset = wire::request::ResetGroup {
            topic: name("t"),
            group: name(group),
            cursor,
            source_group,
            force: true,
            dry_run: false,
        };
        Request::Wire(wire::Request::ResetGroup(reset))
    };
    let requests = [
        Request::Fetch(Fetch { group: name("g"), ..fetch("t") }),
        Request::Fetch(Fetch { group: name("g"), member: name("m"), ..fetch("t") }),
        commit("t", "g", &cursor),
        Request::Subscribe(subscription(member("g", "m"), 0, 0)),
        leave("m"),
        Request::Wire(wire::Request::DescribeGroup { topic: name("t"), group: name("g") }),
        Request::Wire(wire::Request::GroupLag { topic: name("t"), group: name("g"), from_range: 0, max: 0 }),
        reset("own", None, name("g")),
        reset("g", Some(cursor.clone()), None),
        Request::Wire(wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false }),
    ];
    let allow_first = |broker: &mut TestBroker, count| {
        for (index, request) in requests.iter().enumerate() {
            let error = if let Reply::Failed(reason) = broker.call_as(consumer, request.clone()) {
                Some(reason)
            } else {
                None
            };
            // The subscription keeps the group from being deleted, which is not a matter of access.
            let error = error.filter(|reason| *reason != Reason::GroupActive);
            assert_eq!(error, (index >= count).then_some(Reason::PermissionDenied), "{request:?}");
        }
    };
    let user: &'static str = user_with(consumer).leak();
    broker.call(grant(user, "group", "own"));
    allow_first(&mut broker, 8);
    broker.call(grant("ann", "group", "g*"));
    allow_first(&mut broker, 0);
    let list = Request::Wire(wire::Request::ListGroups { topic: name("t"), after: None, max: 0 });
    assert_eq!(
        broker.call_as(consumer, list),
        Reply::Ok(Payload::Groups(GroupNames { names: vec![text("own")], more: false }))
    );
    broker.call(grant(user, "group", "g"));
    allow_first(&mut broker, requests.len());
    broker.node.ctx.rt.config.set("group.acl.strict", true);
    assert_eq!(broker.call_as(consumer, commit("t", "other", &cursor)), failed(Reason::PermissionDenied));
}

#[test]
fn stored_group_name_stays_usable_until_it_is_deleted() {
    const OLD: &str = "old\n\x1b[2J";
    let mut broker = TestBroker::with_topic();
    broker.call(produce("t", &["a"]));
    let token = broker.fetch_page(fetch("t")).cursor;
    let cursor = types::cursor::Cursor::decode(&token).unwrap();
    let stored =
        ::metadata::vnode::Commit::new(cursor.topic, text(OLD), cursor.positions, broker.node.ctx.rt.wall);
    broker.apply_command(&Command::CommitPositions { commits: vec![stored] });
    broker.restart();
    assert_eq!(broker.call(commit("t", OLD, &token)), Reply::DONE);
    let delete = wire::Request::DeleteGroup { topic: name("t"), group: name(OLD), force: false };
    assert_eq!(broker.call(delete), Reply::DONE);
    assert_eq!(broker.call(commit("t", OLD, &token)), failed(Reason::InvalidGroup));
    let join = Fetch { group: name("g"), member: name(OLD), ..fetch("t") };
    assert_eq!(broker.call(Request::Fetch(join)), failed(Reason::InvalidGroup));
}

#[test]
fn strict_mode_requires_acl_grants() {
    let mut broker = TestBroker::with(|config| config.set("acl.strict", true));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call_as(PRODUCER, produce("t", &["a"])), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(grant(user_with(PRODUCER).leak(), "produce", "*")), Reply::DONE);
    assert_eq!(broker.call_as(PRODUCER, produce("t", &["a"])), produced(1));
    assert_eq!(broker.call(produce("t", &["a"])), produced(1), "an administrator needs none");
}

#[test]
fn correct_password_opens_a_session() {
    let mut broker = TestBroker::new();
    assert_eq!(broker.call(create_user("ann", PRODUCER)), Reply::DONE);
    let credentials = broker.credentials("ann");
    assert_eq!((credentials.hash.as_deref(), credentials.locked), (Some("$first$"), false));
    assert!(!format!("{credentials:?}").contains("first"));
    assert_eq!(broker.succeed_login("ann"), Reply::Authenticated(broker.session("ann")));
    for user in ["bob", "no name", ""] {
        assert_eq!(
            broker.credentials(user),
            Credentials { hash: None, previous_hash: None, revision: 0, locked: false, is_fresh: true }
        );
        assert_eq!(broker.succeed_login(user), failed(Reason::InvalidCredentials));
    }
    // The password changed after it was verified.
    assert_eq!(broker.call(change_password("ann")), Reply::DONE);
    let revision = credentials.revision;
    let late = Login::Succeeded { username: text("ann"), address: ADDRESS.into(), revision };
    assert_eq!(broker.login(late), failed(Reason::InvalidCredentials));
}

#[test]
fn failures_lock_by_address_and_across_restarts() {
    let mut broker = TestBroker::new();
    for user in ["bob", "ann"] {
        for _ in 0..5 {
            assert!(!broker.credentials(user).locked);
            assert_eq!(broker.fail_login(user), Reply::DONE);
        }
    }
    let locked = |log_event: &LogEvent| matches!(log_event, LogEvent::AccountLocked { failures: 5, .. });
    assert_eq!(broker.log_events.iter().filter(|log_event| locked(log_event)).count(), 2);
    broker.restart();
    assert!(broker.credentials("bob").locked, "unknown users are locked too");
    assert_eq!(broker.fail_login("bob"), failed(Reason::AccountLocked));
    let elsewhere = Login::Credentials { username: text("bob"), address: "192.0.2.8".into() };
    assert!(matches!(broker.login(elsewhere), Reply::Credentials(Credentials { locked: false, .. })));
    broker.advance_ms(5 * MINUTE);
    assert!(!broker.credentials("bob").locked);
    assert_eq!(broker.fail_login("bob"), Reply::DONE);
    assert!(broker.credentials("bob").locked, "the count stayed");
}

#[test]
fn guessing_in_parallel_gains_nothing() {
    let mut broker = TestBroker::new();
    assert_eq!(broker.call(create_user("ann", PRODUCER)), Reply::DONE);
    // All attempts passed the lockout check before the first failure was counted.
    let revision = broker.credentials("ann").revision;
    let ids: Vec<RequestId> = (0..8)
        .map(|number| {
            let id = RequestId { connection: ConnectionId(9), number };
            let login = Login::Failed { username: text("ann"), address: ADDRESS.into() };
            broker.step(Event::Login { id, login });
            id
        })
        .collect();
    assert!(ids.iter().all(|id| broker.reply(*id).is_none()), "a failure is counted before it is answered");
    broker.run_to_idle();
    let replies: Vec<_> = ids.iter().map(|id| broker.reply(*id).unwrap()).collect();
    assert_eq!(replies[..5], vec![Reply::DONE; 5]);
    assert_eq!(replies[5..], vec![failed(Reason::AccountLocked); 3]);
    let correct = Login::Succeeded { username: text("ann"), address: ADDRESS.into(), revision };
    assert_eq!(broker.login(correct), failed(Reason::AccountLocked));
}

#[test]
fn successful_login_or_unlock_resets_the_failure_count() {
    let mut broker = TestBroker::new();
    assert_eq!(broker.call(create_user("ann", PRODUCER)), Reply::DONE);
    for _ in 0..4 {
        broker.fail_login("ann");
    }
    assert_eq!(broker.succeed_login("ann"), Reply::Authenticated(broker.session("ann")));
    for _ in 0..4 {
        broker.fail_login("ann");
    }
    assert!(!broker.credentials("ann").locked);
    broker.fail_login("ann");
    assert!(broker.credentials("ann").locked);
    let unlock = |address: Option<&'static str>| {
        Request::Wire(wire::Request::UnlockUser { username: name("ann"), address: address.map(text) })
    };
    assert_eq!(broker.call(unlock(Some("192.0.2.8"))), Reply::Ok(Payload::Unlocked(0)));
    assert!(broker.credentials("ann").locked);
    assert_eq!(broker.call(unlock(None)), Reply::Ok(Payload::Unlocked(1)));
    assert!(!broker.credentials("ann").locked);
}

#[test]
fn failure_counts_expire() {
    let rules = LockoutRules {
        attempts_max: NonZeroU32::new(2).unwrap(),
        duration_ms: 1000,
        progressive: true,
        retention_ms: 10 * MINUTE,
    };
    let mut broker = TestBroker::with(|config| config.lockout = rules);
    broker.fail_login("ann");
    assert_eq!(broker.node.ctx.meta.cluster().lockout_count(), 1);
    broker.advance_ms(9 * MINUTE);
    assert_eq!(broker.node.ctx.meta.cluster().lockout_count(), 1);
    for _ in 0..2 {
        broker.advance_ms(MINUTE);
    }
    assert_eq!(broker.node.ctx.meta.cluster().lockout_count(), 0);
}

#[test]
fn users_survive_a_raft_snapshot() {
    let mut broker = TestBroker::with(|config| config.snapshot_entries = 10);
    for _ in 0..30 {
        assert_eq!(broker.call(grant("ann", "produce", "a")), Reply::DONE);
        assert_eq!(broker.call(create_user("ann", PRODUCER)), Reply::DONE);
        assert_eq!(broker.call(delete_user("ann")), Reply::DONE);
    }
    assert_eq!(broker.call(create_user("ann", PRODUCER)), Reply::DONE);
    assert!(broker.raft.has_file(".snap"), "the log was compacted");
    let before = broker.node.ctx.meta.cluster().clone();
    broker.seeded.clear();
    broker.restart();
    assert!(broker.ready, "{:?}", broker.stop);
    let after = broker.node.ctx.meta.cluster();
    assert!(after.users().eq(before.users()) && after.rules().all().is_empty());
    assert_eq!(broker.seeded, [""; 0]);
}

#[test]
fn raft_log_failure_fails_user_changes() {
    let mut broker = TestBroker::new();
    broker.raft.fail_writes = Some(ErrorKind::Other);
    assert_eq!(broker.call(create_user("ann", PRODUCER)), failed(Reason::PersistFailed));
    assert_eq!(broker.call(create_user("bob", PRODUCER)), failed(Reason::PersistFailed));
    assert_eq!(broker.call(grant("ann", "produce", "*")), failed(Reason::Unavailable));
    assert_eq!(
        broker.fail_login("ann"),
        failed(Reason::Unavailable),
        "an uncounted failure is not reported as a wrong password"
    );
    // Existing sessions keep working.
    assert_eq!(broker.call(Request::CheckAdmin), Reply::DONE);
}

#[test]
fn missing_cluster_group_is_recreated() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    forget_group(&mut broker, crate::metadata::CLUSTER);
    broker.seeded.clear();
    broker.restart();
    assert!(broker.ready, "{:?}", broker.stop);
    assert_eq!(broker.seeded.len(), 8);
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
}

#[test]
fn surviving_cluster_group_does_not_mask_a_lost_vnode() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    forget_group(&mut broker, crate::metadata::FIRST_VNODE);
    for _ in 0..2 {
        broker.stop = None;
        broker.restart();
        assert_eq!(broker.stop, Some(StopReason::Orphans { replicas: 1 }));
    }
}

/// Removes a Raft group from the log out of band.
fn forget_group(broker: &mut TestBroker, group: VnodeId) {
    broker.raft.crash();
    let mut log = RaftLog::new(broker.config.raft_log.clone());
    let mut actions = Vec::new();
    log.start(&mut actions);
    let mut forgotten = false;
    loop {
        for action in std::mem::take(&mut actions) {
            match action {
                raft_log::Action::Disk(job) => broker.raft.jobs.push_back(job),
                raft_log::Action::Started { .. } => {
                    log.forget(storage::store::RequestId(1), group, &mut actions);
                }
                raft_log::Action::Reply(_, reply) => forgotten = matches!(reply, raft_log::Reply::Forgotten),
                raft_log::Action::StartFailed(error) => panic!("{error}"),
                raft_log::Action::LogEvent(_) => {}
            }
        }
        if actions.is_empty() {
            let Some(done) = broker.raft.run_one() else { break };
            log.complete(done, &mut actions);
        }
    }
    assert!(forgotten);
}
