//! Builds OpenTelemetry spans from the events, actions and trace events that pass through the driver. While
//! tracing is off, the driver has no [`Traces`] and none of this runs.
//!
//! ```text
//! malachi.produce                    the node that the client called, from request to reply
//! └─ malachi.broker.produce          each range's primary, including the wait for an open segment
//!    └─ malachi.replication.commit   from assigning offsets until a quorum has fsynced
//! ```

mod export;

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use broker::{
    Action, Event, Fetched, Node, PeerEvent, Reply, Request, RequestId, Requester, RpcId, TraceEvent,
};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt, TraceFlags, TraceState,
    TracerProvider,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, Span};
use peer::Message;
use peer::message::primary::{Outcome, TraceParent};
use types::collections::SortedMap;
use types::{NodeId, RangeId};

pub(crate) use self::export::{Settings, start};
use crate::cluster::PeerRouter;
use crate::telemetry::to_bounded_string;

/// Traced requests in flight. Further ones are not traced.
const OPEN_MAX: usize = 16 * 1024;
/// How long shutdown waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    open: SortedMap<Requester, OpenRequest>,
    /// The requester of each sub-batch in the forwarding RPCs of the current event batch.
    forwarded: SortedMap<RpcId, Vec<Requester>>,
    /// Parents that wait for their append, by sender, range and index.
    announced: HashMap<(NodeId, RangeId, u32), TraceParent>,
}

/// A sampled request. Dropping a span ends it.
#[derive(Debug)]
struct OpenRequest {
    /// The request's own span, which is on another node if `root` is `None`.
    parent: SpanContext,
    root: Option<Span>,
    /// For each local range, `malachi.broker.produce` and then its commits.
    ranges: SortedMap<RangeId, Vec<Span>>,
}

impl Traces {
    pub(crate) fn new(provider: SdkTracerProvider, node: &mut Node) -> Self {
        node.enable_trace_events();
        let tracer = provider.tracer("malachi");
        Self {
            provider,
            tracer,
            open: SortedMap::new(),
            forwarded: SortedMap::new(),
            announced: HashMap::new(),
        }
    }

    /// Exports the remaining spans. Blocks for at most `FLUSH_TIMEOUT`.
    pub(crate) fn shut_down(self) {
        // The exporter logs its own failures.
        drop(self.provider.shutdown_with_timeout(FLUSH_TIMEOUT));
    }

    /// Call before the node steps on `event`.
    pub(crate) fn on_event(&mut self, event: &Event) {
        match event {
            Event::Request { id, request: Request::Produce(produce), .. } => {
                if let Some(span) = self.open_root(*id, "malachi.produce", produce.topic.as_deref()) {
                    let bytes =
                        compression::uncompressed_len(produce.compression, &produce.records, usize::MAX);
                    span.set_attributes(sizes(produce.count.into(), bytes.unwrap_or(0) as u64));
                }
            }
            Event::Request { id, request: Request::Fetch(fetch), .. } => {
                self.open_root(*id, "malachi.consume", fetch.topic.as_deref());
            }
            &Event::Disconnected(connection) => {
                let [first, last] =
                    [0, u64::MAX].map(|number| Requester::Client(RequestId { connection, number }));
                while let Some(requester) = self.open.range(first..=last).next().map(|(key, _)| *key) {
                    self.close(requester, Some("disconnected"));
                }
            }
            Event::Peer(node, event) => self.on_peer_event(*node, event),
            _ => {}
        }
    }

    fn on_peer_event(&mut self, node: NodeId, event: &PeerEvent) {
        match event {
            PeerEvent::Message(Message::TraceParent(parent)) => {
                if self.announced.len() >= OPEN_MAX {
                    self.announced.clear();
                }
                self.announced.insert((node, parent.range, parent.index), *parent);
            }
            PeerEvent::Request { call, message: Message::Append(append) } => {
                for (index, sub_batch) in (0..).zip(&append.sub_batches) {
                    if let Some(TraceParent { crc, trace, span, .. }) =
                        self.announced.remove(&(node, append.range, index))
                        && crc == sub_batch.crc
                        && self.open.len() < OPEN_MAX
                    {
                        let parent = SpanContext::new(
                            trace.into(),
                            span.into(),
                            TraceFlags::SAMPLED,
                            true,
                            TraceState::NONE,
                        );
                        let request = OpenRequest { parent, root: None, ranges: SortedMap::new() };
                        self.open.insert(Requester::Peer { node, call: *call, index }, request);
                    }
                }
            }
            // A node that has withdrawn never answers, so `close` may not come.
            PeerEvent::Down => self.open.retain(|_, open| open.root.is_some() || !open.ranges.is_empty()),
            _ => {}
        }
    }

    /// Call after the node has stepped and before its actions are performed.
    pub(crate) fn on_stepped(&mut self, node: &mut Node) {
        for event in node.take_trace_events() {
            self.on_trace_event(event, node);
        }
    }

