//! [`Fleet`]: the machines of a cluster's members, each with its agent and its last state.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{anyhow, bail};
use kelson_commands::common::output::say;
use kelson_shared::base::key_text::printable;
use kelson_shared::config::urls::Url;
use tokio::time::Instant;

use super::decide::{Machine, World};
use crate::cluster::desired::binary::Binary;
use crate::cluster::desired::checked_address;
use crate::cluster::remote::agent::Agent;
use crate::cluster::remote::machine::{Remote, open_all};
use crate::cluster::remote::{concurrently, ssh};
use crate::host_migration::protocol::{
    API_SERVER_MANIFEST, ApiServer, Data, KUBELET_TIMEOUT, Listed, Manager, Options,
    PARKED_API_SERVER_MANIFEST, Request, Roster, Server, State, Trace,
};

/// How long a cluster may go without progress, besides three election timeouts.
const PATIENCE: Duration = Duration::from_secs(15);
/// The reads and writes of a member that count as progress. One that only waits for its peers needs minutes
/// for them.
const PROGRESS_BYTES: u64 = 4 << 20;
/// Most machines of a cluster. A report lists at most this many members.
pub(crate) const MACHINES_MAX: usize = 64;

/// How the machines are reached.
pub(crate) struct Access {
    pub ssh_user: String,
    /// Whether neither the command line nor the cluster directory has named that user.
    pub is_default_user: bool,
    pub binary: Binary,
    pub options: Options,
}

/// One machine.
pub(crate) struct Site {
    pub address: String,
    /// The name of its member, or else its address.
    pub name: String,
    pub is_voter: bool,
    /// The first failure of ssh is final, because another run may have taken the machine's lock since.
    agent: Result<Agent, String>,
    /// Whether the SSH login or sudo failed, as opposed to a later step on the host.
    has_login_failed: bool,
    pub state: Result<State, String>,
    /// The first process of the server in charge that was seen since its start.
    process: Option<String>,
    has_exited: bool,
    /// When the run last started or stopped the server, or else first saw the machine.
    changed_at: Instant,
    /// Whether kube-apiserver's manifest was parked at the last observation, or a step may have parked it
    /// since.
    may_have_parked_api_server: bool,
}

/// Returns how to restore kube-apiserver on the hosts `names`.
pub(super) fn api_server_advice(names: &str) -> String {
    format!(
        "kube-apiserver may still be stopped on {names}. Running the command again restores it. To restore only kube-apiserver, which cannot \
         work until its store runs, run this there: mv -n {PARKED_API_SERVER_MANIFEST} {API_SERVER_MANIFEST}"
    )
}

impl Drop for Site {
    /// Every exit of a command passes through here, including each early failure.
    fn drop(&mut self) {
        if self.may_have_parked_api_server {
            say(&format!("kelson cluster: {}\n", printable(&api_server_advice(&self.name))));
        }
    }
}

impl Site {
    fn new(address: String, agent: anyhow::Result<Agent>) -> Self {
        let has_login_failed = agent.as_ref().is_err_and(anyhow::Error::is::<ssh::LoginFailed>);
        let agent = agent.map_err(|cause| format!("{cause:#}"));
        Self {
            name: address.clone(),
            address,
            is_voter: true,
            state: Err(agent.as_ref().err().cloned().unwrap_or_default()),
            agent,
            has_login_failed,
            process: None,
            has_exited: false,
            changed_at: Instant::now(),
            may_have_parked_api_server: false,
        }
    }

    /// Whether the machine has responded, and its state meets `condition`.
    pub(super) fn is(&self, condition: impl FnOnce(&State) -> bool) -> bool {
        self.state.as_ref().is_ok_and(condition)
    }

    pub(crate) fn agent(&mut self) -> anyhow::Result<&mut Agent> {
        self.agent.as_mut().map_err(|cause| anyhow!(cause.clone()))
    }

    fn observe(&mut self) {
        let Ok(agent) = &mut self.agent else {
            return;
        };
        // A process that exits during the first look can spoil it.
        let state = agent.ask::<State>(Request::Observe).or_else(|_| agent.ask(Request::Observe));
        self.state = state.map_err(|cause| format!("{cause:#}"));
        let state = match &self.state {
            Ok(state) => state,
            Err(cause) if agent.is_lost() => return self.agent = Err(cause.clone()),
            Err(_) => return,
        };
        if let Manager::Unit(name) = &state.manager {
            agent.options.unit = Some(name.clone());
            agent.options.etcd_directories.get_or_insert_with(|| state.etcd_directories.clone());
        }
        self.may_have_parked_api_server = state.api_server == ApiServer::Parked;
        // The manager restarts a server that exits, so a crash loop can look like a running member.
        let process = state.running.clone().filter(|(server, _)| Some(*server) == state.in_charge);
        let process = process.map(|(_, identity)| identity);
        self.has_exited |= state.has_exited || (self.process.is_some() && self.process != process);
        self.process = self.process.take().or(process);
    }

