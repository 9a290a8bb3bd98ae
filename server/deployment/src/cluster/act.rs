//! [`Cluster`]: the "act" part of the loop, and the owner of a run's connections.
//!
//! A `Cluster` holds one [`Site`] for each member's machine. [`Cluster::refresh`] observes the machines,
//! [`Cluster::world`] turns the observations into the input of `decide`, and [`Cluster::act`] carries out the
//! step that `decide` chose. Whether a step is safe is never judged here.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use kelson_commands::common::output::{print, say};
use kelson_shared::base::key_text::printable;
use kelson_shared::rpc::client::{Client, ServerHosts};
use kelson_shared::status::report::Report;
use tokio::time::Instant;

use super::deployments::{Claims, Deployments};
use super::desired::binary::Binary;
use super::desired::record::Record;
use super::desired::{Credentials, DesiredMember, Layout, Scope};
use super::observe::{self, Context, FORCE, Health, Site};
use super::remote::api::Api;
use super::remote::concurrently;
use super::remote::machine::{self, Remote};
use super::world::{Goal, Intent, Role, RunState, Step, World};
use super::{decide, passwords, reboot};
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::environment::{self, CLUSTER_STATE};
use crate::setup::secrets::new_token;
use crate::setup::trust_log::{Change, Log};

/// Why a step was not carried out.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    /// The cluster rejected a membership change, and the run retries it. Like etcd, a cluster rejects such
    /// changes for 5 s after a member has connected.
    #[error("the cluster rejected the membership change: {0:#}; see 'kelson doctor'")]
    NotYet(anyhow::Error),
    /// The step has failed, and the run does not retry it.
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
}

/// A cluster's directory and its machines.
pub(super) struct Cluster {
    pub root: PathBuf,
    pub layout: Layout,
    /// One site for each of the layout's members.
    pub sites: Vec<Site>,
    /// The recovery that the run carries out.
    pub record: Option<Record>,
    /// Whether the cluster directory records a restore that a repeated command would finish.
    pub has_unfinished_restore: bool,
    /// Whether a forced survivor keeps its revision, if the command line says so.
    pub keeps_revision: Option<bool>,
    /// The `--allow-weaker-auth` of a restore.
    pub allows_weaker_auth: bool,
    /// Sentences for the plan, one for each expired or missing certificate that this command issues again.
    pub repairs: Vec<String>,
    pub credentials: Credentials,
    pub binary: Binary,
    pub deployments: Deployments,
    /// How many planned changes of the cluster directory only repeat what [`Self::derive`] finds in every
    /// run.
    derived_changes: usize,
    api: Api,
    /// The peer URLs of all current and removed members in the cluster directory. A machine that lists any
    /// other peer shows that this copy of the directory is outdated.
    known_peers: BTreeSet<String>,
    began: Instant,
}

impl Cluster {
    /// Logs in to the machines of `layout`, and observes them. `tasks` has one entry for each member: what
    /// the command wants to happen to that member, and which part of the cluster directory its machine gets.
    pub(super) fn connect(
        root: PathBuf,
        layout: Layout,
        tasks: Vec<(Intent, Scope)>,
        credentials: Credentials,
        binary: Binary,
        known_peers: BTreeSet<String>,
        claims: Claims,
    ) -> anyhow::Result<Self> {
        let api = Api::new(&credentials)?;
        let open = |member: &DesiredMember| {
            Remote::open(&layout.ssh_user, &member.address, Some(&member.tunnel_targets))
        };
        let remotes = machine::open_all(&layout.members, open);
        let remotes = concurrently(layout.members.iter().zip(remotes), |(member, remote)| {
            let mut remote = remote?;
            if member.is_static_pod() {
                remote.use_static_pod(&binary)?;
            }
            Ok(remote)
        });
        let sites = layout
            .members
            .iter()
            .zip(tasks)
            .zip(remotes)
            .map(|((member, (intent, scope)), remote)| Site::new(member.clone(), intent, scope, remote))
            .collect();
        let mut cluster = Self {
            root,
            layout,
            sites,
            record: None,
            has_unfinished_restore: false,
            keeps_revision: None,
            allows_weaker_auth: false,
            repairs: Vec::new(),
            credentials,
            binary,
            deployments: Deployments::new(claims),
            derived_changes: 0,
            api,
            known_peers,
            began: Instant::now(),
        };
        cluster.refresh();
        observe::choose_kept_files(&mut cluster.sites);
        Ok(cluster)
    }

