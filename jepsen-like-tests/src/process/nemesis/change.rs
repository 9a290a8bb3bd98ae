//! The nemesis's membership changes, and the faults that it injects while they are in progress.
//!
//! Each step returns once the cluster has settled, and fails the episode if it does not. A request that fails
//! is repeated, because its member may be the one that the fault hits.

use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::time::Instant;
use tonic::Code;

use super::{Effect, Nemesis, POLL_EVERY, blocking, both, lower};
use crate::process::barrier::{Direction, Fate, Rule};
use crate::process::fault::{Change, Upset};

/// Longest wait for one condition, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Packet size in bytes above which a black hole drops. Heartbeats and small batches pass; a full segment
/// does not.
const BLACK_HOLE_BYTES: u32 = 1_400;

/// Attempts to make a leader append an entry that no follower receives. One fails if a large batch of the
/// load stalls the connections first, because the leader then cannot confirm its quorum.
const LOSE_ATTEMPTS: usize = 10;

/// Time that one such attempt gives the leader to append.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Log messages of a joiner that has contact with the leader and has not caught up.
const CATCHING_UP: [&str; 2] = ["catching up with the leader", "receiving database snapshot"];

const CAUGHT_UP: &str = "caught up with the leader";

impl Nemesis {
    pub(super) async fn change(&self, id: u64, change: Change) -> Result<Effect> {
        let leader = self.settled_leader().await?;
        let follower = self.next_after(leader);
        let detail = match change {
            Change::Join(member, upset) => self.join(id, member, leader, upset).await?,
            Change::Remove(member) => {
                self.remove(member, self.next_after(member), leader, Upset::None).await?
            }
            Change::RemoveLeader => self.remove(leader, follower, leader, Upset::None).await?,
            Change::RemoveFollower(upset) => {
                self.remove(self.next_after(follower), follower, leader, upset).await?
            }
            Change::LoseEntry => self.lose_entry(id).await?,
            Change::Downgrade => self.downgrade(follower).await?,
        };
        let (leader, members) = (self.settled_leader().await?, self.cluster.present());
        Ok(Effect { took: true, detail: format!("{detail}; {leader} leads {members:?}") })
    }

    /// Waits until all present members serve and list exactly each other, and returns the leader.
    async fn settled_leader(&self) -> Result<usize> {
        self.cluster.wait_until_healthy(TIMEOUT).await?;
        let present = self.cluster.present();
        let mut expected: Vec<u64> = present.iter().map(|member| self.id(*member)).collect();
        expected.sort_unstable();
        for member in present {
            let listed =
                until("a member list", || async { Ok(self.cluster.admin(member).members().await?) }).await?;
            let listed: Vec<u64> = listed.iter().map(|member| member.id).collect();
            ensure!(listed == expected, "member {member} lists {listed:x?}, not {expected:x?}");
        }
        until("a leader", || async { self.cluster.leader().await.context("none") }).await
    }

    /// Runs `request`, and upsets the leader concurrently. A killed leader is left down.
    async fn upsetting<T>(
        &self,
        upset: Upset,
        leader: usize,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let fault = async {
            // A change takes a few milliseconds, so this hits it before, during or after its commit.
            tokio::time::sleep(Duration::from_millis(self.recorder.now() % 10)).await;
            match upset {
                Upset::Transfer => self.make_leader(self.next_after(leader)).await,
                Upset::KillLeader => self.down(leader).then_some(()).context("the leader does not run"),
                Upset::None | Upset::KillJoiner => Ok(()),
            }
        };
        Ok(tokio::try_join!(request, fault)?.0)
    }

    /// Transfers the leadership to `member`, which succeeds only once it is a voter.
    async fn make_leader(&self, member: usize) -> Result<()> {
        until("a leadership transfer", || async {
            let leader = self.cluster.leader().await.context("no leader")?;
            Ok(self.cluster.admin(leader).move_leader(self.id(member)).await?)
        })
        .await
    }

    async fn join(&self, id: u64, member: usize, leader: usize, upset: Upset) -> Result<String> {
        let admin = self.cluster.admin(self.next_after(leader));
        let urls = vec![format!("http://{}", self.cluster.address(member))];
        let addition = until("the addition", || async {
            let listed = admin.members().await?.into_iter().find(|listed| listed.peer_ur_ls == urls);
            match listed {
                Some(added) => Ok(added.id),
                None => Ok(admin.add_member(urls.clone(), false).await?),
            }
        });
        let added = self.upsetting(upset, leader, addition).await?;
        self.ids[member].store(added, Ordering::Relaxed);
        self.cluster.admit(member);
        if let Some(upgraded) = &self.other_binary {
            self.cluster.swap_binary(member, upgraded);
        }
        if upset == Upset::KillJoiner {
            self.kill_joiner(id, member).await?;
        }
        self.heal()?;
        until("the promotion", || async {
            let promoted = format!("\"promoted-member-id\":\"{added:x}\"");
            let mut logs = self.cluster.present().into_iter().map(|member| self.log_of(member));
            ensure!(logs.any(|log| log.contains(&promoted)), "no member has logged it");
            Ok(())
        })
        .await?;
        let way =
            if self.log_of(member).contains("received database snapshot") { "a snapshot" } else { "the log" };
        Ok(format!("{added:x} caught up from {way}"))
    }