    /// Forgets the server's earlier exits, because the run has just started or stopped it.
    pub(crate) fn forget_process(&mut self) {
        (self.process, self.has_exited) = (None, false);
        self.changed_at = Instant::now();
    }

    /// Notes that the next step can park kube-apiserver, in case the machine does not respond afterwards.
    pub(crate) fn expect_parking(&mut self) {
        self.may_have_parked_api_server |= self.is(|state| state.api_server.is_local());
    }

    /// Whether the kubelet has yet to start the member's container, and still has time for that.
    fn awaits_kubelet(&self) -> bool {
        let has_pod =
            |state: &State| matches!(state.manager, Manager::StaticPod(_)) && state.in_charge.is_some();
        self.is(has_pod)
            && self.process.is_none()
            && !self.has_exited
            && self.changed_at.elapsed() < KUBELET_TIMEOUT
    }

    /// Whether the machine has data of Kelson, and has not gone back to etcd. A member that still waits on
    /// etcd's files has such data only from an earlier migration.
    fn is_on_kelson(&self) -> bool {
        self.is(|state| {
            let has_etcds_files = state.data.is_some_and(|data| data.format == Server::Etcd);
            state.trace == Trace::Data
                && match state.in_charge {
                    Some(Server::Etcd) => false,
                    Some(Server::Kelson) => !has_etcds_files,
                    None => true,
                }
        })
    }

    /// Whether the machine has an etcd that no migration has touched.
    fn has_unmigrated_etcd(&self) -> bool {
        self.is(|state| state.trace == Trace::None && state.in_charge == Some(Server::Etcd))
    }

    fn runs(&self, member: &Listed) -> bool {
        self.is(|state| match state.data {
            Some(data) => data.member_id == member.id,
            None => self.has_url_of(member),
        })
    }

    fn has_url_of(&self, member: &Listed) -> bool {
        self.is(|state| state.peer_urls.iter().any(|url| member.peer_urls.contains(url)))
    }
}

/// The machines of one run.
pub(crate) struct Fleet {
    /// One site for each member. That of a member whose machine was not found has no agent.
    pub sites: Vec<Site>,
    /// The machines that have none of the members, or that are unavailable.
    pub strays: Vec<Site>,
    /// What the machines have shown since the last step.
    signs: BTreeSet<(usize, bool, Option<Data>, Option<u64>)>,
    advanced_at: Instant,
}

fn open(addresses: &[String], access: &Access) -> Vec<Site> {
    let no_tunnels = None;
    let remotes = open_all(addresses, |address| Remote::open(&access.ssh_user, address, no_tunnels));
    concurrently(addresses.iter().zip(remotes), |(address, remote)| {
        let agent = remote.and_then(|remote| Agent::install(remote, &access.binary, access.options.clone()));
        let mut site = Site::new(address.clone(), agent);
        site.observe();
        if let (Ok(agent), Ok(State { manager: Manager::StaticPod(_), .. })) = (&mut site.agent, &site.state)
        {
            // This cannot fail, because the machine has its copy of the binary.
            let _ = agent.remote.use_static_pod(&access.binary);
        }
        site
    })
}

/// Opens the machines like [`open`]. If root is only the default user and cannot log in anywhere, this tries
/// the user with which a plain `ssh ADDRESS` logs in, and keeps that user in `access` if it works.
fn open_as_any_user(addresses: &[String], access: &mut Access) -> Vec<Site> {
    let has_logged_in = |sites: &[Site]| sites.iter().any(|site| site.agent.is_ok());
    let sites = open(addresses, access);
    if has_logged_in(&sites) || !access.is_default_user {
        return sites;
    }
    let Some(user) = ssh::configured_user(&addresses[0]).filter(|user| *user != access.ssh_user) else {
        return sites;
    };
    let default_user = std::mem::replace(&mut access.ssh_user, user);
    let other_sites = open(addresses, access);
    if has_logged_in(&other_sites) {
        return other_sites;
    }
    access.ssh_user = default_user;
    sites
}

fn host_of(member: &Listed) -> Option<String> {
    checked_address(Url::parse(member.peer_urls.first()?).ok()?.host()).ok()
}

