//! The refusal of a login.
//!
//! ```text
//! error payload = reason:str [retry_after_ms:u32]
//! ```

use std::time::Duration;

use types::codec::Reader;

use super::{Reply, put_error};
use crate::{Reason, VectoredBuf};

/// An error response to the first frame of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginRefusal {
    pub reason: Reason,
    /// When the same login may succeed, rounded up to milliseconds. Only for clients that advertise
    /// [`LOGIN_RETRY`](crate::features::LOGIN_RETRY); without it, the frame is an ordinary error.
    pub retry_after: Option<Duration>,
}

impl LoginRefusal {
    /// Appends the frame to `out`, including its length prefix.
    pub fn encode(&self, correlation_id: u32, out: &mut VectoredBuf) {
        let millis =
            |delay: Duration| u32::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX);
        let trailer = self.retry_after.map(|delay| millis(delay).to_be_bytes());
        put_error(out, correlation_id, self.reason.as_str().as_bytes(), trailer.as_slice().as_flattened());
    }

    /// Returns `None` unless `reply` is a well-formed error whose reason this build knows.
    #[must_use]
    pub fn decode(reply: &Reply) -> Option<Self> {
        let mut reader = Reader::new(reply.payload.clone());
        let reason = Reason::from_token(&reader.opt_blob().ok()??).filter(|_| !reply.ok)?;
        let millis = if reader.remaining() == 0 { None } else { Some(reader.u32().ok()?) };
        reader.finish().ok()?;
        Some(Self { reason, retry_after: millis.map(|millis| Duration::from_millis(millis.into())) })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Buf;

    use super::*;

    #[test]
    fn the_delay_follows_an_ordinary_error() {
        for (retry_after, tail) in [(None, &[][..]), (Some(Duration::from_millis(258)), &[0, 0, 1, 2])] {
            let refusal = LoginRefusal { reason: Reason::Overloaded, retry_after };
            let mut out = VectoredBuf::new();
            refusal.encode(7, &mut out);
            let body = out.copy_to_bytes(out.remaining()).slice(4..);
            assert_eq!(body, [b"\0\0\0\x07\0\x01\x01\0\0\0\x0aoverloaded", tail].concat());
            assert_eq!(LoginRefusal::decode(&Reply::split(body).unwrap()), Some(refusal));
        }
    }
}