    /// Starts a joiner, and kills it while a black hole keeps it from catching up. Without namespaces it may
    /// have caught up by then.
    async fn kill_joiner(&self, id: u64, member: usize) -> Result<()> {
        let barriers = match self.cluster.network() {
            Some(_) => self.raise(id, vec![(member, self.black_hole(Direction::In))]).await?,
            None => Vec::new(),
        };
        self.up(member)?;
        until("the joiner's first progress report", || async {
            let log = self.log_of(member);
            ensure!(CATCHING_UP.iter().chain([&CAUGHT_UP]).any(|text| log.contains(text)), "none");
            Ok(())
        })
        .await?;
        ensure!(self.down(member), "the joiner has exited");
        ensure!(
            barriers.is_empty() || !self.log_of(member).contains(CAUGHT_UP),
            "the joiner caught up through the black hole"
        );
        lower(barriers).await.map(drop)
    }

    /// Returns the rules that drop a member's large packets from or to its peers.
    fn black_hole(&self, direction: Direction) -> Vec<Rule> {
        let rule = |peer| Rule { direction, other: self.ipv4(peer), fate: Fate::DropAbove(BLACK_HOLE_BYTES) };
        self.cluster.present().into_iter().map(rule).collect()
    }

    async fn remove(&self, member: usize, via: usize, leader: usize, upset: Upset) -> Result<String> {
        let admin = self.cluster.admin(via);
        let removal = until("the removal", || async {
            match admin.remove_member(self.id(member)).await {
                // An earlier attempt has removed it. `settled_leader` checks the lists.
                Err(status) if status.code() == Code::NotFound => Ok(()),
                response => Ok(response?),
            }
        });
        self.upsetting(upset, leader, removal).await?;
        self.cluster.dismiss(member, TIMEOUT).await?;
        self.recorder.process(member, self.id(member), false);
        self.heal()?;
        Ok(format!("member {member} exited with 0"))
    }

    /// Makes the leader append a membership entry that it cannot replicate, and deposes it.
    ///
    /// A leader that is simply cut off appends nothing, because it confirms its quorum first. So the entry is
    /// made larger than a packet, and a black hole lets only the confirmation pass.
    async fn lose_entry(&self, id: u64) -> Result<String> {
        for attempt in 1..=LOSE_ATTEMPTS {
            let leader = self.settled_leader().await?;
            // Loopback ports in the leader's own namespace, where nothing listens.
            let urls: Vec<String> = (20_000..20_150).map(|port| format!("http://127.0.0.1:{port}")).collect();
            let holes = self.raise(id, vec![(leader, self.black_hole(Direction::Out))]).await?;
            let admin = self.cluster.admin(leader);
            let appended = until("the entry", || self.wal_holds(leader, &urls[0]));
            // Dropping the request cancels it. Otherwise its member would send it to the next leader.
            tokio::select! {
                response = admin.add_member(urls.clone(), true) => {
                    ensure!(response.is_err(), "the entry was committed through the black hole");
                }
                _ = tokio::time::timeout(APPEND_TIMEOUT, appended) => {}
            }
            drop(admin);
            // The addition may be appended until the leader is deposed, so every attempt deposes it.
            let cut = self.raise(id + (1 << 32), vec![(leader, both(None, Fate::Drop))]).await?;
            let successor = self.cluster.admin(self.next_after(leader));
            until("a new leader", || async {
                let known = successor.status().await?.leader;
                ensure!(![0, self.id(leader)].contains(&known) && successor.is_healthy().await, "none");
                Ok(())
            })
            .await?;
            let is_appended = self.wal_holds(leader, &urls[0]).await.is_ok();
            lower(holes).await?;
            lower(cut).await?;
            if is_appended {
                return Ok(format!("member {leader} had it in its WAL, at attempt {attempt}"));
            }
        }
        bail!("no leader appended the entry in {LOSE_ATTEMPTS} attempts")
    }

    /// Succeeds if a WAL segment of the running member contains `text`.
    async fn wal_holds(&self, member: usize, text: &str) -> Result<()> {
        let mut grep = Command::new("grep");
        grep.args(["-rqF", text]).arg(self.cluster.data(member).join("member/wal"));
        let status = blocking(move || Ok(grep.status()?)).await?;
        ensure!(status.success(), "grep: {status}");
        Ok(())
    }

    async fn downgrade(&self, via: usize) -> Result<String> {
        let target = "3.6.0";
        self.cluster.admin(via).enable_downgrade(target).await?;
        for member in self.cluster.present() {
            until("readiness for the downgrade", || async {
                let version = self.cluster.admin(member).status().await?.storage_version;
                ensure!(version == target, "member {member} has storage version {version}");
                Ok(())
            })
            .await?;
        }
        Ok(format!("all members report storage version {target}"))
    }

    fn log_of(&self, member: usize) -> String {
        let log = std::fs::read(self.cluster.log(member)).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }
}

/// Repeats `attempt` until it succeeds. After [`TIMEOUT`] it returns the last error.
async fn until<T, F: Future<Output = Result<T>>>(what: &str, attempt: impl Fn() -> F) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(anyhow!("gave up waiting for {what}: {error:#}"));
            }
            Err(_) => tokio::time::sleep(POLL_EVERY).await,
        }
    }
}
