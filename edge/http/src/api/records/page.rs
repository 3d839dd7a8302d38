//! One page of a read: the filter that selects its records, and the limits on its size and on the work for it.

use std::time::{Duration, Instant};

use axum::http::header;
use axum::response::{IntoResponse, Response};
use broker::Fetched;
use broker::budget::Charge;
use bytes::Bytes;
use memchr::memmem::Finder;
use schema::{DecodedRecord, Format, Lookups};
use serde::Serialize;
use types::RecordId;
use types::codec::Reader;
use types::record::Record;
use utoipa::ToSchema;
use views::partition::Place;
use views::record::{Decoded, JsonRecord};
use wire::Reason;

use super::topic::TopicDecoder;
use crate::budget::ConnectionBudget;

/// A page ends once its records have this size.
pub(super) const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// A request starts no further fetch after it has scanned this much, or has run this much longer than its wait.
const SCAN_BYTES: u64 = 64 * 1024 * 1024;
const SCAN_TIME: Duration = Duration::from_secs(1);

/// The result of one read.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct RecordPage {
    pub(super) records: Vec<JsonRecord>,
    /// Continues the read on any node. Send it with the same `order` and filters.
    pub(super) cursor: String,
    /// False once the read has reached the end. While it is true, a page may be short or empty.
    pub(super) more: bool,
    /// Records that this request compared with the filter.
    pub(super) scanned_records: u64,
    /// Uncompressed size of the scanned records.
    pub(super) scanned_bytes: u64,
    /// Scanned records with a key or value that `decode` failed on. The filter saw its raw bytes.
    pub(super) undecoded_records: u64,
    /// Records that this page passed over because retention deleted them, whatever their key.
    pub(super) expired: u64,
    /// Records that this page passed over because no replica has them intact, whatever their key.
    pub(super) lost: u64,
    /// Whether this page passed over a loss of unknown size, which `lost` does not count.
    pub(super) lost_unknown: bool,
    /// Counts the finished page against its user's share of the reply pool.
    #[serde(skip)]
    pub(super) memory: Charge,
}

impl RecordPage {
    pub(super) fn respond(self, connection: &ConnectionBudget) -> Response {
        respond(&self, &self.memory, connection)
    }
}

