//! The metrics of one scrape, encoded by `prometheus-client`. The node and the proxy read their values when
//! they are scraped.

use std::{collections::BTreeMap, fmt};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, prometheus_text},
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};
pub use prometheus_client::{encoding::prometheus_text::CONTENT_TYPE, metrics::histogram::Histogram};

/// The name and the value of a label.
pub type Label<'a> = (&'static str, &'a str);

/// Metric families by name.
#[derive(Default)]
pub struct Scrape(BTreeMap<&'static str, Family>);

struct Family {
    help: &'static str,
    series: Vec<Series>,
}

struct Series {
    labels: Vec<(&'static str, String)>,
    value: Box<dyn EncodeMetric + Send + Sync>,
}

/// Returns the value of a timestamp metric.
pub fn unix_seconds(time: std::time::SystemTime) -> f64 {
    time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs() as f64
}

impl Scrape {
    /// Adds one series of a gauge. A whole number is written without a fraction.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, labels: &[Label<'_>], value: f64) {
        match value.fract() == 0.0 {
            true => self.add(name, help, labels, ConstGauge::new(value as i64)),
            false => self.add(name, help, labels, ConstGauge::new(value)),
        }
    }

    /// Adds one series of a counter, whose name ends in `_total`.
    pub fn counter(&mut self, name: &'static str, help: &'static str, labels: &[Label<'_>], value: u64) {
        self.add(name, help, labels, ConstCounter::new(value));
    }

    /// Adds one series of a histogram.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[Label<'_>],
        value: &Histogram,
    ) {
        self.add(name, help, labels, value.clone());
    }

    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[Label<'_>],
        value: impl EncodeMetric + Send + Sync + 'static,
    ) {
        let labels = labels.iter().map(|(label, text)| (*label, (*text).to_owned())).collect();
        let family = self.0.entry(name).or_insert_with(|| Family { help, series: Vec::new() });
        family.series.push(Series { labels, value: Box::new(value) });
    }

    /// Returns the metrics in Prometheus' text format.
    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (name, Family { help, series }) in &self.0 {
            let Some(first) = series.first() else { continue };
            // The library appends this suffix to the name of a counter.
            let name = name.trim_end_matches("_total");
            let mut family = encoder.encode_descriptor(name, help, None, first.value.metric_type())?;
            for Series { labels, value } in series {
                value.encode(family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
