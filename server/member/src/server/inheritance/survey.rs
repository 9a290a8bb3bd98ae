//! Sends an inquiry to all voters of a cluster, also to those that `--initial-cluster` does not list.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_raft::network::transport::Transport;
use kelson_shared::config::Config;
use kelson_shared::config::urls::Url;
use kelson_shared::tls::inquiry::{self, Subject};
use prost::Message;
use tokio::time::{Instant, timeout_at};

use super::Response;
use crate::server::gather::peers::request_timeout;

/// Most URLs that are asked. The peers' responses add to them.
const URLS_MAX: usize = 128;

/// Time that the other voters get once one has responded. A host that is down delays a join by this much.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the responses of the voters of the cluster `cluster_id`, with their URLs. It asks `urls`, and the
/// voters that those name. Fails with the cause at each URL unless a voter or a peer of the previous release
/// responds.
pub(super) async fn voters(
    config: &Config,
    transport: &dyn Transport,
    subject: Subject,
    cluster_id: u64,
    mut urls: Vec<String>,
) -> Result<Vec<(String, Response)>, String> {
    let mut seen: BTreeSet<_> = config.cluster.advertise_peer_urls.iter().map(Url::to_string).collect();
    let mut requests = FuturesUnordered::new();
    let mut deadline = Instant::now() + request_timeout(config);
    let (mut voters, mut failures) = (Vec::new(), Vec::new());
    let mut has_response = false;
    loop {
        for url in urls.drain(..) {
            if seen.len() < URLS_MAX && seen.insert(url.clone()) {
                requests.push(async move { (ask(config, transport, &url, subject).await, url) });
            }
        }
        let Ok(Some((result, url))) = timeout_at(deadline, requests.next()).await else {
            break;
        };
        match result {
            Err(error) => failures.push(format!("{url}: {error}")),
            Ok(Some(response)) if response.cluster_id != cluster_id => {
                failures.push(format!("{url}: it belongs to another cluster"));
            }
            Ok(Some(response)) if !response.is_voter => urls = response.voter_urls,
            Ok(response) => {
                if !has_response {
                    deadline = Instant::now() + STRAGGLER_TIMEOUT;
                }
                has_response = true;
                if let Some(response) = response {
                    urls.clone_from(&response.voter_urls);
                    voters.push((url, response));
                }
            }
        }
    }
    if !has_response {
        failures.sort();
        return Err(if failures.is_empty() { "timed out".to_owned() } else { failures.join("; ") });
    }
    voters.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(voters)
}

/// Returns the response of the member at `url`, or `None` if it runs the previous release.
async fn ask(
    config: &Config,
    transport: &dyn Transport,
    url: &str,
    subject: Subject,
) -> io::Result<Option<Response>> {
    let Some(body) = inquiry::ask(transport.connect(url).await?, subject).await? else {
        return Ok(None);
    };
    let mut response = Response::decode_length_delimited(&body[..])?;
    // Anyone on the network could have sent this, and other settings can run a program or redirect the
    // backups.
    let is_authenticated = Url::parse(url).is_ok_and(|url| url.is_tls()) && !config.security.peer.self_signed;
    if !is_authenticated && let Some(offer) = &mut response.offer {
        offer.restrict_to_public();
    }
    Ok(Some(response))
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use kelson_raft::network::transport::{Halves, Listener};
    use kelson_shared::config::inheritance::Offer;

    use super::*;

    /// A network in which every URL sends these bytes.
    struct Sends(Vec<u8>);

    impl Transport for Sends {
        fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Halves>> {
            let halves: Halves = (Box::new(io::Cursor::new(self.0.clone())), Box::new(tokio::io::sink()));
            Box::pin(async { Ok(halves) })
        }

        fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }
    }

    async fn survey(url: &str, cluster_id: u64, bytes: &[u8]) -> Result<Vec<(String, Response)>, String> {
        let config = Config::load(&[], &[], || None).unwrap().0;
        voters(&config, &Sends(bytes.to_vec()), Subject::Settings, cluster_id, vec![url.to_owned()]).await
    }

    #[tokio::test]
    async fn a_peer_of_the_previous_release_causes_no_wait() {
        assert!(survey("http://a:1", 7, b"HTTP/1.1 404 Not Found\r\n\r\n").await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_key_command_is_taken_only_from_a_whole_response_of_a_verified_voter() {
        let variables = [("ETCD_ENCRYPTION_KEY_COMMAND".to_owned(), "true".to_owned())].into();
        let offer = Some(Offer { variables, ..Offer::default() });
        let response = Response { cluster_id: 7, is_voter: true, offer, ..Response::default() };
        let bytes = [b"HTTP/1.0 200 OK\r\n\r\n".to_vec(), response.encode_length_delimited_to_vec()].concat();
        for (url, count) in [("https://a:1", 1), ("http://a:1", 0)] {
            let voters = survey(url, 7, &bytes).await.unwrap();
            assert_eq!(voters[0].1.offer.as_ref().unwrap().variables.len(), count);
        }
        assert!(survey("https://a:1", 8, &bytes).await.is_err());
        for length in 0..bytes.len() {
            assert!(survey("https://a:1", 7, &bytes[..length]).await.is_err());
        }
    }
}
