//! [`Model`]: machines that run etcd or Kelson, a client that writes whenever it can, and the agent's
//! changes.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::super::{Machine, Outcome, Step, World};
use crate::host_migration::protocol::{
    ApiServer, Data, Directories, Log, Manager, Server, State, Status, Trace,
};

/// A log, as the term and the unique number of each entry.
type Entries = Vec<(u64, u64)>;

fn position(entries: &Entries) -> (u64, u64) {
    (entries.last().map_or(0, |(term, _)| *term), entries.len() as u64)
}

/// The files of a member.
#[derive(Clone, Debug, Default)]
struct Files {
    format: Server,
    cluster: u64,
    entries: Entries,
    /// In Kelson's files: etcd's, and the length of the adopted log. In etcd's: Kelson's, until etcd logs.
    kept: Option<(Box<Files>, usize)>,
}

/// One machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub is_on: bool,
    /// The server that exits at each start.
    pub broken: Option<Server>,
    /// Whether `kelson leave` fails.
    pub refuses_conversion: bool,
    pub has_wrong_hash: bool,
    /// Whether etcd's settings name another, empty data directory.
    pub starts_empty_etcd: bool,
    /// Whether the data exceeds etcd's quota.
    pub exceeds_etcds_quota: bool,
    is_voter: bool,
    is_prepared: bool,
    is_etcd_blocked: bool,
    is_kelson_enabled: bool,
    running: Option<Server>,
    files: Files,
}

/// The single changes of which a step on a machine consists.
#[derive(Clone, Copy)]
enum Change {
    BlockEtcd,
    UnblockEtcd,
    Stop(Server),
    EnableKelson(bool),
    Start(Server),
}

impl Host {
    fn in_charge(&self) -> Option<Server> {
        match (self.is_kelson_enabled || self.running == Some(Server::Kelson), self.is_etcd_blocked) {
            (true, _) => Some(Server::Kelson),
            (false, false) => Some(Server::Etcd),
            (false, true) => None,
        }
    }

    pub(super) fn runs_empty_etcd(&self) -> bool {
        self.is_on && self.starts_empty_etcd && self.running == Some(Server::Etcd)
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::BlockEtcd => self.is_etcd_blocked = true,
            Change::UnblockEtcd => self.is_etcd_blocked = false,
            Change::EnableKelson(is_enabled) => self.is_kelson_enabled = is_enabled,
            Change::Stop(server) => drop(self.running.take_if(|running| *running == server)),
            Change::Start(server) => {
                assert!(self.running.is_none_or(|running| running == server), "both servers run");
                assert!(
                    server == Server::Kelson || self.files.format == Server::Etcd,
                    "etcd starts on Kelson's files"
                );
                self.running = (self.broken != Some(server)).then_some(server);
            }
        }
        assert!(self.is_etcd_blocked || !self.is_kelson_enabled, "both servers can start");
    }

    pub(super) fn boot(&mut self) {
        (self.is_on, self.running) = (true, None);
        if let Some(server) = self.in_charge() {
            self.apply(Change::Start(server));
        }
    }

    /// Returns Kelson's files, unless etcd's own are in use.
    fn kelsons_files(&self) -> Option<&Files> {
        match self.files.format {
            Server::Kelson => Some(&self.files),
            Server::Etcd => self.files.kept.as_ref().map(|(kept, _)| &**kept),
        }
    }

    fn log(&self) -> Log {
        match (self.kelsons_files(), &self.files.kept) {
            (None, _) => Log::Etcds,
            (Some(files), Some((_, adopted)))
                if self.files.format == Server::Kelson && files.entries.len() == *adopted =>
            {
                Log::Unused
            }
            (Some(files), _) => Log::EndsAt(position(&files.entries).0, position(&files.entries).1),
        }
    }

    /// Does what `kelson leave` does, with `export` as its file.
    fn convert(&mut self, export: Option<&Entries>) -> Result<Outcome, String> {
        assert!(self.running.is_none(), "a running member is converted");
        let own = self.kelsons_files().filter(|_| !self.refuses_conversion).ok_or("refused")?.clone();
        if let (Log::Unused, None, Some((etcds, _))) = (self.log(), export, &own.kept) {
            self.files = (**etcds).clone();
            return Ok(Outcome::Done);
        }
        let entries = export.unwrap_or(&own.entries).clone();
        if position(&entries) < position(&own.entries) {
            return Err("the export is older than the log".to_owned());
        }
        let mut digest = DefaultHasher::new();
        (&entries, own.cluster).hash(&mut digest);
        self.files =
            Files { format: Server::Etcd, cluster: digest.finish(), entries, kept: Some((Box::new(own), 0)) };
        Ok(Outcome::Done)
    }
}

