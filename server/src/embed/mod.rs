//! Runs a Kelson cluster inside another program, for that program's tests.
//!
//! ```no_run
//! use kelson_server::embed::Cluster;
//!
//! let cluster = Cluster::start(3)?;
//! // Pass these URLs to any etcd client.
//! println!("{:?}", cluster.endpoints());
//! // Dropping the cluster stops its members and deletes their data.
//! # Ok::<(), kelson_server::embed::Error>(())
//! ```
//!
//! The members are real servers. They listen on free ports of 127.0.0.1 and keep their data in a temporary
//! directory, without fsync. Each has its own threads and runtime, so the API is synchronous and works the
//! same in a `#[test]` and in a `#[tokio::test]`.
//!
//! Nothing is installed in the host process: no signal handler, logger, panic hook, allocator or resource
//! limit. `ETCD_*` variables are not read. Members log to the host's global [`tracing`] subscriber, if it has
//! one.
//!
//! Depend on this crate with `default-features = false`, which saves build time by leaving out the `kelson`
//! program's commands and its allocator. `examples/embed` is a complete package that uses the `etcd-client`
//! crate, and restarts a member.

mod member;
mod port;
mod replicas;
mod restored;

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use kelson_shared::config;
use kelson_shared::config::{Config, Ending};
use tempfile::TempDir;

use self::member::Member;
use self::port::Port;

/// The largest cluster. Each member takes three threads and two ports.
pub const MEMBERS_MAX: usize = 9;

/// How long [`Builder::start`] and [`Cluster::restart`] wait for the next member to serve.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between two checks of a new cluster's feature level and member list.
const AGREEMENT_INTERVAL: Duration = Duration::from_millis(5);

/// Prefixes of the flags that a caller may not pass: the cluster sets them, or they configure a whole
/// process.
const RESERVED_FLAGS: [&str; 11] = [
    "name",
    "data-dir",
    "wal-dir",
    "config-file",
    "listen-client-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "log-",
    "enable-log-rotation",
];

/// Why a cluster did not start, or why one of its members failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting of the [`Builder`], or the index of a member, is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The operating system refused a directory, a port or a thread.
    #[error("cannot {action}: {cause}")]
    Io {
        /// What was attempted.
        action: String,
        /// The operating system's error.
        cause: std::io::Error,
    },
    /// A member failed.
    #[error("a member failed: {0}")]
    Member(String),
    /// A member did not serve within 60 s.
    #[error("a member did not start within {START_TIMEOUT:?}")]
    Timeout,
}

impl Error {
    fn io(action: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let action = action.into();
        |cause| Self::Io { action, cause }
    }
}

/// The settings of a [`Cluster`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    members: usize,
    first_client_port: Option<u16>,
    listen: IpAddr,
    has_witness: bool,
    /// The number of replicas. Their indexes follow those of the `members`.
    replicas: usize,
    flags: Vec<String>,
}

impl Builder {
    /// Sets the number of members, from 1 (the default) to [`MEMBERS_MAX`].
    pub fn members(mut self, members: usize) -> Self {
        self.members = members;
        self
    }

    /// Serves clients on consecutive ports from `port` on, instead of on free ports.
    pub fn first_client_port(mut self, port: u16) -> Self {
        self.first_client_port = Some(port);
        self
    }

    /// Serves clients on `address` instead of 127.0.0.1. The peer ports stay there.
    pub(crate) fn listen(mut self, address: IpAddr) -> Self {
        self.listen = address;
        self
    }

    /// Makes the first member the preferred leader, and the last one a witness.
    pub(crate) fn with_witness(mut self) -> Self {
        self.has_witness = true;
        self
    }

    /// Passes a server flag to every member, such as `--max-txn-ops=16` or `--unsafe-no-fsync=false`.
    ///
    /// [`Builder::start`] refuses the flags for names, directories, the client and peer URLs, the initial
    /// cluster and logging.
    pub fn flag(mut self, flag: impl Into<String>) -> Self {
        self.flags.push(flag.into());
        self
    }

    /// Starts the members, and blocks until all of them serve clients.
    ///
    /// # Errors
    ///
    /// If a setting is not valid, a port is in use, or a member fails to start. Nothing is left behind then.
    pub fn start(self) -> Result<Cluster, Error> {
        self.start_prepared(&|_| Ok(()))
    }