    /// Returns `None` early if the request is not sampled.
    fn on_trace_event(&mut self, event: TraceEvent, node: &Node) -> Option<()> {
        let builder = |name: &'static str, range: RangeId, records: u64, bytes: u64| {
            let about = [
                topic(node.lookup_topic_name(range.topic).map(str::as_bytes)),
                number("malachi.range", range.seq.0),
            ];
            SpanBuilder::from_name(name).with_attributes(about.into_iter().chain(sizes(records, bytes)))
        };
        let below = |parent: &SpanContext| Context::new().with_remote_span_context(parent.clone());
        match event {
            TraceEvent::Forwarded { requester, rpc } => {
                self.forwarded.entry(rpc).or_default().push(requester)
            }
            TraceEvent::Accepted { requester, range, records, bytes } => {
                let OpenRequest { parent, ranges, .. } = self.open.get_mut(&requester)?;
                let span = builder("malachi.broker.produce", range, records.into(), bytes as u64);
                ranges
                    .entry(range)
                    .or_insert_with(|| vec![span.start_with_context(&self.tracer, &below(parent))]);
            }
            TraceEvent::Appended { requester, range, records, bytes } => {
                let spans = self.open.get_mut(&requester)?.ranges.get_mut(&range)?;
                let parent = below(spans.first()?.span_context());
                let span = builder("malachi.replication.commit", range, records.into(), bytes as u64);
                spans.push(span.start_with_context(&self.tracer, &parent));
            }
            TraceEvent::Committed { requester, range, error } => {
                end(
                    self.open.get_mut(&requester)?.ranges.remove(&range)?,
                    error.map(|cause| cause.reason().as_str()),
                );
            }
            TraceEvent::Stored { .. } => {}
            TraceEvent::Repaired { segment, records, bytes, elapsed, failure } => {
                let span = builder("malachi.scrub.repair", segment.range, records, bytes);
                let mut span = span.with_start_time(SystemTime::now() - elapsed).start(&self.tracer);
                span.set_attribute(number("malachi.segment", segment.seq.0));
                end(vec![span], failure.map(|failure| format!("{failure:?}")).as_deref());
            }
        }
        Some(())
    }

    /// Call just before `action` is performed, so that trace parents directly precede their append.
    pub(crate) fn on_action(&mut self, action: &Action, router: &mut PeerRouter) {
        match action {
            Action::Reply { id, reply } => {
                let requester = Requester::Client(*id);
                let root = self.open.get_mut(&requester).and_then(|open| open.root.as_mut());
                if let (Some(span), Reply::Fetched(fetched)) = (root, reply) {
                    span.set_attributes(fetched_sizes(fetched));
                }
                self.close(
                    requester,
                    if let Reply::Failed(reason) = reply { Some(reason.as_str()) } else { None },
                );
            }
            Action::Push { fetched, .. } => {
                if let Some(mut span) = self.sample("malachi.consume", Some(&fetched.topic)) {
                    span.set_attributes(fetched_sizes(fetched));
                }
            }
            Action::SendRequest { to, rpc, message: Message::Append(append), .. } => {
                let requesters = self.forwarded.remove(rpc).unwrap_or_default();
                for ((index, sub_batch), requester) in (0..).zip(&append.sub_batches).zip(requesters) {
                    let Some(OpenRequest { parent, .. }) = self.open.get(&requester) else { continue };
                    let trace = u128::from_be_bytes(parent.trace_id().to_bytes());
                    let span = u64::from_be_bytes(parent.span_id().to_bytes());
                    let parent = TraceParent { range: append.range, index, crc: sub_batch.crc, trace, span };
                    router.send(*to, Message::TraceParent(parent));
                }
            }
            Action::SendResponse { to, call, message: Message::AppendReply(reply) } => {
                for (index, outcome) in (0..).zip(&reply.0) {
                    let error = match outcome {
                        Outcome::Stored { .. } => None,
                        Outcome::NotStored(_) => Some("not_stored"),
                        Outcome::Unknown(_) => Some("outcome_unknown"),
                    };
                    self.close(Requester::Peer { node: *to, call: *call, index }, error);
                }
            }
            _ => {}
        }
    }

    /// Forgets the RPCs that were never sent because their connection closed.
    pub(crate) fn on_batch_end(&mut self) {
        self.forwarded.clear();
    }

    /// Starts a new trace, unless the sampler skips it.
    fn sample(&self, name: &'static str, topic_name: Option<&[u8]>) -> Option<Span> {
        let mut span = SpanBuilder::from_name(name).with_kind(SpanKind::Server).start(&self.tracer);
        span.is_recording().then(|| {
            span.set_attribute(topic(topic_name));
            span
        })
    }

    fn open_root(&mut self, id: RequestId, name: &'static str, topic: Option<&[u8]>) -> Option<&mut Span> {
        if self.open.len() >= OPEN_MAX {
            return None;
        }
        let span = self.sample(name, topic)?;
        let request =
            OpenRequest { parent: span.span_context().clone(), root: Some(span), ranges: SortedMap::new() };
        self.open.entry(Requester::Client(id)).or_insert(request).root.as_mut()
    }

    fn close(&mut self, requester: Requester, error: Option<&str>) {
        if let Some(OpenRequest { root, ranges, .. }) = self.open.remove(&requester) {
            end(root.into_iter().chain(ranges.into_values().flatten()).collect(), error);
        }
    }
}

/// Ends `spans` from last to first, so that children end before their parents.
fn end(spans: Vec<Span>, error: Option<&str>) {
    for mut span in spans.into_iter().rev() {
        if let Some(error) = error {
            span.set_attribute(KeyValue::new("malachi.error", error.to_owned()));
            span.set_status(Status::error(error.to_owned()));
        }
        span.end();
    }
}

fn topic(name: Option<&[u8]>) -> KeyValue {
    KeyValue::new("malachi.topic", to_bounded_string(name.unwrap_or_default()))
}

fn fetched_sizes(fetched: &Fetched) -> [KeyValue; 2] {
    sizes(fetched.count.into(), fetched.slices.iter().map(|slice| slice.batch.stored_len() as u64).sum())
}

fn sizes(records: u64, bytes: u64) -> [KeyValue; 2] {
    [number("malachi.records", records), number("malachi.bytes", bytes)]
}

fn number(key: &'static str, value: u64) -> KeyValue {
    KeyValue::new(key, i64::try_from(value).unwrap_or(i64::MAX))
}