/// A JSON response that stays charged to the account of `memory` until it is sent.
pub(super) fn respond(json: &impl Serialize, memory: &Charge, connection: &ConnectionBudget) -> Response {
    let body = serde_json::to_vec(json).expect("strings, numbers and lists always serialize");
    let body = connection.track(body.into(), memory.account());
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// A decoded record. It shares the buffer of its batch.
pub(super) struct Stored {
    pub(super) record: Record,
    pub(super) append_time: u64,
    pub(super) id: RecordId,
    is_fixed: bool,
    /// What its schemas make of it. A page keeps this only for its matches.
    pub(super) decoded: Option<Box<DecodedRecord>>,
    /// Set by [`PageBuilder::decode`].
    verdict: Option<Verdict>,
}

#[derive(Clone, Copy)]
struct Verdict {
    is_match: bool,
    is_undecoded: bool,
}

impl Stored {
    /// Decompresses and decodes a reply's records, in delivery order.
    pub(super) fn decode_all(fetched: &Fetched) -> Result<Vec<Self>, Reason> {
        let mut records = Vec::with_capacity(fetched.count as usize);
        let mut ids = fetched.runs().into_iter().flat_map(wire::response::Run::ids);
        for slice in &fetched.slices {
            let mut reader = Reader::new(slice.batch.decompressed().map_err(|_| Reason::Storage)?);
            for _ in 0..slice.batch.count {
                let record = Record::decode(&mut reader).map_err(|_| Reason::Storage)?;
                let id = ids.next().ok_or(Reason::InternalError)?;
                records.push(Self {
                    record,
                    append_time: slice.batch.append_time.0,
                    id,
                    is_fixed: fetched.is_fixed,
                    decoded: None,
                    verdict: None,
                });
            }
        }
        Ok(records)
    }

    pub(super) fn decode_one(fetched: &Fetched) -> Result<Self, Reason> {
        Self::decode_all(fetched)?.pop().ok_or(Reason::NoSuchRecord)
    }

    /// Takes over what an earlier fetch of the same record has learned.
    pub(super) fn reuse(&mut self, earlier: Self) {
        if self.id == earlier.id {
            self.decoded = earlier.decoded;
            self.verdict = earlier.verdict;
        }
    }

    pub(super) fn to_json(&self) -> JsonRecord {
        let append_time = Some(self.append_time);
        let range = Some(self.id.range.0);
        let place = self.is_fixed.then(|| Place::in_fixed_topic(self.id));
        let decoded = self.decoded.as_deref();
        let view =
            |part: &schema::Decoded| Decoded::boxed(part.id, part.format.map(Format::name), &part.json);
        JsonRecord {
            id: Some(self.id.to_string()),
            partition: place.map(|place| place.partition),
            offset: place.map(|place| place.offset.to_string()),
            append_time,
            range,
            key_decoded: decoded.and_then(|it| it.key.as_ref()).map(view),
            value_decoded: decoded.and_then(|it| it.value.as_ref()).map(view),
            ..JsonRecord::from(&self.record)
        }
    }

    /// Copies the record, so that a small match does not keep a large batch in memory.
    pub(super) fn to_match(&self) -> Match {
        let decoded_bytes = self.decoded.as_deref().map_or(0, DecodedRecord::bytes);
        Match {
            json: self.to_json(),
            bytes: self.record.encoded_len() + decoded_bytes + RecordId::TEXT_BYTES_MAX + size_of::<Match>(),
        }
    }
}

/// A record that passed the filter.
pub(super) struct Match {
    json: JsonRecord,
    /// Approximate size in memory.
    pub(super) bytes: usize,
}

/// The conditions that a record must all meet.
pub(super) struct Filter {
    pub(super) key: Option<Bytes>,
    text: Option<Box<Finder<'static>>>,
    /// The path of a JSON field, and the text that it must have, if any.
    field: Option<(String, Option<String>)>,
}

impl Filter {
    pub(super) fn new(
        key: Option<Bytes>,
        contains: Option<&str>,
        field: Option<(String, Option<String>)>,
    ) -> Self {
        let text = contains.filter(|text| !text.is_empty());
        Self { key, field, text: text.map(|text| Box::new(Finder::new(text).into_owned())) }
    }

    fn matches_key(&self, record: &Record) -> bool {
        self.key.is_none() || self.key == record.key
    }

    /// Text and fields are looked for in the JSON of a part that has been decoded, instead of its bytes.
    fn matches(&self, record: &Record, decoded: Option<&DecodedRecord>) -> bool {
        let key = decoded.and_then(DecodedRecord::key_json).or(record.key.as_deref());
        let value = decoded.and_then(DecodedRecord::value_json).unwrap_or(&record.value[..]);
        let headers = record.headers.iter().flat_map(|header| [&header.name[..], &header.value[..]]);
        let mut fields = key.into_iter().chain([value]).chain(headers);
        self.matches_key(record)
            && self.text.as_ref().is_none_or(|text| fields.any(|field| text.find(field).is_some()))
            && self.field.as_ref().is_none_or(|(path, equals)| {
                let found = views::record::field(value, path);
                found.is_some() && (equals.is_none() || found == *equals)
            })
    }
}

/// A page that is being filled.
pub(super) struct PageBuilder<'a> {
    filter: &'a Filter,
    decoder: Option<TopicDecoder>,
    lookups: Lookups,
    page: RecordPage,
    limit: u32,
    bytes: usize,
    started: Instant,
    wait: Duration,
    has_progress: bool,
}

impl<'a> PageBuilder<'a> {
    /// With a `wait` above zero, the read is a long poll, which ends at the first fetch that has a match.
    pub(super) fn new(filter: &'a Filter, decoder: Option<TopicDecoder>, limit: u32, wait: Duration) -> Self {
        let page = RecordPage::default();
        let started = Instant::now();
        Self {
            filter,
            decoder,
            lookups: Lookups::default(),
            page,
            limit,
            bytes: 0,
            started,
            wait,
            has_progress: false,
        }
    }

    /// How many more records fit.
    pub(super) fn room(&self) -> u32 {
        if self.bytes < PAGE_BYTES { self.limit - self.page.records.len() as u32 } else { 0 }
    }

