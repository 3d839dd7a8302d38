//! Creates and registers metrics.

use prometheus::{
    Counter, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Opts, Registry,
};

pub(super) struct Registrar<'a> {
    pub(super) registry: &'a Registry,
    #[cfg(test)]
    pub(super) descriptions: std::cell::RefCell<Vec<super::docs::MetricDescription>>,
}

const VALID_NAME: &str = "metric names are valid and unique";

impl Registrar<'_> {
    fn register<C: prometheus::core::Collector + Clone + 'static>(
        &self,
        collector: prometheus::Result<C>,
    ) -> C {
        let collector = collector.expect(VALID_NAME);
        #[cfg(test)]
        self.descriptions
            .borrow_mut()
            .extend(collector.desc().into_iter().map(super::docs::MetricDescription::from_desc));
        self.registry.register(Box::new(collector.clone())).expect(VALID_NAME);
        collector
    }

    pub(super) fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.register(IntCounter::new(name, help))
    }

    pub(super) fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.register(IntCounterVec::new(Opts::new(name, help), labels))
    }

    /// Counters that exist at 0 for each of `values`: an alert cannot see the first increment of an absent series.
    pub(super) fn fixed_counters(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: &[&str],
    ) -> IntCounterVec {
        let counters = self.counters(name, help, &[label]);
        values.iter().for_each(|value| counters.with_label_values(&[*value]).reset());
        counters
    }

    pub(super) fn histogram(&self, name: &str, help: &str, bounds: Vec<f64>) -> Histogram {
        self.register(Histogram::with_opts(HistogramOpts::new(name, help).buckets(bounds)))
    }

    pub(super) fn histograms(
        &self,
        name: &str,
        help: &str,
        labels: &[&str],
        bounds: Vec<f64>,
    ) -> HistogramVec {
        self.register(HistogramVec::new(HistogramOpts::new(name, help).buckets(bounds), labels))
    }

    pub(super) fn seconds_counter(&self, name: &str, help: &str) -> Counter {
        self.register(Counter::new(name, help))
    }

    pub(super) fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.register(IntGauge::new(name, help))
    }

    pub(super) fn float_gauge(&self, name: &str, help: &str) -> Gauge {
        self.register(Gauge::new(name, help))
    }

    pub(super) fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.register(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    /// A histogram with two buckets per doubling, from 64 µs to about 33 s.
    pub(super) fn latency_histogram(&self, name: &str, help: &str) -> Histogram {
        let bounds = (0..39).map(|k| 64e-6 * 2_f64.powf(f64::from(k) / 2.0)).collect();
        self.histogram(name, help, bounds)
    }
}
