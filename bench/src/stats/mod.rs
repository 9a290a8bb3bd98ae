//! Statistics and their presentation: latency histograms, paired ratios and SVG plots.

pub mod latency;
pub mod plot;
pub mod ratio;
