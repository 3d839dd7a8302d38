//! Collects the traces of real brokers over OTLP/HTTP.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use tokio::runtime::{Builder, Runtime};

use super::metrics::{call, fill, open_fixture, values};
use crate::policies::malachi;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes};
use crate::process::raw::{self, RawClient};
use crate::process::{Fixture, ports, wait_for};

const NODE: &str = "service.instance.id";

/// A span with its own attributes and those of its resource.
#[derive(Clone, Debug)]
struct Received {
    span: Span,
    attributes: BTreeMap<String, String>,
}

struct Collector {
    endpoint: String,
    spans: Arc<Mutex<Vec<Received>>>,
    _runtime: Runtime,
}

impl Collector {
    fn start() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let spans = Arc::new(Mutex::new(Vec::new()));
        let sink = spans.clone();
        let receive = move |body: Bytes| async move { sink.lock().unwrap().extend(decode(body)) };
        let router = axum::Router::new().route("/v1/traces", axum::routing::post(receive));
        runtime.spawn(async move { axum::serve(listener, router).await });
        Self { endpoint, spans, _runtime: runtime }
    }

    fn watch(&self, fixture: Fixture) -> Fixture {
        fixture.with("MALACHI_TRACES_ENDPOINT", &self.endpoint).with("OTEL_BSP_SCHEDULE_DELAY", "50")
    }

    #[track_caller]
    fn find(&self, name: &str, error: Option<&str>, is_wanted: impl Fn(&Received) -> bool) -> Received {
        let mut found = None;
        wait_for(name, || {
            let spans = self.spans.lock().unwrap();
            let mut named = spans.iter().filter(|got| got.span.name == name && is_wanted(got));
            found =
                named.find(|got| got.attributes.get("malachi.error").map(String::as_str) == error).cloned();
            found.is_some()
        });
        found.unwrap()
    }

    #[track_caller]
    fn child(&self, parent: &Received, name: &str) -> Received {
        let Span { trace_id, span_id, .. } = &parent.span;
        self.find(name, None, |got| (&got.span.trace_id, &got.span.parent_span_id) == (trace_id, span_id))
    }
}

fn decode(body: Bytes) -> Vec<Received> {
    let mut received = Vec::new();
    for batch in ExportTraceServiceRequest::decode(body).unwrap().resource_spans {
        let resource = batch.resource.unwrap();
        for span in batch.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            let pairs = resource.attributes.iter().chain(&span.attributes).cloned();
            let attributes = pairs.filter_map(|pair| match pair.value?.value? {
                Value::StringValue(text) => Some((pair.key, text)),
                Value::IntValue(number) => Some((pair.key, number.to_string())),
                _ => None,
            });
            received.push(Received { attributes: attributes.collect(), span });
        }
    }
    received
}

fn produce_through(node: &Node, values: &[&str]) {
    let mut client = RawClient::logged_in(&node.fixture, "admin");
    wait_for("a batch to be acknowledged", || {
        client.request(1, &raw::produce("t", values));
        client.reply().ok
    });
}

#[test]
fn a_produce_is_one_trace_across_nodes_and_a_repair_is_traced() {
    let collector = Collector::start();
    let nodes = three_nodes().map(|node| Node { fixture: collector.watch(node.fixture), ..node });
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log("malachi_server::log_events"));
    create_topic(&nodes[0], "t", &runtime());
    let mut forwarded = 0;
    for (node, count) in nodes.iter().zip(1..) {
        produce_through(node, &vec!["traced-value"; count]);
        let root = collector
            .find("malachi.produce", None, |got| got.attributes["malachi.records"] == count.to_string());
        let primary = collector.child(&root, "malachi.broker.produce");
        let commit = collector.child(&primary, "malachi.replication.commit");
        assert_eq!([&root.attributes[NODE], &root.attributes["malachi.topic"]], [node.name, "t"]);
        for key in ["malachi.topic", "malachi.records", "malachi.bytes"] {
            assert_eq!([&primary.attributes[key], &commit.attributes[key]], [&root.attributes[key]; 2]);
        }
        forwarded += usize::from(primary.attributes[NODE] != node.name);
    }
    assert!(forwarded > 0);

    // A node that restarts with a corrupt replica has it repaired.
    wait_for("every record to reach node c", || {
        nodes[2].metric("malachi_storage_flushed_records_total") >= Some(6)
    });
    assert!(brokers[2].take().unwrap().stop().success());
    nodes[2].fixture.corrupt_record(b"traced-value");
    produce_through(&nodes[0], &["missed"]);
    wait_for("the topic to be sealed", || {
        malachi(&nodes[0].fixture, "admin", &["topic", "seal", "t", "--yes"]).is_ok()
    });
    brokers[2].insert(nodes[2].spawn()).allow_log("malachi_server::log_events");
    collector.find("malachi.scrub.repair", None, |got| got.attributes["malachi.topic"] == "t");
}

#[test]
fn fetches_pushes_and_failures_are_traced() {
    let collector = Collector::start();
    let fixture = collector.watch(Fixture::new());
    let _broker = fixture.start();
    let mut client = fill(&fixture, "fetched", &["value"]);
    call(&mut client, &raw::fetch("fetched", 0));
    call(&mut fill(&fixture, "pushed", &["value"]), &raw::subscribe("pushed", "g", 10));
    for topic in ["fetched", "pushed"] {
        let consume = collector.find("malachi.consume", None, |got| got.attributes["malachi.topic"] == topic);
        assert_eq!(consume.attributes["malachi.records"], "1");
    }
    client.request(1, &raw::produce("absent", &["value"]));
    collector
        .find("malachi.produce", Some("no_such_topic"), |got| got.attributes["malachi.topic"] == "absent");
}

#[test]
fn a_dead_collector_is_reported_and_harms_nothing() {
    let [port] = ports::allocate();
    let fixture = open_fixture()
        .with("MALACHI_TRACES_ENDPOINT", &format!("http://127.0.0.1:{port}"))
        .with("OTEL_BSP_SCHEDULE_DELAY", "50");
    let mut broker = fixture.start();
    broker.allow_log("failed to export traces");
    let mut client = fill(&fixture, "t", &["before"]);
    broker.wait_for_output("failed to export traces");
    assert!(values(&fixture, r#"spans_exported_total{result="error"}"#)[0] > 0.0);
    call(&mut client, &raw::produce("t", &["after"]));
    assert!(broker.stop().success());
}