    /// Returns the time since the run began.
    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Observes all machines and their members again.
    pub(super) fn refresh(&mut self) {
        self.api.set_server_hosts(&self.server_hosts());
        let (directory, now) = (&self.layout.quoted_path, self.now());
        let context = Context { api: &self.api, binary: &self.binary, directory, now };
        concurrently(&mut self.sites, |site| site.refresh(&context));
        self.deployments.observe(&mut self.sites, &self.layout.quoted_path);
    }

    /// Gives the record of deployments to each locked machine that has another. A failure is only a warning,
    /// because the other machines have the record too, and one full disk must not stop a rescue.
    pub(super) fn save_deployments(&mut self) {
        let text = self.deployments.text();
        let is_due = |site: &&mut Site| {
            site.intent != Intent::Leave
                && site.remote.as_ref().is_ok_and(Remote::is_locked)
                && site.facts.deployments != text
        };
        concurrently(self.sites.iter_mut().filter(is_due), |site| {
            match site.on_machine(|remote, member| remote.write_deployments(member, &text)) {
                Ok(()) => site.facts.deployments.clone_from(&text),
                Err(cause) => say(&format!(
                    "warning: cannot record the deployment on {}\n",
                    printable(&format!("{cause:#}"))
                )),
            }
        });
    }

    /// Returns the result of `calls` at the first serving member that completes them.
    pub(super) fn ask_serving_member<T>(
        &self,
        calls: impl AsyncFn(&Client) -> Result<T, tonic::Status>,
    ) -> Option<T> {
        let mut serving_sites = self.sites.iter().filter(|site| site.is_serving());
        serving_sites.find_map(|site| self.api.session(&site.urls().grpc, &calls).ok())
    }

    /// Returns the hosts for which a member's certificate may be valid, for each URL that leads to a member.
    pub(super) fn server_hosts(&self) -> ServerHosts {
        self.sites.iter().flat_map(Site::server_hosts).collect()
    }

    /// Asks each member for its whole report, and returns those in the order of the sites. An error names the
    /// member.
    pub(super) fn reports(&self) -> Vec<anyhow::Result<Box<Report>>> {
        let api = &self.api;
        let members: Vec<_> = self.sites.iter().map(|site| (&site.member, &site.urls().http)).collect();
        concurrently(members, |(member, url)| Health::report_in(member, api.ask(&[url]).0))
    }

    /// Connects to each member both directly and through ssh. A member remembers the last client certificate
    /// from each address. Without this, it would list the workstation's old certificate for an unused route.
    pub(super) fn connect_on_all_routes(&self) {
        let routes: Vec<_> =
            self.sites.iter().filter(|site| site.remote.is_ok()).flat_map(Site::routes).collect();
        let api = &self.api;
        concurrently(routes, |url| drop(api.ask(&[url])));
    }

    /// Returns the cluster directory, and the machines as they were last observed.
    pub(super) fn world(&self) -> World {
        let machines = observe::machines(&self.sites, &self.layout.quoted_path, &self.known_peers);
        let undone_change =
            observe::undone_change(&self.sites, &machines, self.credentials.serial.as_deref());
        let premature_credentials =
            || observe::premature_credentials(&self.sites, &self.credentials, &self.layout.quoted_path);
        let rejecting_sites =
            self.sites.iter().filter(|site| site.health.is_rejecting && site.intent != Intent::Leave);
        World {
            directory: self.layout.quoted_path.clone(),
            has_static_pods: self.layout.has_static_pods(),
            lacks_bootstrap_record: self.layout.lacks_bootstrap_record(),
            binary_version: self.binary.version.clone(),
            running_versions: self
                .sites
                .iter()
                .filter_map(|site| Some((site.member.name.clone(), site.health.version.clone()?)))
                .collect(),
            undone_change,
            rejecting_members: rejecting_sites.map(|site| site.member.name.clone()).collect(),
            removed_members: self.directory_log().removed_members(),
            lockout: self.credentials.lockout.clone().or_else(premature_credentials),
            has_unfinished_restore: self.has_unfinished_restore,
            skips_reconfig_check: self.sites.iter().any(|site| site.facts.skips_reconfig_check()),
            machines,
        }
    }

    /// Writes the membership changes from `trust.log` to the machine of a member that is being removed.
    ///
    /// An outdated copy of the cluster directory still lists that machine. Without these lines, the machine
    /// would not reveal that the copy is outdated, and `pull` would not find the member's new machine.
    fn write_membership_changes(&mut self, machine: usize) -> anyhow::Result<()> {
        let lines = self.directory_log().only(|change| matches!(change, Change::Member { .. }));
        let site = &mut self.sites[machine];
        if site.intent != Intent::Leave || lines.without(&site.facts.trust_log).is_empty() {
            return Ok(());
        }
        let mut log = site.facts.trust_log.clone();
        log.merge(&lines);
        site.on_machine(|remote, member| remote.write_log(member, &log.text()))
    }

