//! Lists and changes SCRAM credentials for Kafka's API.
//!
//! The API sees only the credentials that it made. Operators such as Strimzi's delete every listed credential that
//! they do not manage, and must not lock out the users who have a password from our own tools.

use bytes::Bytes;
use metadata::cluster::scram::{self, Changes, Mechanism};
use metadata::cluster::{AccessChange, Command, UserName};
use metadata::machine::Version;
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::{Outcome, propose_cluster, ready};
use crate::api::event::RequestId;
use crate::api::kafka::scram::{Reply, Request};
use crate::context::Context;
use crate::metadata::{Catalog, cluster_error_reason};
use crate::runtime::ProposalError;
use crate::runtime::tags::admin::ClusterChange;

pub(crate) fn on_request(ctx: &mut Context, id: RequestId, request: Request) -> Outcome {
    match request {
        Request::Describe(names) => ready(describe(&ctx.meta, &names)),
        Request::Alter { user, changes } => alter(ctx, id, user, changes),
    }
}

/// Refuses an imported hash that release 0.5 could neither check nor restore, while the cluster can still go back.
pub(super) fn check_storable(meta: &Catalog, hash: &str) -> Result<(), Reason> {
    let is_new_format = scram::without_verifiers(hash) == scram::LAST_CREDENTIAL;
    if is_new_format && !can_end_passwords(meta) { Err(Reason::UpgradePending) } else { Ok(()) }
}

fn describe(meta: &Catalog, names: &SortedSet<String>) -> Reply {
    let mut described = SortedMap::new();
    for (name, user) in meta.cluster().users() {
        let hash = user.hash.as_str();
        let is_wanted = names.is_empty() || names.contains(name.as_str());
        if !is_wanted || scram::has_own_password(hash) {
            continue;
        }
        let with_iterations = |mechanism: Mechanism| {
            let iterations = mechanism.verifier(hash)?.split(['$', ':']).nth(1)?.parse().ok()?;
            Some((mechanism, iterations))
        };
        let found: Vec<_> = Mechanism::ALL.into_iter().filter_map(with_iterations).collect();
        if !found.is_empty() {
            described.insert(name.as_str().to_owned(), found);
        }
    }
    Reply(described)
}

fn alter(ctx: &mut Context, id: RequestId, user: Bytes, changes: Changes) -> Outcome {
    if !UserName::is_creatable(&user) {
        return Err(Reason::InvalidUsername);
    }
    let at = ctx.rt.wall;
    if can_end_passwords(&ctx.meta) {
        let change = AccessChange::SetCredentials { user, changes, at };
        return super::users::change_access(ctx, id, change, ClusterChange::User);
    }
    check_without_new_command(&ctx.meta, &user, &changes)?;
    propose_cluster(ctx, id, &Command::SetVerifiers { user, changes, at }, ClusterChange::User)
}

fn can_end_passwords(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6
}

/// `SetVerifiers` changes any user, and would report success while the user's password still logs in.
fn check_without_new_command(meta: &Catalog, user: &[u8], changes: &Changes) -> Result<(), Reason> {
    let Some(account) = str::from_utf8(user).ok().and_then(|name| meta.cluster().user(name)) else {
        return Ok(());
    };
    let hash = account.hash.as_str();
    // This reports the refusals that finalizing would not lift.
    scram::changed_hash(hash, changes)
        .map_err(|refusal| cluster_error_reason(ProposalError::Refused(refusal)))?;
    if scram::has_own_password(hash) { Err(Reason::UpgradePending) } else { Ok(()) }
}
