//! Producing, reading and streaming.

use broker::{Commit, Fetch, Fetched, Form, Membership, Produce, Request, StreamAck, Subscribe};
use types::{Compression, limits};
use wire::request::checksum;
use wire::response::{Batch, Page};
use wire::{BatchPage, Payload, Reason, Response, Str};

/// Bytes of a plain produce request that are neither topic nor records.
const PLAIN_REQUEST_BYTES: usize = wire::request::ENVELOPE_BYTES + 5 + 4;

pub(super) fn produce(produce: wire::request::Produce) -> Request {
    let wire::request::Produce { topic, records, count } = produce;
    let crc = checksum(&records);
    Request::Produce(Produce { topic, records, compression: Compression::None, count, crc, stamp: None })
}

pub(super) fn produce_once(once: wire::request::ProduceOnce) -> Result<Request, Reason> {
    let stamp = Some(once.stamp);
    checked(once.batch).map(|produce| Request::Produce(Produce { stamp, ..produce }))
}

/// The checksum that came is the one that is stored, once it was found right.
pub(super) fn produce_batch(batch: wire::request::ProduceBatch) -> Result<Request, Reason> {
    checked(batch).map(Request::Produce)
}

fn checked(batch: wire::request::ProduceBatch) -> Result<Produce, Reason> {
    let wire::request::ProduceBatch { topic, flags, crc, records, count } = batch;
    let compression = Compression::from_id(flags).ok_or(Reason::Unsupported)?;
    if checksum(&records) != crc {
        return Err(Reason::MalformedRequest);
    }
    Ok(Produce { topic, records, compression, count, crc, stamp: None })
}

/// Whoever cannot unpack is sent packed records plain, so they must be what could have come plain.
pub(in crate::tcp) fn check_packed(produce: &Produce, frame_bytes_max: usize) -> Result<(), Reason> {
    let Produce { topic, records, compression, count, .. } = produce;
    let most =
        frame_bytes_max.saturating_sub(PLAIN_REQUEST_BYTES + topic.as_ref().map_or(0, |name| name.len()));
    let checked = compression::check(*compression, records, *count, most.min(limits::BATCH_PLAIN_BYTES_MAX));
    checked.map(drop).map_err(|_| Reason::MalformedRequest)
}

pub(super) fn fetch(fetch: wire::request::Fetch, form: Form) -> Request {
    let wire::request::Fetch { topic, cursor, group, member, max, wait_ms } = fetch;
    Request::Fetch(Fetch { topic, cursor, group, member, max, wait_ms, form })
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
    Subscribe { who: Membership { topic, group, member }, window, max }
}

pub(super) fn stream_ack(ack: wire::request::StreamAck) -> Request {
    let wire::request::StreamAck { topic, group, member, cursor, count } = ack;
    Request::StreamAck(StreamAck { who: Membership { topic, group, member }, cursor, count })
}

/// Records as a fetch answers them, and as they are pushed. Unpacked and checksummed here, beside the core.
pub(in crate::tcp) fn fetched(fetched: Fetched, form: Form) -> Response {
    let Fetched { count, mut runs, cursor: next_cursor, lost } = fetched;
    for run in runs.iter_mut().filter(|run| form != Form::Packed && !run.compression.is_none()) {
        let Some(plain) = run.plain() else { return Response::Error(Reason::Storage) };
        (run.records, run.compression, run.crc) = (plain, Compression::None, None);
    }
    let runs = runs.into_iter();
    Response::Ok(match form {
        Form::Records => {
            Payload::Page(Page { count, records: runs.map(|run| run.records).collect(), next_cursor, lost })
        }
        Form::Batches => {
            Payload::Batches(BatchPage { batches: runs.map(batch).collect(), next_cursor, lost })
        }
        Form::Packed => Payload::Packed(BatchPage { batches: runs.map(batch).collect(), next_cursor, lost }),
    })
}

fn batch(run: broker::Run) -> Batch {
    let broker::Run { records, compression, crc, count, append_time } = run;
    let crc = crc.unwrap_or_else(|| checksum(&records));
    Batch { append_time: append_time.0, count, crc, records, compression }
}
