//! Scenarios of Compact and Defragment. They discard the loaded history.

use std::time::Duration;

use anyhow::ensure;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{CompactionRequest, DefragmentRequest, RangeRequest};
use tonic::Code;

use super::maintenance::slowest_put_during;
use crate::suite::waits::scenario::{DIRECT, IDLE, Scenario};
use crate::suite::waits::target::Target;
use crate::workload::calls::{check_count, fill, get_request, kv, put, timed_rpc};

/// The prefix of the keys that these scenarios overwrite.
const PREFIX: &str = "/overwritten/";
const VALUE_BYTES: usize = 500;

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("compact --physical of 50 rows", IDLE, async |t| compact(t, 50, 1, true).await),
        Scenario::one("compact --physical of 30000 rows", IDLE, async |t| compact(t, 3000, 10, true).await),
        Scenario::one("defrag", DIRECT, defragment),
        Scenario::one("the slowest put during defrag", IDLE, async |t| slowest_put_during(t, defragment).await),
    ]
}

/// Returns the stricter scenarios: etcd's compaction scans all rows with pauses, so it is fast only on a
/// small member.
#[rustfmt::skip] // One line for each scenario.
pub(super) fn on_small_member() -> Vec<Scenario> {
    vec![
        Scenario::one("defrag", IDLE, defragment),
        Scenario::one("compact --physical of 50 rows", DIRECT, async |t| compact(t, 50, 1, true).await),
        Scenario::one("compact --physical of 30000 rows", DIRECT, async |t| compact(t, 3000, 10, true).await),
        Scenario::one("compact of 30000 rows", IDLE, async |t| compact(t, 3000, 10, false).await),
    ]
}

/// Overwrites `keys` keys `rounds` times, and times a compaction that has just those old rows to delete.
async fn compact(target: &Target, keys: usize, rounds: usize, physical: bool) -> anyhow::Result<Duration> {
    let mut client = kv(&target.channel);
    let mut revision = fill(&target.channel, PREFIX, keys, VALUE_BYTES, 0).await?;
    client.compact(CompactionRequest { revision, physical: true }).await?;
    for _ in 0..rounds {
        revision = fill(&target.channel, PREFIX, keys, VALUE_BYTES, 0).await?;
    }
    let (time, _) = timed_rpc(client.compact(CompactionRequest { revision, physical })).await?;
    let old_read = RangeRequest { revision: revision - 1, ..get_request(PREFIX) };
    let is_refused = client.range(old_read).await.is_err_and(|status| status.code() == Code::OutOfRange);
    ensure!(is_refused, "a compacted revision can be read");
    Ok(time)
}

/// Times Defragment after a put, and checks that the loaded keys remain.
async fn defragment(target: &mut Target) -> anyhow::Result<Duration> {
    put(&target.channel, PREFIX, "value").await?;
    let (time, _) =
        timed_rpc(MaintenanceClient::new(target.channel.clone()).defragment(DefragmentRequest {})).await?;
    for table in target.fixture.tables() {
        check_count(&target.channel, table.prefix, table.keys).await?;
    }
    Ok(time)
}
