//! The replicas of `kelson dev --replicas`. A cluster is bootstrapped with voters only, so they are added
//! afterwards.

use kelson_raft::membership::MemberChange;

use super::{Builder, Cluster, Error, Member};

impl Builder {
    /// Starts the voters as [`Builder::start`] does, then adds `replicas` replicas, and blocks until they
    /// serve too.
    pub(crate) async fn start_with_replicas(mut self, replicas: usize) -> Result<Cluster, Error> {
        self.replicas = replicas;
        let mut cluster = self.clone().start()?;
        for index in self.members..self.members + replicas {
            let settings =
                self.config(index, cluster.directory(), &cluster.clients[index], &cluster.peers)?;
            let addition = MemberChange::AddLearner {
                id: rand::random_range(1..=u64::MAX),
                peer_urls: vec![cluster.peers[index].url()],
            };
            let voter =
                cluster.members[0].node().ok_or_else(|| Error::Member("member-0 has stopped".into()))?;
            let added = voter.change_members(addition).await;
            added.map_err(|error| Error::Member(format!("cannot add a replica: {error}")))?;
            cluster.members.push(Member::new(settings));
            cluster.restart()?;
            cluster.await_agreement()?;
        }
        Ok(cluster)
    }

    /// Returns the flags that the member at `index` needs because the cluster has replicas.
    pub(super) fn flags_for_replicas(&self, index: usize) -> Vec<String> {
        if self.replicas == 0 {
            return Vec::new();
        }
        vec![
            format!("--replica={}", index >= self.members),
            // The user can still add one learner, as in any cluster.
            format!("--max-learners={}", self.replicas + 1),
            // The strict check refuses additions in a cluster's first 5 s.
            "--strict-reconfig-check=false".to_owned(),
        ]
    }
}
