//! [`Preparation`]: the startup loop. It gathers the facts about the data directory and the peers, calls
//! [`decide`], and carries out the outcome, until the member can start its node or must exit.
//!
//! The rules are in [`super::decision`], which has an example, and those for the settings of a joining member
//! in [`inheritance`]. This file has only the I/O. To *claim* the
//! data directory means to create it if necessary, and to lock it against other processes.

use std::sync::Arc;
use std::time::Duration;

use kelson_migration::adoption;
use kelson_raft::config::{BootstrapMember, RecoveryRevision};
use kelson_raft::membership::join::{add, offer_to_found, replace};
use kelson_raft::network::transport::Transport;
use kelson_raft::offline::{declare_restored, forced_mark, missing_revision, request_raise};
use kelson_shared::base::clock::wall_time;
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::data::data_dir::{DataDir, Identity};
use kelson_shared::data::marks::Marks;
use kelson_shared::status::wait::{PeerState, Reason, Wait};
use kelson_storage::error::Fault;
use kelson_storage::revision::checked_recovery_revision;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::decision::{Data, Disk, Evidence, Facts, Mark, Outcome, Peers, decide, raises_revision};
use super::gather::peers::{PeerProbe, request_timeout};
use super::inheritance::{self, Verdict};
use super::{ServerError, gather, plan};
use crate::frontend::http::Endpoints;

/// Pause between two rounds of requests.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Time after which an unchanged reason for waiting is logged again.
const REPEAT_LOG_AFTER: Duration = Duration::from_secs(10);

/// Time that a peer gets to add or replace a member, beyond that for any request. It covers the peer's
/// request timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A directory on which the node can start.
pub(super) struct Prepared {
    pub(super) data_dir: DataDir,
    pub(super) identity: Identity,
    /// The initial members of the cluster if this member bootstraps it; empty otherwise.
    pub(super) founders: Vec<BootstrapMember>,
}

/// The state of the loop.
pub(super) struct Preparation<'p> {
    config: &'p Config,
    transport: &'p dyn Transport,
    /// The HTTP endpoints, which show operators why the member is waiting.
    endpoints: &'p Endpoints,
    /// The problem that stopped the previous node of this process. That node may have been unable to record
    /// it in the directory.
    found: Option<Mark>,
    data_dir: Option<DataDir>,
    initial: Option<Bootstrap>,
    /// The peer URLs that were recorded in a data directory that has been renamed since.
    former_peers: Vec<String>,
    /// The newest responses of the peers. They are dropped after a pause or a rename of the data, so that the
    /// peers are asked again.
    peers: Option<(PeerProbe, Peers)>,
    /// See [`Facts::backup`]. It is looked for only once, so that an outage of the bucket cannot end the
    /// wait.
    backup: Option<String>,
    first_asked: Option<Instant>,
    /// When `--self-add-rejoin-delay` ends.
    rejoins_at: Option<Instant>,
    /// The tasks that respond to the other initial members, with `--strict-bootstrap`, that this member has
    /// no data either.
    offers: JoinSet<()>,
    /// The last reason for waiting that was logged, and when.
    logged: Option<(String, Instant)>,
}

/// Returns the error for a failed step.
fn failure(cause: impl ToString) -> ServerError {
    ServerError::Start(cause.to_string())
}

impl<'p> Preparation<'p> {
    pub(super) fn new(
        config: &'p Config,
        transport: &'p dyn Transport,
        endpoints: &'p Endpoints,
        found: Option<Mark>,
    ) -> Self {
        // With `--force-new-cluster` the member's data is the last copy, so it is never renamed in order to
        // rejoin.
        let rejoin_delay = match &config.self_add {
            Some(self_add) if !config.membership.force_new_cluster => self_add.rejoin_delay,
            _ => None,
        };
        Self {
            config,
            transport,
            endpoints,
            found,
            data_dir: None,
            initial: None,
            former_peers: Vec::new(),
            peers: None,
            backup: None,
            first_asked: None,
            rejoins_at: rejoin_delay.map(|delay| Instant::now() + delay),
            offers: JoinSet::new(),
            logged: None,
        }
    }

    /// Runs the loop. Returns `None` if the process must start again, because it has copied its peers'
    /// settings. A member that was removed fails with [`Fault::Removed`]. It may be cancelled if the process
    /// then exits.
    pub(super) async fn run(mut self) -> Result<Option<Prepared>, ServerError> {
        loop {
            let facts = self.gather()?;
            let outcome = decide(&facts);
            // Claiming creates the directory `member`, which a refused start must not leave behind. So claim
            // only now, and then decide again.
            if self.data_dir.is_none()
                && facts.disk.data == Data::None
                && !matches!(outcome, Outcome::Exit(_))
            {
                self.claim()?;
                continue;
            }
            match self.check_inheritance(&outcome).await {
                Verdict::Join => {}
                Verdict::Restart => return Ok(None),
                Verdict::Wait(reason, text) => {
                    // This wait has no end, so it must not use up the time limit for finding the peers.
                    self.first_asked = None;
                    self.wait(reason, text, &facts.disk).await;
                    continue;
                }
            }
            if let Some((identity, founders)) = self.act(outcome, &facts.disk).await? {
                self.offers.shutdown().await;
                self.endpoints.set_wait(|| Wait::named(Reason::Starting));
                let data_dir = self.data_dir.expect("a member starts on a claimed directory");
                return Ok(Some(Prepared { data_dir, identity, founders }));
            }
        }
    }

