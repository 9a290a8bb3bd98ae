//! Responds to the inquiries of members that are about to join.

use std::sync::Arc;

use futures::StreamExt;
use kelson_raft::node::Node;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::Config;
use kelson_shared::config::inheritance::{Offer, SettingsDirectory};
use kelson_shared::tls::inquiry::{Inquiry, Subject};
use kelson_shared::tls::peers::PeerTransport;
use prost::Message;
use tracing::info;

use super::Response;

/// Most inquiries that are handled at once. Each can hold a copy of the settings directory.
const CONCURRENT_MAX: usize = 4;

/// Returns the task that responds to the inquiries on `transport`. It waits for those, and never ends.
pub(in crate::server) fn respond(
    config: &Config,
    node: Node,
    transport: &PeerTransport,
) -> impl Future<Output = ()> + Send + use<> {
    let mut inquiries = transport.inquiries().subscribe();
    let directory = config.settings_directory.clone();
    let quota_bytes = config.cluster.quota_backend_bytes.unwrap_or(u64::MAX);
    futures::stream::poll_fn(move |cx| inquiries.poll_recv(cx))
        .for_each_concurrent(CONCURRENT_MAX, move |inquiry| {
            respond_to(inquiry, node.clone(), directory.clone(), quota_bytes)
        })
}

async fn respond_to(
    inquiry: Inquiry,
    node: Node,
    directory: Option<Arc<dyn SettingsDirectory>>,
    quota_bytes: u64,
) {
    let offer = match directory {
        Some(directory) if inquiry.subject == Subject::Settings => offer(&inquiry, &node, directory).await,
        _ => Ok(None),
    };
    let members = node.members();
    let voters = members.iter().filter(|member| !member.is_learner);
    let response = Response {
        cluster_id: node.cluster_id(),
        // An initial member has no member list until its cluster has had a quorum.
        is_voter: !members.iter().any(|member| member.id == node.id() && member.is_learner),
        encrypts: node.storage_status().key.is_some(),
        voter_urls: voters.flat_map(|voter| voter.peer_urls.clone()).collect(),
        quota_bytes,
        obstacle: offer.as_ref().err().cloned(),
        offer: offer.unwrap_or_default(),
    };
    // With its length, so that a response that was cut off cannot pass for one without settings.
    inquiry.respond(response.encode_length_delimited_to_vec());
}

/// Returns those settings of `directory` that the sender of `inquiry` may have.
async fn offer(
    inquiry: &Inquiry,
    node: &Node,
    directory: Arc<dyn SettingsDirectory>,
) -> Result<Option<Offer>, String> {
    let public = read(directory.clone(), false).await?;
    if public.is_none() || !inquiry.is_verified() {
        return Ok(public);
    }
    // Without the read barrier, the list could lack the joiner, or still have a member that was removed.
    if !matches!(tokio::time::timeout(node.election_timeout(), node.read_index()).await, Ok(Ok(()))) {
        return Err("it has no quorum, so it cannot tell who is a member".to_owned());
    }
    let members = node.members();
    let Some(url) = members.iter().flat_map(|member| &member.peer_urls).find(|url| inquiry.is_from(url))
    else {
        return Ok(public);
    };
    let whole = read(directory, true).await?;
    info!("peer-url" = url, "sending the settings directory to a certificate that names a member's host");
    Ok(whole)
}

async fn read(directory: Arc<dyn SettingsDirectory>, with_secrets: bool) -> Result<Option<Offer>, String> {
    spawn_blocking(move || directory.offer(with_secrets)).await.map_err(|error| error.to_string())?
}
