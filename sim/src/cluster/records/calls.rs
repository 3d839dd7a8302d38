//! Native requests whose replies go to a callback, for worlds that bring their own checks.

use std::cell::Cell;
use std::rc::Rc;

use broker::{Fetch, FetchFormat, Reply, Request};
use bytes::Bytes;
use types::record::Record;
use types::{Compression, NodeId, RangeSeq};

use super::consume::decode_records;
use super::{RequestKind, TIMEOUT, bytes, topic_name};
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

pub(super) type OnReply = Box<dyn FnOnce(&mut World, &Reply) -> Result<(), Violation>>;

/// The client of [`World::call_until_done`].
const SCRIPT: usize = 99;

impl World {
    /// A client has one call at a time. If the node crashes, `then` is never called.
    pub(super) fn call_then(
        &mut self,
        client: usize,
        node: NodeId,
        request: Request,
        then: impl FnOnce(&mut Self, &Reply) -> Result<(), Violation> + 'static,
    ) -> Result<(), Violation> {
        self.clock.log(|| format!("client {client} calls: {request:?}"));
        self.records.calls.insert(client, Box::new(then));
        self.send_record_request(node, RequestKind::Call(client), 0, request)
    }

    pub(super) fn is_calling(&self, client: usize) -> bool {
        self.records.calls.contains_key(&client)
    }

    pub(super) fn on_call_reply(&mut self, client: usize, reply: &Reply) -> Result<(), Violation> {
        self.clock.log(|| format!("client {client} receives: {}", super::consume::summarize(reply)));
        let then = self.records.calls.remove(&client).expect("a pending call has a callback");
        then(self, reply)
    }

    /// Repeats a request through random nodes until it succeeds or fails for good.
    pub(super) fn call_until_done(&mut self, request: &Request) -> Result<Reply, Violation> {
        let deadline = self.clock.now + TIMEOUT;
        let slot = Rc::new(Cell::new(None));
        loop {
            if !self.is_calling(SCRIPT)
                && let Some(node) = self.random_serving_node()
            {
                let slot = Rc::clone(&slot);
                self.call_then(SCRIPT, node, request.clone(), move |_, reply| {
                    slot.set(Some(reply.clone()));
                    Ok(())
                })?;
            }
            self.run_until(self.clock.now + 50_000)?;
            match slot.take() {
                Some(Reply::Failed(reason)) if reason.is_retriable() => {}
                Some(reply) => return Ok(reply),
                None => {}
            }
            ensure(self.clock.now < deadline, "LIVENESS", || format!("{request:?} does not succeed"))?;
        }
    }

    /// Reads a topic from its start to its end.
    pub(super) fn read_whole_topic(&mut self, topic: usize) -> Result<Vec<StoredRecord>, Violation> {
        let mut all = Vec::new();
        let mut cursor = None;
        loop {
            let reply = self.call_until_done(&Request::Fetch(fetch(topic, cursor)))?;
            let Reply::Fetched(page) = reply else {
                return Err(Violation::new(
                    "READS",
                    format!("a healed cluster answers a fetch with {reply:?}"),
                ));
            };
            if page.count == 0 {
                return Ok(all);
            }
            all.extend(records_of(&page)?);
            cursor = Some(page.cursor);
        }
    }
}

pub(super) struct StoredRecord {
    pub(super) range: RangeSeq,
    pub(super) record: Record,
}

pub(super) fn fetch(topic: usize, cursor: Option<Bytes>) -> Fetch {
    Fetch {
        topic: Some(bytes(&topic_name(topic))),
        cursor,
        group: None,
        member: None,
        max: 500,
        wait_ms: 0,
        format: FetchFormat::Records,
        scan: None,
        stops_at_loss: false,
    }
}

pub(super) fn records_of(page: &broker::api::reply::Fetched) -> Result<Vec<StoredRecord>, Violation> {
    let mut all = Vec::new();
    for slice in &page.slices {
        let plain = slice.batch.decompressed().map_err(|error| Violation::new("CODEC", error.to_string()))?;
        let records = decode_records(Compression::None, &plain)?;
        all.extend(records.into_iter().map(|record| StoredRecord { range: slice.range, record }));
    }
    Ok(all)
}
