//! The live tail: long polls in a loop, sent as server-sent events.
//!
//! The next poll starts only when the connection asks for another event. A slow client therefore falls behind
//! in the log, and nothing queues up for it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::response::sse::Event;
use broker::budget::{Account, Charge};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;
use views::partition::OffsetInput;

use super::in_log_order::{self, Start};
use super::query::{Read, RecordQuery};
use super::topic::Topic;
use super::{AnyCaller, ApiError, Path, Query};
use crate::budget::ConnectionBudget;

/// The length of one poll, and so the longest that an idle tail outlives its session or ACL.
const POLL_TIME: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct TailQuery {
    /// `latest` (the default), `earliest`, or an append time in Unix milliseconds or RFC 3339.
    from: Option<String>,
    /// Starts at the record with this id, instead of `from`.
    from_id: Option<String>,
    /// Follows only this partition of a fixed topic.
    partition: Option<u32>,
    /// Starts at this offset of `partition`, instead of `from`.
    #[param(value_type = Option<String>)]
    offset: Option<OffsetInput>,
    /// The cursor of an event, or of a page in log order. Takes precedence over `from`.
    cursor: Option<String>,
    /// Sends only the records with this key.
    key: Option<String>,
    /// The key in base64, instead of `key`.
    key_base64: Option<String>,
    /// Sends only the records that have this text in the key, the value or a header. Case-sensitive.
    contains: Option<String>,
    /// Sends only the records whose value is a JSON object with this field, other than null. Dots separate up
    /// to 8 nested names, as in `customer.id`.
    field: Option<String>,
    /// What `field` must be: a string without its quotes, or other JSON exactly as the record has it.
    equals: Option<String>,
    /// Adds the JSON of the keys and values that name a schema. `contains`, `field` and `equals` then apply to it.
    decode: Option<bool>,
    /// Maximum number of records per event. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
}

/// Follow a topic
///
/// A `records` event has a `RecordPage` as its data and the page's cursor as its id. The first one comes at
/// once. A `stalled` event has an `Error` that the broker retries. An `end` event has the `Error` that ends
/// the stream, such as a revoked session or ACL.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/records/tail",
    tag = "records",
    params(
        ("topic" = String, Path, description = "The topic's name."),
        ("Last-Event-ID" = Option<String>, Header, description = "Takes precedence over `cursor`."),
        TailQuery,
    ),
    responses((status = 200, description = "An event stream.", content_type = "text/event-stream", body = String)),
)]
pub(super) async fn tail_records(
    Extension(connection): Extension<ConnectionBudget>,
    AnyCaller(caller): AnyCaller,
    Path(topic): Path<String>,
    Query(query): Query<TailQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let TailQuery {
        from,
        from_id,
        partition,
        offset,
        cursor,
        key,
        key_base64,
        contains,
        field,
        equals,
        decode,
        limit,
    } = query;
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty());
    let cursor = last_id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned()).or(cursor);
    let from = from.or_else(|| (from_id.is_none() && offset.is_none()).then(|| "latest".to_owned()));
    let read = Read::try_from(RecordQuery {
        from,
        from_id,
        partition,
        offset,
        cursor,
        key,
        key_base64,
        contains,
        field,
        equals,
        decode,
        limit,
        ..RecordQuery::default()
    })?;
    let shared = caller.shared.clone();
    let user = caller.user.name.clone();
    let mut topic = Topic::open(caller, topic).await?;
    let start = read.start_in_log_order(&mut topic).await?;
    let _first_page = topic.reserve_page().await;
    let account = Arc::<OnceLock<Account>>::default();
    let mut tail =
        Tail { topic, read, start, must_report: true, account: account.clone(), queued: Charge::default() };
    // Read once before the response starts, so that a bad cursor gets an error status.
    let first = tail.poll(Duration::ZERO).await?;
    let rest = stream::unfold(Some(tail), |tail| async move { Some(tail?.next_event().await) });
    let response = shared.event_stream(&user, stream::iter(first).chain(rest))?;
    let track = move |bytes| connection.track(bytes, account.get());
    Ok(response.map(|body| Body::from_stream(body.into_data_stream().map_ok(track))))
}

struct Tail {
    topic: Topic,
    read: Read,
    start: Start,
    /// Whether to send the next page even if nothing happened: at the start, and after a stall.
    must_report: bool,
    /// The user's share of the reply pool, known from the first record on.
    account: Arc<OnceLock<Account>>,
    /// Pays for the last event until the connection takes it.
    queued: Charge,
}

impl Tail {
    /// Waits for an event. Returns the tail too, unless the event is its last.
    async fn next_event(mut self) -> (Event, Option<Self>) {
        loop {
            if self.must_report {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            match self.poll(POLL_TIME).await {
                Ok(None) => {}
                Ok(Some(event)) => return (event, Some(self)),
                Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
                    self.must_report = true;
                    return (json_event("stalled", &error.body()), Some(self));
                }
                Err(error) => return (json_event("end", &error.body()), None),
            }
        }
    }

    async fn poll(&mut self, wait: Duration) -> Result<Option<Event>, ApiError> {
        self.queued.resize(0);
        let page = self.read.page(&self.topic, wait)?;
        let page = in_log_order::read(&mut self.topic, self.start.clone(), page).await;
        // Check after the wait, so that no record produced after a revocation is sent.
        self.topic.caller.recheck().await?;
        self.topic.check_access().await?;
        let mut page = page?;
        self.topic.add_partition_count(&mut page.records).await?;
        self.queued = std::mem::take(&mut page.memory);
        if let Some(account) = self.queued.account() {
            self.account.get_or_init(|| account.clone());
        }
        let previous = self.start.cursor.replace(page.cursor.clone().into());
        let is_news = std::mem::take(&mut self.must_report) || previous != self.start.cursor;
        Ok(is_news.then(|| json_event("records", &page).id(&page.cursor)))
    }
}

fn json_event(name: &str, data: &impl Serialize) -> Event {
    Event::default().event(name).json_data(data).expect("strings, numbers and lists always serialize")
}
