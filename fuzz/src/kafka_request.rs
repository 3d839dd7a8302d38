//! Decoding a Kafka request takes bounded memory. The decoder's debug assertion also fails if the bounds
//! check and the library disagree about where the request ends.

use bytes::Bytes;
use kafka::consumer;

pub(crate) fn run(input: &[u8]) -> bool {
    if let Some(topics) = consumer::subscribed_topics(input) {
        assert_eq!(consumer::subscribed_topics(&consumer::subscription(&topics)), Some(topics));
    }
    if let Some(topics) = consumer::assigned_partitions(input) {
        assert_eq!(consumer::assigned_partitions(&consumer::assignment(&topics)), Some(topics));
    }
    kafka::decode(Bytes::copy_from_slice(input)).is_ok()
}
