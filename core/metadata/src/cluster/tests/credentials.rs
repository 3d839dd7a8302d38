//! The SCRAM credentials that Kafka's API sets, beside the passwords of our own tools.

use super::*;
use crate::cluster::scram::Mechanism::{self, Sha256, Sha512};
use crate::cluster::scram::{Changes, credential_for_passwords};
use crate::machine::Version;

/// `None` deletes the credential.
fn set(user: &str, mechanism: Mechanism, secret: Option<&str>) -> Command {
    let verifier = secret.map(|secret| bytes(&format!("{}${secret}", mechanism.name())));
    let changes = Changes { verifiers: [(mechanism, verifier)].into() };
    Command::SetCredentials { user: bytes(user), changes, at: WallTime(2) }
}

fn cluster_with(stored: &str) -> Cluster {
    let mut cluster = Cluster::new(Version::RELEASE_0_6);
    let hash = PasswordHash::new(stored.as_bytes()).unwrap();
    let create = CreateUser { user: bytes("ann"), hash, permissions: PRODUCER, role: None, at: WallTime(1) };
    run(&mut cluster, &Command::CreateUser(create));
    cluster
}

fn stored(cluster: &Cluster) -> &str {
    cluster.user("ann").unwrap().hash.as_str()
}

fn session(cluster: &Cluster) -> UserRevision {
    cluster.user("ann").unwrap().revision
}

fn is_valid(cluster: &Cluster, session: UserRevision) -> bool {
    cluster.user_of_session("ann", session).is_some()
}

#[test]
fn credential_ends_our_password_with_its_verifiers_and_sessions() {
    for old in ["$own", "$own;SCRAM-SHA-256$old;SCRAM-SHA-512$old"] {
        let mut cluster = cluster_with(old);
        let before = session(&cluster);
        let reply = run(&mut cluster, &set("ann", Sha256, Some("new")));
        assert!(matches!(reply, Reply::PasswordChanged { .. }), "{reply:?}");
        assert_eq!(stored(&cluster), "$scram;SCRAM-SHA-256$new");
        assert!(!is_valid(&cluster, before));

        run(&mut cluster, &set("ann", Sha512, Some("new")));
        let user = cluster.user("ann").unwrap();
        assert_eq!(user.previous_hash.as_ref().unwrap().as_str(), old, "it must not cause a lockout");
        assert_eq!(user.permissions, PRODUCER);
    }
}

#[test]
fn mechanisms_are_independent_and_passwords_use_the_latest() {
    let mut cluster = cluster_with("$none;SCRAM-SHA-256$a;SCRAM-SHA-512$a");
    assert_eq!(credential_for_passwords(stored(&cluster)), None, "release 0.5 did not record the order");
    run(&mut cluster, &set("ann", Sha256, Some("b")));
    assert_eq!(stored(&cluster), "$scram;SCRAM-SHA-512$a;SCRAM-SHA-256$b");
    assert_eq!(credential_for_passwords(stored(&cluster)), Some("SCRAM-SHA-256$b"));
    run(&mut cluster, &set("ann", Sha256, None));
    assert_eq!(credential_for_passwords(stored(&cluster)), Some("SCRAM-SHA-512$a"));
    run(&mut cluster, &set("ann", Sha512, None));
    assert_eq!(credential_for_passwords(stored(&cluster)), None);
}

#[test]
fn sessions_outlast_replacements_and_nothing_else() {
    let recreate = vec![delete("ann"), create("ann", 3)];
    for ending in [vec![set("ann", Sha512, None)], vec![change_password("ann", "own", 3)], recreate] {
        let mut cluster = cluster_with("$scram;SCRAM-SHA-512$a");
        let mut sessions = vec![session(&cluster)];
        for secret in ["b", "c"] {
            assert_eq!(run(&mut cluster, &set("ann", Sha512, Some(secret))), Reply::UserChanged);
            assert!(!sessions.contains(&session(&cluster)), "tokens and logins in progress must notice");
            sessions.push(session(&cluster));
        }
        cluster = Cluster::decode_snapshot(cluster.encode_snapshot()).unwrap();
        assert!(sessions.iter().all(|session| is_valid(&cluster, *session)));

        for command in &ending {
            run(&mut cluster, command);
        }
        assert!(!sessions.iter().any(|session| is_valid(&cluster, *session)), "{ending:?}");
    }
}

#[test]
fn refused_change_leaves_the_user_as_it_was() {
    for (old, secret, refusal) in [
        ("$own;SCRAM-SHA-512$old", None, Refusal::DerivedVerifier),
        ("$own", None, Refusal::NoSuchUser),
        ("$sso$id", Some("new"), Refusal::SignOnAccount),
    ] {
        let mut cluster = cluster_with(old);
        let before = cluster.users.clone();
        assert_eq!(run(&mut cluster, &set("ann", Sha512, secret)), Reply::Refused(refusal));
        assert_eq!(cluster.users, before);
    }
    let mut not_finalized = Cluster::new(Version::SHARE_GROUPS);
    let reply = run(&mut not_finalized, &set("ann", Sha512, Some("new")));
    assert_eq!(reply, Reply::Refused(Refusal::UnknownCommand));
}

#[test]
fn sign_on_account_can_lose_the_credential_that_an_earlier_release_gave_it() {
    let mut cluster = cluster_with("$sso$id;SCRAM-SHA-512$old");
    run(&mut cluster, &set("ann", Sha512, None));
    assert_eq!(stored(&cluster), "$sso$id");
}
