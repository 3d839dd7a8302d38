//! Metadata, and the requests that administer topics, settings and ACLs.

mod acls;
mod cluster;
mod configs;
mod controller;
mod metadata;
mod partitions;
mod quotas;
mod reassignments;
#[cfg(test)]
mod tests;
mod topics;

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use interface::api::kafka::Exchange;
use kafka::{ErrorCode, StrBytes};
use types::Instant;
use types::collections::SortedMap;
use wire::Reason;

pub(super) use self::acls::{create_acls, delete_acls, describe_acls};
pub(super) use self::cluster::{alter_replica_log_dirs, cluster_id, describe_cluster, describe_log_dirs};
pub(super) use self::configs::{
    alter_configs, describe_configs, incremental_alter_configs, list_config_resources,
};
pub(super) use self::controller::{describe_quorum, unregister_broker, update_features};
pub(super) use self::metadata::metadata;
pub(super) use self::partitions::describe_topic_partitions;
pub(super) use self::quotas::{alter_client_quotas, describe_client_quotas};
pub(super) use self::reassignments::{
    alter_partition_reassignments, elect_leaders, list_partition_reassignments,
};
pub(super) use self::topics::{create_partitions, create_topics, delete_topics};
use super::Call;

/// Items of one request that are in progress together.
const CONCURRENCY: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Outlasts an election, but not a client's own timeout.
const RETRY_MS_MAX: i32 = 10_000;
/// A message may quote the request, and must fit a Kafka string.
const MESSAGE_CHARS_MAX: usize = 1000;

/// Sends a node request, and yields the contents of the reply `$variant` or a `Reason`.
macro_rules! ask {
    ($cx:expr, $request:expr, $variant:ident) => {
        $cx.send($request).await.and_then(|reply| match reply {
            interface::api::kafka::admin::Reply::$variant(it) => Ok(it),
            _ => Err(wire::Reason::InternalError),
        })
    };
}
use ask;

/// Why one item of a request failed.
#[derive(Clone, Debug)]
struct Failure {
    code: ErrorCode,
    message: StrBytes,
}

impl Failure {
    fn new(code: ErrorCode, message: &str) -> Self {
        Self { code, message: kafka::string(message.chars().take(MESSAGE_CHARS_MAX).collect::<String>()) }
    }
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        let code = match reason {
            Reason::PermissionDenied => {
                let message = "Topic authorization failed. `malachi acl list USER` shows the user's rules.";
                return Self::new(ErrorCode::TopicAuthorizationFailed, message);
            }
            Reason::NoSuchTopic => ErrorCode::UnknownTopicOrPartition,
            Reason::InvalidTopicName | Reason::Sealed => ErrorCode::InvalidTopicException,
            Reason::InvalidPartitions | Reason::TopicNotFixed => ErrorCode::InvalidPartitions,
            Reason::InvalidTopicSetting | Reason::TooFewNodes | Reason::UpgradePending => {
                ErrorCode::InvalidConfig
            }
            Reason::TooManyTopics | Reason::RangeLimit | Reason::TooManyRanges => ErrorCode::PolicyViolation,
            Reason::InvalidAssignment => ErrorCode::InvalidReplicaAssignment,
            Reason::InvalidReplicationFactor => ErrorCode::InvalidReplicationFactor,
            Reason::PolicyViolation => ErrorCode::PolicyViolation,
            Reason::DeletionDisabled => ErrorCode::TopicDeletionDisabled,
            Reason::RateLimited => ErrorCode::ThrottlingQuotaExceeded,
            Reason::InternalError => ErrorCode::UnknownServerError,
            Reason::TopicDeleting | Reason::Timeout => ErrorCode::RequestTimedOut,
            _ if reason.is_retriable() => ErrorCode::RequestTimedOut,
            _ => ErrorCode::InvalidRequest,
        };
        Self::new(code, reason.description().trim())
    }
}

/// For a request that needs a permission on the cluster.
fn cluster_failure(reason: Reason) -> Failure {
    match reason {
        Reason::PermissionDenied => {
            Failure::new(ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.")
        }
        other => other.into(),
    }
}

fn ensure(is_valid: bool, code: ErrorCode, message: &str) -> Result<(), Failure> {
    if is_valid { Ok(()) } else { Err(Failure::new(code, message)) }
}

/// The error code and message of a response.
fn status<T>(result: &Result<T, Failure>) -> (i16, Option<StrBytes>) {
    result.as_ref().err().map_or((0, None), |failure| (failure.code.code(), Some(failure.message.clone())))
}

/// Handles the items concurrently, and returns the results in their order.
pub(super) async fn each<T, F: Future>(items: Vec<T>, handle: impl Fn(T) -> F) -> Vec<F::Output> {
    let mut items = items.into_iter();
    let mut running = FuturesOrdered::new();
    let mut results = Vec::new();
    loop {
        running.extend(items.by_ref().take(CONCURRENCY - running.len()).map(&handle));
        let Some(result) = running.next().await else { return results };
        results.push(result);
    }
}

/// The first item with each key, and whether it is the only one.
fn distinct<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, bool)> {
    let mut counts = SortedMap::<K, usize>::new();
    items.iter().for_each(|item| *counts.entry(key(item)).or_default() += 1);
    items.into_iter().filter_map(|item| counts.remove(&key(&item)).map(|count| (item, count == 1))).collect()
}

fn ensure_unique(is_unique: bool) -> Result<(), Failure> {
    ensure(is_unique, ErrorCode::InvalidRequest, "The request has duplicate entries for this resource.")
}

fn deadline(cx: &Call, timeout_ms: i32) -> Instant {
    cx.now().plus(Duration::from_millis(timeout_ms.clamp(0, RETRY_MS_MAX).cast_unsigned().into()))
}

/// Repeats a change that was transiently refused, because admin clients do not retry single items.
async fn change<R: Exchange + Clone>(cx: &Call, deadline: Instant, request: R) -> Result<(), Reason> {
    loop {
        let result = cx.send(request.clone()).await.map(drop);
        if let Err(reason) = result
            && pause_to_retry(cx, deadline, reason).await
        {
            continue;
        }
        if cx.may_overdraw || result == Err(Reason::RateLimited) {
            quotas::throttle_mutations(cx).await;
        }
        return result;
    }
}

/// Returns false at once if the refusal is final, or no time is left.
async fn pause_to_retry(cx: &Call, deadline: Instant, reason: Reason) -> bool {
    let retry_at = cx.now().plus(RETRY_PAUSE);
    let is_transient = matches!(reason, Reason::Unavailable | Reason::Migrating | Reason::StalePermissions);
    if !is_transient || retry_at >= deadline {
        return false;
    }
    cx.sleep_until(retry_at).await;
    true
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
