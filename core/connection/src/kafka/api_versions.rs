//! ApiVersions: the requests and features that the listener supports.

use kafka::messages::api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey};
use kafka::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka::{ErrorCode, string};

use super::Call;

/// The levels of a feature that the listener supports, and the one that is in effect.
pub(super) struct Feature {
    pub(super) name: &'static str,
    min: i16,
    max: i16,
    pub(super) level: i16,
}

/// Tools derive the broker's release from `metadata.version`, in which 25 is Kafka 4.0.
pub(super) fn features(cx: &Call) -> [Feature; 4] {
    [
        Feature { name: "group.version", min: 0, max: 1, level: 1 },
        Feature { name: "metadata.version", min: 25, max: 25, level: 25 },
        Feature { name: "share.version", min: 0, max: 2, level: if cx.has_share_groups { 2 } else { 0 } },
        Feature { name: "transaction.version", min: 0, max: 2, level: 2 },
    ]
}

pub(super) async fn api_versions(cx: &Call, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let response = ApiVersionsResponse::default();
    if cx.version >= 3
        && !(is_label(&request.client_software_name) && is_label(&request.client_software_version))
    {
        return response.with_error_code(ErrorCode::InvalidRequest.code());
    }
    if request.cluster_id.is_some() != (request.node_id != -1) {
        return response.with_error_code(ErrorCode::InvalidRequest.code());
    }
    // Another node than the intended one does no harm, because any node serves any partition.
    if request.cluster_id.as_ref().is_some_and(|id| *id != super::admin::cluster_id(cx)) {
        return response.with_error_code(ErrorCode::RebootstrapRequired.code());
    }
    let name = &request.client_software_name;
    let version = &request.client_software_version;
    let is_librdkafka =
        name.starts_with("confluent-kafka") || name.contains("rdkafka") || version.contains("rdkafka");
    cx.state(|state| state.is_librdkafka = is_librdkafka);
    cx.state(|state| state.is_sarama = name.as_str() == "sarama");
    cx.state(|state| state.commits_true_epochs = is_librdkafka || name.as_str() == "apache-kafka-java");
    // Older clients cannot parse a lowest level of 0.
    let supported =
        features(cx).into_iter().filter(|feature| feature.min > 0 || cx.version >= 4).map(|feature| {
            let supported = SupportedFeatureKey::default().with_name(string(feature.name));
            supported.with_min_version(feature.min).with_max_version(feature.max)
        });
    let finalized = features(cx).into_iter().filter(|feature| feature.level > 0).map(|feature| {
        let finalized = FinalizedFeatureKey::default().with_name(string(feature.name));
        finalized.with_min_version_level(feature.level).with_max_version_level(feature.level)
    });
    response
        .with_api_keys(kafka::api_versions())
        .with_supported_features(supported.collect())
        // The Java client ignores the features at the default of -1.
        .with_finalized_features_epoch(0)
        .with_finalized_features(finalized.collect())
}

/// Kafka's rule for the name and version of a client's software (KIP-511).
fn is_label(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text.chars().all(|c| is_plain(c) || "-.".contains(c))
}
