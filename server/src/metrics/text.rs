//! [`Text`]: a writer for the Prometheus text exposition format.

use std::fmt::{Display, Write};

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
    pub(super) fn info(&mut self, name: &str, help: &str, label: &str, content: &str) {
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
        let (buckets, all) = histogram.cumulative();
        let mut bucket = |bound: &str, count: u64| {
            let labels: Vec<_> = labels.iter().copied().chain([("le", bound)]).collect();
            self.sample(&format!("{name}_bucket"), &labels, count);
        };
        for (bound, count) in buckets {
            bucket(&bound.as_secs_f64().to_string(), count);
        }
        bucket("+Inf", all);
        self.sample(&format!("{name}_sum"), labels, histogram.sum().as_secs_f64());
        self.sample(&format!("{name}_count"), labels, all);
    }

    /// What was written.
    pub fn finish(self) -> String {
        self.text
    }
}
