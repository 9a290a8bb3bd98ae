//! [`Site`]: a member's machine during a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;

use super::differences::{BinaryState, Differences};
use super::health::{self, Health};
use super::progress::{Failure, Progress};
use super::{ownership, start, target};
use crate::cli::deployment::cluster::desired::binary::{Binary, Recipients};
use crate::cli::deployment::cluster::desired::{ClientUrls, Member, Scope};
use crate::cli::deployment::cluster::remote::api::Api;
use crate::cli::deployment::cluster::remote::facts::Facts;
use crate::cli::deployment::cluster::remote::machine::{Delivery, Remote};
use crate::cli::deployment::cluster::world::{Condition, Fallback, Host, Intent, View};
use crate::cli::deployment::setup::environment::{self, PEER_URLS};
use crate::frontend::status_page::report::Report;

/// What all sites of a run share.
pub(crate) struct Context<'a> {
    pub api: &'a Api,
    pub binary: &'a Binary,
    /// The peer URLs that the directory has, or has had.
    pub known_peers: &'a BTreeSet<String>,
    /// The cluster's directory as a word of a command line.
    pub directory: &'a str,
    /// The time since the run began.
    pub now: Duration,
}

/// Why a machine takes no further part in the run. Its first failure to respond is final, because another run
/// may have taken its lock since.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreachable(pub String);