    /// Returns the cluster directory's `trust.log`. Each member has a copy, so this reads that of any member
    /// which is not being removed.
    fn directory_log(&self) -> Log {
        let staying_site = self.sites.iter().find(|site| site.intent != Intent::Leave);
        staying_site.map(|site| site.wanted.log()).unwrap_or_default()
    }

    /// Reads the same members again, with the changes that are planned in `directory`.
    pub(super) fn reload(&mut self, directory: &Directory) -> anyhow::Result<()> {
        self.layout = Layout::read(directory, self.layout.locations.clone())?;
        for (site, member) in self.sites.iter_mut().zip(&self.layout.members) {
            site.set_wanted(member.clone());
        }
        self.deployments.observe(&mut self.sites, &self.layout.quoted_path);
        Ok(())
    }

    /// Calls `plan`, which returns whether it has changed `directory`, and whose changes any later run would
    /// make too. On their own, such changes need no consent, and a read-only checkout goes without them.
    pub(super) fn derive(
        &mut self,
        directory: &mut Directory,
        plan: impl FnOnce(&Self, &mut Directory) -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        let former_count = directory.change_count();
        let has_changed = plan(self, directory)?;
        self.derived_changes += directory.change_count() - former_count;
        if has_changed {
            self.reload(directory)?;
        }
        Ok(has_changed)
    }

    /// Whether `directory` has other changes than those of [`Self::derive`].
    pub(super) fn has_own_changes(&self, directory: &Directory) -> bool {
        directory.change_count() > self.derived_changes
    }

    /// Applies the changes that are planned in `directory`, and calls the members with its certificates from
    /// then on.
    pub(super) fn commit(&mut self, directory: Directory) -> anyhow::Result<()> {
        let has_own_changes = self.has_own_changes(&directory);
        self.derived_changes = 0;
        if !has_own_changes {
            // The next run derives the same changes.
            let _ = directory.has_changes().then(|| directory.commit());
            return Ok(());
        }
        directory.commit()?;
        let login = self.credentials.access.credentials.clone();
        self.credentials = Credentials::read(&Directory::open(&self.root)?, &self.layout, login)?;
        self.api = Api::new(&self.credentials)?;
        self.api.set_server_hosts(&self.server_hosts());
        Ok(())
    }

    /// Carries out `step`, which was decided in `world`. Returns lines for the user.
    pub(super) fn act(
        &mut self,
        step: &Step,
        world: &World,
        goal: &Goal,
        run_state: &mut RunState,
    ) -> Result<Vec<String>, StepError> {
        // Before the step is recorded, which replaces the survivor of an interrupted run.
        let keeps_revision = (self.keeps_revision).unwrap_or_else(|| {
            self.new_revision().is_none() && decide::has_read_majority(world, goal, run_state)
        });
        run_state.record_step(step);
        // Record the change before making it. After an interruption, the record makes other commands refuse
        // to start members on a mix of old and new data.
        if matches!(step, Step::Restore(_) | Step::SetAside(_)) && self.record.is_some() {
            self.keep_passwords()?;
            self.update_record(|record| record.has_changed_data = true)?;
        }
        match *step {
            Step::Upload(machine) => {
                let path = &self.binary.path;
                let digest = self.binary.digest()?;
                self.sites[machine].on_machine(|remote, member| remote.upload(member, path, digest))?;
            }
            Step::Deliver(machine) => self.deliver(machine)?,
            Step::Start(machine) => self.start(machine)?,
            Step::Reboot(machine) => {
                reboot::carry_out(&mut self.sites[machine], &self.layout.ssh_user)?;
                self.sites[machine].note_start(self.began.elapsed());
            }
            Step::Bootstrap(ref machines) => machines.iter().try_for_each(|machine| self.start(*machine))?,
            Step::RecordBootstrap => {
                let names: Vec<_> = self.layout.present().map(|member| member.name.clone()).collect();
                self.set(&names, CLUSTER_STATE, "existing")?;
            }
            Step::DropFallback(machine) => self.sites[machine].on_machine(Remote::drop_former)?,
            Step::RollBack(machine) => {
                self.deployments.note_rollback(&self.sites, machine);
                self.save_deployments();
                let wanted = self.sites[machine].wanted.clone();
                self.sites[machine].on_machine(|remote, member| remote.roll_back(member, &wanted))?;
                self.sites[machine].note_rollback(self.began.elapsed());
            }
            Step::AddMember(machine) => {
                let member = &self.sites[machine].member;
                let url = &self.serving_site(world, None).urls().grpc;
                self.api
                    .add_member(url, &member.peer_urls, member.role == Role::Replica)
                    .map_err(StepError::NotYet)?;
            }
            Step::RemoveMember(ref entry) => {
                let url = &self.serving_site(world, Some(&entry.id)).urls().grpc;
                self.api.remove_member(url, &entry.id).map_err(StepError::NotYet)?;
            }
            Step::UpdateMember(machine) => {
                let site = &self.sites[machine];
                let identity = world.machines[machine].identity();
                let id = &identity.expect("a member that serves has ids").member_id;
                self.api
                    .update_member(&site.urls().grpc, id, &site.member.peer_urls)
                    .map_err(StepError::NotYet)?;
            }
            Step::Halt(machine) => {
                self.sites[machine].note_stop();
                self.sites[machine].on_machine(Remote::halt)?;
            }
            Step::SetAside(machine) => {
                self.write_membership_changes(machine)?;
                self.sites[machine].note_stop();
                self.sites[machine].on_machine(Remote::set_aside)?;
            }
            Step::ReadLog(machine) => return Ok(vec![self.read_log(machine, run_state)?]),
            Step::Force(machine) => return Ok(self.force(machine, keeps_revision, run_state)?),
            Step::Restore(machine) => return Ok(self.restore(machine)?),
            Step::Switch => {
                self.update_record(|record| record.has_switched = true)?;
                Record::delete_snapshot(&self.root)?;
            }
        }
        Ok(Vec::new())
    }