/// Returns the newest list of members that `sites` know. A member that serves is sure to have it.
fn newest_roster(sites: &mut [Site]) -> anyhow::Result<Roster> {
    let serves = |site: &Site| site.is(|state| state.status.is_ok());
    let is_adopted = sites.iter().any(Site::is_on_kelson);
    let mut informed_sites: Vec<_> =
        sites.iter_mut().filter(|site| !(is_adopted && site.has_unmigrated_etcd())).collect();
    if informed_sites.iter().any(|site| serves(site)) {
        informed_sites.retain(|site| serves(site));
    }
    let answers = concurrently(informed_sites, |site| {
        let roster = site
            .state
            .clone()
            .map_err(anyhow::Error::msg)
            .and_then(|_| site.agent()?.ask::<Roster>(Request::ListMembers));
        roster.map_err(|cause| format!("{}: {cause:#}", site.address))
    });
    let rosters = answers.iter().flatten().filter(|roster| !roster.members.is_empty());
    match rosters.max_by_key(|roster| roster.index) {
        Some(roster) if roster.members.len() > MACHINES_MAX => {
            bail!("the cluster has more than {MACHINES_MAX} members")
        }
        Some(roster) => Ok(roster.clone()),
        None => {
            let causes: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
            let advice = if sites.iter().any(|site| site.state.is_ok()) {
                " If the members are healthy, pass the root user's credentials with --cacert, --cert and \
                 --key, or --user. If Kelson hangs, stop it on all hosts first."
            } else if sites.iter().all(|site| site.has_login_failed) {
                " If SSH must log in as another user, pass --ssh-user."
            } else {
                // All hosts share one SSH user, so a single successful login shows that the user is right.
                ""
            };
            bail!("{}.{advice} Nothing was changed", causes.join(". "))
        }
    }
}

/// Treats the machines as lost on which a playbook has installed etcd after the migration. Their new cluster
/// can have the ids of the adopted one, so a majority of them would pass for a finished rollback.
fn exclude_rebuilt_machines(sites: &mut [Site]) {
    const CAUSE: &str = "its etcd was not part of the migration, and does not have the cluster's data; see \
         docs/migration-by-hand.md#a-host-was-rebuilt-with-etcd";
    if !sites.iter().any(Site::is_on_kelson) {
        return;
    }
    for site in sites.iter_mut().filter(|site| site.has_unmigrated_etcd()) {
        site.agent = Err(CAUSE.to_owned());
        site.state = Err(CAUSE.to_owned());
    }
}

impl Fleet {
    /// Logs in at `addresses`, and finds the members there. If it `follows_members`, it also logs in at the
    /// peer URLs of the members that are elsewhere.
    pub(crate) fn connect(
        addresses: &[String],
        access: &mut Access,
        follows_members: bool,
    ) -> anyhow::Result<Self> {
        let mut strays = open_as_any_user(addresses, access);
        let mut members = newest_roster(&mut strays)?.members;
        members.sort_by(|one, other| one.name.cmp(&other.name));
        if follows_members {
            let absent_members = members.iter().filter(|member| !strays.iter().any(|site| site.runs(member)));
            let hosts: BTreeSet<_> =
                absent_members.filter_map(host_of).filter(|host| !addresses.contains(host)).collect();
            strays.extend(open(&hosts.into_iter().collect::<Vec<_>>(), access));
        }
        let is_adopted = strays.iter().any(Site::is_on_kelson);
        let mut sites = Vec::new();
        for member in &members {
            let host = host_of(member).unwrap_or_default();
            let is_silent_host = |site: &Site| site.state.is_err() && site.address == host;
            let is_rebuilt =
                |site: &Site| is_adopted && site.has_unmigrated_etcd() && site.has_url_of(member);
            let position = strays
                .iter()
                .position(|site| site.runs(member))
                .or_else(|| strays.iter().position(|site| is_silent_host(site) || is_rebuilt(site)));
            let mut site = position.map_or_else(
                || {
                    Site::new(
                        host.clone(),
                        Err(anyhow!(
                            "none of the hosts has this member. Pass its address, or remove the member"
                        )),
                    )
                },
                |position| strays.remove(position),
            );
            // A list that was read from etcd's files has no names.
            site.name = match &site.state {
                _ if !member.name.is_empty() => member.name.clone(),
                Ok(state) => state.name.clone(),
                Err(_) => format!("{:x} at {host}", member.id),
            };
            site.is_voter = !member.is_learner;
            sites.push(site);
        }
        exclude_rebuilt_machines(&mut sites);
        let mut fleet = Self { sites, strays, signs: BTreeSet::new(), advanced_at: Instant::now() };
        fleet.let_learners_log_in();
        Ok(fleet)
    }

