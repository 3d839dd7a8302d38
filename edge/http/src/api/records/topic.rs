//! The core requests that reads are made of. The core checks the caller's ACLs on each of them.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use broker::{Fetch, FetchFormat, Fetched, Reply, Request, Scan, Session};
use bytes::Bytes;
use client::partitions;
use schema::{DecodedRecord, Decoder, Lookups, Owners, Rights};
use types::cursor::{Cursor, SpanPosition};
use types::{Offset, RangeSeq};
use views::record::JsonRecord;
use wire::scan::{Layout, TimeBound};
use wire::{ApiKey, Payload, Reason};

use super::{ApiError, Caller};
use crate::Shared;

/// The seek times that mean the two ends of a topic.
pub(super) const EARLIEST: u64 = 0;
pub(super) const LATEST: u64 = u64::MAX;

/// How often, and at what interval, a read looks whether a split or merge has completed.
const SNAPSHOT_ATTEMPTS: u32 = 100;
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(50);

/// A topic, as one caller sees it.
pub(super) struct Topic {
    pub(super) caller: Caller,
    name: Option<Bytes>,
    /// As of the latest layout, or 0 before the first.
    partition_count: u32,
}

impl Topic {
    /// Fails if the topic does not exist or the caller may not consume it.
    pub(super) async fn open(caller: Caller, name: String) -> Result<Self, ApiError> {
        let mut topic = Self { caller, name: Some(name.into()), partition_count: 0 };
        topic.check_access().await?;
        Ok(topic)
    }

    /// The node's decoder if `is_wanted`. Fails if the node has none.
    pub(super) fn decoder(&self, is_wanted: bool) -> Result<Option<TopicDecoder>, ApiError> {
        match &self.caller.shared.decoder {
            _ if !is_wanted => Ok(None),
            Some(decoder) => Ok(Some(TopicDecoder {
                decoder: decoder.clone(),
                topic: self.text_name().into(),
                shared: self.caller.shared.clone(),
                session: self.caller.session.clone(),
            })),
            None => Err(ApiError::invalid("decode needs MALACHI_SCHEMA_REGISTRY_URL on this node")),
        }
    }

    /// Waits for the memory in which a page is collected over several fetches.
    pub(super) async fn reserve_page(&mut self) -> broker::budget::Charge {
        self.caller.budget.http_pages.take(super::page::PAGE_BYTES + Scan::BYTES_MAX).await
    }

    /// Fails like [`open`](Self::open). A seek to the beginning reads nothing and asks no other node.
    pub(super) async fn check_access(&mut self) -> Result<(), ApiError> {
        self.seek(EARLIEST).await.map(drop)
    }

    /// The position of the first records appended at or after `at_ms`.
    pub(super) async fn seek(&mut self, at_ms: u64) -> Result<Cursor, ApiError> {
        self.request_cursor(wire::Request::SeekTime { topic: self.name.clone(), at_ms }).await
    }

    /// The position before the record `id`, and at its append time in other ranges.
    pub(super) async fn seek_record(&mut self, id: String, is_end: bool) -> Result<Cursor, ApiError> {
        self.request_cursor(wire::Request::SeekRecord { topic: self.name.clone(), id: id.into(), is_end })
            .await
    }

    /// The position after the records appended before `at_ms`, for a read toward older records.
    pub(super) async fn seek_end(&mut self, at_ms: u64) -> Result<Cursor, ApiError> {
        self.seek(TimeBound::End.encode(at_ms)).await
    }

    /// The position before `offset` in a partition, and at the start of the others.
    pub(super) async fn seek_offset(&mut self, partition: u32, offset: u64) -> Result<Cursor, ApiError> {
        let mut cursor = self.seek(EARLIEST).await?;
        let span = self.layout().await?.span_of_partition(partition).ok_or(Reason::NoSuchPartition)?;
        cursor.set(SpanPosition { range: RangeSeq(partition.into()), span, next: Offset(offset) });
        Ok(cursor)
    }

    /// Fails with an explanation unless a read can start at this partition and offset.
    pub(super) async fn check_position(
        &mut self,
        partition: u32,
        offset: Option<u64>,
    ) -> Result<(), ApiError> {
        let name = self.text_name();
        Ok(partitions::check_position(&mut self.caller, &name, partition, offset).await?)
    }

    fn text_name(&self) -> String {
        String::from_utf8_lossy(self.name.as_deref().unwrap_or_default()).into_owned()
    }

