//! The accounts of single sign-on subjects.

use super::*;
use crate::api::request::{Login, NewPassword};
use crate::api::session::{Role, Subject};

fn ann(id: &str, role: Option<Role>, may_be_local: bool) -> Login {
    Login::SignedOn(Box::new(Subject { username: "auth0|ann".into(), id: id.into(), role, may_be_local }))
}

fn stored_role(broker: &TestBroker) -> Option<Role> {
    broker.node.ctx.meta.cluster().user("auth0|ann").unwrap().role
}

#[test]
fn each_login_sets_the_role() {
    let mut broker = TestBroker::new();
    assert_eq!(broker.login(ann("1", None, true)), failed(Reason::PermissionDenied));
    assert!(broker.node.ctx.meta.cluster().user("auth0|ann").is_none());
    for role in [Role::Admin, Role::Admin, Role::Viewer].map(Some) {
        assert_eq!(broker.login(ann("1", role, false)), Reply::Authenticated(broker.session("auth0|ann")));
        assert_eq!(stored_role(&broker), role);
    }
    assert_eq!(broker.login(ann("1", None, true)), failed(Reason::PermissionDenied));
    assert_eq!(stored_role(&broker), None);
    let changes = broker.log_events.iter().filter(|it| matches!(it, LogEvent::UserProvisioned { .. }));
    assert_eq!(changes.count(), 3);
}

#[test]
fn a_name_alone_opens_no_account() {
    let mut broker = TestBroker::new();
    let admin = Some(Role::Admin);
    broker.login(ann("1", Some(Role::Viewer), false));
    assert_eq!(broker.login(ann("2", admin, true)), failed(Reason::UserExists));
    assert_eq!(
        broker.login(Login::Proven { username: "auth0|ann".into() }),
        failed(Reason::InvalidCredentials)
    );

    // A password makes the account local.
    let change = NewPassword::Change { username: "auth0|ann".into() };
    assert_eq!(broker.call(Request::SetPassword { change, hash: "$local$".into() }), Reply::DONE);
    assert_eq!(broker.login(ann("1", admin, false)), failed(Reason::UserExists));
    assert_eq!(broker.login(ann("1", admin, true)), Reply::Authenticated(broker.session("auth0|ann")));
    assert_eq!(stored_role(&broker), Some(Role::Viewer));
}

#[test]
fn a_user_recreated_during_a_login_does_not_get_its_role() {
    let mut broker = TestBroker::new();
    let username = Bytes::from("auth0|ann");
    broker.login(ann("1", Some(Role::Viewer), false));
    let has_password = |it: &TestBroker| it.node.user_info(&it.session("auth0|ann")).unwrap().has_password;
    assert!(!has_password(&broker));

    // The login still sees the old account, but its proposal follows these two.
    broker.send(wire::Request::DeleteUser { username: Some(username.clone()) });
    let change = NewPassword::Create { username, permissions: Permissions::default() };
    broker.send(Request::SetPassword { change, hash: "$local$".into() });
    assert_eq!(stored_role(&broker), Some(Role::Viewer));
    assert_eq!(broker.login(ann("1", Some(Role::Admin), false)), failed(Reason::UserExists));
    assert_eq!(stored_role(&broker), None);
    assert!(has_password(&broker));
}
