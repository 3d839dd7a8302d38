//! If a Kafka batch is accepted, Kafka consumers and native readers get the same records from it.
//!
//! The input is the part of the batch after its checksum. The target adds the rest, which the fuzzer could
//! not guess.

use kafka::batch::{self, Builder, Codec, Record};
use kafka::client;
use types::codec::Reader;

pub(crate) fn run(input: &[u8]) -> bool {
    let len = input.len() as u32 + 9;
    let crc = crc32c::crc32c(input);
    let wire = [&[0; 8][..], &len.to_be_bytes(), &[0, 0, 0, 0, 2], &crc.to_be_bytes(), input].concat();
    // Neither a wrong length nor damage on disk may cause a panic.
    let _ = (batch::validate(input, 11, usize::MAX), batch::to_native(input));
    let Ok(valid) = batch::validate(&wire, 11, 1 << 20) else { return false };

    let fetched = client::fetched(&batch::serve(&valid.stored, 0, None).unwrap().concat()).unwrap();
    assert_eq!(fetched.next_offset, Some(fetched.records.len() as i64));
    let encoded = batch::to_native(&valid.stored).unwrap();
    let mut reader = Reader::new(encoded.clone());
    let mut rebuilt = Builder::new(0, 0);
    for (offset, record) in (0..).zip(fetched.records) {
        let start = encoded.len() - reader.remaining();
        let native = types::record::Record::decode(&mut reader).unwrap();
        rebuilt.push_native(offset, &encoded[start..encoded.len() - reader.remaining()]).unwrap();
        assert!(record.offset == offset && record.timestamp <= valid.header.max_timestamp);
        assert_eq!((record.key, record.value.unwrap_or_default()), (native.key, native.value));
    }
    reader.finish().unwrap();
    for wire in [rebuilt.finish(None), batch::serve(&valid.stored, 0, Some(1)).unwrap().concat().into()] {
        assert_eq!(client::fetched(&wire).unwrap().next_offset, fetched.next_offset);
    }
    true
}

/// Each codec as we encode it, and as a real client does, with headers and the optional framing.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let records = [Record::new(5, Some(b"key"), Some(&[b'v'; 40])), Record::new(-1, None, None)];
    let ours = Codec::ALL.map(|codec| client::batch(&records, codec, None).to_vec());
    let golden = include_str!("../../core/kafka/src/batch/golden.hex").lines().flat_map(crate::from_hex);
    golden.chain(ours).map(|wire| wire[21..].to_vec()).collect()
}
