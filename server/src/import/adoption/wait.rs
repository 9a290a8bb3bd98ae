//! Waits for the other members of a stopped etcd cluster, and responds to them meanwhile.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use kelson_proto::peer::{AdoptionReply, LogId};
use kelson_raft::import::exchange;
use kelson_raft::network::transport::Transport;
use kelson_storage::error::Fault;
use kelson_storage::member::MemberRecord;
use tokio::time::Instant;
use tracing::warn;

use super::decide::{Decision, Role, decide};
use super::source::Source;
use crate::config::Config;
use crate::import::unusable;

/// Pause between two rounds of requests.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// Time after which the same members are logged again as awaited.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Waits until this member's role is decided, and runs `convert` with it. The peer ports are free again when it
/// returns.
pub(super) async fn for_peers<F: Future<Output = Result<(), Fault>>>(
    config: &Config,
    transport: &dyn Transport,
    source: &Source,
    convert: impl FnOnce(Role) -> F,
) -> Result<(), Fault> {
    let summary = source.summary();
    let own = AdoptionReply {
        cluster_id: summary.cluster_id,
        member_id: summary.member_id,
        is_waiting: true,
        log_end: Some(LogId {
            term: summary.end.term,
            index: summary.end.index,
        }),
        voters: source.voters(),
    };
    // A connection, a TLS handshake, a hello and a request take up to six round trips.
    let timeout = Duration::from_secs(1) + 4 * config.cluster.election_timeout;
    let mut responders = Vec::new();
    let addresses = config.listen.peer_addresses();
    for address in addresses.map_err(|what| unusable(&config.data_dir, what))? {
        let listener = transport.listen(&address).await;
        let listener = listener.map_err(|error| Fault::io("listen tcp", Path::new(&address), error))?;
        responders.push(exchange::respond(listener, &own, timeout));
    }
    let responding = async {
        join_all(responders).await;
        std::future::pending().await
    };
    let converting = async {
        let role = poll(transport, source, &own, timeout).await;
        convert(role.map_err(|what| unusable(&config.data_dir, what))?).await
    };
    tokio::select! {
        never = responding => never,
        converted = converting => converted,
    }
}

/// Asks all other voters in rounds until there is a decision.
async fn poll(
    transport: &dyn Transport,
    source: &Source,
    own: &AdoptionReply,
    timeout: Duration,
) -> Result<Role, String> {
    let (mut logged, mut logged_at) = (Vec::new(), Instant::now());
    loop {
        let voters = source
            .members
            .iter()
            .filter(|member| !member.is_learner && member.id != own.member_id);
        let replies = voters.map(|member| async { (member.id, ask(transport, member, timeout).await) });
        let reasons = match decide(own, &join_all(replies).await) {
            Decision::Proceed(role) => return Ok(role),
            Decision::Refuse(why) => return Err(why),
            Decision::Wait(reasons) => reasons,
        };
        let awaited: Vec<u64> = reasons.iter().map(|(id, _)| *id).collect();
        if awaited != logged || logged_at.elapsed() >= LOG_EVERY {
            for (id, reason) in reasons {
                warn!(
                    "remote-peer-id" = format_args!("{id:x}"),
                    reason, "waiting for a member before adopting etcd's data; nothing has been changed"
                );
            }
            (logged, logged_at) = (awaited, Instant::now());
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Returns the reply from the first of `member`'s URLs that gives one.
async fn ask(
    transport: &dyn Transport,
    member: &MemberRecord,
    timeout: Duration,
) -> Result<AdoptionReply, String> {
    let mut last = "it has no peer URL".to_owned();
    for url in &member.peer_urls {
        last = match tokio::time::timeout(timeout, exchange::ask(transport, url)).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => format!("{url}: {error}"),
            Err(_) => format!("{url}: no response"),
        };
    }
    Err(last)
}
