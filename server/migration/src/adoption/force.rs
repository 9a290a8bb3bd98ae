//! Checks that etcd's quorum is really lost, before `--force-new-cluster` adopts one member's data without
//! the others.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use kelson_raft::import::exchange;
use kelson_raft::network::release::OlderPeer;
use kelson_raft::network::transport::Transport;
use kelson_raft::offline::forced_mark;
use kelson_shared::config::Config;
use kelson_storage::error::Fault;
use kelson_storage::member::MemberRecord;

use super::etcd_peer;
use super::source::Source;
use crate::unusable;

/// Fails if this member and the voters that respond, on etcd or on Kelson, form a quorum, or did at an
/// earlier start.
pub(super) async fn refuse_live_cluster(
    config: &Config,
    transport: &dyn Transport,
    source: &Source,
) -> Result<(), Fault> {
    let summary = source.summary();
    // A connection, a TLS handshake, a hello and a request take up to six round trips.
    let timeout = Duration::from_secs(1) + 4 * config.cluster.election_timeout;
    let runs = async |member: &MemberRecord| {
        let responds =
            async |url: &String| responds_at(transport, url, summary.cluster_id, timeout).await.is_ok();
        member.id == summary.member_id
            || join_all(member.peer_urls.iter().map(responds)).await.contains(&true)
    };
    let members = source.members.list();
    let voters = members.iter().filter(|member| !member.is_learner);
    let running = join_all(voters.map(runs)).await;
    let (voters, running) = (running.len(), running.iter().filter(|runs| **runs).count());
    // A service manager repeats a refused start until the others are unreachable.
    let mark = forced_mark(Arc::new(config.disk()), &config.data_dir);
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
         all other members, and start this one once without the flag and then with it"
    );
    Err(unusable(mark.path(), what))
}

/// Succeeds if a member of cluster `cluster_id`, on etcd or on Kelson, responds at the peer URL `url` within
/// `timeout`.
pub async fn responds_at(
    transport: &dyn Transport,
    url: &str,
    cluster_id: u64,
    timeout: Duration,
) -> Result<(), String> {
    // Each server waits for more of the other's request, so both are sent at once.
    let kelson = async {
        match exchange::ask(transport, url, None).await {
            Ok(reply) => Ok(reply.cluster_id == cluster_id),
            Err(error) => OlderPeer::of(&error).map(|older| older.cluster_id == cluster_id).ok_or(error),
        }
    };
    let etcd =
        async { io::Result::Ok(etcd_peer::members(transport.connect(url).await?).await?.id == cluster_id) };
    let (kelson, etcd) = (pin!(kelson), pin!(etcd));
    let asking = async {
        match select(kelson, etcd).await {
            Either::Left((Ok(true), _)) | Either::Right((Ok(true), _)) => Ok(true),
            Either::Left((_, etcd)) => etcd.await,
            Either::Right((Ok(false), _)) => Ok(false),
            Either::Right((Err(error), kelson)) => kelson.await.map_err(|_: io::Error| error),
        }
    };
    match tokio::time::timeout(timeout, asking).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err("what responds is no member of this cluster".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no response".to_owned()),
    }
}
