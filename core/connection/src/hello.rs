//! What the broker says about itself in response to `hello`.

use bytes::Bytes;
use types::limits;
use wire::features;
use wire::response::Hello;

use crate::Settings;

pub(crate) fn full(frame_bytes_max: usize) -> Hello {
    let server = concat!("malachi/", env!("CARGO_PKG_VERSION"));
    Hello {
        server: Bytes::from_static(server.as_bytes()),
        features: features::BASELINE,
        cluster_id: None,
        brokers: Vec::new(),
        frame_bytes_max: u32::try_from(frame_bytes_max).unwrap_or(u32::MAX),
        fetch_records_max: limits::FETCH_RECORDS_MAX,
        fetch_wait_ms_max: limits::FETCH_WAIT_MS_MAX,
        stream_window_max: limits::STREAM_WINDOW_MAX,
    }
}

/// Anybody may ask for this, so it omits the version, the limits and the other brokers.
pub(crate) fn early(settings: Settings) -> Hello {
    let mode = if settings.is_development { features::DEVELOPMENT } else { 0 };
    Hello {
        server: Bytes::from_static(b"malachi"),
        features: features::EARLY_HELLO | features::CLUSTER_ID | mode,
        frame_bytes_max: 0,
        fetch_records_max: 0,
        fetch_wait_ms_max: 0,
        stream_window_max: 0,
        cluster_id: Some(settings.cluster_id),
        brokers: Vec::new(),
    }
}
