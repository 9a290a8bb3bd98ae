//! [`Diagnosis`]: the findings of `kelson doctor`, as text and as JSON. `-w json` prints one object, to which
//! later releases can add fields and checks. `docs/reference/report.md` is generated from the comments of
//! these structs.

use std::collections::BTreeMap;
use std::fmt::Write;

use kelson_shared::base::escape::json_for_terminal;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::manual::advice_lines;
use kelson_shared::status::problem_kind::{DISK_ALARM_REMEDY, NOSPACE_LINK, ProblemKind, Severity};
use kelson_shared::status::report::Report;
use serde::Serialize;

use super::checks;
use super::survey::ClusterReports;

/// One thing that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// `fault` or `advice`.
    pub severity: Severity,
    /// The name of the problem.
    pub check: String,
    /// The member at fault, unless it is the whole cluster or a link.
    pub member_id: Option<String>,
    /// What is wrong.
    pub text: String,
    /// What to do about it.
    pub remedy: String,
    /// The path of the page in the manual that covers it.
    pub link: Option<String>,
}

impl Finding {
    /// Returns a finding with the severity, the remedy and the link of its `kind`.
    pub(super) fn new(kind: ProblemKind, member_id: Option<&str>, text: impl Into<String>) -> Self {
        Self {
            severity: kind.severity(),
            check: kind.name().to_owned(),
            member_id: member_id.map(str::to_owned),
            text: text.into(),
            remedy: kind.remedy().to_owned(),
            link: Some(kind.link().to_owned()),
        }
    }

    pub(super) fn with_remedy(self, remedy: &str) -> Self {
        Self { remedy: remedy.to_owned(), ..self }
    }

    pub(super) fn is(&self, kind: ProblemKind) -> bool {
        self.check == kind.name()
    }
}

/// What `kelson doctor -w json` prints.
#[derive(Serialize)]
pub(super) struct Diagnosis {
    /// The members that have responded.
    checked: Vec<Checked>,
    /// The members that are witnesses or replicas, or have a priority.
    roles: Vec<Role>,
    /// The number of findings that are faults.
    pub faults: usize,
    /// The faults first.
    findings: Vec<Finding>,
}

/// A member that has responded.
#[derive(Serialize)]
struct Checked {
    id: String,
    name: String,
    version: String,
}

/// A member with a special role.
#[derive(Serialize)]
struct Role {
    name: String,
    /// `witness`, `replica`, or `priority` and a number.
    role: String,
    /// The number of entries that a replica is behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_entries: Option<u64>,
}

impl Diagnosis {
    pub(super) fn new(reports: &[Report], mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| finding.severity);
        let checked = |report: &Report| Checked {
            id: report.member_id.clone(),
            name: report.name_of(&report.member_id).to_owned(),
            version: report.version.clone(),
        };
        let members = reports
            .iter()
            .max_by_key(|report| (report.term, report.leads()))
            .into_iter()
            .flat_map(|report| &report.members);
        // Without a leader, nobody knows which entries a replica lacks.
        let knows_lag = reports.iter().any(Report::leads);
        let roles = members.filter_map(|member| {
            let is_replica = member.role == "replica";
            Some(Role {
                name: member.name.clone(),
                role: if is_replica { member.role.clone() } else { member.preference()? },
                lag_entries: if is_replica && knows_lag { member.lag_entries } else { None },
            })
        });
        Self {
            roles: roles.collect(),
            checked: reports.iter().map(checked).collect(),
            faults: findings.iter().filter(|finding| finding.severity == Severity::Fault).count(),
            findings,
        }
    }

    pub(super) fn json(&self) -> String {
        let json = serde_json::to_string(self).expect("the document has no map and no custom serializer");
        format!("{}\n", json_for_terminal(&json))
    }

    /// Returns the text for a terminal. `survey` is the source of the findings.
    pub(super) fn text(&self, survey: &ClusterReports) -> String {
        let findings = condensed(&self.findings, survey);
        let mut text = String::new();
        for finding in &findings {
            text += &format!("{:<8}{}\n", finding.severity.label(), printable(&finding.text));
            for line in advice_lines(&finding.remedy, finding.link.as_deref()) {
                text += &format!("        {}\n", printable(&line));
            }
            text.push('\n');
        }
        let names: Vec<_> = self.checked.iter().map(|member| printable(&member.name)).collect();
        let names = if names.is_empty() { "no member".to_owned() } else { names.join(", ") };
        if !self.roles.is_empty() {
            let roles: Vec<_> = self
                .roles
                .iter()
                .map(|Role { name, role, lag_entries }| match lag_entries {
                    Some(lag) => format!("{} ({role}, lag {lag})", printable(name)),
                    None => format!("{} ({role})", printable(name)),
                })
                .collect();
            writeln!(text, "Roles: {}.", roles.join(", ")).expect("a String takes everything");
        }
        let faults = findings.iter().filter(|finding| finding.severity == Severity::Fault).count();
        format!("{text}Checked {names}. Faults: {faults}. Advice: {}.\n", findings.len() - faults)
    }
}

/// Returns `findings` for a person, who wants to read each thing once. The JSON keeps one finding for each
/// member and check, because programs select by those.
fn condensed(findings: &[Finding], survey: &ClusterReports) -> Vec<Finding> {
    let reports = &survey.reports;
    let members = reports.iter().flat_map(|report| report.members.iter().map(move |member| (report, member)));
    let names: BTreeMap<_, _> =
        members.map(|(report, member)| (&member.id, report.name_of(&member.id))).collect();
    let has_quota_alarm = findings.iter().any(|finding| {
        finding.is(ProblemKind::Alarm)
            && finding.link.as_deref() == Some(NOSPACE_LINK)
            && finding.remedy != DISK_ALARM_REMEDY
    });
    let explained = checks::explained_endpoints(survey, findings);
    let is_implied = |finding: &Finding| {
        explained.contains(finding) || (has_quota_alarm && finding.is(ProblemKind::Quota))
    };
    // Each finding, with the members that it names, and with its text before and after "ember NAME: ".
    let mut groups = Vec::<(Finding, Vec<&str>, Option<(&str, &str)>)>::new();
    for finding in findings.iter().filter(|finding| !is_implied(finding)) {
        let name = finding.member_id.as_ref().and_then(|id| names.get(id)).copied();
        let parts = name.and_then(|name| finding.text.split_once(&format!("ember {name}: ")));
        let position = groups.iter().rposition(|(other, _, other_parts)| match parts {
            Some(_) => {
                *other_parts == parts
                    && (other.severity, &other.remedy) == (finding.severity, &finding.remedy)
            }
            None => finding.is(ProblemKind::QuorumAtRisk) && other.is(ProblemKind::Unreachable),
        });
        match (position.map(|position| &mut groups[position]), parts) {
            (None, _) => groups.push((finding.clone(), name.into_iter().collect(), parts)),
            (Some((first, names, _)), Some((before, after))) => {
                names.extend(name);
                first.text = format!("{before}embers {}: {after}", names.join(", "));
            }
            (Some((unreachable, ..)), None) => {
                unreachable.text += " One more failure would lose the quorum.";
                unreachable.remedy += &format!(" {}", finding.remedy);
            }
        }
    }
    groups.into_iter().map(|(finding, ..)| finding).collect()
}
