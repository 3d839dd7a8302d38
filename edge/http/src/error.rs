//! The error of every HTTP handler, and the status code of each wire [`Reason`].

use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use wire::Reason;

/// A failed request. Its reason is `errors.<area>.<name>`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    pub(super) status: StatusCode,
    area: &'static str,
    pub(super) name: &'static str,
    message: String,
    pub(super) retry_after_ms: Option<u64>,
}

/// The body of every error response.
#[derive(Debug, serde::Serialize, utoipa::ToSchema)]
#[schema(as = Error)]
pub(crate) struct ErrorBody {
    /// Always `err`.
    s: &'static str,
    /// A stable key for programs, in the form `errors.<area>.<name>`.
    #[schema(example = "errors.topic.no_such_topic")]
    pub(super) reason: String,
    /// The cause and the next step, for people. The wording may change.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schema(required)]
    pub(super) message: String,
    /// How long to wait before retrying, if a rate limit was exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
}

impl ApiError {
    pub(super) fn new(
        status: StatusCode,
        area: &'static str,
        name: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self { status, area, name, message: message.into(), retry_after_ms: None }
    }

    /// A 400 for a malformed path, query or body.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "request", "invalid_request", message)
    }

    /// A 404 for a path that is not served.
    pub(super) fn not_found() -> Self {
        let message = "This path does not exist. /api/v1/openapi.json lists the routes.";
        Self::new(StatusCode::NOT_FOUND, "request", "not_found", message)
    }

    /// A 500 for a reply that does not match its request, which is a bug.
    #[track_caller]
    pub(super) fn unexpected_reply() -> Self {
        let location = std::panic::Location::caller();
        tracing::error!(%location, "unexpected reply from the core");
        Reason::InternalError.into()
    }

    pub(super) fn with_message(self, message: impl Into<String>) -> Self {
        Self { message: message.into(), ..self }
    }

    /// Adds `Retry-After` and `retry_after_ms`, both rounded up.
    pub(super) fn retry_after(self, wait: Duration) -> Self {
        let millis = u64::try_from(wait.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Self { retry_after_ms: Some(millis.max(1)), ..self }
    }

    pub(super) fn is(&self, reason: Reason) -> bool {
        self.name == name(reason)
    }

    /// The broker's refusal that has this error's name.
    pub(super) fn reason(&self) -> Option<Reason> {
        Reason::from_token(self.name.as_bytes())
    }

    pub(super) fn body(&self) -> ErrorBody {
        let reason = format!("errors.{}.{}", self.area, self.name);
        ErrorBody { s: "err", reason, message: self.message.clone(), retry_after_ms: self.retry_after_ms }
    }

    /// Builds the response around `body`, which differs between the two ports.
    pub(super) fn respond_with(self, body: ErrorBody) -> Response {
        let mut response = (self.status, axum::Json(body)).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(r#"Bearer realm="Malachi Dashboard""#);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(millis) = self.retry_after_ms {
            response.headers_mut().insert(header::RETRY_AFTER, millis.div_ceil(1000).into());
        }
        // For the dashboard's middleware, which restates errors in its own format.
        response.extensions_mut().insert(self);
        response
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = self.body();
        self.respond_with(body)
    }
}

impl From<Reason> for ApiError {
    fn from(reason: Reason) -> Self {
        let (area, status) = classify(reason);
        Self::new(status, area, name(reason), format!("{} {}", reason.description(), next_step(reason)))
    }
}

fn name(reason: Reason) -> &'static str {
    if reason == Reason::PermissionDenied { "insufficient_permissions" } else { reason.as_str() }
}

/// Replaces the advice that applies only to the command line.
fn next_step(reason: Reason) -> &'static str {
    match reason {
        Reason::AlreadyExists | Reason::UserExists => "Choose another name.",
        Reason::GroupActive => {
            "Stop its consumers first. If all are native members, a reset can set `force`."
        }
        Reason::ConsumersMaySkip => "Stop those consumers, undelete with `force`, and start them again.",
        Reason::InvalidAcl => "Use a topic or group name, or a prefix followed by `*`.",
        Reason::InvalidCredentials => "Check both and try again.",
        Reason::InvalidPermissions | Reason::InvalidRole => "Use one of the allowed values.",
        Reason::InvalidPolicy => {
            "Use a name of 1 to 128 characters from `A-Z a-z 0-9 . _ @ : / + -` and only known settings. \
             Set `retention.read_max_age_ms` only with `retention.unread_max_age_ms`."
        }
        Reason::KafkaGroupActive => "Use another group name, or stop those consumers first.",
        Reason::NotNextRecord => "Choose one of the group's next records.",
        Reason::PermissionDenied => {
            "Ask an administrator for a higher role or for an ACL entry on the topic and the consumer group."
        }
        Reason::PolicyViolation => "Change the policy, or unbind the topic.",
        Reason::InvalidSetting => {
            "Keep `placement.min.domains` within `replication.factor`, \
             and `group.session.timeout.ms` within `group.hand.over.timeout.ms`."
        }
        Reason::NoSuchLoss => "Take the round or the token from the explanation of the range.",
        Reason::PolicyInUse => "Unbind those topics first, or set `force`.",
        Reason::RateLimitExceeded => "Wait a minute and retry.",
        _ => reason.next_step(),
    }
}