    /// As [`Builder::start`], but first lets `prepare` write the data directory of each member.
    pub(crate) fn start_prepared(
        self,
        prepare: &dyn Fn(&Config) -> Result<(), Error>,
    ) -> Result<Cluster, Error> {
        self.check()?;
        let directory = tempfile::Builder::new().prefix("kelson-").tempdir();
        let directory = directory.map_err(Error::io("create a temporary directory"))?;
        // Client ports first, so that no free port is taken from a fixed range.
        let clients = (0..self.members + self.replicas)
            .map(|index| Port::reserve(self.listen, self.client_port(index)?));
        let mut clients = clients.collect::<Result<Vec<_>, _>>()?;
        let peers = (0..self.members + self.replicas).map(|_| Port::reserve(Ipv4Addr::LOCALHOST.into(), 0));
        let mut peers = peers.collect::<Result<Vec<_>, _>>()?;
        clients.iter_mut().chain(&mut peers).for_each(Port::open_to_member);
        let members = (0..self.members).map(|index| {
            let config = self.config(index, directory.path(), &clients[index], &peers)?;
            prepare(&config)?;
            Ok(Member::new(config))
        });
        let mut cluster =
            Cluster { members: members.collect::<Result<_, Error>>()?, clients, peers, directory };
        cluster.restart()?;
        if self.members + self.replicas > 1 {
            cluster.await_agreement()?;
        }
        Ok(cluster)
    }

    fn check(&self) -> Result<(), Error> {
        if !(1..=MEMBERS_MAX).contains(&self.members) {
            return Err(Error::Invalid(format!(
                "the number of members must be from 1 to {MEMBERS_MAX}, not {}",
                self.members
            )));
        }
        if self.replicas > MEMBERS_MAX - self.members {
            return Err(Error::Invalid(format!(
                "members and replicas together must be at most {MEMBERS_MAX}"
            )));
        }
        if self.has_witness && self.members < 3 {
            return Err(Error::Invalid("a cluster with a witness needs at least 3 members".to_owned()));
        }
        for flag in self.flags.iter().filter(|flag| flag.starts_with('-')) {
            let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
            let is_reserved = RESERVED_FLAGS.iter().any(|prefix| name.starts_with(prefix));
            if is_reserved && config::flags::find(name).is_some() {
                return Err(Error::Invalid(format!(
                    "--{name} cannot be set for the members of a temporary cluster"
                )));
            }
        }
        Ok(())
    }

    /// The client port of the member at `index`; 0 for any free one.
    fn client_port(&self, index: usize) -> Result<u16, Error> {
        let Some(first) = self.first_client_port else {
            return Ok(0);
        };
        match u16::try_from(usize::from(first) + index) {
            Ok(port) if first != 0 => Ok(port),
            _ => Err(Error::Invalid("client ports must be from 1 to 65535".into())),
        }
    }

    fn config(&self, index: usize, directory: &Path, client: &Port, peers: &[Port]) -> Result<Config, Error> {
        let initial_cluster: Vec<_> = peers
            .iter()
            .enumerate()
            .filter(|(listed, _)| *listed < self.members || *listed == index)
            .map(|(index, peer)| format!("{}={}", member_name(index), peer.url()))
            .collect();
        let mut arguments = vec![
            format!("--name={}", member_name(index)),
            format!("--data-dir={}", member_name(index)),
            format!("--listen-client-urls=http://{}", client.address),
            format!("--listen-peer-urls={}", peers[index].url()),
            format!("--initial-advertise-peer-urls={}", peers[index].url()),
            format!("--initial-cluster={}", initial_cluster.join(",")),
            "--unsafe-no-fsync".to_owned(),
            "--worker-threads=0".to_owned(),
        ];
        if self.has_witness && index == self.members - 1 {
            arguments.push("--witness".to_owned());
        } else {
            arguments.push(format!("--advertise-client-urls={}", client.url()));
        }
        if self.has_witness && index == 0 {
            arguments.push("--leader-priority=1".to_owned());
        }
        arguments.extend(self.flags_for_replicas(index));
        arguments.extend_from_slice(&self.flags);
        let (mut config, notes) = Config::load(&arguments, &[], || None).map_err(|ending| match ending {
            Ending::Syntax(cause) | Ending::Invalid(cause) => Error::Invalid(cause),
            _ => Error::Invalid("--help and --version do not start a member".into()),
        })?;
        for note in &notes {
            note.log();
        }
        config.is_throwaway = true;
        // The flag has only the last component, because the rest need not be UTF-8.
        config.data_dir = directory.join(&config.data_dir);
        Ok(config)
    }
}

/// Returns the name of the member at `index`.
pub(crate) fn member_name(index: usize) -> String {
    format!("member-{index}")
}

/// A running cluster. Dropping it stops the members, closes their connections and deletes their data.
///
/// Members are addressed by their index in [`Cluster::endpoints`], and are named `member-0`, `member-1` and
/// so on.
#[derive(Debug)]
#[must_use = "dropping a cluster stops it"]
pub struct Cluster {
    // Fields are dropped in this order: the members stop before their ports and files go.
    members: Vec<Member>,
    clients: Vec<Port>,
    peers: Vec<Port>,
    directory: TempDir,
}

