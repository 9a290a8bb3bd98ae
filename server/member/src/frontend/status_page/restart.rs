//! What would keep a member from returning after a restart, although its standing connections work: the flaws
//! of its certificate files, and the peer URLs that take no new connection.

use std::time::Duration;

use futures::future::join_all;
use kelson_raft::node::Node;
use kelson_shared::base::key_text::bounded;
use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report::{FailedDial, MEMBERS_MAX, Problem, URLS_MAX};
use kelson_shared::tls::{Flaw, FlawKind};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Time for one test dial. It allows for two lost SYNs, and two rounds fit into the doctor's default timeout
/// of 10 s.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);

/// Dials the peer URLs of the member list on request. One round is in flight at a time.
#[derive(Default)]
pub(super) struct TestDials {
    /// When the newest round began, and its result.
    newest: Mutex<Option<(Instant, Vec<FailedDial>)>>,
}

impl TestDials {
    /// Returns the failures of a round that has begun after this call. `advertised` are this member's own
    /// peer URLs by its flags.
    pub(super) async fn run(&self, node: &Node, advertised: &[String]) -> Vec<FailedDial> {
        let called = Instant::now();
        let mut newest = self.newest.lock().await;
        if let Some((_, failed)) = newest.as_ref().filter(|(began, _)| *began > called) {
            return failed.clone();
        }
        let began = Instant::now();
        let failed = dial_all(node, advertised).await;
        *newest = Some((began, failed.clone()));
        failed
    }
}

/// Dials the connected members. The report already has the dial error of any other.
async fn dial_all(node: &Node, advertised: &[String]) -> Vec<FailedDial> {
    let members = node.members();
    let listed = members.iter().take(MEMBERS_MAX).flat_map(|member| {
        let urls = member.peer_urls.iter().take(URLS_MAX);
        urls.map(|url| (member.id, url))
    });
    // A single member has no peer that could find its outdated URL. Behind NAT it may be unable to reach its
    // right one.
    let is_tested = |(id, url): &(u64, &String)| match *id == node.id() {
        true => members.len() == 1 && !advertised.contains(url),
        false => node.is_connected_to(*id),
    };
    let mut dials = Vec::new();
    for (id, url) in listed.filter(is_tested) {
        dials.push(dial(node, id, url));
    }
    join_all(dials).await.into_iter().flatten().collect()
}

async fn dial(node: &Node, member: u64, url: &str) -> Option<FailedDial> {
    let error = match tokio::time::timeout(DIAL_TIMEOUT, node.test_dial(member, url)).await {
        Ok(dialed) => dialed.err()?.to_string(),
        Err(_) => format!("{url} cannot be reached"),
    };
    Some(FailedDial { member_id: format!("{member:x}"), url: bounded(url), error: bounded(error) })
}

/// Returns the problem for a `flaw` of this member, whose id is `member_id`.
pub(super) fn problem(flaw: &Flaw, member_id: &str) -> Problem {
    let (flag, cause) = (flaw.flag, bounded(&flaw.cause));
    let (kind, symptom) = match flaw.kind {
        FlawKind::Unloadable => (
            ProblemKind::UnloadableCertificate,
            format!("The certificate files of --{flag} cannot be loaded, so a restart would fail: {cause}."),
        ),
        FlawKind::Refused => (
            ProblemKind::RefusedCertificate,
            format!("Peers will refuse the certificate in --{flag} at their next connection: {cause}."),
        ),
    };
    Problem { subject: Some(flag.to_owned()), ..Problem::new(kind, Some(member_id), symptom) }
}