    /// Compares this member's settings with those of the voters, if `outcome` is to join them.
    async fn check_inheritance(&self, outcome: &Outcome) -> Verdict {
        let (Outcome::Join(Identity { cluster_id, .. })
        | Outcome::Replace { old: Identity { cluster_id, .. }, .. }
        | Outcome::Add { cluster_id, .. }) = outcome
        else {
            return Verdict::Join;
        };
        let (probe, _) = self.peers.as_ref().expect("the peers were asked");
        inheritance::check(self.config, self.transport, *cluster_id, probe.urls().collect()).await
    }

    /// Claims the data directory, unless that is done already.
    fn claim(&mut self) -> Result<&mut DataDir, ServerError> {
        if self.data_dir.is_none() {
            let config = self.config;
            self.data_dir = Some(DataDir::claim(config).map_err(failure)?);
            // The mark of a forced start lasts until the next start without the flag, even one that fails
            // before its node runs.
            if !config.membership.force_new_cluster {
                forced_mark(Arc::new(config.disk()), &config.data_dir).remove().map_err(failure)?;
            }
        }
        Ok(self.data_dir.as_mut().expect("it is claimed"))
    }

    fn gather(&mut self) -> Result<Facts, ServerError> {
        let config = self.config;
        let unclaimed = self.data_dir.is_none().then(|| gather::disk::before_claim(config));
        let mut disk = match unclaimed.flatten() {
            Some(disk) => disk,
            None => gather::disk::claimed(config, self.claim()?).map_err(failure)?,
        };
        disk.mark = self.found.take().or(disk.mark);
        disk.is_due_to_rejoin = self.rejoins_at.is_some_and(|at| Instant::now() >= at);
        // Once the rejoin delay has passed and the old data is gone, the same instance may add itself again.
        disk.has_own_instance &= !(disk.is_due_to_rejoin && disk.data == Data::None);
        // Remember the removal for the next round, because the directory may not have the mark.
        if disk.mark == Some(Mark::Removed) {
            self.found = Some(Mark::Removed);
        }
        Ok(Facts {
            disk,
            flags: gather::flags(config),
            peers: self.peers.as_ref().map(|(_, peers)| peers.clone()),
            backup: self.backup.clone(),
            waited: self.first_asked.map_or(Duration::ZERO, |at| at.elapsed()),
        })
    }

    /// Carries out `outcome`. Returns the member's ids and the cluster's initial members once the node can
    /// start, and `None` if the loop must decide again.
    async fn act(
        &mut self,
        outcome: Outcome,
        disk: &Disk,
    ) -> Result<Option<(Identity, Vec<BootstrapMember>)>, ServerError> {
        let config = self.config;
        let (marks, token) = (Marks::of(config), config.restored.as_deref().unwrap_or_default());
        match outcome {
            Outcome::Run | Outcome::Force => {
                return Ok(self.claim()?.recorded().map(|recorded| (recorded.identity, Vec::new())));
            }
            Outcome::Bootstrap => {
                debug_assert!(
                    disk.data == Data::None && disk.cluster == Evidence::None,
                    "bootstrapping a cluster that is known to exist"
                );
                if config.membership.self_heal || config.self_add.is_some() {
                    super::plaintext_backups::refuse_new_destination(config, true).await.map_err(failure)?;
                }
                let initial = self.initial.take().expect("the peers were asked");
                let identity = Identity { member_id: initial.member_id, cluster_id: initial.cluster_id };
                self.claim()?.set_joined(false);
                self.claim()?.record(identity, false).map_err(failure)?;
                return Ok(Some((identity, initial.members)));
            }
            Outcome::Join(identity) => return self.join(identity),
            Outcome::Replace { url, old } => {
                return self.add_and_join(&url, old.cluster_id, Some(old.member_id), disk).await;
            }
            Outcome::Add { url, cluster_id } => return self.add_and_join(&url, cluster_id, None, disk).await,
            Outcome::Ask => self.ask(disk).await?,
            Outcome::Adopt => self.adopt().await.map_err(failure)?,
            Outcome::FinishAdoption => adoption::finish(config).map_err(failure)?,
            Outcome::Resume => self.resume(disk, token)?,
            Outcome::RecordToken => {
                info!(
                    token,
                    "recorded --restored, which has no effect without data or beside a running quorum"
                );
                marks.set_token(token, false).map_err(failure)?;
            }
            Outcome::RecordCluster => {
                marks.set_cluster_known(true).map_err(failure)?;
                self.offers.shutdown().await;
                // Mutant: the record is never read back, so the member waits only while its peer responds.
                if kelson_storage::mutant!("waiter-bootstraps") {
                    self.wait(Reason::NoQuorum, String::new(), disk).await;
                }
            }
            Outcome::Discard => {
                warn!("discarding the data directory, which was empty when the cluster refused it");
                marks.set_cluster_known(true).map_err(failure)?;
                self.claim()?.discard().map_err(failure)?;
            }
            Outcome::SetAside { is_outdated } => self.set_aside(is_outdated)?,
            Outcome::Wait(reason, problem) => self.wait(reason, problem.text, disk).await,
            Outcome::Exit(problem) => {
                // A host can have several data directories, so the message must name this one.
                let directory = config.data_dir.display().to_string();
                let text = match problem.text.contains(&directory) {
                    true => problem.text,
                    false => format!("{} (the data directory is {directory})", problem.text),
                };
                return Err(failure(text));
            }
            Outcome::Retire if self.rejoins_at.is_some() => {
                let text = "this member was removed, and adds itself again after --self-add-rejoin-delay";
                self.wait(Reason::Removed, text.to_owned(), disk).await;
            }
            Outcome::Retire => return Err(Fault::Removed.into()),
        }
        Ok(None)
    }

