//! [`Gauge`]: reads a member's metrics and the size of its files, without holding its process.

use std::path::{Path, PathBuf};

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::usage::bytes_below;

/// The metrics port and the data directory of one member.
#[derive(Clone, Debug)]
pub struct Gauge {
    port: u16,
    data: PathBuf,
}

/// A member's metrics, in Prometheus's text format.
pub struct Metrics(String);

/// The resources that a member holds, none of which may grow without bound.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    /// Resident memory.
    pub resident_bytes: u64,
    /// Open file descriptors.
    pub descriptors: u64,
    /// Files in the data directory.
    pub files: u64,
    /// Disk space of the data directory, including the WAL.
    pub data_bytes: u64,
    /// Disk space of the WAL.
    pub wal_bytes: u64,
}

impl Gauge {
    pub(super) fn new(port: u16, data: PathBuf) -> Self {
        Self { port, data }
    }

    /// Reads the member's metrics.
    pub async fn metrics(&self) -> anyhow::Result<Metrics> {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        Ok(Metrics(text))
    }

    /// Measures the member, which must be running.
    pub async fn footprint(&self) -> anyhow::Result<Footprint> {
        let metrics = self.metrics().await?;
        let metric = |name| metrics.sum(name).with_context(|| format!("no metric {name}"));
        let (resident, descriptors) = (metric("process_resident_memory_bytes")?, metric("process_open_fds")?);
        let data = self.data.clone();
        // A busy disk must not delay the requests that are timed on this thread.
        let measure = move || {
            Ok(Footprint {
                resident_bytes: resident as u64,
                descriptors: descriptors as u64,
                files: files_below(&data)?,
                data_bytes: bytes_below(&data)?,
                wal_bytes: bytes_below(&data.join("member/wal"))?,
            })
        };
        tokio::task::spawn_blocking(measure).await?
    }
}

impl Metrics {
    /// Returns the sum of the series of the metric `name`, or `None` if it has none.
    pub fn sum(&self, name: &str) -> Option<f64> {
        let series = self.0.lines().filter_map(|line| line.strip_prefix(name));
        let series = series.filter(|rest| rest.starts_with([' ', '{']));
        let values = series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value)
    }
}

impl Footprint {
    /// Returns the larger of each figure.
    pub fn max(self, other: Self) -> Self {
        Self {
            resident_bytes: self.resident_bytes.max(other.resident_bytes),
            descriptors: self.descriptors.max(other.descriptors),
            files: self.files.max(other.files),
            data_bytes: self.data_bytes.max(other.data_bytes),
            wal_bytes: self.wal_bytes.max(other.wal_bytes),
        }
    }
}

fn files_below(directory: &Path) -> anyhow::Result<u64> {
    let mut count = 0;
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        count += if path.is_dir() { files_below(&path)? } else { 1 };
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_the_sum_of_its_own_series() {
        let metrics = Metrics("# HELP sent 7\nsent{to=\"a b\"} 1.5e+03\nsent 2\nsent_total 40\n".to_owned());
        assert_eq!(metrics.sum("sent"), Some(1502.0));
        assert_eq!(metrics.sum("received"), None);
    }
}