impl Cluster {
    /// Starts a cluster of `members` with the default settings, and blocks until all of them serve clients.
    ///
    /// # Errors
    ///
    /// See [`Builder::start`].
    pub fn start(members: usize) -> Result<Self, Error> {
        Self::builder().members(members).start()
    }

    /// Returns the settings of a cluster of one member, to be changed and started.
    pub fn builder() -> Builder {
        Builder {
            members: 1,
            first_client_port: None,
            listen: Ipv4Addr::LOCALHOST.into(),
            has_witness: false,
            replicas: 0,
            flags: Vec::new(),
        }
    }

    /// Returns the client URL of each member, such as `http://127.0.0.1:40613`. A restart does not change
    /// them.
    pub fn endpoints(&self) -> Vec<String> {
        self.clients.iter().map(Port::url).collect()
    }

    /// Returns the address on which the members accept clients.
    pub(crate) fn listens_on(&self) -> IpAddr {
        self.clients[0].address.ip()
    }

    /// Returns the temporary directory that holds the members' data directories.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the index of the member that leads, or `None` during an election.
    pub fn leader(&self) -> Option<usize> {
        self.members.iter().position(Member::is_leader)
    }

    /// Whether the member at `index` runs: it has not been stopped or removed, and has not failed.
    pub fn is_running(&self, index: usize) -> bool {
        self.members.get(index).is_some_and(Member::is_running)
    }

    /// Stops the member at `index` and keeps its data. To its clients and peers this looks like a crash:
    /// their connections close, and a leader does not transfer its leadership.
    ///
    /// # Errors
    ///
    /// If there is no such member, or if it had failed.
    pub fn stop_member(&mut self, index: usize) -> Result<(), Error> {
        self.member_mut(index)?.stop()
    }

    /// Starts the stopped member at `index` on its former data and ports, and does not wait for it.
    ///
    /// The returned channel receives `Ok` once the member serves clients, or the cause if the member fails.
    /// It closes without a message if the member is stopped first.
    ///
    /// # Errors
    ///
    /// If there is no such member, if it had failed, or if its thread cannot be started.
    pub(crate) fn start_member(&mut self, index: usize) -> Result<mpsc::Receiver<Result<(), String>>, Error> {
        // The member sends at most twice: when it is ready, and when it ends.
        let (ready, reports) = mpsc::sync_channel(2);
        self.member_mut(index)?.start(ready)?;
        Ok(reports)
    }

    fn member_mut(&mut self, index: usize) -> Result<&mut Member, Error> {
        let member = self.members.get_mut(index);
        member.ok_or_else(|| Error::Invalid(format!("the cluster has no member {index}")))
    }

    /// Starts every member that is not running, on its former data and ports, and blocks until they serve
    /// clients.
    ///
    /// # Errors
    ///
    /// If one of them had failed, fails to start, or has been removed from the cluster.
    pub fn restart(&mut self) -> Result<(), Error> {
        // Each member sends at most twice: when it is ready, and when it ends.
        let (ready, reports) = mpsc::sync_channel(2 * self.members.len());
        let mut starting = 0;
        for member in self.members.iter_mut().filter(|member| !member.is_running()) {
            member.start(ready.clone())?;
            starting += 1;
        }
        drop(ready);
        for _ in 0..starting {
            match reports.recv_timeout(START_TIMEOUT) {
                Ok(report) => report.map_err(Error::Member)?,
                Err(mpsc::RecvTimeoutError::Timeout) => return Err(Error::Timeout),
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    return Err(Error::Member("its thread panicked".into()));
                }
            }
        }
        Ok(())
    }

    /// Waits until all members have the highest feature level and the same member list.
    ///
    /// The level cannot rise while a member is down, so a test that stopped one right after startup would
    /// otherwise, at random, be refused users and membership changes. A member is ready once it knows its own
    /// client URLs, so it could still list another member without any.
    #[expect(clippy::disallowed_methods, reason = "this blocks the caller's thread, not a member's runtime")]
    fn await_agreement(&self) -> Result<(), Error> {
        for _ in 0..START_TIMEOUT.as_millis() / AGREEMENT_INTERVAL.as_millis() {
            let lists: Vec<_> = self.members.iter().map(|member| Some(member.node()?.members())).collect();
            let lists_agree = lists.iter().all(|list| *list == lists[0]);
            if lists_agree && self.members.iter().all(Member::has_all_features) {
                return Ok(());
            }
            std::thread::sleep(AGREEMENT_INTERVAL);
        }
        Err(Error::Timeout)
    }

    /// Does what dropping does, and reports errors.
    ///
    /// # Errors
    ///
    /// If a member had failed, or the data cannot be deleted.
    pub fn stop(mut self) -> Result<(), Error> {
        self.members.iter_mut().try_for_each(Member::stop)?;
        let action = format!("delete {}", self.directory.path().display());
        self.directory.close().map_err(Error::io(action))
    }
}
