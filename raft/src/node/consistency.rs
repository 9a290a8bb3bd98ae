//! [`ConsistencyCheck`]: detects a member whose state has diverged from its peers'.
//!
//! Apply is deterministic, so members at the same log position have the same rolling hash. Each member keeps
//! the hashes of its newest positions and periodically requests its peers'. If a hash differs, a member
//! continues only if a quorum shares its own, because otherwise it could serve responses that no other member
//! would. Without any such quorum the correct state is unknown, and every member that sees the difference
//! stops. [`crate::quarantine`] keeps the verdict across restarts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use kelson_proto::peer;
use kelson_storage::error::Fault;
use tokio::time::Instant;

use crate::amnesia::restore;
use crate::error::replacement_steps;
use crate::network::connection::{Connection, PeerContext};
use crate::network::frame::{Kind, Purpose};
use crate::runtime::fault::FaultSignal;
use crate::state_machine::hashes::{FORMULA, StateHashes};

/// Interval between two rounds. A divergence is detected in the second round after it arose, which must be
/// within 5 s.
const ROUND_EVERY: Duration = Duration::from_secs(1);

/// What a round came to.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// A quorum has this member's state, and these members have another.
    Confirmed(Vec<u64>),
    /// No member that responded differs, but they are no quorum.
    Unopposed,
    /// These members differ, and no quorum agrees on any state.
    Undecided(Vec<u64>),
    /// These members differ, and a quorum of them agrees.
    Outvoted(Vec<u64>),
}

/// Term and hash at one index, as one member holds them.
type Held = (u64, u64);

/// Judges the hashes of the other voters. `is_voter` says whether this member's own counts towards `quorum`.
fn evaluate(own: Held, is_voter: bool, others: &[(u64, Held)], quorum: usize) -> Verdict {
    let mut holders = BTreeMap::<Held, Vec<u64>>::new();
    for &(member, held) in others {
        holders.entry(held).or_default().push(member);
    }
    let alike = usize::from(is_voter) + holders.remove(&own).map_or(0, |members| members.len());
    let is_outvoted = holders.values().any(|members| members.len() >= quorum);
    let mut differing: Vec<u64> = holders.into_values().flatten().collect();
    differing.sort_unstable();
    if !differing.is_empty() {
        kelson_storage::cover!("member_differs");
    }
    if alike >= quorum {
        Verdict::Confirmed(differing)
    } else if differing.is_empty() {
        Verdict::Unopposed
    } else if is_outvoted {
        Verdict::Outvoted(differing)
    } else {
        Verdict::Undecided(differing)
    }
}

/// The task that compares this member's state hashes with its peers'.
pub(crate) struct ConsistencyCheck {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) hashes: Arc<StateHashes>,
    pub(crate) fault: FaultSignal,
    pub(crate) data_dir: PathBuf,
}

