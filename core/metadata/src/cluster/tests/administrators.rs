//! The check that keeps the last administrator.

use super::*;
use crate::cluster::scram::{Changes, Mechanism};

const ADMIN: Permissions = Permissions { admin: true, produce: false, consume: false };
const AT: WallTime = WallTime(1);
const REFUSED: Reply = Reply::Refused(Refusal::LastAdministrator);

fn add_user(cluster: &mut Cluster, user: &str, hash: &str, permissions: Permissions, role: Option<Role>) {
    let hash = PasswordHash::new(hash.as_bytes()).unwrap();
    run(cluster, &Command::CreateUser(CreateUser { user: bytes(user), hash, permissions, role, at: AT }));
}

fn change(cluster: &mut Cluster, change: AccessChange) -> Reply {
    run(cluster, &Command::ChangeAccess(change))
}

/// Each would lock out a user who has the permission and one SCRAM credential.
fn lockouts(user: &str) -> [AccessChange; 3] {
    let changes = Changes { verifiers: [(Mechanism::Sha512, None)].into() };
    [
        AccessChange::DeleteUser { user: bytes(user) },
        AccessChange::SetPermissions { user: bytes(user), permissions: PRODUCER, at: AT },
        AccessChange::SetCredentials { user: bytes(user), changes, at: AT },
    ]
}

#[test]
fn of_two_administrators_who_lock_each_other_out_one_remains() {
    for first in lockouts("ann") {
        let mut cluster = Cluster::new(Version::RELEASE_0_7);
        for user in ["ann", "bob"] {
            add_user(&mut cluster, user, "$scram;SCRAM-SHA-512$v", ADMIN, None);
        }
        // A deny rule can stop the one, and the identity provider the other.
        add_user(&mut cluster, "by-role", "$own", PRODUCER, Some(Role::Admin));
        add_user(&mut cluster, "signed-on", "$sso$id", ADMIN, Some(Role::Admin));
        let reply = change(&mut cluster, first);
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
        let before = cluster.user("bob").cloned();
        for second in lockouts("bob") {
            assert_eq!(change(&mut cluster, second), REFUSED);
        }
        assert_eq!(cluster.user("bob").cloned(), before);
    }
}

#[test]
fn role_is_kept_while_nobody_has_the_permission() {
    let mut cluster = Cluster::new(Version::RELEASE_0_7);
    add_user(&mut cluster, "ann", "$own", PRODUCER, Some(Role::Admin));
    let deny = |user| AccessChange::AddRules(vec![Rule::deny(user, Operation::All, Resource::Cluster)]);
    let demotion = AccessChange::SetRole { user: bytes("ann"), role: Some(Role::Operator), at: AT };
    for lockout in [deny("ann"), deny("*"), demotion.clone(), AccessChange::DeleteUser { user: bytes("ann") }]
    {
        assert_eq!(change(&mut cluster, lockout), REFUSED);
    }
    assert_eq!(change(&mut cluster, deny("bob")), Reply::Granted);

    let promotion = AccessChange::SetPermissions { user: bytes("ann"), permissions: ADMIN, at: AT };
    assert_eq!(change(&mut cluster, promotion), Reply::UserChanged);
    assert_eq!(change(&mut cluster, deny("*")), Reply::Granted);
    assert_eq!(change(&mut cluster, demotion), Reply::UserChanged);
}