    async fn adopt(&self) -> Result<(), Fault> {
        let endpoints = self.endpoints;
        endpoints.set_wait(|| Wait::named(Reason::Adopting));
        let publish = |awaited: Vec<(String, String)>| {
            let peers = awaited.into_iter().map(|(peer, state)| PeerState { peer, state });
            let wait = Wait::detailed(Reason::Adopting, None, peers.collect());
            endpoints.set_wait(move || wait.clone());
        };
        adoption::adopt(self.config, self.transport, &publish).await
    }

    /// Declares the directory restored. Without the revision that a member with peers needs, it fails before
    /// any change, so that the operator can take `--restored` back.
    fn resume(&self, disk: &Disk, token: &str) -> Result<(), ServerError> {
        let (config, peers) = (self.config, self.peers.as_ref().map(|(_, peers)| peers));
        let has_new_revision = matches!(config.recovery_revision, RecoveryRevision::Given(_));
        if raises_revision(disk, peers, has_new_revision) {
            let is_alone =
                config.membership.force_new_cluster || peers.is_none_or(|peers| peers.all.is_empty());
            if config.recovery_revision == RecoveryRevision::ByClock && !is_alone {
                let now = u64::try_from(wall_time().as_micros()).unwrap_or(0);
                return Err(failure(missing_revision(checked_recovery_revision(now, 0))));
            }
            // First, so that no crash leaves a restored directory without the request.
            request_raise(Arc::new(config.disk()), &config.data_dir).map_err(failure)?;
        }
        warn!(token, "resuming from a restored data directory");
        declare_restored(Arc::new(config.disk()), &config.data_dir).map_err(failure)?;
        Marks::of(config).set_token(token, true).map_err(failure)
    }

    /// Asks all peers for their state, and stores the responses for the next decision.
    async fn ask(&mut self, disk: &Disk) -> Result<(), ServerError> {
        let config = self.config;
        let probe = match self.claim()?.recorded() {
            Some(recorded) if disk.data == Data::Used => {
                PeerProbe::with_data(config, recorded.identity, gather::disk::records(config).peer_urls)
            }
            _ => {
                let initial = match self.initial.take() {
                    Some(initial) => initial,
                    None => self.begin_without_data(disk).await?,
                };
                PeerProbe::without_data(config, self.initial.insert(initial), &self.former_peers)
            }
        };
        self.first_asked.get_or_insert_with(Instant::now);
        let peers = probe.ask(self.transport).await;
        self.peers = Some((probe, peers));
        Ok(())
    }

    /// Determines the initial cluster, and looks for its backups. With `--strict-bootstrap`, the initial
    /// members wait for each other before they bootstrap, so this also starts responding to their requests. A
    /// member that has found a backup does not respond, because the others may have no access to that backup.
    async fn begin_without_data(&mut self, disk: &Disk) -> Result<Bootstrap, ServerError> {
        let config = self.config;
        let initial = plan::initial_cluster(self.config).await.map_err(failure)?;
        if config.cluster.joins_existing || disk.cluster != Evidence::None {
            return Ok(initial);
        }
        self.backup = gather::backups::find(config, &initial).await;
        if config.membership.strict_bootstrap && self.backup.is_none() {
            let (cluster_id, member_id, timeout) =
                (initial.cluster_id, initial.member_id, request_timeout(config));
            for address in config.listen.peer_addresses().map_err(failure)? {
                let listener = self.transport.listen(&address).await;
                let mut listener =
                    listener.map_err(|error| failure(format!("cannot listen on {address}: {error}")))?;
                self.offers.spawn(async move {
                    offer_to_found(listener.as_mut(), cluster_id, member_id, timeout).await
                });
            }
        }
        Ok(initial)
    }

