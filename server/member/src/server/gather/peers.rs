//! [`PeerProbe`]: finds out what runs at the peers' URLs, for the startup decision. A peer can be a Kelson
//! member, an etcd member, or not respond at all.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_migration::adoption::etcd_peer;
use kelson_proto::peer::{ClusterMember, ClusterReply};
use kelson_raft::import::exchange;
use kelson_raft::membership::join::{describe, is_offer_to_found};
use kelson_raft::network::transport::Transport;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::config::urls::{Url, same_endpoints};
use kelson_shared::data::data_dir::Identity;
use tokio_util::sync::CancellationToken;

use crate::server::decision::{Listing, Peer, PeerState, Peers, View};

/// The URLs to ask, and the identity of the member that asks.
#[derive(Clone)]
pub(in crate::server) struct PeerProbe {
    own: Identity,
    name: String,
    /// This member's own peer URLs, sorted.
    peer_urls: Vec<String>,
    /// The number of members in `--initial-cluster`.
    listed: usize,
    /// The URLs of the known peers. One that does not respond is reported as silent.
    urls: Vec<String>,
    /// Additional URLs to try. They are reported only if a cluster member responds there.
    seeds: Vec<String>,
    self_heal: bool,
    self_add: bool,
    /// The value of `--restored`.
    token: Option<String>,
    /// Whether to stop waiting for the other peers once one has responded with a quorum.
    needs_one_quorum: bool,
    timeout: Duration,
}

/// Returns the timeout of one request, which covers a dial, a TLS handshake and the peer's confirmation of
/// its quorum.
pub(in crate::server) fn request_timeout(config: &Config) -> Duration {
    4 * config.cluster.election_timeout + Duration::from_secs(1)
}

impl PeerProbe {
    /// Returns the probe of a member without data. It also asks `former_peers`.
    pub(in crate::server) fn without_data(
        config: &Config,
        initial: &Bootstrap,
        former_peers: &[String],
    ) -> Self {
        let urls_where = |is_own: bool| {
            let members = initial.members.iter().filter(|member| (member.id == initial.member_id) == is_own);
            members.flat_map(|member| member.peer_urls.clone()).collect()
        };
        let own = Identity { member_id: initial.member_id, cluster_id: initial.cluster_id };
        let mut probe = Self {
            peer_urls: urls_where(true),
            listed: initial.members.len(),
            needs_one_quorum: true,
            ..Self::new(config, own, urls_where(false), former_peers.to_vec())
        };
        // A member that bootstraps uses a short timeout, because the other hosts are often still down. That
        // is safe, since its node checks each peer again when it connects.
        if !super::flags(config).joins() {
            probe.timeout = config.cluster.election_timeout + Duration::from_secs(1);
        }
        probe
    }

    /// Returns the probe of the member `own`, whose data directory has recorded the peer `urls`. The URLs in
    /// `--initial-cluster` are tried too, because they may be newer.
    pub(in crate::server) fn with_data(config: &Config, own: Identity, urls: Vec<String>) -> Self {
        let listed = config.cluster.initial_cluster.split(',');
        let seeds = listed.filter_map(|entry| Some(entry.split_once('=')?.1.trim().to_owned()));
        Self::new(config, own, urls, seeds.collect())
    }

    fn new(config: &Config, own: Identity, urls: Vec<String>, mut seeds: Vec<String>) -> Self {
        let peer_urls: Vec<String> = config.cluster.advertise_peer_urls.iter().map(Url::to_string).collect();
        seeds.extend(config.self_add.iter().flat_map(|self_add| &self_add.seeds).map(Url::to_string));
        seeds.retain(|seed| !urls.contains(seed) && !peer_urls.contains(seed));
        seeds.sort();
        seeds.dedup();
        Self {
            own,
            name: config.name.clone(),
            peer_urls,
            listed: 0,
            urls,
            seeds,
            self_heal: config.membership.self_heal,
            self_add: config.self_add.is_some(),
            token: config.restored.clone(),
            needs_one_quorum: false,
            timeout: request_timeout(config),
        }
    }

