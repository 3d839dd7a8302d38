//! Routing hints that let a client produce directly to each range's primary and avoid a forwarding hop.
//!
//! Routes are only hints: any broker accepts any record, and a route may be stale on arrival. Keys that no
//! route covers go to the responding broker.

use bytes::Bytes;
use types::codec::Codec;
use types::keyspace::KeyHash;

use crate::formats::NoneAs;

/// A topic's routing table, by key position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Route {
    /// Exclusive end position. Greater than the previous route's end.
    pub key_end: u64,
    /// Index into [`Routes::brokers`]; `None` to use the responding broker.
    #[codec(with = NoneAs<{ u16::MAX }>)]
    pub broker: Option<u16>,
}

impl Routes {
    /// The topic's hash, if this build knows it. The routes of a fixed topic end at the hash's modulus.
    #[must_use]
    pub fn hash(&self) -> Option<KeyHash> {
        match self.key_hash {
            KeyHash::MURMUR2_ID => KeyHash::murmur2(self.routes.last()?.key_end),
            id => KeyHash::from_id(id),
        }
    }

    fn is_valid(&self) -> bool {
        let ends = std::iter::once(0).chain(self.routes.iter().map(|route| route.key_end));
        let mut brokers = self.routes.iter().filter_map(|route| route.broker);
        ends.is_sorted_by(|a, b| a < b) && brokers.all(|broker| usize::from(broker) < self.brokers.len())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn routes_must_ascend_and_reference_listed_brokers() {
        let route = |key_end, broker| Route { key_end, broker };
        let routes = |routes: &[Route]| Routes {
            keyspace_bits: 4,
            key_hash: 1,
            brokers: vec!["b:4040".into()],
            routes: routes.to_vec(),
        };
        let round_trip = |routes: &Routes| Routes::from_bytes(routes.to_bytes());
        let good = routes(&[route(4, Some(0)), route(8, None), route(16, Some(0))]);
        assert_eq!(round_trip(&good), Ok(good));
        for bad in [&[route(0, None)][..], &[route(4, None), route(4, Some(0))], &[route(4, Some(1))]] {
            assert!(round_trip(&routes(bad)).is_err(), "{bad:?}");
        }
    }
}
