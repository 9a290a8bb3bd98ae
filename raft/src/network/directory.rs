//! [`Directory`]: who this member's peers are, where they listen, and which of them are connected.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};

use kelson_proto::peer;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::bulletin::BulletinSlot;
use super::peer_status::PeerStatuses;
use crate::codec::{decode_membership, encode_membership, log_id_message, log_id_of};
use crate::config::NodeConfig;
use crate::type_config::{MembershipNow, StoredMembership, voters_of};

/// Maximum number of URLs that are kept of those that a peer advertises.
const ADVERTISED_URLS_MAX: usize = 8;

/// A peer that this member is connected to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contact {
    /// Start of the time in which no attempt to reach the peer has failed.
    pub(crate) since: Instant,
    /// Number of the highest feature level that the peer's release supports.
    pub(crate) feature_level_max: u32,
}

/// The network's view of the membership.
pub(crate) struct Directory {
    id: u64,
    advertised_urls: Vec<String>,
    names_by_url: BTreeMap<String, String>,
    /// By peer: the URLs that it advertises, for as long as the connection that brought them is open.
    advertised: Mutex<BTreeMap<u64, Weak<[String]>>>,
    effective: MembershipNow,
    /// The newest membership that a peer has sent while the effective one lacked this member.
    heard: watch::Sender<Option<Arc<StoredMembership>>>,
    store: StoreReader,
    contacts: watch::Sender<BTreeMap<u64, Contact>>,
    /// By member: why the last attempt to reach it has failed.
    failures: Mutex<BTreeMap<u64, String>>,
    has_leader: watch::Sender<bool>,
    /// Notified whenever the member at a peer's URL has a quorum, and does not list this member.
    pub(crate) unlisted: Notify,
    /// Whether this member knows that it was removed.
    removed: watch::Sender<bool>,
    /// The versions and progress of the peers.
    pub(crate) statuses: PeerStatuses,
    pub(crate) bulletin: BulletinSlot,
    /// The peers that were logged as too old.
    pub(crate) older_peers: Mutex<BTreeSet<u64>>,
}

impl Directory {
    /// Creates the directory of member `id`. `store` supplies the ids of removed members.
    pub(crate) fn new(config: &NodeConfig, effective: MembershipNow, store: StoreReader) -> Self {
        Self {
            id: config.id,
            advertised_urls: config.advertised_urls.clone(),
            names_by_url: config.names_by_url.clone(),
            advertised: Mutex::default(),
            effective,
            heard: watch::Sender::new(None),
            statuses: PeerStatuses::new(store.clone()),
            bulletin: BulletinSlot::default(),
            older_peers: Mutex::default(),
            store,
            contacts: watch::Sender::default(),
            failures: Mutex::default(),
            has_leader: watch::Sender::new(false),
            unlisted: Notify::new(),
            removed: watch::Sender::new(false),
        }
    }

    /// Returns the membership that names this member's peers. That is the effective one, except on a joiner:
    /// until its log reaches its own addition, it has none or an outdated one, and uses that of its peers.
    pub(crate) fn members(&self) -> Arc<StoredMembership> {
        let effective = (self.effective)();
        if effective.get_node(&self.id).is_some() {
            return effective;
        }
        self.heard.borrow().clone().unwrap_or(effective)
    }

    /// Returns how a log line names member `id`, such as `m2 (https://10.0.0.2:2380)`; `None` if it is not a
    /// member.
    pub(crate) fn label(&self, id: u64) -> Option<String> {
        let urls = self.members().get_node(&id)?.urls.clone();
        let name = self.name(id).unwrap_or_else(|| "unnamed".to_owned());
        Some(format!("{name} ({})", urls.join(",")))
    }

    /// Returns the name that member `id` has published, or else the one in `--initial-cluster`.
    pub(super) fn name(&self, id: u64) -> Option<String> {
        let published = self.store.members().into_iter().find(|member| member.id == id);
        let name = published.map(|member| member.name).filter(|name| !name.is_empty());
        name.or_else(|| {
            let urls = self.members().get_node(&id)?.urls.clone();
            urls.iter().find_map(|url| self.names_by_url.get(url)).cloned()
        })
    }

    /// Returns a receiver that wakes when a peer's membership has changed [`Self::members`].
    pub(crate) fn watch_heard(&self) -> watch::Receiver<Option<Arc<StoredMembership>>> {
        self.heard.subscribe()
    }