    /// Tells each learner's agent where it can get a token for root's password.
    fn let_learners_log_in(&mut self) {
        let voters = self.sites.iter().filter(|site| site.is_voter);
        let states = voters.filter_map(|site| site.state.as_ref().ok());
        let urls: Vec<_> = states.flat_map(|state| state.client_urls.clone()).collect();
        for site in self.sites.iter_mut().filter(|site| !site.is_voter) {
            if let Ok(agent) = &mut site.agent {
                agent.options.login_urls.clone_from(&urls);
                site.observe();
            }
        }
    }

    /// Takes the lock of each machine that has responded. Every run locks in the order of the addresses, so
    /// that one of two concurrent runs gets all locks.
    pub(crate) fn lock(&mut self) -> anyhow::Result<()> {
        let mut sites: Vec<_> = self.sites.iter_mut().collect();
        sites.sort_by_key(|site| site.address.clone());
        for Site { name, agent, .. } in sites {
            if let Ok(agent) = agent {
                agent.lock().map_err(|cause| anyhow!("{name}: {cause:#}"))?;
            }
        }
        self.observe();
        self.note_progress();
        Ok(())
    }

    /// Asks all machines again.
    pub(crate) fn observe(&mut self) {
        concurrently(&mut self.sites, Site::observe);
        for (index, site) in self.sites.iter().enumerate() {
            let Ok(state) = &site.state else { continue };
            // The work of a member that serves is its clients', and brings no other member further.
            let work = state.status.is_err().then_some(state.io_bytes / PROGRESS_BYTES);
            if self.signs.insert((index, site.process.is_some(), state.data, work)) {
                self.advanced_at = Instant::now();
            }
        }
    }

    /// Begins the wait for progress again.
    pub(crate) fn note_progress(&mut self) {
        self.signs.clear();
        self.advanced_at = Instant::now();
    }

    /// Returns the states of the machines that have responded.
    pub(crate) fn states(&self) -> impl Iterator<Item = &State> {
        self.sites.iter().filter_map(|site| site.state.as_ref().ok())
    }

    /// Whether no migration has touched any of the machines that have responded.
    pub(crate) fn has_only_unmigrated_etcd(&self) -> bool {
        let mut responding = self.sites.iter().filter(|site| site.state.is_ok()).peekable();
        responding.peek().is_some() && responding.all(Site::has_unmigrated_etcd)
    }

    /// Whether the kubelet runs the members.
    pub(crate) fn has_static_pods(&self) -> bool {
        self.states().any(|state| matches!(state.manager, Manager::StaticPod(_)))
    }

    /// Returns the size of the largest database among the members that serve.
    pub(crate) fn database_bytes(&self) -> u64 {
        let sizes = self.states().filter_map(|state| Some(state.status.as_ref().ok()?.database_bytes));
        sizes.max().unwrap_or_default()
    }

    pub(crate) fn world(&self) -> World {
        let election_timeout = self.states().map(|state| state.election_timeout).max().unwrap_or_default();
        let patience = PATIENCE + 3 * election_timeout;
        let machine = |site: &Site| Machine {
            name: site.name.clone(),
            is_voter: site.is_voter,
            state: site.state.clone(),
            has_exited: site.has_exited,
        };
        World {
            machines: self.sites.iter().map(machine).collect(),
            is_stalled: self.advanced_at.elapsed() >= patience
                && !self.sites.iter().any(Site::awaits_kubelet),
        }
    }

    /// Calls `work` for the sites of `machines` concurrently, and returns the results in their order.
    pub(crate) fn on<T: Send>(
        &mut self,
        machines: &[usize],
        work: impl Fn(&mut Site) -> anyhow::Result<T> + Sync,
    ) -> Vec<anyhow::Result<T>> {
        let sites = self.sites.iter_mut().enumerate().filter(|(index, _)| machines.contains(index));
        concurrently(sites, |(_, site)| work(site))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message for hosts that have each failed with one of `causes`.
    fn refusal<const N: usize>(causes: [anyhow::Error; N]) -> String {
        let mut sites = causes.map(|cause| Site::new("10.0.0.1".to_owned(), Err(cause)));
        newest_roster(&mut sites).err().unwrap().to_string()
    }

    #[test]
    fn another_ssh_user_is_suggested_only_if_every_login_failed() {
        let denied = || anyhow::Error::new(ssh::LoginFailed("Permission denied".to_owned()));
        let no_etcd = || anyhow!("it does not run etcd");
        assert!(refusal([denied(), denied()]).contains("--ssh-user"));
        assert_eq!(refusal([no_etcd()]), "10.0.0.1: it does not run etcd. Nothing was changed");
        assert!(!refusal([denied(), no_etcd()]).contains("--ssh-user"));
    }
}
