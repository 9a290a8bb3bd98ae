//! [`Site`]: everything that a run knows about one member's machine, including its SSH connection.
//!
//! A site holds up to three descriptions of its member. Take `kelson cluster replace DIR m3`, in a cluster
//! directory that also has a new quota for m3 which was never deployed:
//!
//! * `wanted` is m3 as the cluster directory describes it, with the new quota.
//! * `member` is what the machine should run now: its installed settings, plus the part of `wanted` that the
//!   command's [`Scope`] covers. `replace` covers only the member list, so the old quota stays.
//! * `successor` is what the machine will run once its old data is moved aside and the member is re-created:
//!   all of `wanted`. The checks before the first step examine it too, so that the command fails before it
//!   removes m3 if the new member could not start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kelson_shared::status::report::Report;

use super::differences::{BinaryState, Differences};
use super::health::Health;
use super::probation::Probation;
use super::progress::Progress;
use super::recreation::{self, Held, Recreation};
use super::revocations::Revocations;
use super::{ownership, start, target, validity};
use crate::cluster::desired::destinations::Destinations;
use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::remote::facts::Facts;
use crate::cluster::remote::machine::{Delivery, Remote};
use crate::cluster::world::{ApiServer, Backups, Condition, Data, Fallback, HostState, Intent, View};
use crate::host_migration::protocol::Readiness;
use crate::setup::certificate::Certificate;
use crate::setup::contradictions::Repair;
use crate::setup::environment::{self, PEER_URLS};
use crate::setup::peer_list;

/// A machine, or a model of one.
pub(crate) trait ReadsFacts {
    /// See [`Remote::facts`].
    fn read_facts(&mut self, member: &DesiredMember, wanted: &DesiredMember) -> anyhow::Result<Facts>;
}

/// Why a machine takes no further part in the run. The run does not reconnect, because the machine's lock
/// ends with the connection, and another run may have taken the lock since.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreachable(pub String);

