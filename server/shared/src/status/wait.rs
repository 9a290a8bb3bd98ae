//! [`Wait`]: why a member does not serve clients yet, as its probes, its status page and `kelson doctor`
//! report it.

use http::{HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};

use crate::base::reply::{Reply, reply};

/// The page of the manual that lists the reasons.
pub const LINK: &str = "docs/reference/problems.md";

/// Declares [`Reason`], with the name, the meaning and the remedy of each, and any details for the manual.
macro_rules! reasons {
    ($($variant:ident $name:literal $meaning:literal $remedy:literal $($details:literal)?,)*) => {
        /// What a member waits for. `docs/reference/problems.md` is generated from this list.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = $meaning] $variant,)*
        }

        impl Reason {
            /// Every reason.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name, the meaning and the remedy, none of which reveals anything about a cluster.
            pub fn texts(self) -> [&'static str; 3] {
                match self {
                    $(Self::$variant => [$name, $meaning, $remedy],)*
                }
            }

            /// Returns the Markdown that the manual adds to the meaning, which may be empty.
            pub fn details(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($details)?),)*
                }
            }
        }
    };
}

reasons! {
    Starting "starting" "it is starting" "Wait; its log shows the progress."
        "It reads its encryption keys, queries its peers or opens its data.",
    Adopting "adopting" "it is adopting etcd's data, which needs every voter"
        "Start Kelson on all members. Its log names those that are missing."
        "See [the migration](../migration.md).",
    PeerRunsEtcd "peer_runs_etcd" "it has no data, and a peer still has etcd's"
        "Start it on etcd's data directory. For a new cluster, stop that peer and empty its data directory.",
    NoPeer "no_peer" "it has no data, and too few peers respond" "Start the other members.",
    LostData "lost_data" "it has no data, and its archive or its backups have its cluster's"
        "Mount its data volume, start the members that have the data, or restore a backup. For a new, empty cluster, \
         change --initial-cluster-token."
        "See [bootstrapping](../by-hand.md#bootstrap-a-cluster).",
    NotAMember "not_a_member" "it has no data, and the cluster does not list it"
        "Run `kelson member add`, or correct --initial-advertise-peer-urls.",
    NoQuorum "no_quorum" "it needs a quorum"
        "Start the other members, and check the peer ports. Each peer certificate must have the address that its member's \
         connections come from. If the cluster has served, and half or more have lost their data, see \
         docs/recovery/lost-quorum.md."
        "The quorum has to admit it, or to elect a leader.",
    NothingToForce "nothing_to_force" "it has no data to force a cluster from" "Remove --force-new-cluster."
        "It runs with `--force-new-cluster`.",
    Joining "joining" "the cluster has not accepted it yet" "Wait; its log shows why."
        "It has asked to be added or replaced.",
    NoKey "no_key" "it has no encryption key, and the voters that it would join encrypt their data"
        "Restart it with --encryption-key-file. If plaintext is intended, put the word `plaintext` into that file."
        "See [encryption](../by-hand.md#encrypt-the-data).",
    NoSettings "no_settings" "it cannot copy the settings directory of its peers" "Correct the cause in its log."
        "See [adding a node](../kubernetes.md#add-or-remove-a-node).",
    Removed "removed" "it was removed, and adds itself again once a quorum runs and --self-add-rejoin-delay is over"
        "Wait, or stop it if it is to stay out."
        "See [self-healing](../by-hand.md#self-healing).",
    OldCopy "old_copy" "its data directory looks restored from a copy"
        "Start it on its own directory. To continue from copies on all members, run `kelson cluster recover`, or \
         restart all with --restored=TOKEN."
        "See [disk snapshots](../by-hand.md#restore-from-disk-snapshots).",
    CatchingUp "catching_up" "it is catching up with the leader" "Wait; its log shows the progress.",
}

/// The body of a waiting member's 503 responses.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Wait {
    /// Always `false`, as in etcd's response to `/health`.
    health: String,
    /// Always `wait`.
    outcome: String,
    /// The name of a [`Reason`].
    pub reason: String,
    /// The finding. It is empty, like the fields below, if the data may be under auth.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    error: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    remedy: String,
    /// The path of a page in the manual. Only the status page gets it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    link: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<PeerState>,
}

/// What a waiting member knows of one peer.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PeerState {
    pub peer: String,
    pub state: String,
}

impl Wait {
    /// Returns a wait that gives only the name of `reason`.
    pub fn named(reason: Reason) -> Self {
        Self {
            health: "false".to_owned(),
            outcome: "wait".to_owned(),
            reason: reason.texts()[0].to_owned(),
            error: String::new(),
            remedy: String::new(),
            link: String::new(),
            peers: Vec::new(),
        }
    }

    /// Returns a wait with details. The meaning of `reason` stands in for a missing `finding`.
    pub fn detailed(reason: Reason, finding: Option<String>, peers: Vec<PeerState>) -> Self {
        let [_, meaning, remedy] = reason.texts();
        Self {
            error: finding.unwrap_or_else(|| meaning.to_owned()),
            remedy: remedy.to_owned(),
            peers,
            ..Self::named(reason)
        }
    }

    /// Returns the finding and the remedy. Those that the member has withheld are taken from the reason's
    /// name.
    pub fn explain(&self) -> (&str, &str) {
        let known = Reason::ALL.iter().map(|reason| reason.texts()).find(|[name, ..]| *name == self.reason);
        match known {
            _ if !self.error.is_empty() => (&self.error, &self.remedy),
            Some([_, meaning, remedy]) => (meaning, remedy),
            None => (&self.reason, "See its log."),
        }
    }

    /// Returns this wait with the texts of [`Wait::explain`] and the [`LINK`], for the status page.
    pub fn explained(self) -> Self {
        let (error, remedy) = self.explain();
        Self { error: error.to_owned(), remedy: remedy.to_owned(), link: LINK.to_owned(), ..self }
    }

    /// Whether the member waits for `reason`.
    pub fn is(&self, reason: Reason) -> bool {
        reason.texts()[0] == self.reason
    }

    /// Whether the wait can be the result of failing links to the member's peers.
    pub fn is_for_peers(&self) -> bool {
        self.is(Reason::NoPeer) || self.is(Reason::NoQuorum) || self.is(Reason::CatchingUp)
    }

    /// Whether the remedy of this wait is for a cluster that has lost its quorum.
    pub fn assumes_lost_quorum(&self) -> bool {
        self.is(Reason::NoPeer) || self.is(Reason::NoQuorum) || self.is(Reason::OldCopy)
    }

    /// Returns the response to a probe.
    pub fn reply(&self) -> Reply {
        let body = serde_json::to_string(self).expect("texts are JSON") + "\n";
        reply(StatusCode::SERVICE_UNAVAILABLE, HeaderValue::from_static("application/json"), body)
    }
}
