//! Denials of the administrative requests that have no event of their own, such as descriptions and dry runs.
//!
//! Producers and consumers retry without end, so their denials are only counted in the metrics.

use broker::Request;
use broker::api::kafka::Request as KafkaRequest;
use wire::ApiKey;

use super::{Change, Kind};

impl Change {
    /// Describes a request of the native protocol or of the HTTP API that is audited only if it is denied.
    pub fn if_denied(request: &Request) -> Option<Self> {
        is_administrative(request).then(|| Self::denial(&request.needs().target()))
    }

    pub(crate) fn denial(target: &str) -> Self {
        Self::new(Kind::AccessDenied, target.as_bytes())
    }
}

fn is_administrative(request: &Request) -> bool {
    match request {
        Request::Wire(request) => !matches!(
            request.api_key(),
            ApiKey::NewProducer
                | ApiKey::Routes
                | ApiKey::DescribeLayout
                | ApiKey::FetchOffset
                | ApiKey::FetchRecord
                | ApiKey::SeekRecord
                | ApiKey::Commit
                | ApiKey::LeaveGroup
                | ApiKey::StreamAck
        ),
        Request::Kafka(request) => matches!(**request, KafkaRequest::Import(_)),
        Request::AtLeader(_) | Request::Overview(_) | Request::CheckAdmin => true,
        _ => false,
    }
}