/// The machines of a cluster, and the writes that it has acknowledged.
#[derive(Clone)]
pub(super) struct Model {
    pub hosts: Vec<Host>,
    /// Whether the present run has checked all machines.
    pub is_checked: bool,
    /// The goal of the unfinished run that the directory records.
    pub record: Option<Server>,
    export: Option<Entries>,
    acknowledged: Vec<u64>,
    /// The leader, with its server and its cluster.
    leader: Option<(usize, Server, u64)>,
    term: u64,
    entry_count: u64,
    rng: SmallRng,
}

impl Model {
    /// Returns a cluster that etcd serves.
    pub(super) fn new(voters: usize, learners: usize, seed: u64) -> Self {
        let host = |index| Host {
            is_on: true,
            is_voter: index < voters,
            running: Some(Server::Etcd),
            files: Files { cluster: 1, ..Files::default() },
            ..Host::default()
        };
        Self {
            hosts: (0..voters + learners).map(host).collect(),
            is_checked: false,
            record: None,
            export: None,
            acknowledged: Vec::new(),
            leader: None,
            term: 0,
            entry_count: 0,
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    pub(super) fn random_below(&mut self, limit: usize) -> usize {
        self.rng.random_range(0..limit)
    }

    fn is_quorum(&self, hosts: &[usize]) -> bool {
        2 * hosts.iter().filter(|index| self.hosts[**index].is_voter).count()
            > self.hosts.iter().filter(|host| host.is_voter).count()
    }

    fn hosts_where(&self, condition: impl Fn(&Host) -> bool) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|index| self.hosts[*index].is_on && condition(&self.hosts[*index]))
            .collect()
    }

    /// Returns the members of the cluster that has a quorum.
    pub(super) fn serving(&self) -> Vec<usize> {
        let peers_of = |own: &Host| {
            self.hosts_where(|host| {
                host.running == Some(own.files.format)
                    && !host.runs_empty_etcd()
                    && (host.files.format, host.files.cluster) == (own.files.format, own.files.cluster)
            })
        };
        self.hosts.iter().map(peers_of).find(|peers| self.is_quorum(peers)).unwrap_or_default()
    }

    pub(super) fn server(&self) -> Option<Server> {
        self.serving().first().map(|index| self.hosts[*index].files.format)
    }

    /// Lets some time pass, in which members may convert their data, and the client may write.
    pub(super) fn pass_time(&mut self) {
        for index in
            self.hosts_where(|host| host.running == Some(Server::Kelson) && host.files.format == Server::Etcd)
        {
            if self.random_below(2) == 0 {
                self.adopt(index);
            }
        }
        if self.random_below(3) > 0 {
            self.write();
        }
    }

    /// Converts etcd's data, if all voters run Kelson or one of them has converted its own.
    fn adopt(&mut self, index: usize) {
        let own = self.hosts[index].files.clone();
        let voters = self.hosts_where(|host| {
            host.is_voter && host.running == Some(Server::Kelson) && host.files.cluster == own.cluster
        });
        let files = voters.iter().map(|voter| &self.hosts[*voter].files);
        let adopted = files.clone().find_map(|files| {
            Some(files.entries[..files.kept.as_ref().filter(|_| files.format == Server::Kelson)?.1].to_vec())
        });
        let are_all_waiting = voters.len() == self.hosts.iter().filter(|host| host.is_voter).count();
        let newest =
            files.map(|files| files.entries.clone()).max_by_key(position).filter(|_| are_all_waiting);
        if let Some(entries) = adopted.or(newest) {
            self.hosts[index].files = Files {
                format: Server::Kelson,
                cluster: own.cluster,
                kept: Some((Box::new(own), entries.len())),
                entries,
            };
        }
    }

    /// Checks that the cluster which serves has every acknowledged write, appends an entry, and replicates it
    /// to some members.
    pub(super) fn write(&mut self) {
        let members = self.serving();
        let voters = members.iter().copied().filter(|index| self.hosts[*index].is_voter);
        let Some(leader) = voters.max_by_key(|index| position(&self.hosts[*index].files.entries)) else {
            return self.leader = None;
        };
        let Files { format, cluster, mut entries, .. } = self.hosts[leader].files.clone();
        if self.leader.replace((leader, format, cluster)) != Some((leader, format, cluster)) {
            self.term += 1;
        }
        let has = |number: &u64| entries.iter().any(|(_, own)| own == number);
        assert!(self.acknowledged.iter().all(has), "an acknowledged write is lost");
        self.entry_count += 1;
        entries.push((self.term, self.entry_count));
        let receivers: Vec<_> =
            members.into_iter().filter(|index| *index == leader || self.random_below(3) > 0).collect();
        for index in &receivers {
            let files = &mut self.hosts[*index].files;
            files.entries.clone_from(&entries);
            files.kept.take_if(|_| format == Server::Etcd);
        }
        if self.is_quorum(&receivers) {
            self.acknowledged.push(self.entry_count);
        }
    }

