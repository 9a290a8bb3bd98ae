//! Failover time: the longest gap between acknowledged writes when the leader is killed with SIGKILL.

use std::sync::Arc;
use std::time::Duration;

use kelson_proto::etcdserverpb::PutRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::connection::{self, Channel};
use crate::cluster::Cluster;
use crate::stats::latency::Summary;

/// Writers at the members that live on.
const WRITERS: usize = 8;
/// Pause of a writer after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(2);
/// How long writes go on before the leader is killed, and after the first that was acknowledged again.
const STEADY_TIME: Duration = Duration::from_millis(500);
/// Longest wait for a write to be acknowledged again.
const GAP_MAX: Duration = Duration::from_secs(60);

/// Kills the leader `times` times under writers at the others. Latencies are the longest times in which no
/// write was acknowledged anywhere.
pub async fn kill_leaders(cluster: &mut Cluster, times: u32) -> anyhow::Result<Summary> {
    let mut summary = Summary::default();
    let begun = Instant::now();
    for round in 0..times {
        let leader = cluster.leader().await?;
        let others: Vec<String> = cluster
            .endpoints()
            .into_iter()
            .enumerate()
            .filter_map(|(number, endpoint)| (number != leader).then_some(endpoint))
            .collect();
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let mut writers = JoinSet::new();
        for (number, channel) in connection::connect(&others, WRITERS).await?.into_iter().enumerate() {
            writers.spawn(write(channel, format!("gap/{number}"), acknowledged.clone()));
        }
        tokio::time::sleep(STEADY_TIME).await;
        let killed = Instant::now();
        cluster.kill(leader).await?;
        while acknowledged.lock().last().is_none_or(|at: &Instant| *at < killed + STEADY_TIME) {
            anyhow::ensure!(killed.elapsed() < GAP_MAX, "no write within {GAP_MAX:?} in round {round}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // A write may still be acknowledged in the moment of the kill; the gap is what follows.
        tokio::time::sleep(STEADY_TIME).await;
        writers.shutdown().await;
        summary.took(longest_gap(&mut acknowledged.lock()));
        cluster.restart(leader).await?;
    }
    summary.elapsed = begun.elapsed();
    Ok(summary)
}

async fn write(channel: Channel, key: String, acknowledged: Arc<Mutex<Vec<Instant>>>) {
    let mut client = KvClient::new(channel);
    loop {
        let request = PutRequest { key: key.clone().into(), ..PutRequest::default() };
        match client.put(request).await {
            Ok(_) => acknowledged.lock().push(Instant::now()),
            Err(_) => tokio::time::sleep(ERROR_PAUSE).await,
        }
    }
}

fn longest_gap(acknowledged: &mut [Instant]) -> Duration {
    acknowledged.sort_unstable();
    let gaps = acknowledged.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_is_the_longest_between_two_answers() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut acknowledged = [at(5), at(0), at(400), at(7), at(410)];
        assert_eq!(longest_gap(&mut acknowledged), Duration::from_millis(393));
        assert_eq!(longest_gap(&mut []), Duration::ZERO);
    }
}
