//! Translates produce, fetch and stream messages.

use broker::{Commit, Fetch, FetchFormat, Fetched, Membership, Produce, Request, StreamAck, Subscribe};
use types::{Compression, limits};
use wire::request::checksum;
use wire::response::{Batch, Page};
use wire::{BatchPage, Payload, Reason, Response, Str};

/// Overhead of an uncompressed produce request, excluding the topic name and records.
const PLAIN_REQUEST_BYTES: usize = wire::request::ENVELOPE_BYTES + 5 + 4;

pub(super) fn produce(produce: wire::request::Produce) -> Request {
    let wire::request::Produce { topic, records, count } = produce;
    let crc = checksum(&records);
    Request::Produce(Produce { topic, records, compression: Compression::None, count, crc, sequence: None })
}

pub(super) fn produce_idempotent(request: wire::request::ProduceIdempotent) -> Result<Request, Reason> {
    let sequence = Some(request.sequence);
    verify_batch(request.batch).map(|produce| Request::Produce(Produce { sequence, ..produce }))
}

/// Verifies the client's checksum, which is then stored unchanged.
pub(super) fn produce_batch(batch: wire::request::ProduceBatch) -> Result<Request, Reason> {
    verify_batch(batch).map(Request::Produce)
}

fn verify_batch(batch: wire::request::ProduceBatch) -> Result<Produce, Reason> {
    let wire::request::ProduceBatch { topic, flags, crc, records, count } = batch;
    let compression = Compression::from_id(flags).ok_or(Reason::Unsupported)?;
    if checksum(&records) != crc {
        return Err(Reason::MalformedRequest);
    }
    Ok(Produce { topic, records, compression, count, crc, sequence: None })
}

/// Checks that a compressed batch would also be a valid uncompressed request, because clients without
/// compression support receive it decompressed. Returns the total length of the values.
pub(in crate::tcp) fn validate_compressed(
    produce: &Produce,
    frame_bytes_max: usize,
) -> Result<usize, Reason> {
    let Produce { topic, records, compression, count, .. } = produce;
    let plain_bytes_max =
        frame_bytes_max.saturating_sub(PLAIN_REQUEST_BYTES + topic.as_ref().map_or(0, |name| name.len()));
    let checked = compression::check(
        *compression,
        records,
        *count,
        plain_bytes_max.min(limits::BATCH_UNCOMPRESSED_BYTES_MAX),
    );
    checked.map_err(|_| Reason::MalformedRequest)
}

pub(super) fn fetch(fetch: wire::request::Fetch, format: FetchFormat) -> Request {
    let wire::request::Fetch { topic, cursor, group, member, max, wait_ms } = fetch;
    Request::Fetch(Fetch { topic, cursor, group, member, max, wait_ms, format, scan: None })
}

/// The span comes from the cursor, which the core checks against the topic's ranges.
pub(super) fn fetch_span(fetch: wire::scan::FetchSpan) -> Result<Request, Reason> {
    let wire::scan::FetchSpan { topic, cursor, until, max, wait_ms } = fetch;
    let decoded = types::cursor::Cursor::decode(&cursor).map_err(|_| Reason::InvalidCursor)?;
    let [position] = decoded.positions[..] else { return Err(Reason::InvalidCursor) };
    let scan = Some(broker::Scan { span: Some(position.span), until });
    let wait_ms = if until.is_some() { 0 } else { wait_ms };
    let (cursor, format) = (Some(cursor), FetchFormat::Compressed);
    Ok(Request::Fetch(Fetch { topic, cursor, group: None, member: None, max, wait_ms, format, scan }))
}

pub(super) fn commit(commit: wire::request::Commit) -> Request {
    let wire::request::Commit { topic, group, cursor } = commit;
    Request::Commit(Commit { topic, group, cursor })
}

pub(super) fn leave(topic: Str, group: Str, member: Str) -> Request {
    Request::LeaveGroup(Membership { topic, group, member })
}

pub(super) fn subscribe(subscribe: wire::request::Subscribe) -> Subscribe {
    let wire::request::Subscribe { topic, group, member, window, max } = subscribe;
    Subscribe { consumer: Membership { topic, group, member }, window, max, notices: false }
}

pub(super) fn stream_ack(ack: wire::request::StreamAck) -> Request {
    let wire::request::StreamAck { topic, group, member, cursor, count } = ack;
    Request::StreamAck(StreamAck { consumer: Membership { topic, group, member }, cursor, count })
}

/// Builds the response for a fetch or push. Decompression and checksums run here, outside the core.
pub(in crate::tcp) fn fetch_response(fetched: Fetched, form: FetchFormat) -> Response {
    let Fetched { count, mut slices, cursor: next_cursor, lost, notices, .. } = fetched;
    for slice in
        slices.iter_mut().filter(|slice| form != FetchFormat::Compressed && !slice.compression.is_none())
    {
        let Some(plain) = slice.decompressed() else { return Response::Error(Reason::Storage) };
        (slice.records, slice.compression, slice.crc) = (plain, Compression::None, None);
    }
    let slices = slices.into_iter();
    Response::Ok(match form {
        FetchFormat::Records => Payload::Page(Page {
            count,
            records: slices.map(|slice| slice.records).collect(),
            next_cursor,
            lost,
        }),
        FetchFormat::Batches => {
            Payload::Batches(BatchPage { batches: slices.map(batch).collect(), next_cursor, lost, notices })
        }
        FetchFormat::Compressed => Payload::CompressedBatches(BatchPage {
            batches: slices.map(batch).collect(),
            next_cursor,
            lost,
            notices,
        }),
    })
}

fn batch(slice: broker::RecordSlice) -> Batch {
    let broker::RecordSlice { records, compression, crc, count, append_time, .. } = slice;
    let crc = crc.unwrap_or_else(|| checksum(&records));
    Batch { append_time: append_time.0, count, crc, records, compression }
}