    /// Asks the member at `url` to add a voter, in place of member `old` if there is one, and joins as that
    /// voter. If the change fails, it pauses and returns `None`.
    async fn add_and_join(
        &mut self,
        url: &str,
        cluster_id: u64,
        old: Option<u64>,
        disk: &Disk,
    ) -> Result<Option<(Identity, Vec<BootstrapMember>)>, ServerError> {
        let urls = self.peers.as_ref().expect("the peers were asked").0.peer_urls();
        let member_id = rand::random_range(1..=u64::MAX);
        let changing = async {
            match old {
                Some(old) => replace(self.transport, url, cluster_id, old, member_id, urls).await,
                None => add(self.transport, url, cluster_id, member_id, urls).await,
            }
        };
        let changed = tokio::time::timeout(request_timeout(self.config) + CHANGE_TIMEOUT, changing).await;
        if let Err(error) = changed.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
            let change =
                old.map_or_else(|| "add this member".to_owned(), |old| format!("replace member {old:x}"));
            self.wait(Reason::Joining, format!("cannot {change} yet: {error}"), disk).await;
            return Ok(None);
        }
        let local = format!("{member_id:x}");
        match old.map(|old| format!("{old:x}")) {
            Some(old) => warn!(
                "old-member-id" = old,
                "local-member-id" = local,
                "the data directory was empty; replaced the lost member by a new one"
            ),
            None => info!("local-member-id" = local, "added this member to the cluster"),
        }
        self.join(Identity { member_id, cluster_id })
    }

    /// Records `identity` in the data directory, for a member that joins with an empty log.
    fn join(&mut self, identity: Identity) -> Result<Option<(Identity, Vec<BootstrapMember>)>, ServerError> {
        let config = self.config;
        let data_dir = self.claim()?;
        // Discard the ids of an earlier attempt. That loses nothing, because a node exchanges no message
        // before its directory is marked as started.
        if data_dir.recorded().is_some() {
            data_dir.discard().map_err(failure)?;
        }
        if let Some(self_add) = &config.self_add {
            Marks::of(config).set_instance(&self_add.instance).map_err(failure)?;
        }
        data_dir.set_joined(true);
        data_dir.record(identity, false).map_err(failure)?;
        Ok(Some((identity, Vec::new())))
    }

    /// Renames the member's data, so that it can join as a new member. `is_outdated` is whether the data is
    /// an old copy, rather than that of a removed member.
    fn set_aside(&mut self, is_outdated: bool) -> Result<(), ServerError> {
        let config = self.config;
        let (data_dir, former_peers) =
            (self.data_dir.take().expect("it has data"), gather::disk::records(config).peer_urls);
        let kept = data_dir.set_aside(is_outdated).map_err(failure)?;
        (self.peers, self.found) = (None, None);
        if is_outdated {
            warn!(path = %kept.display(), "moved an old copy of this member's data aside; joining as a new member");
            self.former_peers = former_peers;
            self.claim()?;
            Marks::of(config).set_cluster_known(true).map_err(failure)?;
        } else {
            warn!(path = %kept.display(), "moved the data of a removed member aside; joining as a new member");
        }
        Ok(())
    }

    /// Publishes and logs why the member waits, and pauses.
    async fn wait(&mut self, reason: Reason, text: String, disk: &Disk) {
        let peers = self.peers.take().into_iter().flat_map(|(_, peers)| peers.all);
        let states = peers.map(|peer| PeerState { state: peer.state.to_string(), peer: peer.url });
        // The details are shown to anyone, so they are withheld if auth may be on. Data that has not been
        // opened may have auth enabled.
        let wait = match disk.data == Data::None && self.config.root_password_file.is_none() {
            true => Wait::detailed(reason, Some(text.clone()), states.collect()),
            false => Wait::named(reason),
        };
        self.endpoints.set_wait(move || wait.clone());
        if (self.logged.as_ref()).is_none_or(|(last, at)| *last != text || at.elapsed() >= REPEAT_LOG_AFTER) {
            match reason {
                Reason::LostData => warn!(reason = text, "refusing to bootstrap an empty cluster"),
                Reason::NoKey | Reason::NoSettings => warn!(reason = text, "waiting to join the cluster"),
                _ => info!(reason = text, "waiting to join the cluster"),
            }
            self.logged = Some((text, Instant::now()));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
