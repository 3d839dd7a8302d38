//! Malformed messages that random mutation rarely produces.

use super::*;

#[test]
fn null_header_parts_make_a_produce_malformed() {
    let record = |header: &[u8]| [&[0; 13][..], &[0, 0, 0, 1], header].concat();
    // Padded so that the count alone would not be refused.
    let name_is_null = record(&[0, 1, 0, 0, 0, 3, 9, 9, 9]);
    let value_is_null = record(&[1, 0, 0, 0, 3, 9, 9, 9, 0]);
    for record in [name_is_null, value_is_null] {
        let payload = [&[1, 0, 0, 0, 1, b't', 0, 0, 0, 1][..], &record].concat();
        assert!(Request::decode(ApiKey::Produce, payload.into()).is_err());
    }
}

#[test]
fn produce_count_must_match_records() {
    let produce =
        Produce::new(b"t", &[Record { key: None, value: Bytes::new(), timestamp: 0, headers: vec![] }]);
    for (count, is_ok) in [(0, false), (1, true), (2, false), (u32::MAX, false)] {
        let request = Request::Produce(Produce { count, ..produce.clone() });
        let payload = encode_request(&request, 1).freeze().slice(10..);
        assert_eq!(Request::decode(ApiKey::Produce, payload).is_ok(), is_ok, "{count}");
    }
    let none = Request::Produce(Produce::new(b"t", &[]));
    let payload = encode_request(&none, 1).freeze().slice(10..);
    assert_eq!(Request::decode(ApiKey::Produce, payload), Ok(none));
}

#[test]
fn batch_count_must_match_records_and_be_nonzero() {
    let record = Record { key: None, value: Bytes::from_static(b"v"), timestamp: 0, headers: vec![] };
    let Produce { records, .. } = Produce::new(b"", &[record.clone(), record]);
    let decode = |count, records: &Bytes| {
        let batch = Batch {
            compression: types::Compression::None,
            append_time: 1,
            count,
            crc: 0,
            records: records.clone(),
        };
        let page =
            BatchPage { batches: vec![batch], next_cursor: Bytes::from_static(b"c"), ..BatchPage::default() };
        let body = encode_response(&Response::Ok(Payload::Batches(page)), 1).freeze().slice(4..);
        Reply::split(body).unwrap().decode(ApiKey::FetchBatches)
    };
    for (count, is_ok) in [(1, false), (2, true), (3, false), (u32::MAX, false)] {
        assert_eq!(decode(count, &records).is_ok(), is_ok, "{count}");
    }
    assert!(decode(0, &Bytes::new()).is_err());
    assert!(decode(2, &records.slice(..records.len() - 1)).is_err());
}

#[test]
fn checksum_detects_a_flipped_bit() {
    let record = Record { key: None, value: Bytes::from_static(b"value"), timestamp: 0, headers: vec![] };
    let batch = ProduceBatch::from_produce(Produce::new(b"", &[record]));
    let good = Batch {
        compression: types::Compression::None,
        append_time: 1,
        count: 1,
        crc: batch.crc,
        records: batch.records,
    };
    assert!(good.has_valid_checksum());
    let mut bytes = good.records.to_vec();
    bytes[6] ^= 1;
    assert!(!Batch { records: bytes.into(), ..good }.has_valid_checksum());
}

#[test]
fn unknown_topic_state_is_rejected() {
    let name = [1, 0, 0, 0, 1, b't'];
    let summary =
        |state: u8| [&[0, 0, 0, 1, 0, 0][..], &[0, 0, 0, 1], &name, &[state], &[0; 25], &[0]].concat();
    let decode = |body: Vec<u8>| Reply::split(body.into()).unwrap().decode(ApiKey::ListTopics);
    assert!(decode(summary(2)).is_ok());
    assert!(decode(summary(3)).is_err());
}

#[test]
fn invalid_error_codes_and_reason_tokens_are_rejected() {
    assert!(Reply::split(Bytes::from_static(&[0, 0, 0, 1, 0, 2])).is_err());
    let error = |token: &[u8]| {
        let head = [0, 0, 0, 1, 0, 1, 1, 0, 0, 0, token.len() as u8];
        Reply::split(Bytes::from([&head[..], token].concat())).unwrap().decode(ApiKey::Produce)
    };
    assert_eq!(error(b"timeout"), Ok(Response::Error(Reason::Timeout)));
    assert_eq!(
        error(b"of_a_later_release"),
        Ok(Response::UnknownError(Bytes::from_static(b"of_a_later_release")))
    );
    assert!(error(b"").is_err());
    assert!(error(b"\x1b[2J").is_err());
    assert!(error(&[b'a'; 65]).is_err());
}