impl From<anyhow::Error> for Unreachable {
    fn from(error: anyhow::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

/// One member's machine.
pub(crate) struct Site<R = Remote> {
    /// The member as the cluster directory has it.
    pub wanted: DesiredMember,
    /// The member as the machine should run it, with only the part of `wanted` that `scope` covers.
    pub member: DesiredMember,
    pub intent: Intent,
    /// The part of the cluster directory that the machine gets. After the first observation, the scope
    /// changes only when the member is re-created.
    pub scope: Scope,
    /// Whether the member's disk has come from another address.
    pub has_moved: bool,
    /// Whether the machine had this member's settings at the first observation.
    pub was_installed: bool,
    pub remote: Result<R, Unreachable>,
    /// From the last observation.
    pub facts: Facts,
    /// The report of the member, if it serves although `remote` has failed.
    pub direct_report: Option<View>,
    /// Whether the run still queries the member directly after SSH has failed. It stops after the first query
    /// without a response, because a machine that is off would delay every observation by a timeout.
    pub probes_without_ssh: bool,
    /// The variables that the machine gets beyond `scope`.
    pub named_variables: Vec<&'static str>,
    /// The TLS files that the machine keeps if its member is re-created.
    pub(super) kept_files: BTreeSet<String>,
    held: Held,
    recreation: Recreation,
    /// The member that the machine should run once it is re-created, while that has not begun.
    successor: Option<anyhow::Result<DesiredMember>>,
    /// The facts about the directories, files and ports of `successor`, if those differ from the ones of
    /// `member`.
    successor_facts: Option<Facts>,
    pub(super) is_observed: bool,
    /// Why the machine's settings and the cluster directory's give no valid member.
    invalid_settings: Option<String>,
    pub health: Health,
    pub(super) binary: BinaryState,
    pub(super) progress: Progress,
    probation: Probation,
    /// Whether the node's kube-apiserver was down beside a running member before the run stopped anything.
    ignores_api_server: bool,
    pub(super) failure: Option<String>,
    failure_with_change: Option<String>,
    /// Whether the member's last answer came through ssh, and not directly.
    pub(super) uses_tunnel: bool,
    /// The SHA-256 digests of binaries on the machine, by each file's device, inode, size and modification
    /// time.
    pub(super) digests: BTreeMap<String, String>,
}

impl<R: ReadsFacts> Site<R> {
    pub(crate) fn new(
        wanted: DesiredMember,
        intent: Intent,
        scope: Scope,
        remote: anyhow::Result<R>,
    ) -> Self {
        Self {
            member: wanted.clone(),
            wanted,
            intent,
            scope,
            has_moved: scope == Scope::Address,
            was_installed: false,
            remote: remote.map_err(Unreachable::from),
            facts: Facts::default(),
            direct_report: None,
            probes_without_ssh: true,
            named_variables: Vec::new(),
            kept_files: BTreeSet::new(),
            held: Held::default(),
            recreation: Recreation::No,
            successor: None,
            successor_facts: None,
            is_observed: false,
            invalid_settings: None,
            health: Health::default(),
            binary: BinaryState::default(),
            progress: Progress::default(),
            probation: Probation::default(),
            ignores_api_server: false,
            failure: None,
            failure_with_change: None,
            uses_tunnel: false,
            digests: BTreeMap::new(),
        }
    }

    /// Replaces the member's description after the cluster directory has changed.
    pub(crate) fn set_wanted(&mut self, wanted: DesiredMember) {
        self.wanted = wanted;
        self.update_target();
    }

    /// Replaces the values of the cluster directory that the machine does not get.
    pub(crate) fn hold(&mut self, held: Held) {
        if std::mem::replace(&mut self.held, held) != self.held {
            self.update_target();
        }
    }

    /// Whether the machine has responded, and has files of this cluster.
    pub(crate) fn is_own(&self) -> bool {
        self.remote.is_ok() && ownership::has_own_settings(&self.wanted, &self.facts)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.health.condition == Condition::Serving
    }

    /// Whether the member has shown that it works with the machine's present files.
    pub(crate) fn runs_installed_files(&self) -> bool {
        let is_proven = self.is_serving() && self.works_for_dependents();
        self.remote.is_ok() && is_proven && self.differences().runs_what_is_installed()
    }

    /// Whether nothing is left to show about the member's backups and its kube-apiserver.
    fn works_for_dependents(&self) -> bool {
        self.probation.state == Backups::Unquestioned && self.api_server() == ApiServer::Unquestioned
    }

    pub(crate) fn reads_peer_list(&self) -> bool {
        peer_list::is_in_use(&self.facts.flattened, &self.facts.peer_list)
    }

    pub(crate) fn installed_peer_certificate(&self) -> Option<Certificate> {
        validity::installed_certificate(&self.facts, self.member.peer_certificate_path()?)
    }

    pub(crate) fn may_be_recreated(&self) -> bool {
        self.recreation != Recreation::No
    }

    /// Observes a model, whose member serves whenever it runs.
    #[cfg(test)]
    pub(crate) fn refresh_model(&mut self) {
        let is_running = self.read_facts("DIR").is_ok() && self.facts.is_running;
        self.health.condition = if is_running { Condition::Serving } else { Condition::Stopped };
    }

    /// Whether the run is expected to re-create the member, on a machine that has its settings.
    pub(crate) fn is_recreated(&self) -> bool {
        match self.recreation {
            Recreation::No => false,
            Recreation::Possible => !self.is_serving(),
            Recreation::Certain | Recreation::Begun => true,
        }
    }

    /// Notes that a restore re-creates the member, even if it is healthy.
    pub(crate) fn expect_restore(&mut self) {
        if self.recreation == Recreation::Possible {
            self.recreation = Recreation::Certain;
            self.advance_recreation();
        }
    }

    /// Notes that the member is the survivor of `recover`, which keeps its data and its settings.
    pub(crate) fn expect_survival(&mut self) {
        if self.recreation == Recreation::Possible {
            self.recreation = Recreation::No;
            self.update_target();
        }
    }

    /// Returns the scope that the machine will have by the end of the run.
    pub(crate) fn final_scope(&self) -> Scope {
        if self.is_recreated() { Scope::Everything } else { self.scope }
    }

    /// Returns the member that the machine will run by the end of the run.
    pub(crate) fn final_member(&self) -> &DesiredMember {
        match &self.successor {
            Some(Ok(successor)) if self.is_recreated() => successor,
            _ => &self.member,
        }
    }

    /// Returns the member's report of the last observation.
    pub(crate) fn report(&self) -> Option<&Report> {
        self.health.report.as_deref()
    }

    /// Returns what the machine should get.
    pub(crate) fn delivery(&self) -> Delivery {
        self.differences().delivery()
    }

    /// Returns the variables and the files in which the machine will still differ from the cluster directory.
    pub(crate) fn undelivered_items(&self) -> Vec<String> {
        let mut delivered_items = self.differences().changed_items();
        delivered_items.extend(self.items_after_recreation());
        let mut items = self.differences_from_directory().changed_items();
        items.retain(|item| !delivered_items.contains(item));
        items
    }

    /// Returns the variables and the files that the machine gets only once its member is re-created.
    pub(crate) fn items_after_recreation(&self) -> Vec<String> {
        self.added_by_recreation(|differences| differences.changed_items())
    }

    /// Whether the machine's file of keys, or the running member, has another first key than the cluster
    /// directory.
    pub(crate) fn lags_behind_first_key(&self) -> bool {
        self.differences_from_directory().lags_behind_first_key()
    }

    /// Notes that the run has started the member at `now`, so that its exit counts as a failure.
    pub(crate) fn note_start(&mut self, now: Duration) {
        self.progress = Progress::after_start(now);
        self.failure = None;
        // A rescue must not depend on a bucket, so a member that joins or is re-created is not examined.
        let is_changed = self.facts.has_former || (!self.was_installed && self.wanted.bootstraps);
        if self.intent == Intent::Keep && is_changed {
            self.probation.begin(Destinations::required_by(&self.member.flattened));
        }
    }

    /// Notes that the run has started the member with its previous files at `now`.
    pub(crate) fn note_rollback(&mut self, now: Duration) {
        self.failure_with_change = self.failure.take();
        self.note_start(now);
        self.probation.end();
    }

    /// Returns the destinations of the member's backups at the first observation.
    pub(crate) fn former_destinations(&self) -> &Destinations {
        &self.probation.former
    }

    /// Notes that the run stops the member, so that its exit counts as no failure.
    pub(crate) fn note_stop(&mut self) {
        self.progress = Progress::default();
        self.failure = None;
        self.ignores_api_server = false;
        self.probation.end();
    }

    fn api_server(&self) -> ApiServer {
        let readiness = self.facts.pod.as_ref().and_then(|pod| pod.api_server);
        match readiness.filter(|_| self.facts.is_running && !self.ignores_api_server) {
            None | Some(Readiness::Ready) => ApiServer::Unquestioned,
            Some(Readiness::Starting) => ApiServer::Starting,
            Some(Readiness::Down) => ApiServer::Down,
        }
    }

    /// Notes a failure if the member's backups or its kube-apiserver don't work with the changed files.
    pub(super) fn observe_dependents(&mut self, now: Duration, is_first_observation: bool) {
        let (installed, report) = (&self.facts.flattened, self.health.report.as_deref());
        if is_first_observation {
            self.probation = Probation::new(Destinations::of(installed), report);
        } else if let (Condition::Serving, Some(report)) = (&self.health.condition, report) {
            self.probation.observe(now, Destinations::required_by(installed), report);
        }
        // A new cluster has no former settings to return to, so its run goes on, and ends with this finding.
        if let (Backups::Broken(cause), true) = (&self.probation.state, self.was_installed) {
            self.failure.get_or_insert_with(|| cause.clone());
        }
        if self.facts.has_former && self.is_serving() && self.api_server() == ApiServer::Down {
            let cause = "serves, but the kube-apiserver on its node has not become ready";
            self.failure.get_or_insert_with(|| cause.to_owned());
        }
    }

    /// Reads the machine's facts, and derives the member that the machine should run. The directories, files
    /// and ports to examine depend on that member, so the facts are read a second time if those have changed.
    pub(super) fn read_facts(&mut self, directory: &str) -> anyhow::Result<()> {
        let places = |member: &DesiredMember| {
            let listeners = [&member.peer_listeners[..], &member.client_listeners].concat();
            (
                member.data_dir.clone(),
                member.wal_dir.clone(),
                member.has_instance,
                member.needed_files.clone(),
                listeners,
            )
        };
        let is_first_observation = !self.is_observed;
        for _ in 0..2 {
            let examined_places = places(&self.member);
            let remote = self.remote.as_mut().map_err(|cause| cause.clone())?;
            self.facts = remote.read_facts(&self.member, &self.wanted)?;
            if !self.is_observed {
                self.choose_scope();
            }
            self.update_target();
            if places(&self.member) == examined_places {
                break;
            }
        }
        self.successor_facts = match (&self.successor, &mut self.remote) {
            (Some(Ok(successor)), Ok(remote)) if places(successor) != places(&self.member) => {
                Some(remote.read_facts(successor, &self.wanted)?)
            }
            _ => None,
        };
        self.advance_recreation();
        if is_first_observation
            && self.recreation == Recreation::Possible
            && self.needs_directory_to_start(directory)
        {
            self.begin_recreation();
        }
        Ok(())
    }

    fn choose_scope(&mut self) {
        self.is_observed = true;
        // The change of an interrupted run may be the cause.
        self.ignores_api_server = self.api_server() == ApiServer::Down && !self.facts.has_former;
        self.was_installed = ownership::is_installed(&self.wanted, &self.facts);
        let is_named = matches!(self.intent, Intent::Join | Intent::Replace);
        let installed_urls = environment::urls(&self.facts.flattened, PEER_URLS);
        let has_wanted_url =
            installed_urls.iter().any(|url| self.wanted.peer_urls.contains(&url.to_string()));
        // `add` also adds back a member whose removal was interrupted, and starts it on its existing data.
        let is_added_back =
            self.intent == Intent::Join && !self.facts.is_running && self.facts.data != Data::None;
        self.scope = match self.scope {
            _ if !self.was_installed => Scope::Everything,
            // A repeated `add` or `replace` may find its work done.
            Scope::Everything if is_named && has_wanted_url && !is_added_back => Scope::Members,
            // An interrupted `recover` has given the member its new address only in the cluster directory.
            Scope::Members
                if self.intent == Intent::Join && !has_wanted_url && !installed_urls.is_empty() =>
            {
                self.has_moved = true;
                Scope::Address
            }
            scope => scope,
        };
        if is_named && self.scope != Scope::Everything {
            self.recreation = Recreation::Possible;
        }
    }

    /// Widens the scope to the whole cluster directory for a re-created member, as soon as no step needs the
    /// machine's old settings to find its old data.
    fn advance_recreation(&mut self) {
        let facts = &self.facts;
        // If a machine's settings are invalid, its data may be at a place that was not examined.
        let may_be_survivor = self.intent == Intent::Join && facts.has_data_elsewhere;
        let is_empty = facts.data == Data::None && !facts.is_running && !may_be_survivor;
        let is_due = match self.recreation {
            Recreation::Possible => is_empty,
            // A restore replaces the data in place.
            Recreation::Certain => is_empty || !self.changes_data_directory(),
            Recreation::No | Recreation::Begun => false,
        };
        if is_due {
            self.begin_recreation();
        }
    }

    fn begin_recreation(&mut self) {
        self.recreation = Recreation::Begun;
        self.scope = Scope::Everything;
        self.update_target();
        if let Some(facts) = self.successor_facts.take() {
            self.facts = facts;
        }
    }

    /// Whether the re-created member is to keep its data or its WAL at another place than the present one.
    fn changes_data_directory(&self) -> bool {
        let Some(Ok(successor)) = &self.successor else {
            return false;
        };
        (&successor.data_dir, &successor.wal_dir) != (&self.member.data_dir, &self.member.wal_dir)
    }

    /// Whether only the cluster directory's files let the member start, as after the expiry of the machine's
    /// certificates. Such a member gets those files at once, because it cannot be a survivor with its own.
    fn needs_directory_to_start(&self, directory: &str) -> bool {
        self.intent == Intent::Join
            && !self.changes_data_directory()
            && !self.facts.has_data_elsewhere
            && self.own_start_obstacle(directory).is_some()
            && self.successor_start_obstacle(directory).is_none()
    }

    pub(super) fn update_target(&mut self) {
        let recreated_member = || recreation::member(&self.wanted, &self.facts, &self.kept_files, &self.held);
        self.successor =
            matches!(self.recreation, Recreation::Possible | Recreation::Certain).then(recreated_member);
        let target = match self.was_installed {
            true if self.recreation == Recreation::Begun => recreated_member(),
            true => {
                target::of(&self.wanted, &self.facts, self.scope, &self.named_variables, &self.held.files)
            }
            false => Ok(self.wanted.clone()),
        };
        self.invalid_settings = target.as_ref().err().map(|error| format!("{error:#}"));
        self.member = target.unwrap_or_else(|_| DesiredMember {
            variables: self.facts.settings.clone().unwrap_or_default(),
            files: BTreeMap::new(),
            key_file: None,
            ..self.wanted.clone()
        });
    }

    fn differences(&self) -> Differences<'_> {
        Differences {
            member: &self.member,
            facts: &self.facts,
            running_key: &self.health.key,
            binary: self.binary,
            scope: self.scope,
        }
    }

    fn differences_from_directory(&self) -> Differences<'_> {
        Differences { member: &self.wanted, scope: Scope::Everything, ..self.differences() }
    }

