//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).

use bytes::Bytes;
use interface::api::kafka::scram::{Changes, Mechanism, Reply, Request};
use kafka::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use kafka::{ErrorCode, StrBytes, string};
use types::acl::{Operation, Resource};
use types::collections::SortedMap;
use wire::Reason;

use super::Call;
use super::admin::each;
use super::scram::{ITERATIONS, Verifier};

type Refusal = (ErrorCode, &'static str);
/// A mechanism's number, and its new credential. `None` deletes it.
type Change = (i8, Option<ScramCredentialUpsertion>);

// Kafka's own tests compare these messages.
const NOT_FOUND: Refusal =
    (ErrorCode::ResourceNotFound, "Attempt to describe a user credential that does not exist");
const NOTHING_TO_DELETE: Refusal =
    (ErrorCode::ResourceNotFound, "Attempt to delete a user credential that does not exist");
const DESCRIBED_TWICE: Refusal = (
    ErrorCode::DuplicateResource,
    "Cannot describe SCRAM credentials for the same user twice in a single request",
);
const ALTERED_TWICE: Refusal =
    (ErrorCode::DuplicateResource, "A user credential cannot be altered twice in the same request");
// Not `ResourceNotFound`, which tools take for a successful deletion.
const DERIVED: Refusal = (
    ErrorCode::PolicyViolation,
    "This credential comes from a password that Malachi's own tools set. Use `malachi user passwd` or \
     `malachi user delete`",
);
const SIGN_ON_ACCOUNT: Refusal =
    (ErrorCode::PolicyViolation, "Single sign-on created this account, so it can have no password");
const NOT_FINALIZED: Refusal = (
    ErrorCode::UnsupportedVersion,
    "This user has a password that Malachi's own tools set. Use `malachi user passwd`, or first run \
     `malachi upgrade finalize`",
);
const LAST_ADMINISTRATOR: Refusal =
    (ErrorCode::PolicyViolation, "This is the last credential of the last administrator");
const UNKNOWN_MECHANISM: Refusal = (ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism");

pub(super) async fn describe_user_scram_credentials(
    cx: &Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    let mut mentions = SortedMap::<String, usize>::new();
    for user in request.users.unwrap_or_default() {
        *mentions.entry(user.name.to_string()).or_default() += 1;
    }
    let found = cx.send(Request::Describe(mentions.keys().cloned().collect())).await.map_err(refusal);
    // If the whole request fails, librdkafka 2.16 frees an invalid pointer. For that client, only each user does.
    if let Err((code, message)) = &found
        && !cx.state(|state| state.is_librdkafka)
    {
        response.error_code = code.code();
        response.error_message = Some(string(*message));
    } else if mentions.is_empty() {
        match &found {
            Ok(Reply(found)) => mentions.extend(found.keys().map(|user| (user.clone(), 1))),
            Err(_) => mentions.extend([("*".to_owned(), 1)]),
        }
    }
    let info = |&(mechanism, iterations): &(Mechanism, i32)| {
        CredentialInfo::default().with_mechanism(mechanism as i8).with_iterations(iterations)
    };
    let results = mentions.into_iter().map(|(user, count)| {
        let credentials = match &found {
            Err(refusal) => Err(*refusal),
            Ok(_) if count > 1 => Err(DESCRIBED_TWICE),
            Ok(Reply(found)) => found.get(&user).ok_or(NOT_FOUND),
        };
        // The message must fit a Kafka string, however long the name is.
        let message = credentials.err().map(|(_, message)| string(format!("{message}: {user:.512}")));
        DescribeUserScramCredentialsResult::default()
            .with_user(string(user))
            .with_error_code(credentials.err().map_or(0, |it| it.0.code()))
            .with_error_message(message)
            .with_credential_infos(credentials.into_iter().flatten().map(info).collect())
    });
    response.with_results(results.collect())
}

pub(super) async fn alter_user_scram_credentials(
    cx: &Call,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut users = SortedMap::<StrBytes, Vec<Change>>::new();
    for deletion in request.deletions {
        users.entry(deletion.name).or_default().push((deletion.mechanism, None));
    }
    for upsertion in request.upsertions {
        users.entry(upsertion.name.clone()).or_default().push((upsertion.mechanism, Some(upsertion)));
    }
    let permitted = cx.authorize(Operation::Alter, Resource::Cluster).await;
    let answer = |(user, changes): (StrBytes, Vec<Change>)| async move {
        let refused = match permitted {
            Ok(()) => alter(cx, &user, &changes).await.err(),
            Err(reason) => Some(refusal(reason)),
        };
        AlterUserScramCredentialsResult::default()
            .with_user(user)
            .with_error_code(refused.map_or(0, |it| it.0.code()))
            .with_error_message(refused.map(|it| string(it.1)))
    };
    let results = each(Vec::from_iter(users), answer).await;
    AlterUserScramCredentialsResponse::default().with_results(results)
}

/// A request can make one change for each user. As in Kafka, a fault of the first comes before that rule.
async fn alter(cx: &Call, user: &str, changes: &[Change]) -> Result<(), Refusal> {
    let Some(((number, new), others)) = changes.split_first() else { return Ok(()) };
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    let mechanism = Mechanism::ALL.into_iter().find(|it| *it as i8 == *number).ok_or(UNKNOWN_MECHANISM)?;
    let verifier = new.as_ref().map(|new| derive(mechanism, new)).transpose()?;
    if !others.is_empty() {
        let deletes_nothing = verifier.is_none() && !has_credential(cx, user, mechanism).await?;
        return Err(if deletes_nothing { NOTHING_TO_DELETE } else { ALTERED_TWICE });
    }
    let mut verifiers = SortedMap::new();
    verifiers.insert(mechanism, verifier);
    let request = Request::Alter { user: user.to_owned().into(), changes: Changes { verifiers } };
    cx.send(interface::Request::from(request)).await.map(drop).map_err(refusal)
}

/// The stored form of a new credential.
fn derive(mechanism: Mechanism, new: &ScramCredentialUpsertion) -> Result<Bytes, Refusal> {
    let iterations = u32::try_from(new.iterations).unwrap_or(0);
    if iterations < *ITERATIONS.start() {
        return Err(unacceptable("Too few iterations"));
    }
    if iterations > *ITERATIONS.end() {
        return Err(unacceptable("Too many iterations"));
    }
    match Verifier::new(mechanism, iterations, &new.salt, &new.salted_password) {
        Some(verifier) => Ok(verifier.to_text().into()),
        None => Err(unacceptable("A credential needs a salt of 1 to 128 bytes, and a password")),
    }
}

async fn has_credential(cx: &Call, user: &str, mechanism: Mechanism) -> Result<bool, Refusal> {
    let request = Request::Describe(std::iter::once(user.to_owned()).collect());
    let Reply(found) = cx.send(request).await.map_err(refusal)?;
    Ok(found.values().flatten().any(|(stored, _)| *stored == mechanism))
}

fn unacceptable(message: &'static str) -> Refusal {
    (ErrorCode::UnacceptableCredential, message)
}

fn refusal(reason: Reason) -> Refusal {
    match reason {
        Reason::PermissionDenied => (
            ErrorCode::ClusterAuthorizationFailed,
            "Describing credentials needs Describe on the cluster, and altering them Alter",
        ),
        Reason::UserNotFound => NOTHING_TO_DELETE,
        Reason::Unsupported => DERIVED,
        Reason::UserExists => SIGN_ON_ACCOUNT,
        Reason::LastAdministrator => LAST_ADMINISTRATOR,
        Reason::UpgradePending => NOT_FINALIZED,
        Reason::InvalidUsername => unacceptable("The user name is not valid"),
        _ => (ErrorCode::RequestTimedOut, reason.as_str()),
    }
}

#[cfg(test)]
mod tests {
    use broker::{ConnectionId, NewPassword};
    use kafka::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
    use kafka::messages::describe_user_scram_credentials_request::UserName;

    use super::*;
    use crate::kafka::testing::Broker;

    /// Each change is a mechanism and its iterations, where 0 deletes.
    fn change(
        broker: &mut Broker,
        from: ConnectionId,
        user: &str,
        changes: &[(i8, i32)],
    ) -> Option<ErrorCode> {
        let mut request = AlterUserScramCredentialsRequest::default();
        for &(mechanism, iterations) in changes {
            let deletion =
                ScramCredentialDeletion::default().with_name(string(user)).with_mechanism(mechanism);
            let upsertion =
                ScramCredentialUpsertion::default().with_name(string(user)).with_mechanism(mechanism);
            let upsertion = upsertion.with_salt(vec![1; 128].into()).with_salted_password("x".into());
            request.deletions.extend((iterations == 0).then_some(deletion));
            request.upsertions.extend((iterations != 0).then(|| upsertion.with_iterations(iterations)));
        }
        ErrorCode::try_from_code(broker.call(from, 0, request).results[0].error_code)
    }

    fn describe(broker: &mut Broker, from: ConnectionId, users: &[&str]) -> String {
        let users = users.iter().map(|user| UserName::default().with_name(string(*user))).collect();
        let response =
            broker.call(from, 0, DescribeUserScramCredentialsRequest::default().with_users(Some(users)));
        response.results.iter().fold(response.error_code.to_string(), |text, it| {
            let found: Vec<_> = it.credential_infos.iter().map(|it| (it.mechanism, it.iterations)).collect();
            format!("{text}, {} {} {found:?}", it.user, it.error_code)
        })
    }

    #[test]
    fn administrator_makes_one_valid_change_for_each_user() {
        let broker = &mut Broker::start();
        let [admin, producer] = ["admin", "producer"].map(|user| broker.connect(user));
        for (from, user, first, error) in [
            (producer, "ann", (2, 4096), ErrorCode::ClusterAuthorizationFailed),
            (admin, "", (2, 4096), ErrorCode::UnacceptableCredential),
            (admin, "ann", (2, 4095), ErrorCode::UnacceptableCredential),
            (admin, "ann", (3, 4096), ErrorCode::UnsupportedSaslMechanism),
            (admin, "ann", (2, 4096), ErrorCode::DuplicateResource),
            (admin, "ann", (2, 0), ErrorCode::ResourceNotFound),
        ] {
            assert_eq!(change(broker, from, user, &[first, (1, 4096)]), Some(error));
        }
        assert_eq!([describe(broker, admin, &[]), describe(broker, producer, &[])], ["0", "31"]);
        assert_eq!(change(broker, admin, "ann", &[(1, 4096)]), None);
        assert_eq!(change(broker, admin, "ann", &[(2, 16_384)]), None);
        assert_eq!(change(broker, admin, "ann", &[(1, 0), (2, 0)]), Some(ErrorCode::DuplicateResource));
        assert_eq!(describe(broker, admin, &[]), "0, ann 0 [(1, 4096), (2, 16384)]");
        assert_eq!(describe(broker, admin, &["ann", "bob", "ann"]), "0, ann 92 [], bob 91 []");
        assert_eq!(describe(broker, producer, &["ann", "bob"]), "31, ann 31 [], bob 31 []");
        assert_eq!(broker.node.stored_user("ann").unwrap().1, broker::Permissions::default());
    }

    /// As `malachi user create` stores it with `MALACHI_KAFKA_SCRAM`.
    const WITH_DERIVED: &str = "$hash;SCRAM-SHA-256$4096:a$b:c;SCRAM-SHA-512$4096:a$b:c";

    fn derive_verifiers(config: &mut broker::Config) {
        for user in &mut config.seed_users {
            user.hash = WITH_DERIVED.into();
        }
    }

    #[test]
    fn derived_verifiers_are_neither_listed_nor_deleted() {
        let broker = &mut Broker::with(derive_verifiers);
        let admin = broker.connect("admin");
        assert_eq!(change(broker, admin, "ann", &[(2, 4096)]), None);
        assert_eq!(describe(broker, admin, &[]), "0, ann 0 [(2, 4096)]");
        assert_eq!(describe(broker, admin, &["admin"]), "0, admin 91 []");
        assert_eq!(change(broker, admin, "admin", &[(2, 0)]), Some(ErrorCode::PolicyViolation));
        assert_eq!(broker.node.lookup_password_hash("admin"), Some(WITH_DERIVED));
    }

    #[test]
    fn only_a_replaced_credential_leaves_connections_open() {
        let broker = &mut Broker::with(derive_verifiers);
        let [admin, with_password] = ["admin", "producer"].map(|user| broker.connect(user));
        assert_eq!(change(broker, admin, "producer", &[(2, 4096)]), None);
        assert!(broker.is_closed(with_password));
        assert_eq!(describe(broker, admin, &[]), "0, producer 0 [(2, 4096)]");

        let with_credential = broker.connect("producer");
        let session = broker.session("producer");
        assert_eq!(change(broker, admin, "producer", &[(2, 8192)]), None);
        let request = kafka::messages::InitProducerIdRequest::default().with_transactional_id(None);
        assert_eq!(broker.call(with_credential, 1, request).error_code, 0, "it keeps its permissions");
        assert_eq!(broker.node.user_info(&session), None, "a token ends");
        let login = broker::Login::Succeeded {
            username: "producer".into(),
            address: "192.0.2.1".into(),
            revision: session.revision,
        };
        let overtaken = broker.ask(|id| broker::Event::Login { id, login });
        assert_eq!(overtaken, broker::Reply::Failed(Reason::StalePermissions));

        assert_eq!(change(broker, admin, "producer", &[(2, 0)]), None);
        assert!(broker.is_closed(with_credential));
    }

    #[test]
    fn user_with_a_password_is_refused_until_the_cluster_is_finalized() {
        let broker = &mut Broker::with(|config| {
            derive_verifiers(config);
            config.seed_users[3].hash = "$sso$id".into();
            config.machine_version_pin = Some(broker::MachineVersion::SHARE_GROUPS);
        });
        let admin = broker.connect("admin");
        assert_eq!(change(broker, admin, "producer", &[(2, 4096)]), Some(ErrorCode::UnsupportedVersion));
        assert_eq!(change(broker, admin, "producer", &[(2, 0)]), Some(ErrorCode::PolicyViolation));
        assert_eq!(change(broker, admin, "nobody", &[(2, 4096)]), Some(ErrorCode::PolicyViolation));
        assert_eq!(change(broker, admin, "ann", &[(2, 4096)]), None);
        assert_eq!(describe(broker, admin, &[]), "0, ann 0 [(2, 4096)]");
        assert!(broker.node.lookup_password_hash("ann").unwrap().starts_with("$none;"));

        let session = broker.session("admin");
        let change = NewPassword::Create { username: "bob".into(), permissions: Default::default() };
        let request = broker::Request::SetPassword { change, hash: "$scram".into() };
        let restored = broker.ask(|id| broker::Event::Request { id, session, request });
        assert_eq!(restored, broker::Reply::Failed(Reason::UpgradePending));
    }

    #[test]
    fn verifiers_are_stored_with_the_hash() {
        const HASH: &str = "$hash;SCRAM-SHA-256$4096:a$b:c";
        let mut broker = Broker::with(|config| config.seed_users[0].hash = HASH.into());
        let session = broker.session("admin");
        let change = NewPassword::Change { username: "nobody".into() };
        let request = broker::Request::SetPassword { change, hash: HASH.into() };
        assert_eq!(broker.ask(|id| broker::Event::Request { id, session, request }), broker::Reply::DONE);
        assert_eq!(["admin", "nobody"].map(|user| broker.node.lookup_password_hash(user)), [Some(HASH); 2]);
    }
}
