//! Builds a [`Problem`], and finds those that both a member and the commands look for.

use std::time::Duration;

use super::report::{Election, Problem, ProblemParts, Report};
use super::units::seconds;
use crate::status::elections::is_recent_failover;
use crate::status::problem_kind::{ELECTION_WINDOW_MINUTES, EXPIRY_DAYS, ProblemKind, UNPLANNED_ELECTIONS};

impl Problem {
    /// Returns a problem with the severity, the remedy and the link of its `kind`. `member_id` is the member
    /// at fault.
    pub fn new(kind: ProblemKind, member_id: Option<&str>, symptom: impl Into<String>) -> Self {
        let problem = Self {
            is_critical: kind.is_critical(),
            parts: ProblemParts { symptom: symptom.into(), ..ProblemParts::default() },
            kind: kind.name().to_owned(),
            member_id: member_id.map(str::to_owned),
            ..Self::default()
        };
        problem.complete()
    }

    /// As [`Problem::new`], for a symptom that names the member at fault.
    pub fn about(kind: ProblemKind, member_id: &str, symptom: String) -> Self {
        let mut problem = Self::new(kind, Some(member_id), symptom);
        problem.parts.names_member = true;
        problem
    }

    /// Makes advice a critical fault if `is_critical` is set.
    pub fn critical_if(self, is_critical: bool) -> Self {
        Self { is_critical, ..self }.complete()
    }

    pub fn with_remedy(mut self, remedy: &str) -> Self {
        self.parts.remedy = Some(remedy.to_owned());
        self.complete()
    }
}

/// Returns the problem that the leader keeps changing, according to the elections in `report`.
pub fn frequent_elections(report: &Report) -> Option<Problem> {
    let is_unplanned = |election: &&Election| {
        let age = Duration::from_millis(report.time_ms.saturating_sub(election.time_ms));
        is_recent_failover(&election.reason, election.former_leader_id.is_some(), age)
    };
    let unplanned: Vec<_> = report.elections.iter().filter(is_unplanned).collect();
    (unplanned.len() as u64 >= UNPLANNED_ELECTIONS).then(|| {
        let text = format!(
            "The leader has changed {} times in {ELECTION_WINDOW_MINUTES} minutes; the last time: {}.",
            unplanned.len(),
            unplanned[0].text
        );
        Problem::new(ProblemKind::Elections, None, text)
    })
}

/// The expiry of a certificate that is near or past.
pub struct NearExpiry {
    /// A phrase such as "expires in 3 days" or "expired 5 min ago".
    pub when: String,
    pub has_expired: bool,
}

/// Describes `expiry_ms` as of the time of `report`. Returns `None` if it is far in the future.
pub fn expiry(report: &Report, expiry_ms: u64) -> Option<NearExpiry> {
    let distance = expiry_ms.abs_diff(report.time_ms) / 1000;
    if expiry_ms < report.time_ms {
        return Some(NearExpiry { when: format!("expired {} ago", seconds(distance)), has_expired: true });
    }
    (distance < EXPIRY_DAYS * 86_400)
        .then(|| NearExpiry { when: format!("expires in {}", seconds(distance)), has_expired: false })
}