    /// Calls `read` with the differences that the machine will have once its old member is stopped and
    /// re-created. Returns `None` if that is not to come, and an error if its settings would be invalid.
    fn with_successor<T>(&self, read: impl FnOnce(&Differences<'_>) -> T) -> Option<Result<T, String>> {
        let member = match self.successor.as_ref().filter(|_| self.is_recreated())? {
            Ok(member) => member,
            Err(error) => return Some(Err(format!("{error:#}"))),
        };
        let facts =
            &Facts { is_running: false, ..self.successor_facts.as_ref().unwrap_or(&self.facts).clone() };
        Some(Ok(read(&Differences { member, facts, scope: Scope::Everything, ..self.differences() })))
    }

    /// Returns what `list` finds only once the member is re-created.
    fn added_by_recreation<T: PartialEq>(&self, list: impl Fn(&Differences<'_>) -> Vec<T>) -> Vec<T> {
        let present_items = list(&self.differences());
        let mut items = self.with_successor(list).and_then(Result::ok).unwrap_or_default();
        items.retain(|item| !present_items.contains(item));
        items
    }

    /// Returns why the machine cannot get what the run has for it.
    fn obstacle(&self, directory: &str) -> Option<String> {
        // Invalid settings block the run here only if the command deploys the settings. For any other command
        // they matter only if it starts the member, which `own_start_obstacle` checks.
        let invalid_delivery = self.invalid_settings.clone().filter(|_| self.scope == Scope::Everything);
        let of_successor = self.with_successor(|differences| differences.obstacle(directory));
        let own = || self.differences().obstacle(directory).filter(|_| self.may_start_with_own_settings());
        let gets_certificate = self.final_scope().has_file(&self.wanted, "peer.crt");
        invalid_delivery
            .or_else(|| self.held.revocation.clone().filter(|_| gets_certificate))
            .or_else(|| self.contradiction(directory))
            .or_else(|| self.held.refusal.clone().filter(|_| self.final_scope() == Scope::Everything))
            .or_else(|| of_successor?.unwrap_or_else(Some))
            .or_else(own)
    }

    /// Returns the refusal of a file that the machine should get, and that contradicts the cluster
    /// directory's log.
    pub(crate) fn contradiction(&self, directory: &str) -> Option<String> {
        let scope = self.final_scope();
        let contradiction = self.wanted.contradictions.iter().find(|contradiction| {
            // `rotate-ca` must not be blocked: it is the only remedy if the keys of the CAs are lost, and it
            // replaces each of these files anyway.
            let is_last_resort = scope == Scope::Certificates && contradiction.repair == Repair::None;
            scope.has_file(&self.wanted, contradiction.file) && !is_last_resort
        })?;
        Some(contradiction.refusal(&self.wanted.name, directory))
    }

    /// Whether the run may start [`Self::member`], as opposed to only its successor.
    fn may_start_with_own_settings(&self) -> bool {
        let is_replaced = self.intent == Intent::Replace || self.recreation == Recreation::Certain;
        !(is_replaced && self.successor.is_some() && self.is_recreated())
    }

    fn own_start_obstacle(&self, directory: &str) -> Option<String> {
        let invalid_installation = self.invalid_settings.clone().filter(|_| self.scope != Scope::Everything);
        invalid_installation.or_else(|| start::obstacle(&self.member, &self.facts, directory))
    }

    fn successor_start_obstacle(&self, directory: &str) -> Option<String> {
        self.with_successor(|differences| start::obstacle(differences.member, differences.facts, directory))?
            .unwrap_or_else(Some)
    }

    /// Returns the machine's state. `revocations` are those that the cluster directory or any machine
    /// records, and `known_peers` are the peer URLs that the cluster directory has or has had.
    pub(super) fn host(
        &self,
        directory: &str,
        known_peers: &BTreeSet<String>,
        revocations: &Revocations,
    ) -> HostState {
        let facts = &self.facts;
        let (differences, backups) = (self.differences(), &self.probation.state);
        let own_start_obstacle =
            || self.own_start_obstacle(directory).filter(|_| self.may_start_with_own_settings());
        HostState {
            data: facts.data.clone(),
            condition: self.health.condition.clone(),
            is_settled: self.progress.is_settled(),
            view: self.health.view.clone(),
            failure: self.failure.clone(),
            failure_with_change: self.failure_with_change.clone(),
            was_removed: facts.was_removed,
            is_old_copy: self.health.is_old_copy,
            was_installed: self.was_installed,
            is_enabled: facts.is_enabled,
            has_bootstrap_record: ownership::has_bootstrap_record(&self.wanted, facts),
            unknown_peers: ownership::unknown_peers(&self.wanted, facts, known_peers),
            obstacle: self.obstacle(directory),
            start_obstacle: self.successor_start_obstacle(directory).or_else(own_start_obstacle),
            needs_upload: self.binary == BinaryState::Absent,
            outdated: differences.outdated(),
            outdated_after_recreation: self.added_by_recreation(|differences| differences.outdated()),
            changes_data_directory: self.recreation == Recreation::Certain,
            accepted_revoked_client: revocations.accepted_client(&self.wanted, facts),
            restart_reasons: differences.restart_reasons(),
            fallback: match facts.has_former {
                false => Fallback::None,
                true if differences.runs_what_is_installed() && self.works_for_dependents() => {
                    Fallback::Superseded
                }
                true => Fallback::Needed,
            },
            backups: backups.clone(),
            api_server: self.api_server(),
            free_bytes: self.successor_facts.as_ref().unwrap_or(facts).free_bytes,
        }
    }
}