    /// The most records that are worth fetching at once.
    pub(super) fn fetch_size(&self) -> u32 {
        let takes_all =
            self.filter.key.is_none() && self.filter.text.is_none() && self.filter.field.is_none();
        if takes_all { self.room() } else { broker::Scan::RECORDS_MAX }
    }

    /// Whether any fetch has moved the cursor.
    pub(super) fn has_progress(&self) -> bool {
        self.has_progress
    }

    /// Whether another fetch may start. The first always may, so that every request makes progress.
    pub(super) fn has_budget(&self) -> bool {
        let is_answered = !self.wait.is_zero() && !self.page.records.is_empty();
        !(self.has_progress && (self.is_spent() || is_answered))
    }

    fn is_spent(&self) -> bool {
        self.page.scanned_bytes >= SCAN_BYTES
            || self.started.elapsed() >= self.wait + SCAN_TIME
            || self.lookups.are_spent()
    }

    /// Decodes `records` with their schemas, if the read asks for that. Returns how many of them, from the first on,
    /// are ready for [`matches`](Self::matches). The page's limits may keep that below all, but not below one.
    pub(super) async fn decode(&mut self, records: &mut [Stored]) -> usize {
        let Some(decoder) = self.decoder.clone() else { return records.len() };
        let mut positions: Vec<usize> = Vec::new();
        let mut pending: Vec<&Record> = Vec::new();
        for (position, stored) in records.iter().enumerate() {
            if stored.verdict.is_none() && self.filter.matches_key(&stored.record) {
                positions.push(position);
                pending.push(&stored.record);
            }
        }
        let mut outcomes: Vec<(Verdict, Option<Box<DecodedRecord>>)> = Vec::new();
        let mut match_count = 0;
        let mut bytes = self.bytes;
        while outcomes.len() < pending.len() {
            let turn = Box::pin(decoder.decode_some(&pending[outcomes.len()..], &mut self.lookups)).await;
            for decoded in turn {
                let is_match = self.filter.matches(pending[outcomes.len()], Some(&decoded));
                let is_undecoded = decoded.parts().any(|part| part.json.is_err());
                if is_match {
                    match_count += 1;
                    bytes += decoded.bytes();
                }
                outcomes.push((Verdict { is_match, is_undecoded }, is_match.then(|| Box::new(decoded))));
            }
            if match_count > self.room() || bytes >= PAGE_BYTES || self.is_spent() {
                break;
            }
        }
        let ready = positions.get(outcomes.len()).copied().unwrap_or(records.len());
        for (position, (verdict, decoded)) in positions.into_iter().zip(outcomes) {
            records[position].verdict = Some(verdict);
            records[position].decoded = decoded;
        }
        ready
    }

    pub(super) fn matches(&self, stored: &Stored) -> bool {
        match stored.verdict {
            Some(verdict) => verdict.is_match,
            None => self.filter.matches(&stored.record, None),
        }
    }

    /// How long the next fetch may wait for a record.
    pub(super) fn wait_ms(&self) -> u32 {
        self.wait.saturating_sub(self.started.elapsed()).as_millis() as u32
    }

    /// Counts a fetch that the read has accepted, and the gaps in it.
    pub(super) fn count(&mut self, fetched: &Fetched, records: &[Stored]) {
        self.has_progress = true;
        if let Some(account) = fetched.memory.account() {
            // Nothing is charged yet, or the next fetch could wait for this page's own memory.
            self.page.memory = account.take(0);
        }
        self.page.scanned_records += records.len() as u64;
        self.page.scanned_bytes +=
            records.iter().map(|stored| stored.record.encoded_len() as u64).sum::<u64>();
        self.page.undecoded_records +=
            records.iter().filter(|stored| stored.verdict.is_some_and(|it| it.is_undecoded)).count() as u64;
        self.page.expired += fetched.notices.expired;
        match fetched.lost {
            wire::response::Page::LOST_UNKNOWN => self.page.lost_unknown = true,
            lost => self.page.lost += lost,
        }
    }

    pub(super) fn push(&mut self, record: Match) {
        self.bytes += record.bytes;
        self.page.records.push(record.json);
    }

    pub(super) fn finish(mut self, cursor: &[u8], more: bool) -> RecordPage {
        self.page.memory.resize(self.bytes);
        RecordPage { cursor: String::from_utf8_lossy(cursor).into_owned(), more, ..self.page }
    }
}
