//! Why a connection fails, as its error shows, and what to do about that: [`Cause`] for one between members,
//! and [`endpoint_remedy`] for the doctor's own.

use kelson_raft::network::release::REFUSAL_WORDS;

use crate::diagnosis::status::client::TOO_OLD_WORDS;

/// What to do about a member whose release is too old.
pub(super) const TOO_OLD_REMEDY: &str = "Upgrade all members by one release at a time, or stop them all and start them on the \
                                         new release. See docs/upgrades.md.";

/// The kind of a failed dial. The variants are ordered from the most specific to the least. If several
/// members report different causes for one peer, the doctor shows the most specific one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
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

/// Returns the remedy for `error`, with which an endpoint gave no report.
pub(super) fn endpoint_remedy(error: &str) -> &'static str {
    // The words are those of rustls. An alert is the member's verdict on the doctor's certificate.
    let has = |words| error.contains(words);
    if has(TOO_OLD_WORDS) {
        TOO_OLD_REMEDY
    } else if has("certificate expired") || has("certificate not valid yet") {
        "The member runs, but its --cert-file or that file's CA is not valid at this machine's time. Renew it, which needs no \
         restart, or correct the clock."
    } else if has("invalid peer certificate") {
        "The member runs. Check that --cacert is the CA of its --cert-file, and that this names the endpoint's host."
    } else if has("fatal alert") && Cause::of(error) == Cause::Certificate {
        "The member runs, but rejects this client. Check that --cert has not expired, and is from a CA in its --trusted-ca-file."
    } else {
        "Check that the member runs, and check --endpoints, --cacert, --cert and --user."
    }
}

impl Cause {
    pub(super) fn of(error: &str) -> Self {
        let error = error.to_lowercase();
        let known = WORDS.iter().find(|(words, _)| error.contains(words));
        known.map_or(Self::Unknown, |(_, cause)| *cause)
    }

    /// Returns the cause as a clause, and the remedy. `is_running` says that the member at fault is known to
    /// run.
    pub(super) fn explain(self, is_running: bool) -> (&'static str, &'static str) {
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
            Self::Refused => (
                "the connection is refused",
                "Start it, and check its log and its peer URL. If it is lost for good, see docs/recovery/replace-member.md.",
            ),
            Self::Closed => (
                "the connection is closed without a response",
                "See the log of the member that is dialed. It does that if only one end uses TLS, or if a certificate lacks \
                 the dialer's address.",
            ),
            Self::Silence if is_running => (
                "there is no response",
                "Check the firewall, the routes and DNS between the members.",
            ),
            Self::Silence => (
                "there is no response",
                "Check its machine, its process and the network. If it is lost for good, see docs/recovery/replace-member.md.",
            ),
            Self::Unknown if is_running => ("the connection fails", "See the logs of both ends."),
            Self::Unknown => (
                "the connection fails",
                "Start it, and check its log and its peer URL. If it is lost for good, see docs/recovery/replace-member.md.",
            ),
        }
    }
}
