//! The members: child processes that are started, killed, paused, and asked how they are.
//!
//! A member that ends without being told to is noted with what it said last: for most faults that alone fails
//! the episode. Children die with the driver.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kelson_launcher::{end_with_this_thread, member_flags};
use kelson_proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::admin::Admin;
use super::damage;
use super::network::{Network, address_of};
use super::proxy::Delay;
use super::shaping;

/// Longest that a whole cluster may take to serve, on a busy machine.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// Pause between two looks.
const POLL_EVERY: Duration = Duration::from_millis(25);

/// Clients' port of every member that has an address of its own.
const CLIENT_PORT: u16 = 2379;

/// Members' port.
const PEER_PORT: u16 = 2380;

/// What a cluster is made of.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The server to run; it must take etcd's flags.
    pub binary: PathBuf,
    /// Number of founding members.
    pub members: usize,
    /// Number of further members that have an address, and start only after [`Cluster::admit`].
    pub spares: usize,
    /// Data and logs are made below.
    pub directory: PathBuf,
    /// Flags added to the usual ones.
    pub flags: Vec<String>,
    /// Clients and members talk through proxies that can add latency. Needs a network.
    pub proxied: bool,
    /// Give each member a small disk of its own, so that it can be filled. Needs a mount namespace.
    pub small_disks: bool,
    /// Preload the wall clock of members from [`Cluster::clock_file`]. Needs libfaketime.
    pub fake_clock: Option<PathBuf>,
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    settings: Settings,
    network: Option<Arc<Network>>,
    places: Vec<Place>,
    members: Vec<Mutex<Member>>,
    delays: Vec<Arc<Delay>>,
    _proxies: JoinSet<()>,
}

/// Where a member is reached.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The member's own client address.
    client: SocketAddr,
    peer: SocketAddr,
    /// The address clients are to use: the member's, or a proxy's.
    shown: SocketAddr,
}

#[derive(Debug, Default)]
struct Member {
    child: Option<Child>,
    /// Ends that nobody asked for.
    surprises: Vec<String>,
    starts: usize,
    /// The binary of its next start, if that is not the cluster's.
    binary: Option<PathBuf>,
    /// Whether it has not been added yet, or was removed.
    is_absent: bool,
    /// The members in its `--initial-cluster`, if it joins a running cluster.
    joins: Option<Vec<usize>>,
    /// Flags of this member alone.
    flags: Vec<String>,
}

impl Cluster {
    /// Starts all founding members and waits until each serves.
    ///
    /// # Errors
    ///
    /// If a process cannot be started, ends, or does not serve in time.
    pub async fn start(settings: Settings, network: Option<Arc<Network>>) -> Result<Cluster> {
        let mut places = (0..settings.members + settings.spares)
            .map(|member| place(network.as_deref(), member))
            .collect::<Result<Vec<Place>>>()?;
        let mut proxies = JoinSet::new();
        let delays: Vec<Arc<Delay>> = places.iter().map(|_| Arc::default()).collect();
        if let (true, Some(network)) = (settings.proxied, &network) {
            for member in 0..places.len() {
                places[member].shown =
                    shaping::client_proxy(places[member].client, &delays[member], &mut proxies).await?;
            }
            let peers: Vec<SocketAddr> = places.iter().map(|place| place.peer).collect();
            for (member, delay) in delays.iter().enumerate() {
                shaping::peer_proxies(network, member, &peers, delay, &mut proxies)?;
            }
        }
        let cluster = Cluster {
            members: places.iter().map(|_| Mutex::default()).collect(),
            settings,
            network,
            places,
            delays,
            _proxies: proxies,
        };
        if cluster.settings.fake_clock.is_some() {
            std::fs::write(cluster.clock_file(), "+0s\n")?;
        }
        for member in 0..cluster.size() {
            if cluster.settings.small_disks {
                damage::mount_small_disk(&cluster.data(member))?;
            }
            if member < cluster.settings.members {
                cluster.spawn(member)?;
            } else {
                cluster.member(member).is_absent = true;
            }
        }
        cluster.wait_until_healthy(START_PATIENCE).await?;
        Ok(cluster)
    }

    /// Number of members, running or not, including spare and removed ones.
    #[must_use]
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns the members that belong to the cluster now, running or not.
    #[must_use]
    pub fn present(&self) -> Vec<usize> {
        (0..self.size()).filter(|index| !self.member(*index).is_absent).collect()
    }

    /// Records that a spare member was added, so that its starts join the present members.
    pub fn admit(&self, index: usize) {
        self.member(index).is_absent = false;
        let present = self.present();
        self.member(index).joins = Some(present);
    }