    async fn request_cursor(&mut self, request: wire::Request) -> Result<Cursor, ApiError> {
        match self.caller.send(request.api_key(), Request::Wire(request)).await? {
            Reply::Ok(Payload::Cursor(token)) => {
                Cursor::decode(&token).map_err(|_| ApiError::unexpected_reply())
            }
            _ => Err(ApiError::unexpected_reply()),
        }
    }

    pub(super) async fn layout(&mut self) -> Result<Layout, ApiError> {
        let request = Request::Wire(wire::Request::DescribeLayout { topic: self.name.clone() });
        match self.caller.send(ApiKey::DescribeTopic, request).await? {
            Reply::Ok(Payload::Layout(layout)) => {
                self.partition_count = layout.hash.partitions();
                Ok(*layout)
            }
            _ => Err(ApiError::unexpected_reply()),
        }
    }

    /// Gives the records of a fixed topic what a produce needs to keep their partitions.
    pub(super) async fn add_partition_count(&mut self, records: &mut [JsonRecord]) -> Result<(), ApiError> {
        if records.iter().filter_map(|record| record.partition).any(|number| number >= self.partition_count) {
            self.layout().await?;
        }
        for record in records {
            record.partition_count = record.partition.and(Some(self.partition_count));
        }
        Ok(())
    }

    /// The end of the topic, and a layout whose ranges include every record acknowledged so far.
    pub(super) async fn snapshot(&mut self) -> Result<(Cursor, Layout), ApiError> {
        for _ in 0..SNAPSHOT_ATTEMPTS {
            let latest = self.seek(LATEST).await?;
            let mut layout = self.layout().await?;
            if layout.extend_to(&latest) {
                return Ok((latest, layout));
            }
            tokio::time::sleep(SNAPSHOT_INTERVAL).await;
        }
        Err(Reason::Unavailable.into())
    }

    /// A fetch that has no group and does not wait.
    pub(super) fn scan(&self, cursor: Option<Bytes>, max: u32, scan: Scan) -> Fetch {
        let topic = self.name.clone();
        let format = FetchFormat::Compressed;
        Fetch {
            topic,
            cursor,
            group: None,
            member: None,
            max,
            wait_ms: 0,
            format,
            scan: Some(scan),
            stops_at_loss: false,
        }
    }

    pub(super) async fn fetch(&mut self, fetch: Fetch) -> Result<Fetched, ApiError> {
        self.request_records(ApiKey::Fetch, Request::Fetch(fetch)).await
    }

    pub(super) async fn fetch_record(&mut self, id: String) -> Result<Fetched, ApiError> {
        let request = wire::Request::FetchRecord { topic: self.name.clone(), id: id.into() };
        self.request_records(ApiKey::FetchRecord, Request::Wire(request)).await
    }

    pub(super) async fn fetch_offset(&mut self, partition: u32, offset: u64) -> Result<Fetched, ApiError> {
        let request = wire::Request::FetchOffset { topic: self.name.clone(), partition, offset };
        let error = match self.request_records(ApiKey::FetchOffset, Request::Wire(request)).await {
            Ok(fetched) => return Ok(fetched),
            Err(error) => error,
        };
        let name = self.text_name();
        Err(partitions::explain_absence(&mut self.caller, &name, partition, offset, error).await.into())
    }

    async fn request_records(&mut self, operation: ApiKey, request: Request) -> Result<Fetched, ApiError> {
        match self.caller.send(operation, request).await? {
            Reply::Fetched(fetched) => Ok(fetched),
            _ => Err(ApiError::unexpected_reply()),
        }
    }
}

/// The node's decoder, for the records of one topic and the schemas that one caller may see.
#[derive(Clone)]
pub(super) struct TopicDecoder {
    decoder: Arc<Decoder>,
    topic: Arc<str>,
    shared: Shared,
    session: Session,
}

impl TopicDecoder {
    pub(super) async fn decode_some(
        &self,
        records: &[&types::record::Record],
        lookups: &mut Lookups,
    ) -> Vec<DecodedRecord> {
        let session = self.session.clone();
        let reads_all = self.shared.core.inspect(move |node| node.may_read_every_topic(&session)).await;
        let rights: Option<&dyn Rights> = if reads_all == Some(true) { None } else { Some(self) };
        self.decoder.decode_some_for(rights, &self.topic, records, lookups).await
    }
}

impl Rights for TopicDecoder {
    fn may_read_any(&self, owners: Arc<Owners>) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        let session = self.session.clone();
        Box::pin(async move {
            let check = self
                .shared
                .core
                .inspect(move |node| owners.names().any(|name| node.may_read(&session, name)));
            check.await == Some(true)
        })
    }
}