impl From<anyhow::Error> for Unreachable {
    fn from(error: anyhow::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

/// One member's machine.
pub(crate) struct Site {
    /// The member as the directory has it.
    pub wanted: Member,
    /// The member as the machine is to run it, with only the part of `wanted` that `scope` covers.
    pub member: Member,
    pub intent: Intent,
    /// What the machine gets. It is final after the first observation.
    pub scope: Scope,
    /// Whether the member's disk has come from another address.
    pub has_moved: bool,
    /// Whether the machine had this member's settings at the first observation.
    pub was_installed: bool,
    pub remote: Result<Remote, Unreachable>,
    /// From the last observation.
    pub facts: Facts,
    /// The report of the member, if it serves although `remote` has failed.
    pub sighting: Option<View>,
    /// Whether the member is called although `remote` has failed. That ends with the first call without a
    /// report, because a machine that is off delays each observation.
    pub is_worth_calling: bool,
    /// The variables that the machine gets beyond `scope`.
    pub named_variables: Vec<&'static str>,
    is_observed: bool,
    /// Why the machine's settings and the directory's give no valid member.
    invalid_settings: Option<String>,
    health: Health,
    binary: BinaryState,
    progress: Progress,
    failure: Option<String>,
    failure_with_change: Option<String>,
    /// Whether the member's last answer came through ssh, and not directly.
    uses_tunnel: bool,
    /// The SHA-256 of binaries on the machine, by their stamps.
    digests: BTreeMap<String, String>,
}

impl Site {
    pub(crate) fn new(wanted: Member, intent: Intent, scope: Scope, remote: anyhow::Result<Remote>) -> Self {
        Self {
            member: wanted.clone(),
            wanted,
            intent,
            scope,
            has_moved: scope == Scope::Address,
            was_installed: false,
            remote: remote.map_err(Unreachable::from),
            facts: Facts::default(),
            sighting: None,
            is_worth_calling: true,
            named_variables: Vec::new(),
            is_observed: false,
            invalid_settings: None,
            health: Health::default(),
            binary: BinaryState::default(),
            progress: Progress::default(),
            failure: None,
            failure_with_change: None,
            uses_tunnel: false,
            digests: BTreeMap::new(),
        }
    }

    /// Takes `wanted` as the member that the directory has.
    pub(crate) fn set_wanted(&mut self, wanted: Member) {
        self.wanted = wanted;
        self.update_target();
    }

    /// Calls `operation` with the machine. The error names the member.
    pub(crate) fn on_machine<T>(
        &mut self,
        operation: impl FnOnce(&mut Remote, &Member) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let result = match &mut self.remote {
            Ok(remote) => operation(remote, &self.member),
            Err(unreachable) => Err(unreachable.clone().into()),
        };
        result.with_context(|| self.member.name.clone())
    }

    /// Returns the URLs at which the member has last answered.
    pub(crate) fn urls(&self) -> &ClientUrls {
        match self.tunnels() {
            Some(tunnels) if self.uses_tunnel => tunnels,
            _ => &self.member.urls,
        }
    }

    /// Returns the URLs that lead to the member through ssh.
    pub(crate) fn tunnels(&self) -> Option<&ClientUrls> {
        self.remote.as_ref().ok()?.tunnels()
    }

    /// Returns the member's report of the last observation.
    pub(crate) fn report(&self) -> Option<&Report> {
        self.health.report.as_deref()
    }

    /// Returns what the machine is to get.
    pub(crate) fn delivery(&self) -> Delivery {
        self.differences().delivery()
    }

    /// Returns the variables and the files in which the machine will still differ from the directory.
    pub(crate) fn undelivered_items(&self) -> Vec<String> {
        let delivered_items = self.differences().changed_items();
        let mut items = self.differences_from_directory().changed_items();
        items.retain(|item| !delivered_items.contains(item));
        items
    }

    /// Whether the machine's file of keys, or the running member, has another first key than the directory.
    pub(crate) fn lags_behind_first_key(&self) -> bool {
        self.differences_from_directory().lags_behind_first_key()
    }

    /// Notes that the run has started the member at `now`, so that its exit counts as a failure.
    pub(crate) fn note_start(&mut self, now: Duration) {
        self.progress = Progress::after_start(now);
        self.failure = None;
    }

    /// Notes that the run has started the member with its former files at `now`.
    pub(crate) fn note_rollback(&mut self, now: Duration) {
        self.failure_with_change = self.failure.take();
        self.note_start(now);
    }

    /// Notes that the run stops the member, so that its exit counts as no failure.
    pub(crate) fn note_stop(&mut self) {
        self.progress = Progress::default();
        self.failure = None;
    }

    /// Asks the machine and its member. If ssh fails, the member is still asked, because it may serve.
    pub(super) fn refresh(&mut self, context: &Context<'_>) {
        if let Err(cause) = self.ask_machine(context) {
            self.remote = Err(cause.into());
            self.health = Health::default();
            if self.is_worth_calling {
                let (answer, _route) = context.api.ask(&[&self.member.urls.http]);
                self.health = Health::of(&self.member, answer);
            }
            self.is_worth_calling = self.health.view.is_some();
            self.sighting = if self.health.condition == Condition::Serving {
                self.health.view.clone()
            } else {
                None
            };
        }
    }

    fn ask_machine(&mut self, context: &Context<'_>) -> anyhow::Result<()> {
        self.read_facts()?;
        let remote = self.remote.as_mut().map_err(|cause| cause.clone())?;
        self.health = match self.facts.is_running {
            true => {
                let tunnel = remote.tunnels().map(|tunnels| &tunnels.http);
                let routes: Vec<_> = [&self.member.urls.http].into_iter().chain(tunnel).collect();
                let (answer, route) = context.api.ask(&routes);
                if route.is_some() {
                    self.uses_tunnel = route == tunnel;
                }
                Health::of(&self.member, answer)
            }
            false => Health::default(),
        };
        self.progress.observe(context.now, &self.facts, &self.health);
        if let (None, Some(failure)) = (&self.failure, self.progress.failure()) {
            let symptom = match failure {
                Failure::Exit => "has exited".to_owned(),
                Failure::Stuck => format!("has not come to serve ({})", self.health.cause()),
            };
            self.failure = Some(match remote.last_log_line(&self.member) {
                Some(line) => format!(
                    "{symptom}, and its last log line is {}",
                    health::quote_log_line(&line)
                ),
                None => symptom,
            });
        }
        self.binary = self.binary_state(context.binary)?;
        Ok(())
    }

    /// Reads the facts, and derives the member that the machine is to run. The places to examine depend on
    /// that member, so the facts are read once more if those have changed.
    fn read_facts(&mut self) -> anyhow::Result<()> {
        let places = |member: &Member| {
            let listeners = [&member.peer_listeners[..], &member.client_listeners].concat();
            (
                member.data_dir.clone(),
                member.wal_dir.clone(),
                member.has_instance,
                member.needed_files.clone(),
                listeners,
            )
        };
        for _ in 0..2 {
            let examined_places = places(&self.member);
            self.facts = self
                .remote
                .as_mut()
                .map_err(|cause| cause.clone())?
                .facts(&self.member, &self.wanted)?;
            if !self.is_observed {
                self.choose_scope();
            }
            self.update_target();
            if places(&self.member) == examined_places {
                break;
            }
        }
        Ok(())
    }

    fn choose_scope(&mut self) {
        self.is_observed = true;
        self.was_installed = ownership::is_installed(&self.wanted, &self.facts);
        let is_named = matches!(self.intent, Intent::Join | Intent::Replace);
        let installed_urls = environment::urls(&self.facts.flattened, PEER_URLS);
        let has_wanted_url = installed_urls
            .iter()
            .any(|url| self.wanted.peer_urls.contains(&url.to_string()));
        self.scope = match self.scope {
            _ if !self.was_installed => Scope::Everything,
            // A repeated `add` or `replace` finds its work done.
            Scope::Everything if is_named && self.facts.is_running && has_wanted_url => Scope::Members,
            // An interrupted `recover` has given the member its new address only in the directory.
            Scope::Members
                if self.intent == Intent::Join && !has_wanted_url && !installed_urls.is_empty() =>
            {
                self.has_moved = true;
                Scope::Address
            }
            scope => scope,
        };
    }

    fn update_target(&mut self) {
        let target = match self.was_installed {
            true => target::of(&self.wanted, &self.facts, self.scope, &self.named_variables),
            false => Ok(self.wanted.clone()),
        };
        self.invalid_settings = target.as_ref().err().map(|error| format!("{error:#}"));
        self.member = target.unwrap_or_else(|_| Member {
            variables: self.facts.settings.clone().unwrap_or_default(),
            files: BTreeMap::new(),
            key_file: None,
            ..self.wanted.clone()
        });
    }

    /// Finds out whether the machine has `binary`. Digests are cached. Otherwise each observation would hash
    /// the file again.
    fn binary_state(&mut self, binary: &Binary) -> anyhow::Result<BinaryState> {
        let Facts {
            binary: path,
            binary_stamp,
            upload_stamp,
            ..
        } = &self.facts;
        let keeps_own_binary = binary_stamp.is_some() && binary.recipients == Recipients::WithoutBinary;
        if !self.intent.is_managed() || keeps_own_binary {
            return Ok(BinaryState::Installed);
        }
        let mut is_wanted = |stamp: &Option<String>, path: &str| {
            let (Some(stamp), Ok(remote)) = (stamp, &mut self.remote) else {
                return Ok(false);
            };
            if !self.digests.contains_key(stamp) {
                self.digests
                    .insert(stamp.clone(), remote.digest(&self.member, path)?);
            }
            binary.digest().map(|digest| self.digests[stamp] == digest)
        };
        Ok(if is_wanted(binary_stamp, path)? {
            BinaryState::Installed
        } else if is_wanted(upload_stamp, &format!("{path}.new"))? {
            BinaryState::Uploaded
        } else {
            BinaryState::Absent
        })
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
        Differences {
            member: &self.wanted,
            scope: Scope::Everything,
            ..self.differences()
        }
    }

    pub(super) fn host(&self, context: &Context<'_>) -> Host {
        let facts = &self.facts;
        let differences = self.differences();
        // A command that delivers no settings is stopped by the machine's only if it would start that member.
        let (invalid_delivery, invalid_installation) = match self.scope {
            Scope::Everything => (self.invalid_settings.clone(), None),
            _ => (None, self.invalid_settings.clone()),
        };
        Host {
            data: facts.data.clone(),
            condition: self.health.condition.clone(),
            is_settled: self.progress.is_settled(),
            view: self.health.view.clone(),
            failure: self.failure.clone(),
            failure_with_change: self.failure_with_change.clone(),
            was_removed: facts.was_removed,
            was_installed: self.was_installed,
            is_enabled: facts.is_enabled,
            records_founding: ownership::records_founding(&self.wanted, facts),
            unknown_peers: ownership::unknown_peers(&self.wanted, facts, context.known_peers),
            obstacle: invalid_delivery.or_else(|| differences.obstacle(context.directory)),
            start_obstacle: invalid_installation
                .or_else(|| start::obstacle(&self.member, facts, context.directory)),
            needs_upload: self.binary == BinaryState::Absent,
            outdated: differences.outdated(),
            restart_reasons: differences.restart_reasons(),
            fallback: match facts.has_former {
                false => Fallback::None,
                true if differences.runs_what_is_installed() => Fallback::Superseded,
                true => Fallback::Needed,
            },
            free_bytes: facts.free_bytes,
        }
    }
}