    /// Sets the flags that the member's starts have beyond the cluster's.
    pub fn set_flags(&self, index: usize, flags: &[&str]) {
        self.member(index).flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Records that a member was removed, and waits for it to exit by itself.
    ///
    /// # Errors
    ///
    /// If it does not run, does not exit within `patience`, or exits with a failure.
    pub async fn dismiss(&self, index: usize, patience: Duration) -> Result<()> {
        self.member(index).is_absent = true;
        self.wait_for_exit(index, patience, "its removal").await
    }

    /// The namespaces, if there are any.
    #[must_use]
    pub fn network(&self) -> Option<&Arc<Network>> {
        self.network.as_ref()
    }

    /// `host:port` that clients of a member use.
    #[must_use]
    pub fn endpoint(&self, member: usize) -> SocketAddr {
        self.places[member].shown
    }

    /// A member's address among members.
    #[must_use]
    pub fn address(&self, member: usize) -> SocketAddr {
        self.places[member].peer
    }

    /// Asks a member about itself.
    #[must_use]
    pub fn admin(&self, member: usize) -> Admin {
        Admin::of(self.places[member].client)
    }

    /// What delays everything that passes through a member's proxies.
    #[must_use]
    pub fn delay(&self, member: usize) -> &Arc<Delay> {
        &self.delays[member]
    }

    /// A member's data directory.
    #[must_use]
    pub fn data(&self, member: usize) -> PathBuf {
        self.settings.directory.join(format!("m{member}"))
    }

    /// A member's log, of all its processes.
    #[must_use]
    pub fn log(&self, member: usize) -> PathBuf {
        self.settings.directory.join(format!("m{member}.log"))
    }

    /// The file that members' preloaded clock reads, for clusters that have one.
    #[must_use]
    pub fn clock_file(&self) -> PathBuf {
        self.settings.directory.join("clock")
    }

    /// Starts a member that does not run, and does not wait for it. Nothing happens if it runs.
    ///
    /// # Errors
    ///
    /// If the process cannot be started.
    pub fn spawn(&self, index: usize) -> Result<()> {
        let mut member = self.member(index);
        if member.child.is_some() {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(self.log(index))?;
        let binary = member.binary.as_ref().unwrap_or(&self.settings.binary);
        let mut command = match &self.network {
            Some(network) => network.of(index).command(binary),
            None => kelson_launcher::command(binary),
        };
        command
            .args(self.flags(index, member.joins.as_deref()))
            .args(&member.flags)
            .stdout(log.try_clone()?)
            .stderr(log);
        // Members with and without worker threads. etcd and release 0.1.0 would refuse the flag, but ignore
        // this.
        command.env("ETCD_WORKER_THREADS", ["4", "2", "0"][index % 3]);
        if let Some(library) = &self.settings.fake_clock {
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME_TIMESTAMP_FILE", self.clock_file())
                .env("FAKETIME_NO_CACHE", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        // This is the driver's main thread; see `episode`.
        end_with_this_thread(&mut command);
        let child = command.spawn().with_context(|| format!("cannot start {}", binary.display()))?;
        member.child = Some(child);
        member.starts += 1;
        Ok(())
    }

    fn flags(&self, index: usize, joins: Option<&[usize]>) -> Vec<String> {
        let listed = joins.map_or_else(|| (0..self.settings.members).collect(), <[usize]>::to_vec);
        let listed: Vec<String> = listed
            .into_iter()
            .map(|member| format!("m{member}=http://{}", self.places[member].peer))
            .collect();
        let Place { client, peer, .. } = self.places[index];
        let mut flags = member_flags(
            &format!("m{index}"),
            &self.data(index),
            &format!("http://{client}"),
            &format!("http://{peer}"),
        );
        flags.push(format!("--initial-cluster={}", listed.join(",")));
        flags.push("--initial-cluster-token=kelson-jepsen".to_owned());
        flags.extend(joins.map(|_| "--initial-cluster-state=existing".to_owned()));
        flags.extend(self.settings.flags.iter().cloned());
        flags
    }

    /// SIGKILL, and waits for the end. True if the member ran and that is what ended it.
    pub fn kill(&self, index: usize) -> bool {
        let mut member = self.member(index);
        let Some(mut child) = member.child.take() else {
            return false;
        };
        let ended_before = child.try_wait().ok().flatten();
        let _ = child.kill();
        let status = child.wait();
        if let Some(status) = ended_before {
            member.surprises.push(format!("member {index} ended: {status}"));
            return false;
        }
        status.is_ok_and(|status| status.signal() == Some(libc::SIGKILL))
    }

    /// Sends SIGTERM and waits for the member to exit.
    ///
    /// # Errors
    ///
    /// If it does not run, does not exit within `patience`, or exits with a failure.
    pub async fn terminate(&self, index: usize, patience: Duration) -> Result<()> {
        self.signal(index, libc::SIGTERM);
        self.wait_for_exit(index, patience, "SIGTERM").await
    }

    async fn wait_for_exit(&self, index: usize, patience: Duration, cause: &str) -> Result<()> {
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline {
            {
                let mut member = self.member(index);
                let child = member.child.as_mut().context("the member does not run")?;
                if let Some(status) = child.try_wait()? {
                    member.child = None;
                    ensure!(status.success(), "member {index} ended with {status} after {cause}");
                    return Ok(());
                }
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        bail!("member {index} still runs {patience:?} after {cause}")
    }

    /// Switches the member's next start between the cluster's binary and `other`, and returns the one it will
    /// run.
    pub fn swap_binary(&self, index: usize, other: &Path) -> PathBuf {
        let mut member = self.member(index);
        member.binary = member.binary.is_none().then(|| other.to_owned());
        member.binary.as_ref().unwrap_or(&self.settings.binary).clone()
    }

    /// Returns the binary that the kernel shows the member to be running.
    #[must_use]
    pub fn running_binary(&self, index: usize) -> Option<PathBuf> {
        let pid = self.member(index).child.as_ref()?.id();
        std::fs::read_link(format!("/proc/{pid}/exe")).ok()
    }

    /// SIGSTOP or SIGCONT. False if the member does not run.
    pub fn signal(&self, index: usize, signal: i32) -> bool {
        let member = self.member(index);
        let Some(child) = &member.child else { return false };
        let Ok(pid) = libc::pid_t::try_from(child.id()) else {
            return false;
        };
        // SAFETY: a plain system call on a child that has not been waited for.
        unsafe { libc::kill(pid, signal) == 0 }
    }

    /// Whether the kernel shows the member as stopped.
    #[must_use]
    pub fn is_paused(&self, index: usize) -> bool {
        let member = self.member(index);
        let Some(child) = &member.child else { return false };
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
        // The state follows the name, which is in parentheses and may hold anything.
        stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('T'))
    }

    /// Whether a member's process lives. One that ended by itself is noted.
    pub fn is_running(&self, index: usize) -> bool {
        let mut member = self.member(index);
        let Some(child) = &mut member.child else {
            return false;
        };
        match child.try_wait() {
            Ok(None) => true,
            Ok(Some(status)) => {
                let said = last_line(&self.log(index));
                member.child = None;
                member.surprises.push(format!("member {index} ended: {status}: {said}"));
                false
            }
            Err(_) => false,
        }
    }

    /// Ends of processes that nobody asked for, since the last call.
    pub fn take_surprises(&self) -> Vec<String> {
        let mut all = Vec::new();
        for index in 0..self.size() {
            self.is_running(index);
            all.append(&mut self.member(index).surprises);
        }
        all
    }

    /// Forgets how a member ended: a fault that allows it has seen it.
    pub fn forgive(&self, index: usize) {
        self.is_running(index);
        self.member(index).surprises.clear();
    }

    /// Whether the member runs with the preloaded clock.
    #[must_use]
    pub fn has_fake_clock(&self, index: usize) -> bool {
        let member = self.member(index);
        let Some(child) = &member.child else { return false };
        std::fs::read_to_string(format!("/proc/{}/maps", child.id()))
            .is_ok_and(|maps| maps.contains("libfaketime"))
    }

    /// Waits until every present member knows the leader and answers a linearizable read.
    ///
    /// # Errors
    ///
    /// If one does not within `patience`, or ends meanwhile.
    pub async fn wait_until_healthy(&self, patience: Duration) -> Result<()> {
        let deadline = Instant::now() + patience;
        for index in self.present() {
            let admin = self.admin(index);
            loop {
                if !self.is_running(index) {
                    bail!("member {index} ended: {}", last_line(&self.log(index)));
                }
                if admin.is_healthy().await {
                    break;
                }
                if Instant::now() > deadline {
                    bail!(
                        "member {index} does not serve after {patience:?}: {}",
                        last_line(&self.log(index))
                    );
                }
                tokio::time::sleep(POLL_EVERY).await;
            }
        }
        Ok(())
    }

    /// What every member that answers says of itself.
    pub async fn statuses(&self) -> Vec<Option<pb::StatusResponse>> {
        let asked = (0..self.size()).map(|index| {
            let admin = self.admin(index);
            async move { admin.status().await.ok() }
        });
        futures::future::join_all(asked).await
    }

    /// The member that leads, by the newest term that anybody knows of.
    pub async fn leader(&self) -> Option<usize> {
        let statuses = self.statuses().await;
        let newest = statuses
            .iter()
            .flatten()
            .filter(|status| status.leader != 0)
            .max_by_key(|status| status.raft_term)?;
        statuses.iter().position(|status| {
            let header = status.as_ref().and_then(|status| status.header.as_ref());
            header.is_some_and(|header| header.member_id == newest.leader)
        })
    }

    fn member(&self, index: usize) -> MutexGuard<'_, Member> {
        self.members[index].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in 0..self.size() {
            self.kill(index);
            if self.settings.small_disks {
                // What is still busy goes with the mount namespace.
                let _ = damage::unmount(&self.data(index));
            }
        }
    }
}

/// Addresses of a member: its own in a namespace, free ports of loopback elsewhere.
fn place(network: Option<&Network>, member: usize) -> Result<Place> {
    let (client, peer) = match network {
        Some(_) => {
            let address = address_of(member);
            (SocketAddr::from((address, CLIENT_PORT)), SocketAddr::from((address, PEER_PORT)))
        }
        None => {
            let ports = kelson_ports::free_ports(2)?;
            let on_loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            (on_loopback(ports[0]), on_loopback(ports[1]))
        }
    };
    Ok(Place { client, peer, shown: client })
}

/// The last line of a log, for messages.
#[must_use]
pub fn last_line(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    text.lines().last().unwrap_or("(nothing logged)").to_owned()
}