    /// Returns the URLs to try for `peer`, in order; none if it is not a member.
    ///
    /// Those that it advertises come last. They keep a member reachable between a MemberUpdate and its move.
    /// Without them, a restart in that time would cost a cluster of two its quorum, and with it the means to
    /// undo the update.
    pub(crate) fn urls(&self, peer: u64) -> Vec<String> {
        let Some(mut urls) = self.members().get_node(&peer).map(|node| node.urls.to_vec()) else {
            return Vec::new();
        };
        let advertised = self.advertised.lock().get(&peer).and_then(Weak::upgrade);
        for url in advertised.as_deref().unwrap_or_default() {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    /// Adds the URLs in the hello of `peer` to [`Self::urls`] until the returned value is dropped. So an
    /// address that the peer has left does not delay the dials to its new one.
    pub(crate) fn advertises(&self, peer: u64, hello: &peer::Hello) -> Arc<[String]> {
        let urls: Arc<[String]> = hello.urls.iter().take(ADVERTISED_URLS_MAX).cloned().collect();
        let mut advertised = self.advertised.lock();
        advertised.retain(|_, urls| urls.strong_count() > 0);
        advertised.insert(peer, Arc::downgrade(&urls));
        urls
    }

    /// Adds this member's membership and URLs to the `hello` with which it dials.
    pub(crate) fn introduce(&self, hello: peer::Hello) -> peer::Hello {
        let effective = (self.effective)();
        peer::Hello {
            membership_at: effective.log_id().as_ref().map(log_id_message),
            membership: encode_membership(effective.membership()),
            urls: self.advertised_urls.clone(),
            ..hello
        }
    }

    /// Keeps the membership in the hello of a peer of this cluster, if this member needs it.
    pub(crate) fn hear(&self, hello: &peer::Hello) -> io::Result<()> {
        let at = hello.membership_at.as_ref().map(log_id_of);
        if (self.effective)().get_node(&self.id).is_none() && at > *self.members().log_id() {
            let membership = StoredMembership::new(at, decode_membership(hello.membership.clone())?);
            self.heard.send_replace(Some(Arc::new(membership)));
        }
        Ok(())
    }

    /// Records a working connection from or to `peer`. Ids that are not members are not recorded.
    pub(crate) fn connected(&self, peer: u64, feature_level_max: u32) {
        if self.members().get_node(&peer).is_none() {
            return;
        }
        self.contacts.send_if_modified(|contacts| {
            let known = contacts.get(&peer).copied();
            let since = known.map_or_else(Instant::now, |known| known.since);
            contacts.insert(peer, Contact { since, feature_level_max });
            known.is_none_or(|known| known.feature_level_max != feature_level_max)
        });
    }

    /// Records that `peer` cannot be reached, or is not a member any more. Returns whether it was connected.
    pub(crate) fn disconnected(&self, peer: u64) -> bool {
        self.contacts.send_if_modified(|contacts| contacts.remove(&peer).is_some())
    }

    /// Records why `peer` cannot be reached, and drops the causes of former members.
    pub(crate) fn failed(&self, peer: u64, cause: String) {
        let (members, mut failures) = (self.members(), self.failures.lock());
        failures.insert(peer, cause);
        failures.retain(|id, _| members.get_node(id).is_some());
    }

    /// Returns the cause that was last recorded for `peer`.
    pub(crate) fn failure(&self, peer: u64) -> Option<String> {
        self.failures.lock().get(&peer).cloned()
    }

    /// Returns the label of each other member, and why it is not connected if so.
    pub(crate) fn reachability(&self) -> Vec<(String, Option<String>)> {
        let members = self.members();
        let peers = members.nodes().map(|(id, _)| *id).filter(|id| *id != self.id);
        let describe = |id| {
            let cause = || self.failure(id).unwrap_or_else(|| "no response yet".to_owned());
            let is_connected = self.contacts.borrow().contains_key(&id);
            Some((self.label(id)?, (!is_connected).then(cause)))
        };
        peers.filter_map(describe).collect()
    }

    /// Records whether this member knows a live leader.
    pub(crate) fn set_has_leader(&self, has_leader: bool) {
        self.has_leader.send_replace(has_leader);
    }

    /// Resolves once this member knows a live leader that this process has heard from.
    pub(crate) async fn leader_heard(&self) {
        // The sender is a field of `self`, so the channel stays open.
        drop(self.has_leader.subscribe().wait_for(|has_leader| *has_leader).await);
    }

    /// Records the `history` with which the member at a peer's URL has responded, whatever its cluster is.
    pub(crate) fn note_history(&self, history: Option<peer::HistoryReport>) {
        if history.is_some_and(|history| history.has_quorum && !history.lists_receiver) {
            self.unlisted.notify_one();
        }
    }

    /// Whether this member is the only voter, or has a leader and is connected to a quorum that does not need
    /// `peer`.
    pub(crate) fn has_quorum_without(&self, peer: u64) -> bool {
        let voters: Vec<u64> = voters_of(&self.members()).collect();
        let contacts = self.contacts.borrow();
        let present = voters.iter().filter(|id| **id == self.id || **id != peer && contacts.contains_key(id));
        voters == [self.id] || *self.has_leader.borrow() && 2 * present.count() > voters.len()
    }

    /// Returns a receiver of the connected peers.
    pub(crate) fn contacts(&self) -> watch::Receiver<BTreeMap<u64, Contact>> {
        self.contacts.subscribe()
    }

    /// Whether this member has applied the removal of `id`.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.store.is_removed(id)
    }

    /// Records that the removal of this member is committed.
    pub(crate) fn declare_removed(&self) {
        self.removed.send_replace(true);
    }

    /// Resolves once this member knows that it was removed.
    pub(crate) async fn removed(&self) {
        // The sender is a field of `self`, so the channel stays open.
        drop(self.removed.subscribe().wait_for(|removed| *removed).await);
    }
}
