//! Sends finished spans to a collector over OTLP/HTTP.
//!
//! The SDK batches spans on a thread of its own and drops them when its queue is full, so a slow or dead
//! collector never delays a request.

use std::sync::atomic::{AtomicBool, Ordering};

use opentelemetry::KeyValue;
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use prometheus::IntCounterVec;
use tokio::runtime::Builder;

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The full URL that spans are posted to.
    pub(crate) url: String,
    /// One request in this many is traced, at random. At least 1.
    pub(crate) sample_one_in: u64,
}

/// Starts the export thread. Fails if an `OTEL_EXPORTER_OTLP_*` variable asks for something unsupported.
pub(crate) fn start(
    settings: &Settings,
    node_name: &str,
    exported: IntCounterVec,
) -> Result<SdkTracerProvider, opentelemetry_otlp::ExporterBuildError> {
    let otlp =
        opentelemetry_otlp::SpanExporter::builder().with_http().with_endpoint(&settings.url).build()?;
    let resource = Resource::builder().with_service_name("malachi").with_attributes([
        KeyValue::new("service.instance.id", node_name.to_owned()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ]);
    let sampler = Sampler::TraceIdRatioBased(1.0 / settings.sample_one_in as f64);
    Ok(SdkTracerProvider::builder()
        .with_resource(resource.build())
        .with_sampler(Sampler::ParentBased(Box::new(sampler)))
        .with_batch_exporter(Exporter { otlp, exported, is_failing: AtomicBool::new(false) })
        .build())
}

#[derive(Debug)]
struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    exported: IntCounterVec,
    is_failing: AtomicBool,
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len() as u64;
        // hyper needs a runtime, which the SDK's thread lacks. The broker's runtime may share the core's
        // thread, so each batch gets its own.
        let result = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(Box::pin(self.otlp.export(batch))),
            Err(error) => Err(OTelSdkError::InternalFailure(error.to_string())),
        };
        self.exported.with_label_values(&[if result.is_ok() { "ok" } else { "error" }]).inc_by(count);
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        if let (Err(error), false) = (&result, was_failing) {
            tracing::warn!(reason = error.to_string(), "failed to export traces");
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}
