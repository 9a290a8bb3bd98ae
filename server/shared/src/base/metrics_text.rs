//! [`Text`]: a writer for the Prometheus text exposition format.
//!
//! One call declares a metric, with its name, type and help, at the place that reads its value.
//!
//! The crate prometheus-client cannot print these metrics. It appends `_total` to the name of every counter,
//! and eight of etcd's counters, such as `etcd_server_health_success`, lack that suffix.

use std::fmt::{Display, Write};
use std::time::Duration;

use kelson_raft::metrics::Histogram;

/// Metrics being written, family by family.
#[derive(Default)]
pub struct Text {
    text: String,
}

/// A declared metric, which takes one series for each set of labels.
pub struct Family<'a> {
    text: &'a mut String,
    name: &'static str,
}

impl Text {
    /// Declares a gauge with labels, or one whose value can be absent.
    pub fn gauges(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, "gauge", help)
    }

    /// Declares a counter with labels.
    pub fn counters(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, "counter", help)
    }

    /// Declares a histogram with labels.
    pub fn histograms(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, "histogram", help)
    }

    /// Writes a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.gauges(name, help).sample(&[], value);
    }

    /// Writes a counter without labels.
    pub fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.counters(name, help).sample(&[], value);
    }

    /// Writes a gauge that is always 1, and has its information in one label.
    pub fn info(&mut self, name: &'static str, help: &str, label: &str, content: &str) {
        self.gauges(name, help).sample(&[(label, content)], 1);
    }

    /// Writes a histogram without labels.
    pub fn histogram(&mut self, name: &'static str, help: &str, histogram: &Histogram) {
        self.histograms(name, help).histogram(&[], histogram);
    }

    /// Writes a histogram without labels whose unit is the millisecond.
    pub fn histogram_in_milliseconds(&mut self, name: &'static str, help: &str, histogram: &Histogram) {
        self.histograms(name, help).scaled_histogram(&[], histogram, Duration::from_millis(1));
    }

    /// Returns what was written.
    pub fn finish(self) -> String {
        self.text
    }

    fn family(&mut self, name: &'static str, kind: &str, help: &str) -> Family<'_> {
        debug_assert!(!help.contains(['\\', '\n']), "the help of {name} needs escapes");
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a String takes everything");
        Family { text: &mut self.text, name }
    }
}

impl Family<'_> {
    /// Writes one series of a gauge or a counter. A label's value may be any text.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, &value);
    }

    /// Writes one series of a histogram, in seconds.
    pub fn histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        self.scaled_histogram(labels, histogram, Duration::from_secs(1));
    }

    fn scaled_histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram, unit: Duration) {
        // One division rounds once, so that 1.6384 s stays 1.6384.
        let scaled = |length: Duration| length.as_nanos() as f64 / unit.as_nanos() as f64;
        let (buckets, all) = histogram.cumulative();
        let buckets = buckets.into_iter().map(|(bound, count)| (go_float(scaled(bound)), count));
        for (bound, count) in buckets.chain([("+Inf".to_owned(), all)]) {
            self.line("_bucket", &[labels, &[("le", bound.as_str())]].concat(), &count);
        }
        self.line("_sum", labels, &scaled(histogram.sum()));
        self.line("_count", labels, &all);
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: &dyn Display) {
        self.text.extend([self.name, suffix]);
        for (at, (label, content)) in labels.iter().enumerate() {
            self.text.extend([if at == 0 { "{" } else { "," }, label, "=\""]);
            for character in content.chars() {
                match character {
                    '\\' | '"' => self.text.extend(['\\', character]),
                    '\n' => self.text.push_str("\\n"),
                    _ => self.text.push(character),
                }
            }
            self.text.push('"');
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        writeln!(self.text, " {value}").expect("a String takes everything");
    }
}

/// Formats a number as Go's `%g` does. Queries select a bucket by the text of its bound.
fn go_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let parts = scientific.split_once('e');
    match parts.and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_spelled_as_go_spells_them() {
        let spelled = [0.00005, 0.0001, 524_288.0, 1_048_576.0].map(go_float);
        assert_eq!(spelled, ["5e-05", "0.0001", "524288", "1.048576e+06"]);
    }

    #[test]
    fn a_label_value_is_escaped() {
        let mut text = Text::default();
        text.info("name", "Help.", "label", "a\"} 1\n\\é");
        assert_eq!(text.finish().lines().last(), Some(r#"name{label="a\"} 1\n\\é"} 1"#));
    }
}
