//! [`Applicant::next_step`]: what a member without data does, given a peer's description of the cluster.

use kelson_proto::peer::{ClusterMember, ClusterReply};
use kelson_raft::error::{replacement_steps, shell_word};
use kelson_storage::feature_level::FeatureLevel;

use crate::config::urls::{Unresolved, Url, same_endpoints};
use crate::data::data_dir::Identity;

/// A member without data, as its flags describe it.
#[derive(Clone)]
pub(super) struct Applicant {
    pub(super) name: String,
    /// Sorted.
    pub(super) peer_urls: Vec<String>,
    /// Number of members in `--initial-cluster`.
    pub(super) listed: usize,
    /// Its ids as a founding member, if it may start as one.
    pub(super) founder: Option<Identity>,
    pub(super) self_heal: bool,
    pub(super) adding: Adding,
    /// Whether a peer has reported that the cluster exists. Only a quorum can then let this member in, because a
    /// single peer may have lost its data too.
    pub(super) is_known: bool,
}

/// Whether a member adds itself to a cluster that lacks it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Adding {
    /// It has no `--self-add`.
    Never,
    Allowed,
    /// It has been a member with the same `--self-add-instance`.
    Spent,
}

/// The next step of an [`Applicant`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Start as a founding member.
    Found,
    /// Start with this id, which was added for it.
    Join(u64),
    /// Have the member with this id replaced.
    Replace(u64),
    /// Have itself added.
    Add,
    /// Ask again; the text says why.
    Wait(String),
    /// Ask again, because a name that may be this member's does not resolve yet; the text says which.
    Resolve(String),
    /// Give up with this error.
    Refuse(String),
}

impl Applicant {
    /// Chooses the next step. It may block on name resolution.
    ///
    /// Unlike etcd, it does not require `--initial-cluster` to list exactly the cluster's members: a joiner must
    /// still be able to start if another member was added or removed meanwhile.
    pub(super) fn next_step(&self, cluster: &ClusterReply) -> Step {
        if cluster.feature_level > FeatureLevel::MAX.number() {
            return Step::Refuse(format!(
                "incompatible with current running cluster: it is at feature level {}, and this release supports {}",
                cluster.feature_level,
                FeatureLevel::MAX
            ));
        }
        // An unconfirmed description may be outdated, and a member that heals itself waits for the operator.
        let objection = |reason| {
            if cluster.is_current && !self.self_heal {
                Step::Refuse(reason)
            } else {
                Step::Wait(reason)
            }
        };
        let member = match self.find_self(&cluster.members) {
            Ok(Some(member)) => member,
            Ok(None) if self.adding == Adding::Allowed && cluster.is_current => return Step::Add,
            Ok(None) if self.adding == Adding::Allowed => {
                return Step::Wait(
                    "the cluster has no quorum, so this member cannot add itself yet".to_owned(),
                );
            }
            Ok(None) => return objection(self.not_a_member(cluster)),
            Err(cause) => return Step::Resolve(format!("{} ({cause})", self.not_a_member(cluster))),
        };
        let (id, cluster_id) = (member.id, cluster.cluster_id);
        match (member.has_run, cluster.is_current) {
            (false, _) if !self.is_known && self.is_founder(id, cluster_id) => Step::Found,
            (false, true) => Step::Join(id),
            // A founding member that has never run may be what the quorum is waiting for.
            (false, false) if member.is_voter && !self.is_known => Step::Join(id),
            (true, true) if self.self_heal => Step::Replace(id),
            (true, _) if !self.self_heal => objection(format!(
                "member {id:x} has already been bootstrapped, but this data directory is empty. Start it on the data \
                 directory that it last ran on. If that is lost, {}",
                replacement_steps(id)
            )),
            _ => Step::Wait(format!(
                "the cluster knows this member as {id:x}, but has no quorum. Start the other members. If a majority \
                 has lost its data, start a survivor with --force-new-cluster and add the others to it"
            )),
        }
    }

