//! Strategies for records and the requests that carry them.

use super::*;

prop_compose! {
    pub(super) fn record()(
        key in string(),
        value in bytes(900),
        timestamp in any::<u64>(),
        headers in prop::collection::vec((bytes(8), bytes(8)), 0..=4),
    ) -> Record {
        let headers = headers.into_iter().map(|(name, value)| Header { name, value }).collect();
        Record { key, value, timestamp, headers }
    }
}

pub(super) fn records() -> impl Strategy<Value = Vec<Record>> {
    prop::collection::vec(record(), 0..5)
}

prop_compose! {
    pub(super) fn produce()(topic in string(), records in records()) -> Produce {
        Produce { topic, ..Produce::new(b"", &records) }
    }
}

prop_compose! {
    // The codec verifies neither the checksum nor compressed records, so both can be arbitrary.
    pub(super) fn produce_batch()(
        produce in produce(), crc in any::<u32>(), flags in prop_oneof![Just(0_u8), any::<u8>()],
        compressed in bytes(40), count in any::<u32>(),
    ) -> ProduceBatch {
        let batch = ProduceBatch { crc, ..ProduceBatch::from_produce(produce) };
        if flags == 0 { batch } else { ProduceBatch { flags, records: compressed, count, ..batch } }
    }
}
