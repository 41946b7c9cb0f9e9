//! Collects the samples of one scrape, and encodes them with `prometheus-client`.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _, prometheus_text},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use super::catalog::Metric;

type Labels = Vec<(&'static str, String)>;

/// The samples of one scrape.
#[derive(Debug, Default)]
pub(super) struct Samples(BTreeMap<Metric, BTreeMap<Labels, f64>>);

/// Adds samples that have the same labels.
pub(super) struct Scope<'a> {
    samples: &'a mut Samples,
    labels: Labels,
}

impl Samples {
    pub(super) fn with(&mut self, label: &'static str, value: impl Display) -> Scope<'_> {
        Scope { samples: self, labels: vec![(label, value.to_string())] }
    }

    pub(super) fn into_text(self) -> String {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}

impl Scope<'_> {
    /// A scope with one more label.
    pub(super) fn with(&mut self, label: &'static str, value: impl Display) -> Scope<'_> {
        let labels = self.labels.iter().cloned().chain([(label, value.to_string())]).collect();
        Scope { samples: self.samples, labels }
    }

    /// Adds a sample. If the series already has one, the larger value is kept.
    pub(super) fn set(&mut self, metric: Metric, value: impl Into<f64>) {
        let value = value.into();
        let sample =
            self.samples.0.entry(metric).or_default().entry(self.labels.clone()).or_insert(value);
        *sample = sample.max(value);
    }

    /// Adds the number of items.
    pub(super) fn count(&mut self, metric: Metric, items: impl IntoIterator) {
        self.set(metric, items.into_iter().count() as f64);
    }

    /// Adds a time or a duration, converted to seconds.
    pub(super) fn set_ms(&mut self, metric: Metric, ms: u64) {
        self.set(metric, ms as f64 / 1000.0);
    }
}

impl Collector for Samples {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (metric, series) in &self.0 {
            // The encoder appends the suffix again.
            let (name, kind) = match metric.name.strip_suffix("_total") {
                Some(name) => (name, MetricType::Counter),
                None => (metric.name, MetricType::Gauge),
            };
            let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for (labels, value) in series {
                let sample = family.encode_family(labels)?;
                match kind {
                    MetricType::Counter => ConstCounter::new(*value).encode(sample)?,
                    _ => ConstGauge::new(*value).encode(sample)?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped_and_a_series_appears_once() {
        let mut samples = Samples::default();
        for value in [1, 3, 2] {
            samples
                .with("release", "a\"} 1\nup{b=\"\\")
                .set(Metric { name: "x_total", help: "Help." }, value);
        }
        assert_eq!(
            samples.into_text().lines().collect::<Vec<_>>(),
            [
                "# HELP x_total Help.",
                "# TYPE x_total counter",
                r#"x_total{release="a\"} 1\nup{b=\"\\"} 3.0"#
            ]
        );
    }
}
