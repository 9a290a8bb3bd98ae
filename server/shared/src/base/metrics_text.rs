//! [`Text`]: a writer for the Prometheus text exposition format.

use std::fmt::{Display, Write};
use std::time::Duration;

use kelson_raft::metrics::Histogram;

/// Metrics being written, family by family.
#[derive(Default)]
pub struct Text {
    text: String,
}

impl Text {
    /// Opens a family: its samples follow.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a String takes everything");
    }

    /// One sample of the open family. Label values must need no escapes.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(name);
        for (at, (label, content)) in labels.iter().enumerate() {
            let open = if at == 0 { '{' } else { ',' };
            write!(self.text, "{open}{label}=\"{content}\"").expect("a String takes everything");
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        writeln!(self.text, " {value}").expect("a String takes everything");
    }

    /// A gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, &[], value);
    }

    /// A counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "counter", help);
        self.sample(name, &[], value);
    }

    /// A gauge that is 1 and says what it says in one label.
    pub fn info(&mut self, name: &str, help: &str, label: &str, content: &str) {
        self.family(name, "gauge", help);
        self.sample(name, &[(label, content)], 1);
    }

    /// A histogram without labels.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.family(name, "histogram", help);
        self.histogram_samples(name, &[], histogram);
    }

    /// One histogram of the open family.
    pub fn histogram_samples(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        self.scaled_samples(name, labels, histogram, Duration::from_secs(1));
    }

    /// A histogram without labels whose unit is the millisecond.
    pub fn histogram_in_milliseconds(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.family(name, "histogram", help);
        self.scaled_samples(name, &[], histogram, Duration::from_millis(1));
    }

    fn scaled_samples(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram, unit: Duration) {
        // One division rounds once, so that 1.6384 s stays 1.6384.
        let scaled = |length: Duration| length.as_nanos() as f64 / unit.as_nanos() as f64;
        let (buckets, all) = histogram.cumulative();
        let mut bucket = |bound: &str, count: u64| {
            let labels: Vec<_> = labels.iter().copied().chain([("le", bound)]).collect();
            self.sample(&format!("{name}_bucket"), &labels, count);
        };
        for (bound, count) in buckets {
            bucket(&go_float(scaled(bound)), count);
        }
        bucket("+Inf", all);
        self.sample(&format!("{name}_sum"), labels, scaled(histogram.sum()));
        self.sample(&format!("{name}_count"), labels, all);
    }

    /// What was written.
    pub fn finish(self) -> String {
        self.text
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
}