impl ConsistencyCheck {
    /// Runs a comparison every [`ROUND_EVERY`] until the node stops. On divergence it raises a fault and
    /// returns.
    pub(crate) async fn run(self) {
        let mut connections = BTreeMap::<u64, Connection>::new();
        let mut noted = None;
        let mut known_to_differ = Vec::new();
        let mut rounds = tokio::time::interval(ROUND_EVERY);
        rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            rounds.tick().await;
            // What was newest a round ago: by now the others have applied it, too.
            let Some((at, hash)) = std::mem::replace(&mut noted, self.hashes.newest()) else {
                continue;
            };
            let voters: Vec<u64> = self.context.directory.members().voter_ids().collect();
            let peers: Vec<u64> = voters.iter().copied().filter(|id| *id != self.context.id).collect();
            connections.retain(|id, _| peers.contains(id));
            let mut others = self.ask(&peers, &mut connections, at.index).await;
            // A snapshot has replaced that state meanwhile.
            if self.hashes.at(at.index).is_none_or(|(now, _)| now != at)
                && self.hashes.newest().is_some_and(|(now, _)| restore::lies_between(at, now))
            {
                continue;
            }
            // States that a restore has parted are not comparable. The leader's log stops the member that is
            // ahead.
            others.retain(|(_, (term, _))| !restore::are_parted(at.term, *term));
            let verdict =
                evaluate((at.term, hash), peers.len() < voters.len(), &others, voters.len() / 2 + 1);
            let quarantine = &self.context.quarantine;
            match verdict {
                Verdict::Confirmed(differing) => {
                    if differing != known_to_differ && !differing.is_empty() {
                        tracing::error!(
                            index = at.index,
                            members = hexadecimal(&differing),
                            "members have diverged from the quorum and will stop"
                        );
                    }
                    known_to_differ = differing;
                    if quarantine.is_in_doubt() {
                        match quarantine.lift().await {
                            Ok(()) => {
                                tracing::info!(index = at.index, "a quorum has confirmed this member's state")
                            }
                            Err(error) => {
                                tracing::warn!(%error, "cannot record that this member's state is confirmed")
                            }
                        }
                    }
                }
                Verdict::Unopposed => {}
                // It serves nothing, and stays so that the others can form a quorum and decide.
                Verdict::Undecided(_) if quarantine.is_in_doubt() => {}
                Verdict::Undecided(members) => return self.stop(at.index, &members, false).await,
                Verdict::Outvoted(members) => return self.stop(at.index, &members, true).await,
            }
        }
    }

    /// Records that `members` have another state at `index`, and raises a fault. `is_final` says that a
    /// quorum of them agrees.
    async fn stop(&self, index: u64, members: &[u64], is_final: bool) {
        let quarantine = &self.context.quarantine;
        let remedy = if is_final {
            format!(
                "a quorum agrees on theirs, so this member is wrong; {}",
                replacement_steps(self.context.id)
            )
        } else {
            String::from(
                "no quorum agrees on either, so this member may be wrong. After a restart it serves no client until a \
                 quorum confirms its state, so start all members. If there are too few, compare them with `kelson \
                 db-hash`, and start the one that is right with --force-new-cluster",
            )
        };
        let what = format!(
            "the state at log index {index} is not the one of member {}: {remedy}",
            hexadecimal(members)
        );
        // A disk that hangs must not keep this member serving.
        let recording = tokio::time::timeout(ROUND_EVERY, quarantine.impose(&what, is_final)).await;
        if !matches!(recording, Ok(Ok(()))) {
            tracing::error!(result = ?recording, "cannot record that this member has diverged; do not restart it");
        }
        let path = self.data_dir.clone();
        self.fault.raise(Fault::Unusable { path, what });
    }

    /// What the others hold at `index`. Who cannot be reached, or does not know, is left out.
    async fn ask(
        &self,
        peers: &[u64],
        connections: &mut BTreeMap<u64, Connection>,
        index: u64,
    ) -> Vec<(u64, Held)> {
        let mut requests: FuturesUnordered<_> = peers
            .iter()
            .map(|id| {
                let connection = connections.remove(id);
                async move { (*id, self.ask_one(*id, connection, index).await) }
            })
            .collect();
        let mut others = Vec::new();
        while let Some((id, answer)) = requests.next().await {
            match answer {
                Ok((connection, reply)) => {
                    connections.insert(id, connection);
                    if reply.known {
                        others.push((id, (reply.term, reply.hash)));
                    }
                }
                Err(error) => {
                    tracing::debug!(member = format!("{id:x}"), %error, "cannot get a member's state hash")
                }
            }
        }
        others
    }

    async fn ask_one(
        &self,
        id: u64,
        connection: Option<Connection>,
        index: u64,
    ) -> std::io::Result<(Connection, peer::StateHashReply)> {
        let mut connection = match connection {
            Some(connection) => connection,
            None => Connection::connect(&self.context, id, Purpose::Agreement).await?,
        };
        let request = peer::StateHashRequest { index, formula: FORMULA };
        let asked = Instant::now();
        let reply = connection
            .call(Kind::StateHash, &request, Kind::StateHashReply, self.context.reply_timeout)
            .await?;
        self.context.metrics.peer(id).round_trip.observe(asked.elapsed());
        Ok((connection, reply))
    }
}

fn hexadecimal(members: &[u64]) -> String {
    let names: Vec<String> = members.iter().map(|id| format!("{id:x}")).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Held = (3, 7);
    const OTHER: Held = (3, 8);

    #[test]
    fn who_differs_from_a_quorum_stops_and_who_has_one_goes_on() {
        for (others, verdict) in [
            (vec![], Verdict::Unopposed),
            (vec![(2, OWN)], Verdict::Confirmed(vec![])),
            (vec![(2, OWN), (3, OTHER)], Verdict::Confirmed(vec![3])),
            (vec![(2, OTHER), (3, OTHER)], Verdict::Outvoted(vec![2, 3])),
            // Nobody can tell who is right.
            (vec![(2, OTHER)], Verdict::Undecided(vec![2])),
            (vec![(2, OTHER), (3, (3, 9))], Verdict::Undecided(vec![2, 3])),
            // The same hash of another term's entry is another state.
            (vec![(2, (4, 7)), (3, (4, 7))], Verdict::Outvoted(vec![2, 3])),
        ] {
            assert_eq!(evaluate(OWN, true, &others, 2), verdict, "{others:?}");
        }
    }

    #[test]
    fn a_learner_is_no_part_of_the_quorum_that_it_needs() {
        assert_eq!(evaluate(OWN, false, &[(2, OTHER)], 1), Verdict::Outvoted(vec![2]));
        assert_eq!(evaluate(OWN, false, &[(2, OWN)], 1), Verdict::Confirmed(vec![]));
    }
}