fn classify(reason: Reason) -> (&'static str, StatusCode) {
    use Reason as R;
    match reason {
        // Only a connection's first frame gets this.
        R::WrongPort => ("cluster", StatusCode::MISDIRECTED_REQUEST),
        R::AuthRequired
        | R::InvalidCredentials
        | R::MtlsAuthDisabled
        | R::MtlsAuthUnavailable
        | R::NoPeerCertificate
        | R::OidcAuthDisabled
        | R::OidcMisconfigured
        | R::SessionExpired => ("auth", StatusCode::UNAUTHORIZED),
        R::AccountLocked | R::PermissionDenied => ("auth", StatusCode::FORBIDDEN),
        R::StalePermissions => ("auth", StatusCode::SERVICE_UNAVAILABLE),
        R::RateLimitExceeded => ("auth", StatusCode::TOO_MANY_REQUESTS),
        R::InvalidPassword
        | R::InvalidPermissions
        | R::InvalidQuota
        | R::InvalidRole
        | R::InvalidUsername => ("user", StatusCode::BAD_REQUEST),
        R::UserNotFound => ("user", StatusCode::NOT_FOUND),
        R::LastAdministrator | R::UserExists => ("user", StatusCode::CONFLICT),
        R::InvalidAcl | R::InvalidOperation => ("acl", StatusCode::BAD_REQUEST),
        R::InvalidPolicy => ("policy", StatusCode::BAD_REQUEST),
        R::InvalidSetting => ("cluster", StatusCode::BAD_REQUEST),
        R::NoSuchLoss => ("topic", StatusCode::BAD_REQUEST),
        R::NoSuchPolicy => ("policy", StatusCode::NOT_FOUND),
        R::PolicyInUse | R::PolicyViolation => ("policy", StatusCode::CONFLICT),
        R::InvalidTopicName | R::InvalidReplicationFactor | R::InvalidTopicSetting | R::InvalidPartitions => {
            ("topic", StatusCode::BAD_REQUEST)
        }
        R::NoSuchTopic => ("topic", StatusCode::NOT_FOUND),
        R::AlreadyExists
        | R::TooManyTopics
        | R::RangeLimit
        | R::TopicDeleting
        | R::TopicTooLarge
        | R::Unroutable => ("topic", StatusCode::CONFLICT),
        R::ConsumersMaySkip
        | R::DeletionDisabled
        | R::NotImporting
        | R::TopicImporting
        | R::TopicFixed
        | R::TopicHasTransactions
        | R::TopicAssigned
        | R::Reassigning
        | R::InvalidAssignment
        | R::TopicNotFixed
        | R::NoSuchPartition
        | R::TopicPinned => ("topic", StatusCode::CONFLICT),
        R::NoSuchRange => ("range", StatusCode::NOT_FOUND),
        R::CannotSplit | R::NotBuddies | R::Sealed | R::TooManyRanges => ("range", StatusCode::CONFLICT),
        R::InvalidGroup => ("group", StatusCode::BAD_REQUEST),
        R::MemberEvicted | R::MemberFenced | R::MemberNameTaken | R::ProcessingTimeout => {
            ("group", StatusCode::CONFLICT)
        }
        R::NoSuchTransaction => ("transaction", StatusCode::NOT_FOUND),
        R::NoSuchGroup | R::NoSuchMember => ("group", StatusCode::NOT_FOUND),
        R::GroupActive
        | R::KafkaGroupActive
        | R::GroupReset
        | R::NotNextRecord
        | R::TooManyGroups
        | R::WrongGroupKind => ("group", StatusCode::CONFLICT),
        R::InvalidBatch
        | R::InvalidCursor
        | R::InvalidRecordId
        | R::InvalidTimestamp
        | R::KeyRequired
        | R::PositionBeyondEnd => ("records", StatusCode::BAD_REQUEST),
        R::NoSuchRecord => ("records", StatusCode::NOT_FOUND),
        R::DataLoss | R::RecordExpired | R::NoSuchStream | R::StreamClosed => ("records", StatusCode::GONE),
        R::OutOfOrder | R::OutOfWindow | R::ProducerFenced | R::ProducerForgotten => {
            ("records", StatusCode::CONFLICT)
        }
        R::MalformedRequest | R::UnexpectedFrame | R::UnknownApiKey | R::Unsupported => {
            ("request", StatusCode::BAD_REQUEST)
        }
        R::FrameTooLarge => ("request", StatusCode::PAYLOAD_TOO_LARGE),
        R::ConnectionLimitExceeded | R::GlobalLimitExceeded | R::RateLimited | R::TooManyStreams => {
            ("request", StatusCode::TOO_MANY_REQUESTS)
        }
        R::InvalidFlag | R::InvalidVnodeCount => ("cluster", StatusCode::BAD_REQUEST),
        R::NoSuchNode => ("cluster", StatusCode::NOT_FOUND),
        R::FlagUnsupported | R::LastNode | R::TooFewNodes | R::NodeNotDrained | R::UpgradePending => {
            ("cluster", StatusCode::CONFLICT)
        }
        R::StorageFull => ("cluster", StatusCode::INSUFFICIENT_STORAGE),
        R::InsufficientDomains
        | R::Migrating
        | R::NoBrokers
        | R::NoQuorum
        | R::NoRing
        | R::NotEnoughReplicas
        | R::NotLeaseHolder
        | R::NotOwner
        | R::ObjectStoreUnavailable
        | R::ObjectUnreadable
        | R::Overloaded
        | R::PersistFailed
        | R::ServerShutdown
        | R::Storage
        | R::Timeout
        | R::Unavailable
        | R::Unconfirmed
        | R::Unreachable => ("cluster", StatusCode::SERVICE_UNAVAILABLE),
        R::InternalError => ("server", StatusCode::INTERNAL_SERVER_ERROR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_rounded_up() {
        let error = ApiError::from(Reason::RateLimitExceeded).retry_after(Duration::from_micros(1500));
        assert_eq!(error.body().retry_after_ms, Some(2));
        let response = error.into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[header::RETRY_AFTER], "1");
    }
}
