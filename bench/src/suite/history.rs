//! `kelson-bench history`: replays a recorded history, and reports what it costs to store, replicate and
//! list.
//!
//! [`recording`] describes the format. Leases are not replayed. Each change is a request of its own, and the
//! members take turns to receive them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use tokio::time::Instant;

use crate::client::connection::connect;
use crate::cluster::Cluster;
use crate::cluster::usage::disk_written;
use crate::workload::recording::{self, Change};
use crate::workload::values;

/// Members of each cluster.
const MEMBERS: usize = 3;

/// Time after the last request in which every server makes it durable in its database.
const SETTLE: Duration = Duration::from_secs(5);

/// Lists that are timed, after one that fills the cache.
const LISTS: usize = 51;

/// The settings of a run.
pub struct Plan {
    /// The binaries to measure.
    pub servers: Vec<String>,
    /// The history; `-` for standard input.
    pub history: PathBuf,
    /// The parent of the data directories.
    pub directory: PathBuf,
}

/// Replays the history on each server, first as recorded and then with random values of the same lengths.
pub async fn run(plan: &Plan) -> anyhow::Result<()> {
    let text = match plan.history == Path::new("-") {
        true => std::io::read_to_string(std::io::stdin()),
        false => std::fs::read_to_string(&plan.history),
    };
    let recorded = recording::parse(&text.with_context(|| plan.history.display().to_string())?)?;
    let randomize = |change: &Change| Change {
        key: change.key.clone(),
        value: change.value.as_ref().map(|value| values::random(value.len()).into()),
    };
    let random: Vec<_> = recorded.iter().map(randomize).collect();
    std::fs::create_dir_all(&plan.directory)?;
    println!("{} changes, one at a time, on {MEMBERS} members\n", recorded.len());
    println!(
        "| values | server | database file, MB | written per member, MB | peer traffic, MB | CPU per change, µs | full list, ms |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|");
    for (values, changes) in [("recorded", &recorded), ("random", &random)] {
        for server in &plan.servers {
            println!("| {values} | {server} | {} |", measure(server, changes, &plan.directory).await?);
        }
    }
    Ok(())
}

/// Returns the cells of one row of the report.
#[expect(clippy::cast_precision_loss, reason = "sizes for a report")]
async fn measure(server: &str, changes: &[Change], directory: &Path) -> anyhow::Result<String> {
    let megabytes = |bytes: u64| format!("{:.1}", bytes as f64 / 1e6);
    let mut cluster = Cluster::start(server, MEMBERS, directory).await?;
    let channels = connect(&cluster.endpoints(), MEMBERS).await?;
    cluster.wait_until_idle().await?;
    let (cpu, written, sent) = (cluster.usage()?.cpu, disk_written(directory)?, cluster.peer_bytes().await?);
    for (Change { key, value }, channel) in changes.iter().zip(channels.iter().cycle()) {
        let (mut client, key) = (KvClient::new(channel.clone()), key.clone());
        match value.clone() {
            Some(value) => drop(client.put(PutRequest { key, value, ..PutRequest::default() }).await?),
            None => {
                drop(client.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await?)
            }
        }
    }
    tokio::time::sleep(SETTLE).await;
    let cpu = (cluster.usage()?.cpu - cpu).as_micros() / changes.len() as u128;
    let written = disk_written(directory)?.zip(written);
    let written =
        written.map_or("unknown".to_owned(), |(now, before)| megabytes((now - before) / MEMBERS as u64));
    let sent = megabytes(cluster.peer_bytes().await? - sent);
    let file = megabytes(cluster.largest_database_bytes().await?);
    // After a restart the records come from the database's cached pages, not from those that were just
    // applied.
    cluster.crash_and_recover(0).await?;
    let list = list_time(&cluster).await?.as_secs_f64() * 1000.0;
    Ok(format!("{file} | {written} | {sent} | {cpu} | {list:.1}"))
}

/// Returns the median time of a list of all keys on the first member.
async fn list_time(cluster: &Cluster) -> anyhow::Result<Duration> {
    let channel = connect(&cluster.endpoints()[..1], 1).await?.remove(0);
    let mut client = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    client.range(all.clone()).await?;
    let mut times = Vec::new();
    for _ in 0..LISTS {
        let began = Instant::now();
        client.range(all.clone()).await?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[LISTS / 2])
}