    /// Returns this member's peer URLs.
    pub(in crate::server) fn peer_urls(&self) -> Vec<String> {
        self.peer_urls.clone()
    }

    /// Returns all URLs to ask.
    pub(in crate::server) fn urls(&self) -> impl Iterator<Item = String> {
        self.urls.iter().chain(&self.seeds).cloned()
    }

    /// Asks all URLs concurrently.
    pub(in crate::server) async fn ask(&self, transport: &dyn Transport) -> Peers {
        let request = async |url: String| {
            let state = tokio::time::timeout(self.timeout, self.state_at(transport, &url)).await;
            let state = state.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let state = state.unwrap_or_else(|error| PeerState::Silent(error.to_string()));
            Peer { url, state }
        };
        let mut requests: FuturesUnordered<_> = self.urls().map(request).collect();
        let mut all = Vec::new();
        while let Some(peer) = requests.next().await {
            let has_quorum = matches!(&peer.state, PeerState::Member(view) if view.has_quorum);
            if self.urls.contains(&peer.url) || matches!(peer.state, PeerState::Member(_)) {
                all.push(peer);
            }
            if has_quorum && self.needs_one_quorum {
                break;
            }
        }
        all.sort_by(|one, other| one.url.cmp(&other.url));
        Peers { own: self.own, listed: self.listed, all }
    }

    /// Returns what runs at `url`, or the error of Kelson's request if neither Kelson nor etcd responds.
    ///
    /// A server that receives the other protocol's request waits for more bytes instead of refusing it. Both
    /// requests are therefore sent concurrently, and the first success cancels the other request.
    async fn state_at(&self, transport: &dyn Transport, url: &str) -> io::Result<PeerState> {
        let identified = CancellationToken::new();
        let as_kelson = async {
            let result = identified.run_until_cancelled(self.kelson_at(transport, url)).await?;
            // After a failure, the peer may still turn out to be etcd.
            if result.is_ok() {
                identified.cancel();
            }
            Some(result)
        };
        let as_etcd = async {
            // The dial is not cancelled, because the peer would log and count an abandoned TLS handshake.
            let connection = transport.connect(url).await.ok()?;
            let request = etcd_peer::members(connection);
            let response = identified.run_until_cancelled(request).await?.ok()?;
            identified.cancel();
            Some(self.state_of_etcd(&response.members))
        };
        let (kelson_result, etcd_state) = tokio::join!(as_kelson, as_etcd);
        match etcd_state {
            Some(state) => Ok(state),
            None => kelson_result.expect("only etcd's response cancels Kelson's request"),
        }
    }

    fn state_of_etcd(&self, members: &[etcd_peer::Member]) -> PeerState {
        let is_own = |member: &&etcd_peer::Member| {
            member.id == self.own.member_id || member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
        };
        match members.iter().find(is_own) {
            Some(member) => {
                PeerState::Etcd { knows_member: member.id == self.own.member_id && member.has_started() }
            }
            None => PeerState::Silent("it runs etcd, in a cluster without this member".to_owned()),
        }
    }