    /// Returns what a run sees. It can no longer ask the machines in `lost`.
    pub(super) fn observe(&self, lost: &[usize], is_stalled: bool) -> World {
        let serving = self.serving();
        let machine = |(index, host): (usize, &Host)| {
            let has_exited = host.in_charge().is_some() && host.in_charge() == host.broken;
            let state = State {
                name: format!("m{index}"),
                peer_urls: Vec::new(),
                client_urls: Vec::new(),
                api_server: ApiServer::None,
                etcd_directories: Directories::default(),
                mismatch: host.runs_empty_etcd().then(|| "another directory".to_owned()),
                manager: Manager::Unit("etcd".to_owned()),
                in_charge: host.in_charge(),
                running: host.running.map(|server| (server, String::new())),
                has_exited,
                data: Some(Data {
                    format: host.files.format,
                    cluster_id: host.files.cluster,
                    member_id: index as u64,
                }),
                status: if serving.contains(&index) {
                    Ok(Status::default())
                } else {
                    Err("no leader".to_owned())
                },
                trace: Trace::Settings,
                io_bytes: 0,
                election_timeout: Duration::ZERO,
            };
            Machine {
                name: state.name.clone(),
                is_voter: host.is_voter,
                state: if host.is_on && !lost.contains(&index) {
                    Ok(state)
                } else {
                    Err("no route".to_owned())
                },
                has_exited,
            }
        };
        World { machines: self.hosts.iter().enumerate().map(machine).collect(), is_stalled }
    }

    /// Carries out `step` on one machine. If it `is_cut_short`, only some of its changes happen.
    pub(super) fn act(&mut self, step: Step, index: usize, is_cut_short: bool) -> Result<Outcome, String> {
        use Change::{BlockEtcd, EnableKelson, Start, Stop, UnblockEtcd};
        if !self.hosts[index].is_on || (is_cut_short && self.random_below(2) == 0) {
            return Err("no route".to_owned());
        }
        let all_serve = self.serving().len() == self.hosts.len();
        let host = &mut self.hosts[index];
        let changes: &[Change] = match step {
            Step::Backup | Step::Shadow => &[],
            Step::Prepare => {
                host.is_prepared = true;
                &[]
            }
            Step::Check if !all_serve => return Err("a member does not serve".to_owned()),
            Step::Check => {
                self.is_checked = self.hosts.iter().all(|host| host.is_prepared);
                &[]
            }
            Step::Compare if host.has_wrong_hash => return Ok(Outcome::WrongHash),
            Step::TryWrite if host.exceeds_etcds_quota => {
                return Ok(Outcome::RefusesWrites("no space".to_owned()));
            }
            Step::Compare | Step::TryWrite => &[],
            Step::Examine => return Ok(Outcome::Log(host.log())),
            Step::Convert => return host.convert(None),
            Step::ConvertFromExport => return host.convert(Some(self.export.as_ref().expect("an export"))),
            Step::Export => {
                self.export = Some(host.kelsons_files().expect("a log of Kelson").entries.clone());
                &[]
            }
            Step::Switch => {
                let stops_serving_etcd =
                    self.server() == Some(Server::Etcd) && self.serving().contains(&index);
                let is_unfit = self.hosts.iter().any(|host| {
                    host.starts_empty_etcd || host.exceeds_etcds_quota || host.broken == Some(Server::Etcd)
                });
                assert!(
                    self.is_checked || !stops_serving_etcd || is_unfit,
                    "etcd stops before all checks have passed"
                );
                assert!(self.hosts[index].is_prepared);
                &[BlockEtcd, Stop(Server::Etcd), EnableKelson(true), Start(Server::Kelson)]
            }
            Step::Halt | Step::StopMismatched => {
                assert!(
                    self.server() != Some(Server::Etcd) || !self.serving().contains(&index),
                    "a member of a serving etcd is halted"
                );
                &[BlockEtcd, EnableKelson(false), Stop(Server::Kelson), Stop(Server::Etcd)]
            }
            Step::StartEtcd => {
                let cluster = host.files.cluster;
                let holders = (0..self.hosts.len()).filter(|index| {
                    let files = &self.hosts[*index].files;
                    (files.format, files.cluster) == (Server::Etcd, cluster)
                });
                assert!(
                    self.is_quorum(&holders.collect::<Vec<_>>()),
                    "etcd starts on data that no majority has"
                );
                &[EnableKelson(false), UnblockEtcd, Start(Server::Etcd)]
            }
        };
        let count = if is_cut_short { self.random_below(changes.len() + 1) } else { changes.len() };
        for change in &changes[..count] {
            self.hosts[index].apply(*change);
            self.pass_time();
        }
        if is_cut_short { Err("no route".to_owned()) } else { Ok(Outcome::Done) }
    }
}
