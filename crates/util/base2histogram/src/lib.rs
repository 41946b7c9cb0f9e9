//! A no-op replacement for the crate of the same name, which openraft uses for its statistics.
//!
//! On first use, the original builds tables for sixteen scales, of which openraft needs one. That
//! would cost each agent 27 MB for statistics that Deployinator never reads. This crate has only
//! the API that openraft uses.
//!
//! To get openraft's statistics, remove the patch in the workspace's `Cargo.toml`. A newer openraft
//! that needs more of the interface fails to compile.

use std::{fmt, marker::PhantomData};

/// A histogram that discards all samples.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Histogram<T = ()>(PhantomData<fn() -> T>);

impl<T> Histogram<T> {
    #[must_use]
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _times: u64) {}

    /// Always returns zeros.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The sample count and percentiles of a histogram. An underscore is a decimal point: `p99_9` is
/// the 99.9th percentile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// A chart that discards all histograms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AsciiChart;

impl AsciiChart {
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    #[must_use]
    #[allow(clippy::should_implement_trait, reason = "the interface that it stands in for")]
    pub fn add<T>(self, _name: &str, _histogram: Histogram<T>) -> Self {
        self
    }

    /// Returns a placeholder that displays as "not counted".
    #[must_use]
    pub fn detailed(&self) -> PercentileStats {
        PercentileStats::default()
    }
}