    fn deliver(&mut self, machine: usize) -> anyhow::Result<()> {
        // The record comes first. After an interruption, the files would otherwise look edited on the
        // machine.
        self.deployments.note_delivery(&self.sites[machine]);
        self.save_deployments();
        let delivery = self.sites[machine].delivery();
        self.sites[machine].on_machine(|remote, member| remote.deliver(member, &delivery))
    }

    fn start(&mut self, machine: usize) -> anyhow::Result<()> {
        self.sites[machine].on_machine(Remote::start_member)?;
        self.sites[machine].note_start(self.began.elapsed());
        Ok(())
    }

    /// Returns the site of a serving member, preferably the leader. It is never the member with the id
    /// `excluded_id`, which could exit upon its own removal before it responds.
    fn serving_site(&self, world: &World, excluded_id: Option<&str>) -> &Site {
        let serving_sites =
            self.sites.iter().zip(&world.machines).filter(|(_, machine)| machine.is_serving());
        let views = serving_sites.filter_map(|(site, machine)| Some((site, machine.serving_view()?)));
        let candidates = views.filter(|(_, view)| Some(view.identity.member_id.as_str()) != excluded_id);
        let best_candidate = candidates.max_by_key(|(site, view)| (view.is_leader, site.member.role));
        let (site, _) = best_candidate.expect("the members change only while a quorum serves");
        site
    }

    /// Sets `variable` for the members `names` in the cluster directory.
    fn set(&mut self, names: &[String], variable: &str, value: &str) -> anyhow::Result<()> {
        let mut directory = Directory::open(&self.root)?;
        for name in names {
            environment::set(&mut directory, name, variable, value)?;
        }
        self.reload(&directory)?;
        // A changed role changes the member lists, which are derived from the layout that was just read.
        self.layout.plan_initial_cluster_update(&mut directory)?;
        self.reload(&directory)?;
        directory.commit()
    }

    fn update_record(&mut self, change: impl FnOnce(&mut Record)) -> anyhow::Result<()> {
        let record = self.record.as_mut().expect("a recovery has a record");
        change(record);
        record.write(&self.root)
    }

    /// Gives the snapshot of a restore the present passwords, unless an earlier step has done so. The caller
    /// writes the record.
    fn keep_passwords(&mut self) -> anyhow::Result<()> {
        let restore = self.record.as_mut().and_then(|record| record.restore.as_mut());
        let Some(restore) = restore.filter(|restore| restore.awaits_passwords) else {
            return Ok(());
        };
        for line in
            passwords::keep(restore, &mut self.sites, &self.binary, &self.root, self.allows_weaker_auth)?
        {
            print(&format!("    {}\n", printable(&line)))?;
        }
        restore.awaits_passwords = false;
        Ok(())
    }

    fn read_log(&mut self, machine: usize, run_state: &mut RunState) -> anyhow::Result<String> {
        let name = self.sites[machine].member.name.clone();
        let end = self.sites[machine].on_machine(Remote::log_end).map_err(|cause| {
            anyhow!("{cause:#}. To recover without that member's data, add --without {name}")
        })?;
        run_state.log_ends.insert(machine, end);
        Ok(format!("The log ends at term {}, index {}.", end.term, end.index))
    }

