//! [`Flaw`]: a change to a member's certificate files that breaks nothing yet, but would at the next restart.
//!
//! A file that cannot be loaded leaves the previous one in use, and a new certificate is not presented while
//! the peer connections stand. So the member checks its own files, and verifies its own peer certificates as
//! a peer with the same settings would.

use std::collections::BTreeSet;

use kelson_raft::node::Node;

use super::peers::PeerTransport;
use super::{Acceptor, LoadErrors};
use crate::config::tls::Security;
use crate::config::urls::Url;

/// What is wrong with the files of one flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// The flag, without its dashes.
    pub flag: &'static str,
    pub kind: FlawKind,
    /// The error, unescaped.
    pub cause: String,
}

/// The consequence of a [`Flaw`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlawKind {
    /// The member would not start.
    Unloadable,
    /// The peers would refuse a new connection.
    Refused,
}

/// The peer URLs in the member list.
pub(super) struct Listed {
    own: Vec<Url>,
    others: Vec<Url>,
}

impl Listed {
    /// Reads the member list of `node`.
    pub(super) fn of(node: &Node) -> Self {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        for member in node.members() {
            let urls = if member.id == node.id() { &mut own } else { &mut others };
            urls.extend(member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()));
        }
        Self { own, others }
    }
}

/// The result of one check.
#[derive(Default)]
pub(super) struct Inspection {
    flaws: Vec<Flaw>,
    /// The flags whose certificates this member's own trust accepts.
    accepted: Vec<&'static str>,
}

impl Inspection {
    /// Checks all files. It blocks. With `has_expired`, a refusal is left to the report of the expiry.
    pub(super) fn of(
        security: &Security,
        clients: Option<&Acceptor>,
        peers: &PeerTransport,
        listed: &Listed,
        has_expired: bool,
    ) -> Self {
        let mut found = Self::default();
        // A member generates a self-signed certificate again at its start.
        if let Some(clients) = clients.filter(|_| !security.client.self_signed) {
            found.add_load_errors("cert-file", "trusted-ca-file", clients.load_errors());
        }
        if security.peer.self_signed {
            return found;
        }
        let dialing = match security.peer.client_key_pair {
            Some(_) => "peer-client-cert-file",
            None => "peer-cert-file",
        };
        let errors = peers.load_errors();
        found.add_load_errors("peer-cert-file", "peer-trusted-ca-file", errors.accepting);
        found.add_load_errors(dialing, "peer-trusted-ca-file", errors.dialing);
        if !listed.others.is_empty() && !has_expired {
            let as_server = peers.verify_as_server(&listed.own);
            let dials_with_tls = listed.others.iter().any(Url::is_tls);
            let as_client = dials_with_tls.then(|| peers.verify_as_client()).flatten();
            found.add_verdict("peer-cert-file", as_server);
            found.add_verdict(dialing, as_client);
        }
        found
    }

    fn add_load_errors(
        &mut self,
        key_pair_flag: &'static str,
        bundle_flag: &'static str,
        errors: LoadErrors,
    ) {
        if let Some(cause) = errors.key_pair {
            self.add(key_pair_flag, FlawKind::Unloadable, cause);
        }
        if let Some(cause) = errors.bundle {
            self.add(bundle_flag, FlawKind::Unloadable, cause);
        }
    }

    fn add_verdict(&mut self, flag: &'static str, verdict: Option<Result<(), String>>) {
        match verdict {
            Some(Ok(())) => self.accepted.push(flag),
            Some(Err(cause)) => self.add(flag, FlawKind::Refused, cause),
            None => {}
        }
    }

    fn add(&mut self, flag: &'static str, kind: FlawKind, cause: String) {
        let flaw = Flaw { flag, kind, cause };
        if !flaw.is_among(&self.flaws) {
            self.flaws.push(flaw);
        }
    }
}

impl Flaw {
    /// Whether `flaws` has one of the same flag and kind. The causes may differ, since some quote the time.
    fn is_among(&self, flaws: &[Self]) -> bool {
        flaws.iter().any(|other| (other.flag, other.kind) == (self.flag, self.kind))
    }
}

/// Decides which flaws of successive checks are reported.
#[derive(Default)]
pub(super) struct FlawFilter {
    /// The flags that have once passed this member's own trust. A refusal of any other proves nothing,
    /// because a member's CA bundle and allowed names may cover only its peers.
    once_accepted: BTreeSet<&'static str>,
    previous: Vec<Flaw>,
    reported: Vec<Flaw>,
}

impl FlawFilter {
    /// Returns the flaws to report after `inspection`, and logs the new ones. A flaw must appear in two
    /// checks in a row, because a rotation replaces several files one by one.
    pub(super) fn pass(&mut self, inspection: Inspection) -> Vec<Flaw> {
        let Inspection { mut flaws, accepted } = inspection;
        let is_refused = |flag| flaws.iter().any(|flaw| flaw.flag == flag && flaw.kind == FlawKind::Refused);
        self.once_accepted.extend(accepted.into_iter().filter(|flag| !is_refused(*flag)));
        flaws.retain(|flaw| flaw.kind == FlawKind::Unloadable || self.once_accepted.contains(flaw.flag));
        let mut lasting = flaws.clone();
        lasting.retain(|flaw| flaw.is_among(&self.previous));
        // A failed load is logged when it happens.
        for flaw in lasting.iter().filter(|flaw| flaw.kind == FlawKind::Refused) {
            if !flaw.is_among(&self.reported) {
                tracing::warn!(
                    flag = flaw.flag,
                    error = flaw.cause,
                    "peers will refuse this certificate at their next connection; replace it before any member restarts"
                );
            }
        }
        (self.previous, self.reported) = (flaws, lasting.clone());
        lasting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of reported flaws after each check, in which the certificate is accepted (`+`) or
    /// refused (`-`).
    fn reported(verdicts: &str) -> String {
        let mut filter = FlawFilter::default();
        let check = |verdict: char| {
            let mut inspection = Inspection::default();
            let verdict = if verdict == '+' { Ok(()) } else { Err(String::new()) };
            inspection.add_verdict("peer-cert-file", Some(verdict));
            filter.pass(inspection).len().to_string()
        };
        verdicts.chars().map(check).collect()
    }

    #[test]
    fn a_refusal_counts_while_it_lasts_and_only_after_an_acceptance() {
        assert_eq!(reported("+---+"), "00110");
        assert_eq!(reported("+-+-+"), "00000");
        assert_eq!(reported("----"), "0000");
    }
}
