//! The `hello` response.

use bytes::{BufMut, Bytes, BytesMut};
use types::ControlPlaneId;
use types::codec::{Error, Reader, Writer};

/// The broker's version, features and limits. All limits are inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Name and version, for logs; never null.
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
    pub cluster_id: Option<ControlPlaneId>,
    /// The advertised `host:port` of other brokers in the cluster; see [`crate::features::BROKER_DISCOVERY`].
    pub brokers: Vec<Bytes>,
}

impl Hello {
    /// Maximum length of [`brokers`](Self::brokers).
    pub const BROKERS_MAX: usize = 16;

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            server: reader.opt_blob()?.ok_or(Error::Invalid("a null name"))?,
            features: reader.u64()?,
            frame_bytes_max: reader.u32()?,
            fetch_records_max: reader.u32()?,
            fetch_wait_ms_max: reader.u32()?,
            stream_window_max: reader.u32()?,
            cluster_id: if reader.remaining() > 0 { Some(ControlPlaneId(reader.u128()?)) } else { None },
            brokers: if reader.remaining() > 0 { Self::decode_brokers(reader)? } else { Vec::new() },
        })
    }

    fn decode_brokers(reader: &mut Reader) -> Result<Vec<Bytes>, Error> {
        match reader.count(size_of::<u32>())? {
            count @ 1..=Self::BROKERS_MAX => (0..count).map(|_| reader.blob()).collect(),
            _ => Err(Error::Invalid("an empty or oversized broker list")),
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_opt_blob(Some(&self.server));
        out.put_u64(self.features);
        out.put_u32(self.frame_bytes_max);
        out.put_u32(self.fetch_records_max);
        out.put_u32(self.fetch_wait_ms_max);
        out.put_u32(self.stream_window_max);
        if let Some(cluster_id) = self.cluster_id {
            out.put_u128(cluster_id.0);
            if !self.brokers.is_empty() {
                out.put_count(self.brokers.len());
                self.brokers.iter().for_each(|address| out.put_blob(address));
            }
        }
    }
}
