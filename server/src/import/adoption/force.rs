//! Checks that etcd's quorum is really lost, before `--force-new-cluster` adopts one member's data without the others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kelson_raft::import::exchange;
use kelson_raft::network::transport::Transport;
use kelson_storage::disk::SmallFile;
use kelson_storage::error::Fault;
use kelson_storage::member::MemberRecord;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::source::Source;
use crate::config::Config;
use crate::import::unusable;

/// Most bytes that are read of an etcd peer's response. Its headers are much shorter.
const RESPONSE_BYTES_MAX: u64 = 4096;

/// Fails if this member and the voters that respond, on etcd or on Kelson, form a quorum, or did at an earlier start.
pub(super) async fn refuse_live_cluster(
    config: &Config,
    transport: &dyn Transport,
    source: &Source,
) -> Result<(), Fault> {
    let summary = source.summary();
    // A connection, a TLS handshake, a hello and a request take up to six round trips.
    let timeout = Duration::from_secs(1) + 4 * config.cluster.election_timeout;
    let responds_at = async |url: &str| {
        let asking = async {
            match exchange::ask(transport, url).await {
                Ok(reply) => Ok(reply.cluster_id == summary.cluster_id),
                Err(_) => is_etcd_of(transport, url, summary.cluster_id).await,
            }
        };
        matches!(tokio::time::timeout(timeout, asking).await, Ok(Ok(true)))
    };
    let runs = async |member: &MemberRecord| {
        member.id == summary.member_id
            || join_all(member.peer_urls.iter().map(|url| responds_at(url)))
                .await
                .contains(&true)
    };
    let voters = source.members.iter().filter(|member| !member.is_learner);
    let running = join_all(voters.map(runs)).await;
    let (voters, running) = (running.len(), running.iter().filter(|runs| **runs).count());
    let mark = mark(config);
    let reason = if voters > 1 && running * 2 > voters {
        mark.replace(b"")?;
        format!("the quorum is not lost: with this member, {running} of {voters} voters are running")
    } else if mark.read()?.is_some() {
        "--force-new-cluster is still set from this member's previous start".to_owned()
    } else {
        return Ok(());
    };
    let what = format!(
        "cannot force a new cluster: {reason}. The data is unchanged; remove the flag. If the quorum is lost for good, stop \
         all other members, delete this file and start again"
    );
    Err(unusable(mark.path(), what))
}

/// Returns the file that records a refusal. A service manager repeats the start until the others are unreachable.
fn mark(config: &Config) -> SmallFile {
    SmallFile::new(
        Arc::new(config.disk()),
        config.data_dir.join("member").join("forced"),
    )
}

/// Whether an etcd member of cluster `cluster_id` listens at the peer URL `url`. Source: `peerMembersHandler` in etcd's
/// `etcdhttp/peer.go`, which names the cluster in a header.
async fn is_etcd_of(transport: &dyn Transport, url: &str, cluster_id: u64) -> io::Result<bool> {
    let (reader, mut writer) = transport.connect(url).await?;
    writer.write_all(b"GET /members HTTP/1.0\r\n\r\n").await?;
    writer.flush().await?;
    let mut response = Vec::new();
    // A connection that ends without TLS's close_notify has brought the response all the same.
    drop(reader.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await);
    let header = format!("x-etcd-cluster-id: {cluster_id:x}");
    Ok(String::from_utf8_lossy(&response)
        .lines()
        .any(|line| line.eq_ignore_ascii_case(&header)))
}
