//! Finds the intervals in which members write and sync their databases, by polling `/metrics` for Kelson's
//! checkpoint or etcd's backend commit durations.

use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Between two looks at the metrics of all members: a checkpoint ends at most so long before it is seen.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Kelson's checkpoints; etcd makes one with each commit.
const FAMILIES: [&str; 2] =
    ["kelson_disk_checkpoint_duration_seconds", "etcd_disk_backend_commit_duration_seconds"];

/// From when to when, in seconds since it was begun to look.
pub type Span = (f64, f64);

/// What a member has told of its checkpoints.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Totals {
    count: f64,
    seconds: f64,
}

/// The checkpoints of each member for this time.
pub async fn poll(endpoints: &[String], time: Duration) -> anyhow::Result<Vec<Vec<Span>>> {
    let begun = Instant::now();
    let mut spans = vec![Vec::new(); endpoints.len()];
    let mut last = vec![None; endpoints.len()];
    while begun.elapsed() < time {
        for (endpoint, (last, spans)) in endpoints.iter().zip(last.iter_mut().zip(&mut spans)) {
            let totals = totals(&metrics(endpoint).await?)
                .with_context(|| format!("{endpoint} does not say how long checkpoints take"))?;
            let former = last.replace(totals).unwrap_or(totals);
            spans.extend(span(former, totals, begun.elapsed().as_secs_f64()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(spans)
}

/// Those that ended between two looks, the second of which is `now`, as one that was as long as all of them.
fn span(former: Totals, totals: Totals, now: f64) -> Option<Span> {
    (totals.count > former.count).then(|| ((now - (totals.seconds - former.seconds)).max(0.0), now))
}

async fn metrics(endpoint: &str) -> anyhow::Result<String> {
    let mut connection = TcpStream::connect(endpoint).await?;
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut reply = String::new();
    connection.read_to_string(&mut reply).await?;
    Ok(reply)
}

fn totals(metrics: &str) -> Option<Totals> {
    let value = |series: &str| {
        let mut lines = metrics.lines();
        lines.find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
    };
    FAMILIES.into_iter().find_map(|family| {
        Some(Totals {
            count: value(&format!("{family}_count "))?,
            seconds: value(&format!("{family}_sum "))?,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_are_read_off_what_either_server_tells() {
        let etcd = "HTTP/1.0 200 OK\r\n\r\n# TYPE etcd_disk_backend_commit_duration_seconds histogram\n\
                    etcd_disk_backend_commit_duration_seconds_bucket{le=\"0.001\"} 7\n\
                    etcd_disk_backend_commit_duration_seconds_sum 1.5\n\
                    etcd_disk_backend_commit_duration_seconds_count 9\n";
        let totals_of = |count, seconds| Some(Totals { count, seconds });
        assert_eq!(totals(etcd), totals_of(9.0, 1.5));
        let kelson = "kelson_disk_checkpoint_duration_seconds_sum 0.25\n\
                      kelson_disk_checkpoint_duration_seconds_count 2\n";
        assert_eq!(totals(&[etcd, kelson].concat()), totals_of(2.0, 0.25));
        assert_eq!(totals("etcd_server_has_leader 1\n"), None);
    }

    #[test]
    fn a_checkpoint_ends_when_it_is_seen() {
        let totals = |count, seconds| Totals { count, seconds };
        assert_eq!(span(totals(3.0, 1.0), totals(3.0, 1.0), 5.0), None);
        assert_eq!(span(totals(3.0, 1.0), totals(4.0, 1.5), 5.0), Some((4.5, 5.0)));
        assert_eq!(span(totals(3.0, 1.0), totals(4.0, 2.0), 0.5), Some((0.0, 0.5)));
    }
}
