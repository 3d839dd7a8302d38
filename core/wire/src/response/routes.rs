//! Routing hints that let a client produce directly to each range's primary and avoid a forwarding hop.
//!
//! Routes are only hints: any broker accepts any record, and a route may be stale on arrival. Keys that no
//! route covers go to the responding broker.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};

/// Broker index that means "use the responding broker".
const NO_BROKER: u16 = u16::MAX;
/// Encoded size of a route: key end and broker index.
const ROUTE_BYTES: usize = 8 + 2;

/// A topic's routing table, by key position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The topic has `2^keyspace_bits` key positions.
    pub keyspace_bits: u8,
    /// Identifies the hash function that maps a key to its position.
    pub key_hash: u8,
    /// `host:port` of each broker that a route refers to, excluding the responding broker.
    pub brokers: Vec<Bytes>,
    /// Contiguous routes in key order, starting at position 0.
    pub routes: Vec<Route>,
}

/// The preferred broker for a span of key positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// Exclusive end position. Greater than the previous route's end.
    pub key_end: u64,
    /// Index into [`Routes::brokers`]; `None` to use the responding broker.
    pub broker: Option<u16>,
}

impl Routes {
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let (keyspace_bits, key_hash) = (reader.u8()?, reader.u8()?);
        let mut brokers = Vec::new();
        for _ in 0..reader.count(4)? {
            brokers.push(reader.blob()?);
        }
        let (mut routes, mut previous_end) = (Vec::new(), 0);
        for _ in 0..reader.count(ROUTE_BYTES)? {
            let (key_end, broker) = (reader.u64()?, reader.u16()?);
            let broker = (broker != NO_BROKER).then_some(broker);
            if key_end <= previous_end || broker.is_some_and(|broker| usize::from(broker) >= brokers.len()) {
                return Err(Error::Invalid("a route"));
            }
            previous_end = key_end;
            routes.push(Route { key_end, broker });
        }
        Ok(Self { keyspace_bits, key_hash, brokers, routes })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.keyspace_bits);
        out.put_u8(self.key_hash);
        out.put_count(self.brokers.len());
        self.brokers.iter().for_each(|broker| out.put_blob(broker));
        out.put_count(self.routes.len());
        for route in &self.routes {
            out.put_u64(route.key_end);
            out.put_u16(route.broker.unwrap_or(NO_BROKER));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn round_trip(routes: &Routes) -> Result<Routes, Error> {
        let mut out = BytesMut::new();
        routes.encode(&mut out);
        Routes::decode(&mut Reader::new(out.freeze()))
    }

    #[test]
    fn routes_must_ascend_and_reference_listed_brokers() {
        let route = |key_end, broker| Route { key_end, broker };
        let routes = |routes: &[Route]| Routes {
            keyspace_bits: 4,
            key_hash: 1,
            brokers: vec!["b:4040".into()],
            routes: routes.to_vec(),
        };
        let good = routes(&[route(4, Some(0)), route(8, None), route(16, Some(0))]);
        assert_eq!(round_trip(&good), Ok(good));
        for bad in [&[route(0, None)][..], &[route(4, None), route(4, Some(0))], &[route(4, Some(1))]] {
            assert!(round_trip(&routes(bad)).is_err(), "{bad:?}");
        }
    }
}
