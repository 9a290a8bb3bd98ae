//! [`Cause`]: why a connection between members fails, as its error shows, and what to do about that. The
//! status report and `kelson doctor` give the same advice from it.

use kelson_raft::network::release::REFUSAL_WORDS;

use crate::status::problem_kind::ProblemKind;

/// What to do about a member whose release is too old.
pub const TOO_OLD_REMEDY: &str = "Upgrade all members by one release at a time, or stop them all and start them on the \
                                         new release. See docs/changes.md#upgrade.";

/// The kind of a failed dial. The variants are ordered from the most specific to the least. If several
/// members report different causes for one peer, the doctor shows the most specific one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    OtherCluster,
    OldRelease,
    Certificate,
    Tls,
    Dns,
    Refused,
    Closed,
    Silence,
    /// The error is none of the above, or is not known.
    Unknown,
}

/// Words of the errors, in lower case: those of Kelson, rustls, the resolver and the kernel. The first match
/// decides.
const WORDS: [(&str, Cause); 17] = [
    (REFUSAL_WORDS, Cause::OldRelease),
    ("cluster id mismatch", Cause::OtherCluster),
    ("failed to lookup address", Cause::Dns),
    ("the name has no address", Cause::Dns),
    (" cannot be reached", Cause::Silence),
    ("certificate", Cause::Certificate),
    ("unknownca", Cause::Certificate),
    ("decrypterror", Cause::Certificate),
    ("fatal alert", Cause::Tls),
    ("corrupt message", Cause::Tls),
    ("connection refused", Cause::Refused),
    ("end of file", Cause::Closed),
    ("eof", Cause::Closed),
    ("connection reset", Cause::Closed),
    ("is silent", Cause::Silence),
    ("timed out", Cause::Silence),
    ("(os error ", Cause::Silence),
];

impl Cause {
    /// Classifies the text of a failed dial's error.
    pub fn of(error: &str) -> Self {
        let error = error.to_lowercase();
        let known = WORDS.iter().find(|(words, _)| error.contains(words));
        known.map_or(Self::Unknown, |(_, cause)| *cause)
    }

    /// Returns the cause as a clause, and the remedy. `is_running` says that the member at fault is known to
    /// run.
    pub fn explain(self, is_running: bool) -> (&'static str, &'static str) {
        match self {
            Self::OtherCluster => (
                "a peer URL leads to another cluster",
                "Correct the URL or its DNS name. If the member was started on an empty or foreign data directory, give it \
                 its own, or replace it.",
            ),
            Self::OldRelease => ("the releases are too far apart", TOO_OLD_REMEDY),
            Self::Certificate => (
                "a TLS certificate is rejected",
                "Check --peer-cert-file and --peer-trusted-ca-file: the CA, the validity and the names. Files are reloaded \
                 without a restart.",
            ),
            Self::Tls => (
                "the TLS handshake fails",
                "Check that --listen-peer-urls has the scheme of the peer URL, and compare the TLS versions and cipher suites.",
            ),
            Self::Dns => (
                "a DNS name does not resolve",
                "Check the DNS record and the resolver. In Kubernetes a pod that does not exist has no record.",
            ),
            Self::Refused if is_running => (
                "the connection is refused",
                "Check that the peer URL leads to one of --listen-peer-urls, and check the firewall.",
            ),
            Self::Refused => ("the connection is refused", ProblemKind::Unreachable.remedy()),
            Self::Closed => (
                "the connection is closed without a response",
                "See the log of the member that is dialed. It does that if only one end uses TLS, or if a certificate lacks \
                 the dialer's address.",
            ),
            Self::Silence if is_running => {
                ("there is no response", "Check the firewall, the routes and DNS between the members.")
            }
            Self::Silence => (
                "there is no response",
                "Check its machine, its process and the network. If it is lost for good, replace it.",
            ),
            Self::Unknown if is_running => ("the connection fails", ProblemKind::OneWayLink.remedy()),
            Self::Unknown => ("the connection fails", ProblemKind::Unreachable.remedy()),
        }
    }
}