    async fn kelson_at(&self, transport: &dyn Transport, url: &str) -> io::Result<PeerState> {
        let description = match describe(transport, url).await {
            Ok(description) => description,
            // A member that has not converted etcd's data yet closes the connection on that request. It
            // responds only to the request of the adoption protocol.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let reply = exchange::ask(transport, url, None).await.ok().filter(|reply| reply.is_waiting);
                let knows_member = reply.ok_or(error)?.voters.contains(&self.own.member_id);
                return Ok(PeerState::Etcd { knows_member });
            }
            Err(error) => return Err(error),
        };
        if is_offer_to_found(&description, self.own.cluster_id) {
            return Ok(PeerState::Empty);
        }
        if description.members.is_empty() {
            return Ok(PeerState::Joining);
        }
        let (probe, url) = (self.clone(), url.to_owned());
        // Comparing URLs may resolve names.
        let view = spawn_blocking(move || probe.view_of(&url, &description)).await;
        view.map(PeerState::Member).map_err(io::Error::other)
    }

    fn view_of(&self, url: &str, cluster: &ClusterReply) -> View {
        let mut voters = cluster.members.iter().filter(|member| member.is_voter);
        let has_own_id = cluster.members.iter().any(|member| member.id == self.own.member_id);
        View {
            cluster_id: cluster.cluster_id,
            has_quorum: cluster.is_current,
            applied: cluster.applied,
            feature_level: cluster.feature_level,
            members: cluster.members.len(),
            voters: voters.clone().count(),
            is_by_voter: voters.any(|voter| voter.urls.iter().any(|listed| listed == url)),
            has_own_ids: has_own_id && cluster.cluster_id == self.own.cluster_id,
            listing: self.listing_in(cluster),
            joining_voters: cluster.joining_voters.clone(),
            has_resumed: self.token.is_some() && self.token == cluster.resumed_with,
        }
    }

    /// Finds this member in a peer's member list. The first of these rules that matches decides:
    ///
    /// 1. A member has the same peer URLs.
    /// 2. Exactly one member has peer URLs that resolve to the same addresses.
    /// 3. With `--self-heal`, exactly one member that has run has the same name.
    ///
    /// The call may block on name resolution.
    fn listing_in(&self, ClusterReply { members, .. }: &ClusterReply) -> Listing {
        let listing = |member: &ClusterMember| Listing::As {
            id: member.id,
            is_voter: member.is_voter,
            has_run: member.has_run,
        };
        if let Some(member) = members.iter().find(|member| member.urls == self.peer_urls) {
            return listing(member);
        }

        let mut lookup_error = None;
        // With `--self-add`, members come and go, so a stale DNS record can resolve another member's host
        // name to this member's address.
        if !self.self_add {
            let parse = |urls: &[String]| Url::parse_list(&urls.join(",")).unwrap_or_default();
            let own_urls = parse(&self.peer_urls);
            let mut by_address = Vec::new();
            for member in members {
                match same_endpoints(&own_urls, &parse(&member.urls)) {
                    Ok(true) => by_address.push(member),
                    Ok(false) => {}
                    Err(cause) => lookup_error = Some(cause.to_string()),
                }
            }
            if let [member] = by_address[..] {
                return listing(member);
            }
        }

        if self.self_heal {
            let by_name: Vec<_> =
                members.iter().filter(|member| member.name == self.name && member.has_run).collect();
            if let [member] = by_name[..] {
                return listing(member);
            }
        }

        // A host name that did not resolve may be this member's, so the member does not count as absent.
        lookup_error.map_or(Listing::Absent, Listing::Unresolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_finds_itself_by_url_by_address_or_by_name() {
        let flags = ["--name=b", "--initial-advertise-peer-urls=http://127.0.0.1:2"].map(str::to_owned);
        let config = Config::load(&flags, &[], || None).unwrap().0;
        let own = Identity { member_id: 2, cluster_id: 9 };
        for (self_heal, self_add, url, has_run, is_found) in [
            (false, false, "http://127.0.0.1:2", false, true),
            (false, false, "http://127.0.0.1:02", false, true),
            (true, true, "http://127.0.0.1:02", false, false),
            (false, false, "http://127.0.0.1:3", true, false),
            (true, false, "http://127.0.0.1:3", true, true),
            (true, false, "http://127.0.0.1:3", false, false),
        ] {
            let probe =
                PeerProbe { self_heal, self_add, ..PeerProbe::new(&config, own, Vec::new(), Vec::new()) };
            let member =
                ClusterMember { id: 5, name: "b".into(), urls: vec![url.into()], is_voter: true, has_run };
            let listing =
                probe.listing_in(&ClusterReply { members: vec![member], ..ClusterReply::default() });
            assert_eq!(
                matches!(listing, Listing::As { id: 5, .. }),
                is_found,
                "{self_heal} {self_add} {url} {has_run}"
            );
        }
    }
}