    /// Returns the `--new-revision` of `recover`.
    fn new_revision(&self) -> Option<u64> {
        self.record.as_ref()?.new_revision
    }

    /// Starts the member of `machine` once with `--force-new-cluster`. Returns lines for the user.
    ///
    /// A cluster's only voter cannot be a replica, so a replica becomes a voter permanently. A witness cannot
    /// force a cluster, so it runs as an ordinary voter until its next start.
    fn force(
        &mut self,
        machine: usize,
        keeps_revision: bool,
        run_state: &RunState,
    ) -> anyhow::Result<Vec<String>> {
        let name = self.sites[machine].member.name.clone();
        let role = self.sites[machine].member.role;
        let copies = run_state.copies.iter().map(|index| self.sites[*index].member.name.clone()).collect();
        // Record the survivor before forcing it. Otherwise a command that is repeated after an interruption
        // could force a second survivor, and create two clusters.
        self.update_record(|record| {
            record.survivor = Some(name.clone());
            record.copies = copies;
            record.has_changed_data = true;
        })?;
        let mut lines = Vec::new();
        if role == Role::Replica {
            self.sites[machine].named_variables.push("ETCD_REPLICA");
            self.set(std::slice::from_ref(&name), "ETCD_REPLICA", "")?;
            self.deliver(machine)?;
            lines.push(format!("{name} was a read replica, and is a voter from now on."));
        }
        let member = &self.sites[machine].member;
        // An empty value removes a setting that an earlier recovery by hand has left behind.
        let keep = if keeps_revision { "true" } else { "" };
        let mut overrides = vec![
            (FORCE, "true".to_owned()),
            ("ETCD_KEEP_REVISION", keep.to_owned()),
            (
                "ETCD_NEW_REVISION",
                self.new_revision().map(|revision| revision.to_string()).unwrap_or_default(),
            ),
        ];
        // Without a token, a sole voter of the previous release would not raise its revision.
        if self.keeps_revision == Some(false) {
            overrides.push(("ETCD_RESTORED", new_token()?));
        }
        if role == Role::Witness {
            overrides.extend([
                ("ETCD_WITNESS", "false".to_owned()),
                ("ETCD_ADVERTISE_CLIENT_URLS", member.urls.grpc.to_string()),
            ]);
        }
        let own_settings = String::from_utf8_lossy(&member.files[MEMBER_SETTINGS]).into_owned();
        let settings = overrides
            .iter()
            .try_fold(own_settings, |text, (name, value)| environment::with_setting(&text, name, value))?;
        self.sites[machine].on_machine(|remote, member| remote.force(member, &settings))?;
        lines.push(describe_revision(&name, keeps_revision, self.new_revision()));
        self.sites[machine].note_start(self.began.elapsed());
        Ok(lines)
    }

    /// Restores the snapshot on `machine`. The parameters come from the record, because members that got
    /// different ones would not form one cluster. Returns lines for the user.
    fn restore(&mut self, machine: usize) -> anyhow::Result<Vec<String>> {
        let restore = self.record.as_ref().and_then(|record| record.restore.as_ref());
        let restore = restore.expect("a restore has its parameters");
        let site = &mut self.sites[machine];
        let mut flags = vec![
            format!("--name={}", site.member.name),
            format!("--initial-advertise-peer-urls={}", site.member.peer_urls.join(",")),
            format!("--initial-cluster={}", restore.members),
            format!("--initial-cluster-token={}", restore.token),
            format!("--new-revision={}", restore.revision),
        ];
        flags.extend(restore.skips_hash_check.then(|| "--skip-hash-check".to_owned()));
        let lines = site.on_machine(|remote, member| remote.restore(member, &restore.snapshot, &flags))?;
        Ok(lines
            .into_iter()
            .filter(|line| line.starts_with("revision") || line.starts_with("warning"))
            .collect())
    }
}

/// Says what becomes of the revision once the member `name` is forced.
fn describe_revision(name: &str, keeps_revision: bool, new_revision: Option<u64>) -> String {
    if keeps_revision {
        "The cluster keeps its revision and its history. If clients have seen writes that its disks lack, restart those that \
         cache revisions, such as kube-apiserver."
            .to_owned()
    } else {
        let target = new_revision.map(|revision| format!(" to {revision}")).unwrap_or_default();
        format!(
            "{name} raises the revision{target} and compacts there, so that clients list again. It keeps \
             the history as member/before-raise-*.db, or logs that there is no room."
        )
    }
}
