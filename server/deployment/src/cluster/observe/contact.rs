//! The I/O of an observation: asks the machine of a [`Site`] over SSH, and its member on the client port.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context as _;
use kelson_shared::config::urls::Url;

use super::differences::BinaryState;
use super::health::{self, Health};
use super::progress::Failure;
use super::site::{ReadsFacts, Site};
use crate::cluster::desired::binary::{Binary, Recipients};
use crate::cluster::desired::{ClientUrls, DesiredMember};
use crate::cluster::remote::api::Api;
use crate::cluster::remote::facts::{Facts, own_boot_id};
use crate::cluster::remote::machine::Remote;
use crate::cluster::world::Condition;
use crate::setup::environment;

/// What all sites of a run share.
pub(crate) struct Context<'a> {
    pub api: &'a Api,
    pub binary: &'a Binary,
    /// The path of the cluster directory, quoted for a shell.
    pub directory: &'a str,
    /// The time since the run began.
    pub now: Duration,
}

impl ReadsFacts for Remote {
    fn read_facts(&mut self, member: &DesiredMember, wanted: &DesiredMember) -> anyhow::Result<Facts> {
        self.facts(member, wanted)
    }
}

impl Site {
    /// Calls `operation` with the machine. The error names the member.
    pub(crate) fn on_machine<T>(
        &mut self,
        operation: impl FnOnce(&mut Remote, &DesiredMember) -> anyhow::Result<T>,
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
            Some(tunnels) if self.uses_tunnel || self.direct_route().is_none() => tunnels,
            _ => &self.member.urls,
        }
    }

    /// Returns the URL of the member's report, unless that would lead the workstation to its own loopback
    /// interface, on which another member may listen.
    fn direct_route(&self) -> Option<&Url> {
        let DesiredMember { urls, address, .. } = &self.member;
        let is_workstation = || {
            address == "localhost"
                || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
                || own_boot_id().as_ref() == Some(&self.facts.boot_id)
        };
        (!environment::is_loopback(&urls.http) || is_workstation()).then_some(&urls.http)
    }

    /// Returns the URLs of the member's report: the direct one, and then the one through ssh.
    pub(crate) fn routes(&self) -> Vec<&Url> {
        let tunnel = self.tunnels().map(|tunnels| &tunnels.http);
        self.direct_route().into_iter().chain(tunnel).collect()
    }

    /// Returns each URL that leads to the member, with the hosts for which its certificate may be valid.
    pub(crate) fn server_hosts(&self) -> impl Iterator<Item = (Url, Vec<String>)> {
        let routes = [&self.wanted.urls, &self.member.urls].into_iter().chain(self.tunnels());
        routes.flat_map(|urls| [&urls.http, &urls.grpc]).map(|url| {
            let mut hosts = self.member.server_hosts.clone();
            if !hosts.iter().any(|host| host == url.host()) {
                hosts.push(url.host().to_owned());
            }
            (url.clone(), hosts)
        })
    }

    /// Returns the URLs that lead to the member through ssh.
    pub(crate) fn tunnels(&self) -> Option<&ClientUrls> {
        self.remote.as_ref().ok()?.tunnels()
    }

    /// Asks the machine and its member. If ssh fails, the member is still asked, because it may serve.
    pub(crate) fn refresh(&mut self, context: &Context<'_>) {
        if let Err(cause) = self.ask_machine(context) {
            self.remote = Err(cause.into());
            self.health = match self.direct_route().filter(|_| self.probes_without_ssh) {
                Some(url) => Health::of(&self.member, context.api.ask(&[url]).0),
                None => Health::default(),
            };
            self.probes_without_ssh = self.health.view.is_some() || self.health.is_rejecting;
            self.direct_report =
                if self.health.condition == Condition::Serving { self.health.view.clone() } else { None };
        }
    }

    fn ask_machine(&mut self, context: &Context<'_>) -> anyhow::Result<()> {
        let is_first_observation = !self.is_observed;
        self.read_facts(context.directory)?;
        self.health = match self.facts.is_running {
            true => {
                let (answer, route) = context.api.ask(&self.routes());
                if route.is_some() {
                    self.uses_tunnel = route != self.direct_route();
                }
                Health::of(&self.member, answer)
            }
            false => Health::default(),
        };
        self.progress.observe(context.now, &self.facts, &self.health);
        self.observe_dependents(context.now, is_first_observation);
        if let (None, Some(failure)) = (&self.failure, self.progress.failure()) {
            let symptom = match failure {
                Failure::Exit => "has exited".to_owned(),
                Failure::Stuck => format!("has not become healthy ({})", self.health.cause()),
            };
            let remote = self.remote.as_mut().map_err(|cause| cause.clone())?;
            self.failure = Some(match remote.last_log_line(&self.member) {
                Some(line) => {
                    format!("{symptom}, and its last log line is {}", health::quote_log_line(&line))
                }
                None => symptom,
            });
        }
        self.binary = self.binary_state(context.binary)?;
        Ok(())
    }

    /// Finds out whether the machine has `binary`. Digests are cached. Otherwise each observation would hash
    /// the file again.
    fn binary_state(&mut self, binary: &Binary) -> anyhow::Result<BinaryState> {
        let Facts { binary: path, binary_stamp, upload_stamp, .. } = &self.facts;
        let keeps_own_binary = binary_stamp.is_some() && binary.recipients == Recipients::WithoutBinary;
        if !self.intent.is_managed() || keeps_own_binary {
            return Ok(BinaryState::Installed);
        }
        let mut is_wanted = |stamp: &Option<String>, path: &str| {
            let (Some(stamp), Ok(remote)) = (stamp, &mut self.remote) else {
                return Ok(false);
            };
            if !self.digests.contains_key(stamp) {
                self.digests.insert(stamp.clone(), remote.digest(&self.member, path)?);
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
}