    /// Whether `cluster` proves that this member must not found one: the member has run in it or, for a member that
    /// would otherwise found, it runs without that founder. It may block on name resolution.
    pub(super) fn must_not_found(&self, cluster: &ClusterReply) -> bool {
        let has_run = self
            .find_self(&cluster.members)
            .is_ok_and(|found| found.is_some_and(|member| member.has_run));
        has_run || self.is_superseded_by(cluster)
    }

    /// Whether this member may found a cluster, and `cluster` runs without its founding ids.
    pub(super) fn is_superseded_by(&self, cluster: &ClusterReply) -> bool {
        let mut ids = cluster.members.iter().map(|member| member.id);
        self.founder.is_some()
            && cluster.applied > 0
            && !ids.any(|id| self.is_founder(id, cluster.cluster_id))
    }

    fn is_founder(&self, member_id: u64, cluster_id: u64) -> bool {
        self.founder
            == Some(Identity {
                member_id,
                cluster_id,
            })
    }

    /// Finds this member by its peer URLs or, if it heals itself, by a name that no other member has. Fails if it
    /// finds none and a URL did not resolve.
    fn find_self<'c>(&self, members: &'c [ClusterMember]) -> Result<Option<&'c ClusterMember>, Unresolved> {
        if let Some(member) = members.iter().find(|member| member.urls == self.peer_urls) {
            return Ok(Some(member));
        }
        let parse = |urls: &[String]| Url::parse_list(&urls.join(",")).unwrap_or_default();
        let own = parse(&self.peer_urls);
        let (mut by_address, mut unresolved) = (Vec::new(), None);
        // Where members come and go, a stale DNS record can give this member's address to another's name.
        for member in members.iter().filter(|_| self.adding == Adding::Never) {
            match same_endpoints(&own, &parse(&member.urls)) {
                Ok(true) => by_address.push(member),
                Ok(false) => {}
                Err(cause) => unresolved = Some(cause),
            }
        }
        let by_name: Vec<_> = members
            .iter()
            .filter(|member| self.self_heal && member.name == self.name && member.has_run)
            .collect();
        match (&by_address[..], &by_name[..]) {
            ([member], _) | (_, [member]) => Ok(Some(member)),
            _ => unresolved.map_or(Ok(None), Err),
        }
    }

    fn not_a_member(&self, cluster: &ClusterReply) -> String {
        let urls = self.peer_urls.join(",");
        let finding = if cluster.members.len() == self.listed {
            "PeerURLs: no match found for existing member"
        } else {
            "member count is unequal"
        };
        format!(
            "error validating peerURLs of cluster {:x}: {finding}: no member has the peer URLs {urls}; run `etcdctl \
             member add {} --peer-urls={}` first",
            cluster.cluster_id,
            shell_word(&self.name),
            shell_word(&urls)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://127.0.0.1:2";

    fn applicant(self_heal: bool) -> Applicant {
        Applicant {
            name: "b".into(),
            peer_urls: vec![URL.into()],
            listed: 2,
            founder: self_heal.then_some(Identity {
                member_id: 2,
                cluster_id: 9,
            }),
            self_heal,
            adding: Adding::Never,
            is_known: false,
        }
    }

    fn cluster(is_current: bool, id: u64, url: &str, is_voter: bool, has_run: bool) -> ClusterReply {
        let member = |id, name: &str, url: &str| ClusterMember {
            id,
            name: if has_run { name.into() } else { String::new() },
            urls: vec![url.into()],
            is_voter,
            has_run,
        };
        ClusterReply {
            cluster_id: 9,
            is_current,
            members: vec![member(1, "a", "http://127.0.0.1:1"), member(id, "b", url)],
            ..ClusterReply::default()
        }
    }

    #[test]
    fn the_step_follows_from_the_quorum_and_the_members_history() {
        const OTHER: &str = "http://127.0.0.1:3";
        for (self_heal, cluster, expected) in [
            (false, cluster(true, 5, URL, false, false), "Join(5)"),
            (
                false,
                cluster(true, 5, "http://127.0.0.1:02", false, false),
                "Join(5)",
            ),
            (
                false,
                cluster(false, 5, URL, false, false),
                "Wait(\"the cluster knows this member as 5",
            ),
            (false, cluster(false, 2, URL, true, false), "Join(2)"),
            (
                false,
                cluster(true, 5, URL, true, true),
                "Refuse(\"member 5 has already been bootstrapped",
            ),
            (
                false,
                cluster(false, 5, URL, true, true),
                "Wait(\"member 5 has already been bootstrapped",
            ),
            (
                false,
                cluster(true, 5, OTHER, true, true),
                "Refuse(\"error validating peerURLs",
            ),
            (true, cluster(false, 2, URL, true, false), "Found"),
            (true, cluster(true, 5, URL, false, false), "Join(5)"),
            (true, cluster(true, 2, URL, true, true), "Replace(2)"),
            (true, cluster(true, 5, OTHER, true, true), "Replace(5)"),
            (
                true,
                cluster(false, 2, URL, true, true),
                "Wait(\"the cluster knows this member as 2",
            ),
            (
                true,
                cluster(true, 5, OTHER, false, false),
                "Wait(\"error validating peerURLs",
            ),
        ] {
            let step = format!("{:?}", applicant(self_heal).next_step(&cluster));
            assert!(step.starts_with(expected), "{self_heal} {cluster:?}: {step}");
        }
    }

    #[test]
    fn a_member_that_was_told_of_its_cluster_follows_only_a_quorum() {
        let running = |cluster| ClusterReply {
            applied: 7,
            ..cluster
        };
        assert!(applicant(true).must_not_found(&cluster(false, 2, URL, true, true)));
        assert!(applicant(true).must_not_found(&running(cluster(true, 5, URL, false, false))));
        assert!(!applicant(true).must_not_found(&running(cluster(true, 2, URL, true, false))));
        assert!(!applicant(false).must_not_found(&running(cluster(true, 5, URL, false, false))));
        let known = Applicant {
            is_known: true,
            ..applicant(true)
        };
        // The description of another member that has lost its data, and has started as a founder.
        assert!(matches!(
            known.next_step(&cluster(false, 2, URL, true, false)),
            Step::Wait(_)
        ));
        assert_eq!(
            known.next_step(&cluster(true, 5, URL, false, false)),
            Step::Join(5)
        );
    }

    #[test]
    fn a_member_adds_itself_only_to_a_quorum_and_not_after_its_removal() {
        let step = |adding, is_current| {
            let applicant = Applicant {
                adding,
                ..applicant(true)
            };
            // Another member's URL, which resolves to this one's address.
            applicant.next_step(&cluster(is_current, 5, "http://127.0.0.1:02", true, false))
        };
        assert_eq!(step(Adding::Allowed, true), Step::Add);
        assert!(matches!(step(Adding::Allowed, false), Step::Wait(_)));
        assert!(matches!(step(Adding::Spent, true), Step::Wait(_)));
    }

    #[test]
    fn the_suggested_command_is_quoted() {
        let applicant = Applicant {
            name: "b; reboot".into(),
            peer_urls: vec!["http://[::1]:2".into()],
            ..applicant(false)
        };
        let text = applicant.not_a_member(&ClusterReply::default());
        assert!(
            text.contains("member add 'b; reboot' --peer-urls='http://[::1]:2'`"),
            "{text}"
        );
    }

    #[test]
    fn a_cluster_of_a_higher_level_is_not_joined() {
        let newer = ClusterReply {
            feature_level: 99,
            ..cluster(true, 5, URL, false, false)
        };
        assert!(matches!(applicant(true).next_step(&newer), Step::Refuse(_)));
    }
}
