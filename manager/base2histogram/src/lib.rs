//! Replaces the crate of this name, with which openraft records the sizes of its batches.
//!
//! The recorded values are only accessible with openraft's feature `runtime-stats`, and the tables of the original take
//! 26 MB in each manager. This crate records nothing: it has the part of the interface that openraft needs to compile.

use std::fmt;
use std::marker::PhantomData;

/// Records nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Ignores the value.
    pub fn record(&mut self, _value: u64) {}

    /// Ignores the values.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Always zero.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentiles of the recorded values, which are all 0.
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
        f.write_str("not kept")
    }
}

/// Draws nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AsciiChart<T = ()>(PhantomData<T>);

impl<T> AsciiChart<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Ignores the series.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram<T>) -> Self {
        self
    }

    pub fn detailed(&self) -> impl fmt::Display {
        "not kept"
    }
}
