//! [`Health`]: classifies a member's response to a status request as serving, not serving or unknown. No I/O.
//!
//! The difference between the last two matters for safety. A member that reports that it does not serve can
//! be restarted without harm. A member without a usable response may still be part of the quorum.

use anyhow::Context;
use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report;
use kelson_shared::status::report::Report;
use kelson_shared::status::wait::Reason;

use crate::cluster::desired::DesiredMember;
use crate::cluster::remote::api::Answer;
use crate::cluster::world::{Condition, Entry, Identity, Suffrage, View};
use crate::setup::data_keys;

/// The state of one member.
#[derive(Default)]
pub(crate) struct Health {
    pub condition: Condition,
    pub view: Option<View>,
    /// The whole report that `view` is a part of.
    pub report: Option<Box<Report>>,
    /// The member's release, which is also known if it is too old for a `view`.
    pub version: Option<String>,
    pub(super) key: RunningKey,
    pub(super) work: Work,
    /// Whether the member is running, but TLS has failed or the member has denied the request.
    pub is_rejecting: bool,
    /// Whether the member waits because its data is an old copy.
    pub is_old_copy: bool,
}

/// The data key with which a running member encrypts.
#[derive(Default)]
pub(super) enum RunningKey {
    /// The member has given no report.
    #[default]
    Unreported,
    Plaintext,
    Id(String),
}

impl RunningKey {
    /// Whether the member is known to use another key than the first one of `key_file`.
    pub(super) fn differs_from(&self, key_file: &[u8]) -> bool {
        match self {
            Self::Unreported => false,
            Self::Plaintext => data_keys::active_id(key_file).is_some(),
            Self::Id(id) => data_keys::active_id(key_file).as_ref() != Some(id),
        }
    }
}

/// What a member that does not serve is busy with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Work {
    #[default]
    None,
    /// The member opens its data, which shows no progress from outside.
    Opening,
    /// The member receives data from the leader.
    CatchingUp,
}

impl Health {
    /// Interprets the `answer` that came from the URL of the running `member`.
    pub(super) fn of(member: &DesiredMember, answer: Answer) -> Self {
        let unknown = |cause| Self { condition: Condition::Unknown(cause), ..Self::default() };
        match answer {
            // Another member responds at this URL. Accepting its report would count that member twice towards
            // the quorum.
            Answer::Report { report, .. } if report.name != member.name => {
                unknown(format!("the member {} answers at its URL", report.name))
            }
            Answer::Report { report, failed_read } => Self::of_report(report, failed_read),
            Answer::Waits(wait) => {
                let work = if wait.is(Reason::Starting) {
                    Work::Opening
                } else if wait.is(Reason::CatchingUp) || wait.is(Reason::Joining) {
                    Work::CatchingUp
                } else {
                    Work::None
                };
                let (finding, _remedy) = wait.explain();
                let condition = Condition::NotServing(finding.to_owned());
                Self { condition, work, is_old_copy: wait.is(Reason::OldCopy), ..Self::default() }
            }
            Answer::Rejected(cause) => Self { is_rejecting: true, ..unknown(cause) },
            Answer::TooOld(cause) => {
                Self { version: Some(cause.version.clone()), ..unknown(cause.to_string()) }
            }
            Answer::Failed(cause) => unknown(cause),
        }
    }

    fn of_report(report: Box<Report>, failed_read: Option<String>) -> Self {
        let own_entry = report.members.iter().find(|member| member.id == report.member_id);
        let has_missing_files =
            report.problems.iter().any(|problem| problem.kind() == Some(ProblemKind::MissingFile));
        let is_joining = own_entry.is_some_and(|own_entry| own_entry.role == "joining");
        let condition = match failed_read {
            // In the first three cases, members may still complete a read, but a quorum that relied on them
            // could not write.
            _ if has_missing_files => Condition::NotServing("its files were deleted".to_owned()),
            _ if own_entry.is_some_and(|own_entry| own_entry.stall.is_some()) => {
                Condition::NotServing("its disk has stalled".to_owned())
            }
            _ if is_joining => Condition::NotServing("it is catching up with the leader".to_owned()),
            Some(cause) if report.leader_id().is_none() => Condition::NotServing(cause),
            // An overloaded member fails the read too, and still counts towards the quorum.
            Some(cause) => Condition::Unknown(cause),
            None => Condition::Serving,
        };
        let view = View {
            identity: Identity { cluster_id: report.cluster_id.clone(), member_id: report.member_id.clone() },
            version: report.version.clone(),
            build: report.build.clone(),
            is_leader: report.leads(),
            applied_index: own_entry.and_then(|own_entry| own_entry.applied_index).unwrap_or(0),
            revision: report.revision,
            database_bytes: report.database.disk_bytes,
            is_converting: report.database.is_converting,
            has_missing_files,
            members: report.members.iter().map(entry).collect(),
        };
        let is_behind = is_joining || matches!(condition, Condition::Unknown(_));
        Self {
            condition,
            view: Some(view),
            key: report.database.encryption_key.clone().map_or(RunningKey::Plaintext, RunningKey::Id),
            work: if is_behind { Work::CatchingUp } else { Work::None },
            version: Some(report.version.clone()),
            report: Some(report),
            ..Self::default()
        }
    }

    /// Returns the report in the `answer` of `member`, or an error that names the member.
    pub(crate) fn report_in(member: &DesiredMember, answer: Answer) -> anyhow::Result<Box<Report>> {
        let mut health = Self::of(member, answer);
        health.report.take().with_context(|| format!("{} gives no report: {}", member.name, health.cause()))
    }

    /// Returns why the member does not serve.
    pub(super) fn cause(&self) -> &str {
        match &self.condition {
            Condition::NotServing(cause) | Condition::Unknown(cause) => cause,
            Condition::Stopped | Condition::Serving => "",
        }
    }
}

fn entry(member: &report::Member) -> Entry {
    Entry {
        id: member.id.clone(),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        suffrage: if member.is_voter() {
            Suffrage::Voter
        } else if member.is_learner() {
            Suffrage::Learner
        } else {
            Suffrage::Joining
        },
        is_connected: member.is_connected,
    }
}

/// Returns the message and the error of a log line in JSON, and any other line as it is. The result is in
/// quotes.
pub(super) fn quote_log_line(line: &str) -> String {
    let fields: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let mut parts: Vec<_> = ["msg", "error"].iter().filter_map(|name| fields.get(name)?.as_str()).collect();
    parts.dedup_by(|error, message| message.ends_with(*error));
    format!("\"{}\"", if parts.is_empty() { line.to_owned() } else { parts.join(": ") })
}
