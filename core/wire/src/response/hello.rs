//! The `hello` response.

use bytes::Bytes;
use types::ControlPlaneId;
use types::codec::Codec;

use crate::formats::{NonNull, Present};

/// The broker's version, features and limits. All limits are inclusive.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Hello {
    /// Name and version, for logs.
    #[codec(with = NonNull)]
    pub server: Bytes,
    /// The broker's [`crate::features`] bits. Unknown bits are ignored.
    pub features: u64,
    /// Maximum request body, in bytes. Responses stay within this limit too.
    pub frame_bytes_max: u32,
    /// Maximum records per page or push.
    pub fetch_records_max: u32,
    /// Maximum long-poll timeout, in milliseconds.
    pub fetch_wait_ms_max: u32,
    /// Maximum push stream window, in records.
    pub stream_window_max: u32,
    /// The broker's cluster. Present only if both sides advertise [`crate::features::CLUSTER_ID`], because
    /// older clients reject trailing bytes.
    #[codec(trailing, with = Present)]
    pub cluster_id: Option<ControlPlaneId>,
    /// The advertised `host:port` of other brokers in the cluster; see [`crate::features::BROKER_DISCOVERY`].
    #[codec(trailing, len = 1..=Self::BROKERS_MAX)]
    pub brokers: Vec<Bytes>,
}

impl Hello {
    /// Maximum length of [`brokers`](Self::brokers).
    pub const BROKERS_MAX: usize = 16;
}
